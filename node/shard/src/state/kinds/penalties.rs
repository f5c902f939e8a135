//! The commands that a node must not run now, because their code in Rust has hung or crashed a node. The node's watchdog decides
//! that, and this only tells the code that is about to run a kind. Pure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use berth_node_entity::slots::{self, Note};
use berth_shared::key::EntityKey;
use berth_shared::views::penalty_view::Scope;

/// These stand for work that has no command's name. No such name has parentheses.
pub const TIMER: &str = "(timer)";
pub const DELETION: &str = "(delete)";
pub const ERASURE: &str = "(erase)";
/// A deletion or an erasure that does not ask the kind's `deletable`.
pub const FORCED_REMOVAL: &str = "(force)";
pub const MERGE: &str = "(merge)";
pub const UPKEEP: &str = "(upkeep)";

#[derive(Debug)]
pub struct Penalties {
    node: u64,
    /// Nearly always empty.
    rules: ArcSwap<Vec<Rule>>,
}

/// Keeps one command from running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub entity: EntityKey,
    pub command: String,
    pub ruling: Ruling,
}

/// Ordered with the one that lasts longer first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ruling {
    /// The command is refused for the rule's entity, or for more of its kind.
    Refused(Scope),
    /// The command still runs for this entity on another node, and may be merely slow. So it only has to wait.
    Held,
}

impl Default for Penalties {
    fn default() -> Self {
        static NEXT_NODE: AtomicU64 = AtomicU64::new(slots::NO_COMMAND + 1);
        Self { node: NEXT_NODE.fetch_add(1, Ordering::Relaxed), rules: ArcSwap::default() }
    }
}

impl Penalties {
    /// The number by which the [`slots`] know this node.
    pub fn node(&self) -> u64 {
        self.node
    }

    pub fn replace(&self, rules: Vec<Rule>) {
        self.rules.store(Arc::new(rules));
    }

    /// `None` if the command may run.
    pub fn ruling(&self, entity: &EntityKey, command: &str) -> Option<Ruling> {
        self.rules.load().iter().filter(|rule| rule.covers(entity, command)).map(|rule| rule.ruling).min()
    }

    /// Tells the watchdog that the kinds' code on this thread runs for this command, until the result is dropped.
    pub fn note(&self, entity: &EntityKey, command: &str) -> Note {
        slots::note(self.node, entity.as_str(), command)
    }

    /// Runs `work` for a command, unless a rule forbids that.
    pub fn run<T>(&self, entity: &EntityKey, command: &str, work: impl FnOnce() -> T) -> Result<T, Ruling> {
        if let Some(ruling) = self.ruling(entity, command) {
            return Err(ruling);
        }

        let _note = self.note(entity, command);
        Ok(work())
    }
}

impl Rule {
    fn covers(&self, entity: &EntityKey, command: &str) -> bool {
        self.command == command
            && self.entity.kind() == entity.kind()
            && match self.ruling {
                Ruling::Held | Ruling::Refused(Scope::Entity) => self.entity == *entity,
                Ruling::Refused(Scope::Family) => self.entity.is_relative_of(entity),
                Ruling::Refused(Scope::Kind) => true,
            }
    }
}

/// Like [`Penalties::note`], for work that is no command, such as folding committed events. A hang there is only logged, because it
/// strikes every replica, and no refusal could avoid it.
pub(crate) fn note_reading(entity: &EntityKey) -> Note {
    slots::note(slots::NO_COMMAND, entity.as_str(), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_covers_only_its_scope() {
        let key = |kind, id| EntityKey::new(kind, id).unwrap();
        let asked = [
            (key("org.file", "acme/1"), "move"),
            (key("org.file", "acme/2"), "move"),
            (key("org.file", "other/1"), "move"),
            (key("org.file", "acme/1"), "rename"),
            (key("org", "acme"), "move"),
        ];

        let [entity, family, kind] = [Scope::Entity, Scope::Family, Scope::Kind].map(Ruling::Refused);
        for (ruling, covered) in [(Ruling::Held, 1), (entity, 1), (family, 2), (kind, 3)] {
            let penalties = Penalties::default();
            penalties.replace(vec![Rule { entity: key("org.file", "acme/1"), command: "move".to_owned(), ruling }]);
            for (place, (entity, command)) in asked.iter().enumerate() {
                assert_eq!(
                    penalties.ruling(entity, command),
                    (place < covered).then_some(ruling),
                    "{entity} {command}"
                );
            }
        }
    }
}
