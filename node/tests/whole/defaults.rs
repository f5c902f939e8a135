//! A field that was added with a default reaches every reader, although no stored state changes.

use serde_json::{Value, json};

use crate::rollbacks::{KEY, Shop, order};

const COMMANDS: &str = "commands: { put: t.record(t.any()), look: t.object({}) }, decide: { put, look: () => ({}) }";
const RETRIED: [(&str, &str); 1] = [("idempotency-key", "first")];

/// Orders with the new field `owner`, and an index on it.
fn with_owner(more: &str) -> Value {
    let members = "initial: { profile: { n: 0, owner: 'nobody' } }, indexes: [{ on: ['profile.owner'] }]";
    order(
        "note: t.optional(t.string()), owner: t.string({ default: 'nobody' })",
        &format!("{COMMANDS}, {members}, {more}"),
    )
}

async fn restart(shop: &mut Shop) {
    shop.0.stop(0).await;
    shop.0.run(0).await.unwrap();
    shop.0.ready().await;
}

#[tokio::test(start_paused = true)]
async fn every_reader_sees_a_new_default() {
    let mut shop = Shop::start(|config| config.feed.kinds = vec!["order".to_owned()]).await;
    shop.deploy(order("note: t.optional(t.string())", COMMANDS)).await;
    shop.0.ask("POST", "/v1/entities/order/a/put", &RETRIED, "{}").await;
    // The JSON of a long state is kept in memory, from where it becomes the snapshot.
    shop.put("a", json!({ "note": "x".repeat(5000) })).await;
    shop.deploy(with_owner("")).await;
    shop.0.pass(5).await;

    // The first round begins with the entity on disk, and the second has it in memory.
    for _ in 0..2 {
        for (method, path, headers) in [
            ("GET", "entities/order?include=state", &[][..]),
            ("GET", "entities/order?where=profile.owner:eq:nobody&include=state", &[]),
            ("GET", "feed?kind=order&view=states", &[]),
            ("GET", "entities/order/a", &[]),
            ("GET", "entities/order/a", &[KEY]),
            ("GET", "entities/order/a?consistency=stale", &[]),
            ("GET", "entities/order/a?version=1", &[]),
            ("GET", "entities/order/a?until=profile.owner:eq:nobody", &[]),
            ("POST", "entities/order/a/look", &[]),
            ("POST", "entities/order/a/look", &[("idempotency-key", "look")]),
            ("POST", "entities/order/a/put", &RETRIED),
        ] {
            let answer =
                shop.0.ask(method, &format!("/v1/{path}"), headers, if method == "GET" { "" } else { "{}" }).await;
            assert!(answer.text().contains(r#","owner":"nobody"}"#), "{path}: {:.300}", answer.text());
        }
    }

    shop.put("a", json!({ "n": 2 })).await;
    restart(&mut shop).await;
    assert_eq!(shop.profile("a", &[]).await, json!({ "n": 2, "note": "x".repeat(5000), "owner": "nobody" }));
}

#[tokio::test(start_paused = true)]
async fn a_default_gives_end_users_nothing_more() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(order("", COMMANDS)).await;
    shop.put("a", json!({ "n": 1 })).await;

    shop.deploy(with_owner("shownState: ['profile.n']")).await;
    assert_eq!(shop.profile("a", &[KEY]).await, json!({ "n": 1 }));
    shop.refuses(with_owner("access: [allow.read({ in: 'profile.owner' })]"), "lack its default").await;
}

#[tokio::test(start_paused = true)]
async fn an_index_finds_defaults_in_large_unions() {
    let shop = Shop::start(|_| {}).await;
    let payment = |more: &str| {
        let card = format!("t.object({{ by: t.literal('card'), note: t.string(), {more} }})");
        format!("payment: t.optional(t.union([{card}, t.object({{ by: t.literal('cash') }})]))")
    };
    shop.deploy(order(&payment(""), "")).await;
    shop.put("a", json!({ "payment": { "by": "card", "note": "x".repeat(40_000) } })).await;

    shop.deploy(order(&payment("fee: t.integer({ default: 3 })"), "indexes: [{ on: ['profile.payment.fee'] }]")).await;
    let found = shop.0.get("/v1/entities/order?where=profile.payment.fee:eq:3").await;
    assert_eq!(found.json()["entities"][0]["id"], "a", "{}", found.text());
}
