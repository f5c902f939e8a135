//! Stored values that lack the type of their indexed field never drop out of an answer silently.

use serde_json::{Value, json};

use crate::rollbacks::{Shop, accepting, order};

/// The orders have the optional field `v` of this type, which is indexed alone and beside `n`.
fn release(field: &str) -> Value {
    let indexes = "indexes: [{ on: ['profile.v'] }, { on: ['profile.n'], with: ['profile.v'] }]";
    order(&format!("v: t.optional({field})"), indexes)
}

/// Waits while the index is being built.
async fn get(shop: &Shop, path: &str) -> Value {
    for _ in 0..60 {
        let answer = shop.0.get(&format!("/v1/{path}")).await;
        if answer.status == 200 {
            return answer.json();
        }
        assert_eq!(answer.status, 503, "{}", answer.text());
        shop.0.pass(1).await;
    }
    panic!("{path} gets no answer");
}

#[tokio::test(start_paused = true)]
async fn values_of_a_rolled_back_type_fail_their_totals() {
    let time = "2027-03-01T10:00:00.000Z";
    for (narrow, wide, [good, bad], total, rows) in [
        ("t.decimal(2)", "t.string()", [json!("1.00"), json!("100.125")], "sum", 1),
        ("t.decimal(2)", "t.union([t.decimal(2), t.number()])", [json!("1.00"), json!(5)], "max", 1),
        ("t.integer()", "t.union([t.integer(), t.string()])", [json!(1), json!("7")], "sum", 2),
        ("t.time()", "t.string()", [json!(time), json!("31.01.2027")], "min", 2),
    ] {
        let shop = Shop::start(|_| {}).await;
        shop.deploy(release(narrow)).await;
        shop.put("good", json!({ "v": good })).await;
        shop.put("none", json!({})).await;
        shop.deploy(release(wide)).await;
        shop.put("bad", json!({ "v": bad })).await;
        assert_eq!(get(&shop, "entities/order?order=profile.v").await["unreadable"], Value::Null, "{wide}");

        shop.deploy(accepting(release(narrow), "order/indexes")).await;
        let path = format!("totals/order?{total}=profile.v");
        let totals = get(&shop, &format!("{path}&partial=true")).await;
        let group = &totals["groups"][0];
        assert_eq!(
            json!([group[total]["profile.v"], group["count"], totals["unreadable"]]),
            json!([good, rows + 1, 1])
        );
        assert_eq!(shop.0.get(&format!("/v1/{path}")).await.code(), "incomplete", "{wide}");
        // An entity that has its rows is found by all queries that do not compare the wrong value.
        for query in
            ["entities/order?order=profile.v", "entities/order?order=profile.n", "totals/order?group=profile.v"]
        {
            let partial = get(&shop, &format!("{query}&partial=true")).await;
            assert_eq!(partial["unreadable"].is_null(), rows == 2, "{wide}: {query}");
        }
        let others = get(&shop, &format!("{path}&where=profile.n:eq:7")).await;
        assert_eq!(others["groups"][0]["count"], 0, "{wide}");

        assert_eq!(shop.put("bad", json!({ "n": 1 })).await["v"], bad, "the entity stays usable");
        assert_eq!(shop.run("order/good/put", json!({ "v": bad })).await.status, 500, "{wide}");
        shop.put("bad", json!({ "v": good })).await;
        let totals = get(&shop, &path).await;
        assert_eq!(json!([totals["groups"][0]["count"], totals["unreadable"]]), json!([3, null]), "{wide}");
    }
}

#[tokio::test(start_paused = true)]
async fn text_becomes_a_time_with_a_migration_or_a_warning() {
    let shop = Shop::start(|_| {}).await;
    shop.deploy(release("t.string()")).await;
    for (id, value) in [("a", "2027-06-01T00:00:00Z"), ("b", "31.01.2027"), ("c", "")] {
        shop.put(id, json!({ "v": value })).await;
    }
    shop.refuses(release("t.time()"), "state.profile.v is a t.time() now").await;

    // Release 0.3.0 takes this change, and lets `evolve` store any text there.
    let changes = shop.deploy(accepting(release("t.string({ format: 'date-time' })"), "order/indexes")).await;
    assert!(changes.contains("the indexed field profile.v becomes a time"), "{changes}");
    shop.put("d", json!({ "v": "never" })).await;
    let page = get(&shop, "entities/order?where=profile.v:eq:never").await;
    assert_eq!(json!([page["entities"][0]["id"], page["unreadable"]]), json!(["d", null]));
    assert_eq!(shop.0.get("/v1/entities/order?where=profile.v:ge:2027").await.code(), "incomplete");
}
