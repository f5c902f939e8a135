//! An id that is used again shows end users and stream tokens nothing of its earlier entities.

use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::rollbacks::{KEY, Shop, order};

const OPEN: &str = "access: [allow.read('anyone'), allow.run(['put'], 'anyone')], shownEvents: ['put'], shownPast: true,
    decide: { put: (_, data) => ({ events: Array(data.times ?? 1).fill({ type: 'put', data: { n: data.n } }), reply: data.n }) }";
const HIDDEN: &str = "berth-hidden";
const DELETED: &str = "berth-deleted";
const STREAM: (&str, &str) = ("accept", "text/event-stream");

/// The order `a` has the number 1.
async fn shop() -> Shop {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(order("", OPEN)).await;
    put(&shop, 1, 1).await;
    shop
}

async fn put(shop: &Shop, number: u64, times: u64) {
    assert_eq!(shop.run("order/a/put", json!({ "n": number, "times": times })).await.status, 200);
}

async fn delete(shop: &Shop) {
    assert_eq!(shop.status("DELETE", "order/a", &[]).await, 204);
}

async fn undelete(shop: &Shop) {
    let request = json!({ "entity": "order/a", "confirm": true });
    assert_eq!(shop.admin("POST", "/v1/undelete", &request).await.status, 200);
    shop.0.until("the order is back", async || shop.status("GET", "order/a", &[]).await == 200).await;
}

/// A parameter with a new stream token.
async fn token(shop: &Shop) -> String {
    let made = shop.0.ask("POST", "/v1/entities/order/a/events", &[], "").await.json();
    format!("access_token={}", made["accessToken"].as_str().unwrap())
}

/// The number in an event or a summary, or else its type.
fn content(event: &Value) -> Value {
    let data = event["data"].get("profile").unwrap_or(&event["data"]);
    data.get("n").unwrap_or(&event["type"]).clone()
}

/// The contents of a page, or the status of its refusal.
async fn history(shop: &Shop, parameters: &str, headers: &[(&str, &str)]) -> Value {
    let answer = shop.0.ask("GET", &format!("/v1/entities/order/a/events?{parameters}"), headers, "").await;
    answer.json()["events"].as_array().map_or(answer.status.into(), |events| events.iter().map(content).collect())
}

/// The contents of the events that a stream brings within a second.
async fn streamed(shop: &Shop, body: &mut Incoming) -> Value {
    let mut text = String::new();
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            text += &String::from_utf8_lossy(&frame.into_data().unwrap());
        }
    };
    shop.0.seams.spawner.timeout(Duration::from_secs(1), reading).await;
    let events = text.lines().filter_map(|line| serde_json::from_str(line.strip_prefix("data:")?).ok());
    events.map(|event| content(&event)).collect()
}

#[tokio::test(start_paused = true)]
async fn users_see_nothing_before_a_deletion() {
    let shop = shop().await;
    let first_state = async |headers| shop.status("GET", "order/a?version=1", headers).await;
    delete(&shop).await;
    assert_eq!((history(&shop, "", &[KEY]).await, first_state(&[KEY]).await), (json!([HIDDEN, DELETED]), 410));

    undelete(&shop).await;
    assert_eq!((history(&shop, "limit=1", &[KEY]).await, first_state(&[KEY]).await), (json!([1]), 200));

    delete(&shop).await;
    put(&shop, 2, 1).await;
    assert_eq!(history(&shop, "", &[KEY]).await, json!([HIDDEN, DELETED, "berth-summary", DELETED, 2]));
    assert_eq!((history(&shop, "limit=1", &[KEY]).await, first_state(&[KEY]).await), (json!([HIDDEN]), 404));
    assert_eq!(shop.status("GET", "order/a?version=5", &[KEY]).await, 200);
    assert_eq!((history(&shop, "limit=1", &[]).await, first_state(&[]).await), (json!([1]), 200), "a server sees all");
}

#[tokio::test(start_paused = true)]
async fn a_distant_deletion_is_found() {
    // A search reads 1,024 events at once, so these put the tombstone on both sides of a boundary.
    for later in [2047, 2048, 2049] {
        let shop = shop().await;
        put(&shop, 1, 1).await;
        delete(&shop).await;
        for times in [1000, 1000, later - 2000] {
            put(&shop, 2, times).await;
        }
        for (after, expected) in [(2000, json!([2])), (3, json!([2])), (1, json!([HIDDEN])), (0, json!([HIDDEN]))] {
            assert_eq!(history(&shop, &format!("limit=1&after={after}"), &[KEY]).await, expected, "{later}, {after}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_gets_nothing_of_a_predecessor() {
    let shop = shop().await;
    let retry = async |headers: &[(&str, &str)]| {
        let headers = [headers, &[("idempotency-key", "first")]].concat();
        let answer = shop.0.ask("POST", "/v1/entities/order/a/put", &headers, r#"{"n":7}"#).await.json();
        json!([answer["version"], answer["reply"], answer["state"]["profile"]["n"]])
    };
    for _ in 0..2 {
        assert_eq!([retry(&[KEY]).await, retry(&[]).await], [json!([2, 7, 7]), json!([3, 7, 7])]);
    }
    delete(&shop).await;
    assert_eq!(retry(&[KEY]).await, json!([2, 7, null]));
    put(&shop, 2, 1).await;
    assert_eq!([retry(&[KEY]).await, retry(&[]).await], [json!([2, null, null]), json!([3, 7, 7])]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_token_reads_one_entity() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(order("", OPEN)).await;
    let early = token(&shop).await;
    put(&shop, 1, 1).await;
    let first = token(&shop).await;
    delete(&shop).await;
    undelete(&shop).await;
    delete(&shop).await;
    let between = token(&shop).await;
    for token in [&early, &first] {
        assert_eq!(history(&shop, token, &[]).await, json!([1, DELETED, 1, DELETED]));
    }
    assert_eq!(history(&shop, &between, &[]).await, json!([HIDDEN, DELETED, HIDDEN, DELETED]));

    put(&shop, 2, 1).await;
    for token in [&early, &first, &format!("after=4&{first}")] {
        assert_eq!(history(&shop, token, &[]).await, 401);
    }
    for token in [&between, &token(&shop).await] {
        assert_eq!(history(&shop, token, &[]).await, json!([HIDDEN, DELETED, HIDDEN, DELETED, 2]));
    }

    assert_eq!(shop.status("DELETE", "order/a?erase=true", &[]).await, 204);
    put(&shop, 3, 1).await;
    assert_eq!(history(&shop, &between, &[]).await, 401);
}

#[tokio::test(start_paused = true)]
async fn open_streams_keep_to_their_entities() {
    let shop = shop().await;
    let open = async |parameters: &str, headers: &[(&str, &str)]| {
        let mut connection = shop.0.gateway().await;
        let path = format!("/v1/entities/order/a/events?{parameters}");
        let body = connection.begin("GET", &path, headers, "").await.unwrap().into_body();
        (connection, body)
    };
    let (_connection, mut old) = open(&token(&shop).await, &[STREAM]).await;
    delete(&shop).await;
    assert_eq!(streamed(&shop, &mut old).await, json!([1, DELETED]));

    put(&shop, 2, 1).await;
    assert_eq!(streamed(&shop, &mut old).await, json!([]));
    for (_connection, mut new) in [open(&token(&shop).await, &[STREAM]).await, open("", &[STREAM, KEY]).await] {
        assert_eq!(streamed(&shop, &mut new).await, json!([HIDDEN, DELETED, 2]));
    }
}
