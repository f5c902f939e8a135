//! Families in whole clusters: Rust and script kinds that run each other, restores, recoveries, and the notice about a large family.

#[path = "../../shard/tests/executor/teams.rs"]
mod teams;

use std::path::Path;

use berth_node::config::{Config, Restore};
use berth_node::entity::{Registry, Timestamp};
use berth_shared::views::recovery_view::RecoveryView;
use berth_shared::views::release_view::Proposal;
use berth_testkit::TestCluster;
use berth_testkit::http::Answer;
use futures_util::future::join_all;
use serde_json::{Value, json};

/// Script kinds in the family of the Rust kind `team`. A ticket costs one of the team's count, and gets the next number of
/// `team.numbers`. `more` may replace members of the latter.
fn tickets(more: &str) -> String {
    format!(
        r#"import {{ kind, t }} from "berth";
        const [none, number] = [t.object({{}}), t.object({{ n: t.integer() }})];
        const set = (n) => ({{ events: [{{ type: "set", data: {{ n }} }}], reply: n }});
        const common = {{ state: number, initial: {{ n: 0 }}, events: {{ set: number }}, reply: t.integer(),
            evolve: {{ set: (_, data) => data }} }};
        kind({{ ...common, name: "team.numbers", commands: {{ next: none }}, decide: {{ next: ({{ n }}) => set(n + 1) }}, {more} }});
        kind({{ ...common, name: "team.ticket", commands: {{ open: none }}, decide: {{
            open(_, __, {{ id, run }}) {{
                const [team] = id.split("/");
                const n = run({{ kind: "team.numbers", id: `${{team}}/all`, command: "next" }});
                run({{ kind: "team", id: team, command: "follow", body: {{ deeds: [{{ add: -1 }}], hops: 1 }} }});
                return set(n);
            }},
        }} }});"#
    )
}

fn build(seed: u64, mut configure: impl FnMut(&mut Config)) -> TestCluster {
    let mut gateway = berth_testkit::GatewayConfig::default();
    gateway.auth.anonymous_roles = vec!["write".to_owned(), "erase".to_owned()];
    let nodes = TestCluster::nodes(1).seed(seed).shards(1).kinds(teams::kinds()).configure(|config| {
        (config.scripts.enabled, config.feed.kinds) = (true, vec!["*".to_owned()]);
        configure(config);
    });
    nodes.with_gateway_config(gateway).build()
}

async fn start(configure: impl FnMut(&mut Config)) -> TestCluster {
    let mut cluster = build(1, configure);
    cluster.start().await;
    cluster
}

async fn deploy(cluster: &TestCluster, source: String) {
    let accept = vec!["team.seat/migrate".to_owned()];
    let proposal = Proposal { modules: [("a.js".to_owned(), source)].into(), accept, ..Proposal::default() };
    assert!(cluster.gateways[0].deploy(proposal).await.unwrap().complete);
}

async fn post(cluster: &TestCluster, path: &str, body: Value) -> Answer {
    cluster.ask("POST", &format!("/v1/entities/{path}"), &[("prefer", "wait=5")], &body.to_string()).await
}

async fn act(cluster: &TestCluster, key: &str, deeds: Value) {
    let answer = post(cluster, &format!("{key}/act"), json!({ "deeds": deeds })).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
}

async fn events(cluster: &TestCluster, key: &str) -> Value {
    cluster.get(&format!("/v1/entities/{key}/events")).await.json()["events"].take()
}

#[tokio::test(start_paused = true)]
async fn scripts_and_rust_kinds_race_for_credits_without_a_gap() {
    let cluster = start(|_| {}).await;
    deploy(&cluster, tickets("")).await;
    act(&cluster, "team/t", json!([{ "add": 20 }])).await;
    let open = async |n: usize| match n % 4 {
        // A Rust command changes the team between those of the scripts.
        0 => post(&cluster, "team/t/act", json!({ "deeds": [] })).await,
        _ => post(&cluster, &format!("team.ticket/t/{n}/open"), json!({})).await,
    };
    let answers = join_all((0..40).map(open)).await;
    let tickets_only = answers.iter().enumerate().filter(|(n, _)| n % 4 != 0).map(|(_, answer)| answer.json());
    let (opened, refused): (Vec<_>, Vec<_>) = tickets_only.partition(|answer| answer["reply"].is_u64());
    let mut numbers: Vec<_> = opened.iter().filter_map(|answer| answer["reply"].as_u64()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=20).collect::<Vec<_>>(), "{refused:?}");
    assert!(refused.iter().all(|answer| answer["reason"] == "negative"), "{refused:?}");
    assert_eq!(cluster.get("/v1/entities/team.numbers/t/all").await.json()["state"]["n"], 20);

    // The relative is migrated, by the pass or for the command.
    act(&cluster, "team/t", json!([{ "add": 1 }])).await;
    deploy(&cluster, tickets("stateVersion: 1, migrate: ({ n }) => ({ n: n + 100 })")).await;
    assert_eq!(open(41).await.json()["reply"], 121);

    assert_eq!(cluster.ask("DELETE", "/v1/entities/team/t?erase=true", &[], "").await.status, 204);
    let erasures = async || {
        let page = cluster.get("/v1/feed?kind=team.ticket").await.json();
        let events = page["events"].as_array().cloned().unwrap_or_default();
        events.len() == 21 && events.iter().all(|event| event["data"]["erased"] == true)
    };
    cluster.until("the feed has one erasure for each ticket, and nothing else", erasures).await;
}

/// A script kind below `team`, whose seats must have different numbers. `more` may add members.
fn seats(more: &str) -> String {
    format!(
        r#"import {{ kind, reject, t }} from "berth";
        const number = t.object({{ n: t.integer() }});
        const set = (data) => ({{ events: [{{ type: "set", data }}] }});
        const isTaken = (n, query) => query("team.seat", "number", {{ where: {{ n }}, limit: 1 }}).length > 0;
        kind({{ name: "team.seat", state: number, initial: {{ n: 0 }}, commands: {{ take: number, set: number }},
            events: {{ set: number }}, evolve: {{ set: (_, data) => data }},
            indexes: [{{ name: "number", on: ["@tenant", "n"] }}],
            decide: {{ set: (_, body) => set(body), take: (_, body, {{ query }}) => (isTaken(body.n, query) ? reject("taken") : set(body)) }},
            {more} }});"#
    )
}

#[tokio::test(start_paused = true)]
async fn queries_of_scripts_see_only_migrated_entities() {
    // Otherwise a trial would refuse the migration that fails.
    let cluster = start(|config| config.scripts.development = true).await;
    deploy(&cluster, seats("")).await;
    let take = async |id: &str, n: u32| post(&cluster, &format!("team.seat/{id}/take"), json!({ "n": n })).await;
    for team in ["team/t", "team/u"] {
        act(&cluster, team, json!([])).await;
    }
    let racers = join_all((0..64).map(async |racer| take(&format!("t/racer-{racer}"), 1).await)).await;
    let losers = racers.iter().filter(|answer| answer.json()["reason"] == "taken").count();
    assert_eq!((racers.iter().filter(|answer| answer.status == 200).count(), losers), (1, 63));
    for n in 2..200 {
        assert_eq!(take(&format!("t/{n}"), n).await.status, 200);
    }
    assert_eq!(take("u/a", 777).await.status, 200);

    let migrate = "stateVersion: 1, migrate({ n }) { if (n === 777) throw new Error('no'); return { n: n + 1000 }; }";
    deploy(&cluster, seats(migrate)).await;
    // The gateway repeats the command until the family is migrated.
    assert_eq!(take("t/new", 1099).await.json()["reason"], "taken");
    assert_eq!(take("t/new", 99).await.status, 200);
    let refused = take("u/b", 1777).await;
    assert!(refused.status == 503 && refused.json()["reason"] == "needs-repair", "{}", refused.text());
    assert_eq!(post(&cluster, "team.seat/u/c/set", json!({ "n": 5 })).await.status, 200);

    deploy(&cluster, seats("stateVersion: 1, migrate: ({ n }) => ({ n: n + 1000 })")).await;
    assert_eq!(take("u/b", 1777).await.json()["reason"], "taken");
}

async fn restored(archive: &Path, time: Timestamp) -> TestCluster {
    let configure = |config: &mut Config| {
        config.archive.restore_from = Some(archive.display().to_string());
        config.archive.restore = Some(Restore::Time(time));
    };
    let mut cluster = build(2, configure);
    // Its clock must be past the archive.
    cluster.pass(120).await;
    cluster.start().await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_a_group_whole_and_finishes_an_erasure() {
    let archive = tempfile::tempdir().unwrap();
    let mut cluster = start(|config| config.archive.url = Some(archive.path().display().to_string())).await;
    cluster.pass(10).await;
    act(&cluster, "team/gone", json!([{ "run": ["a", [{ "run": ["note", []] }]] }])).await;
    act(&cluster, "team/t", json!([{ "add": 2 }])).await;
    act(&cluster, "team.task/t/b", json!([{ "run": ["team", [{ "add": -1 }]] }])).await;
    let inside: Timestamp = events(&cluster, "team/t").await[1]["time"].as_str().unwrap().parse().unwrap();
    cluster.pass(10).await;
    // A program without the kind of notes cannot finish the sweep.
    cluster.stop(0).await;
    cluster.kinds = Registry::new().add(teams::Level::<0>).unwrap().add(teams::Level::<1>).unwrap();
    cluster.run(0).await.unwrap();
    cluster.ready().await;
    assert_eq!(cluster.ask("DELETE", "/v1/entities/team/gone?erase=true", &[], "").await.status, 204);
    cluster.pass(10).await;
    assert_eq!(post(&cluster, "team/gone/act", json!({ "deeds": [] })).await.status, 503);
    cluster.shutdown().await;

    let cluster = restored(archive.path(), inside).await;
    let report = cluster.running().next().unwrap().later_erasures().to_string();
    // The parent's marker also covers the note, which the sweep has not reached.
    let family = "\n  team/gone: team/gone, team.task/gone/a, team.task.note/gone/a/a";
    assert!(report.starts_with("3 entities were erased") && report.ends_with(family), "{report}");
    assert_eq!(cluster.get("/v1/entities/team/t").await.json()["state"]["count"], 1);
    assert_eq!(cluster.get("/v1/entities/team.task/t/b").await.status, 200);
    cluster.pass(5).await;
    act(&cluster, "team/gone", json!([{ "run": ["a", []] }])).await;
    let note = events(&cluster, "team.task.note/gone/a/a").await;
    assert_eq!((note.as_array().unwrap().len(), &note[0]["data"]["erased"]), (1, &json!(true)));
}

#[tokio::test(start_paused = true)]
async fn a_recovery_keeps_the_groups_of_its_log_whole() {
    let mut gateway = berth_testkit::GatewayConfig::default();
    gateway.auth.anonymous_roles = vec!["write".to_owned()];
    let nodes = TestCluster::nodes(2).shards(1).kinds(teams::kinds()).configure(|config| config.cluster.replicas = 2);
    let mut cluster = nodes.with_gateway_config(gateway).start().await;
    let spend = json!([{ "run": ["team", [{ "add": -1 }]] }, { "read": "note" }]);
    act(&cluster, "team/t", json!([{ "add": 9 }])).await;
    act(&cluster, "team.task/t/1", spend.clone()).await;
    let survivor = cluster.owner_of("team", "t");
    cluster.stop(1 - survivor).await;
    // Its group may reach the log, but cannot be committed.
    assert_ne!(post(&cluster, "team.task/t/2/act", json!({ "deeds": spend })).await.status, 200);
    cluster.pass(15).await;
    let survey: RecoveryView =
        serde_json::from_value(cluster.ask_node(survivor, "GET", "/v1/recovery", "").await.json()).unwrap();
    assert_eq!(survey.shards.len(), 2, "{survey:?}");
    for lost in survey.shards {
        let (path, body) = (format!("/v1/recovery/{}", lost.shard), json!({ "confirm": lost.confirm }).to_string());
        let answer = cluster.ask_node(survivor, "POST", &path, &body).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    cluster.until("it answers", async || cluster.get("/v1/entities/team/t").await.status == 200).await;
    act(&cluster, "team.task/t/3", spend).await;
    let tasks = cluster.get("/v1/entities/team.task?prefix=t/").await.json()["entities"].as_array().unwrap().len();
    assert!(tasks >= 2 && cluster.get("/v1/entities/team/t").await.json()["state"]["count"] == 9 - tasks, "{tasks}");
}

#[tokio::test(start_paused = true)]
async fn a_family_above_the_shard_size_is_named() {
    let cluster = start(|config| config.cluster.shard_size.0 = 1 << 20).await;
    let blob = r#"import { kind, t } from "berth";
        const put = t.object({ text: t.string() });
        kind({ name: "team.blob", state: t.object({}), initial: {}, commands: { put }, events: { put },
            decide: { put: (_, data) => ({ events: [{ type: "put", data }] }) }, evolve: { put: () => ({}) } });"#;
    deploy(&cluster, blob.to_owned()).await;
    for (team, blobs) in [("large", 12), ("small", 1)] {
        act(&cluster, &format!("team/{team}"), json!([])).await;
        for n in 0..blobs {
            let answer =
                post(&cluster, &format!("team.blob/{team}/{n}/put"), json!({ "text": "x".repeat(100_000) })).await;
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
    }
    cluster.pass(70).await;
    let status = cluster.ask_node(0, "GET", "/v1/cluster", "").await;
    assert!(status.text().contains("the family team/large is too large: it has 2 MiB"), "{}", status.text());
}
