//! Deletes a shard's log at once, with one row. Keeps what binds the node beyond the replica's life: for a replica without an
//! id of its own, its vote and its last log id.

use std::io;

use berth_shared::ids::{LogId, ReplicaId, ShardId, Term};

use super::super::Vote;
use super::super::layout::Deletion;
use super::{Callback, Log, State};

impl State {
    /// Shards whose deletion has begun and is not done, ascending.
    pub(in super::super) fn deleting(&self) -> Vec<ShardId> {
        self.shards_where(|log| log.state.deletion == Deletion::Begun)
    }

    /// Drops the log of `shard` and marks its replica, whose store went up to `applied`, as deleted. Does nothing if it
    /// is marked already, or if there is neither a replica nor `applied`. `done` is called when the mark is on disk.
    pub(in super::super) fn begin_delete(
        &mut self,
        shard: ShardId,
        applied: Option<LogId>,
        done: Callback,
    ) -> io::Result<()> {
        self.when_flushed(done)?;
        let log = self.shards.entry(shard).or_default();
        if log.state.deletion == Deletion::Begun || (!log.is_replica() && applied.is_none()) {
            return Ok(());
        }
        let floor = log.state.floor;
        let (vote, floor) = match log.state.replica {
            Some(_) => (None, floor),
            None => (log.state.vote, log.last().max(log.state.purged).max(applied).max(floor)),
        };
        self.remove_first(shard, usize::MAX);
        let log = self.shards.entry(shard).or_default();
        *log = Log::default();
        (log.state.vote, log.state.floor, log.state.deletion) = (vote, floor, Deletion::Begun);
        self.cut(shard);
        Ok(())
    }

    /// Drops the log of `shard`, which then continues after `applied`. `done` is called when that is on disk.
    pub(in super::super) fn rewind(
        &mut self,
        shard: ShardId,
        applied: Option<LogId>,
        done: Callback,
    ) -> io::Result<()> {
        self.check_writable()?;
        self.begin_replica(shard)?;
        let last = self.log_state(shard).last;
        self.remove_first(shard, usize::MAX);
        let log = self.shards.entry(shard).or_default();
        log.first = applied.map_or(0, |applied| applied.index + 1);
        (log.state.purged, log.state.committed, log.state.floor) = (applied, applied, log.state.floor.max(last));
        self.cut(shard);
        self.when_flushed(done)
    }

    /// Raises the term and the vote floor of a shard to at least these. `done` is called when that is on disk.
    pub(in super::super) fn raise_floor(
        &mut self,
        shard: ShardId,
        term: Term,
        last: Option<LogId>,
        done: Callback,
    ) -> io::Result<()> {
        self.check_writable()?;
        self.begin_replica(shard)?;

        let state = &mut self.shards.entry(shard).or_default().state;
        state.floor = state.floor.max(last);
        if state.vote.map_or(0, |vote| vote.term) < term {
            // The replica may have voted in that term, so it votes for nobody else in it.
            state.vote = Some(Vote { term, replica: ReplicaId::default(), committed: false });
        }

        self.changed(shard);
        self.when_flushed(done)
    }

    /// Completes a deletion that has begun. `done` is called when that is on disk.
    pub(in super::super) fn end_delete(&mut self, shard: ShardId, done: Callback) -> io::Result<()> {
        self.when_flushed(done)?;
        if let Some(log) = self.shards.get_mut(&shard).filter(|log| log.state.deletion == Deletion::Begun) {
            log.state.deletion = Deletion::Done;
            self.changed(shard);
        }
        Ok(())
    }

    /// Creates a replica with an id of its own, which earlier promises do not bind. `done` is called when it is on disk.
    pub(in super::super) fn create_replica(
        &mut self,
        shard: ShardId,
        replica: ReplicaId,
        done: Callback,
    ) -> io::Result<()> {
        self.check_writable()?;
        if self.shards.get(&shard).is_some_and(Log::is_replica) {
            let message = format!("there is a replica of shard {shard} already");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
        self.begin_replica(shard)?;
        let state = &mut self.shards.entry(shard).or_default().state;
        (state.replica, state.vote, state.floor) = (Some(replica), None, None);
        self.changed(shard);
        self.when_flushed(done)
    }

    /// Precedes every write of a replica. A shard whose deletion is done starts anew; during a deletion this fails.
    pub(super) fn begin_replica(&mut self, shard: ShardId) -> io::Result<()> {
        let log = self.shards.entry(shard).or_default();
        match log.state.deletion {
            Deletion::None => Ok(()),
            Deletion::Begun => Err(io::Error::other(format!("the replica of shard {shard} is being deleted"))),
            Deletion::Done => {
                log.state.deletion = Deletion::None;
                self.changed_by_the_way(shard);
                Ok(())
            }
        }
    }
}
