//! Deliveries to a shard that is slow or away.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_node_entity::kinds::Counter;
use berth_node_entity::{Message, Registry};
use berth_node_shard::messaging::relay::{Arrived, MessageTransport, Receipt};
use berth_node_storage::record::Delivery;
use berth_shared::ids::{ShardId, Term};
use berth_shared::problem::Code;
use berth_shared::seam::Seams;
use futures_util::future::BoxFuture;

use crate::scripted::{Answered, Ask, Options, Stage};
use crate::timers::pass;

/// Terms of the receiving shard: its owner never answers, takes one message per delivery, or takes all.
const SILENT: Term = 1;
const SLOW: Term = 2;
const FAST: Term = 3;

#[derive(Debug)]
struct Receiver {
    term: AtomicU64,
    seams: Seams,
}

impl MessageTransport for Receiver {
    fn deliver(&self, delivery: Delivery) -> BoxFuture<'static, Option<Receipt>> {
        let taken = match self.term.load(Ordering::Relaxed) {
            SILENT => return Box::pin(std::future::pending()),
            SLOW => delivery.messages.first(),
            _ => delivery.messages.last(),
        };
        let (last, spawner) = (taken.map_or(delivery.after, |(number, _)| *number), self.seams.spawner);
        Box::pin(async move {
            spawner.sleep(Duration::from_millis(10)).await;
            Some(Receipt::Arrived(Arrived { last, time_micros: 0 }))
        })
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        (shard == ShardId(0)).then(|| self.term.load(Ordering::Relaxed))
    }
}

/// A shard in which each event of a counter sends 1,000 messages.
async fn stage(term: Term) -> (Stage, Arc<Receiver>) {
    let registry = Registry::built_in()
        .on::<Counter>(|_, _| vec![Message::new("account", "a", "open", serde_json::json!({})); 1000]);
    let stage = Stage::leading_with(Options { registry, ..Options::default() }).await;
    let receiver = Arc::new(Receiver { term: term.into(), seams: stage.seams.clone() });
    stage.run_background(receiver.clone());
    (stage, receiver)
}

#[tokio::test(start_paused = true)]
async fn a_slow_receiver_holds_up_clients_until_it_has_caught_up() {
    let (stage, receiver) = stage(SLOW).await;
    for _ in 0..11 {
        stage.run(Ask::add("a", "{}")).await;
    }
    pass(&stage, Duration::from_millis(200)).await;
    assert!(matches!(stage.run(Ask::add("a", "{}")).await, Answered::Refused { code: Code::Overloaded, .. }));
    receiver.term.store(FAST, Ordering::Relaxed);
    pass(&stage, Duration::from_millis(300)).await;
    assert!(matches!(stage.run(Ask::add("a", "{}")).await, Answered::Executed { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_ends_the_wait_for_the_old_one() {
    let (stage, receiver) = stage(SILENT).await;
    stage.run(Ask::add("a", "{}")).await;
    pass(&stage, Duration::from_secs(2)).await;
    let part = stage.shard.part();
    assert_eq!(stage.shard.machine().agenda.pending[&part].messages(), 1000);
    receiver.term.store(FAST, Ordering::Relaxed);
    pass(&stage, Duration::from_millis(300)).await;
    assert!(stage.shard.machine().agenda.pending.is_empty());
}
