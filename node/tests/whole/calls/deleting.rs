//! Calls of entities that are deleted or erased.

use super::*;

#[tokio::test(start_paused = true)]
async fn results_never_reach_a_successor() {
    let shop = Shop::start(1, |_| {}).await;
    shop.is_broken.store(true, Ordering::Relaxed);
    shop.call("parked", json!({})).await;
    shop.call("pending", json!({ "path": "/flaky" })).await;
    shop.pass(1).await;
    for id in ["parked", "pending"] {
        shop.delete(&format!("{id}?force=true")).await;
        shop.run(id, "touch", json!({})).await;
    }
    shop.is_broken.store(false, Ordering::Relaxed);
    shop.call("pending", json!({ "path": "/status/404" })).await;
    shop.pass(20).await;
    assert_eq!((shop.results("parked").await, shop.results("pending").await), (vec![], vec!["404".to_owned()]));
    assert_eq!(shop.provider.counts(), (6, 3), "the deleted entity's call has finished");
    assert_eq!(shop.metric(&["berth_node_orphaned_call_results_total"]), 2);
}

#[tokio::test(start_paused = true)]
async fn erasure_cancels_calls() {
    let shop = Shop::start(1, |config| pay(config).concurrency = 1).await;
    shop.call("a", json!({ "path": "/slow/5", "times": 3 })).await;
    shop.pass(1).await;
    shop.delete("a?erase=true").await;
    shop.call("a", json!({ "path": "/status/404" })).await;
    shop.pass(20).await;
    assert_eq!((shop.results("a").await, shop.provider.counts()), (vec!["404".to_owned()], (2, 2)));
    assert_eq!(shop.endpoint("pay").await["pending"], 0);
}

#[tokio::test(start_paused = true)]
async fn dropped_results_name_their_entities() {
    let shop = Shop::start(1, |_| {}).await;
    shop.call("answered", json!({})).await;
    shop.pass(1).await;
    shop.is_broken.store(true, Ordering::Relaxed);
    for id in ["parked-deleted", "parked-erased", "parked-discarded"] {
        shop.call(id, json!({})).await;
    }
    for id in ["pending-deleted", "pending-erased"] {
        shop.call(id, json!({ "path": "/slow/5" })).await;
    }
    shop.pass(1).await;

    for id in [
        "answered",
        "parked-deleted?force=true",
        "parked-erased?erase=true",
        "pending-deleted?force=true",
        "pending-erased?erase=true",
    ] {
        shop.delete(id).await;
    }
    shop.pass(20).await;
    assert_eq!(shop.admin("DELETE", "/v1/agenda/parked/order:ended").await.json()["dropped"], 1);
    shop.pass(10).await;

    let cluster = shop.admin("GET", "/v1/cluster").await.json();
    let finding = cluster["findings"].as_array().unwrap().iter().find(|finding| finding["code"] == "results-dropped");
    let text = finding.unwrap()["text"].as_str().unwrap();
    for id in ["parked-deleted", "parked-erased", "parked-discarded", "pending-deleted", "pending-erased"] {
        assert!(text.contains(&format!("order/{id}")), "{text}");
    }
    assert!(!text.contains("order/answered"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn deletions_wait_for_calls() {
    let shop = Shop::start(1, |_| {}).await;
    shop.call("a", json!({ "path": "/slow/5" })).await;
    let by_client = shop.cluster.ask("DELETE", "/v1/entities/order/a", &[], "").await;
    for refused in [by_client, shop.send("a", "leave", json!({})).await] {
        assert!(refused.status == 422 && refused.text().contains("not-deletable"), "{refused:?}");
    }
    shop.pass(6).await;
    shop.run("a", "leave", json!({})).await;
}
