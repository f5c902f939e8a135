//! Applies the log entry of a split (rule S4). The shard continues as its lower half, and the upper halves that this node founds are
//! opened from what it has in memory.
//!
//! Requests wait meanwhile, so nothing here visits all entities, timers or keys on disk. An upper half starts without residents,
//! and the lower half keeps the foreign ones until they are passivated.

use std::io;
use std::sync::Arc;

use smallvec::SmallVec;

use berth_node_storage::record::{AgendaChange, Batch, Split};
use berth_node_storage::store::{Changes, Membership, RowBounds, RowChange, ShardHead};
use berth_shared::ids::{LogId, ShardId};
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};
use berth_shared::seam::simulation::{self, SplitStep};
use futures_util::future::BoxFuture;

use crate::state::Local;
use crate::state::machine::{Applied, Machine};
use crate::{SYSTEM_SHARD, Shard};

impl Shard {
    /// The upper halves that this entry creates, if it is applied next. `None` if it is no split, or one that is dropped.
    pub fn split_by(&self, log_id: LogId, batch: &Batch) -> Option<Vec<Part>> {
        Some(self.effective_split(log_id, batch)?.uppers().collect())
    }

    /// Applies a batch that may be a split. `kept` names the upper halves that this node founds, each with the members of its group.
    /// They are returned open. All others are dropped, and the store removes their rows.
    ///
    /// On return, all halves are durable in the store. Nothing else may be applied meanwhile, and the call must not be cancelled
    /// unless the node stops.
    pub fn apply_split<'a>(
        &'a self,
        log_id: LogId,
        batch: &'a Arc<Batch>,
        kept: Vec<(ShardId, Membership)>,
    ) -> BoxFuture<'a, io::Result<(Applied, Vec<Arc<Self>>)>> {
        match self.effective_split(log_id, batch) {
            Some(split) => Box::pin(self.divide(log_id, split, kept)),
            None => Box::pin(async move { Ok((self.apply_records(log_id, batch).await?, Vec::new())) }),
        }
    }

    /// The batch's split, unless it is dropped like a record: for its term (rule W1), or because the shard is another part.
    fn effective_split<'b>(&self, log_id: LogId, batch: &'b Batch) -> Option<&'b Split> {
        batch
            .split()
            .filter(|split| batch.decision_term() == log_id.term && split.part == self.part())
            .filter(|_| self.id != SYSTEM_SHARD)
    }

    async fn divide(
        &self,
        log_id: LogId,
        split: &Split,
        mut kept: Vec<(ShardId, Membership)>,
    ) -> io::Result<(Applied, Vec<Arc<Self>>)> {
        simulation::reach(SplitStep::Apply, split.part);
        let began = self.seams.clock.now();
        let lower_part = split.lower().ok_or_else(|| io::Error::other("the split has an impossible count"))?;
        // Background work writes nothing from here on. What it has read before is discarded, because the generation changes.
        let _turn = self.state.deriving.lock().await;
        let sent = self.sent_rows().await.map_err(io::Error::other)?;
        let (lower, uppers) = {
            let mut machine = self.machine();
            let mut uppers = Vec::new();
            for part in split.uppers() {
                let Some((_, membership)) = kept.extract_if(.., |(id, _)| *id == part.shard()).next() else { continue };
                let mut head = ShardHead { membership, ..machine.head_of_half(log_id, split, part) };
                if planted::is(Bug::HalfTimeBelowParent) {
                    head.shard_time_micros = 0;
                }
                let rows = machine.derived.rows_of_half(log_id);
                uppers.push(changes(part, head, sent.rows_of(part), rows));
            }
            let head = machine.head_of_half(log_id, split, lower_part);
            let rows = machine.derived.take_rows(Some(log_id));
            (changes(lower_part, head, sent.removals(lower_part), rows), uppers)
        };
        let divided = self.store.split(lower, uppers).await.map_err(io::Error::other)?;
        let (incarnation, uppers) = {
            let mut machine = self.machine();
            self.state.holding.set_part(lower_part);
            let mut heads = divided.publish().into_iter();
            let lower = heads.next().ok_or_else(|| io::Error::other("the store has not returned the lower half"))?;
            let uppers: Vec<Machine> = heads.map(|head| machine.upper_half(head)).collect();
            machine.become_lower_half(lower);
            (machine.head().incarnation, uppers)
        };
        let uppers: Vec<_> = uppers.into_iter().map(|machine| self.open_half(machine)).collect();
        self.state.holding.set_proposed(None);
        self.state.agenda_changed.notify_waiters();
        self.state.waiting.wake_all();
        tracing::info!(
            part = %split.part,
            count = split.count,
            index = log_id.index,
            founded = ?uppers.iter().map(|upper| upper.id.0).collect::<Vec<_>>(),
            took = ?self.seams.clock.now().since(began),
            "applied a split"
        );
        Ok((Applied { log_id, incarnation, verdicts: SmallVec::new() }, uppers))
    }

    fn open_half(&self, machine: Machine) -> Arc<Self> {
        let Self { store, seams, state: Local { program, residency, .. }, .. } = self;
        let half =
            Self::of_machine(machine, program.clone(), self.kinds(), store.clone(), residency.clone(), seams.clone());
        half.set_lacks_room(self.lacks_room());
        half.set_full(self.is_full());
        half.set_others_have_room(self.others_have_room());
        *half.state.outdated_kinds.lock() = self.outdated_kinds();
        half
    }
}

fn changes(half: Part, head: ShardHead, agenda: Vec<AgendaChange>, rows: Vec<RowChange>) -> Changes {
    let (entities, outcomes, expired) = (Vec::new(), Vec::new(), RowBounds::default());
    Changes { shard: half.shard(), head, entities, outcomes, expired, agenda, rows }
}
