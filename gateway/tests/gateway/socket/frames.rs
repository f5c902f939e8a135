//! A watch that has left the frames returns to them, soon if the cause has passed and rarely if it lasts.

use std::sync::atomic::{AtomicU32, Ordering};

use berth_shared::problem::Code;
use berth_shared::protocol::message::{ReadPosition, Refusal, Request, Response};
use berth_shared::protocol::peer;
use berth_shared::protocol::query::{self, Answer, Catalog, CatalogIndex, Definition};
use berth_shared::protocol::views::{FamilyNews, ViewId};

use super::*;
use crate::scripted_node::Saying;

/// Watches totals at a node that refuses them in its views, until it has answered them `spells` times without a view.
async fn refused_in_views(code: Code, spells: u32) -> (World, Socket) {
    let (world, answered) = (World::start(Config::default()).await, AtomicU32::new(0));
    let saying = move |request: &Request<'_>| {
        let totals = Answer::Totals(query::Totals::default());
        let response = match request {
            Request::Family { wait_millis: 1.., .. } => Response::Family(FamilyNews::default()),
            Request::Family { shard, .. } => {
                let view = ViewId { shard: *shard, position: ReadPosition { incarnation: 1, index: 1 } };
                Response::Family(FamilyNews { view: Some(view), ..FamilyNews::default() })
            }
            Request::Query(query::Request::Catalog { .. }) => {
                let index = CatalogIndex { definition: Definition::new(&["@tenant"], &[]), is_complete: true };
                Response::Query(Answer::Catalog(Catalog {
                    schema: r#"{"type":"object"}"#.into(),
                    indexes: vec![index],
                }))
            }
            Request::SharedQuery { view: None, .. } => {
                answered.fetch_add(1, Ordering::Relaxed);
                Response::SharedQuery { answer: totals, refused: Vec::new() }
            }
            Request::SharedQuery { .. } if answered.load(Ordering::Relaxed) < spells => refusal(code),
            Request::SharedQuery { .. } => Response::SharedQuery { answer: totals, refused: Vec::new() },
            _ => refusal(Code::Unavailable),
        };
        peer::encode(&response).unwrap()
    };
    world.node.does(Does::Say(Saying(Arc::new(saying))));
    let mut socket = world.socket().await;
    socket.send(json!({ "use": ["frames"] })).await;
    socket.send(json!({ "id": 1, "watch": { "path": "/v1/totals/org.note?where=@tenant:eq:acme" } })).await;
    (world, socket)
}

fn refusal(code: Code) -> Response<'static> {
    let (detail, violations) = ("said the node", Vec::new());
    Response::Refused(Refusal {
        code,
        detail,
        reason: None,
        current_version: None,
        replayed: false,
        seen: None,
        violations,
    })
}

/// Names the messages that arrive within `time`: a result in a frame, a result alone, or the cause of staleness.
async fn heard(socket: &mut Socket, time: Duration) -> Vec<String> {
    let name = |message: &Value| match message["update"]["cause"]["code"].as_str() {
        Some(cause) => cause.to_owned(),
        None if message["frame"][0]["update"]["result"].is_object() => "frame".to_owned(),
        None if message["update"]["result"].is_object() => "alone".to_owned(),
        None => message.to_string(),
    };
    socket.within(time).await.iter().map(name).collect()
}

#[tokio::test(start_paused = true)]
async fn a_quick_migration_is_stale_until_the_next_frame() {
    let (_world, mut socket) = refused_in_views(Code::Building, 1).await;
    assert_eq!(heard(&mut socket, SECOND).await, ["building", "frame"]);
    assert!(heard(&mut socket, 120 * SECOND).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_view_without_the_index_is_asked_at_intervals() {
    let (_world, mut socket) = refused_in_views(Code::Building, u32::MAX).await;
    let heard = heard(&mut socket, 2 * SECOND).await;
    assert!((2..=9).contains(&heard.len()) && heard.iter().all(|name| name == "building"), "{heard:?}");
}

#[tokio::test(start_paused = true)]
async fn a_watch_returns_soon_after_a_passing_refusal() {
    let (_world, mut socket) = refused_in_views(Code::TooBroad, 1).await;
    assert_eq!(heard(&mut socket, 2 * SECOND).await, ["alone", "frame"]);
    assert!(heard(&mut socket, 120 * SECOND).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_idle_watch_that_never_fits_stops_trying() {
    let (_world, mut socket) = refused_in_views(Code::TooBroad, u32::MAX).await;
    assert_eq!(heard(&mut socket, 30 * SECOND).await, ["alone"; 4]);
    assert!(heard(&mut socket, 120 * SECOND).await.is_empty());
}
