//! Sets the timers of a kind anew after its state version has changed, because the new release may want them earlier, or have the
//! first ones. Each step commits its timers together with a [`TimerMark`], from which the next owner continues.
//!
//! It only adds rows, and so cannot conflict with commands: a row that is not its entity's timer is corrected when it is due.
//! Before the cluster version allows marks, each new owner visits all entities again.

use std::time::Duration;

use berth_node_entity::erased::Kind;
use berth_node_storage::record::AgendaChange;
use berth_node_storage::store;
use berth_shared::cluster_version::ClusterVersion;
use bytes::Bytes;
use futures_util::future::join_all;

use super::{OutboxRelay, PAUSE_MAX};
use crate::state::agenda::{self, TimerMark};

/// Each step is followed by a pause of its own duration, and at least this long.
const STEP_PAUSE_MIN: Duration = Duration::from_millis(10);

/// The result of visiting some entities.
struct Step {
    timers: Vec<AgendaChange>,
    /// Entities of which the kind cannot say when they are due.
    failed: usize,
    /// The id after which to continue; `None` at the end.
    after: Option<String>,
}

impl OutboxRelay {
    pub(super) async fn renew_timers(&self) {
        let registry = self.shard.registry();
        let kinds =
            registry.iter().filter(|kind| self.internal.runs_kinds && !kind.is_replicated() && kind.script().is_none());
        let renewals: Vec<_> = kinds.map(|kind| self.renew_kind(&**kind)).collect();
        join_all(renewals).await;
    }

    async fn renew_kind(&self, kind: &dyn Kind) {
        let (name, shard) = (kind.name(), self.shard.id());
        let stored = self.shard.machine().agenda.timer_mark(name).clone();
        let mut mark = stored.under(kind.state_version());
        if mark != stored {
            // Applied before any progress, because until then the executor adds this mark to its decisions.
            self.commit_timers(Vec::new(), name, &mark).await;
        } else if mark.after.is_none() {
            return;
        }
        let (mut next, mut timers, mut failed) = (mark.after.clone(), 0, 0);
        while let Some(after) = next.clone() {
            let began = self.seams().clock.now();
            match self.visit(kind, after).await {
                Ok(step) => {
                    (next, timers, failed) = (step.after, timers + step.timers.len(), failed + step.failed);
                    // The mark stays before a failure, so that an owner with repaired code returns to it.
                    if failed == 0 {
                        mark.after.clone_from(&next);
                    }
                    self.commit_timers(step.timers, name, &mark).await;
                    let took = self.seams().clock.now().since(began);
                    self.seams().spawner.sleep(took.clamp(STEP_PAUSE_MIN, PAUSE_MAX)).await;
                }
                Err(error) => {
                    tracing::warn!(kind = name, %shard, %error, "cannot read entities to set their timers; it is tried again");
                    self.seams().spawner.sleep(PAUSE_MAX).await;
                }
            }
        }
        if failed > 0 {
            tracing::warn!(kind = name, %shard, failed, "some timers cannot be set anew until the kind is repaired");
        } else if timers > 0 {
            tracing::info!(kind = name, %shard, timers, "timers are set anew, because their kind has another state version");
        }
        // Marks may have become allowed only after the last step, or not yet.
        self.internal.version.exceeds(ClusterVersion(ClusterVersion::TIMER_MARKS.0 - 1)).await;
        let is_stored = *self.shard.machine().agenda.timer_mark(name) == mark;
        if !is_stored {
            self.commit_timers(Vec::new(), name, &mark).await;
        }
    }

    async fn visit(&self, kind: &dyn Kind, after: String) -> Result<Step, store::Error> {
        let _turn = self.shard.state.residency.timer_renewals.acquire().await;
        let (entities, after) = self.shard.load_after(kind.name(), after).await?;
        let mut step = Step { timers: Vec::new(), failed: 0, after };
        for (key, resident) in entities.iter().filter(|(_, resident)| !resident.deleted && resident.version > 0) {
            match resident.state.as_ref().map(|state| kind.due(state)) {
                Some(Ok(None)) => {}
                Some(Ok(Some((at, _)))) => {
                    step.timers.push(AgendaChange { key: agenda::timer(at.as_micros(), key), row: Some(Bytes::new()) });
                }
                Some(Err(error)) => {
                    tracing::error!(kind = kind.name(), %error, "a kind cannot say when it is due");
                    step.failed += 1;
                }
                // Loading has logged the cause.
                None => step.failed += 1,
            }
        }
        Ok(step)
    }

    /// Commits the rows and the mark, however long that takes.
    async fn commit_timers(&self, mut rows: Vec<AgendaChange>, kind: &str, mark: &TimerMark) {
        rows.extend(self.internal.version.allows(ClusterVersion::TIMER_MARKS).then(|| mark.row(kind)));
        if !rows.is_empty() {
            self.commit_rows(rows).await;
        }
    }
}
