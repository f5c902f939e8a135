//! An executor does not run a command that has hung or crashed a node.

use berth_node_shard::kinds::penalties::{Rule, Ruling};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::views::penalty_view::Scope;

use crate::scripted::{Answered, Ask, Stage};

fn rule(stage: &Stage, ruling: Ruling) {
    let entity = EntityKey::new("counter", "a").unwrap();
    stage.shard.penalties().replace(vec![Rule { entity, command: "add".to_owned(), ruling }]);
}

#[tokio::test(start_paused = true)]
async fn a_penalty_spares_retries_and_erasures() {
    let stage = Stage::leading().await;
    let add = |key| Ask { key: Some(key), ..Ask::new("counter", "a", "add", "{}") };
    stage.run(add("first")).await;

    for ruling in [Ruling::Held, Ruling::Refused(Scope::Entity)] {
        rule(&stage, ruling);
        assert!(matches!(stage.run(add("second")).await, Answered::Refused { code: Code::Unavailable, .. }));
        assert!(matches!(stage.run(add("first")).await, Answered::Executed { version: 1, replayed: true, .. }));
    }
    assert!(matches!(stage.run(Ask::new("counter", "a", "?erase", "")).await, Answered::Executed { version: 2, .. }));
}
