//! The feed: parameters, cursors, retries and changed histories.

use std::time::Duration;

use futures_util::StreamExt;
use serde_json::json;

use super::{Lost, Reaction, Scripted, answer, problem};
use crate::{Code, Error};

fn empty() -> Reaction {
    answer(200, &[], r#"{"events":[],"cursor":"c1","caughtUp":true}"#)
}

#[tokio::test(start_paused = true)]
async fn pages_continue_at_the_cursor_and_wait_once_caught_up() {
    let script = Scripted::new(|n, _| match n {
        1 => answer(
            200,
            &[],
            r#"{"events":[{"kind":"cart","id":"a","version":4,"type":"berth-deleted","time":"t","data":{"erased":true}}],
                "cursor":"c0","caughtUp":false}"#,
        ),
        _ => empty(),
    });
    let feed = script.client().feed().kind("cart").kind("account").prefix("eu/").states().limit(5).partition(3, 16);
    let pages: Vec<_> = feed.from_time("T").wait(Duration::from_secs(7)).into_stream().take(3).collect().await;
    let first = pages[0].as_ref().unwrap();
    assert_eq!((first.events[0].id.as_str(), first.events[0].is_erasure(), first.caught_up), ("a", true, false));
    assert_eq!(script.target(1), "POST http://a:1/v1/feed");
    let asked = json!({ "kind": ["cart", "account"], "prefix": "eu/", "view": "states", "limit": 5, "partition": "3/16", "from": "T" });
    assert_eq!(script.body(1), asked);
    let position = |n| ["from", "cursor", "wait"].map(|name| script.body(n)[name].clone());
    assert_eq!(json!([position(2), position(3)]), json!([[null, "c0", null], [null, "c1", 7]]));
}

#[tokio::test(start_paused = true)]
async fn a_lost_long_poll_does_not_start_again_from_now() {
    let script = Scripted::new(|n, _| match n {
        2 => Lost,
        3 => problem(503, r#"{"code":"building"}"#),
        _ => empty(),
    });
    let mut feed = script.client().feed().from_now();
    feed.next().await.unwrap();
    feed.next().await.unwrap();
    assert_eq!(script.body(1), json!({ "from": "now" }));
    assert_eq!([2, 3, 4].map(|n| script.body(n)), [(); 3].map(|()| json!({ "cursor": "c1", "wait": 20 })));
}

#[tokio::test(start_paused = true)]
async fn a_changed_history_stops_the_reader_until_it_resumes() {
    let script = Scripted::new(|n, _| match n {
        1 | 2 => problem(410, r#"{"code":"history-changed","time":"T","resume":"back"}"#),
        _ => empty(),
    });
    let mut feed = script.client().feed().cursor("beyond");
    feed.next().await.unwrap_err();
    let error = feed.next().await.unwrap_err();
    assert_eq!((error.code(), error.is_retryable()), (Some(&Code::HistoryChanged), false));
    let changed = error.history_changed().unwrap();
    assert_eq!(changed.time.as_deref(), Some("T"));
    feed.cursor(changed.resume.clone().unwrap()).next().await.unwrap();
    assert_eq!([1, 2, 3].map(|n| script.body(n)["cursor"].clone()), ["beyond", "beyond", "back"]);
}

#[tokio::test(start_paused = true)]
async fn pages_without_progress_are_not_read_in_a_tight_loop() {
    let script = Scripted::new(|_, _| answer(200, &[], r#"{"events":[],"cursor":"c","caughtUp":false}"#));
    script.client().feed().into_stream().take(3).count().await;
    assert_eq!((script.between(1, 2), script.between(2, 3)), (Duration::ZERO, Duration::from_millis(100)));
}

#[tokio::test(start_paused = true)]
async fn a_page_without_a_cursor_is_an_error() {
    let script = Scripted::new(|_, _| answer(200, &[], r#"{"events":[],"cursor":"","caughtUp":true}"#));
    assert!(matches!(script.client().feed().next().await, Err(Error::Unexpected(_))));
}
