//! A proposed batch: answers its commands when the group reports the outcome, and notifies the executor.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use berth_node_storage::record::Outcome;
use berth_shared::ids::Version;
use berth_shared::protocol::message::ReadPosition;

use super::command::Command;
use super::queued::Queued;
use super::speculation::BatchNumber;
use crate::group::Proposed;
use crate::reports::OpenReport;
use crate::state::machine::{Applied, Verdict};

/// A command and its decision, which must not be shown before it is applied.
#[derive(Debug)]
pub struct Decided {
    pub command: Command,
    pub outcome: Outcome,
    pub version: Version,
    pub json: Option<Bytes>,
}

/// A command that has a record in a batch.
#[derive(Debug)]
pub enum Recorded {
    Entity(Decided),
    /// Its record only changes the agenda.
    System(Queued),
    /// Another record of its group has the command.
    Relative,
}

/// The result of a batch.
#[derive(Debug)]
pub struct Finished {
    pub batch: BatchNumber,
    pub fate: Fate,
    /// Commands whose records were dropped or not appended, to be decided again.
    pub again: Vec<Queued>,
}

#[derive(Debug)]
pub enum Fate {
    /// Every record was applied.
    Applied(Applied),
    /// The batch is in the log, and at least one record was dropped.
    Dropped,
    /// The batch was not appended.
    Refused,
    /// The batch may still be applied.
    Unknown,
}

/// Answers the commands of a batch once its result is known, and notifies the executor in any case.
#[derive(Debug)]
pub struct InFlight {
    batch: BatchNumber,
    decided: Abandon,
    /// Taken when the executor is notified.
    sender: Option<mpsc::UnboundedSender<Finished>>,
}

/// Abandons the answers of a batch: its callers learn that the outcome is unknown. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Abandon(Arc<Mutex<Vec<Recorded>>>);

impl InFlight {
    pub fn new(batch: BatchNumber, decided: Vec<Recorded>, sender: mpsc::UnboundedSender<Finished>) -> Self {
        Self { batch, decided: Abandon(Arc::new(Mutex::new(decided))), sender: Some(sender) }
    }

    pub fn abandon(&self) -> Abandon {
        self.decided.clone()
    }

    pub fn finish(mut self, result: Proposed) {
        let decided = self.decided.take();
        match result {
            Proposed::NotLeader => {
                self.tell(Fate::Refused, decided.into_iter().filter_map(Recorded::into_queued).collect());
            }
            Proposed::Applied(applied) => {
                let seen = ReadPosition { incarnation: applied.incarnation, index: applied.log_id.index };
                let (mut done, mut again) = (Vec::with_capacity(decided.len()), Vec::new());
                for (decided, verdict) in decided.into_iter().zip(&applied.verdicts) {
                    match verdict {
                        Verdict::Applied => done.push(decided),
                        Verdict::WrongTerm
                        | Verdict::KnownKey
                        | Verdict::WrongBase
                        | Verdict::OutOfOrder
                        | Verdict::WrongShard => again.extend(decided.into_queued()),
                    }
                }

                // The executor learns of it first. Otherwise a caller who repeats an answered request would be told that it is
                // still running.
                let is_whole = applied.verdicts.iter().all(|verdict| *verdict == Verdict::Applied);
                self.tell(if is_whole { Fate::Applied(applied) } else { Fate::Dropped }, again);
                done.into_iter().for_each(|decided| decided.answer(seen));
            }
        }
    }

    fn tell(&mut self, fate: Fate, again: Vec<Queued>) {
        if let Some(sender) = self.sender.take() {
            // The executor is gone only when the node is stopping.
            let _ = sender.send(Finished { batch: self.batch, fate, again });
        }
    }
}

impl Drop for InFlight {
    /// A batch that was not finished has an unknown result. Dropping its answers tells the gateways so.
    fn drop(&mut self) {
        drop(self.decided.take());
        self.tell(Fate::Unknown, Vec::new());
    }
}

impl Abandon {
    /// Drops the answers unsent. The records may still be applied.
    pub fn abandon(&self) {
        drop(self.take());
    }

    fn take(&self) -> Vec<Recorded> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Recorded {
    pub fn answer(self, seen: ReadPosition) {
        match self {
            Self::Entity(decided) => decided.answer(seen),
            Self::System(queued) => queued.into_answer().outcome(&Outcome::done(), 0, None, false, seen),
            Self::Relative => {}
        }
    }

    pub(super) fn report(&self) -> Option<&OpenReport> {
        match self {
            Self::Entity(decided) => decided.command.answer.report(),
            Self::System(queued) => queued.answer().report(),
            Self::Relative => None,
        }
    }

    fn into_queued(self) -> Option<Queued> {
        match self {
            Self::Entity(decided) => Some(decided.command.into()),
            Self::System(queued) => Some(queued),
            Self::Relative => None,
        }
    }
}

impl Decided {
    pub fn answer(self, seen: ReadPosition) {
        let state = self.json.as_deref().filter(|_| self.command.wants_state);
        // An entity is migrated before its command is decided.
        let answer = self.command.answer.at_state_version(Some(self.command.kind.state_version()));
        answer.outcome(&self.outcome, self.version, state, false, seen);
    }
}
