//! The executor's knowledge of which kinds form families. Pure.
//!
//! A family with only Rust kinds is decided on the executor's task. If it has a script kind, all its commands are computed in
//! [jobs](crate::executor::scripts::computing), because any of them may run a script. A command in Rust moves to a job once it queries or asks for
//! much, and the family's commands behind it follow.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use berth_node_entity::Registry;
use berth_shared::entity_permits::root_of;
use berth_shared::key::{EntityKey, root_kind};

use super::command::Command;
use super::internal_command::InternalCommand;

/// Limit on the heavy families that a shard remembers. At the limit, it forgets all.
const HEAVY_MAX: usize = 4096;

/// The families of one registry.
#[derive(Default)]
pub(super) struct Families {
    pub(super) registry: Arc<Registry>,
    /// The kinds of the roots, each with whether its family has a script kind.
    roots: HashMap<&'static str, bool>,
    /// Those whose family has a named index.
    queried: HashSet<&'static str>,
    /// The roots of the families whose last decision in a job was heavy.
    heavy: HashSet<EntityKey>,
}

impl Families {
    /// Returns true if the registry is another one.
    pub(super) fn follow(&mut self, registry: Arc<Registry>) -> bool {
        if Arc::ptr_eq(&self.registry, &registry) {
            return false;
        }
        self.roots.clear();
        self.queried.clear();
        for kind in registry.iter().filter(|kind| registry.is_in_family(kind.name())) {
            *self.roots.entry(root_kind(kind.name())).or_default() |= kind.script().is_some();
            if registry.indexes(kind.name()).is_some_and(|indexes| indexes.iter().any(|index| index.name.is_some())) {
                self.queried.insert(root_kind(kind.name()));
            }
        }
        self.registry = registry;
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    pub(super) fn has(&self, key: &EntityKey) -> bool {
        !self.is_empty() && self.roots.contains_key(key.root().0)
    }

    pub(super) fn needs_job(&self, command: &Command) -> bool {
        command.kind.script().is_some()
            || (!self.is_empty() && self.roots.get(command.key.root().0) == Some(&true))
            || command.facts().needs_job()
    }

    /// The entities with whose erasure a message is dropped that arrives just now. Only one within a family has any.
    pub(super) fn erasable_with(&self, internal: &InternalCommand) -> Vec<EntityKey> {
        if self.is_empty() {
            return Vec::new();
        }
        let mut keys = internal.common_lineage();
        keys.retain(|key| self.has(key));
        keys
    }

    pub(super) fn may_query(&self, key: &EntityKey) -> bool {
        !self.queried.is_empty() && self.queried.contains(key.root().0)
    }

    pub(super) fn is_heavy(&self, key: &EntityKey) -> bool {
        !self.heavy.is_empty() && self.heavy.contains(&root_of(key))
    }

    pub(super) fn note_effort(&mut self, key: &EntityKey, is_heavy: bool) {
        if self.heavy.len() == HEAVY_MAX {
            self.heavy.clear();
        }
        if is_heavy {
            self.heavy.insert(root_of(key));
        } else if !self.heavy.is_empty() {
            self.heavy.remove(&root_of(key));
        }
    }
}
