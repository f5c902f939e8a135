//! Conditions on times, on the paused cluster of the feed's tests.

use std::time::Duration;

use berth_node::entity::Timestamp;
use serde_json::{Value, json};

use super::cluster::Cluster;

async fn set(cluster: &Cluster, id: &str, time: &str) {
    let (path, body) = (format!("/v1/entities/reminder/{id}/set"), json!({ "dueAt": time }).to_string());
    assert_eq!(cluster.send("admin", "POST", &path, &body).await.status, 200);
}

async fn ids(cluster: &Cluster, condition: &str) -> Value {
    let page = cluster.send("admin", "GET", &format!("/v1/entities/reminder?where=dueAt:{condition}"), "").await.json();
    let ids = page["entities"].as_array().map(|entities| entities.iter().map(|entity| entity["id"].clone()).collect());
    ids.unwrap_or_else(|| page["code"].clone())
}

#[tokio::test(start_paused = true)]
async fn conditions_on_timestamps_compare_times() {
    let cluster = Cluster::start(21, &[]).await;
    for (id, time) in [("noon", "2091-01-31T12:00:00Z"), ("one", "2091-01-31T15:00:00+02:00")] {
        set(&cluster, id, time).await;
    }
    for (condition, expected) in [
        ("eq:2091-01-31T12:00:00Z", json!(["noon"])),
        ("ne:2091-01-31T07:00:00-05:00", json!(["one"])),
        ("ge:2091-01-31T12:00:00.000Z", json!(["noon", "one"])),
        ("ge:2091-01-31T12:00:00.0000001Z", json!(["one"])),
        ("lt:2091-01-31T12:00:00Z", json!([])),
        ("gt:2091-01-31T14:30:00%2B02:00", json!(["one"])),
        ("le:9999-12-31T23:59:59Z", json!(["noon", "one"])),
        ("prefix:2091-01-31T13", json!(["one"])),
        ("ne:null", json!(["noon", "one"])),
        ("lt:tomorrow", json!("invalid-request")),
    ] {
        assert_eq!(ids(&cluster, condition).await, expected, "{condition}");
    }
}

/// The manual warns of the first form, and recommends the others.
#[tokio::test(start_paused = true)]
async fn paging_while_updating_ends_with_a_bound() {
    let (cluster, mut years) = (Cluster::start(26, &[]).await, 2100..);
    for id in ["a", "b", "c"] {
        set(&cluster, id, "2091-01-31T12:00:00Z").await;
    }
    for (query, expected) in [("order=@updated", 9), ("where=@updated:le:NOW", 3), ("order=-@updated", 3)] {
        cluster.sleep(Duration::from_secs(1)).await;
        let query = query.replace("NOW", &Timestamp::from_micros(cluster.seams.clock.wall_micros()).to_string());
        let (mut cursor, mut updated) = (Some(String::new()), 0);
        while let Some(after) = cursor.filter(|_| updated < 9) {
            let page = cluster.send("admin", "GET", &format!("/v1/entities/reminder?{query}&limit=1{after}"), "").await;
            for (entity, year) in page.json()["entities"].as_array().unwrap().iter().zip(&mut years) {
                cluster.sleep(Duration::from_millis(10)).await;
                set(&cluster, entity["id"].as_str().unwrap(), &format!("{year}-01-31T12:00:00Z")).await;
                updated += 1;
            }
            cursor = page.json()["next"].as_str().map(|next| format!("&cursor={next}"));
        }
        assert_eq!(updated, expected, "{query}");
    }
}
