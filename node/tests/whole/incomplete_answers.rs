//! An entity that an index cannot hold fails the queries that it might match, and only for callers who may read it.

use berth_testkit::http::Answer;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::rollbacks::{KEY, Shop, accepting};

const INDEXES: &str = "indexes: [{ on: ['members[]', '@updated'], with: ['topic'] }]";
const FAILING: &str = "stateVersion: 1, migrate: (old) => (old.topic === 'bad' ? old.no.such : old)";
/// The principal of [`KEY`].
const USER: &str = "key:ops";

fn release(more: &str) -> Value {
    let source = format!(
        r#"import {{ allow, kind, t }} from "berth";
        const room = t.object({{ members: t.array(t.string()), topic: t.string() }});
        kind({{ name: "room", state: room, initial: {{ members: [], topic: "" }}, commands: {{ put: room }}, events: {{ put: room }},
            decide: {{ put: (_, data) => ({{ events: [{{ type: "put", data }}] }}) }}, evolve: {{ put: (_, data) => data }},
            access: [allow.read({{ in: "members" }})], shownState: ["members", "topic"], {more} }});"#
    );
    json!({ "modules": { "room.js": source } })
}

async fn put(shop: &Shop, id: &str, topic: &str, member: &str, others: usize) {
    let members: Vec<_> = (0..others).map(|number| format!("key:{number}")).chain([member.to_owned()]).collect();
    let answer = shop.run(&format!("room/{id}/put"), json!({ "members": members, "topic": topic })).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Asks for the rooms of a member, once the index is built.
async fn ask(shop: &Shop, route: &str, member: &str, more: &str, headers: &[(&str, &str)]) -> Answer {
    let path = format!("/v1/{route}/room?where=members[]:eq:{member}{more}");
    shop.0.until("the index is built", async || shop.0.ask("GET", &path, headers, "").await.status != 503).await;
    shop.0.ask("GET", &path, headers, "").await
}

/// The statuses of that query, and of its totals.
async fn statuses(shop: &Shop, member: &str, more: &str, headers: &[(&str, &str)]) -> [u16; 2] {
    let page = ask(shop, "entities", member, more, headers).await;
    [page.status, ask(shop, "totals", member, more, headers).await.status]
}

#[tokio::test(start_paused = true)]
async fn an_oversized_entity_fails_only_the_queries_that_it_matches() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(release("")).await;
    put(&shop, "own", "tea", USER, 0).await;
    put(&shop, "large", "all", "key:bob", 300).await;
    shop.deploy(accepting(release(INDEXES), "room/indexes")).await;

    assert_eq!(statuses(&shop, "key:bob", "", &[]).await, [422; 2]);
    assert_eq!(statuses(&shop, "key:bob", "&where=topic:eq:tea", &[]).await, [200; 2]);
    assert_eq!(statuses(&shop, USER, "", &[]).await, [200; 2]);
    assert_eq!(statuses(&shop, USER, "", &[KEY]).await, [200; 2]);
    assert_eq!(ask(&shop, "entities", "key:bob", "&partial=true", &[]).await.json()["unreadable"], 1);

    let path = format!("/v1/entities/room?where=members[]:eq:{USER}");
    let mut connection = shop.0.gateway().await;
    let live = connection.begin("GET", &path, &[KEY, ("accept", "text/event-stream")], "").await.unwrap();
    put(&shop, "large", "all", USER, 300).await;
    let streamed = live.into_body().collect().await.unwrap().to_bytes();
    assert!(String::from_utf8_lossy(&streamed).contains(r#""code":"incomplete""#), "{streamed:?}");
    assert_eq!(ask(&shop, "entities", USER, "", &[KEY]).await.code(), "incomplete");

    put(&shop, "large", "all", USER, 255).await;
    assert_eq!(ask(&shop, "totals", USER, "", &[KEY]).await.json(), json!({ "groups": [{ "key": {}, "count": 2 }] }));
}

#[tokio::test(start_paused = true)]
async fn a_failed_migration_fails_no_query_of_another_user() {
    for (member, status) in [("key:bob", 200), (USER, 422)] {
        let shop = Shop::start(|_| {}).await;
        shop.deploy(release(INDEXES)).await;
        put(&shop, "own", "tea", USER, 0).await;
        put(&shop, "broken", "bad", member, 0).await;
        shop.deploy(accepting(release(&format!("{INDEXES}, {FAILING}")), "room")).await;

        assert_eq!(statuses(&shop, USER, "", &[KEY]).await, [status; 2], "{member}");
        // The server may read that entity, and nobody knows which members it will have.
        assert_eq!(statuses(&shop, USER, "", &[]).await, [422; 2]);
        assert_eq!(statuses(&shop, USER, "&partial=true", &[]).await, [200; 2]);

        shop.0.pass(35).await;
        let findings = shop.0.ask_node(0, "GET", "/v1/cluster", "").await.json()["findings"].to_string();
        assert!(findings.contains("room/broken (its migration fails)"), "{findings}");
    }
}
