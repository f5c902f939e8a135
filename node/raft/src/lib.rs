//! The adapter to openraft, and the only module that names it. It provides the journal as log, shards as state machines, peer
//! connections as network, and the node's clock. Each shard has one Raft group, behind the seam
//! [`berth_node_shard::group::Group`]. A node's groups live in [`Groups`].
//!
//! openraft's own ticks are off. One task per node sends the heartbeats of all groups at the same moment, so that those to
//! one node leave with one write, and decides when a replica stands for election. If 64 groups ticked by themselves, they
//! would wake a node three thousand times a second.

mod acknowledged;
mod campaign;
mod candidacy;
mod check;
mod coalesce;
mod founder;
mod founding;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gate;
mod group;
mod groups;
mod halves;
#[cfg(test)]
mod hostile_test;
mod inbox;
mod intake;
mod interregnum;
mod last_copy;
mod leadership;
#[cfg(test)]
mod lease_test;
mod log;
mod losses;
mod machine;
mod membership;
mod message;
mod needed;
mod network;
#[cfg(test)]
mod restart_test;
mod runtime;
mod snapshot;
mod staleness;
mod stall;
#[cfg(test)]
mod suite_test;
mod transfer;
mod voter_logs;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use openraft::raft::responder::Responder;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, OptionalSend, Raft, RaftTypeConfig};
use serde::{Deserialize, Serialize};

use berth_node_shard::state::machine::Applied;
use berth_node_storage::record::Batch;
use berth_shared::ids::{LogId, NodeId, ReplicaId, ShardId};
use berth_shared::protocol::peer::EncodeError;
use berth_shared::round_trip::{ELECTION_TIMEOUT, TimeLimit};

pub use founder::Founder;
pub use founding::check_journal;
pub use gate::PeerGate;
pub use groups::Groups;
pub use halves::{Halves, NewHalf};
pub use intake::{Allowance, Intake};
pub use runtime::{Runtime, SimulatedRuntime, SystemRuntime};

/// Interval between the heartbeats of an owner.
const HEARTBEAT: Duration = Duration::from_millis(200);
/// Entries per append. Their bytes are bounded by what the log reads at once.
const APPEND_ENTRIES_MAX: u64 = 512;
/// Minimum time that a candidate waits for votes.
const VOTE_TIMEOUT: TimeLimit = TimeLimit::from_millis(300).plus_trips(2);
/// The [`ELECTION_TIMEOUT`] within one data centre. Every replica of every release promises at least this.
pub const PROMISE_MIN: Duration = ELECTION_TIMEOUT.local();

/// Duration of a lease that rests on a promise: 10 % shorter, for clocks that run at different speeds.
fn lease(promise: Duration) -> Duration {
    promise / 10 * 9
}

/// A term names its leader, because it has one at most.
type CommittedLeaderId = <LeaderId<u64, u64> as RaftLeaderId>::Committed;

/// Type configuration of a group, over the runtime that provides time, tasks and randomness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types<R>(PhantomData<R>);

impl<R: Runtime> RaftTypeConfig for Types<R> {
    type D = Proposal;
    /// `None` for entries without records.
    type R = Option<Applied>;
    type NodeId = u64;
    type Node = Member;
    type Term = u64;
    /// At most one leader per term (rule W5), so that a term names its leader.
    type LeaderId = LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, Member>;
    type Payload = EntryPayload<Proposal, Membership>;
    type Entry = openraft::Entry<CommittedLeaderId, Self::Payload>;
    type AsyncRuntime = R;
    type Responder<T>
        = Callback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// A batch as a log entry; shared, because it is read again when it is applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal(pub Arc<Batch>);

/// Location of a member, whose id in its group is that of its replica ([`ReplicaId`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub address: String,
}

/// Calls back when openraft answers a proposal; dropped uncalled when it never will.
pub struct Callback<T>(Box<dyn FnOnce(T) + Send>);

use snapshot::SnapshotHandle;
type RaftOf<R> = Raft<Types<R>, machine::ShardMachine<R>>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the group of shard {shard} did not start: {reason}")]
    Start { shard: ShardId, reason: String },
}

impl<C: RaftTypeConfig, T: OptionalSend + 'static> Responder<C, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

impl<T> fmt::Debug for Callback<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Callback")
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} records", self.0.records().len())
    }
}

type RaftLogId = openraft::LogId<CommittedLeaderId>;
type Membership = openraft::Membership<u64, Member>;

fn to_raft(id: LogId) -> RaftLogId {
    RaftLogId::new_term_index(id.term, id.index)
}

fn from_raft(id: &RaftLogId) -> LogId {
    LogId { term: **id.committed_leader_id(), index: id.index() }
}

/// First byte of an encoding that names the members' nodes. Older ones start with the number of voter sets, 1 or 2.
const MEMBERS_WITH_NODES: u8 = 3;

/// Encodes members for the disk and for other nodes: a byte, then postcard of the voter sets (two while membership changes)
/// and of every member's id, node and address.
fn encode_membership(membership: &Membership) -> Result<Bytes, EncodeError> {
    let members: Vec<(u64, &Member)> = membership.nodes().map(|(id, member)| (*id, member)).collect();
    let stored = (MEMBERS_WITH_NODES, membership.get_joint_config(), members);
    postcard::to_vec(&stored).map(Bytes::from)
}

/// Encoded members of a group with a single voter.
pub fn sole_voter(replica: ReplicaId, node: NodeId, address: &str) -> std::io::Result<Bytes> {
    let members = BTreeMap::from([(replica.0, Member { node, address: address.to_owned() })]);
    let membership = Membership::new(vec![[replica.0].into()], members).map_err(std::io::Error::other)?;
    encode_membership(&membership).map_err(std::io::Error::other)
}

fn decode_membership(bytes: &[u8]) -> std::io::Result<Membership> {
    type Voters = Vec<BTreeSet<u64>>;
    let (voters, members): (Voters, BTreeMap<u64, Member>) = match bytes.split_first() {
        Some((&MEMBERS_WITH_NODES, rest)) => {
            let (voters, members): (Voters, Vec<(u64, Member)>) =
                postcard::from_bytes(rest).map_err(std::io::Error::other)?;
            (voters, members.into_iter().collect())
        }
        // Older encoding: a member's id is its node's.
        _ => {
            let (voters, addresses): (Voters, Vec<(u64, String)>) =
                postcard::from_bytes(bytes).map_err(std::io::Error::other)?;
            let member = |(id, address)| (id, Member { node: NodeId(id), address });
            (voters, addresses.into_iter().map(member).collect())
        }
    };
    Membership::new(voters, members).map_err(std::io::Error::other)
}

/// Node of a member, if there is such a member.
fn node_of(membership: &Membership, replica: ReplicaId) -> Option<NodeId> {
    membership.get_node(&replica.0).map(|member| member.node)
}

/// Nodes of these members.
fn nodes_of<'a>(membership: &Membership, replicas: impl IntoIterator<Item = &'a u64>) -> BTreeSet<NodeId> {
    replicas.into_iter().filter_map(|replica| node_of(membership, ReplicaId(*replica))).collect()
}

/// The member on a node: a group has at most one there.
fn member_on(membership: &Membership, node: NodeId) -> Option<ReplicaId> {
    membership.nodes().find(|(_, member)| member.node == node).map(|(id, _)| ReplicaId(*id))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As written by commit 2963196: voters 1 and 2, then voters 2 and 3, at n1 to n3.
    const OF_BEFORE: &[u8] = &[2, 2, 1, 2, 2, 2, 3, 3, 1, 2, b'n', b'1', 2, 2, b'n', b'2', 3, 2, b'n', b'3'];

    fn members(node_of: impl Fn(u64) -> u64) -> Membership {
        let member = |id: u64| (id, Member { node: NodeId(node_of(id)), address: format!("n{id}") });
        Membership::new(vec![[1, 2].into(), [2, 3].into()], (1..=3).map(member).collect::<BTreeMap<_, _>>()).unwrap()
    }

    #[test]
    fn members_of_before_have_the_ids_of_their_nodes() {
        let read = decode_membership(OF_BEFORE).unwrap();
        assert_eq!(read, members(|id| id));
        assert_eq!(decode_membership(&encode_membership(&read).unwrap()).unwrap(), read);
    }

    #[test]
    fn members_are_found_by_their_nodes() {
        let members = members(|id| id + 70);
        let read = decode_membership(&encode_membership(&members).unwrap()).unwrap();
        assert_eq!(read, members);
        assert_eq!(nodes_of(&read, &[1, 3, 9]), BTreeSet::from([NodeId(71), NodeId(73)]));
        assert_eq!((member_on(&read, NodeId(72)), member_on(&read, NodeId(2))), (Some(ReplicaId(2)), None));
    }
}
