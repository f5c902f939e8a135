//! The views that an owner holds for gateways: what they show, and when they are lost.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::script::{
    Activity, Code, Deployment, Engine, Failure, Function, Host, Invocation, Modules, Options as EngineOptions, Pace,
    Ran,
};
use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_node_shard::reads::query::{Error, Plan, Query};
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::{Consistency, ReadPosition};
use berth_shared::protocol::query::{Definition, Page, Paging, Selection};
use berth_shared::protocol::views::{VIEW_LOST, ViewId};
use serde_json::json;

use crate::scripted::{Ask, Options, Stage};
use crate::timers::{Nowhere, pass};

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
async fn a_view_shows_no_entity_that_is_gone() {
    let stage = Stage::leading().await;
    let held = stage.reader.held_view(next_view(&stage).await).unwrap();
    stage.run(Ask::delete("counter", "a")).await;
    let read = stage.reader.present_in(held, &key(), None, stage.seams.clock.now() + SECOND).await;
    assert_eq!(read.unwrap_err().to_string(), VIEW_LOST);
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

/// Stands in for the scripts of the kind `box`: its command paints a box red, and its migration paints it blue.
#[derive(Debug)]
pub(crate) struct Painter;

impl Engine for Painter {
    fn options(&self) -> EngineOptions {
        EngineOptions::default()
    }

    fn describe(&self, _: &Code) -> Result<String, Failure> {
        unreachable!("the test writes the manifest")
    }

    fn load(&self, _: &Code) -> Result<(), Failure> {
        Ok(())
    }

    fn invoke(&self, _: &Code, invocations: &[Invocation<'_>], _: Pace) -> Vec<Ran> {
        let output = |invocation: &Invocation<'_>| match invocation.function {
            Function::Decide => [r#"{"types":["painted"]}"#, "{}", r#"{"colour":"red"}"#].join("\n"),
            Function::Migrate => r#"{"colour":"blue"}"#.to_owned(),
            other => unreachable!("the kind has no function {other:?}"),
        };
        invocations.iter().map(|invocation| Ran::new(Ok(output(invocation)), Duration::ZERO)).collect()
    }

    fn activity(&self) -> Activity {
        Activity::default()
    }
}

/// Deploys the kind `box`, and completes its index, which has no values for boxes of an earlier state version.
pub(crate) async fn deploy_boxes(stage: &Stage, state_version: u32) {
    let kind = json!({
        "stateVersion": state_version,
        "migrate": "function",
        "state": { "type": "object", "properties": { "colour": { "type": "string" } } },
        "initial": {},
        "commands": { "paint": { "type": "object" } },
        "events": { "painted": { "type": "object" } },
        "reply": {},
        "indexes": [{ "on": ["colour"] }],
    });
    let manifest = serde_json::from_value(json!({ "kinds": { "box": kind } })).unwrap();
    let (number, internal) = (u64::from(state_version) + 1, stage.internal());
    let row = Deployment { number, time_micros: number, modules: Modules::new(), manifest }.encode();
    let (is_deployed, ()) = tokio::join!(internal.deploy(row, stage.shard.deployment_id()), stage.apply_all());
    assert!(is_deployed);
    while backfill(&stage.shard, 64).await.unwrap() {}
    assert!(!stage.shard.is_building());
}

async fn view_of_boxes(stage: &Stage) -> ViewId {
    let root = EntityKey::new("box", "a").unwrap();
    stage.reader.poll_family(&root, None, Duration::ZERO).await.unwrap().view.unwrap()
}

async fn boxes_in(stage: &Stage, view: ViewId) -> Result<Page, Error> {
    let selection = Selection {
        parts: Vec::new(),
        kind: "box".to_owned(),
        index: Definition::new(&["colour"], &[]),
        conditions: Vec::new(),
        prefix: String::new(),
        traceparent: String::new(),
    };
    let mut plan = Plan::new(&stage.shard.registry(), &selection).unwrap();
    plan.view = Some(stage.reader.held_view(view).unwrap());
    let shards = vec![(stage.reader.clone(), stage.shard.part().id(), Consistency::Linearizable)];
    let query = Query { plan, shards, patience: SECOND, until: stage.seams.clock.now() + SECOND };
    query.page(Paging { limit: 10, ..Paging::default() }).await
}

#[tokio::test(start_paused = true)]
async fn a_view_taken_during_a_migration_answers_no_query() {
    let stage = Stage::leading_with(Options { host: Some(Host::new(Arc::new(Painter))), ..Options::default() }).await;
    deploy_boxes(&stage, 0).await;
    for id in ["a", "b"] {
        assert_eq!(stage.run(Ask::new("box", id, "paint", "{}")).await.version(), 1);
    }
    // Nothing is migrated until the shard has a relay.
    deploy_boxes(&stage, 1).await;
    let early = view_of_boxes(&stage).await;
    assert_eq!(stage.shard.migrations().len(), 1);

    stage.run_background(Arc::new(Nowhere));
    pass(&stage, SECOND / 4).await;
    assert_eq!(stage.shard.migrations(), []);

    let refused = boxes_in(&stage, early).await;
    assert!(matches!(refused, Err(Error::Migrating { shard: 0, migrated: 2 })), "{refused:?}");
    let key = EntityKey::new("box", "a").unwrap();
    let until = stage.seams.clock.now() + SECOND;
    let outdated = stage.reader.present_in(stage.reader.held_view(early).unwrap(), &key, None, until).await;
    assert_eq!(outdated.unwrap_err().to_string(), VIEW_LOST, "a watch gets no earlier shape either");
    let page = boxes_in(&stage, view_of_boxes(&stage).await).await.unwrap();
    let ids: Vec<_> = page.entities.iter().map(|entity| entity.id.as_str()).collect();
    assert_eq!((ids, page.coverage.unreadable), (vec!["a", "b"], 0));
}
