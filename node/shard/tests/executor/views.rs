//! The views that an owner holds for gateways: what they show, and when they are lost.

use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::ReadPosition;
use berth_shared::protocol::views::ViewId;

use crate::scripted::{Ask, Stage};

const SECOND: Duration = Duration::from_secs(1);

fn key() -> EntityKey {
    EntityKey::new("counter", "a").unwrap()
}

/// Changes the counter, and returns a view with that change.
async fn next_view(stage: &Stage) -> ViewId {
    stage.run(Ask::increment("a")).await;
    stage.reader.poll_family(&key(), None, Duration::ZERO).await.unwrap().view.unwrap()
}

/// Asking counts as a use.
fn is_held(stage: &Stage, view: ViewId) -> bool {
    stage.reader.held_view(view).is_some()
}

#[tokio::test(start_paused = true)]
async fn a_held_view_hides_later_changes() {
    let stage = Stage::leading().await;
    for (view, version) in [(next_view(&stage).await, 1), (next_view(&stage).await, 2)] {
        let (held, until) = (stage.reader.held_view(view).unwrap(), stage.seams.clock.now() + SECOND);
        assert_eq!(stage.reader.present_in(held, &key(), None, until).await.unwrap().0.version, version);
    }
}

#[tokio::test(start_paused = true)]
async fn views_expire_when_idle_or_old() {
    let stage = Stage::leading().await;
    let (idle, used) = (next_view(&stage).await, next_view(&stage).await);
    for second in 1..=9 {
        stage.seams.spawner.sleep(SECOND).await;
        assert!(is_held(&stage, used), "after {second} s");
        assert!(second < 3 || !is_held(&stage, idle), "after {second} s");
    }
    stage.seams.spawner.sleep(SECOND * 3 / 2).await;
    assert!(!is_held(&stage, used));

    // The sweeping has ended with the last view, and begins again with the next.
    let later = next_view(&stage).await;
    stage.seams.spawner.sleep(3 * SECOND).await;
    assert!(!is_held(&stage, later));
}

#[tokio::test(start_paused = true)]
async fn the_oldest_view_yields_at_the_limit() {
    let (stage, mut views) = (Stage::leading().await, Vec::new());
    for _ in 0..128 {
        views.push(next_view(&stage).await);
        assert!(views.iter().all(|view| is_held(&stage, *view)), "of {}", views.len());
    }
    views.push(next_view(&stage).await);
    assert!(!is_held(&stage, views[0]) && views[1..].iter().all(|view| is_held(&stage, *view)));
}

#[tokio::test(start_paused = true)]
async fn views_of_other_shards_and_incarnations_are_lost() {
    let stage = Stage::leading().await;
    let view = next_view(&stage).await;
    let position = ReadPosition { incarnation: view.position.incarnation + 1, ..view.position };
    assert!(is_held(&stage, view));
    assert!(!is_held(&stage, ViewId { shard: ShardId(1), ..view }) && !is_held(&stage, ViewId { position, ..view }));
}
