//! Deterministic simulation of whole clusters: nodes, gateways and clients run the real code on simulated network, time and
//! disks. A seed determines the run, faults included, and the same seed gives the same trace.
//!
//! **Faults**, while clients write, read and list:
//!
//! - Processes are killed and machines lose power. Disks fill up, fail and rot.
//! - Links are cut, held or cut one way. Messages are lost or duplicated. Gossip is cut by itself.
//! - Wall clocks are set.
//! - In most seeds the membership changes too. Nodes join, are drained, return after they were replaced, and lose their disk and
//!   return with a new identity. The source, the target, a third node or all nodes end in the middle of a shard move.
//!
//! **Overlapping faults** come with half of the seeds; the last digit selects them ([`plan::Plan::new`]):
//!
//! - Kills and power cuts hit single disk operations of a start, a compaction, a vacuum, the installation of a snapshot or a
//!   recovery, up to three times in a row.
//! - Wall clocks step by hours or days, on one node or all, also at a start and while another node is away.
//! - All shards are recovered on one node, and the former members return while messages flow.
//! - Small disks fill up, while a busy entity is erased, keys expire and nodes return.
//!
//! A run loses at most one disk. If the membership changes, it does so only while two other nodes have everything on it.
//!
//! **Checks** after each run, on the responses and the event logs: durable, exactly once (by keys and by sequence numbers),
//! linearizable (by versions, and by an independent search), listed, ordered, one owner at a time, nothing from removed nodes,
//! replicas that agree, progress. After the faults are healed, the cluster must come to rest:
//!
//! - Every shard, the system shard included, has exactly its planned voters and owner, no learner and no unfinished membership
//!   change. Replicas and owners are spread evenly.
//! - Drained nodes have left, without replicas, and are members of no group.
//! - Joins, departures, failures and returns explain the number of plans.
//!
//! In every run, [`audit`] checks at each disk operation that journal and store together hold all that was committed.
//!
//! **Messages and timers.** Clients also start transfers, set reminders, and have a [`relay`] send notes. Money is conserved, each
//! message has one effect, in order between two entities, nothing is early, and nothing is lost or pending at the end.
//!
//! **Unique values and jobs.** In some plans, [`lifecycle::Member`]s compete for names while they are deleted and erased. No
//! name has two holders, every claim is answered, none leaks, and every job starts once.
//!
//! **Expiry.** In the plan `permits_expire`, clocks step while [`permit`]s expire. None is deleted early, no command sees one after its
//! time, and only a command brings back one that a read has found expired. In `permits_wait_for_calls`, no expiry drops the
//! result of a call that a guard protects.
//!
//! **Forgetting.** In the plan `sessions_are_forgotten`, the ids of [`session`]s are deleted, forgotten and used again. No live one is
//! forgotten, no version repeats, each mirror is right or gets 410, and no restore brings back what was erased.
//!
//! **Roll-ups.** In the plan `meters_meet_faults`, [`meter`]s report twice and late. Their roll-up equals the sums over the
//! acknowledged readings.
//!
//! **Calls.** In the plans with unique values, [`payer`]s call an unreliable [`provider`]. Only committed calls arrive,
//! each under one key and before its deadline, and each gets one result that agrees with what the provider did.
//!
//! **Deployments.** With `--deployments`, a scripted kind is deployed and migrated throughout the faults. No command is lost or runs
//! on code that a finished deployment has replaced, no query mixes state versions, and all replicas end with one deployment.
//! End users follow an entity meanwhile, and get no data that stricter rules have written.
//!
//! **Families.** In some plans, members work in the [`family`] of an organization while one of them is removed and admitted again.
//! Their commands are atomic and serializable, the feed has each of their events once, a removed member changes and reads nothing,
//! and an erased organization takes its children along ([`check::families`]). In the family of a [`firm`], deletions and erasures
//! meet calls, timers and guards.
//!
//! **Queries in decisions.** In directed plans, clerks book, move and cancel the visits of a [`ward`] with `query` and `try_run`,
//! while owners lose batches within their term. A serial replay must give every answer ([`check::wards`]).
//!
//! **Sockets.** In some plans, a client sends commands over a socket without waiting, and cuts it at random. They take effect once
//! and in order, and its watch never shows an effect before the answer.
//!
//! **Feeds and indexes.** Most plans switch them on, from the start or by restarts ([`plan::derived`]). Users write and query
//! [`ticket`]s, readers follow the feed with stored cursors, and members share it in a consumer group. All of them must see
//! exactly what was written, and at the end every replica's indexes equal the states.
//!
//! **Splits.** Most plans double the shards once or twice, and aim faults at the steps of the splits ([`plan::Trigger`]). Every
//! accepted doubling must complete, every key has one shard, and no replica is opened under another ([`check::splits`]). At every
//! sample, each acknowledged write is on a [`majority`] of the disks of its shard's voters.
//!
//! **Shifts.** In two of five seeds, counted work costs processor time, on machines whose speed keeps changing. Shards then shift
//! between the faults, and every shift must be undone once the clients have ended.
//!
//! **Regions.** Some plans stretch the cluster over three regions ([`plan::stretch`], [`check::regions`]). Some others run
//! [`replicated`] kinds in several clusters instead, with the real connector ([`check::replicated`]). There, clients also try
//! their tags in conditions and streams after each recovery and restore. In yet other plans, nodes share and change
//! machines ([`plan::colocation`], [`check::machines`]).
//!
//! **Damaged files.** With `--damage`, short plans of their own ([`plan::damage`]) aim [`damage`] at the bytes in use of one node after
//! another. Nodes must repair it by themselves, and in no run may they repair anything else ([`check::repairs`]).
//!
//! **Gray failures.** In the plans of [`plan::gray`], partitions last to the end, and nodes start from older disks. Requests,
//! timers and messages must work while the fault lasts.
//!
//! **Directed plans** ([`plan::directed`]) are written by hand, and last a few seconds. [`planted`] uses them to show that the
//! checks catch every planted bug, and the tests use them to reach the rare [`situation`]s that once revealed a real one.
//!
//! **Large clusters** ([`plan::large`]) of up to 100 nodes lose a zone and have every node replaced, under the same checks. Or their
//! [`traffic`] is counted, and its [`growth`] must be at most linear.
//!
//! **Determinism.** Each host is a tokio runtime with paused time, which turmoil steps by a millisecond at a time. Turmoil seeds
//! the runtimes and the network. All other nondeterminism goes through the seams, which this crate implements.

pub mod audit;
pub mod check;
pub mod client;
pub mod cluster;
pub mod coverage;
pub mod damage;
pub mod echo;
pub mod family;
pub mod firm;
pub mod frames;
pub mod growth;
pub mod history;
pub mod lifecycle;
pub mod logging;
pub mod majority;
pub mod meter;
pub mod network;
pub mod observer;
pub mod payer;
pub mod permit;
pub mod plan;
pub mod planted;
pub mod provider;
pub mod relay;
pub mod replicated;
pub mod run;
pub mod session;
pub mod situation;
pub mod summary;
pub mod ticket;
pub mod trace;
pub mod traffic;
pub mod ward;
pub mod watch;
pub mod world;

mod model;
mod watchdog;

use std::panic::{self, AssertUnwindSafe};
use std::sync::mpsc;
use std::thread;

use plan::Plan;
use run::Report;

/// A large cluster gets this multiple of the limit on CPU time. Replacing 100 nodes takes up to two hours of it.
const LARGE_FACTOR: u32 = 60;
/// Large enough for deeply nested polls of unoptimised code.
const STACK_BYTES: usize = 32 << 20;

/// Runs a seed on a new thread, which has no thread-local state of earlier runs. A panic in the cluster is an error.
pub fn simulate(seed: u64, keeps_trace: bool) -> Result<Report, String> {
    simulate_plan(Plan::new(seed), keeps_trace)
}

/// Like [`simulate`], for a given plan.
pub fn simulate_plan(plan: Plan, keeps_trace: bool) -> Result<Report, String> {
    let (sender, receiver) = mpsc::channel();
    let name = format!("seed {}", plan.seed);
    let factor = if plan.large.is_some() { LARGE_FACTOR } else { 1 };
    let run = move || {
        let report = panic::catch_unwind(AssertUnwindSafe(|| run::run(&plan, keeps_trace)));
        // Fails if the caller no longer waits, because the run took too long.
        let _ = sender.send(report);
    };
    #[expect(clippy::disallowed_methods, reason = "the simulation's own thread is outside of what is simulated")]
    let running = thread::Builder::new().name(name).stack_size(STACK_BYTES).spawn(run);
    running.map_err(|error| error.to_string())?;
    watchdog::wait(&receiver, factor)?.map_err(|panic| {
        let message = panic.downcast_ref::<String>().cloned();
        let message = message.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        format!("panicked: {}", message.unwrap_or_default())
    })
}

/// The command that runs a seed again.
pub fn command(seed: u64) -> String {
    format!("cargo run -p berth-simulation -- --seeds {seed}..{}", seed + 1)
}
