//! The order of one client's writes to an entity, and the attempts that a deadline allows.

use futures_util::future::{join, join_all};

use super::*;
use crate::Error;

fn ordered(script: &Scripted) -> Client {
    script.build(Client::builder("http://a").ordered(true))
}

fn bodies(script: &Scripted) -> Vec<u64> {
    (1..=script.count()).map(|n| script.body(n).as_u64().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn writes_keep_their_order_only_on_request() {
    for (is_ordered, expected) in [(true, [1, 1, 2, 3]), (false, [3, 2, 1, 3])] {
        let script = Scripted::new(|n, _| if n == 1 { unavailable() } else { done() });
        let client = script.build(Client::builder("http://a").ordered(is_ordered));
        let writes =
            [1, 2, 3].map(|value| client.session().entity("document", "x").execute("put", value).into_future());
        assert!(join_all(writes.into_iter().rev()).await.iter().all(Result::is_ok));
        assert_eq!(bodies(&script), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_stops_only_the_writes_behind_it() {
    let script = Scripted::new(|_, request| if request.body().as_ref() == b"1" { Lost } else { done() });
    let client = ordered(&script);
    let put = |id, value: u64| client.entity("document", id).execute("put", value).into_future();
    let deletion = || client.entity("document", "x").delete().into_future();
    let (results, deleted) = join(join_all([put("x", 1), put("x", 2), put("y", 3)]), deletion()).await;
    assert!(matches!(results[..], [Err(Error::UnknownOutcome { .. }), Err(Error::NotSent(_)), Ok(_)]), "{results:?}");
    assert!(matches!(deleted, Err(Error::NotSent(_))), "{deleted:?}");
    put("x", 4).await.unwrap();
    assert!(!bodies(&script).contains(&2));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_write_counts_as_unknown_once_it_is_sent() {
    let script = Scripted::new(|n, _| if n == 2 { Silence } else { done() });
    let entity = ordered(&script).entity("document", "x");
    let put = |value: u64| entity.execute("put", value).into_future();
    let (unsent, second) = (put(1), put(2));
    drop(unsent);
    second.await.unwrap();
    let (sent, behind) = (put(3), put(4));
    assert!(time::timeout(Duration::from_secs(1), sent).await.is_none());
    assert!(matches!(behind.await, Err(Error::NotSent(_))));
    assert_eq!(bodies(&script), [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn refusals_and_expired_waits_let_later_writes_pass() {
    let script = Scripted::new(|n, _| match n {
        1 => unavailable(),
        2 => problem(422, r#"{"code":"rejected"}"#),
        _ => done(),
    });
    let entity = ordered(&script).entity("document", "x");
    let put = |value: u64, millis| entity.execute("put", value).deadline(Duration::from_millis(millis)).into_future();
    let results = join_all([put(1, 9000), put(2, 500), put(3, 9000)]).await;
    assert!(matches!(results[..], [Err(Error::Refused(_)), Err(Error::NotSent(_)), Ok(_)]), "{results:?}");
    assert_eq!(bodies(&script), [1, 1, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_long_deadline_outlasts_any_number_of_attempts() {
    let long = Duration::from_secs(120);
    let flaky = || Scripted::new(|n, _| if n <= 40 { answer(521, &[], "<html>") } else { done() });
    let client = flaky().build(Client::builder("http://a").deadline(long));
    client.entity("counter", "x").execute("add", ()).await.unwrap();
    flaky().client().entity("counter", "x").execute("add", ()).deadline(long).await.unwrap();
}
