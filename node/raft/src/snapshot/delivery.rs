//! Lets a snapshot go on after an interruption. When a leader loses its quorum, the library drops its call, and calls again later
//! with the shard's newest entry. Starting over each time, a long transfer would never end beside an unsteady voter.
//!
//! So the stream belongs to the link, and rests between the calls. The library takes success to mean that the member has the entry
//! of its last call, so the entries up to that one follow the snapshot.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use openraft::RaftLogReader;
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use openraft::type_config::alias::VoteOf;

use super::sender::{self, Streamed};
use super::{Failure, Sent, Snapshot, SnapshotHandle, failed};
use crate::message::Vote;
use crate::network::Route;
use crate::{APPEND_ENTRIES_MAX, RaftLogId, Runtime, Types};

/// How far one member's snapshot has come.
pub(crate) enum Delivery<R: Runtime> {
    Idle,
    Streaming(BoxFuture<'static, Result<Streamed, Failure<R>>>),
    /// The member has installed it, and gets the entries since.
    Appending(Streamed),
}

impl<R: Runtime> Delivery<R> {
    /// Sends a shard to the member at the end of `route`, and returns the member's vote after the installation. If this future is
    /// dropped, the next call goes on from there.
    pub(crate) async fn send(
        &mut self,
        route: &Arc<Route<R>>,
        vote: VoteOf<Types<R>>,
        snapshot: Snapshot<R>,
    ) -> Sent<R> {
        let sent = self.advance(route, vote, snapshot).await;
        *self = Self::Idle;
        sent
    }

    async fn advance(&mut self, route: &Arc<Route<R>>, vote: VoteOf<Types<R>>, snapshot: Snapshot<R>) -> Sent<R> {
        let SnapshotHandle::Ours(shard) = snapshot.snapshot else {
            return Err(failed("a snapshot that was received is not sent on"));
        };
        let (ours, is_resumed) = (Vote::from_raft::<R>(&vote), !matches!(self, Self::Idle));
        if is_resumed {
            tracing::debug!(shard = %shard.id(), to = %route.to, "resuming a snapshot after a loss of quorum");
        }
        loop {
            *self = match self {
                Self::Idle => {
                    let (route, shard) = (route.clone(), shard.clone());
                    let credited = snapshot.meta.last_log_id.as_ref().map_or(0, RaftLogId::index);
                    Self::Streaming(Box::pin(async move { sender::send(&route, ours, &shard, credited).await }))
                }
                Self::Streaming(stream) => match stream.await? {
                    streamed if is_resumed && streamed.vote == ours => Self::Appending(streamed),
                    streamed => return Ok(SnapshotResponse::new(streamed.vote.to_raft::<R>())),
                },
                Self::Appending(streamed) => {
                    return append_up_to(route, vote, &mut streamed.last, snapshot.meta.last_log_id).await;
                }
            };
        }
    }
}

/// Sends the entries after `last` up to `wanted`, all of which are committed, and notes the progress in `last`. It sends at least
/// one append, because the library also takes success for an answer to its present call.
async fn append_up_to<R: Runtime>(
    route: &Arc<Route<R>>,
    vote: VoteOf<Types<R>>,
    last: &mut Option<RaftLogId>,
    wanted: Option<RaftLogId>,
) -> Sent<R> {
    let after = |entry: Option<RaftLogId>| entry.map_or(0, |entry| entry.index() + 1);
    let mut log = route.network.log.clone();
    loop {
        let (start, mut entries) = (after(*last), Vec::new());
        if start < after(wanted) {
            let end = after(wanted).min(start + APPEND_ENTRIES_MAX);
            entries = log.limited_get_log_entries(start, end).await.map_err(failed)?;
            if entries.is_empty() {
                return Err(failed("the entries after the snapshot are purged"));
            }
        }
        let newest = entries.last().map(|entry| entry.log_id).or(*last);
        let request = AppendEntriesRequest { vote, prev_log_id: *last, entries, leader_commit: newest };
        match route.append(request).await? {
            Ok(_) => *last = newest,
            Err(AppendError::HigherVote(higher)) => return Ok(SnapshotResponse::new(higher)),
            Err(AppendError::Conflict { .. }) => return Err(failed("the member has lost the snapshot")),
        }
        if after(*last) >= after(wanted) {
            return Ok(SnapshotResponse::new(vote));
        }
    }
}

impl<R: Runtime> fmt::Debug for Delivery<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idle => "Idle",
            Self::Streaming(_) => "Streaming",
            Self::Appending(_) => "Appending",
        })
    }
}
