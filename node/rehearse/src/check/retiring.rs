//! Finds the deleted ids that a release retires, because it gives their kind its first child kind.

use berth_node_entity::family;
use berth_node_shard::kinds::stored;

use super::Checks;
use crate::Error;
use crate::copy::CopiedShard;
use crate::findings::{Check, Finding, Level};
use crate::outline::{Outline, own_field};
use crate::progress::Progress;

impl Checks {
    pub(super) fn note_first_children(&self) {
        for kind in self.new_parents() {
            let text = "with its first child kind, the id of a deleted entity cannot be used again until it is erased";
            self.findings.add_to_kind(kind, Finding::new(Level::Note, Check::Declaration, text));
        }
    }

    pub(super) fn find_retired_ids(&self, shard: &CopiedShard, progress: &Progress) -> Result<(), Error> {
        for kind in self.new_parents() {
            let text = "the entity is deleted, so the first child kind retires its id";
            let finding = self.to_accept(Check::Declaration, text, &format!("{kind}/retire"));
            let mut next = Some(String::new());
            while let Some(after) = next {
                progress.add(0, 0)?;
                let (keys, more_after) =
                    stored::reusable_ids(&shard.store, shard.id, (&self.combined.kinds.registry, kind), after)?;
                for key in keys.iter().filter(|key| self.arguments.includes(key)) {
                    self.findings.add(key, finding.clone());
                }
                next = more_after;
            }
        }
        Ok(())
    }

    /// The kinds that have child kinds in this release, and have reused ids in the previous one.
    fn new_parents(&self) -> impl Iterator<Item = &'static str> {
        let kinds = &self.combined.kinds.registry;
        let names = kinds.iter().map(|kind| kind.name());
        names.filter(|kind| {
            self.arguments.includes_kind(kind) && kinds.serves_children(kind) && self.has_reused_ids(kind)
        })
    }

    /// False also if the previous release is unknown, or lacks the kind.
    fn has_reused_ids(&self, kind: &str) -> bool {
        if let Some(kinds) = &self.combined.replaced {
            return kinds.get(kind).is_some_and(|before| !family::retires_ids(kinds, &**before));
        }
        let has_members = |before: &Outline| {
            let readers = before.rules.get("read").into_iter().flatten();
            readers.flat_map(|users| users.split('&')).any(|condition| own_field(condition).is_some())
        };
        // The previous program does not tell the deployed kinds, which it has served too.
        let all = &self.combined.kinds.registry;
        let scripts = all.without(|name| all.get(name).is_some_and(|kind| kind.script().is_none()));
        self.previous.as_ref().is_some_and(|previous| {
            let had_family = kind.contains('.') || previous.has_children(kind) || scripts.serves_children(kind);
            !had_family && previous.outline(kind).is_some_and(|before| !has_members(before))
        })
    }
}
