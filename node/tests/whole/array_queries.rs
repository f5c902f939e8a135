//! Indexes on arrays, and the operator `in`, through a gateway. Every answer must equal a scan of all states.
//!
//! `BERTH_ARRAYS_SEED=7 cargo test --workspace --test whole array_queries` tries another seed.

use std::collections::{BTreeMap, BTreeSet};

use berth_node::config::IndexConfig;
use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;
use berth_testkit::TestCluster;
use berth_testkit::http::Answer;
use http_body_util::BodyExt;
use serde_json::{Value, json};

const TAGS: [&str; 4] = ["", "a", "ab", "tea"];
const STATUSES: [&str; 3] = ["new", "open", "paid"];
const ENTITIES: u64 = 24;

/// Documents, and the states that they should have.
struct Shop {
    cluster: TestCluster,
    random: SeededRandom,
    states: BTreeMap<String, Value>,
}

fn index(on: &[&str], with: &[&str]) -> IndexConfig {
    let owned = |fields: &[&str]| fields.iter().map(|field| (*field).to_owned()).collect();
    IndexConfig { kind: "document".to_owned(), on: owned(on), with: owned(with) }
}

/// An entity may have rows in either of the first two indexes, in both, or in none.
fn indexes(has_plain: bool) -> Vec<IndexConfig> {
    let arrays = [index(&["tags[]", "price"], &["status"]), index(&["status", "items[].sku"], &[])];
    arrays.into_iter().chain(has_plain.then(|| index(&["status", "price"], &[]))).collect()
}

async fn get(cluster: &TestCluster, path: &str) -> Answer {
    cluster.get(&path.replace('"', "%22")).await
}

async fn put(cluster: &TestCluster, id: &str, value: &Value) {
    let (path, body) = (format!("/v1/entities/document/{id}/put"), json!({ "value": value }).to_string());
    let answer = cluster.ask("POST", &path, &[("content-type", "application/json")], &body).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

fn has(array: &Value, element: &Value) -> bool {
    array.as_array().is_some_and(|array| array.contains(element))
}

impl Shop {
    fn below(&self, end: u64) -> u64 {
        self.random.next_u64() % end
    }

    /// Up to three of the choices, which may repeat.
    fn some(&self, choices: &[&'static str]) -> Vec<&'static str> {
        (0..self.below(4)).map(|_| choices[self.below(choices.len() as u64) as usize]).collect()
    }

    async fn change(&mut self, count: u64) {
        for _ in 0..count {
            let id = format!("p{}", self.below(ENTITIES));
            if self.below(4) == 0 && self.states.remove(&id).is_some() {
                let path = format!("/v1/entities/document/{id}?erase={}", self.below(2) == 0);
                assert_eq!(self.cluster.ask("DELETE", &path, &[], "").await.status, 204);
                continue;
            }
            let items: Vec<_> = self.some(&TAGS).into_iter().map(|sku| json!({ "sku": sku })).collect();
            let status = STATUSES[self.below(3) as usize];
            let state = json!({ "tags": self.some(&TAGS), "items": items, "price": self.below(6), "status": status });
            put(&self.cluster, &id, &state).await;
            self.states.insert(id, state);
        }
    }

    async fn restart(&mut self, indexes: Vec<IndexConfig>) {
        self.cluster.stop(0).await;
        self.cluster.machines[0].config.indexes = indexes;
        self.cluster.run(0).await.unwrap();
        self.cluster.ready().await;
        self.cluster.pass(3).await;
    }

    /// The ids on all pages of a query.
    async fn query(&self, parameters: &str) -> Vec<String> {
        let (mut ids, mut cursor) = (Vec::new(), String::new());
        loop {
            let path = format!("/v1/entities/document?{parameters}&limit={}{cursor}", 1 + self.below(4));
            let page = get(&self.cluster, &path).await.json();
            let entities = page["entities"].as_array().unwrap_or_else(|| panic!("{path}: {page}"));
            ids.extend(entities.iter().map(|entity| entity["id"].as_str().unwrap().to_owned()));
            let Some(next) = page["next"].as_str() else { return ids };
            cursor = format!("&cursor={next}");
        }
    }

    /// The ids of the matching states, sorted by these fields.
    fn scan(&self, order: &[&str], matches: impl Fn(&Value) -> bool) -> Vec<String> {
        let mut ids: Vec<_> = self.states.keys().filter(|id| matches(&self.states[*id])).cloned().collect();
        ids.sort_by_key(|id| order.iter().map(|field| self.states[id][field].to_string()).collect::<Vec<_>>());
        ids
    }

    async fn check(&self, has_plain: bool) {
        let statuses = json!([self.some(&STATUSES), vec!["paid"]].concat());
        let mut found = 0;
        for tag in TAGS {
            let is_tagged = |state: &Value| has(&state["tags"], &json!(tag));
            let tagged = format!("where=tags[]:eq:{tag}");
            let ascending = self.scan(&["price"], is_tagged);
            assert_eq!(self.query(&format!("{tagged}&order=price")).await, ascending, "{tag}");
            found += ascending.len();

            let prices = json!([self.below(6), self.below(6), self.below(6)]);
            let is_listed = |state: &Value| has(&prices, &state["price"]) && has(&statuses, &state["status"]);
            let mut descending = self.scan(&["price"], |state| is_tagged(state) && is_listed(state));
            descending.reverse();
            let parameters = format!("{tagged}&where=price:in:{prices}&where=status:in:{statuses}&order=-price");
            assert_eq!(self.query(&parameters).await, descending, "{parameters}");

            let has_item = |state: &Value| has(&state["items"], &json!({ "sku": tag }));
            let expected = self.scan(&["status"], |state| has_item(state) && has(&statuses, &state["status"]));
            let parameters = format!("where=items[].sku:eq:{tag}&where=status:in:{statuses}&order=status");
            assert_eq!(self.query(&parameters).await, expected, "{parameters}");
        }
        assert!(found > 0);
        self.check_totals(&statuses).await;
        if has_plain {
            let is_wanted = |state: &Value| has(&statuses, &state["status"]) && state["price"].as_u64() > Some(1);
            let parameters = format!("where=status:in:{statuses}&where=price:gt:1&order=status");
            assert_eq!(self.query(&parameters).await, self.scan(&["status", "price"], is_wanted), "{parameters}");
        }
    }

    async fn check_totals(&self, statuses: &Value) {
        let group = |tag: &&str| {
            let states = self.states.values();
            let states = states.filter(|state| has(&state["tags"], &json!(tag)) && has(statuses, &state["status"]));
            let prices: Vec<u64> = states.map(|state| state["price"].as_u64().unwrap()).collect();
            let (count, sum) = (prices.len(), prices.iter().sum::<u64>());
            (count > 0).then(|| json!({ "key": { "tags[]": tag }, "count": count, "sum": { "price": sum } }))
        };
        let path = format!("/v1/totals/document?group=tags[]&sum=price&where=status:in:{statuses}");
        let totals = async |more: &str| get(&self.cluster, &format!("{path}{more}")).await.json()["groups"].take();
        assert_eq!(totals("").await, json!(TAGS.iter().filter_map(group).collect::<Vec<_>>()));
        assert_eq!(
            totals("&where=tags[]:prefix:a").await,
            json!(TAGS[1..3].iter().filter_map(group).collect::<Vec<_>>())
        );
    }

    async fn split(&self, to: u16) {
        let body = json!({ "to": to, "confirm": true }).to_string();
        let is_accepted = async || self.cluster.ask_node(0, "POST", "/v1/cluster/split", &body).await.status == 200;
        self.cluster.until("the split is accepted", is_accepted).await;
        let is_split = async || self.cluster.running().map(|node| node.owned().len()).sum::<usize>() == usize::from(to);
        self.cluster.until("all halves have owners", is_split).await;
    }
}

async fn compare_with_scans(seed: u64, has_plain: bool) {
    let seed = std::env::var("BERTH_ARRAYS_SEED").map_or(seed, |seed| seed.parse().unwrap());
    println!("seed {seed}");
    let cluster = TestCluster::nodes(1).seed(seed).shards(2).with_gateway().start().await;
    let mut shop = Shop { cluster, random: SeededRandom::new(seed), states: BTreeMap::new() };
    shop.change(2 * ENTITIES).await;
    shop.restart(indexes(has_plain)).await;
    shop.check(has_plain).await;
    shop.change(ENTITIES).await;
    shop.check(has_plain).await;

    // Most entities do not change after the split, so the background pass must move their rows.
    shop.split(4).await;
    shop.change(3).await;
    shop.check(has_plain).await;
    shop.cluster.pass(3).await;
    shop.check(has_plain).await;

    // As in a rollback, a program without the array indexes applies some changes.
    shop.restart(indexes(has_plain).split_off(2)).await;
    shop.change(ENTITIES / 2).await;
    shop.restart(indexes(has_plain)).await;
    shop.check(has_plain).await;

    // New nodes get the rows in snapshots.
    shop.cluster.join().await;
    shop.cluster.join().await;
    let all_own = async || shop.cluster.running().all(|node| !node.owned().is_empty());
    shop.cluster.until("the new nodes own shards", all_own).await;
    shop.cluster.pass(5).await;
    shop.check(has_plain).await;
    shop.change(ENTITIES / 2).await;
    shop.check(has_plain).await;
}

#[tokio::test(start_paused = true)]
async fn array_indexes_alone_equal_a_scan() {
    compare_with_scans(1, false).await;
}

#[tokio::test(start_paused = true)]
async fn mixed_indexes_equal_a_scan() {
    compare_with_scans(2, true).await;
}

async fn small_cluster() -> TestCluster {
    TestCluster::nodes(1).shards(1).configure(|node| node.indexes = indexes(true)).with_gateway().start().await
}

#[tokio::test(start_paused = true)]
async fn misused_arrays_and_lists_are_refused() {
    let cluster = small_cluster().await;
    let many = format!("entities/document?where=price:in:{}", json!((0..17).collect::<Vec<_>>()));
    for (request, code, cause) in [
        ("entities/document?where=tags[]:prefix:a", "invalid-request", "use where=tags[]:eq:VALUE"),
        (r#"entities/document?where=tags[]:in:["a","b"]"#, "invalid-request", "one request for each value"),
        ("entities/document?order=tags[]", "invalid-request", "needs eq"),
        ("totals/document?max=tags[]", "invalid-request", "or add group=tags[]"),
        ("entities/document?where=tags[]:eq:a&where=tags[]:eq:b", "invalid-request", "only one condition"),
        ("entities/document?where=tags[]:eq:a&where=tags[]:ne:b", "invalid-request", "only one condition"),
        ("totals/document?where=tags[]:eq:a&group=items[].sku", "invalid-request", "only one such field"),
        ("entities/cart?where=status[]:eq:open", "invalid-request", "never an array"),
        ("entities/document?where=status:in:new,open", "invalid-request", "JSON array of 1 to 16"),
        ("entities/document?where=status:in:[]", "invalid-request", "JSON array of 1 to 16"),
        (&many, "invalid-request", "JSON array of 1 to 16"),
        ("entities/document?where=price:in:[1]&where=price:in:[2]", "invalid-request", "two in conditions"),
        (r#"entities/cart?where=status:in:["open","opne"]"#, "invalid-request", r#"is never "opne""#),
        (r#"entities/cart?where=totalCents:in:[1,"2"]"#, "invalid-request", "wrong type"),
        // The index of the tags has the price too, but would list an entity once for each tag.
        ("entities/document?order=price", "no-index", r#"on = ["price"]"#),
        (r#"entities/document?where=status:in:["new"]&order=price"#, "no-index", "[\"price\"]\nwith = [\"status\"]"),
        ("totals/document?group=sizes[]&sum=price", "no-index", "[\"sizes[]\"]\nwith = [\"price\"]"),
        ("totals/document?group=sizes[]&where=status:eq:new", "no-index", r#"on = ["status", "sizes[]"]"#),
    ] {
        let problem = get(&cluster, &format!("/v1/{request}")).await.json();
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(problem["code"] == code && detail.contains(cause), "{request}: {problem}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_oversized_array_is_refused() {
    let cluster = small_cluster().await;
    let document = |elements| json!({ "tags": (0..elements).collect::<BTreeSet<u32>>(), "status": "new" });
    put(&cluster, "a", &document(256)).await;

    let body = json!({ "value": document(257) }).to_string();
    let refused =
        cluster.ask("POST", "/v1/entities/document/a/put", &[("content-type", "application/json")], &body).await;
    assert!(refused.status == 413 && refused.text().contains("the maximum is 256"), "{}", refused.text());
    let totals = cluster.get("/v1/totals/document?group=tags[]").await.json();
    assert_eq!(totals["groups"].as_array().unwrap().len(), 256);
}

#[tokio::test(start_paused = true)]
async fn a_live_query_follows_the_elements() {
    let cluster = small_cluster().await;
    let (mut connection, headers) = (cluster.gateway().await, [("accept", "text/event-stream")]);
    let path = "/v1/entities/document?where=tags%5B%5D:eq:tea&where=price:in:%5B1,2%5D";
    let mut body = connection.begin("GET", path, &headers, "").await.unwrap().into_body();
    let mut next_count = async || loop {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        if let Some((_, page)) = std::str::from_utf8(&data).unwrap().split_once("data: ") {
            return serde_json::from_str::<Value>(page).unwrap()["entities"].as_array().unwrap().len();
        }
    };
    assert_eq!(next_count().await, 0);
    for (tags, count) in [(json!(["tea", "a", "tea"]), 1), (json!(["a"]), 0)] {
        put(&cluster, "a", &json!({ "tags": tags, "price": 2 })).await;
        assert_eq!(next_count().await, count);
    }
}
