//! Sets the timers of a kind anew, because a new release may want them earlier, or have the first ones. A kind in Rust tells that by
//! its state version or its shape. A script tells it by a change of any file on which it depends. Each step commits its timers
//! together with a [`TimerMark`] or a [`RenewalMark`], from which the next owner continues.
//!
//! It only adds rows, and so cannot conflict with commands: a row that is not its entity's timer is corrected when it is due.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::erased::{self, Kind};
use berth_node_entity::script::{self, Attempt, Host, ScriptKind};
use berth_node_storage::record::AgendaChange;
use berth_node_storage::store::Purpose;
use berth_shared::key::EntityKey;
use berth_shared::running;
use berth_shared::seam::Clock;
use bytes::Bytes;
use futures_util::future::join_all;

use super::Owner;
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Room, Wait};
use crate::state::agenda::{self, RenewalMark, TimerMark};
use crate::state::entities::Resident;
use crate::state::kinds::Kinds;
use crate::state::kinds::penalties::note_reading;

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

pub(super) async fn run(owner: &Owner) {
    let registry = owner.shard.registry();
    let kinds =
        registry.iter().filter(|kind| owner.internal.runs_kinds && !kind.is_replicated() && kind.script().is_none());
    let renewals: Vec<_> = kinds.map(|kind| follow_revision(owner, kind)).collect();
    join_all(renewals).await;
}

pub(super) async fn run_for_scripts(owner: &Owner, kinds: &Kinds) {
    let is_renewed = |kind: &&Arc<dyn Kind>| {
        let script = kind.script().filter(|script| owner.internal.runs_kinds && script.host().is_some());
        script.map(ScriptKind::definition).is_some_and(|it| it.has_expiry() || (it.renews_timers && it.has_due()))
    };
    let renewed = kinds.registry.iter().filter(is_renewed);
    let renewals: Vec<_> =
        renewed.map(|kind| renew_script(owner, kind, kinds.last_change(kind.name()).time_micros)).collect();
    join_all(renewals).await;
}

/// Failures do not hold up the mark, because the deployment that repairs them visits all entities again.
async fn renew_script(owner: &Owner, kind: &Arc<dyn Kind>, deployment_micros: u64) {
    let (name, key) = (kind.name(), RenewalMark::key(kind.name()));
    let first = owner.shard.agenda_page(agenda::Rows { prefix: key.to_vec(), after: Vec::new() }, 1).await.pop();
    let stored = first.filter(|(found, _)| *found == key).and_then(|(_, row)| RenewalMark::read(&row));
    let mark = stored.unwrap_or_default().under(deployment_micros);
    let Some(after) = mark.after().map(str::to_owned) else { return };

    let job = ScriptRenewal { owner: owner.clone(), kind: kind.clone(), mark, failed: 0 };
    let failed = owner.pass(Name::Renewing, name, job).at(after).finish().await.failed;
    if failed > 0 {
        let shard = owner.shard.id();
        tracing::warn!(kind = name, %shard, failed, "some timers cannot be set anew until the kind is repaired");
    }
}

/// Lists the kind's shape, and sets its timers anew whenever the replica's revision of it changes.
async fn follow_revision(owner: &Owner, kind: &Arc<dyn Kind>) {
    if kind.shape().is_none() {
        return renew_kind(owner, kind, kind.state_version()).await;
    }

    let mut previous = None;
    loop {
        let now_micros = owner.shard.seams().clock.wall_micros();
        let (revision, listing) = {
            let machine = owner.shard.machine();
            (machine.shapes.timer_revision(&**kind), machine.agenda.shape_list_row(&**kind, now_micros))
        };
        if let Some(row) = listing {
            owner.commit(Name::Renewing, kind.name(), vec![row]).await;
        }
        // The stored mark cannot be trusted, because a step of the cancelled visit may still be on its way.
        if previous.replace(revision).is_some_and(|previous| previous != revision) {
            commit_timers(owner, Vec::new(), kind.name(), &TimerMark::first(revision)).await;
        }

        let renewal = async {
            renew_kind(owner, kind, revision).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = revision_leaves(owner, &**kind, revision) => {}
            () = renewal => {}
        }
    }
}

async fn revision_leaves(owner: &Owner, kind: &dyn Kind, revision: u32) {
    loop {
        let changed = owner.shard.state.verification_changed.notified();
        if owner.shard.machine().shapes.timer_revision(kind) != revision {
            return;
        }
        changed.await;
    }
}

async fn renew_kind(owner: &Owner, kind: &Arc<dyn Kind>, revision: u32) {
    let (name, shard) = (kind.name(), owner.shard.id());
    let stored = owner.shard.machine().agenda.timer_mark(name).clone();
    let mark = stored.under(revision);
    if mark != stored {
        // Applied before any progress, because until then the executor adds this mark to its decisions.
        commit_timers(owner, Vec::new(), name, &mark).await;
    } else if mark.after.is_none() {
        return;
    }

    let mut job = Renewal { owner: owner.clone(), kind: kind.clone(), mark, timers: 0, failed: 0 };
    if let Some(after) = job.mark.after.clone() {
        job = owner.pass(Name::Renewing, name, job).at(after).finish().await;
    }
    let Renewal { mark, timers, failed, .. } = job;
    if failed > 0 {
        tracing::warn!(kind = name, %shard, failed, "some timers cannot be set anew until the kind is repaired");
    } else if timers > 0 {
        tracing::info!(kind = name, %shard, timers, "timers are set anew, because their kind has changed");
    }
    let is_stored = *owner.shard.machine().agenda.timer_mark(name) == mark;
    if !is_stored {
        commit_timers(owner, Vec::new(), name, &mark).await;
    }
}

/// The pass over a kind in Rust.
struct Renewal {
    owner: Owner,
    kind: Arc<dyn Kind>,
    mark: TimerMark,
    timers: usize,
    failed: usize,
}

impl Job for Renewal {
    type Cursor = String;

    fn room(&self) -> Room {
        Room::Log(Purpose::Growth)
    }

    fn pace(&self) -> Pace {
        Pace::Gentle
    }

    async fn step(&mut self, after: String, _: &AgreedClock) -> Result<Next<String>, Wait> {
        let step = visit(&self.owner, &self.kind, after).await?;
        self.timers += step.timers.len();
        self.failed += step.failed;

        // The mark stays before a failure, so that an owner with repaired code returns to it.
        if self.failed == 0 {
            self.mark.after.clone_from(&step.after);
        }
        commit_timers(&self.owner, step.timers, self.kind.name(), &self.mark).await;
        Ok(step.after.into())
    }
}

struct ScriptRenewal {
    owner: Owner,
    kind: Arc<dyn Kind>,
    mark: RenewalMark,
    failed: usize,
}

impl Job for ScriptRenewal {
    type Cursor = String;

    fn room(&self) -> Room {
        Room::Log(Purpose::Growth)
    }

    fn pace(&self) -> Pace {
        Pace::Gentle
    }

    async fn step(&mut self, after: String, _: &AgreedClock) -> Result<Next<String>, Wait> {
        let mut step = visit(&self.owner, &self.kind, after).await?;
        self.mark = std::mem::take(&mut self.mark).advanced(step.after);
        self.failed += step.failed;

        step.timers.push(self.mark.row(self.kind.name()));
        self.owner.commit(Name::Renewing, self.kind.name(), step.timers).await;
        Ok(self.mark.after().map(str::to_owned).into())
    }
}

async fn visit(owner: &Owner, kind: &Arc<dyn Kind>, after: String) -> Result<Step, Wait> {
    let _turn = owner.shard.state.residency.timer_renewals.acquire().await;
    let (entities, after) = owner.shard.load_after(kind.name(), after).await?;
    let (kind, clock) = (kind.clone(), owner.shard.seams().clock.clone());
    if kind.script().is_none() || entities.is_empty() {
        return Step::over(&*kind, &entities, after, &*clock);
    }
    let run = move || Host::measure(script::Pace::Slow, || Step::over(&*kind, &entities, after, &*clock)).0;
    let mut step = owner.shard.seams().spawner.blocking(run).await?;
    // Most deployments change no timer, and should not write them all again.
    let stored = owner.shard.agenda_rows(step.timers.iter().map(|timer| timer.key.clone()).collect()).await?;
    step.timers.retain(|timer| !stored.contains_key(&timer.key));
    Ok(step)
}

/// Commits the rows and the mark, however long that takes.
async fn commit_timers(owner: &Owner, mut rows: Vec<AgendaChange>, kind: &str, mark: &TimerMark) {
    rows.push(mark.row(kind));
    owner.commit(Name::Renewing, kind, rows).await;
}

impl Step {
    /// `after` is the id at which the entities end, unless they are the last. Blocks for a script.
    fn over(
        kind: &dyn Kind,
        entities: &[(EntityKey, Resident)],
        after: Option<String>,
        clock: &dyn Clock,
    ) -> Result<Self, Wait> {
        let (mut step, began) = (Self { timers: Vec::new(), failed: 0, after }, clock.now());
        let times = |state| match kind.script() {
            // Its migration sets its timers.
            Some(script) if script.is_outdated(state) => [Ok(None), Ok(None)],
            Some(script) => [script.due_at(state), kind.expires_at(state)],
            None => [kind.due(state).map(|due| due.map(|(at, _)| at)), kind.expires_at(state)],
        };
        for (key, resident) in entities.iter().filter(|(_, resident)| !resident.deleted && resident.version > 0) {
            let _note = note_reading(key);
            // Loading has logged the cause.
            step.failed += usize::from(resident.state.is_none());
            for time in running::within(key, || resident.state.as_ref().map(times)).into_iter().flatten() {
                match time {
                    Ok(None) => {}
                    Ok(Some(at)) => {
                        step.timers
                            .push(AgendaChange { key: agenda::timer(at.as_micros(), key), row: Some(Bytes::new()) });
                    }
                    Err(error) if error.is_passing() => return Err(Wait::Workers),
                    Err(error) => {
                        report(kind, key, error, clock.wall_micros());
                        step.failed += 1;
                    }
                }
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
