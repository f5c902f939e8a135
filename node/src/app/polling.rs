//! Wires up the poll between nodes, and the task that acts on what it reveals about this node's disk.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use super::context::NodeContext;
use super::node::Node;
use crate::health::advice::Advice;
use crate::health::journal_marks::{Marks, OwnJournal};
use crate::health::poll::Poll;
use crate::repair::confirming::{self, Confirming};
use crate::repair::history::History;

/// Must be called before the node serves or opens a replica, because it closes the gate of the groups.
pub(super) async fn prepare(node: &Node, context: &NodeContext) -> Arc<Poll> {
    let (standing, seams, disk) = (&context.standing, &node.seams, Arc::downgrade(&node.disk));
    let (gate, is_replaced) = (standing.groups.gate(), context.repairs.forgotten_below == History::ALL_SHARDS);
    let start = seams.random.next_u64();
    let own = OwnJournal::new(context.journal.clone(), start, is_replaced, &standing.identity, gate.clone());

    let (table, advice) = (context.links.shard_table.clone(), Advice::new(&context.links.peers, seams));
    standing.notices.add_source(move || confirming::finding(&table, &gate, &advice));
    let (conditions, plans) = (standing.conditions.clone(), context.links.plans.clone());
    standing.notices.add_source(move || {
        let address_of =
            |node| Some(plans.newest()?.members().iter().find(|member| member.node == node)?.address.clone());
        conditions.findings(address_of)
    });

    let read_from = disk.clone();
    let marks = seams.spawner.blocking(move || Marks::read(&read_from)).await;
    Arc::new(Poll {
        links: context.links.clone(),
        own,
        marks: Mutex::new(marks),
        met: Mutex::default(),
        conditions: standing.conditions.clone(),
        older_copies: standing.older_copies.clone(),
        is_running: AtomicBool::new(false),
        disk,
        seams: seams.clone(),
    })
}

/// Starts both tasks. They need no plan, because the system shard waits for them too.
pub(super) fn start(node: &Node, context: &NodeContext, poll: Arc<Poll>) {
    let confirming = Confirming {
        standing: context.standing.clone(),
        poll: poll.clone(),
        replicas: context.replicas.clone(),
        journal: context.journal.clone(),
        identity: context.stored_identity.clone(),
        seams: node.seams.clone(),
    };
    node.while_running(poll.run());
    node.while_running(confirming.run());
}
