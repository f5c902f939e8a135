//! Each voter's side of a comparison, the owner's included. A replica that is in any unusual state refuses.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use berth_shared::ids::{ShardId, Term};
use berth_shared::round_trip::TimeLimit;

use super::{Comparison, Record};
use crate::shard::maintenance::digests::{Digest, Listing, Name, Point, Range, digest_stored, list_stored};
use crate::shard::table::Replica;

/// Time for a replica to reach the point of a request, and the interval at which it looks.
const CATCH_UP_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(10);
/// A replica that differs again within this time has a cause that rebuilding does not remove.
const REBUILD_PAUSE: Duration = Duration::from_secs(3600);
const NOT_AT_POINT: &str = "its replica lags, or is being split or replaced";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Ask {
    List(Point, Name),
    Digest(Point, Vec<Range>),
    /// Store the owner's record.
    Keep(Record),
    /// Drop the replica's data, because all other voters agree against it.
    Rebuild,
    /// Return the stored record.
    Record,
}

/// The result of a read comes with the time that it took.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Listing(Listing, Duration),
    Digests(Vec<Digest>, Duration),
    Done,
    Record(Box<Record>),
}

impl Answer {
    pub(super) fn busy(&self) -> Duration {
        match self {
            Self::Listing(_, busy) | Self::Digests(_, busy) => *busy,
            Self::Done | Self::Record(_) => Duration::ZERO,
        }
    }
}

impl Comparison {
    /// Answers the owner of `shard` in `term`.
    pub(crate) async fn answer(&self, shard: ShardId, term: Term, ask: Ask) -> Result<Answer, String> {
        let hosted = self.replica_in(shard, term)?;
        if let Ask::List(point, _) | Ask::Digest(point, _) = &ask {
            self.catch_up(&hosted, *point).await;
            hosted.group.staleness().ok_or("its replica is not complete yet")?;
        }
        let begun = self.seams.clock.now();
        let busy = || self.seams.clock.now().since(begun);
        match ask {
            Ask::List(point, after) => {
                let listing =
                    list_stored(hosted.shard.clone(), point, after).await.map_err(|error| error.to_string())?;
                Ok(Answer::Listing(listing.ok_or(NOT_AT_POINT)?, busy()))
            }
            Ask::Digest(point, ranges) => {
                let digests =
                    digest_stored(hosted.shard.clone(), point, ranges).await.map_err(|error| error.to_string())?;
                Ok(Answer::Digests(digests.ok_or(NOT_AT_POINT)?, busy()))
            }
            Ask::Keep(record) => {
                self.with_entry(shard, |entry| (entry.record, entry.is_unsaved) = (record, true));
                self.publish();
                Ok(Answer::Done)
            }
            Ask::Record => Ok(Answer::Record(Box::new(self.with_entry(shard, |entry| entry.record.clone())))),
            Ask::Rebuild => {
                drop(hosted);
                self.rebuild(shard).await.map(|()| Answer::Done)
            }
        }
    }

    /// Drops this node's data of the shard.
    pub(super) async fn rebuild(&self, shard: ShardId) -> Result<(), String> {
        self.check_rebuild(shard)?;
        if !Box::pin(self.replicas.rebuild(shard)).await.map_err(|error| error.to_string())? {
            return Err("its replica is busy with a move or a split".to_owned());
        }
        tracing::error!(%shard, "this node had stored other events than a majority, so its replica is being rebuilt");
        self.with_entry(shard, |entry| entry.rebuilt = Some(self.seams.clock.now()));
        self.counters.rebuilds.increment();
        Ok(())
    }

    pub(super) fn check_rebuild(&self, shard: ShardId) -> Result<(), &'static str> {
        let pause = self.forced_interval.unwrap_or(REBUILD_PAUSE);
        match self.with_entry(shard, |entry| entry.rebuilt) {
            Some(rebuilt) if self.seams.clock.now().since(rebuilt) < pause => {
                Err("the replica differs again, and is rebuilt at most once an hour")
            }
            _ => Ok(()),
        }
    }

    fn replica_in(&self, shard: ShardId, term: Term) -> Result<Arc<Replica>, &'static str> {
        let hosted = self.links().shard_table.any(shard).ok_or("its replica is not open")?;
        let status = hosted.group.status();
        let is_apart = status.is_contradicted || status.outlived_by.is_some() || status.superseded_by.is_some();
        if status.term != term || is_apart { Err("its replica does not follow this owner") } else { Ok(hosted) }
    }

    async fn catch_up(&self, hosted: &Replica, point: Point) {
        let deadline = self.seams.clock.now() + self.seams.time(CATCH_UP_MAX);
        let is_behind = || hosted.shard.machine().head().applied < point.applied;
        while is_behind() && self.seams.clock.now() < deadline {
            self.seams.spawner.sleep(CATCH_UP_INTERVAL).await;
        }
    }
}
