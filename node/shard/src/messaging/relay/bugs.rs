//! Bugs in deliveries that the simulation must catch. Each function does nothing unless its bug is [planted].

use berth_node_storage::record::Delivery;
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};

use super::delivering::Courier;
use super::outbox::Message;
use super::{Arrived, Receipt};

pub(super) fn swap_messages(delivery: &mut Delivery) {
    if let (true, [(_, first), .., (_, last)]) = (planted::is(Bug::SwapMessages), &mut delivery.messages[..]) {
        std::mem::swap(first, last);
    }
}

pub(super) async fn give_up_delivery(answer: Option<Receipt>) {
    if planted::is(Bug::GiveUpDelivery) && answer.is_none() {
        std::future::pending::<()>().await;
    }
}

pub(super) async fn forget_sent_messages(courier: &Courier<'_>, to: Part, sent: &[Message]) {
    if let Some(last) = sent.last().filter(|_| planted::is(Bug::ForgetSentMessages)) {
        courier.settle(vec![(to, Arrived { last: last.number, time_micros: 0 })]).await;
    }
}
