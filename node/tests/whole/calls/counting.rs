//! The metrics from which alerts learn that one command or one kind's calls keep failing.

use super::*;

#[tokio::test(start_paused = true)]
async fn failures_of_rust_kinds_are_counted_by_command() {
    const FAILURES: &str = "berth_node_command_failures_total";
    let shop = Shop::start(1, |_| {}).await;
    shop.call("a", json!({})).await;
    shop.pass(1).await;
    assert_eq!((shop.results("a").await.len(), shop.metric(&[FAILURES])), (1, 0));

    // A panic in a message, and one in a client's command.
    shop.is_broken.store(true, Ordering::Relaxed);
    shop.call("b", json!({})).await;
    assert_eq!(shop.send("c", "crash", json!({})).await.status, 500);
    shop.pass(1).await;
    assert!(shop.metric(&[FAILURES, r#"kind="order""#, r#"command="ended""#]) >= 1);
    assert_eq!(shop.metric(&[FAILURES, r#"kind="order""#, r#"command="crash""#]), 1);
}

#[tokio::test(start_paused = true)]
async fn outcomes_of_calls_are_counted_by_kind() {
    let shop = Shop::start(1, |_| {}).await;
    shop.call("a", json!({})).await;
    shop.call("b", json!({ "to": "dead", "seconds": 5 })).await;
    shop.call("c", json!({ "path": "/status/403" })).await;
    shop.call("d", json!({ "path": "/status/500", "once": true })).await;
    shop.pass(10).await;

    let count = |endpoint: &str, outcome: &str| {
        let labels = [format!(r#"endpoint="{endpoint}""#), format!(r#"outcome="{outcome}""#)];
        shop.metric(&["berth_node_call_outcomes_total", r#"kind="order""#, &labels[0], &labels[1]])
    };
    assert_eq!([count("pay", "succeeded"), count("pay", "failed"), count("dead", "failed")], [1, 2, 1]);
}
