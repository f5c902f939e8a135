//! The failures of scripts that a node remembers. They may quote an entity's data.

use std::sync::Arc;

use berth_node_entity::script::{Attempt, Failure, Host};

use crate::scripted::{Ask, Options, Stage};
use crate::views::{Painter, deploy_boxes};

#[tokio::test(start_paused = true)]
async fn a_former_owner_forgets_an_erased_entity() {
    let host = Host::new(Arc::new(Painter));
    let stage = Stage::leading_with(Options { host: Some(host.clone()), ..Options::default() }).await;
    deploy_boxes(&stage, 0).await;
    stage.run(Ask::new("box", "a", "paint", "{}")).await;
    let _pending = stage.send(Ask::new("box", "a", "?erase", "")).await;
    let held = stage.take();
    let (term, erasure) = (held.term, held.lose());
    stage.step_down().await;
    for id in ["a", "b"] {
        host.note(Attempt { code: 0, kind: "box", id, action: "paint" }, Failure::invalid("red".to_owned()), 0);
    }
    stage.apply_in(term, &erasure).await;
    assert_eq!(host.incidents().into_iter().map(|incident| incident.entity).collect::<Vec<_>>(), ["box/b"]);
}
