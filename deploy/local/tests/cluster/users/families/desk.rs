//! A help desk in JavaScript: rules while its companies migrate, and what is left of one that is deleted or erased.

use std::cell::Cell;
use std::time::Duration;

use berth_shared::views::release_view::Proposal;
use berth_testkit::TestCluster;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::super::{Caller, with_callers};

const DESK: &str = r#"import { allow, kind, reject, t } from "berth";
    const [none, users, text] = [t.object({}), t.array(t.string()), t.object({ text: t.string() })];
    const [co, STAFF] = [(id) => id.split("/")[0], { in: "@co.admins" }];
    kind({ name: "co", state: t.object({ admins: users, guests: users, quota: t.integer() /*field*/ }),
        initial: { admins: [], guests: [], quota: 0 /*initial*/ }, shownPast: true,
        access: [allow.run(["purge", "redeem"], { in: "admins" })], erasing: ["purge", "redeem"],
        commands: { found: none, add: t.object({ by: t.integer() }), purge: none, redeem: none },
        events: { founded: none, added: t.object({ by: t.integer() }) },
        decide: { found: () => ({ events: [{ type: "founded" }] }), purge: () => ({ erase: true }),
            redeem: (_, __, { id }) => ({ erase: true, messages: [{ kind: "co", id: `${id}2`, command: "found" }] }),
            add: ({ quota }, data) => (quota + data.by < 0 ? reject("quota") : { events: [{ type: "added", data }] }) },
        evolve: { founded(it) { it.admins = ["key:alice"]; it.guests = ["key:bob"]; }, added(it, { by }) { it.quota += by; } },
        /*co*/ });
    kind({ name: "co.ticket", state: t.object({ text: t.string(), at: t.integer(), next: t.ref("co.ticket") }),
        initial: { text: "", at: 0, next: "" }, shownState: ["text", "next"], shownEvents: ["said"], shownPast: true,
        access: [allow.read(STAFF), allow.run(["say", "purge"], STAFF)], erasing: ["purge"],
        indexes: [{ on: ["@tenant"], with: ["next"] }],
        commands: { say: text, remind: t.object({ count: t.integer() }), set: none, ring: none, purge: none },
        events: { said: text, set: t.object({ at: t.integer() }) },
        due: ({ at }) => (at ? { at, command: "ring" } : null),
        decide: {
            say(_, data, { id, run }) {
                run({ kind: "co", id: co(id), command: "add", body: { by: 1 } });
                return { events: [{ type: "said", data }] };
            },
            remind: (_, { count }, { id, now }) => ({ events: [{ type: "set", data: { at: 0 } }],
                messages: Array.from({ length: count }, (_, n) =>
                    ({ kind: "co.ticket", id: `${co(id)}/reminder`, command: "say", body: { text: `${n}` }, at: now + 5000 })) }),
            set: (_, __, { now }) => ({ events: [{ type: "set", data: { at: now + 100 } }] }),
            ring(_, __, { id, run }) {
                run({ kind: "co", id: co(id), command: "add", body: { by: -5 } });
                return { events: [{ type: "set", data: { at: 0 } }] };
            },
            purge: () => ({ erase: true }),
        },
        evolve: { said: (it, { text }) => ({ ...it, text }), set: (it, { at }) => ({ ...it, at }) } });"#;

/// The list of guests becomes that of the admins, and only then do its users read tickets. So no release lets Bob read one.
const NARROWED: [(&str, &str); 2] = [
    (
        "/*co*/",
        "stateVersion: 1, migrate(it) { if (it.quota > 99) throw Error(); return { ...it, guests: it.admins }; }",
    ),
    ("@co.admins", "@co.guests"),
];

fn upload(changes: &[(&str, &str)]) -> Proposal {
    let source = changes.iter().fold(DESK.to_owned(), |source, (from, to)| source.replace(from, to));
    let accept = ["co", "co.ticket/read", "co.ticket/run"].map(str::to_owned).into();
    Proposal { modules: [("desk.js".to_owned(), source)].into(), accept, ..Proposal::default() }
}

async fn deploy(cluster: &TestCluster, changes: &[(&str, &str)]) {
    assert!(cluster.gateways[0].deploy(upload(changes)).await.unwrap().complete);
}

/// The company `z` has the ticket 1, and a quota of 1.
async fn started() -> TestCluster {
    let nodes = TestCluster::nodes(1).shards(1).configure(|config| config.scripts.enabled = true);
    let cluster = with_callers(nodes, []).start().await;
    deploy(&cluster, &[]).await;
    serve(&cluster, "co/z/found", json!({})).await;
    serve(&cluster, "co.ticket/z/1/say", json!({ "text": "secret" })).await;
    cluster
}

async fn serve(cluster: &TestCluster, path: &str, body: Value) -> Value {
    Caller(cluster, "server").run(path, body).await
}

/// The statuses of all ways to read the ticket.
async fn reads(caller: Caller<'_>) -> Vec<u16> {
    let paths = [
        "co.ticket/z/1",
        "co.ticket/z/1?consistency=stale",
        "co.ticket/z/1?version=1",
        "co.ticket/z/1/events",
        "co.ticket?prefix=z/&include=state",
        "co.ticket?where=@tenant:eq:z&include=next",
        "/v1/totals/co.ticket?where=@tenant:eq:z",
    ];
    join_all(paths.map(async |path| caller.status(&format!("GET {path}")).await)).await
}

/// Deploys, and repeats `check` meanwhile and once afterwards. Other companies come first, so the pass needs two steps to reach `z`.
async fn during_deployment(cluster: &TestCluster, changes: &[(&str, &str)], check: impl AsyncFn()) {
    join_all((0..128).map(async |n| serve(cluster, &format!("co/c{n}/found"), json!({})).await)).await;
    let is_deployed = Cell::new(false);
    let deploying = async {
        deploy(cluster, changes).await;
        is_deployed.set(true);
    };
    let checking = async {
        while !is_deployed.get() {
            check().await;
            cluster.seams.spawner.sleep(Duration::from_millis(10)).await;
        }
        check().await;
    };
    tokio::join!(deploying, checking);
}

#[tokio::test(start_paused = true)]
async fn a_migration_of_the_parent_changes_no_reader() {
    let cluster = started().await;
    let check = async || {
        let (member, guest) = tokio::join!(reads(Caller(&cluster, "alice")), reads(Caller(&cluster, "bob")));
        assert!(member.iter().all(|status| *status == 200) && !guest.contains(&200), "{member:?} {guest:?}");
    };
    during_deployment(&cluster, &NARROWED, check).await;
}

#[tokio::test(start_paused = true)]
async fn rules_on_own_fields_see_only_migrated_states() {
    const RULES: &str = r#"access: [allow.run(["purge", "redeem"]"#;
    let read_by = |field: &str| {
        format!(r#"shownState: ["quota"], access: [allow.read({{ in: "{field}" }}), allow.run(["purge", "redeem"]"#)
    };
    let cluster = started().await;
    deploy(&cluster, &[(RULES, read_by("admins").as_str())]).await;
    // The migration of this one will fail.
    serve(&cluster, "co/y/found", json!({})).await;
    serve(&cluster, "co/y/add", json!({ "by": 100 })).await;
    let statuses = async |name: &'static str, id: &str| {
        let mut statuses = Vec::new();
        for way in ["", "?consistency=stale", "?consistency=strict", "?version=1", "/events"] {
            statuses.push(Caller(&cluster, name).status(&format!("GET co/{id}{way}")).await);
        }
        statuses
    };
    let check = async || {
        assert_eq!(tokio::join!(statuses("alice", "z"), statuses("bob", "z")), (vec![200; 5], vec![404; 5]));
    };
    during_deployment(&cluster, &[NARROWED[0], (RULES, read_by("guests").as_str())], check).await;
    assert_eq!((statuses("bob", "y").await, statuses("server", "y").await), (vec![503; 5], vec![200; 5]));
    let mut watch = Caller(&cluster, "bob").watch(json!({ "kind": "co", "id": "y" })).await;
    assert!(!watch.read(&cluster, Duration::from_secs(1)).await.contains("quota"));
}

#[tokio::test(start_paused = true)]
async fn a_relative_is_replayed_before_it_is_run() {
    let (cluster, said) = (started().await, Cell::new(1));
    let say = async || {
        let answer = Caller(&cluster, "alice").run("co.ticket/z/1/say", json!({ "text": "again" })).await;
        assert_eq!(answer["state"]["text"], "again");
        said.set(said.get() + 1);
    };
    let doubled = [("/*co*/", r#"stateVersion: 1, migrate: "replay""#), ("it.quota += by", "it.quota += 2 * by")];
    during_deployment(&cluster, &doubled, say).await;
    assert_eq!(Caller(&cluster, "server").get("co/z").await["state"]["quota"], 2 * said.get());
}

#[tokio::test(start_paused = true)]
async fn a_failed_migration_of_the_parent_closes_its_children() {
    let cluster = started().await;
    let (alice, bob) = (Caller(&cluster, "alice"), Caller(&cluster, "bob"));
    serve(&cluster, "co/z/add", json!({ "by": 100 })).await;
    deploy(&cluster, &NARROWED).await;
    assert_eq!((reads(alice).await, reads(bob).await), (vec![503; 7], vec![503; 7]));
    let mut watch = bob.watch(json!({ "kind": "co.ticket", "id": "z/1" })).await;
    assert!(!watch.read(&cluster, Duration::from_secs(1)).await.contains("secret"));
    let say = ("POST co.ticket/z/1/say", r#"{"text":""}"#);
    for (name, (request, body)) in [("alice", ("GET co.ticket/z/1", "")), ("bob", say), ("server", say)] {
        let answer = Caller(&cluster, name).send(request, &[], body).await;
        assert!(answer.status == 503 && answer.text().contains("migrat"), "{name}: {}", answer.text());
    }
    deploy(&cluster, &[NARROWED[0], NARROWED[1], ("> 99", "> 999")]).await;
    assert_eq!((reads(alice).await, reads(bob).await), (vec![200; 7], vec![404, 404, 404, 404, 403, 403, 403]));
}

#[tokio::test(start_paused = true)]
async fn a_rule_on_the_parents_new_default_is_refused() {
    let cluster = started().await;
    let field = ("/*field*/", r#", help: t.string({ default: "key:eve" })"#);
    let changes = [field, ("/*initial*/", r#", help: "key:eve""#), ("@co.admins", "@co.help")];
    // Together with the field, and after it.
    for _ in 0..2 {
        let refusal = format!("{:?}", cluster.gateways[0].deploy(upload(&changes)).await.map(drop).unwrap_err());
        assert!(refusal.contains("has a descendant with an access rule on state.help"), "{refusal}");
        deploy(&cluster, &changes[..2]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn postponed_messages_keep_their_order_and_end_with_their_family() {
    let cluster = started().await;
    let server = Caller(&cluster, "server");
    serve(&cluster, "co/y/found", json!({})).await;
    serve(&cluster, "co.ticket/y/1/remind", json!({ "count": 70 })).await;
    serve(&cluster, "co.ticket/z/1/remind", json!({ "count": 1 })).await;
    cluster.pass(1).await;
    Caller(&cluster, "alice").run("co/z/purge", json!({})).await;
    cluster.pass(1).await;
    let agenda = cluster.ask_node(0, "GET", "/v1/agenda", "").await.json();
    assert_eq!(agenda["postponedCount"], 70, "{agenda}");
    serve(&cluster, "co/z/found", json!({})).await;
    cluster.pass(5).await;
    assert_eq!(server.status("GET co.ticket/z/reminder").await, 404);
    let page = server.get("co.ticket/y/reminder/events?limit=100").await;
    let texts = page["events"].as_array().unwrap().iter().map(|event| event["data"]["text"].clone());
    assert!(texts.eq((0..70).map(|n| json!(n.to_string()))), "{page}");
}

#[tokio::test(start_paused = true)]
async fn a_timer_that_a_relative_rejects_rings_again() {
    let cluster = started().await;
    serve(&cluster, "co.ticket/z/1/set", json!({})).await;
    cluster.pass(1).await;
    assert_eq!(serve(&cluster, "co/z/add", json!({ "by": 10 })).await["state"]["quota"], 11);
    cluster.pass(60).await;
    assert_eq!(Caller(&cluster, "server").get("co/z").await["state"]["quota"], 6);
}

#[tokio::test(start_paused = true)]
async fn the_right_to_erase_outlasts_a_deletion() {
    let cluster = started().await;
    let (alice, bob, server) = (Caller(&cluster, "alice"), Caller(&cluster, "bob"), Caller(&cluster, "server"));
    // Below an erased ancestor, a child's history is empty until the sweep has reached it.
    let is_erased = async |entity: &str| {
        server.send(&format!("GET {entity}/events"), &[], "").await.json()["events"][0]["data"]["erased"] == true
    };
    for id in ["2", "3", "4"] {
        serve(&cluster, &format!("co.ticket/z/{id}/say"), json!({ "text": "" })).await;
    }
    for (caller, id) in [(alice, 2), (alice, 2), (server, 3), (server, 3)] {
        let answer = caller.send(&format!("POST co.ticket/z/{id}/purge"), &[("idempotency-key", "once")], "{}").await;
        assert!(answer.status == 200 && answer.json()["state"].is_null(), "{}", answer.text());
    }
    for entity in ["co.ticket/z/4", "co/z"] {
        assert_eq!(server.status(&format!("DELETE {entity}")).await, 204);
        assert_eq!(bob.status(&format!("POST {entity}/purge")).await, 403);
        // That command would also send a message.
        assert!(entity != "co/z" || alice.status("POST co/z/redeem").await == 403);
        assert!(!is_erased(entity).await);
        alice.run(&format!("{entity}/purge"), json!({})).await;
        assert!(is_erased(entity).await);
    }
    cluster.until("the children are erased", async || is_erased("co.ticket/z/1").await).await;
}
