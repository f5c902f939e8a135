//! The service `Feed`, against a node whose only entity is the counter alice.

use berth_gateway::grpc::protobuf::feed_client::FeedClient;
use berth_gateway::grpc::protobuf::feed_request::End;
use berth_gateway::grpc::protobuf::{FeedPage, FeedPartition, FeedRequest};
use berth_shared::key::EntityKey;
use berth_shared::protocol::feed::{Answer, Body, Entry, Horizons, Origin, Position, Range, RangeAnswer, Read};
use berth_shared::protocol::tags::History;
use tonic::Streaming;

use super::guarded::{code_of, with, with_role};
use super::*;

/// Gives alice `length` events, each at the time of its version in microseconds. Positions after `lost_after` are refused.
pub(super) fn has_feed(node: &ScriptedNode, length: u64, lost_after: Option<u64>) {
    let part = move |read: &Read<'_>, range: &Range| {
        let after = range.after.map_or(length, |position| position.time_micros);
        let has_alice = range.shard == EntityKey::new("counter", "alice").unwrap().shard(crate::SHARDS);
        if let Some(time) = lost_after.filter(|time| has_alice && after > *time) {
            return RangeAnswer::ChangedAfter(time);
        }
        let last = if has_alice { length.min(after + u64::from(read.limit)) } else { length };
        let entry = |version| Entry {
            kind: "counter",
            id: "alice",
            time_micros: version,
            principal: "key:shop",
            causation: "",
            traceparent: "",
            events: vec![Body { version, event_type: "added", data: b"{\"by\":1}" }],
        };
        let origin = Some(Origin { cluster: CLUSTER, incarnation: 0 });
        RangeAnswer::Read {
            entries: (after + 1..=last).filter(|_| has_alice).map(entry).collect(),
            position: Position { origin, time_micros: last.max(after), promised_micros: 0 },
            is_caught_up: last == length,
        }
    };
    says(node, move |request| match request {
        Request::Feed(read) => {
            let parts = read.ranges.iter().map(|range| part(read, range)).collect();
            Response::Feed(Answer { parts, horizons: Horizons::new(), owners: vec![] })
        }
        _ => Response::Kinds { json: br#"[{"kind":"counter"}]"# },
    });
}

fn counters() -> FeedRequest {
    FeedRequest { kinds: vec!["counter".to_owned()], ..Default::default() }
}

async fn read(seams: &Seams, asked: impl tonic::IntoRequest<FeedRequest>) -> Result<Streaming<FeedPage>, Status> {
    let mut client = FeedClient::with_origin(channel(seams).await, ORIGIN.parse().unwrap());
    client.read(asked).await.map(tonic::Response::into_inner)
}

fn versions(page: &FeedPage) -> Vec<u64> {
    page.events.iter().map(|event| event.version).collect()
}

/// The remaining pages of a stream, and its final status unless that is OK.
async fn rest_of(mut stream: Streaming<FeedPage>) -> (Vec<FeedPage>, Option<Status>) {
    let mut pages = Vec::new();
    while pages.len() < 100 {
        match stream.message().await {
            Ok(Some(page)) => pages.push(page),
            ended => return (pages, ended.err()),
        }
    }
    panic!("the stream does not end");
}

#[tokio::test(start_paused = true)]
async fn an_export_ends_once_it_has_caught_up() {
    let seams = Seams::simulated(1);
    // A call must not need two permits at once.
    let (node, _gateway) = node_and_gateway(&seams, Config { in_flight_max: 1, ..Config::default() }).await;
    has_feed(&node, 5, None);
    let export = FeedRequest { limit: 2, end: Some(End::UntilCaughtUp(true)), ..counters() };
    let (pages, status) = rest_of(read(&seams, export.clone()).await.unwrap()).await;
    let found: Vec<_> = pages.iter().map(|page| (versions(page), page.caught_up)).collect();
    assert_eq!(found, [(vec![1, 2], false), (vec![3, 4], false), (vec![5], true)], "{status:?}");
    assert!(status.is_none(), "{status:?}");
    let event = &pages[0].events[1];
    let texts = [&event.kind, &event.id, &event.r#type, &event.data, &event.principal];
    assert_eq!(texts, ["counter", "alice", "added", "{\"by\":1}", "key:shop"]);
    assert_eq!(event.time, Some(prost_types::Timestamp { seconds: 0, nanos: 2000 }));
    let resumed = FeedRequest { cursor: pages[1].cursor.clone(), ..export };
    let (pages, _) = rest_of(read(&seams, resumed).await.unwrap()).await;
    assert_eq!(pages.iter().map(versions).collect::<Vec<_>>(), [[5]]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_outlasts_a_failover_and_ends_with_its_gateway() {
    let seams = Seams::simulated(1);
    let (node, gateway) = node_and_gateway(&seams, Config::default()).await;
    has_feed(&node, 2, None);
    let mut stream = read(&seams, counters()).await.unwrap();
    assert_eq!(versions(&stream.message().await.unwrap().unwrap()), [1, 2]);
    node.does(Does::Refuse(Code::Unavailable));
    assert!(seams.spawner.timeout(Duration::from_secs(20), stream.message()).await.is_none());
    has_feed(&node, 3, None);
    assert_eq!(versions(&stream.message().await.unwrap().unwrap()), [3]);
    let ((_, status), ()) = tokio::join!(rest_of(stream), gateway.shutdown());
    let status = status.unwrap();
    assert_eq!(status.code(), GrpcCode::Unavailable);
    assert!(status.message().ends_with("continue with the last cursor received"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_gives_one_page_before_its_deadline() {
    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, Config::default()).await;
    has_feed(&node, 2, None);
    let poll = FeedRequest { from: "now".to_owned(), end: Some(End::WaitSeconds(20)), ..counters() };
    for (timeout, waited) in [(60, 20), (8, 6)] {
        let (mut request, began) = (tonic::Request::new(poll.clone()), seams.clock.now());
        request.set_timeout(Duration::from_secs(timeout));
        let (pages, status) = rest_of(read(&seams, request).await.unwrap()).await;
        assert!(matches!(&*pages, [page] if page.events.is_empty() && page.caught_up), "{pages:?} {status:?}");
        assert!(status.is_none() && seams.clock.now().since(began).as_secs().abs_diff(waited) <= 1, "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_history_ends_the_stream_after_a_page_that_says_where_to_resume() {
    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, Config::default()).await;
    has_feed(&node, 5, None);
    let mut running = read(&seams, counters()).await.unwrap();
    let cursor = running.message().await.unwrap().unwrap().cursor;
    has_feed(&node, 5, Some(3));
    let later = FeedRequest { cursor: cursor.clone(), ..counters() };
    let single = FeedRequest { end: Some(End::WaitSeconds(0)), ..later.clone() };
    for stream in [running, read(&seams, later).await.unwrap(), read(&seams, single.clone()).await.unwrap()] {
        let (pages, Some(status)) = rest_of(stream).await else { panic!("the stream has ended with OK") };
        assert_eq!((status.code(), reason(&status).as_str()), (GrpcCode::OutOfRange, "history-changed"));
        let [FeedPage { events, cursor: repeated, caught_up: false, history_change: Some(change) }] = &*pages else {
            panic!("{pages:?}")
        };
        assert_eq!((events.len(), repeated, change.time.unwrap().nanos), (0, &cursor, 3000));
        let resumed = read(&seams, FeedRequest { cursor: change.resume.clone(), ..single.clone() }).await.unwrap();
        assert_eq!(versions(&rest_of(resumed).await.0[0]), [4, 5]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_ends_a_long_poll_and_new_events_name_their_history() {
    use berth_gateway::grpc::protobuf::feed;

    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, Config::default()).await;
    has_feed(&node, 1, None);
    let mut cursor = read(&seams, counters()).await.unwrap().message().await.unwrap().unwrap().cursor;
    let (origin, history) = (Some(Origin { cluster: CLUSTER, incarnation: 1 }), History::of(CLUSTER, 1));
    let part = move |range: &Range| {
        let crosses = range.after.unwrap().origin != origin;
        let events = vec![Body { version: 2, event_type: "added", data: b"{}" }];
        let entry = Entry {
            kind: "counter",
            id: "alice",
            time_micros: 9,
            principal: "",
            causation: "",
            traceparent: "",
            events,
        };
        RangeAnswer::ReadAfterBreak {
            entries: Vec::from_iter((!crosses).then_some((entry, Some(history)))),
            position: Position { origin, time_micros: if crosses { 1 } else { 9 }, promised_micros: 0 },
            is_caught_up: true,
            restored_micros: crosses.then_some(3 + u64::from(range.shard.0)),
        }
    };
    says(&node, move |request| match request {
        Request::Feed(read) => Response::Feed(Answer {
            parts: read.ranges.iter().map(part).collect(),
            horizons: Horizons::new(),
            owners: vec![],
        }),
        _ => Response::Kinds { json: br#"[{"kind":"counter"}]"# },
    });
    let mut client = feed::feed_client::FeedClient::with_origin(channel(&seams).await, ORIGIN.parse().unwrap());
    for expected in [(Some(3000), None), (None, Some(history.to_string()))] {
        let end = Some(feed::feed_request::End::WaitSeconds(20));
        let asked = feed::FeedRequest { kinds: counters().kinds, cursor, end, ..Default::default() };
        let page = client.read(asked).await.unwrap().into_inner().message().await.unwrap().unwrap();
        assert_eq!(
            (page.restored_to.map(|time| time.nanos), page.events.first().map(|event| event.history.clone())),
            expected
        );
        cursor = page.cursor;
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_requests_for_the_feed_name_their_cause() {
    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, Config::default()).await;
    has_feed(&node, 1, None);
    for (asked, cause) in [
        (FeedRequest { view: 9, ..counters() }, "view"),
        (FeedRequest { end: Some(End::WaitSeconds(31)), ..counters() }, "wait_seconds"),
        (FeedRequest { limit: 1001, ..counters() }, "limit"),
        (FeedRequest { from: "yesterday".to_owned(), ..counters() }, "from"),
        (FeedRequest { cursor: "A".repeat(20_000), ..counters() }, "cursor"),
        (FeedRequest { partition: Some(FeedPartition { index: 4, count: 4 }), ..counters() }, "partition"),
        (FeedRequest { partition: Some(FeedPartition::default()), ..counters() }, "partition"),
    ] {
        let status = read(&seams, asked).await.unwrap_err();
        assert!(status.code() == GrpcCode::InvalidArgument && status.message().contains(cause), "{cause}: {status}");
    }
    node.does(Does::Refuse(Code::NoFeed));
    assert_eq!(code_of(read(&seams, counters()).await), (GrpcCode::FailedPrecondition, "no-feed".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn streams_of_the_feed_are_authorized_limited_and_renewed() {
    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, Config { streams_max: 1, ..with_role("read:counter") }).await;
    has_feed(&node, 1, None);
    let as_reader = async |asked| read(&seams, with(asked, &["reader-key"])).await;
    assert_eq!(code_of(read(&seams, counters()).await).0, GrpcCode::Unauthenticated);
    let carts = FeedRequest { kinds: vec!["cart".to_owned()], ..counters() };
    assert_eq!(code_of(as_reader(carts).await).0, GrpcCode::PermissionDenied);
    let (stream, began) = (as_reader(counters()).await.unwrap(), seams.clock.now());
    assert_eq!(code_of(as_reader(counters()).await), (GrpcCode::ResourceExhausted, "overloaded".to_owned()));
    let (pages, status) = rest_of(stream).await;
    assert_eq!(pages[0].events[0].principal, "", "only auditors see it");
    assert_eq!((status.unwrap().code(), seams.clock.now().since(began).as_secs()), (GrpcCode::Unavailable, 300));
    as_reader(counters()).await.expect("the permit was returned");
}
