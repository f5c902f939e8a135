//! The executor of a shard: one task that decides its commands in order, ahead of what is durable, and proposes the decisions
//! in batches. It answers a command only after the machine has applied everything that the answer rests on.
//!
//! A plain [`command`] passes through these stages:
//!
//! 1. Unless [`shedding`] refuses it, it waits in the [`queue`], which determines the order of decisions. On a saturated
//!    node, [`pacing`] lets it wait for a fuller batch.
//! 2. [`loading`] reads its entity and its idempotency key from the store, unless they are in memory.
//! 3. [`admission`] answers it if it is a retry, and refuses it if it has expired. [`invalid`] refuses a wrong body.
//! 4. Unless it is [`penalized`], [`decide`] runs the kind's code on the newest state, which [`speculation`] has while changes
//!    are in flight. An entity whose [`expiry`] has come is deleted first.
//! 5. [`batching`] adds its record to the batch, with a time from [`timing`].
//! 6. [`proposing`] gives the batch to the Raft group, and the [`pipeline`] keeps track of it.
//! 7. [`in_flight`] answers the command once the batch is applied.
//! 8. [`settling`] releases what has waited for the batch, or queues its commands again if it has failed.
//!
//! All stages add to the command's [report](crate::reports), with the help of [`reporting`].
//!
//! The folders have what only some commands need: relatives in [`family`], kinds in TypeScript in [`scripts`],
//! messages, timers and calls in [`agenda`], and numbered commands in [`sequences`].
//!
//! The executor enforces these rules:
//!
//! - W1: one task per shard proposes, in the order of decisions, fenced by its term.
//! - W2: any refusal, drop or change of leadership voids everything decided ahead.
//! - W3: it decides only in a term whose blank entry is applied.
//! - W4: an outcome without events waits for every record it was decided on, and for a confirmed leadership.
//! - S3: it decides nothing between the proposal of a split and its application, and afterwards refuses the entities
//!   that have left.

mod admission;
pub mod agenda;
mod batching;
pub mod command;
mod config;
pub mod decide;
mod expiry;
mod facts;
pub mod family;
mod forgetting;
pub mod in_flight;
mod invalid;
mod loading;
pub mod pacing;
pub mod pause;
mod penalized;
mod pipeline;
mod proposing;
mod queue;
pub mod queued;
mod replicated;
mod reporting;
pub mod scripts;
mod sequences;
mod settling;
pub mod shedding;
pub mod speculation;
mod timing;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};

use berth_node_storage::record::Record;
use berth_node_storage::store;
use berth_shared::ids::Term;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use berth_shared::replicated::Origin;
use berth_shared::seam::{BootInstant, Seams, direct};

use crate::Shard;
use crate::executor::command::Command;
use crate::executor::in_flight::Recorded;
use crate::executor::pause::{Pause, Pausing};
use crate::executor::queued::Queued;
use crate::executor::speculation::{BatchNumber, Speculation};
use crate::group::Group;
use crate::metrics::Batches;
use crate::state::machine::After;
use crate::state::time::ShardTime;
use agenda::attempts::Attempts;
use family::busy::Counting;
use family::families::Families;
use family::last_states::LastStates;
use loading::{Loaded, Missing};
use pipeline::Pipeline;
use queue::CommandQueue;
use scripts::migrating::Replays;
use scripts::scheduler::ScriptScheduler;
use sequences::senders::Senders;

pub use config::Config;

/// Limit on records per batch; more wait for the next one.
const BATCH_RECORDS_MAX: usize = 256;
/// A batch is closed once its records exceed this.
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// A batch is closed once the memory of its states, which are kept until it is applied, exceeds this.
const BATCH_STATE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Limit on the entities that are loaded one by one while a batch is filled. It lets the first command have all its relatives.
const MISSING_MAX: usize = 2 * berth_node_entity::family::ENTITIES_MAX;
/// Time without commands after which an owner looks for expired keys.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which an owner checks its lease and refuses expired commands, while it must not decide or a slow script holds up others.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The executor's part of a [`Shard`], which background tasks use too.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    attempts: Attempts,
    pub(crate) awaited_claims: agenda::awaited_claims::AwaitedClaims,
    pub(crate) costs: parking_lot::Mutex<agenda::costs::Costs>,
    busiest: parking_lot::Mutex<Option<family::busy::Busiest>>,
    overdue_micros: parking_lot::Mutex<Option<u64>>,
    failed_due: parking_lot::Mutex<Option<String>>,
    setbacks: agenda::setbacks::Setbacks,
    /// The kinds for which the log has named an implausible time of a timer.
    early_timers: parking_lot::Mutex<BTreeSet<&'static str>>,
    shedder: shedding::Shedder,
}

impl Shard {
    /// The running attempts of the shard's calls.
    pub fn attempts(&self) -> &Attempts {
        &self.executor.attempts
    }

    /// A timer that is due again as soon as it has rung must wait a moment. Returns the earliest time that such a timer has asked
    /// for since the last call.
    pub fn take_overdue_micros(&self) -> Option<u64> {
        self.executor.overdue_micros.lock().take()
    }

    /// The latest timer that has failed here, and the latest message that was dropped.
    pub fn setbacks(&self) -> &agenda::setbacks::Setbacks {
        &self.executor.setbacks
    }

    /// Names the first timer or postponed message that has failed since the last call.
    pub fn take_failed_due(&self) -> Option<String> {
        self.executor.failed_due.lock().take()
    }
}

/// The queue of commands to an executor.
pub type Mailbox = mpsc::Sender<Command>;

/// A running executor. It ends when the last mailbox is dropped, or its group ends.
#[derive(Clone, Debug)]
pub struct Handle {
    pub mailbox: Mailbox,
    /// Messages and timers have a queue of their own, so that busy clients do not keep them out.
    pub internal: mpsc::Sender<Queued>,
    pub pause: Pause,
}

pub struct Executor {
    config: Config,
    shard: Arc<Shard>,
    group: Arc<dyn Group>,
    batches: Batches,
    seams: Seams,
    leading: watch::Receiver<Option<Term>>,
    mailbox: mpsc::Receiver<Command>,
    internal: mpsc::Receiver<Queued>,
    pausing: Pausing,
    /// The term in which a split is proposed and not applied yet.
    split_proposed: watch::Receiver<Option<Term>>,
    term: Option<Term>,
    /// The shard's origin in this term, once a replicated kind has needed it.
    origin: Option<Origin>,
    /// The commands to decide before the mailboxes are read again.
    queue: CommandQueue,
    pipeline: Pipeline,
    /// The time of the newest proposal.
    proposed_at: BootInstant,
    speculation: Speculation,
    senders: Senders,
    replays: Replays,
    last_states: LastStates,
    scheduler: ScriptScheduler,
    families: Families,
    counting: Counting,
    /// The data that the first command of the queue has just missed.
    missing: Option<Missing>,
    time: ShardTime,
    /// Kinds that messages or timers were for, that this program lacks, and that the log has named.
    unknown_kinds: BTreeSet<String>,
    /// Limits the reads for the links of timers' spans.
    linking: Arc<Semaphore>,
}

/// The batch that is being filled.
#[derive(Default)]
struct Draft {
    records: Vec<Record>,
    after: Vec<Option<After>>,
    decided: Vec<Recorded>,
    bytes: usize,
    state_bytes: usize,
    /// The earliest arrival among the clients' commands that this round has decided.
    first_arrival: Option<BootInstant>,
}

impl Draft {
    fn is_full(&self) -> bool {
        self.records.len() >= BATCH_RECORDS_MAX
            || self.bytes > BATCH_BYTES_MAX
            || self.state_bytes > BATCH_STATE_BYTES_MAX
    }
}

impl Executor {
    pub fn start(config: Config, shard: Arc<Shard>, group: Arc<dyn Group>, batches: Batches, seams: Seams) -> Handle {
        let (mailbox_sender, mailbox) = mpsc::channel(config.mailbox_max);
        let (internal_sender, internal) = mpsc::channel(config.mailbox_max);
        let (pause, pausing) = pause::channel();
        *shard.reads.expirer.lock() = Some(Arc::new(internal_sender.downgrade()));
        // Like slow scripts, divided turns leave one worker to a lone command of another shard.
        let workers = shard.state.program.host().map_or(1, |host| host.options().slow_workers());
        let scheduler = ScriptScheduler::new(config.mailbox_max, workers, config.worker_shares.clone());
        let executor = Self {
            config,
            split_proposed: shard.state.holding.watch_proposed(),
            shard,
            leading: group.leading(),
            group,
            batches,
            seams: seams.clone(),
            mailbox,
            internal,
            pausing,
            term: None,
            origin: None,
            queue: CommandQueue::new(),
            pipeline: Pipeline::new(),
            proposed_at: seams.clock.now(),
            speculation: Speculation::default(),
            senders: Senders::default(),
            replays: Replays::new(internal_sender.downgrade()),
            last_states: LastStates::default(),
            scheduler,
            families: Families::default(),
            counting: Counting::new(seams.clock.now()),
            missing: None,
            time: ShardTime::new(seams.clock.now(), 0),
            unknown_kinds: BTreeSet::new(),
            linking: Arc::new(Semaphore::new(reporting::LINKING_MAX)),
        };
        seams.spawner.spawn_direct(executor.run());
        Handle { mailbox: mailbox_sender, internal: internal_sender, pause }
    }

    async fn run(mut self) {
        let (mut received, spawner) = (Vec::with_capacity(BATCH_RECORDS_MAX), self.seams.spawner);
        self.leadership_changed();
        loop {
            self.queue.return_from_turns(self.scheduler.take_overdue(&*self.seams.clock));
            let has_settled = self.speculation.in_flight_len() == 0 && !self.pipeline.holds_outcomes();
            // In this order, because a split is proposed during a pause, and may outlast it.
            let is_paused =
                self.pausing.is_paused(has_settled) || *self.split_proposed.borrow_and_update() == self.term;
            let may_decide = self.term.is_none()
                || (!is_paused
                    && self.pipeline.accepts_decisions()
                    && !self.scheduler.turns().holds_too_much()
                    && self.speculation.in_flight_len() < self.config.batches_in_flight_max);
            let is_paced = self.paces();
            let decides_again = may_decide && !is_paced && !self.queue.is_empty();
            let must_sweep = !may_decide || is_paced || self.scheduler.turns().waits_for_slow_job();
            let idle_interval = self.idle_interval();
            // Biased, so that commands to be decided again never delay the news on which their decision must rest.
            tokio::select! {
                biased;
                changed = self.leading.changed() => {
                    if changed.is_err() { return }
                    self.leadership_changed();
                }
                Some(finished) = self.pipeline.next_finished() => self.batch_finished(finished),
                Some(released) = self.scheduler.next_finished(), if self.scheduler.is_running() => {
                    self.queue.return_from_turns(released);
                }
                () = self.pausing.changed() => {}
                _ = self.split_proposed.changed(), if !may_decide => {}
                () = std::future::ready(()), if decides_again => {
                    self.decide_next().await;
                    self.start_jobs();
                }
                count = self.mailbox.recv_many(&mut received, BATCH_RECORDS_MAX), if may_decide => {
                    if count == 0 { return }
                    // Decided in the next round, after the news that came before these commands: one of them may repeat a
                    // request that was answered meanwhile.
                    self.queue.arrive(received.drain(..));
                    self.take_internal();
                }
                Some(command) = self.internal.recv(), if may_decide => {
                    self.queue.arrive([command]);
                    self.take_internal();
                }
                () = spawner.sleep(SWEEP_INTERVAL), if must_sweep => self.sweep_queue(),
                () = spawner.sleep(idle_interval), if !must_sweep => self.let_time_pass().await,
            }
        }
    }

    fn take_internal(&mut self) {
        let waiting = std::iter::from_fn(|| self.internal.try_recv().ok());
        self.queue.arrive(waiting.take(BATCH_RECORDS_MAX / 2));
    }

    /// Refuses waiting commands while the owner must not decide. Without a lease it refuses all of them: waiting for a batch that
    /// cannot be applied would leave callers in doubt about commands that were never looked at. With a lease it refuses only
    /// expired ones, so that they do not keep others out of the queue.
    fn sweep_queue(&mut self) {
        self.take_internal();
        let leads = self.term.is_some_and(|term| self.group.holds_lease(term));
        // However often this runs, it takes no more than one mailbox into the queue.
        while (!leads || self.queue.len() < self.config.mailbox_max)
            && let Ok(command) = self.mailbox.try_recv()
        {
            self.queue.arrive([command]);
        }
        if !leads {
            return self.refuse_undecided();
        }
        let now = self.seams.clock.now();
        for command in self.queue.take_expired(|command| command.is_expired(now)) {
            command.into_answer().expire();
        }
    }

    fn refuse_undecided(&mut self) {
        self.scheduler.take_all().into_iter().chain(self.queue.take_all()).for_each(refuse_as_not_owner);
    }

    async fn decide_next(&mut self) {
        let Some(term) = self.term.filter(|term| self.group.holds_lease(*term)) else {
            return self.refuse_undecided();
        };
        self.renew_kinds(BATCH_RECORDS_MAX);
        if self.families.follow(self.shard.registry()) {
            self.speculation.queried.clear();
        }
        self.last_states.expire(|| self.seams.clock.now());
        let count = self.queue.len().min(BATCH_RECORDS_MAX);
        let began = self.seams.clock.now();
        let mut loaded = match self.load(count).await {
            Ok(loaded) => loaded,
            Err(error) => return self.refuse_unread(count, &error),
        };
        self.note_loading(count, began);
        direct::before_long_work().await;
        if *self.leading.borrow() != Some(term) {
            // Leadership changed while entities were read.
            return self.leadership_changed();
        }
        if !self.read_clock() {
            let detail = "the node waits for another node to confirm its clock";
            return self.queue.take(count).for_each(|command| command.into_answer().refuse(Code::Unavailable, detail));
        }
        if self.pipeline.is_in_doubt() {
            let time_micros = self.next_time();
            self.pipeline.begin_settling();
            return self.propose_time(term, time_micros).await;
        }
        let batch = self.pipeline.next_batch();
        let draft = self.fill((term, batch), count, &mut loaded).await;
        if let Some(arrived) = draft.first_arrival {
            self.batches.queue_seconds.record_duration(self.seams.clock.now().since(arrived));
        }
        if !draft.records.is_empty() {
            self.propose(term, batch, draft).await;
        } else if self.speculation.in_flight_len() == 0 && self.senders.has_waiting() {
            // They wait for a batch that was not applied in full, which only a later batch can settle.
            let time_micros = self.next_time();
            self.propose_time(term, time_micros).await;
        } else if self.is_record_overdue() {
            // Commands that write nothing keep the shard from being idle.
            self.let_time_pass().await;
        }
    }

    /// Decides up to `count` commands. No decision waits: one that misses an entity is dropped, and made again once that is loaded.
    async fn fill(&mut self, (term, batch): (Term, BatchNumber), mut count: usize, loaded: &mut Loaded) -> Draft {
        let (mut draft, mut loads, all) = (Draft::default(), 0, count);
        while count > 0
            && !self.pipeline.is_settling()
            && !draft.is_full()
            && !self.scheduler.turns().holds_too_much()
            && let Some(queued) = self.queue.take_next()
        {
            count -= 1;
            if queued.has_left(&self.shard) {
                refuse_as_not_owner(queued);
                continue;
            }
            match self.keep_in_order(queued, loaded) {
                Some(queued) if self.joins_backlog(&queued, loaded) => {
                    self.join_backlog(batch, queued, loaded, &mut draft);
                }
                Some(Queued::Entity(command)) => self.decide_one((term, batch), command, loaded, &mut draft),
                Some(Queued::Agenda(command)) => self.decide_agenda(batch, command, loaded, &mut draft),
                None => {}
            }
            let Some(missing) = self.missing.take() else { continue };
            loads += 1;
            // The first command gets all its relatives, however large they are.
            if loads > MISSING_MAX || (loaded.is_full() && count + 1 < all) {
                break;
            }
            let (shard, began) = (self.shard.clone(), self.seams.clock.now());
            match missing {
                Missing::Entity(key) => match loaded.add_missing(&shard, key).await {
                    Ok(()) => {
                        self.note_loading(1, began);
                        count += 1;
                    }
                    Err(error) => self.refuse_unread(1, &error),
                },
                Missing::LastState(key, tombstone) => {
                    let fate = Box::pin(self.load_last_state(key, tombstone, loaded)).await;
                    self.note_loading(1, began);
                    if let Some(queued) = self.queue.take_next() {
                        self.conclude(batch, queued, fate, &mut draft);
                    }
                }
            }
            direct::before_long_work().await;
        }
        draft
    }

    /// Refuses the next `count` commands.
    fn refuse_unread(&mut self, count: usize, error: &store::Error) {
        tracing::error!(shard = %self.shard.id(), %error, "cannot read the store");
        for command in self.queue.take(count) {
            command.into_answer().refuse(Code::Unavailable, "the node cannot read its store");
        }
    }
}

fn refuse_as_not_owner(command: Queued) {
    command.into_answer().send(Response::WrongOwner { owner: None });
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("shard", &self.shard.id()).field("term", &self.term).finish_non_exhaustive()
    }
}
