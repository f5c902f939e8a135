//! Kinds in Rust and their client, with types from end to end, on a cluster in the test's process.

use std::collections::HashMap;
use std::convert::Infallible;

use berth_local::Cluster;
use berth_node::entity::kinds::counter::{self, Counter};
use berth_node::entity::{Context, Decision, Entity, Registry};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Counts the items of an order in a hash map, and runs a relative for each.
struct Shop;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Order {
    Place { items: Vec<String> },
}

impl Entity for Shop {
    const KIND: &'static str = "shop";
    type State = u32;
    type Command = Order;
    type Event = counter::Event;
    /// The pieces of each item that have been sold so far.
    type Reply = HashMap<String, i64>;
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &u32,
        Order::Place { items }: &Order,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, Self::Reply>, Infallible> {
        let mut counts = HashMap::<&str, i64>::new();
        items.iter().for_each(|item| *counts.entry(item).or_default() += 1);

        let sell = |(item, by): (&str, i64)| {
            (
                item.to_owned(),
                context.run_on::<Sold>(format!("{}/{item}", context.root()), counter::Command::Add { by }),
            )
        };
        Ok(Decision::event(counter::Event::Added { by: 1 }).reply(counts.into_iter().map(sell).collect()))
    }

    fn evolve(orders: &mut u32, _: &Self::Event) {
        *orders += 1;
    }
}

struct Sold;

impl Entity for Sold {
    const KIND: &'static str = "shop.sold";
    type State = counter::State;
    type Command = counter::Command;
    type Event = counter::Event;
    type Reply = i64;
    type Rejection = counter::Refusal;

    fn decide(
        &self,
        state: &Self::State,
        command: &Self::Command,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, i64>, Self::Rejection> {
        Counter.decide(state, command, context)
    }

    fn evolve(state: &mut Self::State, event: &Self::Event) {
        Counter::evolve(state, event);
    }
}

#[tokio::test]
async fn relatives_run_from_a_hash_map() {
    let cluster = Cluster::start(Registry::new().add(Shop).unwrap().add(Sold).unwrap()).await.unwrap();
    let client = cluster.client();
    // Enough items that the command moves to a job while their entities are not loaded yet.
    let items: Vec<String> = (0..20).chain([0]).map(|number| format!("item-{number}")).collect();

    for orders in 1..=10 {
        let outcome = client.of::<Shop>("s").send(Order::Place { items: items.clone() }).await.unwrap();
        let (sold, pieces) = (outcome.reply().unwrap(), i64::from(orders));
        assert_eq!((outcome.state().unwrap(), sold.len()), (orders, 20));
        assert_eq!((sold["item-0"], sold["item-19"]), (2 * pieces, pieces));
    }

    let first = client.of::<Sold>("s/item-0");
    assert_eq!(first.get().await.unwrap().state().unwrap().value, 20);
    assert_eq!(first.follow(0).next().await.unwrap().of::<Sold>().unwrap(), Some(counter::Event::Added { by: 2 }));
}
