//! Starts a group: prepares its files, connects log, machine and network to the consensus library, and configures that.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, SnapshotPolicy, StepDownPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use berth_shared::ids::ShardId;
use berth_shared::planted::{self, Bug};
use berth_shared::round_trip::{ELECTION_TIMEOUT, RoundTrip, TimeLimit};
use berth_shared::seam::BootInstant;

use crate::acknowledged::Acknowledged;
use crate::campaign::{Campaigner, FirstCandidate};
use crate::founding::{check, prepare_replica};
use crate::group::{RaftGroup, Start, Started};
use crate::inbox::{Heard, Inbox};
use crate::interregnum::Interregnum;
use crate::last_copy::LastCopy;
use crate::leadership::Leadership;
use crate::needed::Needed;
use crate::network::Network;
use crate::staleness::BoundSource;
use crate::stall::Writes;
use crate::voter_logs::VoterLogs;
use crate::{APPEND_ENTRIES_MAX, Error, HEARTBEAT, RaftOf, Runtime, VOTE_TIMEOUT, log, machine, snapshot};

/// A heartbeat to a member is skipped if an append was sent to it this recently and has been acknowledged.
const HEARTBEAT_SPARED: Duration = Duration::from_millis(50);
/// A leader that has lost its quorum sends nothing for this many election time-outs, and then tries again for as long.
/// Otherwise members that hear it, but that it does not hear, could not elect another leader.
const QUORUM_LOSS_PROBE: u64 = 2;
/// Head start of a new shard's planned owner in the first election.
const FIRST_OWNER_AHEAD: TimeLimit = TimeLimit::from_secs(3).plus_trips(8);
/// The same for an upper half, where commands wait meanwhile and all voters start within moments.
const HALF_OWNER_AHEAD: TimeLimit = TimeLimit::from_millis(300).plus_trips(3);
/// Time limit for the library to report the state that it has started with.
const REPORT_MAX: Duration = Duration::from_millis(100);
/// Capacity of each of openraft's queues for a group.
const GROUP_QUEUE_MAX: u64 = 4096;

impl<R: Runtime> RaftGroup<R> {
    pub(crate) async fn start(start: Start<'_>) -> Result<Started<R>, Error> {
        let Start { voters, first_owner, is_new_half, ref shard, ref founder, ref seams, .. } = start;
        let (id, node, journal) = (shard.id(), founder.node, founder.journal.clone());
        let failed = |reason: String| Error::Start { shard: id, reason };
        check(shard, &journal).map_err(failed)?;
        let (started_at, round_trip) = (seams.clock.now(), seams.round_trip.get());
        let (replica, is_new) = prepare_replica(node, shard, &journal, voters, &*seams.random)
            .await
            .map_err(|error| failed(error.to_string()))?;
        let known = journal.vote(id).map_or(0, |vote| vote.term);
        let is_blank = journal.log_state(id).last.is_none() && shard.machine().head().applied.is_none();
        let Library { raft, blank, sole_voter, voter, revoked, acknowledged, needed, bound_source, ended } =
            Library::<R>::start(&start, replica).await.map_err(failed)?;
        let Start { shard, founder, peers, seams, intake, candidacy, replace_after, .. } = start;
        let promised_until = candidacy.promised_until().max(started_at + ELECTION_TIMEOUT.at(round_trip));
        let (votes_from, beginning) =
            first_election(started_at, promised_until, round_trip, is_new, is_new_half, first_owner);
        let leadership = Arc::new(Leadership::new(replica, &raft, acknowledged, sole_voter, revoked, &seams));
        bound_source.begin(leadership.clone(), shard.clone(), seams.clock.clone());
        let (stopping, heard) = (Arc::new(AtomicBool::new(false)), Arc::new(Heard::default()));
        leadership.clone().watch(id, &raft, blank, stopping.clone(), &seams);
        let last_copy = Arc::new(LastCopy::new(shard.clone(), journal.clone(), peers.clone(), seams.clone()));
        let snapshots =
            snapshot::Receiver::new(shard.clone(), raft.clone(), intake.clone(), last_copy.clone(), seams.clone());
        let vote_floor = journal.vote_floor(id);
        // After the loss of its journal, a replica is newer than the member that leaders write to.
        let is_renewed = vote_floor > journal.log_state(id).last && !voter.load(Ordering::Acquire);
        let arrivals = Inbox {
            shard: id,
            metrics: raft.metrics(),
            raft: raft.clone(),
            votes_from,
            vote_floor,
            known,
            is_blank,
            is_as_started: !is_blank && !is_renewed,
            heard: heard.clone(),
            writes: Writes::default(),
            last_copy: last_copy.clone(),
            snapshots,
            intake: intake.clone(),
            seams: seams.clone(),
        };
        let group = Self {
            shard: id,
            node,
            replica,
            metrics: raft.server_metrics(),
            raft,
            interregnum: Interregnum::new(shard.clone(), journal.clone(), seams.clone()),
            machine: shard,
            journal,
            founder,
            peers,
            leadership,
            needed,
            replace_after,
            intake,
            heard,
            last_copy,
            voter,
            vote_floor,
            campaigner: Mutex::new(Campaigner::new(votes_from, beginning, round_trip)),
            candidacy,
            met: Mutex::new(None),
            seams,
            stopping,
            ended,
        };
        Ok(Started { group: Arc::new(group), inbox: arrivals.start() })
    }

    /// Returns once the library reports this replica as a voter. It cannot stand for election before that.
    pub(crate) async fn until_voter(&self) {
        let mut metrics = self.raft.server_metrics();
        let reported = async { while !self.is_voter() && metrics.changed().await.is_ok() {} };
        self.seams.spawner.timeout(REPORT_MAX, reported).await;
    }
}

/// A running group of openraft, with what its log, machine and network report to us.
struct Library<R: Runtime> {
    raft: RaftOf<R>,
    blank: watch::Receiver<berth_shared::ids::Term>,
    sole_voter: Arc<AtomicBool>,
    voter: Arc<AtomicBool>,
    revoked: Arc<AtomicU64>,
    acknowledged: Arc<Acknowledged>,
    needed: Needed,
    bound_source: BoundSource<R>,
    ended: CancellationToken,
}

impl<R: Runtime> Library<R> {
    async fn start(start: &Start<'_>, replica: berth_shared::ids::ReplicaId) -> Result<Self, String> {
        let Start { shard, founder, peers, seams, .. } = start;
        let (id, journal) = (shard.id(), &founder.journal);
        let (blank_sender, blank) = watch::channel(0);
        let (sole_voter, ended) = (Arc::new(AtomicBool::new(false)), CancellationToken::new());
        let (voter, bound_source) = (Arc::new(AtomicBool::new(false)), BoundSource::new());
        let log = log::ShardLog::new(id, journal.clone());
        let drop_guard = ended.clone().drop_guard();
        let alone = sole_voter.clone();
        let machine = machine::ShardMachine::new(
            replica,
            shard.clone(),
            founder.clone(),
            blank_sender,
            alone,
            voter.clone(),
            drop_guard,
        )
        .map_err(|error| error.to_string())?;
        let (acknowledged, needed) = (Arc::new(Acknowledged::new()), Needed::default());
        let network = Network {
            shard: id,
            peers: peers.clone(),
            seams: seams.clone(),
            snapshot_turns: start.snapshot_turns.clone(),
            snapshots_sent: start.snapshots_sent.clone(),
            acknowledged: acknowledged.clone(),
            voter_logs: Arc::new(VoterLogs::new(id, journal.clone())),
            bound_source: bound_source.clone(),
            needed: needed.clone(),
            log: log.clone(),
            gate: start.candidacy.gate.clone(),
            ended: ended.clone(),
            runtime: PhantomData,
        };
        let config = Arc::new(config(id, seams.round_trip.get()).validate().map_err(|error| error.to_string())?);
        let (revoked, is_starting) = (log.revoked.clone(), machine.is_starting.clone());
        let raft: RaftOf<R> =
            Raft::new(replica.0, config, network, log, machine).await.map_err(|error| error.to_string())?;
        is_starting.store(false, Ordering::Release);
        Ok(Self { raft, blank, sole_voter, voter, revoked, acknowledged, needed, bound_source, ended })
    }
}

/// Returns the time from which a replica votes, and who stands first.
///
/// Rule R2 applies to a sole voter too: a leader may go on after it has left the voters, and its lease then rests on the one that
/// is left. It does not apply to a new upper half. The lease of its parent is no obstacle either, because that owner reads
/// nothing between proposing the split and applying it (rule S3).
fn first_election(
    started_at: BootInstant,
    promised_until: BootInstant,
    round_trip: RoundTrip,
    is_new: bool,
    is_new_half: bool,
    first_owner: bool,
) -> (BootInstant, FirstCandidate) {
    match (is_new_half, is_new, first_owner) {
        (true, _, true) => (started_at, FirstCandidate::OursAtOnce),
        (true, _, false) => (started_at, FirstCandidate::AnothersUntil(started_at + HALF_OWNER_AHEAD.at(round_trip))),
        (false, true, true) => (started_at, FirstCandidate::Ours),
        (false, true, false) => {
            (started_at, FirstCandidate::AnothersUntil(started_at + FIRST_OWNER_AHEAD.at(round_trip)))
        }
        (false, false, _) if planted::is(Bug::VoteAfterRestart) => (started_at, FirstCandidate::Open),
        (false, false, _) => (promised_until, FirstCandidate::Open),
    }
}

fn config(shard: ShardId, round_trip: RoundTrip) -> openraft::Config {
    // Rounded up, so that the library keeps the whole promise.
    let millis = |duration: Duration| duration.as_micros().div_ceil(1000) as u64;
    openraft::Config {
        cluster_name: format!("shard {shard}"),
        // Without the library's ticks, this is only the time limit for the answer to a heartbeat. One is in flight to each
        // member, so a lease must outlast two round trips.
        heartbeat_interval: millis(round_trip.extend(HEARTBEAT, 1)),
        heartbeat_min_interval: Some(millis(HEARTBEAT_SPARED)),
        election_timeout_min: millis(VOTE_TIMEOUT.at(round_trip)),
        // Also the followers' side of the lease.
        election_timeout_max: millis(ELECTION_TIMEOUT.at(round_trip)),
        quorum_loss_probe_interval: Some(QUORUM_LOSS_PROBE * millis(ELECTION_TIMEOUT.at(round_trip))),
        // `tick` replaces ticks.
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        // A member whose disk was restored from an old copy lacks entries that it has acknowledged. Its leader must not fail
        // because of that, and sends them again.
        allow_log_reversion: Some(true),
        removed_leader_step_down: StepDownPolicy::Never,
        max_payload_entries: APPEND_ENTRIES_MAX,
        // The leader's disk writes entries while they are sent in any case. With this option each entry would be sent alone,
        // not together with those that wait beside it.
        broadcast_submitted_on_append: Some(false),
        // Snapshots are taken when the journal needs room. What is purged then is counted in bytes, because one entry may
        // have half a megabyte.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(GROUP_QUEUE_MAX),
        notification_channel_size: Some(GROUP_QUEUE_MAX),
        ..openraft::Config::default()
    }
}
