//! The declarations of a kind that a rehearsal compares between releases. They are part of the protocol in `previous`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_node_entity::erased::Kind;
use berth_node_entity::indexes::Definition;
use berth_node_entity::{Registry, Retention, script};
use berth_shared::key::root_kind;
use berth_shared::rollup::{self, Period};
use berth_shared::schema::{Forms, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Outline {
    pub(crate) state_version: u32,
    /// `None` if the kind has none, or the program does not tell it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shape: Option<u32>,
    /// As in `/v1/kinds`.
    pub(crate) description: Value,
    /// The same as every end user gets it; `null` if the kind has no rules.
    pub(crate) shown: Value,
    /// The `state` and the `events` that read rules show beyond that, by the rules' users.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) additions: BTreeMap<String, Value>,
    /// True if end users may read only the present state.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) hides_past: bool,
    /// The users who may `read`, `delete`, `signal` and `run/COMMAND`, as [`berth_node_entity::access::Audience::names`] names them.
    pub(crate) rules: BTreeMap<String, BTreeSet<String>>,
    /// `None` for a kind in Rust. A previous program tells neither this nor the next two.
    #[serde(skip)]
    pub(crate) script: Option<script::Definition>,
    /// True if a kind of the family has rules. The commands of one read and change the others.
    #[serde(skip)]
    pub(crate) family_has_users: bool,
    /// The names in stored states of the fields that [were renamed](crate::renames) in `rules`.
    #[serde(skip)]
    pub(crate) stored_names: BTreeMap<String, String>,
    /// The fields of the state that the rules of descendants name.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) inherited: BTreeSet<String>,
    pub(crate) indexes: Vec<Definition>,
    /// Those of them that decisions can query, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) named_indexes: BTreeMap<String, Definition>,
    /// By name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) rollups: BTreeMap<String, RollupOutline>,
    /// The unique fields; `None` if the program does not tell them.
    pub(crate) unique: Option<Vec<String>>,
    /// Retention by age; `None` if there is none.
    pub(crate) keeps_seconds: Option<u64>,
    /// Retention by number.
    pub(crate) keeps_events: Option<u64>,
    /// The time after which deleted entities are forgotten; `None` if they never are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forgets_after_seconds: Option<u64>,
    /// True if a script has `expiresAt`. A kind in Rust does not declare that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) expires: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RollupOutline {
    pub(crate) id: u64,
    /// In milliseconds.
    pub(crate) keep: BTreeMap<Period, u64>,
    /// True if some end users may read it.
    pub(crate) is_shown: bool,
    /// `None` if the program does not tell it.
    pub(crate) definition: Option<rollup::Definition>,
}

impl Outline {
    pub(crate) fn of_all(kinds: &Registry) -> BTreeMap<String, Self> {
        kinds.iter().map(|kind| (kind.name().to_owned(), Self::of(&**kind, kinds))).collect()
    }

    pub fn of(kind: &dyn Kind, kinds: &Registry) -> Self {
        let parse = |json: &[u8]| serde_json::from_slice(json).unwrap_or_default();
        let mut outline =
            Self { state_version: kind.state_version(), description: parse(kind.description()), ..Self::default() };
        outline.shape = kind.shape().map(|shape| shape.0);
        outline.script = kind.script().map(|script| script.definition().clone());
        outline.family_has_users =
            kinds.iter().any(|other| root_kind(other.name()) == root_kind(kind.name()) && other.access().is_some());
        let indexes = || kinds.indexes(kind.name()).into_iter().flat_map(|indexes| indexes.iter());
        outline.indexes = indexes().map(|index| index.definition.clone()).collect();
        outline.named_indexes = indexes().filter_map(|it| Some((it.name.clone()?, it.definition.clone()))).collect();
        for declared in kind.rollups() {
            let definition = &declared.definition;
            let is_shown = kind.access().is_some_and(|access| access.offers_rollup(definition));
            let rollup = RollupOutline {
                id: declared.id,
                keep: definition.keep.clone(),
                is_shown,
                definition: Some(definition.clone()),
            };
            outline.rollups.insert(definition.name.clone(), rollup);
        }
        outline.unique = Some(kind.unique().iter().map(|unique| unique.path().to_owned()).collect());
        outline.forgets_after_seconds =
            kind.forget_after().filter(|_| !is_system_kind(kind.name())).map(|time| time.as_secs());
        outline.expires = kind.script().is_some_and(|script| script.definition().has_expiry());
        match kind.retention() {
            Retention::Forever => {}
            Retention::For(time) => outline.keeps_seconds = Some(time.as_secs()),
            Retention::Last(events) => outline.keeps_events = Some(events),
        }
        let named = kinds.iter().filter_map(|other| other.access()).flat_map(|access| access.ancestor_fields());
        outline.inherited = named.filter(|(of, _)| *of == kind.name()).map(|(_, path)| path.to_string()).collect();
        if let Some(access) = kind.access() {
            outline.shown = access.common_description(&outline.description);
            outline.additions = access.added_descriptions(&outline.description);
            outline.hides_past = !access.shows_past();
            let runners = names(&outline.shown["commands"]).map(|name| (format!("run/{name}"), access.runners(name)));
            let others = [("read", access.readers()), ("delete", access.deleters()), ("signal", access.signallers())];
            let others = others.map(|(action, users)| (action.to_owned(), users.clone()));
            let rules = runners.chain(others).filter(|(_, users)| !users.is_nobody());
            outline.rules = rules.map(|(action, users)| (action, users.names().into_iter().collect())).collect();
        }
        outline
    }

    /// True if nodes compute all states anew after the release `before`. Another shape does not convert summaries, so it is
    /// not enough for a kind with a retention.
    pub(crate) fn refolds_after(&self, before: &Self) -> bool {
        let keeps_all = before.keeps_seconds.is_none() && before.keeps_events.is_none();
        let is_reshaped = self.shape.zip(before.shape).is_some_and(|(new, old)| new != old);
        self.state_version != before.state_version || (is_reshaped && keeps_all)
    }

    /// Also true if the program does not tell its unique fields.
    pub fn may_be_unique(&self, field: &str) -> bool {
        self.unique.as_ref().is_none_or(|fields| fields.iter().any(|unique| unique == field))
    }

    pub(crate) fn state_schema(&self) -> &Value {
        &self.description["state"]
    }

    /// The forms of stored states, with the fields of deployments that were rolled back.
    pub(crate) fn stored_forms(&self) -> Forms<'_> {
        let former = self.script.iter().flat_map(script::Definition::former_state_schemas);
        Forms::of(former.chain([self.state_schema()]).map(Schema::new))
    }

    pub(crate) fn stored_name<'a>(&'a self, field: &'a str) -> &'a str {
        self.stored_names.get(field).map_or(field, String::as_str)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.description["removed"] == true
    }

    /// Also true for a removed kind that had rules until then.
    pub(crate) fn has_had_rules(&self) -> bool {
        !self.shown.is_null() || self.script.as_ref().is_some_and(script::Definition::has_had_rules)
    }

    /// Likewise for `deletable`. A kind in Rust does not declare that.
    pub(crate) fn has_had_guard(&self) -> bool {
        self.script.as_ref().is_some_and(script::Definition::has_had_guard)
    }

    pub(crate) fn has_readers(&self) -> bool {
        self.rules.contains_key("read")
    }

    /// True if a rule for reading names this field, and end users can read a roll-up that groups by it.
    pub(crate) fn shows_sums_by(&self, field: &str) -> bool {
        let mut conditions = self.rules.get("read").into_iter().flatten().flat_map(|users| users.split('&'));
        let shown = self.rollups.values().filter(|rollup| rollup.is_shown).filter_map(|it| it.definition.as_ref());
        conditions.any(|condition| own_field(condition) == Some(field))
            && shown.flat_map(|rollup| &rollup.group_by).any(|own| own == field)
    }

    /// The fields of the state whose principals have some right.
    pub(crate) fn member_fields(&self) -> BTreeSet<&str> {
        let own = self.rules.values().flatten().flat_map(|users| users.split('&')).filter_map(own_field);
        own.chain(self.inherited.iter().map(String::as_str)).collect()
    }

    /// The commands that may erase their entity.
    pub(crate) fn erasing(&self) -> impl Iterator<Item = &str> {
        self.description["erasing"].as_array().into_iter().flatten().filter_map(Value::as_str)
    }
}

/// The field that a condition names. That of an ancestor begins with `@`.
pub(crate) fn named_field(condition: &str) -> Option<&str> {
    let of_claim = || Some(condition.strip_prefix("claim-in:")?.rsplit_once('=')?.1);
    condition.strip_prefix("in:").or_else(of_claim)
}

/// The field of the entity itself that a condition names.
pub(crate) fn own_field(condition: &str) -> Option<&str> {
    named_field(condition).filter(|field| !field.starts_with('@'))
}

/// The names of an object's members.
pub(crate) fn names(object: &Value) -> impl Iterator<Item = &str> {
    object.as_object().into_iter().flat_map(|members| members.keys().map(String::as_str))
}

/// True for the kinds of Berth itself, which no release of a user changes.
pub(crate) fn is_system_kind(kind: &str) -> bool {
    ["berth-consumer", "berth-import", "berth-replication", "berth-unique"].contains(&kind)
}
