//! Answers the decisions that need no record (rule W4). The others are answered by [`super::in_flight`].
//!
//! Such a decision may have seen changes that are still in flight. If those were lost, its answer would describe a state that
//! has never existed. So it waits until they are applied.

use std::collections::VecDeque;
use std::sync::Arc;

use berth_shared::ids::Term;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::ReadPosition;

use super::command::Command;
use super::deciding::Decision;
use super::in_flight::Decided;
use super::queue::CommandQueue;
use super::speculation::{BatchNumber, Speculation};
use crate::Shard;
use crate::group::Group;
use crate::state::machine::Applied;

/// Limit on outcomes that wait for batches in flight. At the limit no more commands are decided.
const WAITING_MAX: usize = 4096;

pub(super) struct Answering {
    shard: Arc<Shard>,
    group: Arc<dyn Group>,
    /// Outcomes without events, each with the batch in flight on which it rests, in the order of decisions.
    waiting: VecDeque<(BatchNumber, Decided)>,
}

impl Answering {
    pub(super) fn new(shard: Arc<Shard>, group: Arc<dyn Group>) -> Self {
        Self { shard, group, waiting: VecDeque::new() }
    }

    /// Answers at once, unless the decision rests on a batch in flight.
    pub(super) fn answer(&mut self, term: Term, command: Command, decision: Decision, speculation: &Speculation) {
        let (version, json) = (decision.own.version(), command.served_json(&decision.own.verdict));
        let decided = Decided { command, outcome: decision.own.verdict.outcome, version, json };

        let seen = decision.group.keys().chain([&decided.command.key]);
        let rests_on = seen.filter_map(|key| speculation.rests_on(key)).max();
        match rests_on.filter(|_| !planted::is(Bug::ReleaseRefusalEarly)) {
            Some(rests_on) => {
                if let Some(report) = decided.command.answer.report() {
                    report.begin_commit(self.shard.seams.clock.now());
                }
                self.waiting.push_back((rests_on, decided));
            }
            // No commit confirms this answer, so the lease must show that no other owner has changed the entity.
            None if self.group.holds_lease(term) && !self.shard.has_lost(&decided.command.key) => {
                decided.answer(self.shard.seen());
            }
            None => decided.command.answer.refuse_as_not_owner(),
        }
    }

    /// Answers the outcomes that rested on `batch`, if this node holds the lease; otherwise they are decided again.
    pub(super) fn release(
        &mut self,
        term: Option<Term>,
        batch: BatchNumber,
        applied: &Applied,
        queue: &mut CommandQueue,
    ) {
        let leads = term.is_some_and(|term| self.group.holds_lease(term));
        let seen = ReadPosition { incarnation: applied.incarnation, index: applied.log_id.index };

        while let Some((_, decided)) = self.waiting.pop_front_if(|(rests_on, _)| *rests_on <= batch) {
            if leads && !self.shard.has_lost(&decided.command.key) {
                decided.answer(seen);
            } else {
                queue.return_from_batch([decided.command]);
            }
        }
    }

    /// Discards all waiting outcomes, and returns their commands.
    pub(super) fn void(&mut self) -> impl Iterator<Item = Command> {
        self.waiting.drain(..).map(|(_, decided)| decided.command)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }
}
