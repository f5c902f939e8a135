//! Deployments of scripted kinds in whole clusters: spreading, refusals, indexes, migrations, splits and restores.

#![expect(clippy::disallowed_methods, reason = "reads the files of an archive")]

use std::path::Path;

use berth_node::config::{Config, IndexConfig, Restore};
use berth_node::entity::script::{GUARDED_SOURCE, STRICT_MODULE};
use berth_node::entity::{Registry, Timestamp};
use berth_shared::auth::{self, ApiKey};
use berth_shared::views::deployment_view::{DeploymentView, Refusal, Upload};
use berth_shared::views::release_view::Proposal;
use berth_testkit::TestCluster;
use berth_testkit::http::ask;
use serde_json::{Value, json};

const TALLY: &str = include_str!("../../../loadtests/scenarios/deployments/tally.js");
const SHAPES: &str = "/v1/totals/tally?group=shape";
/// The place of the layout version in an archived object.
const LAYOUT_AT: usize = 8;

fn upload(source: &str, release: u64, state_version: u32) -> Upload {
    let numbers = format!("export const release = {release}, stateVersion = {state_version};");
    let modules = [("tally.js".to_owned(), source.to_owned()), ("release.js".to_owned(), numbers)];
    Upload { modules: modules.into(), remove: Vec::new() }
}

fn build(nodes: usize, seed: u64, mut configure: impl FnMut(&mut Config)) -> TestCluster {
    let nodes = TestCluster::nodes(nodes).seed(seed).kinds(Registry::all_examples()).configure(|config| {
        config.scripts.enabled = true;
        configure(config);
    });
    nodes.with_gateway().build()
}

async fn start(nodes: usize, configure: impl FnMut(&mut Config)) -> TestCluster {
    let mut cluster = build(nodes, 1, configure);
    cluster.start().await;
    cluster
}

fn admin_key() -> ApiKey {
    // SHA-256 of admin-key.
    let hash = "sha256:69a5265506c94c77b787a7d7377b7685a0eff82e33920a71e7ee22cd6154953e".to_owned();
    ApiKey { name: "ops".to_owned(), hash, roles: vec!["admin".to_owned()], ..ApiKey::default() }
}

async fn deploy(cluster: &TestCluster, upload: impl Into<Proposal>) -> DeploymentView {
    let view = cluster.gateways[0].deploy(upload).await.unwrap();
    assert!(view.complete, "{view:?}");
    view
}

async fn refusal(cluster: &TestCluster, upload: Upload) -> String {
    cluster.gateways[0].deploy(upload).await.unwrap_err().to_string()
}

/// Adds to the first entities, and returns the release that has decided all of them.
async fn add(cluster: &TestCluster, entities: usize) -> Value {
    let (mut gateway, mut releases) = (cluster.gateway().await, Vec::new());
    for id in 0..entities {
        let answer = gateway.post(&format!("/v1/entities/tally/{id}/add"), &[], "{}").await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        releases.push(answer.json()["reply"]["release"].take());
    }
    releases.dedup();
    assert_eq!(releases.len(), 1, "{releases:?}");
    releases.remove(0)
}

/// Waits until queries work, and returns the number of entities in each state version.
async fn shapes(cluster: &TestCluster) -> Value {
    cluster.until("queries work", async || cluster.get(SHAPES).await.status == 200).await;
    let groups = cluster.get(SHAPES).await.json()["groups"].take();
    groups.as_array().unwrap().iter().map(|group| json!([group["key"]["shape"], group["count"]])).collect()
}

async fn backfilled(cluster: &TestCluster) -> String {
    let page = cluster.ask_node(0, "GET", "/metrics", "").await;
    let line = page.text().lines().find(|line| line.starts_with("berth_node_backfilled_entities")).unwrap();
    line.rsplit(' ').next().unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn deployments_reach_halves_and_late_nodes() {
    let mut cluster = start(3, |_| {}).await;
    deploy(&cluster, upload(TALLY, 1, 0)).await;
    assert_eq!(add(&cluster, 12).await, 1);
    cluster.stop(2).await;
    // The shards of that node have no owner yet.
    let untried = Proposal { accept: vec!["tally/untried".to_owned()], ..upload(TALLY, 2, 1).into() };
    assert_eq!(deploy(&cluster, untried).await.deployment.unwrap().number, 2);
    assert_eq!(deploy(&cluster, upload(TALLY, 2, 1)).await.deployment.unwrap().number, 2, "the same modules again");
    cluster.run(2).await.unwrap();
    cluster.join().await;
    cluster.ready().await;
    assert!(cluster.ask_node(0, "POST", "/v1/cluster/split", r#"{"to":6,"confirm":true}"#).await.status < 300);
    let has_split = async || cluster.gateways[0].deployment().await.shards.iter().map(|shard| shard.number).eq([2; 6]);
    cluster.until("all halves have the deployment", has_split).await;
    assert_eq!((shapes(&cluster).await, add(&cluster, 12).await), (json!([[1, 12]]), json!(2)));
    let state = cluster.get("/v1/entities/tally/7").await.json()["state"].take();
    assert_eq!(state, json!({ "shape": 1, "total": 2, "migrations": [1] }));
}

/// Without an owner, a shard needs further rounds, as one with many entities does.
#[tokio::test(start_paused = true)]
async fn harmless_releases_outlast_a_round() {
    let mut cluster = start(3, |_| {}).await;
    deploy(&cluster, upload(TALLY, 1, 0)).await;
    add(&cluster, 12).await;
    cluster.stop(2).await;
    assert_eq!(deploy(&cluster, upload(TALLY, 2, 1)).await.deployment.unwrap().number, 2);
}

#[tokio::test(start_paused = true)]
async fn unchanged_indexes_are_not_rebuilt() {
    let mut cluster = start(1, |_| {}).await;
    deploy(&cluster, upload(TALLY, 1, 0)).await;
    add(&cluster, 5).await;
    deploy(&cluster, upload(TALLY, 2, 0)).await;
    cluster.stop(0).await;
    cluster.run(0).await.unwrap();
    cluster.ready().await;
    deploy(&cluster, upload(TALLY, 3, 0)).await;
    assert_eq!((shapes(&cluster).await, backfilled(&cluster).await), (json!([[0, 5]]), "0".to_owned()));
    let by_total = "/v1/entities/tally?order=total";
    assert_eq!(cluster.get(by_total).await.code(), "no-index");
    deploy(&cluster, upload(&TALLY.replace("indexes: [", r#"indexes: [{ on: ["total"] }, "#), 4, 0)).await;
    assert_eq!(cluster.get(by_total).await.json()["entities"].as_array().unwrap().len(), 5);
    assert_eq!(backfilled(&cluster).await, "5");
    deploy(&cluster, upload(TALLY, 5, 0)).await;
    assert_eq!((cluster.get(by_total).await.code(), shapes(&cluster).await), ("no-index".to_owned(), json!([[0, 5]])));
}

#[tokio::test(start_paused = true)]
async fn a_repaired_migration_runs_again() {
    let cluster = start(1, |_| {}).await;
    deploy(&cluster, upload(TALLY, 1, 0)).await;
    add(&cluster, 6).await;
    add(&cluster, 2).await;
    let broken = TALLY.replace("migrate: (old) => (", "migrate: (old) => old.total > 1 ? old.no.such : (");
    let accept = vec!["tally/migrate".to_owned()];
    let view = deploy(&cluster, Proposal { accept, ..upload(&broken, 2, 1).into() }).await;
    assert_eq!(view.shards.iter().flat_map(|shard| &shard.migrations).map(|pass| pass.failed).sum::<u64>(), 2);
    assert_eq!((view.errors[0].file.as_deref(), view.errors[0].line), (Some("tally.js"), Some(12)));
    cluster.until("the totals are refused", async || cluster.get(SHAPES).await.code() == "incomplete").await;
    let partial = cluster.get(&format!("{SHAPES}&partial=true")).await.json();
    assert_eq!(partial, json!({ "groups": [{ "key": { "shape": 1 }, "count": 4 }], "unreadable": 2 }));
    let view = deploy(&cluster, upload(TALLY, 3, 1)).await;
    assert!(view.shards.iter().all(|shard| shard.migrations.is_empty()), "{view:?}");
    assert_eq!(shapes(&cluster).await, json!([[1, 6]]));
}

#[tokio::test(start_paused = true)]
async fn examples_give_way_unless_used() {
    let mut cluster = start(1, |config| config.scripts.examples = vec!["counter".to_owned()]).await;
    assert_eq!(cluster.ask("POST", "/v1/entities/counter/a/add", &[], "{}").await.status, 200);
    cluster.stop(0).await;
    cluster.machines[0].config.scripts.examples = vec!["topic".to_owned()];
    cluster.run(0).await.unwrap();
    cluster.ready().await;
    let named = |name: &str| upload(&TALLY.replace(r#""tally""#, &format!("{name:?}")), 1, 0);
    assert!(refusal(&cluster, named("counter")).await.contains("has entities of the example kind"));
    assert!(refusal(&cluster, named("topic")).await.contains("scripts.examples keeps"));
    deploy(&cluster, named("cart")).await;
    let kinds = cluster.get("/v1/kinds").await.json()["kinds"].take();
    let names = kinds.as_array().unwrap().iter().filter_map(|kind| kind["kind"].as_str());
    assert_eq!(names.filter(|name| !name.starts_with("berth-")).collect::<Vec<_>>(), ["cart", "counter", "topic"]);
    assert_eq!(cluster.ask("POST", "/v1/entities/cart/a/add", &[], "{}").await.json()["state"]["total"], 1);
    assert_eq!(cluster.get("/v1/entities/counter/a").await.json()["state"]["value"], 1);
}

#[tokio::test(start_paused = true)]
async fn settings_wait_for_their_kind() {
    let cluster = start(1, |config| {
        config.feed.kinds = vec!["tally".to_owned(), "berth-import".to_owned()];
        config.indexes = vec![IndexConfig { kind: "tally".to_owned(), on: vec!["total".to_owned()], with: Vec::new() }];
    })
    .await;
    let status = cluster.ask_node(0, "GET", "/v1/cluster", "").await;
    assert!(
        status.text().contains("feed.kinds waits for the kind tally") && status.text().contains("[[indexes]] waits")
    );
    assert_eq!(deploy(&cluster, upload(TALLY, 1, 0)).await.notices, [""; 0]);
    add(&cluster, 3).await;
    assert_eq!(cluster.get("/v1/entities/tally?order=total").await.json()["entities"].as_array().unwrap().len(), 3);
    assert_eq!(cluster.get("/v1/feed?kind=tally").await.text().matches(r#""added""#).count(), 3);
}

#[tokio::test(start_paused = true)]
async fn kinds_without_guards_raise_a_finding() {
    let cluster = start(1, |_| {}).await;
    let is_raised = async || cluster.ask_node(0, "GET", "/v1/cluster", "").await.text().contains("kinds-unguarded");
    assert!(!is_raised().await);

    let of_release_7 = Some("import \"berth/strict\";\n");
    for (mark, warning, is_expected) in [
        (None, "the kind is new", true),
        (of_release_7, "a command fails if it changes what a module holds", true),
        (Some(GUARDED_SOURCE), "in a closure or a private field", false),
        (of_release_7, "these files lack guards", true),
    ] {
        let mut upload = upload(TALLY, 1, 0);
        upload.modules.extend(mark.map(|source| (STRICT_MODULE.to_owned(), source.to_owned())));
        let changes = deploy(&cluster, upload).await.changes;
        assert!(changes.iter().any(|change| change.text.contains(warning)), "{changes:?}");
        cluster.until("the finding follows the deployment", async || is_raised().await == is_expected).await;
        assert_eq!(add(&cluster, 1).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn deployed_retention_trims_histories() {
    let cluster = start(1, |config| config.store.forced_trim_interval = Some(std::time::Duration::from_secs(2))).await;
    deploy(&cluster, upload(&TALLY.replace("indexes:", "retention: { last: 2 }, indexes:"), 1, 0)).await;
    for _ in 0..20 {
        add(&cluster, 1).await;
    }
    let events = async || cluster.get("/v1/entities/tally/0/events").await.json()["events"].as_array().unwrap().len();
    cluster.until("old events are removed", async || events().await < 20).await;
    assert_eq!(cluster.get("/v1/entities/tally/0").await.json()["state"]["total"], 20);
}

#[tokio::test(start_paused = true)]
async fn nodes_without_scripts_only_read() {
    let mut cluster = start(1, |_| {}).await;
    deploy(&cluster, upload(TALLY, 1, 0)).await;
    add(&cluster, 1).await;
    cluster.stop(0).await;
    cluster.machines[0].config.scripts.enabled = false;
    cluster.run(0).await.unwrap();
    cluster.until("the node serves", async || cluster.node(0).serves()).await;
    assert!(!cluster.node(0).is_ready());
    assert_eq!(cluster.get("/v1/entities/tally/0").await.json()["state"]["total"], 1);
    assert_eq!(cluster.ask("POST", "/v1/entities/tally/0/add", &[("prefer", "wait=1")], "{}").await.status, 503);
    let refused = cluster.gateways[0].deploy(upload(TALLY, 2, 0)).await;
    assert!(matches!(refused, Err(Refusal::Unavailable(why)) if why.contains("scripts.enabled")));
}

#[tokio::test(start_paused = true)]
async fn only_admins_deploy_and_see_errors() {
    let admin_auth =
        auth::Config { keys: vec![admin_key()], anonymous_roles: vec!["read".to_owned()], ..auth::Config::default() };
    let nodes = TestCluster::nodes(1).configure(|config| config.scripts.enabled = true);
    let guarded = berth_testkit::GatewayConfig { admin_auth, ..berth_testkit::GatewayConfig::default() };
    let cluster = nodes.with_gateway_config(guarded).with_gateway().start().await;
    let admin = [("authorization", "Bearer admin-key")];
    let send = async |method, port, headers, body: &str| {
        ask(&cluster.seams, method, port, "/v1/deployment", headers, body).await
    };
    let body = |source: &str| serde_json::to_string(&upload(source, 1, 0)).unwrap();
    assert_eq!(send("PUT", "gateway:90", &[], &body(TALLY)).await.status, 401);
    assert_eq!(send("PUT", "gateway:91", &[], &body(TALLY)).await.status, 403, "an open port that others reach");
    assert_eq!(send("PUT", "gateway:90", &admin, r#"{"module":{}}"#).await.status, 400);
    let large = format!("{TALLY}//{}", "x".repeat(900_000));
    assert_eq!(send("PUT", "gateway:90", &admin, &body(&large)).await.json()["deployment"]["number"], 1);
    assert_eq!(send("PUT", "gateway:90", &admin, &body(&large.repeat(2))).await.status, 422);
    let problem = send("PUT", "gateway:90", &admin, &body("\n\nlet = = 1;")).await.json();
    assert_eq!(
        (&problem["reason"], &problem["file"], &problem["line"]),
        (&json!("invalid-deployment"), &json!("tally.js"), &json!(3))
    );
    assert_eq!(add(&cluster, 1).await, 1, "the previous code serves");
    assert_eq!(send("GET", "gateway:90", &admin, "").await.json()["refused"]["line"], 3);
    let view = send("GET", "gateway:90", &[], "").await.json();
    assert_eq!(
        (&view["refused"], &view["showsErrors"], &view["complete"]),
        (&Value::Null, &json!(false), &json!(true))
    );
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_deployment_has_an_unknown_outcome() {
    let admin_auth = auth::Config { keys: vec![admin_key()], ..auth::Config::default() };
    let guarded = berth_testkit::GatewayConfig { admin_auth, ..berth_testkit::GatewayConfig::default() };
    let nodes = TestCluster::nodes(3).shards(1).configure(|config| config.scripts.enabled = true);
    let mut cluster = nodes.with_gateway_config(guarded).start().await;
    let outcome = async |cluster: &TestCluster| {
        let (admin, body) = ([("authorization", "Bearer admin-key")], serde_json::to_string(&upload(TALLY, 1, 0)));
        let answer = ask(&cluster.seams, "PUT", "gateway:90", "/v1/deployment", &admin, &body.unwrap()).await;
        (answer.status, answer.json()["outcome"].take())
    };

    // The owner gets the proposal, and has no quorum for it.
    let owner = cluster.owner_of("counter", "a");
    for place in (0..3).filter(|place| *place != owner) {
        cluster.stop(place).await;
    }
    assert_eq!(outcome(&cluster).await, (503, json!("unknown")));

    cluster.stop(owner).await;
    cluster.pass(5).await;
    assert_eq!(outcome(&cluster).await, (503, json!("not-applied")));
}

#[tokio::test(start_paused = true)]
async fn restores_serve_the_code_of_their_time() {
    let archive = tempfile::tempdir().unwrap();
    let url = archive.path().display().to_string();
    let mut cluster = start(1, |config| config.archive.url = Some(url.clone())).await;
    deploy(&cluster, upload(TALLY, 1, 1)).await;
    add(&cluster, 10).await;
    cluster.pass(5).await;
    let earlier = Restore::Time(Timestamp::from_micros(cluster.seams.clock.wall_micros()));
    cluster.pass(5).await;
    deploy(&cluster, upload(TALLY, 2, 2)).await;
    cluster.pass(5).await;
    cluster.shutdown().await;
    assert_eq!(description(archive.path()).unwrap()[LAYOUT_AT], 6, "earlier programs refuse the archive");
    for (restore, shards, release) in [(earlier, 3, 1), (earlier, 5, 1), (Restore::Latest, 2, 2)] {
        let mut restored = build(1, 2, |config| {
            (config.archive.restore_from, config.archive.restore) = (Some(url.clone()), Some(restore));
            config.cluster.shards = Some(shards);
        });
        restored.pass(120).await;
        restored.start().await;
        assert_eq!((shapes(&restored).await, add(&restored, 10).await), (json!([[release, 10]]), json!(release)));
        let kept =
            ask(&restored.seams, "GET", "gateway:90", "/v1/deployments", &[], "").await.json()["deployments"].take();
        let numbers: Vec<_> = kept.as_array().unwrap().iter().map(|kept| kept["number"].as_u64().unwrap()).collect();
        assert_eq!(numbers, (1..=release).rev().collect::<Vec<_>>());
        restored.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_kind_is_unknown_while_a_cluster_is_restored() {
    let archive = tempfile::tempdir().unwrap();
    let url = archive.path().display().to_string();
    let mut cluster = start(1, |config| config.archive.url = Some(url.clone())).await;
    deploy(&cluster, upload(TALLY, 1, 1)).await;
    cluster.pass(10).await;
    cluster.shutdown().await;
    let mut restored = build(3, 2, |config| {
        (config.archive.restore_from, config.archive.restore) = (Some(url.clone()), Some(Restore::Latest));
    });
    restored.pass(120).await;
    restored.launch_gateways().await;
    restored.launch().await;
    let mut gateway = restored.gateway().await;
    loop {
        let answer = gateway.get("/v1/kinds/tally").await;
        if answer.status == 200 {
            break;
        }
        assert_eq!(answer.code(), "unavailable");
        restored.seams.spawner.sleep(std::time::Duration::from_millis(10)).await;
    }
    restored.shutdown().await;
}

/// The object `cluster` of an archive.
fn description(folder: &Path) -> Option<Vec<u8>> {
    let mut paths = std::fs::read_dir(folder).ok()?.map(|entry| entry.unwrap().path());
    paths.find_map(|path| if path.ends_with("cluster") { std::fs::read(path).ok() } else { description(&path) })
}
