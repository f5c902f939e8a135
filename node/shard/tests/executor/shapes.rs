//! One replica refolds and heals the states of a kind whose shape has changed, while other work goes on.

#[path = "../../../../loadtests/harness/programs/added_field/tabs.rs"]
mod tabs;

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use berth_node_entity as entity;
use berth_node_entity::kinds::reminder;
use berth_node_entity::{Context, Decision, Entity, Registry, Retention};
use berth_node_shard::executor::pause::Pause;
use berth_node_shard::maintenance::driver::{Driver, Name};
use berth_node_shard::maintenance::jobs::Refolding;
use berth_node_shard::maintenance::jobs::trimming::trim_histories;
use berth_node_shard::state::refold::Refolds;
use berth_node_storage::store::{EntityChange, Snapshot};
use berth_shared::key::EntityKey;
use futures_util::FutureExt;
use serde_json::{Value, json};

use crate::scripted::{Ask, Options, Stage};
use tabs::{with_tips, without_tips};

/// A `tab` that can read the snapshots of the others, and none of their events.
struct Forgetful;

impl Entity for Forgetful {
    const KIND: &'static str = "tab";
    type State = Value;
    type Command = reminder::Command;
    type Event = reminder::Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &Value, _: &Self::Command, _: &Context<'_>) -> Result<Decision<Self::Event>, Infallible> {
        Ok(Decision::event(reminder::Event::Cancelled))
    }

    fn evolve(_: &mut Value, _: &Self::Event) {}
}

fn old() -> Options {
    Options { registry: without_tips::kinds().unwrap(), ..Options::default() }
}

fn new() -> Options {
    Options { registry: with_tips::kinds().unwrap(), ..Options::default() }
}

async fn started(options: Options) -> Stage {
    restarted(Stage::following_with(options.clone()).await, options).await
}

async fn restarted(stage: Stage, options: Options) -> Stage {
    stage.step_down().await;
    Stage::leading_with(Options { store: Some(stage.store.clone()), ..options }).await
}

fn payment(times: u64) -> String {
    json!({ "cents": 1, "tip": 1, "times": times, "note": "" }).to_string()
}

async fn pay(stage: &Stage, kind: &str, id: &str, times: u64) {
    let key = stage.shard.seen().index.to_string();
    stage.run(Ask::new(kind, id, "pay", &payment(times)).key(&key)).await.version();
}

async fn tips(stage: &Stage, kind: &str, id: &str) -> Value {
    serde_json::from_str::<Value>(&stage.read(kind, id).await.unwrap().1).unwrap()["tip"].clone()
}

/// The entity `a` has 5 tips in its events, and none in its snapshot, which names no shape.
async fn wronged(kind: &str, options: Options) -> Stage {
    let stage = started(new()).await;
    pay(&stage, kind, "a", 5).await;
    let untipped = json!({ "cents": 1, "tip": 0, "times": 300, "note": "" }).to_string();
    stage.run(Ask::new(kind, "a", "pay", &untipped)).await.version();
    store_without_shape(&stage, kind, 0).await;
    restarted(stage, options).await
}

/// Replaces the snapshot of the entity `a` by one of release 0.4.0 with so many tips.
async fn store_without_shape(stage: &Stage, kind: &str, tips: u64) {
    let key = EntityKey::new(kind, "a").unwrap();
    let stored = stage.store.entity(stage.shard.id(), &key).unwrap().unwrap();
    let mut state: Value = serde_json::from_slice(&stored.snapshot.unwrap().state).unwrap();
    state["tip"] = tips.into();

    let version = stored.version;
    let snapshot = Some(Snapshot { version, state: state.to_string().into(), state_version: 0 });
    let change = EntityChange { key, version, deleted: false, events: Vec::new(), snapshot, beginning: None };
    stage.write_behind(vec![change], Vec::new()).await;
}

async fn refold(stage: &Stage, kind: &str, pause: Option<Pause>) {
    let job = Refolding::new(stage.shard.clone(), kind, pause);
    Driver::standalone().pass(&stage.shard, Name::Refolding, kind, job).finish().await;
}

#[tokio::test(start_paused = true)]
async fn decisions_in_flight_undo_no_healing() {
    for resident_bytes_max in [0, 1 << 20] {
        let stage = wronged("tab", Options { resident_bytes_max, ..new() }).await;
        let _pending = stage.send(Ask::new("tab", "a", "pay", &payment(300)).key("in flight")).await;

        let pause = stage.replica().pause;
        let apply_later = async {
            stage.seams.spawner.sleep(Duration::from_secs(1)).await;
            stage.apply_all().await;
        };
        tokio::join!(refold(&stage, "tab", Some(pause)), apply_later);

        assert_eq!(stage.shard.refolds()["tab"], Refolds { healed: 1, adopted: 0 });
        assert_eq!(tips(&stage, "tab", "a").await, 305);
        let stage = restarted(stage, new()).await;
        assert_eq!(tips(&stage, "tab", "a").await, 305);
        assert!(stage.shard.outdated_kinds().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn later_snapshots_stay_unverified() {
    let stage = wronged("till", new()).await;
    pay(&stage, "till", "a", 300).await;
    let stage = restarted(stage, new()).await;
    assert_eq!(tips(&stage, "till", "a").await, 300);
    assert!(stage.shard.outdated_kinds().contains("till"));

    refold(&stage, "till", None).await;
    assert_eq!(tips(&stage, "till", "a").await, 305);
}

#[tokio::test(start_paused = true)]
async fn no_wrong_snapshot_enters_a_summary() {
    let stage = wronged("till", new()).await;
    pay(&stage, "till", "a", 20).await;
    trim_histories(&stage.shard, "till", Retention::Last(10), String::new()).await.unwrap();
    assert_eq!(tips(&restarted(stage, new()).await, "till", "a").await, 25);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_ends_the_retention_pause() {
    // No relay runs, so the decisions alone list the shapes.
    let mut stage = started(old()).await;
    for next in [new(), old()] {
        pay(&stage, "till", "a", 50).await;
        stage = restarted(stage, next).await;
    }

    for (lacks_room, first) in [(false, 1), (true, 90)] {
        stage.shard.set_lacks_room(lacks_room);
        trim_histories(&stage.shard, "till", Retention::Last(10), String::new()).await.unwrap();
        let page = stage.shard.events(&EntityKey::new("till", "a").unwrap(), 0, 1).await.unwrap().unwrap();
        assert_eq!(page.events[0].version, first);
    }
}

#[tokio::test(start_paused = true)]
async fn snapshots_of_unreadable_events_are_adopted() {
    for names_shape in [false, true] {
        let stage = started(new()).await;
        pay(&stage, "tab", "a", 300).await;
        if !names_shape {
            store_without_shape(&stage, "tab", 300).await;
        }
        let forgetful = Options { registry: Registry::new().add(Forgetful).unwrap(), ..Options::default() };
        let stage = restarted(stage, forgetful).await;

        refold(&stage, "tab", None).await;
        assert_eq!(tips(&stage, "tab", "a").await, 300);
        assert_eq!(stage.shard.refolds()["tab"], Refolds { healed: 0, adopted: 1 });
        assert!(stage.shard.outdated_kinds().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn index_rows_carry_their_shape_through_transfers() {
    let sender = started(old()).await;
    pay(&sender, "tab", "without-snapshot", 1).await;
    refold(&sender, "tab", None).await;

    // Stored sample.
    let shape = old().registry.get("tab").unwrap().shape().unwrap();
    let key = [&b"\x05shape/"[..], &shape.0.to_be_bytes(), b"tab"].concat();
    let row = sender.store.shard_view(sender.shard.id()).unwrap().derived_row(&key).unwrap().unwrap();
    assert_eq!(&row[..], b"\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0");

    for (options, is_outdated) in [(old(), false), (new(), true)] {
        let receiver = started(options).await;
        refold(&receiver, "tab", None).await;

        let mut snapshot = sender.shard.snapshot_with_derived().await.unwrap();
        let mut staging = receiver.shard.stage().await.unwrap();
        while let Some(chunk) = snapshot.next_chunk().await.unwrap() {
            staging.add(chunk).await.unwrap();
        }
        receiver.shard.install(staging).await.unwrap();
        assert_eq!(receiver.shard.outdated_kinds().contains("tab"), is_outdated);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_refold_holds_up_no_other() {
    let stage = started(old()).await;
    for id in ["short"].into_iter().chain(["long"; 80]) {
        pay(&stage, "tab", id, 1024).await;
    }
    let stage = restarted(stage, new()).await;

    // The long read is driven until its fold has left a snapshot behind, and then stands still.
    let (key, shape) = (EntityKey::new("tab", "long").unwrap(), new().registry.get("tab").unwrap().shape().unwrap());
    let earlier = || stage.store.earlier_snapshot(stage.shard.id(), &key, 1024).unwrap();
    let mut long = pin!(tips(&stage, "tab", "long"));
    while earlier().is_none_or(|snapshot| snapshot.state_version != shape.0) {
        assert!(long.as_mut().now_or_never().is_none());
        stage.settle().await;
    }

    let short = stage.seams.spawner.timeout(Duration::from_secs(1), tips(&stage, "tab", "short")).await;
    assert_eq!((short, long.await), (Some(json!(0)), json!(0)));
}
