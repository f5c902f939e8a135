//! Data stored by earlier releases opens completely, gives the responses that each release gave, takes writes, and has equal
//! replicas. `tests/released/README.md` describes the samples.
#![expect(clippy::disallowed_methods, reason = "the files are the test's own")]

#[path = "../../../../loadtests/harness/programs/added_field/tabs.rs"]
#[expect(dead_code, reason = "only the second release opens the sample")]
mod tabs;

use std::fmt::Write;
use std::fs;
use std::path::Path;

use axum::Router;
use axum::routing::post;
use berth_gateway::{Additions, Caller, Refusal};
use berth_node::app;
use berth_node::config::IndexConfig;
use berth_node::entity::{self, Registry};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::process::config::{self, Validate};
use berth_shared::telemetry::{Metrics, Tracing};
use berth_testkit::TestCluster;
use berth_testkit::http::{Connection, ask};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::JSON;

const NODES: usize = 3;
/// 2027-01-06, which is after the last sample was written.
const FIRST_START_SECONDS: u64 = 1_799_193_600;
const COMPARISON: &str = "/v1/cluster/comparison";

/// An unpacked sample.
pub(crate) struct Sample {
    pub(crate) folder: TempDir,
    pub(crate) expected: Value,
    /// The time of its last start, in seconds since 1970.
    start_seconds: u64,
}

impl Sample {
    pub(crate) fn unpack(name: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/{name}.tar.zst"));
        unpack(&archive, folder.path());
        let expected = serde_json::from_slice(&fs::read(folder.path().join("expected.json")).unwrap()).unwrap();
        Self { folder, expected, start_seconds: FIRST_START_SECONDS }
    }

    /// Starts the cluster of `berth --data` in this process, an hour after its last start.
    async fn start(&mut self, kinds: Registry) -> TestCluster {
        let name = |place: usize| format!("node-{}", place + 1);
        let addresses: Vec<String> = (0..NODES).map(|place| format!("{}:7400", name(place))).collect();
        let mut listen = addresses.iter().cloned();
        let has = |field: &str| self.expected.get(field).is_some();
        let nodes = TestCluster::nodes(NODES).kinds(kinds).configure(|config| {
            config.listen = listen.next().unwrap();
            (config.cluster.seeds, config.cluster.shards) = (addresses.clone(), None);
            config.scripts.enabled = has("next") || has("orders");
            config.feed.kinds.extend(has("feed").then(|| "*".to_owned()));
            config.indexes.extend(has("queries").then(|| index("counter", &["value"], &[])));
            config.indexes.extend(has("totals").then(|| index("cart", &["status", "@updated"], &["totalCents"])));
        });

        self.start_seconds += 3600;
        let mut cluster = nodes.seed(self.start_seconds).with_gateway().build();
        let offset_seconds =
            self.start_seconds.cast_signed() - (cluster.seams.clock.wall_micros() / 1_000_000).cast_signed();
        for (place, machine) in cluster.machines.iter_mut().enumerate() {
            machine.directory = Some(self.folder.path().join("data").join(name(place)));
            machine.clock.set(offset_seconds);
        }
        cluster.seams = cluster.machines[0].seams.clone();
        cluster.start().await;
        cluster
    }
}

fn index(kind: &str, on: &[&str], with: &[&str]) -> IndexConfig {
    let names = |fields: &[&str]| fields.iter().map(|field| (*field).to_owned()).collect();
    IndexConfig { kind: kind.to_owned(), on: names(on), with: names(with) }
}

/// Unpacks a tar archive that has plain files and folders only.
pub(crate) fn unpack(archive: &Path, into: &Path) {
    const BLOCK_BYTES: usize = 512;
    let packed = fs::read(archive).unwrap();
    let mut bytes = &zstd::decode_all(&packed[..]).unwrap()[..];
    while let Some((header, rest)) = bytes.split_at_checked(BLOCK_BYTES).filter(|(header, _)| header[0] != 0) {
        let text =
            |field: &'_ [u8]| String::from_utf8(field.split(|byte| *byte == 0).next().unwrap().to_vec()).unwrap();
        let path = into.join(text(&header[345..500])).join(text(&header[..100]));
        let length = usize::from_str_radix(text(&header[124..136]).trim(), 8).unwrap();
        match header[156] {
            b'5' => fs::create_dir_all(&path).unwrap(),
            b'0' => fs::write(&path, &rest[..length]).unwrap(),
            other => panic!("{} is of kind {other}", path.display()),
        }
        bytes = &rest[length.next_multiple_of(BLOCK_BYTES)..];
    }
}

fn path_of(kind: &str, id: &str) -> String {
    id.bytes().fold(format!("/v1/entities/{kind}/"), |mut path, byte| {
        write!(path, "%{byte:02X}").unwrap();
        path
    })
}

pub(crate) async fn check(gateway: &mut Connection, expected: &Value) {
    let entities = expected["entities"].as_array().unwrap();
    assert!(entities.len() > 50, "there is something to compare");
    for entity in entities {
        let path = path_of(entity["kind"].as_str().unwrap(), entity["id"].as_str().unwrap());
        let answer = gateway.get(&path).await;
        assert_eq!(u64::from(answer.status), entity["status"].as_u64().unwrap(), "{path}");
        if answer.status == 200 {
            assert_eq!(answer.json(), entity["body"], "{path}");
        }
        if answer.status != 404 {
            assert_eq!(gateway.get(&format!("{path}/events?limit=1000")).await.json(), entity["events"], "{path}");
        }
    }
    for (kind, listing) in expected["listing"].as_object().unwrap() {
        assert_eq!(&gateway.get(&format!("/v1/entities/{kind}?limit=1000")).await.json(), listing, "{kind}");
    }
    assert_eq!(gateway.get("/v1/entities/counter/long?version=300").await.json(), expected["past"]);
    for (path, answer) in expected["queries"].as_object().into_iter().flatten() {
        assert_eq!(&gateway.get(path).await.json(), answer, "{path}");
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Waits for background work, which can take longer than a start. `probe` says what is still missing.
async fn await_work(cluster: &TestCluster, probe: impl AsyncFn() -> Result<(), String>) {
    for _ in 0..300 {
        if probe().await.is_ok() {
            return;
        }
        cluster.pass(1).await;
    }
    probe().await.unwrap();
}

fn expect_equal(found: &Value, expected: &Value) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{found} instead of {expected}")) }
}

async fn await_newest_version(cluster: &TestCluster) {
    await_work(cluster, async || {
        let view = cluster.ask_node(0, "GET", "/v1/cluster", "").await.json();
        expect_equal(&view["version"]["committed"], &json!(ClusterVersion::NEWEST))
    })
    .await;
}

async fn command(cluster: &TestCluster, path: &str, body: &Value) -> Value {
    let answer = cluster.ask("POST", path, &[JSON], &body.to_string()).await;
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    answer.json()
}

/// The transfers that were under way complete, and no money is lost.
async fn check_transfers(cluster: &TestCluster, unfinished: &Value) {
    let state = async |kind, id: &Value| cluster.get(&path_of(kind, id.as_str().unwrap())).await.json()["state"].take();
    for transfer in items(&unfinished["transfers"]) {
        await_work(cluster, async || expect_equal(&state("transfer", transfer).await["phase"], &json!("completed")))
            .await;
    }

    let mut cents = 0;
    for account in items(&unfinished["accounts"]) {
        cents += state("account", account).await["balanceCents"].as_u64().unwrap();
    }
    assert_eq!(unfinished["cents"], cents);
}

/// The sample's cursor leads to each later event of the counters once.
async fn check_feed(cluster: &TestCluster, expected: &Value) {
    let mut seen = items(&expected["feed"]["before"]).to_vec();
    let mut page = expected["feed"].clone();
    while page["caughtUp"] != true {
        let path = format!("/v1/feed?kind=counter&cursor={}", page["cursor"].as_str().unwrap());
        await_work(cluster, async || expect_equal(&json!(cluster.get(&path).await.status), &json!(200))).await;
        page = cluster.get(&path).await.json();
        seen.extend(items(&page["events"]).iter().map(|event| json!([event["id"], event["version"]])));
    }

    let mut stored = Vec::new();
    for counter in items(&expected["entities"]).iter().filter(|entity| entity["kind"] == "counter") {
        stored.extend(items(&counter["events"]["events"]).iter().map(|event| json!([counter["id"], event["version"]])));
    }
    seen.sort_by_key(Value::to_string);
    stored.sort_by_key(Value::to_string);
    assert_eq!(seen, stored);
}

/// Checks what only some samples have.
async fn check_features(cluster: &TestCluster, expected: &Value) {
    if let Some(unfinished) = expected.get("unfinished") {
        check_transfers(cluster, unfinished).await;
    }
    if expected.get("feed").is_some() {
        check_feed(cluster, expected).await;
    }
    if let Some(totals) = expected.get("totals") {
        let path = "/v1/totals/cart?group=status&sum=totalCents";
        await_work(cluster, async || expect_equal(&cluster.get(path).await.json()["groups"], totals)).await;
    }
    if let Some(sequence) = expected.get("sequence") {
        let headers = [JSON, ("berth-sequence", sequence["header"].as_str().unwrap())];
        let answer = cluster.ask("POST", sequence["path"].as_str().unwrap(), &headers, r#"{"by":1}"#).await;
        assert_eq!(answer.status, 409, "{answer:?}");
    }
    if let Some(key) = expected["key"].as_str() {
        let headers = [JSON, ("idempotency-key", key)];
        let answer = cluster.ask("POST", "/v1/entities/counter/c59/add", &headers, r#"{"by": 1}"#).await;
        assert_eq!(answer.header("idempotency-replayed"), "true", "{answer:?}");
    }
    for retry in items(&expected["retries"]) {
        let (account, cents, key, first) = (&retry[0], &retry[1], &retry[2], &retry[3]);
        let path = format!("{}/deposit", path_of("account", account.as_str().unwrap()));
        let headers = [JSON, ("idempotency-key", key.as_str().unwrap())];
        let answer = cluster.ask("POST", &path, &headers, &format!(r#"{{"amountCents": {cents}}}"#)).await;
        assert_eq!(
            (answer.header("idempotency-replayed"), &answer.json()["reply"]),
            ("true", &first["reply"]),
            "{answer:?}"
        );
    }
    if let Some(next) = expected.get("next") {
        let answer = cluster.ask("POST", next["path"].as_str().unwrap(), &[], "{}").await;
        assert_eq!(answer.json(), next["body"], "the stored code runs");
    }
}

/// Runs a whole pass of the comparison. The result of an earlier pass, which a sample may have, does not count.
async fn assert_equal_replicas(cluster: &TestCluster) {
    let view = async || cluster.ask_node(0, "GET", COMPARISON, "").await.json();
    let has_ended = async || expect_equal(&view().await["running"], &json!(false));
    await_work(cluster, has_ended).await;
    let before = view().await;

    assert_eq!(cluster.ask_node(0, "POST", COMPARISON, "").await.status, 202);
    await_work(cluster, has_ended).await;
    let after = view().await;
    assert!(items(&after["shards"]).len() > 1, "{after}");
    for (shard, earlier) in items(&after["shards"]).iter().zip(items(&before["shards"])) {
        assert!(shard["outcome"] == "equal" && shard["finishedAt"] != earlier["finishedAt"], "{shard}");
    }
}

/// Opens a sample twice, so that the second start reads what the first has rewritten. Then it writes to every counter.
async fn opens_whole(name: &str, shards: Option<u16>) {
    println!("the sample {name}");
    let mut sample = Sample::unpack(name);
    let mut cluster = sample.start(Registry::all_examples()).await;
    check(&mut cluster.gateway().await, &sample.expected).await;
    await_newest_version(&cluster).await;
    cluster.shutdown().await;

    let mut cluster = sample.start(Registry::all_examples()).await;
    check(&mut cluster.gateway().await, &sample.expected).await;
    check_features(&cluster, &sample.expected).await;
    if let Some(shards) = shards {
        let counts = cluster.running().flat_map(app::Handle::parts).map(berth_shared::part::Part::count);
        assert!(counts.eq(vec![shards; usize::from(shards) * NODES]));
    }

    let is_counter = |entity: &&Value| entity["kind"] == "counter" && entity["status"] == 200;
    let counters: Vec<&Value> = items(&sample.expected["entities"]).iter().filter(is_counter).collect();
    assert!(!counters.is_empty(), "there is something to write to");
    for counter in counters {
        let path = path_of("counter", counter["id"].as_str().unwrap());
        let written = command(&cluster, &format!("{path}/add"), &json!({ "by": 1 })).await;
        assert_eq!(written["version"], counter["body"]["version"].as_u64().unwrap() + 1, "{path}");
        assert_eq!(written["state"]["value"], counter["body"]["state"]["value"].as_i64().unwrap() + 1, "{path}");
    }
    assert_equal_replicas(&cluster).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn data_of_the_first_builds_opens_whole() {
    for name in ["2963196/stopped", "2963196/killed", "0.1.0/killed"] {
        opens_whole(name, None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn data_with_splits_or_scripts_opens_whole() {
    for (name, shards) in [("split/killed", Some(8)), ("0.2.0/killed", Some(8)), ("scripts/killed", None)] {
        opens_whole(name, shards).await;
    }
}

#[tokio::test(start_paused = true)]
async fn data_of_later_releases_opens_whole() {
    for release in ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"] {
        opens_whole(&format!("{release}/killed"), None).await;
    }
}

#[tokio::test(start_paused = true)]
async fn data_of_a_held_cluster_opens_whole() {
    opens_whole("0.7.0/held", None).await;
}

fn ids(page: &Value) -> Vec<Value> {
    items(&page["entities"]).iter().map(|entity| entity["id"].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn indexes_of_times_as_text_are_rebuilt() {
    let mut sample = Sample::unpack("0.3.0/times");
    let mut cluster = sample.start(Registry::all_examples()).await;
    let queries = |field: &str| sample.expected[field].as_object().unwrap();
    for (path, expected) in queries("orders") {
        await_work(&cluster, async || {
            let answer = cluster.get(path).await;
            if answer.status != 200 {
                assert_eq!(answer.status, 503, "{path}: {answer:?}");
                return Err(answer.text().to_owned());
            }
            assert_eq!(ids(&answer.json()), items(expected), "{path}");
            Ok(())
        })
        .await;
    }
    for (path, expected) in queries("ranges") {
        assert_eq!(ids(&cluster.get(path).await.json()), items(expected), "{path}");
    }

    // This is the first instant of all, but as text it sorts in the middle.
    let visit = json!({ "at": "2030-01-01T13:59:00+14:00", "room": "a", "fee": 1 });
    command(&cluster, "/v1/entities/visit/first/put", &visit).await;
    assert_eq!(ids(&cluster.get("/v1/entities/visit?order=at&limit=1").await.json()), ["first"]);
    assert_equal_replicas(&cluster).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_that_lack_a_field_are_healed() {
    let mut sample = Sample::unpack("0.4.0/snapshots");
    let mut cluster = sample.start(tabs::with_tips::kinds().unwrap()).await;
    let wrong = sample.expected["states"].as_object().unwrap();
    assert!(wrong.len() == 12 && wrong.values().all(|state| state["tip"] == 0));

    // No tab is read before this, so only the background pass can correct their index rows.
    await_work(&cluster, async || {
        let view = cluster.ask_node(0, "GET", "/v1/cluster", "").await.json();
        let has_healed = |finding: &&Value| {
            finding["code"] == "states-healed" && finding["text"].as_str().unwrap().contains("corrected 12 ")
        };
        expect_equal(&json!(items(&view["findings"]).iter().filter(has_healed).count()), &json!(NODES))
    })
    .await;
    let totals = cluster.get("/v1/totals/tab?sum=total").await.json();
    assert_eq!(totals["groups"][0]["sum"]["total"], 12 * 52 + 20, "{totals}");

    let payment = json!({ "cents": 1, "tip": 1, "times": 1, "note": "" });
    for tab in wrong.keys() {
        let written = command(&cluster, &format!("/v1/entities/tab/{tab}/pay"), &payment).await;
        assert_eq!(written["state"], json!({ "total": 54, "tip": 51, "closed": false }));
    }
    assert_equal_replicas(&cluster).await;
    cluster.shutdown().await;
}

/// The route to which the keys of the sample belong. It sends each command of its body, and an empty id creates an entity.
async fn run(caller: Caller, body: String) -> Result<(), Refusal> {
    let commands: Vec<(String, String, Value)> = serde_json::from_str(&body)?;
    for (id, name, arguments) in commands {
        let command = match id.is_empty() {
            true => caller.create("counter", &name, arguments),
            false => caller.entity("counter", id).execute(&name, arguments),
        };
        command.await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn stored_keys_of_routes_prevent_a_second_effect() {
    let mut sample = Sample::unpack("0.5.0/routes");
    let mut cluster = sample.start(Registry::all_examples()).await;
    let nodes = cluster.machines.iter().map(|machine| machine.config.listen.clone()).collect();
    let mut config = berth_gateway::Config { listen: "routes:80".to_owned(), nodes, ..Default::default() };
    config.auth.anonymous_roles = vec!["write".to_owned()];
    let additions = Additions::new(Router::new().route("/run", post(run)));
    let metrics = Metrics::new(&[("role", "gateway")]).unwrap();
    let gateway = berth_gateway::start_with(config, Some(additions), cluster.seams.clone(), Tracing::OFF, metrics);
    cluster.gateways.push(Box::pin(gateway).await.unwrap());
    cluster.gateways[1].ready().await;

    let route = &sample.expected["route"];
    let send = async |key: &str| {
        let body = route["body"].to_string();
        let answer = ask(&cluster.seams, "POST", "routes:80", "/run", &[("idempotency-key", key)], &body).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    };
    send(route["key"].as_str().unwrap()).await;
    check(&mut cluster.gateway().await, &sample.expected).await;
    check_features(&cluster, &sample.expected).await;

    send("another").await;
    let listing = cluster.get("/v1/entities/counter?limit=1000").await.json();
    assert_eq!(ids(&listing).len(), ids(&sample.expected["listing"]["counter"]).len() + 1);
    assert_equal_replicas(&cluster).await;
    cluster.shutdown().await;
}

/// Loads a settings file as it is, and again with each of the settings that it only shows in a comment.
fn loads<T>(file: &str)
where
    T: DeserializeOwned + Serialize + Default + Validate,
{
    let load = |text: &str| config::load_from::<T>(Some(("released", text)), config::PREFIX, []).map(|_| ());
    load(file).unwrap();
    let is_setting = |line: &str| {
        let key = line.strip_prefix("# ").and_then(|line| line.split_once(" = "));
        key.is_some_and(|(key, _)| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'))
    };
    let shown: Vec<&str> = file.lines().filter(|line| is_setting(line)).collect();
    assert!(shown.len() > 5, "there is something to try");
    for line in shown {
        // Some need others beside them, which is told without calling the key unknown.
        let loaded = load(&file.replacen(line, &line[2..], 1));
        assert!(!loaded.is_err_and(|error| matches!(error, config::Error::UnknownKey { .. })), "{line}");
    }
}

#[test]
fn settings_of_earlier_programs_are_known() {
    loads::<berth_node::config::Config>(include_str!("../released/2963196/node.toml"));
    loads::<berth_gateway::Config>(include_str!("../released/2963196/gateway.toml"));
}
