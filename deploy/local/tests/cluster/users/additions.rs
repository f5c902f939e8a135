//! Rules for reading that show further fields and events: each user gets the additions of the rules that hold for them now.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_gateway::grpc::protobuf as pb;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::protocol::peer::Versions;
use berth_shared::views::deployment_view::Upload;
use berth_testkit::TestCluster;
use berth_testkit::socket::Socket;
use prost::Message;
use serde_json::{Value, json};

use super::secrets::call;
use super::{Caller, with_callers};

const SHOP: &str = r#"import { allow, kind, t } from "berth";
    function define(name, initial, more) {
        const typeOf = (value) => (Array.isArray(value) ? t.array(t.string()) : t[typeof value]());
        const fields = (wrap) => Object.entries(initial).map(([field, value]) => [field, wrap(typeOf(value))]);
        const some = t.object(Object.fromEntries(fields(t.optional)));
        kind({ name, state: t.object(Object.fromEntries(fields((type) => type))), initial,
            commands: { set: some }, events: { set: some },
            decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) },
            evolve: { set: (state, data) => ({ ...state, ...data }) }, ...more });
    }
    define("shop", { members: [], admins: [] }, {});
    define("shop.aisle", { leads: [] }, {});
    define("shop.aisle.item", { name: "", owner: "", cost: 0, stock: 0, code: "" }, {
        shownState: ["name"], shownPast: true,
        indexes: [{ on: ["@tenant", "name"] }, { on: ["@tenant", "cost"] }],
        access: [
            allow.run(["set"], { in: "@shop.members" }),
            allow.read({ in: "@shop.members" }),
            allow.read({ in: "@shop.admins" }).shows({ state: ["cost"], events: ["set"] }),
            allow.read({ in: "@shop.aisle.leads" }).shows({ state: ["stock"] }),
            allow.read({ in: "owner" }).shows({ state: ["code"] }),
        ] });
    define("offer", { name: "", cost: 0 }, { shownState: ["name"], indexes: [{ on: ["name"] }],
        access: [allow.read("anyone"), allow.read({ claim: "roles", value: "moderator" }).shows({ state: ["cost"] })] });"#;

const SECOND: Duration = Duration::from_secs(1);
const ITEM: &str = "shop.aisle.item/s/a/1";
const ITEMS: &str = "shop.aisle.item?where=@tenant:eq:s&order=name&include=state";

fn upload() -> Upload {
    Upload { modules: [("shop.js".to_owned(), SHOP.to_owned())].into(), remove: Vec::new() }
}

/// Alice is an admin, Bob owns the first item, and Eve is only a member.
async fn started() -> TestCluster {
    let nodes = TestCluster::nodes(1).shards(1).configure(|config| config.scripts.enabled = true);
    let cluster = with_callers(nodes, []).start().await;
    cluster.until("the kinds are deployed", async || cluster.gateways[0].deploy(upload()).await.is_ok()).await;
    set(&cluster, "shop/s", json!({ "members": ["key:alice", "key:bob", "key:eve"], "admins": ["key:alice"] })).await;
    set(&cluster, "shop.aisle/s/a", json!({})).await;
    set(&cluster, ITEM, json!({ "name": "jam", "owner": "key:bob", "cost": 7, "stock": 3, "code": "c" })).await;
    set(&cluster, "shop.aisle.item/s/a/2", json!({ "name": "tea", "cost": 9, "code": "d" })).await;
    set(&cluster, "offer/1", json!({ "name": "jam", "cost": 7 })).await;
    for query in [ITEMS, "offer?order=name"] {
        let is_built = async || Caller(&cluster, "server").status(&format!("GET {query}")).await == 200;
        cluster.until("the indexes are built", is_built).await;
    }
    cluster
}

async fn set(cluster: &TestCluster, entity: &str, fields: Value) {
    Caller(cluster, "server").run(&format!("{entity}/set"), fields).await;
}

fn states(page: &Value) -> Vec<Value> {
    page["entities"].as_array().unwrap().iter().map(|entity| entity["state"].clone()).collect()
}

/// A socket that watches the first item and the list of all, with the last state that each has shown of that item.
struct Page {
    socket: Socket,
    shown: BTreeMap<u64, Value>,
}

impl Page {
    async fn open(caller: Caller<'_>, features: &[&str]) -> Self {
        let mut socket = caller.socket().await;
        socket.send(json!({ "use": features })).await;
        // The version is the present one, and must not keep the state from being sent.
        socket.send(json!({ "id": 1, "watch": { "kind": "shop.aisle.item", "id": "s/a/1", "version": 1 } })).await;
        socket.send(json!({ "id": 2, "watch": { "path": format!("/v1/entities/{ITEMS}") } })).await;
        Self { socket, shown: BTreeMap::new() }
    }

    async fn expect(&mut self, state: Value) {
        for message in self.socket.within(SECOND).await {
            for update in message["frame"].as_array().cloned().unwrap_or_else(|| vec![message.clone()]) {
                let paths = ["/update/state", "/update/result/entities/0/state"];
                let found = paths.iter().find_map(|path| update.pointer(path));
                self.shown.extend(update["id"].as_u64().zip(found.cloned()));
            }
        }
        assert_eq!(self.shown, BTreeMap::from([(1, state.clone()), (2, state)]));
    }
}

#[tokio::test(start_paused = true)]
async fn each_user_reads_the_additions_that_hold() {
    let cluster = started().await;
    for (name, first, second, event) in [
        ("alice", json!({ "name": "jam", "cost": 7 }), json!({ "name": "tea", "cost": 9 }), "set"),
        ("bob", json!({ "name": "jam", "code": "c" }), json!({ "name": "tea" }), "berth-hidden"),
        ("eve", json!({ "name": "jam" }), json!({ "name": "tea" }), "berth-hidden"),
    ] {
        let user = Caller(&cluster, name);
        assert_eq!(user.get(ITEM).await["state"], first);
        assert_eq!(user.get(&format!("{ITEM}?version=1")).await["state"], first);
        assert_eq!(user.run(&format!("{ITEM}/set"), json!({})).await["state"], first);
        assert_eq!(user.get(&format!("{ITEM}/events")).await["events"][0]["type"], event);
        for path in [ITEMS, "shop.aisle.item?prefix=s/&include=state"] {
            assert_eq!(states(&user.get(path).await), [first.clone(), second.clone()], "{name}: {path}");
        }
    }

    // A version does not tell which fields the caller has.
    let known = pb::GetRequest { kind: "offer".into(), id: "1".into(), known_versions: vec![1], ..Default::default() };
    let (_, answer) = call(Caller(&cluster, "moderator"), "berth.v1.Entities/Get", known.encode_to_vec()).await;
    assert!(answer.contains(r#""cost":7"#), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn only_those_who_see_a_field_may_name_it() {
    let cluster = started().await;
    for path in [
        "shop.aisle.item?where=@tenant:eq:s&order=cost",
        "shop.aisle.item?where=@tenant:eq:s&where=cost:gt:8",
        "/v1/totals/shop.aisle.item?where=@tenant:eq:s&where=cost:gt:0&group=cost",
        "shop.aisle.item/s/a/1?until=cost:ne:8",
    ] {
        Caller(&cluster, "alice").get(path).await;
        let refused = Caller(&cluster, "bob").send(&format!("GET {path}"), &[], "").await;
        assert_eq!(refused.status, 403, "{path}: {refused:?}");
        assert!(refused.json()["detail"].as_str().unwrap().contains("shows the field cost"), "{path}: {refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_those_who_could_use_an_index_are_advised_of_it() {
    let cluster = started().await;
    set(&cluster, "shop/s", json!({ "members": ["key:alice", "key:bob"] })).await;
    for query in ["where=cost:eq:7&order=name", "where=cost:eq:7&order=-@updated"] {
        let request = format!("GET shop.aisle.item?where=@tenant:eq:s&{query}");
        for (name, code, detail) in
            [("alice", "no-index", "`indexes`"), ("bob", "forbidden", "shows the field cost"), ("eve", "forbidden", "")]
        {
            let problem = Caller(&cluster, name).send(&request, &[], "").await.json();
            assert!(
                problem["code"] == code && problem["detail"].as_str().unwrap().contains(detail),
                "{name}: {problem}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn streams_follow_a_change_of_role() {
    for features in [&[][..], &["frames"]] {
        let cluster = started().await;
        let mut alice = Page::open(Caller(&cluster, "alice"), features).await;
        let mut eve = Page::open(Caller(&cluster, "eve"), features).await;
        tokio::join!(alice.expect(json!({ "name": "jam", "cost": 7 })), eve.expect(json!({ "name": "jam" })));

        set(&cluster, "shop/s", json!({ "admins": ["key:eve"] })).await;
        tokio::join!(alice.expect(json!({ "name": "jam" })), eve.expect(json!({ "name": "jam", "cost": 7 })));

        // The aisle lies between the rows and the ancestor that the query names.
        set(&cluster, "shop.aisle/s/a", json!({ "leads": ["key:eve"] })).await;
        let both = json!({ "name": "jam", "cost": 7, "stock": 3 });
        tokio::join!(alice.expect(json!({ "name": "jam" })), eve.expect(both));
    }
}

#[tokio::test(start_paused = true)]
async fn staff_do_not_get_the_public_result() {
    let cluster = started().await;
    let watch = json!({ "id": 1, "watch": { "path": "/v1/entities/offer?order=name&include=state" } });
    for (name, state) in [("moderator", json!({ "name": "jam", "cost": 7 })), ("eve", json!({ "name": "jam" }))] {
        let mut socket = Caller(&cluster, name).socket().await;
        assert_eq!(states(&socket.ask(watch.clone()).await["update"]["result"]), [state], "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn additions_wait_for_the_cluster_version() {
    let nodes = TestCluster::nodes(1).shards(1).configure(|config| {
        config.scripts.enabled = true;
        config.peer.versions = Versions { newest: ClusterVersion::FLOOR.0, ..Versions::default() };
    });
    let cluster = with_callers(nodes, []).start().await;
    let refusal = cluster.gateways[0].deploy(upload()).await.unwrap_err().to_string();
    assert!(refusal.contains("has a rule with `shows`, which needs cluster version 24"), "{refusal}");

    for (name, members) in [
        ("a rule with `shows`", "access: [allow.read('anyone').shows({})]"),
        ("`silence`", "silence: '9s', due: () => null"),
        ("`orderedEndpoints`", "endpoints: ['a'], orderedEndpoints: ['a']"),
        ("`rollups`", "rollups: [{ name: 'a', events: ['went'], keep: { day: '7d' } }]"),
    ] {
        let source = format!(
            "import {{ allow, kind, t }} from 'berth'; kind({{ name: 'a', state: t.object({{}}), initial: {{}}, commands: {{ go: t.object({{}}) }}, \
             events: {{ went: t.object({{}}) }}, decide: {{ go: () => ({{}}) }}, evolve: {{ went: () => {{}} }}, {members} }});"
        );
        let upload = Upload { modules: [("a.js".to_owned(), source)].into(), remove: Vec::new() };
        let refusal = cluster.gateways[0].deploy(upload).await.unwrap_err().to_string();
        assert!(refusal.contains(&format!("has {name}, which needs cluster version 24")), "{refusal}");
    }
}
