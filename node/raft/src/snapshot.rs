//! Transfers snapshots: a leader streams a shard to a member that its log no longer reaches. Chunks are acknowledged one by
//! one, and only between regions are several in flight. The receiver stages them and replaces the shard in one step after the last.

mod delivery;
mod receiver;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use openraft::StoredMembership;
use openraft::errors::{NetworkError, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};

use berth_node_shard::Shard;
use berth_node_storage::store::{ShardHead, Staging};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::peer::Class;
use berth_shared::seam::BootInstant;

use super::message::{Answer, Request, SnapshotPart, Vote};
use super::network::Route;
use super::{RaftLogId, Runtime, Types, decode_membership, needed, to_raft};

pub(super) use delivery::Delivery;
pub(super) use receiver::Receiver;

/// Snapshots that a node sends concurrently. Each retains the pages of its moment in the store's file.
pub(super) const SENDS_MAX: usize = 2;
/// Time limit for a member to write a chunk.
const CHUNK_MAX: Duration = Duration::from_secs(10);
/// Grace period of a stream, and its minimum rate in bytes per second after that. A stream retains pages in the store's file
/// and takes one of [`SENDS_MAX`] turns, so a slower one is abandoned in favour of another.
const STREAM_GRACE: Duration = Duration::from_secs(30);
const STREAM_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Chunks in flight between regions. With one, a stream would move only 1 MiB per round trip.
const DISTANT_WINDOW: usize = 8;

/// A snapshot as the consensus library passes it around.
pub(super) enum SnapshotHandle {
    /// The shard as it is when it is sent, which is at least as new as the library takes the snapshot to be.
    Ours(Arc<Shard>),
    /// A completely received snapshot.
    Received(Box<Staging>),
}

type Snapshot<R> = SnapshotOf<Types<R>, SnapshotHandle>;
type Failure<R> = StreamingError<Types<R>>;
type Sent<R> = Result<SnapshotResponse<Types<R>>, Failure<R>>;

/// The end of a stream.
pub(super) struct Streamed {
    /// The member's vote. It is the sender's if the member has installed the snapshot, and otherwise a higher one.
    vote: Vote,
    /// The last entry that the member was sent.
    last: Option<RaftLogId>,
    _kept: Option<needed::Sent>,
}

async fn stream<R: Runtime>(route: &Route<R>, vote: Vote, shard: &Shard) -> Result<Streamed, Failure<R>> {
    // A member may be away for days. Until it is back, it takes no turn, and nothing is read for it.
    let peers = &route.network.peers;
    peers.until_connected(route.to).await;
    if !peers.reach(route.to, Class::Bulk).await {
        return Err(Unreachable::from_string("there is no connection to the node").into());
    }
    check_hold::<R>(shard)?;
    let _turn = route.network.snapshot_turns.acquire().await.map_err(failed)?;
    let (clock, stream) = (&route.network.seams.clock, route.network.seams.random.next_u64());
    if peers.version(route.to).is_some_and(|version| version >= ClusterVersion::SNAPSHOT_OFFERS) {
        // A member may lack room for days, and nothing is read for it meanwhile.
        match route.ask(Class::Bulk, &Request::Snapshot(SnapshotPart { stream, vote, chunk: &[] }), CHUNK_MAX).await? {
            Answer::SnapshotPart => {}
            Answer::Installed(higher) => return Ok(Streamed { vote: higher, last: None, _kept: None }),
            other => return Err(Unreachable::from_string(format!("the snapshot is not taken: {other:?}")).into()),
        }
    }
    // An earlier release would refuse the unknown table. A later one rebuilds whatever it does not get.
    let knows_derived = peers.version(route.to).is_some_and(|version| version >= ClusterVersion::FEED_AND_QUERIES);
    let reader = if knows_derived { shard.snapshot_with_derived().await } else { shard.snapshot().await };
    let mut reader = reader.map_err(failed)?;
    // The shard may have split in the meantime.
    check_hold::<R>(shard)?;
    let mut pace = Pace::new(clock.now());
    let applied = reader.head().applied;
    let kept = route.network.needed.begin(route.replica, applied.map_or(0, |applied| applied.index));
    tracing::info!(shard = %shard.id(), to = %route.to, ?applied, "sending a snapshot");
    let (window, mut in_flight, mut is_read) = (window(route), FuturesOrdered::new(), false);
    loop {
        while in_flight.len() < window && !is_read {
            let Some(chunk) = reader.next_chunk().await.map_err(failed)? else {
                is_read = true;
                break;
            };
            let Some(left) = pace.left(clock.now()) else {
                tracing::warn!(shard = %shard.id(), to = %route.to, sent = pace.sent, "snapshot abandoned: the receiver is too slow");
                return Err(failed("the member takes the snapshot too slowly"));
            };
            pace.sent += chunk.len() as u64;
            // A chunk waits for those before it. The calls are first polled in this order, which is the order on the connection.
            let time = (CHUNK_MAX * window as u32).min(left);
            in_flight.push_back(async move {
                route.ask(Class::Bulk, &Request::Snapshot(SnapshotPart { stream, vote, chunk: &chunk }), time).await
            });
        }
        let Some(answer) = in_flight.next().await else {
            return Err(failed("the snapshot has ended for us, and not for the member"));
        };
        match answer? {
            Answer::SnapshotPart => {}
            Answer::Installed(vote) => {
                tracing::info!(shard = %shard.id(), to = %route.to, "snapshot delivered");
                return Ok(Streamed { vote, last: applied.map(to_raft), _kept: Some(kept) });
            }
            Answer::Failed(why) => return Err(failed(why)),
            other => return Err(failed(format!("a part of a snapshot was answered with {other:?}"))),
        }
    }
}

/// Number of chunks in flight. An earlier release has no room for more than one.
fn window<R: Runtime>(route: &Route<R>) -> usize {
    let has_room = route.network.peers.version(route.to).is_some_and(|version| version >= ClusterVersion::REGIONS);
    if has_room && route.network.seams.round_trip.get().is_long() { DISTANT_WINDOW } else { 1 }
}

/// Rule S6. The library tries again after its back-off.
fn check_hold<R: Runtime>(shard: &Shard) -> Result<(), Unreachable<Types<R>>> {
    match shard.unstarted_half().filter(|_| !planted::is(Bug::SnapshotDuringHold)) {
        Some(half) => Err(Unreachable::from_string(format!("no snapshot is sent until shard {half} has started"))),
        None => Ok(()),
    }
}

/// Progress of a stream. Its time limit grows with the bytes sent.
struct Pace {
    started: BootInstant,
    sent: u64,
}

impl Pace {
    fn new(started: BootInstant) -> Self {
        Self { started, sent: 0 }
    }

    /// Time left for the next chunk; `None` once the limit has passed.
    fn left(&self, now: BootInstant) -> Option<Duration> {
        let earned = Duration::from_millis(self.sent.saturating_mul(1000) / STREAM_BYTES_PER_SECOND_MIN);
        STREAM_GRACE.saturating_add(earned).checked_sub(now.since(self.started)).filter(|left| !left.is_zero())
    }
}

fn failed<R: Runtime>(why: impl ToString) -> Failure<R> {
    NetworkError::from_string(why).into()
}

/// Snapshot metadata of a head.
pub(super) fn meta<R: Runtime>(head: &ShardHead) -> std::io::Result<SnapshotMetaOf<Types<R>>> {
    let last_membership = match &head.membership.log_id {
        None => StoredMembership::default(),
        Some(log_id) => StoredMembership::new(Some(to_raft(*log_id)), decode_membership(&head.membership.bytes)?),
    };
    Ok(SnapshotMetaOf::<Types<R>> { last_log_id: head.applied.map(to_raft), last_membership })
}

impl fmt::Debug for SnapshotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ours(shard) => f.debug_tuple("Ours").field(&shard.id()).finish(),
            Self::Received(staging) => f.debug_tuple("Received").field(staging).finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootInstant = BootInstant(1_000_000_000);
    const CHUNK: u64 = 1 << 20;

    /// Duration and number of chunks of a stream in which every chunk of 1 MiB takes `chunk_time`. A day stands for ever.
    fn stream(chunk_time: Duration) -> (Duration, u64) {
        let (mut pace, mut time) = (Pace::new(START), Duration::ZERO);
        while pace.left(START + time).is_some() && time < Duration::from_hours(24) {
            pace.sent += CHUNK;
            time += chunk_time;
        }
        (time, pace.sent / CHUNK)
    }

    #[test]
    fn a_stream_that_is_slower_than_the_least_rate_is_given_up() {
        assert_eq!(stream(Duration::from_secs(10)), (Duration::from_secs(40), 4));
        assert_eq!(stream(Duration::from_secs(2)), (Duration::from_secs(60), 30));
        assert_eq!(stream(Duration::from_millis(900)).0, Duration::from_hours(24));
        let stalled = Pace::new(START);
        assert_eq!(stalled.left(START + Duration::from_secs(29)), Some(Duration::from_secs(1)));
        assert_eq!(stalled.left(START + Duration::from_secs(30)), None);
    }
}
