//! Tells the planner that this node has no room for more replicas, and which ones it can keep.
//!
//! A node is full once its disk is low, or a snapshot has not fit. It stays so until it has gained clearly more room, because each
//! change of mind copies replicas.
//!
//! A replica that cannot follow for lack of room is treated like one whose node is away: after `cluster.replace_after`, it is
//! rebuilt elsewhere. If there is no other node, it keeps its data and its vote, and catches up when there is room.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;

use crate::cluster::plan::Full;
use crate::links::Links;
use crate::raft::Intake;
use crate::shard::SYSTEM_SHARD;
use crate::shard::table::Replica;
use crate::store::Store;

/// A replica that was refused for less than this was only slowed down.
const BEHIND_AFTER: Duration = Duration::from_secs(1);

/// The result of the last look. The default is that of a node with room.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) full: Option<Full>,
    /// The shards whose voters on this node cannot follow.
    pub(crate) behind: Vec<ShardId>,
    /// True if the plan has replicas here that have not arrived, so their shards may lack one.
    pub(crate) is_lacking: bool,
}

/// The state of the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Level {
    pub(super) is_low: bool,
    pub(super) is_paused: bool,
    pub(super) reserve_bytes: u64,
}

/// State between looks.
pub(crate) struct Shortage {
    pub(super) intake: Arc<Intake>,
    finding: Arc<Mutex<Finding>>,
    replace_after: Duration,
    was_low: bool,
}

impl Shortage {
    pub(crate) fn new(intake: Arc<Intake>, finding: Arc<Mutex<Finding>>, replace_after: Duration) -> Self {
        Self { intake, finding, replace_after, was_low: false }
    }

    /// Renews the finding, and returns whether it has changed. All stored replicas must be open, or they would count as missing.
    pub(super) async fn look(&mut self, links: &Links, store: &Store, level: Level, now: BootInstant) -> bool {
        if self.was_low || self.intake.has_refused() {
            // The journal grows and shrinks by itself, which must not pass for new room.
            let room_bytes = store.room_for_snapshots().await.spare_bytes.saturating_sub(level.reserve_bytes);
            self.intake.note_room(room_bytes);
            self.was_low &= room_bytes == 0;
        }
        self.was_low |= level.is_low;
        let found = if self.was_low || self.intake.has_refused() {
            self.find(links, level.is_paused, now)
        } else {
            self.intake.forget_behind();
            Finding::default()
        };
        let before = std::mem::replace(&mut *self.finding.lock(), found.clone());
        if before.behind.is_empty() && !found.behind.is_empty() {
            tracing::error!(replicas = found.behind.len(), "replicas fall behind, because the disk has no room");
        }
        before != found
    }

    fn find(&self, links: &Links, is_paused: bool, now: BootInstant) -> Finding {
        let behind = self.intake.behind();
        let is_behind_for = |shard: ShardId, time| behind.get(&shard).is_some_and(|since| now.since(*since) >= time);
        let votes = |hosted: &Replica| hosted.group.status().voters.contains(&links.node);
        let has_data = |hosted: &Replica| votes(hosted) || hosted.shard.machine().head().applied.is_some();
        let hosted = links.shard_table.all();
        let held =
            hosted.iter().filter(|hosted| has_data(hosted) && !is_behind_for(hosted.shard.id(), self.replace_after));
        let mut held: Vec<_> = held.map(|hosted| (hosted.shard.id(), hosted.shard.part().count())).collect();
        held.sort_unstable();
        let holds_system = links.shard_table.system().is_some_and(|system| has_data(&system));
        let behind = hosted.iter().filter(|hosted| is_behind_for(hosted.shard.id(), BEHIND_AFTER) && votes(hosted));
        let is_here = |shard: ShardId| {
            let table = &links.shard_table;
            table.any(shard).or_else(|| table.covering(shard)).is_some_and(|hosted| votes(&hosted))
        };
        let mut planned = links.plans.newest().map_or_default(|plan| plan.hosted_by(links.node));
        planned.retain(|shard| *shard != SYSTEM_SHARD);
        Finding {
            is_lacking: !planned.into_iter().all(is_here),
            full: Some(Full { held, holds_system, is_paused }),
            behind: behind.map(|hosted| hosted.shard.id()).collect(),
        }
    }
}

impl Finding {
    /// The sentence for `berth status`.
    pub(super) fn notice(&self) -> Option<String> {
        self.full.as_ref()?;
        Some(match self.behind.len() {
            0 => "it has no room for more replicas. Enlarge its disk, or add a node".to_owned(),
            count => format!(
                "{count} of its replicas store no more writes, for lack of room. It keeps them until another node can take \
                 them. If one more node fails meanwhile, their shards serve only reads. Enlarge its disk, or add a node"
            ),
        })
    }
}
