//! A new default changes states without an event, and reaches their watches all the same.

use std::time::Duration;

use berth_testkit::GATEWAY;
use berth_testkit::socket::Socket;
use serde_json::{Value, json};

use crate::rollbacks::{Shop, order};

const INDEX: &str = "indexes: [{ on: ['profile.n'] }]";

/// Watches an order, of which the client has the first version, and a query that has it.
async fn open(shop: &Shop, features: &[&str]) -> Socket {
    let (mut socket, _) = Socket::open(&shop.0.seams, GATEWAY, None).await;
    socket.send(json!({ "use": features })).await;
    socket.send(json!({ "id": 1, "watch": { "kind": "order", "id": "a", "version": 1 } })).await;
    socket.send(json!({ "id": 2, "watch": { "path": "/v1/entities/order?order=profile.n&include=state" } })).await;
    socket
}

/// How often the default comes within the next seconds.
async fn defaults(socket: &mut Socket) -> usize {
    Value::from(socket.within(Duration::from_secs(5)).await).to_string().matches(r#""size":7"#).count()
}

#[tokio::test(start_paused = true)]
async fn open_and_resumed_watches_get_a_new_default() {
    for features in [&[][..], &["frames"]] {
        let shop = Shop::start(|_| {}).await;
        shop.deploy(order("", INDEX)).await;
        shop.put("a", json!({ "n": 1 })).await;
        let mut running = open(&shop, features).await;
        assert_eq!(defaults(&mut running).await, 0);

        shop.deploy(order(
            "size: t.integer({ default: 7 })",
            &format!("{INDEX}, initial: {{ profile: {{ n: 0, size: 7 }} }}"),
        ))
        .await;
        assert_eq!(defaults(&mut running).await, 2, "running, with {features:?}");
        assert_eq!(defaults(&mut open(&shop, features).await).await, 2, "resumed, with {features:?}");
    }
}
