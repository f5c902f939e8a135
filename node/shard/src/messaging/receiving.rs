//! The receiving end of a delivery: passes its messages to the executor, and reports how far the shard has come.

use berth_node_storage::record::{Delivery, Received};
use futures_util::future::join_all;

use crate::messaging::relay::Arrived;
use crate::table::Replica;

/// Gives messages from another shard to the entities of `hosted`. `None` if this node does not own it.
pub async fn receive(hosted: &Replica, delivery: Delivery) -> Option<Arrived> {
    let Delivery { from, mut after, messages, .. } = delivery;
    let term = hosted.group.term().filter(|term| hosted.group.holds_lease(*term))?;
    let mut under_way = Vec::with_capacity(messages.len());
    for (number, row) in messages {
        let received = Received { from, previous: after, number };
        let Some(done) = hosted.internal.message(received, &row) else { break };
        under_way.push(done);
        after = number;
    }
    // An answer that never comes is one of an owner that was deposed.
    join_all(under_way).await;
    let arrived = {
        let machine = hosted.shard.machine();
        Arrived { last: machine.agenda.received(from), time_micros: machine.head().shard_time_micros }
    };
    (hosted.group.term() == Some(term)).then_some(arrived)
}
