//! Builds this node's [`NodeReport`] from the replicas that it hosts, including that of the system shard.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use berth_shared::ids::{ClusterId, LogIndex, NodeId, ShardId};
use berth_shared::views::machine_view::MachineReport;
use berth_shared::views::region_view::RegionReport;
use berth_shared::views::report::{
    HashMark, LastMovement, Member, Movement, NodeReport, NodeState, Placement, ReplicaReport, Sighting,
};

use crate::cluster::plan::Plan;
use crate::cluster::reconcile::{Current, Last, Moves};
use crate::cluster::regions::KnownRegions;
use crate::health::progress::Board;
use crate::shard::table::{Replica, ShardTable};

/// Limit on the earlier hashes in one report, over all replicas, so that it fits into a frame with any number of shards. Each
/// replica reports its newest ones.
const MARKS_MAX: usize = 32_768;

/// The part of a report that does not concern replicas.
#[derive(Clone, Debug)]
pub struct About {
    pub node: NodeId,
    pub cluster: ClusterId,
    /// Peer address, `host:port`.
    pub address: String,
    pub state: NodeState,
    /// The newest plan known to the node.
    pub plan: Option<Arc<Plan>>,
    pub members: Vec<Member>,
    pub sightings: Vec<Sighting>,
}

/// Builds the node's reports.
pub struct Reporter {
    about: Box<dyn Fn() -> About + Send + Sync>,
    shard_table: Arc<ShardTable>,
    moves: Arc<Moves>,
    regions: KnownRegions,
    machines: Box<dyn Fn() -> MachineReport + Send + Sync>,
    /// The node's long work.
    pub(crate) progress: Arc<Board>,
}

impl Reporter {
    /// `about` is called for every report.
    pub fn new(
        about: impl Fn() -> About + Send + Sync + 'static,
        shard_table: Arc<ShardTable>,
        moves: Arc<Moves>,
    ) -> Self {
        let (regions, machines) = (KnownRegions::default(), Box::new(MachineReport::default));
        Self { about: Box::new(about), shard_table, moves, regions, machines, progress: Arc::default() }
    }

    pub fn with_regions(self, regions: KnownRegions) -> Self {
        Self { regions, ..self }
    }

    pub fn with_machines(self, machines: impl Fn() -> MachineReport + Send + Sync + 'static) -> Self {
        Self { machines: Box::new(machines), ..self }
    }

    pub fn machines(&self) -> MachineReport {
        (self.machines)()
    }

    pub fn regions(&self) -> RegionReport {
        let About { node, plan, .. } = (self.about)();
        self.regions.report(node, plan.as_deref())
    }

    pub fn report(&self) -> NodeReport {
        let About { node, cluster, address, state, plan, members, sightings } = (self.about)();
        let mut hosted = self.shard_table.all();
        hosted.extend(self.shard_table.system());
        let marks_max = MARKS_MAX / hosted.len().max(1);
        let replicas = hosted.iter().map(|hosted| self.replica(hosted, plan.as_deref(), marks_max)).collect();
        let plan_epoch = plan.map_or(0, |plan| plan.epoch);
        let software = SOFTWARE.to_owned();
        NodeReport { node, cluster, address, state, software, plan_epoch, members, sightings, replicas }
    }
}

/// Name and version of this program.
pub const SOFTWARE: &str = concat!("berth-node/", env!("CARGO_PKG_VERSION"));

impl Reporter {
    fn replica(&self, hosted: &Replica, plan: Option<&Plan>, marks_max: usize) -> ReplicaReport {
        let Replica { shard, group, mailbox, .. } = hosted;
        let status = group.status();
        let owns = group.term().is_some_and(|term| group.holds_lease(term));
        let queued = mailbox.max_capacity() - mailbox.capacity();
        let machine = shard.machine();
        let head = machine.head();
        let marks: BTreeMap<LogIndex, u128> = head
            .hash_marks
            .as_slice()
            .iter()
            .copied()
            .chain(machine.recent_hashes())
            .map(|mark| (mark.index, mark.content_hash))
            .collect();
        let newest = marks.into_iter().rev().take(marks_max);
        let mut marks: Vec<HashMark> = newest.map(|(index, content_hash)| HashMark { index, content_hash }).collect();
        marks.reverse();
        ReplicaReport {
            shard: shard.id(),
            owns,
            leader: status.leader,
            term: status.term,
            voters: status.voters,
            learners: status.learners,
            applied: head.applied.map_or(0, |applied| applied.index),
            incarnation: head.incarnation,
            content_hash: head.content_hash,
            marks,
            queued: u32::try_from(queued).unwrap_or(u32::MAX),
            is_joint: status.is_joint,
            planned: plan.and_then(|plan| placement(plan, shard.id())),
            movement: self.movement(hosted),
            last_movement: self.last_movement(shard.id()),
        }
    }

    /// The shard's current move, if this node owns it.
    fn movement(&self, hosted: &Replica) -> Option<Movement> {
        let Current { step, target, from_micros } = self.moves.current(hosted.shard.id())?;
        let observed = hosted.group.observe()?;
        let matched = observed.followers.get(&target).and_then(|follower| follower.matched).unwrap_or(0);
        Some(Movement { step: step.to_owned(), target, from_micros, matched, last: observed.last })
    }

    fn last_movement(&self, shard: ShardId) -> Option<LastMovement> {
        let Last { step, target, ended_micros } = self.moves.last(shard)?;
        Some(LastMovement { step: step.to_owned(), target, ended_micros })
    }
}

fn placement(plan: &Plan, shard: ShardId) -> Option<Placement> {
    let owner = plan.owner_of(shard)?.node;
    Some(Placement { owner, replicas: plan.replicas_of(shard).map(|member| member.node).collect() })
}

impl fmt::Debug for Reporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reporter").finish_non_exhaustive()
    }
}
