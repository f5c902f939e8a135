//! Sets the timers of a kind anew, because a new release may want them earlier, or have the first ones. A kind in Rust tells that by
//! its state version or its shape. For a script, every deployment counts, because `due` may call any function. Each step commits its timers
//! together with a [`TimerMark`] or a [`RenewalMark`], from which the next owner continues.
//!
//! It only adds rows, and so cannot conflict with commands: a row that is not its entity's timer is corrected when it is due.
//! Before the cluster version allows marks, each new owner visits all entities again.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::erased::{self, Kind};
use berth_node_entity::script::{Attempt, Host, Pace};
use berth_node_storage::record::AgendaChange;
use berth_node_storage::store;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use berth_shared::running;
use berth_shared::seam::{BootInstant, Clock};
use bytes::Bytes;
use futures_util::future::join_all;

use super::{OutboxRelay, PAUSE_MAX};
use crate::state::agenda::{self, RenewalMark, TimerMark};
use crate::state::entities::Resident;
use crate::state::kinds::Kinds;
use crate::state::kinds::penalties::note_reading;

/// Each step is followed by a pause of its own duration, and at least this long.
const STEP_PAUSE_MIN: Duration = Duration::from_millis(10);
/// A step starts no further script after this time, because the steps of all other kinds wait for it.
const STEP_TIME_MAX: Duration = Duration::from_millis(100);

/// The result of visiting some entities.
struct Step {
    timers: Vec<AgendaChange>,
    /// Entities of which the kind cannot say when they are due.
    failed: usize,
    /// The id after which to continue; `None` at the end.
    after: Option<String>,
}

/// The reason why a step must be repeated.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("no worker for scripts can be started")]
    Workers,
}

impl OutboxRelay {
    pub(super) async fn renew_timers(&self) {
        let registry = self.shard.registry();
        let kinds =
            registry.iter().filter(|kind| self.internal.runs_kinds && !kind.is_replicated() && kind.script().is_none());
        let renewals: Vec<_> = kinds.map(|kind| self.follow_revision(kind)).collect();
        join_all(renewals).await;
    }

    pub(super) async fn renew_scripts(&self, kinds: &Kinds) {
        let is_renewed = |kind: &&Arc<dyn Kind>| {
            let script = kind.script().filter(|script| self.internal.runs_kinds && script.host().is_some());
            script.is_some_and(|script| script.definition().renews_timers && script.definition().has_due())
        };
        let renewed = kinds.registry.iter().filter(is_renewed);
        let renewals: Vec<_> = renewed.map(|kind| self.renew_script(kind, kinds.id.time_micros)).collect();
        join_all(renewals).await;
    }

    /// Failures do not hold up the mark, because the deployment that repairs them visits all entities again.
    async fn renew_script(&self, kind: &Arc<dyn Kind>, deployment_micros: u64) {
        let (name, key) = (kind.name(), RenewalMark::key(kind.name()));
        self.internal.version.exceeds(ClusterVersion(ClusterVersion::DEPLOYMENT_TRIALS.0 - 1)).await;
        let first = self.rows(agenda::Rows { prefix: key.to_vec(), after: Vec::new() }, 1).await.pop();
        let stored = first.filter(|(found, _)| *found == key).and_then(|(_, row)| RenewalMark::read(&row));
        let (mut mark, mut failed) = (stored.unwrap_or_default().under(deployment_micros), 0);
        while let Some(after) = mark.after() {
            let began = self.seams().clock.now();
            let mut step = self.next_timers(kind, after).await;
            (mark, failed) = (mark.advanced(step.after), failed + step.failed);
            step.timers.push(mark.row(name));
            self.commit_rows(step.timers).await;
            self.pause_after(began).await;
        }
        if failed > 0 {
            let shard = self.shard.id();
            tracing::warn!(kind = name, %shard, failed, "some timers cannot be set anew until the kind is repaired");
        }
    }

    /// Lists the kind's shape, and sets its timers anew whenever the replica's revision of it changes.
    async fn follow_revision(&self, kind: &Arc<dyn Kind>) {
        if kind.shape().is_none() {
            return self.renew_kind(kind, kind.state_version()).await;
        }

        let version = self.shard.machine().shapes.version.clone();
        let mut previous = None;
        loop {
            let (committed, now_micros) = (version.get(), self.seams().clock.wall_micros());
            let (revision, listing) = {
                let machine = self.shard.machine();
                (machine.shapes.timer_revision(&**kind), machine.shapes.list_row(&machine.agenda, &**kind, now_micros))
            };
            if let Some(row) = listing {
                self.commit_rows(vec![row]).await;
            }
            // The stored mark cannot be trusted, because a step of the cancelled visit may still be on its way.
            if previous.replace(revision).is_some_and(|previous| previous != revision) {
                self.commit_timers(Vec::new(), kind.name(), &TimerMark::first(revision)).await;
            }

            let renewal = async {
                self.renew_kind(kind, revision).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = version.exceeds(committed) => {}
                () = self.revision_leaves(&**kind, revision) => {}
                () = renewal => {}
            }
        }
    }

    async fn revision_leaves(&self, kind: &dyn Kind, revision: u32) {
        loop {
            let changed = self.shard.state.verification_changed.notified();
            if self.shard.machine().shapes.timer_revision(kind) != revision {
                return;
            }
            changed.await;
        }
    }

    async fn renew_kind(&self, kind: &Arc<dyn Kind>, revision: u32) {
        let (name, shard) = (kind.name(), self.shard.id());
        let stored = self.shard.machine().agenda.timer_mark(name).clone();
        let mut mark = stored.under(revision);
        if mark != stored {
            // Applied before any progress, because until then the executor adds this mark to its decisions.
            self.commit_timers(Vec::new(), name, &mark).await;
        } else if mark.after.is_none() {
            return;
        }
        let (mut next, mut timers, mut failed) = (mark.after.clone(), 0, 0);
        while let Some(after) = next.clone() {
            let began = self.seams().clock.now();
            let step = self.next_timers(kind, &after).await;
            (next, timers, failed) = (step.after, timers + step.timers.len(), failed + step.failed);
            // The mark stays before a failure, so that an owner with repaired code returns to it.
            if failed == 0 {
                mark.after.clone_from(&next);
            }
            self.commit_timers(step.timers, name, &mark).await;
            self.pause_after(began).await;
        }
        if failed > 0 {
            tracing::warn!(kind = name, %shard, failed, "some timers cannot be set anew until the kind is repaired");
        } else if timers > 0 {
            tracing::info!(kind = name, %shard, timers, "timers are set anew, because their kind has changed");
        }
        // Marks may have become allowed only after the last step, or not yet.
        self.internal.version.exceeds(ClusterVersion(ClusterVersion::TIMER_MARKS.0 - 1)).await;
        let is_stored = *self.shard.machine().agenda.timer_mark(name) == mark;
        if !is_stored {
            self.commit_timers(Vec::new(), name, &mark).await;
        }
    }

    async fn pause_after(&self, began: BootInstant) {
        let took = self.seams().clock.now().since(began);
        self.seams().spawner.sleep(took.clamp(STEP_PAUSE_MIN, PAUSE_MAX)).await;
    }

    /// Makes one step, however long that takes.
    async fn next_timers(&self, kind: &Arc<dyn Kind>, after: &str) -> Step {
        loop {
            match self.visit(kind, after.to_owned()).await {
                Ok(step) => return step,
                Err(error) => {
                    let (kind, shard) = (kind.name(), self.shard.id());
                    tracing::warn!(kind, %shard, %error, "cannot read entities to set their timers; it is tried again");
                    self.seams().spawner.sleep(PAUSE_MAX).await;
                }
            }
        }
    }

    async fn visit(&self, kind: &Arc<dyn Kind>, after: String) -> Result<Step, Obstacle> {
        let _turn = self.shard.state.residency.timer_renewals.acquire().await;
        let (entities, after) = self.shard.load_after(kind.name(), after).await?;
        let (kind, clock) = (kind.clone(), self.seams().clock.clone());
        if kind.script().is_none() || entities.is_empty() {
            return Step::over(&*kind, &entities, after, &*clock);
        }
        let run = move || Host::measure(Pace::Slow, || Step::over(&*kind, &entities, after, &*clock)).0;
        let mut step = self.seams().spawner.blocking(run).await?;
        // Most deployments change no timer, and should not write them all again.
        let stored = self.shard.agenda_rows(step.timers.iter().map(|timer| timer.key.clone()).collect()).await?;
        step.timers.retain(|timer| !stored.contains_key(&timer.key));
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

impl Step {
    /// `after` is the id at which the entities end, unless they are the last. Blocks for a script.
    fn over(
        kind: &dyn Kind,
        entities: &[(EntityKey, Resident)],
        after: Option<String>,
        clock: &dyn Clock,
    ) -> Result<Self, Obstacle> {
        let (mut step, began) = (Self { timers: Vec::new(), failed: 0, after }, clock.now());
        let due = |state| match kind.script() {
            // Its migration sets its timer.
            Some(script) if script.is_outdated(state) => Ok(None),
            Some(script) => script.due_at(state),
            None => kind.due(state).map(|due| due.map(|(at, _)| at)),
        };
        for (key, resident) in entities.iter().filter(|(_, resident)| !resident.deleted && resident.version > 0) {
            let _note = note_reading(key);
            match running::within(key, || resident.state.as_ref().map(due)) {
                Some(Ok(None)) => {}
                Some(Ok(Some(at))) => {
                    step.timers.push(AgendaChange { key: agenda::timer(at.as_micros(), key), row: Some(Bytes::new()) });
                }
                Some(Err(error)) if error.is_passing() => return Err(Obstacle::Workers),
                Some(Err(error)) => {
                    report(kind, key, error, clock.wall_micros());
                    step.failed += 1;
                }
                // Loading has logged the cause.
                None => step.failed += 1,
            }
            if kind.script().is_some() && clock.now().since(began) > STEP_TIME_MAX {
                return Ok(Self { after: Some(key.id().to_owned()), ..step });
            }
        }
        Ok(step)
    }
}

/// The message of a script may quote hidden fields, so it goes to the administrators and not to the log.
fn report(kind: &dyn Kind, key: &EntityKey, error: erased::Error, time_micros: u64) {
    match (error, kind.script().and_then(|script| Some((script.code_id(), script.host()?)))) {
        (erased::Error::Script { failure, .. }, Some((code, host))) => {
            host.note(Attempt { code, kind: key.kind(), id: key.id(), action: "timer" }, *failure, time_micros);
        }
        (error, _) => tracing::error!(kind = kind.name(), %error, "a kind cannot say when it is due"),
    }
}
