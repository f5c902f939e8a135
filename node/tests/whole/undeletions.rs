//! Undeletions beside live queries and releases.

use std::time::Duration;

use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::rollbacks::{KEY, Shop, order};

async fn delete_order(shop: &Shop) {
    assert_eq!(shop.0.ask("DELETE", "/v1/entities/order/a", &[], "").await.status, 204);
}

async fn undelete_order(shop: &Shop) {
    let answer = shop.admin("POST", "/v1/undelete", &json!({ "entity": "order/a", "confirm": true })).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let is_back = async || shop.0.get("/v1/entities/order/a").await.status == 200;
    shop.0.until("the order is back", is_back).await;
}

#[tokio::test(start_paused = true)]
async fn live_queries_show_the_children_that_return() {
    let shop = Shop::start(|_| {}).await.with_lines("indexes: [{ on: ['tags[]'] }]").await;
    let mut connection = shop.0.gateway().await;
    let path = "/v1/entities/order.line?where=tags%5B%5D:eq:x";
    let mut body = connection.begin("GET", path, &[("accept", "text/event-stream")], "").await.unwrap().into_body();
    let mut shows = async |count: usize| loop {
        let frame = shop.0.seams.spawner.timeout(Duration::from_secs(5), body.frame()).await;
        let data = frame.expect("a page follows").unwrap().unwrap().into_data().unwrap();
        let Some((_, page)) = std::str::from_utf8(&data).unwrap().split_once("data: ") else { continue };
        if serde_json::from_str::<Value>(page).unwrap()["entities"].as_array().is_some_and(|all| all.len() == count) {
            break;
        }
    };

    shows(1).await;
    for _ in 0..5 {
        delete_order(&shop).await;
        shows(0).await;
        undelete_order(&shop).await;
        shows(1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn late_migrations_get_newer_defaults() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(order("", "")).await;
    shop.put("a", json!({ "n": 7 })).await;
    delete_order(&shop).await;

    let migration = "stateVersion: 1, migrate: (old) => old";
    shop.deploy(order("", migration)).await;
    let with_rank = format!("initial: {{ profile: {{ n: 0, rank: 1 }} }}, {migration}");
    let release = order("rank: t.integer({ default: 1 })", &with_rank);
    shop.deploy(release).await;

    undelete_order(&shop).await;
    assert_eq!(shop.profile("a", &[KEY]).await, json!({ "n": 7, "rank": 1 }));
}
