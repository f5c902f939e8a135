//! The other kinds on whose entities the queries of a kind depend: its ancestors, the kinds to which its indexes refer, and their
//! ancestors. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_node_entity::erased::Kind;
use berth_node_entity::{Registry, access};
use berth_shared::field_path::FieldPath;
use berth_shared::key;

use crate::state::entities::Resident;

#[derive(Debug, Default)]
pub(crate) struct Relations {
    /// By the kind whose changes matter.
    by_kind: BTreeMap<String, Vec<Relation>>,
    /// For each kind with children, the fields that the rules of any descendant name.
    members: BTreeMap<String, Members>,
}

#[derive(Debug)]
pub(crate) struct Relation {
    /// The kind that is queried.
    pub(crate) kind: String,
    pub(super) role: Role,
}

#[derive(Debug)]
pub(super) enum Role {
    /// Each change matters.
    Referred,
    /// Only a deletion matters, or a change of the fields that rules name.
    Ancestor(Members),
}

#[derive(Debug)]
pub(super) struct Members {
    kind: Arc<dyn Kind>,
    paths: Vec<&'static FieldPath>,
}

impl Relations {
    pub(super) fn new(registry: &Registry) -> Self {
        let mut all: BTreeMap<String, Vec<Relation>> = BTreeMap::new();
        for queried in registry.iter().map(|kind| kind.name()) {
            let Some(indexes) = registry.indexes(queried).filter(|indexes| indexes.iter().next().is_some()) else {
                continue;
            };
            let mut add = |changed: &str, role| {
                all.entry(changed.to_owned()).or_default().push(Relation { kind: queried.to_owned(), role });
            };
            let mut read: BTreeSet<&str> = indexes.references().map(|(_, kind)| kind).collect();
            read.iter().for_each(|kind| add(kind, Role::Referred));
            read.insert(queried);
            for ancestor in registry.iter().filter(|it| read.iter().any(|kind| key::is_ancestor_kind(it.name(), kind)))
            {
                let rules = read.iter().filter_map(|kind| registry.get(kind)?.access());
                let fields = rules.flat_map(|access| access.readers().ancestor_fields());
                let paths: BTreeSet<_> =
                    fields.filter(|(kind, _)| *kind == ancestor.name()).map(|(_, path)| path).collect();
                add(ancestor.name(), Role::Ancestor(Members { kind: ancestor.clone(), paths: Vec::from_iter(paths) }));
            }
        }
        let mut members = BTreeMap::new();
        for ancestor in registry.iter() {
            let below: Vec<_> =
                registry.iter().filter(|it| key::is_ancestor_kind(ancestor.name(), it.name())).collect();
            let fields = below.iter().filter_map(|it| it.access()).flat_map(|it| it.readers().ancestor_fields());
            let paths: BTreeSet<_> =
                fields.filter(|(kind, _)| *kind == ancestor.name()).map(|(_, path)| path).collect();
            if !below.is_empty() {
                members.insert(
                    ancestor.name().to_owned(),
                    Members { kind: ancestor.clone(), paths: Vec::from_iter(paths) },
                );
            }
        }
        Self { by_kind: all, members }
    }

    /// `None` for a kind without children.
    pub(super) fn members(&self, kind: &str) -> Option<&Members> {
        self.members.get(kind)
    }

    /// The relations in which entities of this kind affect queries.
    pub(crate) fn of(&self, changed: &str) -> &[Relation] {
        self.by_kind.get(changed).map_or(&[], Vec::as_slice)
    }
}

impl Members {
    /// A hash of what matters of an ancestor. `None` if it exists, and no rule names a field of it.
    pub(super) fn digest(&self, ancestor: &Resident) -> Option<u64> {
        if ancestor.deleted {
            return Some(ancestor.version);
        }
        if self.paths.is_empty() {
            return None;
        }
        let json = ancestor.json.clone().or_else(|| self.kind.state_json(ancestor.state.as_ref()?).ok());
        Some(json.map_or(0, |json| access::members_digest(&json, &self.paths)))
    }
}
