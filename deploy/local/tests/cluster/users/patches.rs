//! A seeded test: the states that sockets put together from patches equal fresh reads, whatever happens to the cluster meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::ids::SYSTEM_SHARD;
use berth_shared::views::release_view::Proposal;
use berth_testkit::socket::{Socket, apply_patch};
use berth_testkit::{TestCluster, scaled};
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{Caller, with_callers};

const ORGS: [&str; 2] = ["a", "b"];
const BOARDS: [&str; 3] = ["a/1", "a/2", "b/1"];
const SECOND: Duration = Duration::from_secs(1);
/// Members see a board, and admins see its notes too. `SHOWN` stands for the fields that members see.
const KINDS: &str = r#"import { allow, kind, t } from "berth";
    const roles = t.object({ members: t.array(t.string()), admins: t.array(t.string()) });
    const edit = t.object({ sort: t.integer(), place: t.integer(), value: t.integer() });
    kind({ name: "org", state: roles, initial: { members: [], admins: [] }, commands: { set: roles }, events: { set: roles },
        decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) }, evolve: { set: (_, data) => data } });
    kind({ name: "org.board", commands: { edit }, events: { edited: edit },
        state: t.object({ shapes: t.record(t.object({ x: t.integer() })), list: t.array(t.integer()),
            notes: t.array(t.integer()), title: t.string(), filler: t.string() }),
        initial: { shapes: {}, list: [], notes: [], title: "", filler: "x".repeat(600) },
        decide: { edit: (_, data) => ({ events: [{ type: "edited", data }] }) },
        evolve: { edited(board, { sort, place, value }) {
            if (sort < 2) board.shapes[`s/${place}`] = { x: value };
            else if (sort === 2) delete board.shapes[`s/${place}`];
            else if (sort < 5) board.list.splice(place, 0, value);
            else if (sort === 5) board.list.splice(place, 1);
            else if (sort === 6) board.notes.unshift(value);
            else board.title = `title ${value}`;
        } },
        access: [allow.read({ in: "@org.members" }), allow.read({ in: "@org.admins" }).shows({ state: ["notes"] })],
        shownState: SHOWN });"#;

#[derive(Clone, Copy, Debug)]
enum Upset {
    Failover,
    Split,
    DeletedBoard,
    DeletedOrg,
    OtherRoles,
    Release,
}

/// A socket that watches all boards.
struct Page {
    caller: &'static str,
    socket: Socket,
    /// The version and the state of each board that has one.
    shown: BTreeMap<String, (u64, Value)>,
    /// The results of patches that were not compared yet.
    patched: Vec<(String, u64, Value)>,
    patches: usize,
}

impl Page {
    async fn open(cluster: &TestCluster, caller: &'static str, features: &[&str]) -> Self {
        let mut socket = Caller(cluster, caller).socket().await;
        socket.send(json!({ "use": features })).await;
        for (id, board) in BOARDS.iter().enumerate() {
            socket.send(json!({ "id": id, "watch": { "kind": "org.board", "id": board } })).await;
        }
        Self { caller, socket, shown: BTreeMap::new(), patched: Vec::new(), patches: 0 }
    }

    async fn read(&mut self, time: Duration) {
        for message in self.socket.within(time).await {
            for update in message["frame"].as_array().map_or(std::slice::from_ref(&message), Vec::as_slice) {
                self.take(&update["update"]);
            }
        }
    }

    fn take(&mut self, update: &Value) {
        assert!(update["id"].is_string() && update["problem"].is_null(), "{update}");
        let id = update["id"].as_str().unwrap().to_owned();
        let version = update["version"].as_u64().unwrap_or(0);
        let before = self.shown.remove(&id);
        if let Some(patch) = update.get("patch") {
            let (_, mut state) = before.expect("a patch follows a state");
            apply_patch(&mut state, patch);
            self.patches += 1;
            self.patched.push((id.clone(), version, state.clone()));
            self.shown.insert(id, (version, state));
        } else if let Some(state) = update.get("state") {
            self.shown.insert(id, (version, state.clone()));
        }
    }

    /// Nobody writes any more. Users cannot read past states, so only their last ones are compared.
    async fn compare(&mut self, cluster: &TestCluster, about: &str) {
        let caller = Caller(cluster, self.caller);
        let mut fresh = BTreeMap::new();
        for board in BOARDS {
            let answer = caller.send(&format!("GET org.board/{board}"), &[], "").await;
            assert!(matches!(answer.status, 200 | 404 | 410), "{about}: {answer:?}");
            if answer.status == 200 {
                let read = answer.json();
                fresh.insert(board.to_owned(), (read["version"].as_u64().unwrap(), read["state"].clone()));
            }
        }
        for _ in 0..10 {
            if self.shown != fresh {
                self.read(SECOND).await;
            }
        }
        assert_eq!(self.shown, fresh, "{about}, as {}", self.caller);

        for (board, version, state) in self.patched.drain(..).filter(|_| self.caller == "server") {
            assert_eq!(caller.get(&format!("org.board/{board}?version={version}")).await["state"], state, "{about}");
        }
    }
}

async fn deploy(cluster: &TestCluster, shows_title: bool) {
    let shown = json!(["shapes", "list", "filler", "title"][..3 + usize::from(shows_title)]);
    let modules = [("kinds.js".to_owned(), KINDS.replace("SHOWN", &shown.to_string()))].into();
    let proposal = Proposal { modules, accept: vec!["org.board/state/title".to_owned()], ..Proposal::default() };
    assert!(cluster.gateways[0].deploy(proposal).await.unwrap().complete);
}

/// Repeats a command until it is accepted.
async fn run(cluster: &TestCluster, path: &str, body: Value) {
    let mut refusal = None;
    for _ in 0..200 {
        let answer = Caller(cluster, "server").send(&format!("POST {path}"), &[], &body.to_string()).await;
        if answer.status == 200 {
            return;
        }
        refusal = Some(answer);
        cluster.seams.spawner.sleep(SECOND / 10).await;
    }
    panic!("{path}: {refusal:?}");
}

/// Alice is always a member, and Bob is one if `turn` is even. Each is an admin in some turns.
async fn set_roles(cluster: &TestCluster, org: &str, turn: usize) {
    let members = &["key:alice", "key:bob"][..2 - turn % 2];
    let admins = &["key:alice", "key:bob"][..turn % 3];
    run(cluster, &format!("org/{org}/set"), json!({ "members": members, "admins": admins })).await;
}

async fn edit(cluster: &TestCluster, random: &mut StdRng) {
    for step in 0..20 {
        // Each board exists afterwards.
        let board = *BOARDS.get(step).unwrap_or(&BOARDS[random.random_range(0..BOARDS.len())]);
        let [sort, place, value] = [8, 5, 4].map(|end| random.random_range(0..end));
        run(cluster, &format!("org.board/{board}/edit"), json!({ "sort": sort, "place": place, "value": value })).await;
        cluster.seams.spawner.sleep(Duration::from_millis(random.random_range(0..40))).await;
    }
}

fn shards_of(cluster: &TestCluster, place: usize) -> usize {
    cluster.node(place).owned().into_iter().filter(|shard| *shard != SYSTEM_SHARD).count()
}

#[tokio::test(start_paused = true)]
async fn patched_states_equal_fresh_reads() {
    for seed in 0..scaled(1) {
        Box::pin(follow_through_upsets(seed)).await;
    }
}

async fn follow_through_upsets(seed: u64) {
    let nodes = TestCluster::nodes(3).seed(seed).shards(1).configure(|config| config.scripts.enabled = true);
    let mut cluster = with_callers(nodes, []).start().await;
    let mut random = StdRng::seed_from_u64(seed);
    let mut shows_title = false;
    let mut turn = 0;
    deploy(&cluster, shows_title).await;
    for org in ORGS {
        set_roles(&cluster, org, turn).await;
    }
    edit(&cluster, &mut random).await;
    let mut pages = Vec::new();
    for caller in ["server", "alice", "bob"] {
        for features in [&["state-patches"][..], &["state-patches", "frames"]] {
            pages.push(Page::open(&cluster, caller, features).await);
        }
    }

    let twice = [Upset::Failover, Upset::DeletedBoard, Upset::OtherRoles, Upset::Release].repeat(2);
    let mut upsets = [&twice[..], &[Upset::Split, Upset::DeletedOrg]].concat();
    upsets.shuffle(&mut random);
    for upset in upsets {
        let about = format!("seed {seed}, after {upset:?}");
        let admin = Caller(&cluster, "admin");
        let owner = (0..3).max_by_key(|place| shards_of(&cluster, *place)).unwrap();
        match upset {
            Upset::Failover => cluster.stop(owner).await,
            Upset::Split => {
                let body = r#"{"to":4,"confirm":true}"#;
                let begins = async || cluster.ask_node(0, "POST", "/v1/cluster/split", body).await.status < 300;
                cluster.until("the split begins", begins).await;
            }
            Upset::DeletedBoard | Upset::DeletedOrg => {
                let entity = if matches!(upset, Upset::DeletedOrg) { "org/a" } else { "org.board/a/1" };
                assert_eq!(admin.status(&format!("DELETE {entity}")).await, 204, "{about}");
                join_all(pages.iter_mut().map(|page| page.compare(&cluster, &about))).await;
                // Only an erasure lets the id be used again.
                assert_eq!(admin.status(&format!("DELETE {entity}?erase=true")).await, 204, "{about}");
                set_roles(&cluster, "a", turn).await;
            }
            Upset::OtherRoles => {
                turn += 1;
                set_roles(&cluster, "a", turn).await;
            }
            Upset::Release => {
                shows_title = !shows_title;
                deploy(&cluster, shows_title).await;
            }
        }

        // Without a write, nothing but the upset can bring a watch up to date.
        if !matches!(upset, Upset::Failover | Upset::Split) {
            join_all(pages.iter_mut().map(|page| page.compare(&cluster, &about))).await;
        }
        loop {
            let reading = join_all(pages.iter_mut().map(|page| page.read(2 * SECOND)));
            tokio::join!(biased; edit(&cluster, &mut random), reading);
            if !matches!(upset, Upset::Split) || (0..3).map(|place| shards_of(&cluster, place)).sum::<usize>() >= 4 {
                break;
            }
        }
        join_all(pages.iter_mut().map(|page| page.compare(&cluster, &about))).await;
        if matches!(upset, Upset::Failover) {
            cluster.run(owner).await.unwrap();
            cluster.ready().await;
        }
    }
    assert!(pages.iter().all(|page| page.patches >= 30), "{:?}", Vec::from_iter(pages.iter().map(|page| page.patches)));
    cluster.shutdown().await;
}
