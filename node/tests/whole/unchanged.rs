//! Deployments, rollbacks and background jobs touch only the entities that have changed or are due.

use std::time::Duration;

use berth_node::config::Config;
use berth_shared::process::config::HumanDuration;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::rollbacks::{Shop, accepting, order};

/// The members of a kind whose entities have a timer and an expiry at the time `far`.
const TIMED: &str = "due: () => ({ at: far, command: 'put', body: {} }), expiresAt: () => far";
const FAR: &str = "export const far = 4e12;";

const RENAMED: &str = "state: t.object({ site: t.string(), watts: t.integer(), owner: t.string() }), \
    initial: { site: '', watts: 0, owner: '' }, stateVersion: 1";

/// The source of a kind whose command `put` merges its body into the state. `more` may replace members.
fn kind(name: &str, more: &str) -> String {
    format!(
        r#"kind({{ name: "{name}", state: t.object({{ site: t.string(), watts: t.integer(), customer: t.string() }}),
            initial: {{ site: "", watts: 0, customer: "" }}, commands: {{ put: t.record(t.any()) }},
            events: {{ put: t.record(t.any()) }}, decide: {{ put: (_, data) => ({{ events: [{{ type: "put", data }}] }}) }},
            evolve: {{ put: (state, data) => ({{ ...state, ...data }}) }}, {more} }});"#
    )
}

/// A release with the kind `order` and these further files, each of which imports `kind` and `t`.
fn release(files: &[(&str, &str)]) -> Value {
    let mut release = order("", "");
    for (name, source) in files {
        release["modules"][name] = json!(format!("import {{ kind, t }} from 'berth'; {source}"));
    }
    release
}

fn meters(more: &str) -> Value {
    release(&[("meter.js", &kind("meter", more))])
}

/// The same release with another text in the kind `order`.
fn corrected(mut release: Value) -> Value {
    release["modules"]["order.js"] =
        json!(format!("{} // Corrected.", release["modules"]["order.js"].as_str().unwrap()));
    release
}

fn one_shard(config: &mut Config) {
    config.cluster.shards = Some(1);
}

impl Shop {
    async fn add_meters(&self, count: usize) {
        let add = async |n: usize| {
            let body = json!({ "site": format!("s{}", n % 100), "watts": n, "customer": "ann" });
            assert_eq!(self.run(&format!("meter/m{n:04}/put"), body).await.status, 200);
        };
        stream::iter(0..count).for_each_concurrent(32, add).await;
    }

    /// The value of the node's first metric whose line has all these words.
    async fn node_metric(&self, words: &[&str]) -> u64 {
        let page = self.0.ask_node(0, "GET", "/metrics", "").await;
        let mut lines = page.text().lines().filter(|line| !line.starts_with('#'));
        let line = lines.find(|line| words.iter().all(|word| line.contains(word))).unwrap();
        line.rsplit(' ').next().unwrap().trim_end_matches(".0").parse().unwrap()
    }

    async fn steps_of(&self, job: &str) -> u64 {
        self.node_metric(&["berth_node_job_steps_total", job]).await
    }

    /// Deploys, and returns all answers that this query has had meanwhile.
    async fn query_during(&self, release: Value, path: &str) -> Vec<Value> {
        let mut answers = Vec::new();
        let asking = async {
            loop {
                answers.push(self.0.get(path).await.json());
                self.0.seams.spawner.sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            _ = self.deploy(release) => {}
            () = asking => {}
        }
        answers
    }
}

#[tokio::test(start_paused = true)]
async fn other_kinds_cause_no_pass() {
    let failing = "stateVersion: 1, migrate: (old) => (old.watts === 1 ? old.no.such : old)";
    let timed = |far: &str, more: &str| {
        let meter = format!("import {{ far }} from './life.js'; {}", kind("meter", &format!("{TIMED}, {more}")));
        release(&[("meter.js", &meter), ("life.js", far)])
    };
    let shop = Shop::start(one_shard).await;
    let steps = async || {
        shop.0.pass(1).await;
        shop.steps_of("renew-timers").await
    };
    shop.deploy(timed(FAR, "")).await;
    shop.add_meters(3).await;

    let before = steps().await;
    shop.deploy(corrected(timed(FAR, ""))).await;
    shop.deploy(timed(FAR, "")).await;
    assert_eq!(steps().await, before);

    shop.deploy(accepting(timed(FAR, failing), "meter/migrate")).await;
    let renewed = steps().await;
    assert!(renewed > before);

    // The watch of the entity that is left behind makes a step at once, or none.
    let migrated = shop.steps_of("migrate-entities").await;
    shop.deploy(corrected(timed(FAR, failing))).await;
    assert_eq!(steps().await, renewed);
    assert!(shop.steps_of("migrate-entities").await <= migrated + 1);
}

#[tokio::test(start_paused = true)]
async fn every_file_of_a_kind_counts() {
    let meter = kind("meter", TIMED);
    let importing = format!("import {{ far }} from './between.js'; {meter}");
    let factory = format!("export function make(far) {{ {meter} }}");
    let deep = format!("export function make(far, n = 20) {{ if (n > 0) make(far, n - 1); else {meter} }}");
    let calling = format!("import {{ make }} from './make.js'; {FAR} make(far); {}", kind("other", ""));
    let layouts: [&[(&str, &str)]; 4] = [
        &[("meter.js", &importing), ("between.js", "export * from './life.js';"), ("life.js", FAR)],
        &[("make.js", &factory), ("meter.js", &calling)],
        &[("make.js", &deep), ("meter.js", &calling)],
        &[("meter.js", &meter), ("globals.js", "globalThis.far = 4e12;")],
    ];
    for files in layouts {
        let shop = Shop::start(one_shard).await;
        shop.deploy(release(files)).await;
        shop.add_meters(1).await;

        let nearer = release(files).to_string().replace("4e12", "3e12");
        shop.refuses(serde_json::from_str(&nearer).unwrap(), "--accept meter/expiry").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_command_is_found_in_any_timer() {
    let due = "due: ({ watts }) => (watts === 2 ? { at: 4e12, command: 'ring', body: {} } : null)";
    let ringing = kind("meter", due).replace("commands: {", "commands: { ring: t.object({}),");
    let ringing = ringing.replace("decide: {", "decide: { ring: () => ({}),");
    let shop = Shop::start(one_shard).await;
    shop.deploy(release(&[("meter.js", &ringing)])).await;
    shop.add_meters(3).await;

    shop.refuses(meters(""), "a message, timer or call for meter/m0002 still names it").await;
    assert_eq!(shop.run("meter/m0002/put", json!({ "watts": 3 })).await.status, 200);
    assert!(shop.deploy(meters("")).await.contains("the command ring goes away"));
}

#[tokio::test(start_paused = true)]
async fn queries_go_on_beside_a_renaming() {
    let index = "indexes: [{ on: ['site'], with: ['watts'] }]";
    let shop = Shop::start(one_shard).await;
    shop.deploy(meters(index)).await;
    shop.add_meters(400).await;
    let backfilled = shop.node_metric(&["berth_node_backfilled_entities"]).await;

    let migrate = "migrate: ({ customer, ...rest }) => ({ ...rest, owner: customer })";
    let renaming = meters(&format!("{index}, {RENAMED}, {migrate}"));
    let answers = shop.query_during(renaming.clone(), "/v1/entities/meter?where=site:eq:s99&include=state").await;

    let mut has_converted = false;
    for answer in answers {
        let found = answer["entities"].as_array().unwrap_or_else(|| panic!("{answer}"));
        let is_renamed = |entity: &Value| entity["state"]["owner"] == "ann";
        assert!(found.len() == 4 && found.iter().all(|entity| is_renamed(entity) == is_renamed(&found[0])), "{answer}");
        has_converted |= found.iter().any(|entity| is_renamed(entity) && entity["version"] == 1);
    }
    assert!(has_converted, "no query has met the migration");

    shop.deploy(corrected(renaming)).await;
    assert_eq!(shop.0.get("/v1/totals/meter?sum=watts").await.json()["groups"][0]["sum"]["watts"], 399 * 200);
    assert_eq!(shop.node_metric(&["berth_node_backfilled_entities"]).await, backfilled);
}

#[tokio::test(start_paused = true)]
async fn one_changed_value_stops_its_index() {
    let index = "indexes: [{ on: ['site'], with: ['watts'] }, { on: ['@updated'] }]";
    let shop = Shop::start(one_shard).await;
    shop.deploy(meters(index)).await;
    shop.add_meters(400).await;

    // The first and the last entity change, so a total between the two would be wrong.
    let migrate =
        "migrate: ({ customer, site, watts }) => ({ site, owner: customer, watts: watts % 399 ? watts : watts + 1 })";
    let answers =
        shop.query_during(meters(&format!("{index}, {RENAMED}, {migrate}")), "/v1/totals/meter?sum=watts").await;

    let result_of = |answer: &Value| answer.get("code").unwrap_or(&answer["groups"][0]["sum"]["watts"]).clone();
    let mut results: Vec<Value> = answers.iter().map(result_of).collect();
    results.dedup();
    assert_eq!(results, [json!(399 * 200), json!("building"), json!(399 * 200 + 2)]);
}

#[tokio::test(start_paused = true)]
async fn retention_and_forgetting_skip_resting_entities() {
    const INTERVAL_SECONDS: u64 = 10;
    let shop = Shop::start(|config| {
        one_shard(config);
        config.store.forced_trim_interval = Some(Duration::from_secs(INTERVAL_SECONDS));
        config.shard.key_lifetime = HumanDuration(Duration::from_mins(1));
    })
    .await;
    shop.deploy(meters("retention: { for: '1min' }, forgetAfter: '1min'")).await;
    let steps_at_rest = async || {
        let all = async || [shop.steps_of("trim-histories").await, shop.steps_of("forget-entities").await];
        shop.0.pass(2 * INTERVAL_SECONDS).await;
        let before = all().await;
        shop.0.pass(10 * INTERVAL_SECONDS).await;
        let after = all().await;
        [after[0] - before[0], after[1] - before[1]]
    };

    // A search of these entities takes several steps, and a pass that finds nothing due takes one.
    let empty = steps_at_rest().await;
    shop.add_meters(1100).await;
    let filled = steps_at_rest().await;
    assert!((0..2).all(|job| filled[job] * 4 < empty[job] * 5), "{filled:?} steps against {empty:?}");

    assert_eq!(shop.run("meter/m0007/put", json!({ "watts": 1 })).await.status, 200);
    assert_eq!(shop.0.ask("DELETE", "/v1/entities/meter/m0008", &[], "").await.status, 204);
    let first_event = async |id: &str| {
        let answer = shop.0.get(&format!("/v1/entities/meter/{id}/events")).await;
        answer.json().pointer("/events/0/type").cloned().unwrap_or_default()
    };
    shop.0.pass(3 * INTERVAL_SECONDS).await;
    assert_eq!([first_event("m0007").await, first_event("m0008").await], ["put", "put"]);
    shop.0.pass(6 * INTERVAL_SECONDS).await;
    assert_eq!([first_event("m0007").await, first_event("m0008").await], [json!("berth-summary"), Value::Null]);
}
