//! The declarations of a kind that a rehearsal compares between releases. They are part of the protocol in `previous`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_node_entity::erased::Kind;
use berth_node_entity::indexes::Definition;
use berth_node_entity::{Registry, Retention};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Outline {
    pub(crate) state_version: u32,
    /// As in `/v1/kinds`.
    pub(crate) description: Value,
    /// The same as end users get it; `null` if the kind has no rules.
    pub(crate) shown: Value,
    /// The users who may `read`, `delete` and `run/COMMAND`, as [`berth_node_entity::access::Audience::names`] names them.
    pub(crate) rules: BTreeMap<String, BTreeSet<String>>,
    pub(crate) indexes: Vec<Definition>,
    /// The unique fields; `None` if the program does not tell them.
    pub(crate) unique: Option<Vec<String>>,
    /// Retention by age; `None` if there is none.
    pub(crate) keeps_seconds: Option<u64>,
    /// Retention by number.
    pub(crate) keeps_events: Option<u64>,
}

impl Outline {
    pub(crate) fn of_all(kinds: &Registry) -> BTreeMap<String, Self> {
        kinds.iter().map(|kind| (kind.name().to_owned(), Self::of(&**kind, kinds))).collect()
    }

    pub(crate) fn of(kind: &dyn Kind, kinds: &Registry) -> Self {
        let parse = |json: &[u8]| serde_json::from_slice(json).unwrap_or_default();
        let mut outline =
            Self { state_version: kind.state_version(), description: parse(kind.description()), ..Self::default() };
        let indexes = kinds.indexes(kind.name()).into_iter().flat_map(|indexes| indexes.iter());
        outline.indexes = indexes.map(|index| index.definition.clone()).collect();
        outline.unique = Some(kind.unique().iter().map(|unique| unique.path().to_owned()).collect());
        match kind.retention() {
            Retention::Forever => {}
            Retention::For(time) => outline.keeps_seconds = Some(time.as_secs()),
            Retention::Last(events) => outline.keeps_events = Some(events),
        }
        if let Some(access) = kind.access() {
            outline.shown = parse(access.description());
            let runners = names(&outline.shown["commands"]).map(|name| (format!("run/{name}"), access.runners(name)));
            let others =
                [("read".to_owned(), access.readers().clone()), ("delete".to_owned(), access.deleters().clone())];
            let rules = runners.chain(others).filter(|(_, users)| !users.is_nobody());
            outline.rules = rules.map(|(action, users)| (action, users.names().into_iter().collect())).collect();
        }
        outline
    }

    pub(crate) fn state_schema(&self) -> &Value {
        &self.description["state"]
    }

    /// The fields of the state whose principals have some right.
    pub(crate) fn member_fields(&self) -> BTreeSet<&str> {
        self.rules.values().flatten().filter_map(|users| users.strip_prefix("in:")).collect()
    }
}

/// The names of an object's members.
pub(crate) fn names(object: &Value) -> impl Iterator<Item = &str> {
    object.as_object().into_iter().flat_map(|members| members.keys().map(String::as_str))
}

/// True for the kinds of Berth itself, which no release of a user changes.
pub(crate) fn is_system_kind(kind: &str) -> bool {
    ["berth-consumer", "berth-import", "berth-replication", "berth-unique"].contains(&kind)
}
