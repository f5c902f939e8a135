//! Scenarios as an end user: who the caller is, the kind's access rules, and what that caller would see.

use berth_types::access::{Additions, User};
use berth_types::caller::{Claims, Roles};
use berth_types::event::{EventBody, is_tombstone};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::runner::{Effects, Error, Runner};
use super::sets::sorted;
use super::{Scenario, or_panic};
use crate::access::{Access, Audience, FORBIDDEN_DETAIL, Shown, Standing};
use crate::{Entity, EntityKey, family};

/// The code of the problem that a client gets.
const FORBIDDEN: &str = "forbidden";

/// A kind's rules, and the additions that they give to one reader.
pub(super) type Filter<'a> = (&'a Access, Additions);

/// The caller of a scenario's commands, deletions and reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub principal: String,
    pub claims: Claims,
    pub roles: Roles,
}

impl Caller {
    /// A caller with the role `write`, which needs no rule.
    pub fn trusted(principal: &str) -> Self {
        Self { principal: principal.to_owned(), claims: Claims::default(), roles: Roles::named(["read", "write"]) }
    }

    /// An end user, who has only the role `use`.
    pub(super) fn named(name: &str) -> Self {
        Self { roles: Roles::named(["use"]), ..Self::trusted(&format!("jwt:{name}")) }
    }

    pub(super) fn claim_values(&self) -> Map<String, Value> {
        serde_json::from_str(self.claims.as_json()).unwrap_or_default()
    }

    pub(super) fn add_claim(&mut self, name: &str, value: impl Serialize) -> Result<(), String> {
        let mut claims = self.claim_values();
        claims.insert(name.to_owned(), serde_json::to_value(value).map_err(|error| error.to_string())?);
        self.claims = Claims::new(claims).map_err(|error| error.to_string())?;
        Ok(())
    }

    pub(super) fn user(&self) -> User<'_> {
        User { principal: &self.principal, claims: &self.claims }
    }
}

impl<E: Entity> Scenario<E> {
    /// Acts from now on as the user with this name, who has only the role `use` and no claims. Its principal is `jwt:NAME`, and the
    /// kind's [rules](Entity::ACCESS) apply to it. [`principal`](Self::principal) returns to a caller with `write`.
    #[must_use]
    pub fn as_user(mut self, name: &str) -> Self {
        self.caller = Caller::named(name);
        self
    }

    /// Acts from now on as a caller without a credential, who has only the role `use`.
    #[must_use]
    pub fn as_anonymous(mut self) -> Self {
        self.caller = Caller { roles: Roles::named(["use"]), ..Caller::trusted("") };
        self
    }

    /// Gives the present caller a claim, such as `claim("roles", json!(["staff"]))`.
    #[must_use]
    #[track_caller]
    pub fn claim(mut self, name: &str, value: impl Serialize) -> Self {
        or_panic(self.caller.add_claim(name, value));
        self
    }

    /// Gives the present caller one of Berth's roles, together with those that it includes.
    #[must_use]
    #[track_caller]
    pub fn role(mut self, role: &str) -> Self {
        assert!(
            Roles::NAMES.contains(&role),
            "{role:?} is not one of Berth's roles; for a role of your application, use claim"
        );
        let added = match role {
            "admin" => Roles::named(Roles::NAMES),
            "write" | "audit" => Roles::named([role, "read"]),
            _ => Roles::named([role]),
        };
        self.caller.roles.0 |= added.0;
        self
    }

    /// Checks that no rule allowed the step to the caller.
    #[track_caller]
    pub fn then_forbidden(self) -> Self {
        self.then_rejected(FORBIDDEN)
    }

    /// Checks that the caller may read the entity, and sees exactly this state.
    #[track_caller]
    pub fn then_sees(self, expected: impl Serialize) -> Self {
        let sorted = |state| sorted(state, self.runner.kind.state_schema());
        let expected = sorted(or_panic(serde_json::to_value(expected)));
        self.compare("state for the caller", &show(Some(expected)), &show(self.seen_state().map(sorted)));
        self
    }

    /// Checks that the caller sees exactly these types in the whole history. An event that is not shown is `berth-hidden`.
    #[track_caller]
    pub fn then_sees_events<'a>(self, expected: impl IntoIterator<Item = &'a str>) -> Self {
        let types = self.seen_events().map(|events| events.into_iter().map(|(event_type, _)| event_type).collect());
        self.compare("history for the caller", &show(Some(expected.into_iter().collect())), &show(types));
        self
    }

    /// Checks that the caller gets neither a state nor a history, as for an entity that does not exist.
    #[track_caller]
    pub fn then_sees_nothing(self) -> Self {
        self.compare("state for the caller", &show(None), &show(self.seen_state()));
        self.compare("history for the caller", &show(None), &show(self.seen_events().map(|events| json!(events))));
        self
    }

    /// The state that the caller would read; `None` if the entity looks absent or is deleted.
    #[track_caller]
    pub fn seen_state(&self) -> Option<Value> {
        let state = or_panic(self.runner.state_json());
        let shown = match self.filter().ok().filter(|_| self.runner.exists)? {
            Some((access, additions)) => access.state_for(additions, &state, access.state_version()),
            None => state,
        };
        Some(or_panic(serde_json::from_slice(&shown)))
    }

    /// The type and data of each event that the caller would read in the history; `None` if the entity looks absent.
    #[track_caller]
    pub fn seen_events(&self) -> Option<Vec<(String, Value)>> {
        let filter = self.filter().ok().filter(|_| self.runner.version > 0)?;
        let seen = |event: EventBody| {
            (String::from_utf8_lossy(&event.event_type).into_owned(), or_panic(serde_json::from_slice(&event.data)))
        };
        Some(self.runner.shown_history(filter).map(seen).collect())
    }

    /// The filter of the caller's reads, if they have one. Fails if it may not read the entity.
    #[track_caller]
    fn filter(&self) -> Result<Option<Filter<'_>>, ()> {
        if self.caller.roles.contains("read") {
            return Ok(None);
        }
        or_panic(self.runner.filter_for(&self.caller)).map(Some).ok_or(())
    }
}

impl Runner {
    /// Checks that `caller` may run `command`, or delete the entity if that is `None`. Otherwise notes the refusal.
    pub(super) fn admit(&self, caller: &Caller, command: Option<&str>, effects: &mut Effects) -> Result<bool, Error> {
        let Some(audience) = self.audience_for(caller, command) else { return Ok(true) };
        if self.is_among(caller, &audience)? {
            return Ok(true);
        }
        if !self.was_among(caller, &audience)? {
            effects.reject(FORBIDDEN, FORBIDDEN_DETAIL.to_owned());
            return Ok(false);
        }

        // A user who is too late is told so. An orphan and a deletion get the outcome of a server's request.
        if command.is_some() && !self.is_orphan() {
            let rejected = family::too_late();
            effects.reject(rejected.reason, rejected.detail);
            return Ok(false);
        }
        Ok(true)
    }

    /// The filter of an end user's reads. `None` if the user may not read the entity.
    pub(super) fn filter_for(&self, caller: &Caller) -> Result<Option<Filter<'_>>, Error> {
        let Some(access) = self.kind.access() else { return Ok(None) };
        Ok(access.judge_by(|users| self.is_among(caller, users))?.map(|additions| (&**access, additions)))
    }

    /// The history as a reader sees it, who needs no rule if `filter` is `None`. Up to the last deletion, a user sees only tombstones.
    pub(super) fn shown_history<'a>(&'a self, filter: Option<Filter<'a>>) -> impl Iterator<Item = EventBody> + 'a {
        let deletion = self.history.iter().rposition(|event| is_tombstone(&event.event_type));
        self.history.iter().enumerate().map(move |(place, event)| match filter {
            None => event.clone(),
            Some(_) if !self.exists || Some(place) <= deletion => Shown::default().event(event.clone()),
            Some((access, additions)) => {
                let event = self.kind.without_aliases(event).unwrap_or_else(|| event.clone());
                access.event_for(additions, event, access.state_version())
            }
        })
    }

    /// The users who may run `command`, or delete the entity without one. `None` if the caller needs no rule.
    pub(super) fn audience_for(&self, caller: &Caller, command: Option<&str>) -> Option<Audience> {
        (!caller.roles.contains("write")).then(|| match (self.kind.access(), command) {
            (Some(access), Some(command)) => access.runners(self.kind.declared_command(command).unwrap_or(command)),
            (Some(access), None) => access.deleters().clone(),
            (None, _) => Audience::default(),
        })
    }

    pub(super) fn is_among(&self, caller: &Caller, audience: &Audience) -> Result<bool, Error> {
        let state = |key: &EntityKey| self.family_member(key).filter(|it| it.exists).map(Self::state_json).transpose();
        audience.includes(caller.user(), Standing { key: &self.key, life: self.life() }, state)
    }
}

fn show(seen: Option<Value>) -> String {
    seen.map_or_else(
        || "nothing, as for an entity that does not exist".to_owned(),
        |mut value| {
            // Needed if the user's crate enables serde_json's feature `preserve_order`.
            value.sort_all_objects();
            value.to_string()
        },
    )
}
