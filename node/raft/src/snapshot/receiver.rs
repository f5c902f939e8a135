//! Receives a shard's snapshots: admits one, stages its chunks, and hands it to the consensus library.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use berth_node_shard::{SYSTEM_SHARD, Shard};
use berth_node_storage::store::{self, Staging};
use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::Reply;
use berth_shared::seam::Seams;
use berth_shared::seam::simulation::{self, Phase};

use super::{DISTANT_WINDOW, Snapshot, SnapshotHandle, meta, simulate_slow_disk};
use crate::inbox::{answer, ours};
use crate::intake::{Intake, Turn};
use crate::last_copy::LastCopy;
use crate::message::{Answer, SnapshotPart, Vote};
use crate::{RaftOf, Runtime, check, from_raft};

/// Silence after which the receiver takes a stream for abandoned.
const STALL_MAX: Duration = Duration::from_secs(15);
/// Chunks that wait to be written: those in flight, and one from a call that the sender gave up.
const WAITING_MAX: usize = DISTANT_WINDOW + 1;

/// Receives the snapshots of one shard, one at a time.
pub(crate) struct Receiver<R: Runtime> {
    target: Arc<Target<R>>,
    current: Mutex<Option<Current>>,
}

/// The replica that snapshots replace.
struct Target<R: Runtime> {
    shard: Arc<Shard>,
    raft: RaftOf<R>,
    intake: Arc<Intake>,
    last_copy: Arc<LastCopy>,
    seams: Seams,
}

/// The stream being received.
struct Current {
    stream: u64,
    parts: mpsc::Sender<ReceivedChunk>,
    /// Each part has a clone until it is answered.
    unanswered: Arc<()>,
}

struct ReceivedChunk {
    vote: Vote,
    chunk: Bytes,
    reply: Reply,
    unanswered: Arc<()>,
}

impl<R: Runtime> Receiver<R> {
    pub(crate) fn new(
        shard: Arc<Shard>,
        raft: RaftOf<R>,
        intake: Arc<Intake>,
        last_copy: Arc<LastCopy>,
        seams: Seams,
    ) -> Self {
        Self { target: Arc::new(Target { shard, raft, intake, last_copy, seams }), current: Mutex::new(None) }
    }

    /// Queues a part, which is answered when it is written. The first part of another stream ends the current one, because a
    /// leader starts a new stream only after it has given up the one before. An empty part behind another one is the sender's probe,
    /// and is answered at once.
    pub(crate) fn take(&self, from: Option<NodeId>, part: &SnapshotPart<'_>, message: &Bytes, reply: Reply) {
        let SnapshotPart { stream, vote, chunk } = part;
        let ours = Vote::from_raft::<R>(&self.target.raft.server_metrics().borrow_watched().vote);
        if ours.term > vote.term {
            // From a deposed leader. It must not replace what the present one sends.
            return answer(reply, &Answer::Installed(ours));
        }

        let mut current = self.current.lock();
        current.take_if(|current| current.stream != *stream);
        let current = current.get_or_insert_with(|| {
            let (parts, inbox) = mpsc::channel(WAITING_MAX);
            self.target.seams.spawner.spawn(self.target.clone().receive(from, inbox));
            Current { stream: *stream, parts, unanswered: Arc::default() }
        });
        if chunk.is_empty() && Arc::strong_count(&current.unanswered) > 1 {
            return answer(reply, &Answer::WritingSnapshot);
        }

        // A part that finds no room is not answered, and its sender starts over.
        let (chunk, unanswered) = (message.slice_ref(chunk), current.unanswered.clone());
        drop(current.parts.try_send(ReceivedChunk { vote: *vote, chunk, reply, unanswered }));
    }
}

impl<R: Runtime> Target<R> {
    /// Receives one stream to its end. The rows written so far are deleted if this ends early.
    async fn receive(self: Arc<Self>, from: Option<NodeId>, mut parts: mpsc::Receiver<ReceivedChunk>) {
        let id = self.shard.id();
        let Some(first) = parts.recv().await else { return };
        let (mut staging, turn) = match self.admit(from).await {
            Ok(admitted) => admitted,
            Err(why) => return answer(first.reply, &Answer::Failed(why)),
        };
        let _phase = simulation::during(Phase::Installation);
        let mut next = Some(Some(first));
        loop {
            let ReceivedChunk { vote, chunk, reply, unanswered } = match next {
                Some(Some(part)) => part,
                Some(None) => return tracing::info!(shard = %id, "snapshot abandoned for a newer one"),
                None => return tracing::info!(shard = %id, "snapshot abandoned: the sender went silent"),
            };
            if !chunk.is_empty()
                && let Err(error) = self.write(&mut staging, chunk).await
            {
                tracing::warn!(shard = %id, %error, "part of a snapshot refused");
                if matches!(error, store::Error::NoRoom) {
                    turn.ran_out(self.has_old_data(), self.seams.clock.now());
                }
                return answer(reply, &Answer::Failed(error.to_string()));
            }
            if staging.is_whole() {
                turn.has_fit(self.seams.clock.now());
                return answer(reply, &self.install(vote, staging).await.unwrap_or_else(Answer::Failed));
            }
            answer(reply, &Answer::SnapshotPart);
            drop(unanswered);
            next = self.seams.spawner.timeout(STALL_MAX, parts.recv()).await;
        }
    }

    async fn write(&self, staging: &mut Staging, chunk: Bytes) -> Result<(), store::Error> {
        simulate_slow_disk(&self.seams).await;
        staging.add(chunk).await
    }

    async fn admit(&self, from: Option<NodeId>) -> Result<(Staging, Turn), String> {
        let room = self.shard.room_for_snapshots().await;
        let uses_reserve = self.has_old_data() && self.intake.is_low();
        let room_bytes = if uses_reserve { room.replacing_bytes } else { room.spare_bytes };
        let turn = self.intake.admit(self.shard.id(), room_bytes, room.file_bytes, self.seams.clock.now())?;
        if let Some(leader) = from
            && !self.last_copy.is_covered_by(leader).await
        {
            return Err("the member may have events that the snapshot lacks".to_owned());
        }

        let staging = self.shard.stage().await.map_err(|error| error.to_string())?;
        if uses_reserve {
            return Ok((staging.using_reserve(), turn));
        }
        // A snapshot that replaces old data gives that room back, and the system shard needs hardly any.
        let is_additional = !turn.is_filling && !self.has_old_data() && self.shard.id() != SYSTEM_SHARD;
        Ok((if is_additional { staging.leaving_headroom() } else { staging }, turn))
    }

    fn has_old_data(&self) -> bool {
        self.shard.machine().head().applied.is_some()
    }

    async fn install(&self, vote: Vote, staging: Staging) -> Result<Answer, String> {
        let (id, head) = (self.shard.id(), staging.head().ok_or("the snapshot has no head")?);
        let meta = meta::<R>(head).map_err(|error| error.to_string())?;
        let (last, members) = (meta.last_log_id.as_ref(), meta.last_membership.log_id().as_ref());
        let ours = ours::<R>(&self.raft.metrics().borrow_watched());
        check::snapshot(&ours, vote, last.map(from_raft), members.map(from_raft))
            .inspect_err(|why| tracing::error!(shard = %id, why, "refusing an invalid snapshot"))?;
        tracing::info!(shard = %id, last = ?meta.last_log_id, "snapshot received");
        let snapshot = Snapshot::<R> { meta, snapshot: SnapshotHandle::Received(Box::new(staging)) };
        let installed = self.raft.install_full_snapshot(vote.to_raft::<R>(), snapshot).await;
        Ok(Answer::Installed(Vote::from_raft::<R>(&installed.map_err(|error| error.to_string())?.vote)))
    }
}
