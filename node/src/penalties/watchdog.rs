//! Finds the commands that hang or crash on this node. It has a thread and a runtime of its own, and never waits for a task of the
//! node. It holds the node's parts only weakly, so that a killed node closes its files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_node_crash::Crash;
use berth_shared::protocol::peer::Identity;
use berth_shared::seam::{Seams, Spawner};
use berth_shared::views::penalty_view::Cause;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::build::Build;
use super::keeper::Keeper;
use super::ledger::Offence;
use super::messenger::Messenger;
use super::runs::{Age, INTERVAL};
use super::{Hold, Request};
use crate::entity::slots::{self, NO_COMMAND, Slot, Subject};
use crate::fatal;
use crate::lifecycle::standing::Standing;

/// Time limits for logging and storing an offence, and then for the other nodes to confirm it. A crashed thread waits five seconds.
const RECORDING_MAX: Duration = Duration::from_secs(3);
const TELLING_MAX: Duration = Duration::from_millis(1500);
/// Checks between two looks at the members of this node's groups.
const FOLLOW_CHECKS: u64 = 10;
/// Checks for which the messenger outlasts an alarm, so that it can release the holds.
const LINGER_CHECKS: u64 = 50;

/// The parts of a node that its watchdog uses.
pub(crate) struct Watched {
    pub(crate) keeper: Arc<Keeper>,
    pub(crate) standing: Weak<Standing>,
    pub(crate) speaker: Identity,
    pub(crate) owns_process: bool,
    /// With the network between nodes.
    pub(crate) seams: Seams,
}

struct Watchdog {
    watched: Watched,
    /// By the place of the slot and the number of its run. Bounded by the number of threads.
    runs: BTreeMap<(usize, u64), Run>,
    messenger: Option<Messenger>,
    checks: u64,
    /// The last check that found a command to hold or an offence.
    last_alarm: u64,
}

/// One stay of a thread in a kind's code.
#[derive(Default)]
struct Run {
    age: Age,
    /// Set once it is long, unless it belongs to another node of this process.
    subject: Option<Subject>,
    is_reported: bool,
    offence: Option<u64>,
}

/// Lets the watchdog name the command that crashes this process. Only a `main` may call it.
pub(crate) fn install_crash_handler() {
    berth_node_crash::install(|crash| match crash {
        Crash::Fault => slots::mark_fault(),
        Crash::Abort => slots::mark_abort(),
    });
}

/// Starts the watchdog's thread. It ends soon after the result is dropped.
pub(crate) fn start(watched: Watched) -> io::Result<DropGuard> {
    // These seams start their tasks on the runtime that calls them.
    let seams = Seams { spawner: Spawner::Threads, consensus: None, ..watched.seams };
    let watched = Watched { seams, ..watched };
    let watchdog = Watchdog { watched, runs: BTreeMap::new(), messenger: None, checks: 0, last_alarm: 0 };

    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let watch = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            runtime.block_on(stopped.run_until_cancelled_owned(Box::pin(watchdog.run())));
        }
        Err(error) => tracing::error!(%error, "cannot watch for commands that hang or crash"),
    };
    #[expect(clippy::disallowed_methods, reason = "it must run while the threads of the seams are stuck")]
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(watch)?;
    Ok(stop.drop_guard())
}

impl Watchdog {
    async fn run(mut self) {
        let seams = self.watched.seams.clone();
        let mut last = seams.clock.now();
        loop {
            seams.spawner.sleep(INTERVAL).await;
            let (now, slots) = (seams.clock.now(), slots::all());
            self.checks += 1;
            self.count(&slots, now.since(std::mem::replace(&mut last, now)));

            if self.watched.owns_process && self.report_crashes(&slots).await {
                berth_shared::telemetry::flush_log();
                // Nothing is left to watch, because the process ends.
                return berth_node_crash::release();
            }
            self.report_hangs().await;
            self.publish();
        }
    }

    /// Counts this check for each run that goes on, and forgets the others.
    fn count(&mut self, slots: &[&'static Slot], gap: Duration) {
        let mut before = std::mem::take(&mut self.runs);
        for (place, slot) in slots.iter().enumerate() {
            let Some(number) = slot.run() else { continue };
            let mut run = before.remove(&(place, number)).unwrap_or_default();
            run.age.count(gap, || waited_for_processor(slot));
            if run.age.is_long() && run.subject.is_none() {
                run.subject = Some(slot.subject()).filter(|subject| self.is_own(subject) && slot.run() == Some(number));
            }
            if let Some(subject) = run.subject.as_ref().filter(|_| run.age.has_become_slow()) {
                let (subject, spawner) = (subject.clone(), self.watched.seams.spawner);
                spawner.spawn(spawner.blocking(move || log_slow(&subject)));
            }
            self.runs.insert((place, number), run);
        }

        for offence in before.into_values().filter_map(|run| run.offence) {
            self.watched.keeper.withdraw(offence);
            self.raise_alarm();
            tracing::warn!("a command that seemed to hang has returned, so its penalty ends");
        }
    }

    fn is_own(&self, subject: &Subject) -> bool {
        [NO_COMMAND, self.watched.keeper.penalties.node()].contains(&subject.node)
    }

    /// Returns true if a thread has crashed.
    async fn report_crashes(&mut self, slots: &[&'static Slot]) -> bool {
        let mut has_crash = false;
        for slot in slots.iter().filter(|slot| slot.has_faulted() || slot.has_aborted()) {
            has_crash = true;
            self.report(slot.subject(), if slot.has_faulted() { Cause::StackOverflow } else { Cause::Abort }).await;
        }

        if let Some(messenger) = self.messenger.as_ref().filter(|_| has_crash) {
            self.watched.seams.spawner.timeout(TELLING_MAX, messenger.until_told()).await;
        }
        has_crash
    }

    async fn report_hangs(&mut self) {
        let new = self.runs.iter().filter(|(_, run)| run.age.is_endless() && !run.is_reported);
        let new: Vec<_> = new.filter_map(|(key, run)| Some((*key, run.subject.clone()?))).collect();
        for (key, subject) in new {
            let offence = self.report(subject, Cause::Hang).await;
            self.runs.entry(key).and_modify(|run| (run.is_reported, run.offence) = (true, offence));
        }
    }

    /// Logs the subject. If it is a command, this also stores and sends an offence, and returns its id.
    ///
    /// The other nodes come first, and each step runs beside the others, because a crashed thread may hold the lock of the log, and
    /// the disk may be slow.
    async fn report(&mut self, subject: Subject, cause: Cause) -> Option<u64> {
        let (keeper, spawner) = (self.watched.keeper.clone(), self.watched.seams.spawner);
        let offence = (subject.node != NO_COMMAND).then(|| Offence {
            id: self.watched.seams.random.next_u64(),
            time_micros: keeper.now_micros(),
            entity: subject.entity.clone(),
            command: subject.command.clone(),
            cause,
            build: None,
            lifted: BTreeSet::new(),
        });
        let id = offence.as_ref().map(|offence| offence.id);

        let recording = async {
            let Some(offence) = offence else { return };
            keeper.record(offence.clone());
            self.raise_alarm();
            keeper.store(spawner).await;

            keeper.record(Offence { build: Build::own(spawner).await.cloned(), ..offence });
            self.raise_alarm();
            keeper.store(spawner).await;
        };
        let logging = spawner.blocking(move || log(&subject, cause));
        spawner.timeout(RECORDING_MAX, async { tokio::join!(biased; recording, logging) }).await;
        id
    }

    /// Tells this node and the others what the check has found, and ends the process if that is due.
    fn publish(&mut self) {
        let hanging = self.runs.values().filter(|run| run.offence.is_some());
        let hangs: Vec<String> = hanging.filter_map(|run| run.subject.as_ref()).map(describe_hang).collect();
        let (has_hang, has_holds) = (!hangs.is_empty(), !self.holds().is_empty());
        self.watched.keeper.set_watched(has_hang || has_holds, hangs);

        if has_hang || has_holds {
            self.raise_alarm();
        } else if self.checks - self.last_alarm > LINGER_CHECKS {
            self.messenger = None;
        } else if let Some(messenger) = &self.messenger {
            messenger.tell(self.alarm());
        }

        if has_hang && self.watched.owns_process && self.messenger.as_ref().is_some_and(Messenger::may_exit) {
            fatal::end("a command of a kind in Rust does not return; the process ends, and other nodes serve");
        }
    }

    fn raise_alarm(&mut self) {
        self.last_alarm = self.checks;
        let Some(standing) = self.watched.standing.upgrade() else { return };
        let (alarm, is_new) = (self.alarm(), self.messenger.is_none());

        let Watched { speaker, seams, .. } = &self.watched;
        let start = || Messenger::new(standing.links.node, speaker.clone(), alarm.clone(), seams.clone());
        let messenger = self.messenger.get_or_insert_with(start);
        if is_new || self.checks.is_multiple_of(FOLLOW_CHECKS) {
            messenger.follow(&standing.links);
        }
        messenger.tell(alarm);
    }

    fn alarm(&self) -> Request {
        Request::Alarm { holds: self.holds(), offences: self.watched.keeper.offences() }
    }

    /// An offence takes the place of its hold, so that an operator can lift it.
    fn holds(&self) -> Vec<Hold> {
        let long = self.runs.values().filter(|run| !run.is_reported).filter_map(|run| run.subject.as_ref());
        let commands = long.filter(|subject| subject.node != NO_COMMAND);
        commands.map(|subject| Hold { entity: subject.entity.clone(), command: subject.command.clone() }).collect()
    }
}

/// With few threads, the node may have fallen silent by now, and this line is the only sign of the cause.
fn log_slow(Subject { node, entity, command }: &Subject) {
    let (kind, command) = (entity.split('/').next(), Some(command).filter(|_| *node != NO_COMMAND));
    tracing::warn!(kind, command, "a kind's code has been running for 3 seconds, and blocks a thread of this node");
}

/// Unlike Berth's other lines, these name the id, because nobody could find the cause without it.
fn log(Subject { node, entity, command }: &Subject, cause: Cause) {
    let (kind, id) = entity.split_once('/').unwrap_or_default();
    if *node == NO_COMMAND {
        tracing::error!(
            kind,
            id,
            "a kind's code {cause} while it read stored events or states. That strikes every replica, so release code that can \
             read them"
        );
    } else {
        tracing::error!(kind, id, command, "a command {cause}, so it is refused on that entity for an hour");
    }
}

fn describe_hang(Subject { entity, command, .. }: &Subject) -> String {
    format!(
        "the command {command} of {entity} does not return, and blocks a thread. Start any node that is down, and then restart this one"
    )
}

/// The time for which a thread has been ready to run, but has had no processor. Only Linux tells it.
fn waited_for_processor(slot: &Slot) -> Option<Duration> {
    #[expect(clippy::disallowed_methods, reason = "a simulation has no watchdog")]
    let statistics = std::fs::read_to_string(slot.folder()?.join("schedstat")).ok()?;
    statistics.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}
