//! Every kind of read continues across two doublings of the shards, while counters are written and no request is retried.
#![expect(clippy::disallowed_methods, reason = "the files are the test's own")]

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use berth_client::{Client, Consistency, Feed, FeedEvent, Member, Operator};
use berth_gateway::grpc::protobuf::feed_client::FeedClient;
use berth_gateway::grpc::protobuf::{FeedPage, FeedRequest};
use berth_testkit::TIMEOUT;
use berth_testkit::http::Connection;
use serde_json::json;
use tonic::Streaming;

use crate::JSON;
use crate::program::{Local, eventually};

const SETTINGS: &str = "
[[node.indexes]]
kind = 'counter'
on = ['value']
";
const COUNTERS: usize = 32;
const WATCHED: usize = 8;

/// The versions that were delivered, by id.
type Seen = BTreeMap<String, Vec<u64>>;

fn ids() -> Vec<String> {
    (0..COUNTERS).map(|number| format!("c{number:02}")).collect()
}

fn note(seen: &mut Seen, events: &[FeedEvent]) {
    events.iter().for_each(|event| seen.entry(event.id.clone()).or_default().push(event.version));
}

/// Raises every counter to `value`, and reads each write back at a replica.
async fn write(session: &Client, value: u64) {
    for id in ids() {
        let counter = session.entity("counter", &id);
        assert_eq!(counter.execute("add", json!({ "by": 1 })).await.unwrap().version, value, "{id}");
        assert_eq!(counter.get().consistency(Consistency::Session).await.unwrap().version, value, "{id}");
    }
}

/// Checks that a listing, a query and totals each have every counter once, at `value`.
async fn check(client: &Client, consistency: Consistency, value: u64) {
    let (mut listed, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let list = client.list("counter").limit(12).with_states();
        let page = if after.is_empty() { list } else { list.cursor(after) }.await.unwrap();
        assert!(page.entities.iter().all(|entity| entity.state == Some(json!({ "value": value }))), "{page:?}");
        listed.extend(page.entities.into_iter().map(|entity| entity.id));
        cursor = page.next;
    }
    assert_eq!(listed, ids());

    let (mut found, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let query = client.query("counter").filter("value", Operator::Eq, value).consistency(consistency).limit(12);
        let page = if after.is_empty() { query } else { query.cursor(after) }.await.unwrap();
        found.extend(page.entities.into_iter().map(|entity| entity.id));
        cursor = page.next;
    }
    assert_eq!(found, ids(), "{consistency:?}");

    let totals = client.totals("counter").sum("value").consistency(consistency).await.unwrap().groups;
    let count = COUNTERS as u64;
    assert_eq!((totals[0].count, &totals[0].sum["value"]), (count, &json!(count * value)), "{consistency:?}");
}

async fn catch_up(feed: &mut Feed, seen: &mut Seen) {
    loop {
        let page = feed.next().await.unwrap();
        note(seen, &page.events);
        if page.caught_up {
            return;
        }
    }
}

fn all_have(seen: &Seen, version: u64) -> bool {
    seen.values().filter(|versions| versions.contains(&version)).count() == COUNTERS
}

async fn open_stream(local: &Local) -> Streaming<FeedPage> {
    let mut client = FeedClient::with_origin(crate::grpc::channel(local).await, local.greeting.url.parse().unwrap());
    let request = FeedRequest { kinds: vec!["counter".to_owned()], ..FeedRequest::default() };
    client.read(request).await.unwrap().into_inner()
}

/// Reads a stream of gRPC until every counter was seen at `version`.
async fn follow(local: &Local, stream: &mut Streaming<FeedPage>, seen: &mut Seen, version: u64) {
    let reading = async {
        while !all_have(seen, version) {
            let events = stream.message().await.unwrap().expect("the stream has ended").events;
            events.into_iter().for_each(|event| seen.entry(event.id).or_default().push(event.version));
        }
    };
    assert!(local.seams.spawner.timeout(TIMEOUT, reading).await.is_some(), "the stream has only {seen:?}");
}

/// Commits pages until every counter was seen at `version`.
async fn consume(local: &Local, member: &mut Member, seen: &mut Seen, version: u64) {
    while !all_have(seen, version) {
        let page = local.seams.spawner.timeout(TIMEOUT, member.next()).await;
        let page = page.unwrap_or_else(|| panic!("the group has only {seen:?}")).unwrap().unwrap();
        note(seen, page.events());
        page.commit();
    }
}

/// Reads every counter with an old session token, and returns the events after an old cursor.
async fn resume(client: &Client, cursor: String, token: &str) -> Seen {
    let returning = client.session_from(token).unwrap();
    for id in ids() {
        let state = returning.entity("counter", &id).get().consistency(Consistency::Session).await;
        assert!(state.is_ok(), "{id}: {state:?}");
    }
    let mut resumed = Seen::new();
    catch_up(&mut client.feed().kind("counter").cursor(cursor), &mut resumed).await;
    resumed
}

pub(crate) async fn split(local: &Local, to: u16) {
    let mut admin = Connection::open(&local.seams, &local.greeting.admin).await;
    let body = json!({ "to": to, "confirm": true }).to_string();
    // The request is refused until the new cluster has committed its version.
    eventually(async || {
        let answer = admin.post("/v1/cluster/split", &[JSON], &body).await;
        if answer.status == 200 { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await;
    eventually(async || {
        let splits = admin.get("/v1/cluster").await.json()["splits"].take();
        if splits["shards"] == to { Ok(()) } else { Err(format!("{splits} {}", local.process.errors())) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_of_every_kind_continue_across_two_doublings() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("berth.toml");
    std::fs::write(&file, SETTINGS).unwrap();
    let local = Local::start(&["--ephemeral", "--config", file.to_str().unwrap()]).await;
    let client =
        Client::builder(&local.greeting.url).deadline(TIMEOUT).attempt(TIMEOUT).attempts_max(1).build().unwrap();
    let session = client.session();
    write(&session, 1).await;
    let early_token = session.session_token().unwrap();
    let early_cursor = client.feed().kind("counter").from_now().next().await.unwrap().cursor;
    let mut watches: Vec<_> = ids()[..WATCHED].iter().map(|id| client.entity("counter", id).follow(0)).collect();
    for watch in &mut watches {
        assert_eq!(watch.next().await.unwrap().version, 1);
    }
    let (mut feed, mut fed) = (client.feed().kind("counter").limit(20), Seen::new());
    let (mut member, mut consumed) =
        (client.feed().kind("counter").from_start().group("group").join().await.unwrap(), Seen::new());
    let (mut stream, mut streamed) = (open_stream(&local).await, Seen::new());
    let mut live = client.totals("counter").sum("value").live();
    live.next().await.unwrap();

    let is_split = AtomicBool::new(false);
    let splitting = async {
        split(&local, 8).await;
        is_split.store(true, Ordering::Relaxed);
    };
    let using = async {
        let (mut value, mut is_last) = (1, false);
        while !is_last {
            (value, is_last) = (value + 1, is_split.load(Ordering::Relaxed));
            write(&session, value).await;
            check(&session, Consistency::Session, value).await;
            check(&client, Consistency::Linearizable, value).await;
            catch_up(&mut feed, &mut fed).await;
            follow(&local, &mut stream, &mut streamed, value).await;
            consume(&local, &mut member, &mut consumed, value).await;
            for watch in &mut watches {
                assert_eq!(watch.next().await.unwrap().version, value);
            }
        }
        value
    };
    let ((), last) = tokio::join!(splitting, using);

    let from = |first| ids().into_iter().map(|id| (id, (first..=last).collect())).collect::<Seen>();
    assert_eq!([fed, streamed, consumed], [1; 3].map(from));
    let summing = async {
        let mut sum = json!(0);
        while sum != last * COUNTERS as u64 {
            let total = live.next().await.unwrap().groups.remove(0);
            assert_eq!(total.count, COUNTERS as u64, "live totals");
            sum = total.sum["value"].clone();
        }
    };
    assert!(local.seams.spawner.timeout(TIMEOUT, summing).await.is_some(), "the live totals have stopped");
    assert_eq!(resume(&client, early_cursor, &early_token).await, from(2), "a cursor from before both doublings");
    member.leave().await.unwrap();
    drop((watches, stream, live));
    local.stop("TERM").await;
}
