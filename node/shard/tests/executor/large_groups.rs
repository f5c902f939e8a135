//! Commands that concern hundreds of entities: their groups fit the log, and other tenants do not wait for them.

use berth_node_entity::Message;
use berth_node_storage::record::Record;
use berth_shared::problem::Code;
use serde_json::json;

use crate::querying::{BOOK, FREE, act, open, options, stage_with};
use crate::scripted::{Answered, Ask, Options, Stage, TERM};
use crate::wards::{self, FILLS, KINDS, Level};

/// With the ward and the room, these are 256 entities.
const FULL: &str = r#"{"stays":254,"deeds":[]}"#;
const FORTY: &str = r#"{"stays":40,"deeds":[]}"#;

fn fill<'a>(room: &'a str, body: &'a str) -> Ask<'a> {
    Ask::new(KINDS[1], room, "fill", body)
}

/// Applies all proposals, and returns the ward of each command in them.
async fn wards_in_order(stage: &Stage) -> String {
    let mut wards = String::new();
    while let Some(held) = stage.group.take() {
        wards.extend(held.batch.groups().map(|group: &[Record]| group[0].key.root().1));
        stage.apply_held_in(TERM, held).await;
    }
    wards
}

#[tokio::test(start_paused = true)]
async fn a_follower_applies_a_group_of_256_entities() {
    let (owner, follower) = (Stage::leading_with(options()).await, Stage::following_with(options()).await);
    let mut pending = owner.send_all([act("w", FREE), fill("w/a", FULL)]).await;
    owner.apply_all_with(&follower, || 0).await;
    assert_eq!(pending.remove(1).unwrap().version(), 1);
    assert_eq!(follower.applied(KINDS[2], "w/a/253").await.unwrap().0, 1);
    let answered = owner.run(fill("w/a", r#"{"stays":255,"deeds":[]}"#)).await;
    assert_eq!(answered, Answered::refused(Code::TooLarge));
}

#[tokio::test(start_paused = true)]
async fn a_full_group_waits_for_the_commit_of_its_witnesses() {
    let stage = stage_with(options()).await;
    stage.send(act("w/b/1", FREE)).await;
    let pending = stage.send(fill("w/a", r#"{"stays":254,"deeds":[{"book":"a"}]}"#)).await;
    assert_eq!(stage.group.held(), 1);
    stage.apply_next().await;
    assert_eq!(stage.held_records(), 256);
    stage.apply_all().await;
    assert_eq!(pending.unwrap().version(), 2);
}

#[tokio::test(start_paused = true)]
async fn reactions_that_would_exceed_a_frame_refuse_the_command() {
    let registry = wards::kinds::<1>().on_change::<Level<2, 1>>(|_, _, _| {
        vec![Message::new("elsewhere", "a", "note", json!({ "text": "x".repeat(100_000) }))]
    });
    let stage = stage_with(Options { registry, ..options() }).await;
    assert_eq!(stage.run(fill("w/a", FORTY).key("k")).await, Answered::refused(Code::TooLarge));
    assert_eq!(stage.applied(KINDS[2], "w/a/0").await, None);
    assert_eq!(stage.run(fill("w/a", r#"{"stays":30,"deeds":[]}"#)).await.version(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_cold_family_does_not_restart_its_command_for_each_entity() {
    let stage = stage_with(options()).await;
    FILLS.set(0);
    assert_eq!(stage.run(fill("w/a", r#"{"stays":100,"deeds":[]}"#)).await.version(), 2);
    assert!(
        (2..50).contains(&FILLS.get()),
        "only the first few entities restart decide, but it began {} times",
        FILLS.get()
    );
}

#[tokio::test(start_paused = true)]
async fn other_tenants_pass_heavy_commands() {
    let stage = stage_with(options()).await;
    open(&stage, "x").await;
    stage.run(fill("w/a", FORTY)).await;
    // All its entities are in memory by now. A light command of the same family stays behind the heavy ones.
    let asks = [fill("w/a", FORTY), fill("w/a", FORTY), act("w/b/1", FREE), act("x/a/1", FREE), act("x/a/2", BOOK)];
    let _pending = stage.send_all(asks).await;
    let order = wards_in_order(&stage).await;
    assert!(["xxwww", "xwxww"].contains(&order.as_str()), "{order}");
}
