//! What is known about the comparison of one shard. The owner changes it, and all voters store it, so that a pass and a repair
//! outlast restarts and changes of the owner. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use berth_shared::ids::NodeId;

use crate::shard::maintenance::digests::{Name, Range, Subject};

/// Limit on the differences that are kept, per pass and subject.
const EXAMPLES_MAX: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// From when the shard has had replicas to compare.
    pub(crate) since_micros: u64,
    /// The end of the last whole pass.
    pub(crate) finished_micros: Option<u64>,
    /// When a difference in events was last seen to have ended. An earlier base in the archive may be of the wrong replica.
    pub(crate) repaired_micros: Option<u64>,
    /// The result of the last whole pass.
    pub(crate) found: Findings,
    pub(crate) pass: Option<Pass>,
}

/// A pass that is running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pass {
    /// It continues after this entity.
    pub(crate) after: Name,
    pub(crate) found: Findings,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Findings {
    /// The first differences.
    pub(crate) examples: Vec<Difference>,
    /// The nodes of all differences in events, also of those that are not among the examples.
    pub(crate) suspects: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Difference {
    pub(crate) range: Range,
    pub(crate) subject: Subject,
    /// The nodes that differ from a majority, or all if there is none.
    pub(crate) nodes: Vec<NodeId>,
}

impl Record {
    /// The differences of the running pass, or else of the last one.
    pub(crate) fn differences(&self) -> &[Difference] {
        let running = self.pass.as_ref().map(|pass| &pass.found).filter(|found| !found.examples.is_empty());
        &running.unwrap_or(&self.found).examples
    }

    /// Orders the records of one shard by how far they have come.
    pub(crate) fn progress(&self) -> (Option<u64>, Option<u64>, Option<Name>) {
        (self.finished_micros, self.repaired_micros, self.pass.as_ref().map(|pass| pass.after.clone()))
    }

    /// Replaces the result of the last pass.
    pub(super) fn conclude(&mut self, found: Findings, now_micros: u64) {
        if !self.found.suspects.is_subset(&found.suspects) {
            self.repaired_micros = Some(now_micros);
        }
        self.found = found;
    }
}

impl Findings {
    pub(super) fn add(&mut self, differences: Vec<Difference>) {
        for difference in differences {
            if difference.subject == Subject::Events {
                self.suspects.extend(&difference.nodes);
            }
            if self.examples.iter().filter(|known| known.subject == difference.subject).count() < EXAMPLES_MAX {
                self.examples.push(difference);
            }
        }
    }

    /// The node whose replica may be rebuilt. With two suspects, one might be copied to the other, and both outvote the sound one.
    pub(super) fn only_suspect(&self) -> Option<NodeId> {
        self.suspects.first().copied().filter(|_| self.suspects.len() == 1)
    }
}
