//! Lets the nodes take turns at rewriting their stores. An erasure reaches all replicas of a shard at once, and their rewrites would
//! otherwise slow down a majority, and take the room of a shared disk twice.
//!
//! A node draws a ticket above all that it knows, as in Lamport's bakery, and gossips it. It goes ahead when no live node has a lower
//! one. Nothing depends on the order for safety, so it does not matter that slow gossip can let two nodes go at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use tokio::sync::watch;

use crate::cluster::membership::Members;
use crate::store::RewriteTurns;

/// Time within which the other nodes hear of a ticket.
const HEARD_AFTER: TimeLimit = TimeLimit::from_secs(5).plus_trips(4);
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// A large cluster has more rewrites than fit into a day, and erased data must be gone by then.
const WAIT_MAX: Duration = Duration::from_hours(6);

/// The ticket that this node gossips; 0 while it neither rewrites nor waits.
pub(crate) type Ticket = Arc<AtomicU64>;

/// Gives the ticket back when it is dropped.
struct Turn(Ticket);

pub(crate) fn turns(
    node: NodeId,
    ticket: Ticket,
    members: watch::Receiver<Arc<Members>>,
    seams: Seams,
) -> RewriteTurns {
    Arc::new(move || {
        let (ticket, members, seams) = (ticket.clone(), members.clone(), seams.clone());
        Box::pin(async move { Box::new(wait_for_turn(node, ticket, &members, &seams).await) as Box<dyn Send> })
    })
}

async fn wait_for_turn(node: NodeId, ticket: Ticket, members: &watch::Receiver<Arc<Members>>, seams: &Seams) -> Turn {
    let others = || tickets_of_others(node, &members.borrow());
    let number = others().iter().map(|(number, _)| *number).max().unwrap_or(0).saturating_add(1);
    ticket.store(number, Ordering::Relaxed);
    let turn = Turn(ticket);

    // Nodes that have drawn the same number at the same time must hear of each other, so that their ids decide.
    let deadline = seams.clock.now() + WAIT_MAX;
    seams.spawner.sleep(seams.time(HEARD_AFTER)).await;
    while others().iter().any(|other| *other < (number, node)) && seams.clock.now() < deadline {
        seams.spawner.sleep(LOOK_INTERVAL).await;
    }
    turn
}

fn tickets_of_others(node: NodeId, members: &Members) -> Vec<(u64, NodeId)> {
    let others = members.iter().filter(|member| member.node != node && member.suspected.is_none());
    others.map(|member| (member.facts.rewrite_ticket, member.node)).filter(|(number, _)| *number > 0).collect()
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}
