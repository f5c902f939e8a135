//! Two clusters get the same random requests of several users, one singly and one in batches. They must answer alike, and end with
//! the same entities.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::seam::random::{Random, SeededRandom};
use berth_testkit::http::Answer;
use serde_json::{Value, json};

use super::{Caller, TestCluster, key, kinds, with_callers};

/// The last one is anonymous.
const CALLERS: [&str; 8] = ["alice", "alice", "bob", "eve", "moderator", "server", "reader", ""];
const KINDS: [&str; 4] = ["room", "board", "profile", "account"];
const ENTITIES: [&str; 8] =
    ["room/a", "room/a", "room/b", "board/a", "profile/alice", "profile/bob", "account/a", "room/%2E%2E"];
/// The response headers that do not depend on chance.
const HEADERS: [&str; 6] =
    ["etag", "content-type", "cache-control", "idempotency-replayed", "preference-applied", "www-authenticate"];

/// A request, and the entity whose order it keeps.
struct Item {
    request: Value,
    entity: Option<&'static str>,
}

fn pick<T: Copy>(random: &SeededRandom, choices: &[T]) -> T {
    choices[random.next_u64() as usize % choices.len()]
}

fn read(random: &SeededRandom) -> Item {
    let parameters = pick(random, &["", "", "", "?version=2", "?consistency=strict", "?colour=red"]);
    let path = format!("/v1/entities/{}{parameters}", pick(random, &ENTITIES));
    let headers =
        pick(random, &[None, None, Some("if-none-match"), Some("if-match")]).map(|name| json!({ name: "\"1\"" }));
    Item { request: json!({ "method": "GET", "path": path, "headers": headers }), entity: None }
}

fn command(random: &SeededRandom) -> Item {
    let entity = pick(random, &ENTITIES);
    let names: &[&str] = match entity {
        "account/a" => &["open", "deposit", "withdraw", "withdraw"],
        _ => &["open", "open", "invite", "say", "say", "say", "leave", "set-code", "dance"],
    };
    let name = pick(random, names);
    let body = match name {
        "invite" => json!({ "users": [pick(random, &["key:bob", "key:eve"])] }),
        "say" => json!({ "text": pick(random, &["hello", "bye"]) }),
        "set-code" => json!({ "code": 7 }),
        "deposit" | "withdraw" => json!({ "amountCents": 5 }),
        _ => Value::Null,
    };
    let headers = match random.next_u64() % 10 {
        0..4 => json!({ "idempotency-key": format!("{name}-{}", random.next_u64() % 2) }),
        4 => json!({ "if-match": "\"1\"" }),
        5 => json!({ "prefer": "return=minimal" }),
        _ => json!({}),
    };

    let (method, path, body, entity) = match random.next_u64() % 16 {
        0 => ("DELETE", format!("{entity}{}", pick(random, &["", "", "?erase=true"])), Value::Null, Some(entity)),
        1 => ("POST", "room?command=open".to_owned(), Value::Null, None),
        _ => ("POST", format!("{entity}/{name}"), body, Some(entity)),
    };
    // Creations run concurrently, so they must not share a key.
    let headers = if entity.is_some() { headers } else { json!({}) };
    let request = json!({ "method": method, "path": format!("/v1/entities/{path}"), "headers": headers, "body": body });
    Item { request, entity: entity.filter(|entity| !entity.contains('%')) }
}

async fn send_singly(caller: Caller<'_>, request: &Value) -> Answer {
    let headers = request["headers"].as_object().into_iter().flatten();
    let headers: Vec<(&str, &str)> = headers.map(|(name, value)| (name.as_str(), value.as_str().unwrap())).collect();
    let line = format!("{} {}", request["method"].as_str().unwrap(), request["path"].as_str().unwrap());
    let body = if request["body"].is_null() { String::new() } else { request["body"].to_string() };
    caller.send(&line, &headers, &body).await
}

/// A single response in the form that it would have in a batch.
fn as_item(answer: &Answer) -> Value {
    let headers: BTreeMap<&str, &str> =
        answer.headers.keys().map(|name| (name.as_str(), answer.header(name.as_str()))).collect();
    json!({ "status": answer.status, "headers": headers, "body": (!answer.body.is_empty()).then(|| answer.json()) })
}

/// Leaves out trace ids, generated keys and generated ids.
fn comparable(response: &Value) -> Value {
    let mut body = response["body"].clone();
    if let Some(location) = response["headers"]["location"].as_str() {
        assert_eq!(location, format!("/v1/entities/room/{}", body["id"].take().as_str().unwrap()));
    }
    if let Some(members) = body.as_object_mut() {
        members.remove("traceId");
    }
    let has_key = response["headers"]["idempotency-key"].is_string();
    json!([response["status"], HEADERS.map(|name| &response["headers"][name]), has_key, body])
}

/// True if the kind or one of its rules has decided the command.
fn is_stored(answer: &Answer) -> bool {
    let is_of_rule = matches!(answer.status, 401 | 403) && !answer.header("berth-session").is_empty();
    answer.status < 300 || is_of_rule || answer.code() == "rejected"
}

async fn entities(cluster: &TestCluster) -> Vec<String> {
    let (mut all, admin) = (Vec::new(), Caller(cluster, "admin"));
    for kind in KINDS {
        for entity in admin.get(&format!("{kind}?include=state&limit=1000")).await["entities"].as_array().unwrap() {
            let chosen_id = entity["id"].as_str().filter(|id| id.len() < 32);
            all.push(json!([kind, chosen_id, entity["version"], entity["state"]]).to_string());
        }
    }
    for entity in ENTITIES {
        let history = admin.send(&format!("GET {entity}/events?limit=1000"), &[], "").await.json();
        let events = history["events"].as_array().into_iter().flatten();
        all.extend(
            events.map(|it| json!([entity, it["version"], it["type"], it["principal"], it["data"]]).to_string()),
        );
    }
    all.sort();
    all
}

/// Returns the statuses that have occurred.
async fn compare(seed: u64) -> BTreeSet<u64> {
    let start =
        || with_callers(TestCluster::nodes(1).seed(seed).kinds(kinds::all()), [key("reader", &["read"])]).start();
    let (mut single, mut batched) = (start().await, start().await);
    let (random, mut statuses) = (SeededRandom::new(seed), BTreeSet::new());

    for round in 0..60 {
        let (name, are_reads) = (pick(&random, &CALLERS), round % 3 == 2);
        let make = if are_reads { read } else { command };
        let items: Vec<Item> = (0..=random.next_u64() % 12).map(|_| make(&random)).collect();
        let body = json!({ "requests": items.iter().map(|item| &item.request).collect::<Vec<_>>() });
        let answer =
            Caller(&batched, name).run(if are_reads { "/v1/batch/reads" } else { "/v1/batch/commands" }, body).await;
        let responses = answer["responses"].as_array().unwrap();
        assert_eq!(responses.len(), items.len());

        let mut held: BTreeSet<&str> = BTreeSet::new();
        for (Item { request, entity }, response) in items.iter().zip(responses) {
            let context = format!("seed {seed}, round {round}, {name:?} sends {request}");
            statuses.extend(response["status"].as_u64());
            if entity.is_some_and(|entity| held.contains(entity)) {
                assert_eq!(response["status"], 424, "{context}");
                continue;
            }

            let answer = send_singly(Caller(&single, name), request).await;
            assert_eq!(comparable(response), comparable(&as_item(&answer)), "{context}");
            held.extend(entity.filter(|_| !is_stored(&answer)));
        }
    }

    assert_eq!(entities(&batched).await, entities(&single).await, "seed {seed}");
    single.shutdown().await;
    batched.shutdown().await;
    statuses
}

#[tokio::test(start_paused = true)]
async fn batches_answer_like_single_requests() {
    let mut statuses = BTreeSet::new();
    for seed in 0..berth_testkit::scaled(3) {
        statuses.extend(Box::pin(compare(seed)).await);
    }
    let expected = BTreeSet::from([200, 201, 400, 401, 403, 404, 412, 422, 424]);
    assert!(statuses.is_superset(&expected), "the requests are too tame: {statuses:?}");
}
