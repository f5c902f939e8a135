//! Live totals equal fresh ones, which scan, through random writes, expiry, failovers, splits, changes of members and releases.

use std::time::Duration;

use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;
use berth_shared::views::release_view::Proposal;
use berth_testkit::TestCluster;
use berth_testkit::socket::Socket;
use serde_json::{Value, json};

use super::{Caller, with_callers};

const SOURCE: &str = r#"import { allow, kind, t } from "berth";
const define = (name, fields, initial, more) => kind({ name, state: t.object(fields), initial, ...more,
    commands: { set: t.object(fields) }, events: { set: t.object({ ...fields }) },
    decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) }, evolve: { set: (_, data) => data } });
define("firm", { members: t.array(t.string()) }, { members: [] });
define("firm.order", {}, {});
define("firm.order.line",
    { status: t.string(), price: t.decimal(2), weight: t.number(), until: t.integer() },
    { status: "", price: "0.00", weight: 0, until: 0 },
    { access: [allow.read({ in: "@firm.members" })], shownState: ["status", "price", "weight", "until"],
      expiresAt: (line) => line.until || null,
      indexes: [{ on: ["@tenant", "status"], with: ["price", "weight"] }], RELEASE });"#;
/// The first adds an index. The second changes the values of the index that the totals use.
const RELEASES: [&str; 2] = [
    r#"indexes: [{ on: ["@tenant", "status"], with: ["price", "weight"] }, { on: ["until"] }]"#,
    "stateVersion: 1, migrate: (line) => ({ ...line, weight: line.weight * 3 })",
];
const NUMBERS: &str = "sum=price&sum=weight&min=price&max=weight";
const FIRMS: u64 = 4;

#[derive(Clone, Copy, Debug)]
enum Event {
    Failover,
    Split,
    Release(usize),
    /// Bob leaves the first firm, and joins it again.
    Removal,
}

/// The live totals of one socket.
struct Page {
    caller: &'static str,
    socket: Socket,
    paths: Vec<String>,
    /// For each path, the last result, or the code of the problem that has ended its watch.
    shown: Vec<Value>,
}

impl Page {
    async fn open(cluster: &TestCluster, caller: &'static str, features: &[&str]) -> Self {
        let mut selections = vec!["where=@tenant:eq:f0&group=status", "where=@tenant:eq:f0&where=price:gt:3"];
        selections.extend((caller == "server").then_some("group=@tenant&group=status"));
        let paths = selections.iter().map(|selection| format!("/v1/totals/firm.order.line?{selection}&{NUMBERS}"));
        let paths: Vec<_> = paths.collect();

        let mut socket = Caller(cluster, caller).socket().await;
        socket.send(json!({ "use": features })).await;
        for (id, path) in paths.iter().enumerate() {
            socket.send(json!({ "id": id, "watch": { "path": path } })).await;
        }
        Self { caller, socket, shown: vec![Value::Null; paths.len()], paths }
    }

    async fn receive(&mut self) {
        for message in self.socket.within(Duration::from_millis(200)).await {
            for told in message["frame"].as_array().map_or(std::slice::from_ref(&message), Vec::as_slice) {
                let news = told.pointer("/update/result").or(told.pointer("/update/problem/code"));
                if let Some((id, news)) = told["id"].as_u64().zip(news) {
                    self.shown[id as usize] = news.clone();
                }
            }
        }
    }

    /// Waits until all totals equal fresh ones.
    async fn agree(&mut self, cluster: &TestCluster) {
        let mut fresh = Vec::new();
        for _ in 0..100 {
            self.receive().await;
            fresh.clear();
            for path in &self.paths {
                let answer = Caller(cluster, self.caller).send(&format!("GET {path}"), &[], "").await;
                fresh.push(if answer.status == 200 { answer.json() } else { answer.json()["code"].clone() });
            }
            if fresh == self.shown {
                return;
            }
        }
        panic!("{} is shown {}, and reads {}", self.caller, json!(self.shown), json!(fresh));
    }
}

async fn deploy(cluster: &TestCluster, release: &str) {
    let modules = [("firm.js".to_owned(), SOURCE.replace("RELEASE", release))].into();
    let proposal = Proposal { modules, accept: vec!["firm.order.line/migrate".to_owned()], ..Proposal::default() };
    cluster.gateways[0].deploy(proposal).await.unwrap();
    let is_ready = async || Caller(cluster, "server").status("GET /v1/totals/firm.order.line?sum=weight").await == 200;
    cluster.until("totals work", is_ready).await;
}

/// A write is refused if its parent is missing, or if its id is not free yet.
async fn write_randomly(cluster: &TestCluster, random: &SeededRandom) {
    let below = |limit: u64| random.next_u64() % limit;
    for _ in 0..12 {
        let order = format!("f{}/{}", below(FIRMS) * below(2), below(3));
        let line = format!("firm.order.line/{order}/{}", below(6));
        let state = json!({
            "status": (["open", "paid", "sent"][below(3) as usize]),
            "price": format!("{}.{:02}", below(9), below(100)),
            "weight": ([0.1, 0.7, 2.0, 1e15, -1e-7][below(5) as usize]),
            "until": if below(6) == 0 { cluster.seams.clock.wall_micros() / 1000 + 500 } else { 0 },
        });
        let (request, body) = match below(24) {
            0 => (format!("DELETE firm.order/{order}"), String::new()),
            1..4 => (format!("DELETE {line}"), String::new()),
            4..8 => (format!("POST firm.order/{order}/set"), "{}".to_owned()),
            _ => (format!("POST {line}/set"), state.to_string()),
        };
        Caller(cluster, "server").send(&request, &[], &body).await;
        cluster.seams.spawner.sleep(Duration::from_millis(below(40))).await;
    }
}

async fn set_members(cluster: &TestCluster, firm: u64, members: &[&str]) {
    Caller(cluster, "server").run(&format!("firm/f{firm}/set"), json!({ "members": members })).await;
}

/// Bob's pages come first.
async fn open_pages(cluster: &TestCluster) -> Vec<Page> {
    let mut pages = Vec::new();
    for caller in ["bob", "alice", "server"] {
        for features in [&[][..], &["frames"]] {
            pages.push(Page::open(cluster, caller, features).await);
        }
    }
    pages
}

async fn cause(cluster: &mut TestCluster, pages: &mut [Page], event: Event) {
    match event {
        Event::Failover => {
            let owner = cluster.owner_of("firm", "f0");
            cluster.stop(owner).await;
            cluster.run(owner).await.unwrap();
            cluster.ready().await;
        }
        Event::Split => {
            let body = r#"{"to":4,"confirm":true}"#;
            let is_accepted = async || cluster.ask_node(0, "POST", "/v1/cluster/split", body).await.status == 200;
            cluster.until("the split is accepted", is_accepted).await;
            let is_split = async || cluster.running().map(|node| node.owned().len()).sum::<usize>() == 4;
            cluster.until("all halves have owners", is_split).await;
        }
        Event::Release(number) => deploy(cluster, RELEASES[number]).await,
        Event::Removal => {
            set_members(cluster, 0, &["key:alice"]).await;
            for page in &mut pages[..2] {
                page.agree(cluster).await;
                assert_eq!(page.shown, ["forbidden"; 2]);
            }
            set_members(cluster, 0, &["key:alice", "key:bob"]).await;
            pages[0] = Page::open(cluster, "bob", &[]).await;
            pages[1] = Page::open(cluster, "bob", &["frames"]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn live_totals_equal_fresh_ones_through_changes_of_the_cluster() {
    for seed in 0..berth_testkit::scaled(1) {
        println!("seed {seed}");
        let random = SeededRandom::new(seed);
        let nodes = TestCluster::nodes(3).seed(seed).shards(2).configure(|config| config.scripts.enabled = true);
        let mut cluster = with_callers(nodes, []).start().await;
        deploy(&cluster, "").await;
        for firm in 0..FIRMS {
            set_members(&cluster, firm, &["key:alice", "key:bob"]).await;
            for order in 0..3 {
                Caller(&cluster, "server").run(&format!("firm.order/f{firm}/{order}/set"), json!({})).await;
            }
        }

        let mut events = [Event::Failover, Event::Split, Event::Removal, Event::Release(0), Event::Release(1)];
        events[..4].rotate_left((random.next_u64() % 4) as usize);
        let mut pages = open_pages(&cluster).await;
        for event in [None].into_iter().chain(events.map(Some)) {
            println!("{event:?}");
            if let Some(event) = event {
                cause(&mut cluster, &mut pages, event).await;
            }
            for _ in 0..2 {
                write_randomly(&cluster, &random).await;
                for page in &mut pages {
                    page.agree(&cluster).await;
                    assert!(page.shown.iter().all(|shown| shown["groups"].is_array()), "{:?}", page.shown);
                }
            }
        }
        assert!(pages[5].shown[2]["groups"].as_array().unwrap().len() > 3, "{:?}", pages[5].shown);
        cluster.shutdown().await;
    }
}
