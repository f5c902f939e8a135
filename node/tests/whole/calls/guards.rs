//! The guards and erasing commands of script kinds, while calls are pending and states are migrated.

use berth_shared::auth::{self, ApiKey};
use berth_shared::views::release_view::Proposal;
use berth_testkit::GatewayConfig;
use futures_util::future::join;

use super::*;

const ADMIN: (&str, &str) = ("authorization", "Bearer admin-key");
const GUARD: &str = "deletable: (cents) => cents === 0,";
/// Both fail for an account with 13 cents.
const MIGRATIONS: [&str; 2] = [
    "stateVersion: 1, migrate: (cents) => cents === 13 ? cents.no.such : cents,",
    "stateVersion: 1, migrate: 'replay', evolve: { set: (_, { cents }) => cents === 13 ? cents.no.such : cents },",
];

struct Bank(TestCluster);

impl Bank {
    /// `members` are added to the kind `bank.account`.
    async fn start(members: &str) -> Self {
        // SHA-256 of admin-key.
        let hash = "sha256:69a5265506c94c77b787a7d7377b7685a0eff82e33920a71e7ee22cd6154953e".into();
        let key = ApiKey { name: "ops".into(), hash, roles: vec!["admin".into()], ..ApiKey::default() };
        let auth = auth::Config { keys: vec![key], ..auth::Config::default() };
        let nodes = TestCluster::nodes(1).shards(1).configure(|config| {
            config.scripts.enabled = true;
            config
                .endpoints
                .insert("pay".into(), EndpointConfig { url: "http://provider/v1".into(), ..Default::default() });
        });
        let bank = Self(nodes.with_gateway_config(GatewayConfig { auth, ..GatewayConfig::default() }).start().await);
        bank.deploy(members).await;
        bank.run("bank/b/set", json!({ "cents": 0 })).await;
        bank
    }

    async fn deploy(&self, members: &str) {
        let source = format!(
            r#"import {{ kind, reject, t }} from "berth";
            const [none, amount, named] = [t.object({{}}), t.object({{ cents: t.integer() }}), t.object({{ id: t.string() }})];
            const set = (_, data) => ({{ events: [{{ type: "set", data }}] }});
            const forget = (id) => ({{ kind: "bank.account", id, command: "forget" }});
            const common = {{ state: t.integer(), initial: 0, events: {{ set: amount }}, evolve: {{ set: (_, {{ cents }}) => cents }} }};
            kind({{ ...common, name: "bank", commands: {{ set: amount, run: named, send: named }}, decide: {{ set,
                run: (cents, {{ id }}, {{ run }}) => (run({{ ...forget(id), ifExists: false }}), set(0, {{ cents }})),
                send: (cents, {{ id }}) => ({{ ...set(0, {{ cents }}), messages: [forget(id)] }}),
            }} }});
            kind({{ ...common, name: "bank.account", endpoints: ["pay"], internal: ["paid"], erasing: ["forget", "purge"],
                commands: {{ set: amount, pay: none, paid: t.object({{ result: t.callResult() }}), forget: none, purge: none }},
                decide: {{ set, paid: () => set(0, {{ cents: 0 }}),
                    pay: () => ({{ ...set(0, {{ cents: 5 }}), calls: [{{ endpoint: "pay", path: "/slow/5", body: {{}}, answer: "paid" }}] }}),
                    forget: (cents) => cents > 0 ? {{ erase: true }} : reject("empty"),
                    purge: () => ({{ erase: true, calls: [{{ endpoint: "pay", path: "/purge", body: {{}} }}] }}),
                }}, {members} }});"#
        );
        let accept = vec!["bank.account/migrate".to_owned()];
        let proposal = Proposal { modules: [("bank.js".to_owned(), source)].into(), accept, ..Proposal::default() };
        assert!(self.0.gateways[0].deploy(proposal).await.unwrap().complete);
    }

    async fn send(&self, path: &str, body: Value) -> Answer {
        self.0.ask("POST", &format!("/v1/entities/{path}"), &[ADMIN], &body.to_string()).await
    }

    async fn run(&self, path: &str, body: Value) {
        let answer = self.send(path, body).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
    }

    async fn delete(&self, path: &str) -> u16 {
        self.0.ask("DELETE", &format!("/v1/entities/{path}"), &[ADMIN], "").await.status
    }

    async fn is_erased(&self, id: &str) -> bool {
        let answer = self.0.ask("GET", &format!("/v1/entities/bank.account/b/{id}/events"), &[ADMIN], "").await;
        answer.json()["events"][0]["data"]["erased"] == true
    }
}

#[tokio::test(start_paused = true)]
async fn only_force_removes_a_funded_account() {
    for release in MIGRATIONS.into_iter().chain(["deletable: (cents) => cents === 0 || cents.no.such,"]) {
        let bank = Bank::start(GUARD).await;
        for cents in [0, 5, 13] {
            bank.run(&format!("bank.account/b/{cents}/set"), json!({ "cents": cents })).await;
        }
        bank.deploy(&format!("{GUARD} {release}")).await;
        for path in ["5?erase=true", "5", "13?erase=true", "13"] {
            assert_eq!(bank.delete(&format!("bank.account/b/{path}")).await, 422, "{path} after {release}");
        }
        assert!(!bank.0.gateways[0].deployment().await.errors.is_empty(), "administrators learn the cause");
        for path in ["0?erase=true", "13?erase=true&force=true"] {
            assert_eq!(bank.delete(&format!("bank.account/b/{path}")).await, 204, "{path} after {release}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_sender_erases_a_deleted_child_after_a_migration() {
    for migration in MIGRATIONS {
        let bank = Bank::start("").await;
        for (id, cents) in [("server", 5), ("run", 5), ("send", 5), ("broken", 13)] {
            bank.run(&format!("bank.account/b/{id}/set"), json!({ "cents": cents })).await;
            assert_eq!(bank.delete(&format!("bank.account/b/{id}")).await, 204);
        }
        bank.deploy(migration).await;
        bank.run("bank.account/b/server/forget", json!({})).await;
        bank.run("bank/b/run", json!({ "id": "b/run" })).await;
        bank.run("bank/b/send", json!({ "id": "b/send" })).await;
        for id in ["server", "run", "send"] {
            bank.0.until("the account is erased", async || bank.is_erased(id).await).await;
        }
        assert!(bank.send("bank.account/b/broken/forget", json!({})).await.text().contains("cannot be migrated"));
        assert_eq!(bank.delete("bank.account/b/broken?erase=true").await, 204);
    }
}

#[tokio::test(start_paused = true)]
async fn a_purge_of_a_deleted_account_learns_why_it_fails() {
    let bank = Bank::start("").await;
    bank.run("bank.account/b/1/set", json!({ "cents": 0 })).await;
    assert_eq!(bank.delete("bank.account/b/1").await, 204);
    for (command, text) in [("purge", "also has a call"), ("forget", "use another id")] {
        let answer = bank.send(&format!("bank.account/b/1/{command}"), json!({})).await;
        assert!(answer.json()["reason"] == "id-retired" && answer.text().contains(text), "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_force_removes_the_bank_of_a_funded_account() {
    for release in MIGRATIONS.into_iter().chain([""]) {
        let bank = Bank::start(GUARD).await;
        for number in 0..70 {
            bank.run(&format!("bank.account/b/{number}/set"), json!({ "cents": 0 })).await;
        }
        bank.run("bank.account/b/9/set", json!({ "cents": 13 })).await;
        bank.deploy(&format!("{GUARD} {release}")).await;
        for (query, status) in [("", 422), ("?erase=true", 422), ("?force=true", 204)] {
            assert_eq!(bank.delete(&format!("bank/b{query}")).await, status, "{query} after {release}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_sees_a_call_of_the_same_job() {
    let bank = Bank::start("").await;
    Provider::start(&bank.0.seams).await;
    let ((), status) = join(bank.run("bank.account/b/1/pay", json!({})), bank.delete("bank/b")).await;
    assert_eq!(status, 422);
    bank.0.pass(6).await;
    assert_eq!(bank.delete("bank/b").await, 204);
}

#[tokio::test(start_paused = true)]
async fn unguarded_calls_hold_up_no_erasure_and_a_purge_is_sent() {
    let bank = Bank::start("").await;
    for number in 0..34 {
        bank.run(&format!("bank.account/b/{number}/pay"), json!({})).await;
    }
    bank.run("bank.account/b/0/purge", json!({})).await;
    assert_eq!(bank.delete("bank/b?erase=true").await, 204);
    bank.0.pass(2).await;
    let provider = Provider::start(&bank.0.seams).await;
    bank.0.pass(20).await;
    assert_eq!(provider.seen().iter().map(|seen| &seen.target).collect::<Vec<_>>(), ["/v1/purge"]);
}
