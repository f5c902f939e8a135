//! Given-when-then tests for one entity of a replicated kind in several regions. It uses the node's own merge, and passes every
//! state through the JSON that regions exchange.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use berth_types::ids::Version;
use berth_types::replicated::{self, Origin, Step};
use serde_json::Value;

use super::runner::Refusal;
use super::sets::{description, sorted};
use super::{or_panic, start};
use crate::ambient::Ambient;
use crate::erased::{self, CommandError, Kind, State, Verdict};
use crate::indexes::Indexes;
use crate::{Context, EntityKey, Message, Registry, Replicated, Timestamp};

/// A test of one entity of a [`Replicated`] kind, whose documentation has an example. `when` methods run a step, and `then` methods
/// check it. Regions learn of each other's changes only when the test merges them, so all other changes are concurrent.
///
/// A failed check panics. So does a refusal that the test does not expect, and a view that fails after any step. The clock advances
/// by a millisecond with each command, so a later command has the later stamp. Messages are recorded, and not delivered.
pub struct Regions<R: Replicated> {
    kind: Arc<dyn Kind>,
    indexes: Option<Arc<Indexes>>,
    key: EntityKey,
    by_name: BTreeMap<String, Region>,
    principal: String,
    now: Timestamp,
    /// Description of the last step, for failure messages.
    step: String,
    reply: Option<Value>,
    messages: Vec<Message>,
    /// The refusal of the last step, until the test has checked it.
    refusal: Option<Refusal>,
    replicated: PhantomData<R>,
}

struct Region {
    origin: Origin,
    version: Version,
    state: State,
}

impl<R: Replicated> Regions<R> {
    /// Starts with an entity that has the id `test`, and no events in any of these regions. Panics if a node would refuse the kind.
    #[track_caller]
    pub fn new<'a>(kind: R, regions: impl IntoIterator<Item = &'a str>) -> Self {
        let registry = or_panic(Registry::new().add_replicated(kind));
        let kind = or_panic(registry.get(R::KIND).ok_or("the kind was not added")).clone();
        let region = |(name, number): (&str, u64)| {
            (name.to_owned(), Region { origin: Origin(number), version: 0, state: kind.initial() })
        };
        Self {
            by_name: regions.into_iter().zip(1..).map(region).collect(),
            kind,
            indexes: registry.indexes(R::KIND).cloned(),
            key: or_panic(EntityKey::new(R::KIND, "test")),
            principal: String::new(),
            now: start(),
            step: "before the first step".to_owned(),
            reply: None,
            messages: Vec::new(),
            refusal: None,
            replicated: PhantomData,
        }
    }

    /// Sets `context.principal` for the following commands. It is empty by default.
    #[must_use]
    pub fn principal(mut self, principal: &str) -> Self {
        principal.clone_into(&mut self.principal);
        self
    }

    /// Like [`when_command`](Self::when_command), with the name and the body of a request.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when(mut self, region: &str, command: &str, body: Value) -> Self {
        self.begin(format!("after the command {command} {body} in {region}"));
        if self.kind.is_internal(command) {
            self.refusal = Some(Refusal::Unknown("it is internal, so only messages may run it".to_owned()));
        } else {
            self.execute(region, &self.principal.clone(), command, &body);
        }
        self
    }

    /// Delivers a message from the entity `from` of that region, written as `kind/id`. It may run an internal command.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_message(mut self, region: &str, from: &str, command: &str, body: Value) -> Self {
        self.begin(format!("after the message {command} {body} in {region}"));
        self.execute(region, &format!("entity:{from}"), command, &body);
        self
    }

    /// Deletes the entity in a region. This is rejected with `not-found` if the entity has no events there.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_deleted(mut self, region: &str) -> Self {
        self.begin(format!("after the deletion in {region}"));
        let state = self.replicated(region);
        if self.region(region).version == 0 {
            self.refusal = Some(Refusal::Rejected { code: "not-found", detail: "the entity has no events".to_owned() });
        } else if !state.is_empty() {
            self.commit(region, state.delete().map(Some));
        }
        self
    }

    /// Merges the state of the region `from` into the region `to`.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_merged(mut self, from: &str, to: &str) -> Self {
        self.begin(format!("after the merge from {from} into {to}"));
        self.commit(to, self.replicated(to).merge(&self.replicated(from)));
        self
    }

    /// Merges every region into every other.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_all_merged(mut self) -> Self {
        let names: Vec<String> = self.by_name.keys().cloned().collect();
        for from in &names {
            for to in names.iter().filter(|to| *to != from) {
                self = self.when_merged(from, to);
            }
        }
        self
    }

    /// Checks the view in one region. A deleted entity has the view of no fields.
    #[track_caller]
    pub fn then_state(self, region: &str, expected: Value) -> Self {
        self.compare_state(region, expected);
        self
    }

    /// Checks the view in all regions.
    #[track_caller]
    pub fn then_state_everywhere(self, expected: Value) -> Self {
        for region in self.by_name.keys() {
            self.compare_state(region, expected.clone());
        }
        self
    }

    /// Checks the reply of the last command.
    #[track_caller]
    pub fn then_reply(self, expected: Value) -> Self {
        self.assert_not_refused();
        let schema = &description(&*self.kind)["reply"];
        let actual = self.reply.clone().map(|reply| sorted(reply, schema));
        assert_eq!(actual, Some(sorted(expected, schema)), "{self:?}: the reply");
        self
    }

    /// Checks the messages that the last command has sent.
    #[track_caller]
    pub fn then_messages(self, expected: impl IntoIterator<Item = Message>) -> Self {
        self.assert_not_refused();
        assert_eq!(self.messages, Vec::from_iter(expected), "{self:?}: the messages");
        self
    }

    /// Checks that the last step was refused with this code: one of the kind's own, `too-large`, `invalid-request` for a body that
    /// violates its schema, or `unknown-command`.
    #[track_caller]
    pub fn then_rejected(mut self, expected: &str) -> Self {
        let Some(refusal) = self.refusal.take() else { panic!("{self:?}: expected {expected}, but it was accepted") };
        let code = match &refusal {
            Refusal::Rejected { code, .. } => code,
            Refusal::Invalid { .. } => "invalid-request",
            Refusal::Unknown(_) => "unknown-command",
        };
        assert!(code == expected, "{self:?}: expected {expected}, but got: {refusal}");
        self
    }

    /// The view in a region as JSON, for checks of your own.
    #[track_caller]
    pub fn state(&self, region: &str) -> Value {
        self.assert_not_refused();
        let json = self.checked(self.kind.state_json(&self.region(region).state));
        self.checked(serde_json::from_slice(&json))
    }

    #[track_caller]
    fn compare_state(&self, region: &str, expected: Value) {
        let schema = self.kind.state_schema();
        assert_eq!(sorted(self.state(region), schema), sorted(expected, schema), "{self:?}: the state in {region}");
    }

    #[track_caller]
    fn begin(&mut self, step: String) {
        self.assert_not_refused();
        (self.step, self.reply, self.messages) = (step, None, Vec::new());
    }

    #[track_caller]
    fn execute(&mut self, region: &str, principal: &str, command: &str, body: &Value) {
        self.now = self.now + Duration::from_millis(1);
        let command = match self.kind.decode(command, body.to_string().as_bytes()) {
            Ok(command) => command,
            Err(CommandError::Unknown(detail)) => return self.refusal = Some(Refusal::Unknown(detail)),
            Err(CommandError::Invalid { detail, violations }) => {
                return self.refusal = Some(Refusal::Invalid { detail, violations });
            }
            Err(CommandError::Failed(error)) => panic!("{self:?}: {error}"),
        };
        let Region { origin, version, state } = self.region(region);
        let context = Context { now: self.now, key: &self.key, version: *version, principal };
        // Each command has another time, and so other random values.
        let ambient = Ambient::new(self.now.as_micros().into());
        let decided = ambient.around(|| self.kind.decide_as(*origin, state, &command, &context));
        let within_indexes = |verdict| match (&verdict, &self.indexes) {
            (Verdict::Accepted(accepted), Some(indexes)) => {
                indexes.check_write(self.key.id(), state, &accepted.state).map(|()| verdict)
            }
            _ => Ok(verdict),
        };
        match decided.and_then(within_indexes) {
            Ok(Verdict::Accepted(accepted)) => {
                self.write(region, accepted.events.len(), accepted.state);
                (self.reply, self.messages) = (serde_json::from_slice(&accepted.reply).ok(), accepted.messages);
            }
            Ok(Verdict::Rejected(rejected)) => {
                self.refusal = Some(Refusal::Rejected { code: rejected.reason, detail: rejected.detail });
            }
            Err(erased::Error::Refused(refusal)) => self.commit(region, Err(refusal)),
            Err(error @ erased::Error::TooLarge { .. }) => {
                self.refusal = Some(Refusal::Rejected { code: "too-large", detail: error.to_string() });
            }
            Err(error) => panic!("{self:?}: {error}"),
        }
    }

    #[track_caller]
    fn commit(&mut self, region: &str, step: Result<Option<Step>, replicated::Refusal>) {
        match step {
            Ok(Some(Step { events, state })) => self.write(region, events.len(), State::of_replicated(state)),
            Ok(None) => {}
            Err(refusal) => {
                let code = refusal.reason().unwrap_or("too-large");
                self.refusal = Some(Refusal::Rejected { code, detail: refusal.to_string() });
            }
        }
    }

    #[track_caller]
    fn write(&mut self, region: &str, events: usize, state: State) {
        self.checked(self.kind.state_json(&state));
        let &Region { origin, version, .. } = self.region(region);
        self.by_name.insert(region.to_owned(), Region { origin, version: version + events as Version, state });
    }

    /// A region's state as another one reads it.
    #[track_caller]
    fn replicated(&self, region: &str) -> replicated::State {
        let json = self.checked(self.kind.stored_json(&self.region(region).state));
        self.checked(replicated::State::from_json(&json))
    }

    #[track_caller]
    fn region(&self, name: &str) -> &Region {
        let unknown = || format!("there is no region {name:?}; the regions are {:?}", self.by_name.keys());
        self.checked(self.by_name.get(name).ok_or_else(unknown))
    }

    #[track_caller]
    fn checked<T>(&self, result: Result<T, impl fmt::Display>) -> T {
        or_panic(result.map_err(|error| format!("{self:?}: {error}")))
    }

    #[track_caller]
    fn assert_not_refused(&self) {
        if let Some(refusal) = &self.refusal {
            panic!("{self:?}: {refusal}");
        }
    }
}

/// Fails a test whose last step has a refusal that it did not check.
impl<R: Replicated> Drop for Regions<R> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.assert_not_refused();
        }
    }
}

impl<R: Replicated> fmt::Debug for Regions<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.key.as_str(), self.step)
    }
}
