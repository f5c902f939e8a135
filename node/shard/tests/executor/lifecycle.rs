//! Tags, self-deletion, started jobs, unique values and reactions to changes, on shards with their real relays.

use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use serde_json::{Value, json};

use crate::mailing::{Cluster, FOUNDED, part};
use crate::members::{JOBS, kinds};
use crate::scripted::{Answered, Ask, Options, Stage, TERM};

const SECOND: Duration = Duration::from_secs(1);

/// Pinned, because stored claims are found by it.
const HASH_OF_ANN: &str = "272e5f304258ef79ac9d280888d7496f";

async fn found() -> Cluster {
    let mut cluster = Cluster::default();
    for shard in (0..FOUNDED).map(ShardId) {
        let options = Options { registry: kinds(), shard, founded: FOUNDED, ..Options::default() };
        cluster.start(Stage::following_with(options).await, TERM).await;
    }
    cluster.pass(SECOND).await;
    cluster
}

fn shard_of(kind: &str, id: &str) -> u16 {
    EntityKey::new(kind, id).unwrap().shard(FOUNDED).0
}

/// A member in the shard of the name `ann`, and one in the other shard.
fn near_and_far() -> [String; 2] {
    let near = shard_of("berth-unique", HASH_OF_ANN);
    let member_in = |shard| {
        let mut ids = (0..1000).map(|number| format!("m{number}"));
        ids.find(|id| part(shard, FOUNDED).holds(&EntityKey::new("member", id).unwrap())).unwrap()
    };
    [near, 1 - near].map(member_in)
}

impl Cluster {
    fn stage_of(&self, kind: &str, id: &str) -> &Stage {
        self.stages.values().find(|stage| stage.shard.holds(&EntityKey::new(kind, id).unwrap())).unwrap()
    }

    async fn try_tell(&self, id: &str, command: &str, body: Value) -> Answered {
        self.stage_of("member", id).run(Ask::new("member", id, command, &body.to_string())).await
    }

    /// Runs a command, and lets its messages arrive.
    async fn tell(&self, id: &str, command: &str, body: Value) {
        let answered = self.try_tell(id, command, body).await;
        assert!(matches!(answered, Answered::Executed { .. }), "{id} {command}: {answered:?}");
        self.pass(SECOND).await;
    }

    /// Null if the entity does not exist.
    async fn json(&self, kind: &str, id: &str) -> Value {
        let read = self.stage_of(kind, id).read(kind, id).await;
        read.map_or_default(|(_, state)| serde_json::from_str(&state).unwrap())
    }

    /// Wants a name, and returns the one that the member has afterwards.
    async fn want(&self, id: &str, name: &str) -> Value {
        self.tell(id, "want", json!({ "name": name })).await;
        let mut state = self.json("member", id).await;
        assert_eq!(state["wanted"], Value::Null, "{id} has no answer");
        state["name"].take()
    }

    fn cut_off(&self, shard: u16) {
        self.network.lock().away.insert(ShardId(shard));
    }

    async fn heal(&self) {
        self.network.lock().away.clear();
        self.pass(12 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn answers_bring_tag_and_text() {
    let (cluster, [near, far]) = (found().await, near_and_far());
    cluster.tell(&near, "ask", json!({ "to": far, "command": "refuse", "tag": { "line": 1 } })).await;
    cluster.tell(&near, "ask", json!({ "to": far, "command": "touch", "tag": 2 })).await;
    assert_eq!(cluster.json("member", &near).await["answers"], json!([[{ "line": 1 }, "not today"], [2, ""]]));
    let long = json!({ "to": far, "command": "touch", "tag": "x".repeat(1023) });
    assert_eq!(cluster.try_tell(&near, "ask", long).await, Answered::refused(Code::TooLarge));
}

#[tokio::test(start_paused = true)]
async fn an_undeletable_entity_expires() {
    let cluster = found().await;
    cluster.want("m", "ann").await;
    cluster.tell("m", "stay", json!({ "seconds": 5 })).await;
    assert_eq!(cluster.try_tell("m", "", json!({})).await, Answered::rejected("not-deletable"));
    assert_eq!(cluster.json("counter", "members").await["value"], 1);
    cluster.pass(5 * SECOND).await;
    assert_eq!(cluster.json("member", "m").await, Value::Null);
    assert_eq!(cluster.json("berth-unique", HASH_OF_ANN).await, Value::Null);
    assert_eq!(cluster.json("counter", "members").await["value"], 0);
    // Three events and the tombstone, after which there is nothing to delete.
    assert_eq!(cluster.try_tell("m", "expire", json!({})).await.version(), 4);
    assert_eq!(cluster.try_tell("new", "expire", json!({})).await.version(), 0);
    assert_eq!(cluster.try_tell("m", "quit", json!({})).await.version(), 6);
    assert_eq!(cluster.json("member", "m").await, Value::Null);
}

#[tokio::test(start_paused = true)]
async fn changes_are_counted_through_erasures() {
    let cluster = found().await;
    for (command, members) in [("touch", 1), ("touch", 1), ("?erase", 0), ("?erase", 0), ("touch", 1), ("", 0)] {
        cluster.tell("m", command, json!({})).await;
        assert_eq!(cluster.json("counter", "members").await["value"], members, "{command}");
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_start_once_and_stay_deleted() {
    let mut cluster = found().await;
    cluster.stage_of("job", "a").run(Ask::delete("job", "a")).await;
    cluster.stage(0).step_down().await;
    cluster.stage(0).lead(TERM + 1).await;
    cluster.split(1).await;
    cluster.pass(SECOND).await;
    assert_eq!(cluster.json("job", "a").await, Value::Null);
    for job in &JOBS[1..] {
        assert_eq!(cluster.json("job", job).await["starts"], 1, "{job}");
    }
}

#[tokio::test(start_paused = true)]
async fn missed_runs_become_one() {
    let cluster = found().await;
    let (stage, before) = (cluster.stage_of("job", "a"), cluster.json("job", "a").await);
    stage.step_down().await;
    stage.seams.spawner.sleep(600 * SECOND).await;
    stage.lead(TERM + 1).await;
    cluster.pass(SECOND).await;
    assert_eq!(cluster.json("job", "a").await["runs"], before["runs"].as_u64().unwrap() + 1);
}

#[tokio::test(start_paused = true)]
async fn a_name_has_one_holder() {
    let (mut cluster, [near, far]) = (found().await, near_and_far());
    assert_eq!(cluster.want(&far, "ann").await, "ann");
    assert_eq!(cluster.json("berth-unique", HASH_OF_ANN).await, json!({ "holder": format!("member/{far}") }));
    assert_eq!(cluster.want(&near, "bob").await, "bob");
    cluster.split(0).await;
    cluster.split(1).await;
    assert_eq!(cluster.want(&near, "ann").await, "bob", "it keeps its old name");
    assert_eq!(cluster.want(&far, "ann").await, "ann");
    assert_eq!(cluster.try_tell(&near, "take", json!({ "name": "ann" })).await, Answered::refused(Code::Internal));
    assert_eq!(cluster.want(&far, "eve").await, "eve");
    assert_eq!(cluster.want(&near, "ann").await, "ann");
}

#[tokio::test(start_paused = true)]
async fn every_ending_releases_the_name() {
    let cluster = found().await;
    for ending in ["renounce", "quit", "", "?erase"] {
        assert_eq!(cluster.want("m", "ann").await, "ann");
        cluster.tell("m", ending, json!({})).await;
        assert_eq!(cluster.json("berth-unique", HASH_OF_ANN).await, Value::Null, "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_before_a_release_is_void() {
    for has_new_owner in [false, true] {
        let (cluster, [near, far]) = (found().await, near_and_far());
        cluster.cut_off(shard_of("member", &far));
        cluster.tell(&far, "want", json!({ "name": "ann" })).await;
        assert_eq!(cluster.json("berth-unique", HASH_OF_ANN).await["holder"], format!("member/{far}"));
        cluster.tell(&far, "?erase", json!({})).await;
        assert_eq!(cluster.want(&near, "ann").await, "ann");
        cluster.tell(&far, "want", json!({ "name": "ann" })).await;
        if has_new_owner {
            cluster.stage_of("member", &far).step_down().await;
            cluster.stage_of("member", &far).lead(TERM + 1).await;
        }
        cluster.heal().await;
        let state = cluster.json("member", &far).await;
        assert_eq!([&state["name"], &state["wanted"]], [&Value::Null; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_claims_again() {
    let (cluster, [_, far]) = (found().await, near_and_far());
    let stage = cluster.stage_of("member", &far);
    cluster.cut_off(shard_of("member", &far));
    cluster.tell(&far, "want", json!({ "name": "ann" })).await;
    cluster.tell(&far, "touch", json!({})).await;
    stage.step_down().await;
    stage.lead(TERM + 1).await;
    cluster.heal().await;
    assert_eq!(cluster.json("member", &far).await["name"], "ann");
}
