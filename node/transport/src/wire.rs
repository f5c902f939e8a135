//! Requests between nodes, encoded with postcard. They share the protocol with gateways' requests; the peer's role
//! distinguishes them. The type of each answer is named beside its request.
//!
//! A change to these types changes the wire format: it needs a new [`berth_shared::cluster_version::ClusterVersion`].
//! Postcard numbers variants by position, so a `Retired` variant keeps the place of one that is no longer used.

use berth_shared::ids::{ClusterId, LogId, NodeId, ReplicaId, ShardId, Term, Version};
use berth_shared::views::report::Member;
use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::hex_ids;
use berth_node_storage::record::Delivery;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NodeRequest<'a> {
    /// For the replica `to` of `shard` only, not for another one that may have replaced it. Request and answer are in the
    /// consensus adapter's encoding.
    Raft {
        to: ReplicaId,
        shard: ShardId,
        message: &'a [u8],
    },
    /// Answered with [`berth_node_cluster::bootstrap::Status`].
    Bootstrap(Ask),
    Retired2,
    /// A message of the gossip library, from the node with the peer address `from`. Answered with nothing.
    Gossip {
        from: &'a str,
        message: &'a [u8],
    },
    /// Answered with the newest plan that the node knows, as `Option<`[`berth_node_cluster::plan::Plan`]`>`.
    Plan,
    /// Open a replica of `shard` for the leader of `term`, as planned in this epoch or a later one. Answered with
    /// [`berth_node_cluster::reconcile::Admission`].
    Host {
        shard: ShardId,
        epoch: u64,
        term: Term,
    },
    /// Preload these entities, given by kind and id. Answered with nothing, once that is done.
    Warm {
        shard: ShardId,
        keys: Vec<(String, String)>,
    },
    /// Return the members of the shard's group, as confirmed by a quorum. Answered with an `Option` of
    /// [`berth_node_shard::group::ConfirmedMembership`].
    Members {
        shard: ShardId,
    },
    /// Report the replicas of these shards, for a recovery. Answered with a list of `recovery::survey::UnsplitHolding`,
    /// without the shards of which the node has no data.
    Holdings {
        shards: Vec<ShardId>,
    },
    Retired9,
    Retired10,
    /// Return the node's wall clock. Only nodes of the previous release send this, to measure round trips.
    Clock,
    /// Answered with [`berth_shared::cluster_version::VersionReport`].
    Version,
    /// Like `DeliverToPart`, with [`berth_node_shard::messaging::relay::Arrived`] in place of the receipt. Only a node of the
    /// previous release sends this, while it has no connection to the receiver and so does not know its version.
    DeliverInTerm {
        term: Term,
        delivery: Delivery,
    },
    /// Return the node's wall clock in microseconds since 1970, and an `Option` of the time on which it has agreed with other
    /// nodes.
    Clocks,
    /// Return a term of the latest incarnation of `shard` that the node knows.
    Incarnation {
        shard: ShardId,
    },
    Retired16,
    /// Give these messages to the entities of a shard that the node owns, from the owner of the sending shard in `term`. Answered
    /// with an `Option` of the receiving owner's term and [`berth_node_shard::messaging::relay::Receipt`].
    DeliverToPart {
        term: Term,
        delivery: Delivery,
    },
    /// Prepare the replica that is this part for a split (rule S1). Answered with a `Result<(), String>`, whose error is the reason
    /// for a refusal.
    PrepareSplit {
        part: berth_shared::part::Part,
    },
    /// Answered with [`berth_shared::views::split_view::Answer`].
    Splits(berth_shared::views::split_view::Ask),
    /// Like `Holdings`, with each replica's part, and for all shards that descend from the same founding shard as one of these.
    FamilyHoldings {
        shards: Vec<ShardId>,
    },
    /// Like `Incarnation`, for the latest among the shard, its ancestors and its descendants.
    FamilyIncarnation {
        shard: ShardId,
    },
    /// Like `Members`, but the answer is a pair with the shard's [`berth_shared::part::Part`].
    MembersAndPart {
        shard: ShardId,
    },
    Retired23,
    /// Answered with an `Option<bool>`: true if the node's replica lacks any of the events, and `None` if it cannot tell.
    LacksEvents(EventCheck),
    /// Answered with [`berth_shared::views::agenda_view::Answer`].
    Agenda(berth_shared::views::agenda_view::Ask),
    /// Return the stored form of the highest deployment that the node knows, or no bytes.
    Deployment,
    /// Take this committed deployment, in its stored form. Answered with nothing.
    Deployed(&'a [u8]),
    /// Answered with [`berth_node_cluster::planner::usage::Usage`].
    Usage,
    Retired29,
    Retired30,
    /// A request of the node's module `checks`, which compares replicas.
    Checks(&'a [u8]),
    Retired32,
    /// Forward a `DeliverToPart` to `node`. Answered with a [`berth_shared::protocol::relay::Outcome`].
    DeliverVia {
        node: NodeId,
        term: Term,
        delivery: Delivery,
    },
    /// Answered with the receiver's own greeting.
    Poll(crate::poll::Greeting),
    /// Answered with a list of shards, each with a [`crate::poll::Position`], for those that have an open replica on the node.
    Positions {
        shards: Vec<ShardId>,
    },
    /// A request of the node's module `penalties`, about commands that hang or crash a node.
    Penalties(&'a [u8]),
    /// A gateway's report about the receiver, which the sender passes on. Answered with nothing.
    Results(berth_shared::protocol::results::Results),
    Retired38,
    Retired39,
    /// Answered with a [`berth_shared::protocol::status::Status`], in its own encoding.
    Status(berth_shared::protocol::status::Parts),
}

/// The newest events of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventCheck {
    pub shard: ShardId,
    /// The last entry that the replica has applied.
    pub applied: LogId,
    /// Each as kind, id, version and time.
    pub events: Vec<(String, String, Version, u64)>,
}

/// How far a node's journal has come, counted in batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalProgress {
    /// Differs for each start of the node.
    pub start: u64,
    /// The count at that start.
    pub opened: u64,
    /// A count that is durable by now.
    pub reached: u64,
}

/// Bootstrap request; see [`berth_node_cluster::bootstrap`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    Status,
    /// Asks to accept this record. `force` replaces a record that was accepted but not joined.
    Propose {
        record: InitRecord,
        force: bool,
    },
}

/// Founding record of a cluster. Each member accepts it once and persists that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InitRecord {
    #[serde(with = "hex_ids::cluster")]
    #[schemars(with = "String")]
    pub cluster: ClusterId,
    /// Ascending by id.
    #[serde(with = "hex_ids::members")]
    #[schemars(with = "Vec<hex_ids::Row>")]
    pub members: Vec<Member>,
    pub shards: u16,
    pub replicas: u16,
}

impl InitRecord {
    /// True if `node` is a member.
    pub fn names(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| member.node == node)
    }
}

/// Encodes a [`NodeRequest::Raft`] together with its message, so that entries are copied only once.
pub fn encode_raft<T: Serialize>(
    to: ReplicaId,
    shard: ShardId,
    message: &T,
) -> Result<Bytes, berth_shared::protocol::peer::EncodeError> {
    let message_bytes = postcard::serialized_size(message)?;
    // The variant's number, its fields, and the length prefix of the message.
    let head = (0_u32, to, shard, message_bytes as u64);
    berth_shared::protocol::peer::encode_with_capacity(&(head, message), 32 + message_bytes)
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::peer::{self, Role};
    use berth_shared::protocol::status::{self, Parts};

    use super::*;

    #[test]
    fn the_collector_spells_the_request_for_the_status() {
        let request = status::request(Role::Node, Parts::HEALTH).unwrap();
        assert_eq!(peer::decode(&request), Ok(NodeRequest::Status(Parts::HEALTH)));
    }

    #[test]
    fn a_message_encoded_in_place_is_the_same_as_one_encoded_before() {
        for message in [vec![], vec!["a"], vec!["some text"; 1000]] {
            let bytes = postcard::to_vec(&message).unwrap();
            let (to, shard) = (ReplicaId(u64::MAX - 3), ShardId(40_000));
            let whole = peer::encode(&NodeRequest::Raft { to, shard, message: &bytes }).unwrap();
            assert_eq!(encode_raft(to, shard, &message).unwrap(), whole);
        }
    }
}
