//! Bugs in deliveries that the simulation must catch. Each function does nothing unless its bug is [planted].

use berth_node_storage::record::Delivery;
use berth_shared::ids::ShardId;
use berth_shared::planted::{self, Bug};
use bytes::Bytes;

use super::{Arrived, OutboxRelay};
use crate::messaging::agenda::read_sent;

pub(super) fn swap_messages(delivery: &mut Delivery) {
    if let (true, [(_, first), .., (_, last)]) = (planted::is(Bug::SwapMessages), &mut delivery.messages[..]) {
        std::mem::swap(first, last);
    }
}

pub(super) async fn give_up_delivery(answer: Option<Arrived>) {
    if planted::is(Bug::GiveUpDelivery) && answer.is_none() {
        std::future::pending::<()>().await;
    }
}

pub(super) async fn forget_sent_messages(relay: &OutboxRelay, to: ShardId, sent: &[(Bytes, Bytes)]) {
    let last = sent.last().filter(|_| planted::is(Bug::ForgetSentMessages));
    if let Some((_, last)) = last.and_then(|(key, _)| read_sent(key)) {
        relay.settle(vec![(to, Arrived { last, time_micros: 0 })]).await;
    }
}
