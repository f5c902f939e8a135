//! Times, decimals, words and the spellings of fields in queries through a gateway.

use std::time::Duration;

use berth_shared::auth::ApiKey;
use berth_shared::views::deployment_view::Upload;
use berth_testkit::TestCluster;
use berth_testkit::http::Answer;
use http_body_util::BodyExt;
use serde_json::{Value, json};

const VISIT: &str = r#"import { allow, kind, t } from "berth";
    const visit = t.object({
        at: t.nullable(t.string({ format: "date-time" })), fee: t.decimal(2), town: t.string(),
        breaks: t.array(t.time()), lines: t.array(t.object({ sku: t.string() })), secret: t.nullable(t.time()),
    });
    kind({ name: "visit", state: visit, initial: { at: null, fee: "0", town: "", breaks: [], lines: [], secret: null },
        indexes: [{ on: ["at"], with: ["fee", "town"] }, { on: ["fee"] }, { on: ["breaks"] }, { on: ["lines.sku"] }, { on: ["secret"] }],
        access: [allow.read("anyone")], shownState: ["at", "fee", "town"],
        commands: { put: visit }, events: { put: visit },
        decide: { put: (_, data) => ({ events: [{ type: "put", data }] }) }, evolve: { put: (_, data) => data } });"#;
const USER: (&str, &str) = ("authorization", "Bearer admin-key");

async fn put(cluster: &TestCluster, path: &str, body: &Value) {
    let answer = cluster.ask("POST", &format!("/v1/entities/{path}/put"), &[], &body.to_string()).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

fn ids(page: &Value) -> String {
    let entities = page["entities"].as_array().unwrap_or_else(|| panic!("{page}"));
    entities.iter().map(|entity| entity["id"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

async fn get(cluster: &TestCluster, path: &str) -> Answer {
    cluster.get(&format!("/v1/{}", path.replace('"', "%22"))).await
}

/// Opens a live query. Each call of the result waits for its next page.
async fn live(cluster: &TestCluster, path: &str) -> impl AsyncFnMut() -> String + use<> {
    let (mut connection, headers) = (cluster.gateway().await, [("accept", "text/event-stream")]);
    let mut body = connection.begin("GET", &format!("/v1/{path}"), &headers, "").await.unwrap().into_body();
    let spawner = cluster.seams.spawner;
    async move || {
        let _open = &connection;
        loop {
            let frame = spawner.timeout(Duration::from_secs(5), body.frame()).await.expect("a page follows");
            let data = frame.unwrap().unwrap().into_data().unwrap();
            if let Some((_, page)) = std::str::from_utf8(&data).unwrap().split_once("data: ") {
                return ids(&serde_json::from_str(page).unwrap());
            }
        }
    }
}

fn visit(at: &str, fee: &str, town: &str) -> Value {
    json!({ "at": at, "fee": fee, "town": town, "breaks": [], "lines": [], "secret": null })
}

async fn visits() -> TestCluster {
    let mut gateway = berth_testkit::GatewayConfig::default();
    // SHA-256 of admin-key, which here is the key of a user.
    let hash = "sha256:69a5265506c94c77b787a7d7377b7685a0eff82e33920a71e7ee22cd6154953e".to_owned();
    gateway.auth.keys =
        vec![ApiKey { name: "ann".to_owned(), hash, roles: vec!["use".to_owned()], ..ApiKey::default() }];
    gateway.auth.anonymous_roles = vec!["write".to_owned()];
    let nodes = TestCluster::nodes(1).shards(2).configure(|config| config.scripts.enabled = true);
    let cluster = nodes.with_gateway_config(gateway).start().await;
    let upload = Upload { modules: [("a.js".to_owned(), VISIT.to_owned())].into(), remove: Vec::new() };
    assert!(cluster.gateways[0].deploy(upload).await.unwrap().complete);
    let mut nine = visit("2030-01-01T11:00:00+02:00", "0.10", "Zu\u{308}rich");
    nine["breaks"] = json!(["2030-01-01T12:00:00Z", "2030-01-01T13:00:00+01:00"]);
    nine["lines"] = json!([{ "sku": "tea" }]);
    put(&cluster, "visit/nine", &nine).await;
    put(&cluster, "visit/ten", &visit("2030-01-01T10:00:00.000Z", "0.2", "İstanbul")).await;
    put(&cluster, "visit/later", &visit("2030-01-01T10:00:00.500Z", "10", "\u{1109}\u{1165}\u{110b}\u{116e}\u{11af}"))
        .await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn queries_compare_by_the_declared_type() {
    let cluster = visits().await;
    for (parameters, expected) in [
        ("where=at:ge:2030-01-01T10:00:00Z", "ten later"),
        ("where=at:eq:2030-01-01T10:00:00.000000Z&where=at:eq:2030-01-01T12:00:00+02:00", "ten"),
        ("where=at:lt:2030-01-01T10", "nine"),
        ("order=-at", "later ten nine"),
        ("where=at:prefix:2030-01-01T11", "nine"),
        ("where=at:has:02:00", "nine"),
        ("where=breaks:eq:2030-01-01T14:00:00%2B02:00", "nine"),
        ("where=fee:gt:0.15&order=-fee", "later ten"),
        (r#"where=fee:in:[0.1,"0.20"]&order=at"#, "nine ten"),
        ("where=town:has:Z%C3%BCrich", "nine"),
        ("where=town:has:istanbul", "ten"),
        ("where=town:search:%E2%80%AAistan%E2%80%8Bbul", "ten"),
        ("where=town:has:%EC%84%9C%EC%9A%B8", "later"),
        ("where=lines.sku:eq:tea", "nine"),
        ("where=lines[].sku:eq:tea", "nine"),
    ] {
        assert_eq!(ids(&get(&cluster, &format!("entities/visit?{parameters}")).await.json()), expected, "{parameters}");
    }
    let first = get(&cluster, "entities/visit?order=at&limit=1").await.json();
    assert_eq!(
        first["entities"][0]["fields"],
        json!({ "at": "2030-01-01T11:00:00+02:00", "fee": "0.10", "town": "Zu\u{308}rich" })
    );
    let rest = get(&cluster, &format!("entities/visit?order=at&cursor={}", first["next"].as_str().unwrap())).await;
    assert_eq!(ids(&rest.json()), "ten later");

    for (parameters, cause) in [("at:ge:tomorrow", "the beginning of a time"), ("fee:gt:0.105", "at most 2 digits")] {
        let answer = get(&cluster, &format!("entities/visit?where={parameters}")).await;
        assert!(answer.status == 400 && answer.text().contains(cause), "{}", answer.text());
    }
    assert_eq!(ids(&cluster.ask("GET", "/v1/entities/visit?order=at", &[USER], "").await.json()), "nine ten later");
    assert_eq!(cluster.ask("GET", "/v1/entities/visit?order=secret", &[USER], "").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn totals_and_streams_compare_by_the_declared_type() {
    let cluster = visits().await;
    let groups =
        async |parameters: &str| get(&cluster, &format!("totals/visit?{parameters}")).await.json()["groups"].take();
    assert_eq!(
        groups("where=fee:lt:1&sum=fee&min=at&max=at&max=fee").await,
        json!([{
            "key": {}, "count": 2, "sum": { "fee": "0.30" },
            "min": { "at": "2030-01-01T09:00:00.000Z" }, "max": { "at": "2030-01-01T10:00:00.000Z", "fee": "0.20" },
        }])
    );
    assert_eq!(groups("where=fee:lt:0&sum=fee").await, json!([{ "key": {}, "count": 0, "sum": { "fee": "0.00" } }]));
    assert_eq!(groups("group=breaks").await, json!([{ "key": { "breaks": "2030-01-01T12:00:00.000Z" }, "count": 1 }]));

    let awaited = get(&cluster, "entities/visit/nine?until=at:lt:2030-01-01T10:00:00Z&until=fee:eq:0.1").await;
    assert_eq!(awaited.status, 200, "{}", awaited.text());

    let mut next = live(&cluster, "entities/visit?where=at:lt:2030-01-01T10:00:00Z").await;
    assert_eq!(next().await, "nine");
    put(&cluster, "visit/eight", &visit("2030-01-01T20:00:00+12:00", "0", "")).await;
    assert_eq!(next().await, "eight nine");
}
