//! A member of a consumer group, against a gateway whose assignment the test changes.

use std::cell::Cell;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tracing::{Event, Metadata, Subscriber, span};

use super::{Answer, Reaction, Scripted, Silence, problem};
use crate::{Client, Code, Error, Member, Page, time};

/// What the gateway answers. Each partition has the pages `1` and `2`, named by their cursors, and then waits.
#[derive(Default)]
struct Gateway {
    /// Partition, epoch and whether it is surplus.
    held: Vec<(u16, u64, bool)>,
    /// The cursor that the group has stored for each partition.
    stored: Option<&'static str>,
    /// Status and document with which syncs are refused.
    sync_problem: Option<(u16, &'static str)>,
    feed_problem: Option<(u16, &'static str)>,
    silent_host: Option<&'static str>,
    syncs: Vec<Value>,
    reads: Vec<Value>,
}

impl Gateway {
    fn react(&mut self, request: &Request<Bytes>) -> Reaction {
        if request.uri().host() == self.silent_host {
            return Silence;
        }
        let body: Value = serde_json::from_slice(request.body()).unwrap();
        let is_sync = request.uri().path() == "/v1/entities/berth-consumer/mailer/sync";
        if let Some((status, document)) = if is_sync { self.sync_problem } else { self.feed_problem } {
            return problem(status, document);
        }
        let answer = if is_sync { Some(self.sync(body)) } else { self.read(body) };
        answer.map_or(Silence, |json| Answer(Response::new(json.to_string().into())))
    }

    fn sync(&mut self, body: Value) -> Value {
        let reports = body["reports"].as_array().unwrap();
        let is_released =
            |partition| reports.iter().any(|each| each["partition"] == partition && each["release"] == true);
        self.held.retain(|(partition, ..)| !is_released(*partition) && body["leave"] == false);
        self.syncs.push(body);
        let mut partitions = vec![json!({ "cursor": self.stored, "epoch": 0 }); 16];
        let mut held = Vec::new();
        for (partition, epoch, surplus) in &self.held {
            partitions[usize::from(*partition)]["epoch"] = json!(epoch);
            held.push(json!({ "partition": partition, "epoch": epoch, "surplus": surplus }));
        }
        let reply = json!({ "held": held, "members": 1, "lagMillis": 0, "partitionLagMillis": [] });
        json!({ "reply": reply, "state": { "from": "FROM", "partitions": partitions } })
    }

    fn read(&mut self, body: Value) -> Option<Value> {
        let version = body["cursor"].as_str().map_or(1, |cursor| cursor.parse::<u64>().unwrap() + 1);
        self.reads.push(body);
        let event =
            json!({ "kind": "cart", "id": "a", "version": version, "type": "t", "time": format!("T{version}") });
        (version <= 2).then(|| json!({ "events": [event], "cursor": version.to_string(), "caughtUp": version == 2 }))
    }

    /// A field of the first report in the last sync.
    fn reported(&self, field: &str) -> Value {
        self.syncs.last().unwrap()["reports"][0][field].clone()
    }
}

thread_local! {
    static LATE_COMMITS: Cell<usize> = const { Cell::new(0) };
}

/// Counts the warnings about late commits of each test's thread.
struct Warnings;

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().ends_with("holdings")
    }

    fn event(&self, _: &Event<'_>) {
        LATE_COMMITS.set(LATE_COMMITS.get() + 1);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

fn holding(partitions: &[u16]) -> (Arc<Mutex<Gateway>>, Scripted) {
    static SUBSCRIBED: Once = Once::new();
    SUBSCRIBED.call_once(|| tracing::subscriber::set_global_default(Warnings).unwrap());
    LATE_COMMITS.set(0);

    let held = partitions.iter().map(|partition| (*partition, 1, false)).collect();
    let gateway = Arc::new(Mutex::new(Gateway { held, ..Gateway::default() }));
    let shared = gateway.clone();
    (gateway, Scripted::new(move |_, request| shared.lock().react(request)))
}

async fn join(client: Client) -> Result<Member, Error> {
    client.feed().kind("cart").group("mailer").join().await
}

async fn pass(seconds: u64) {
    time::sleep(Duration::from_secs(seconds) + Duration::from_millis(1)).await;
}

/// The next page, if one comes within five seconds.
async fn next(member: &mut Member) -> Option<Page> {
    time::timeout(Duration::from_secs(5), member.next()).await.map(|page| page.unwrap().unwrap())
}

fn place(page: &Page) -> (u16, u64) {
    (page.partition(), page.events()[0].version)
}

#[tokio::test(start_paused = true)]
async fn the_lease_is_renewed_while_a_page_is_processed() {
    let (gateway, script) = holding(&[3]);
    let mut member = join(script.client()).await.unwrap();
    let page = next(&mut member).await.unwrap();
    assert_eq!(gateway.lock().reads[1], json!({ "kind": ["cart"], "partition": "3/16", "from": "FROM", "wait": 1 }));
    pass(60).await;
    assert!(page.is_held());
    assert_eq!(gateway.lock().syncs.len(), 31);
    assert_eq!(gateway.lock().reported("cursor"), Value::Null, "the page is not committed");
    assert_eq!(
        [script.header(script.count(), "idempotency-key"), script.header(script.count(), "if-match")],
        ["", "*"]
    );

    page.commit();
    pass(2).await;
    let report =
        json!({ "partition": 3, "epoch": 1, "cursor": "1", "upTo": "T1", "caughtUp": false, "release": false });
    assert_eq!(gateway.lock().syncs.last().unwrap()["reports"], json!([report]));
    next(&mut member).await.unwrap().commit();
    pass(2).await;
    assert_eq!(gateway.lock().reported("caughtUp"), true);
    pass(22).await;
    assert_eq!(gateway.lock().reported("caughtUp"), false, "the long poll is overdue");
}

#[tokio::test(start_paused = true)]
async fn partitions_take_turns_and_repeat_uncommitted_pages() {
    let (_gateway, script) = holding(&[0, 1]);
    let mut member = join(script.client()).await.unwrap();
    pass(1).await;
    assert_eq!(place(&next(&mut member).await.unwrap()), (0, 1));
    let (other, again) = (next(&mut member).await.unwrap(), next(&mut member).await.unwrap());
    assert_eq!([place(&other), place(&again)], [(1, 1), (0, 1)]);
    assert!(next(&mut member).await.is_none(), "a partition has one page at a time");
    again.commit();
    assert_eq!(place(&next(&mut member).await.unwrap()), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn a_surplus_partition_is_released_after_its_page() {
    let (gateway, script) = holding(&[0]);
    let mut member = join(script.client()).await.unwrap();
    let page = next(&mut member).await.unwrap();
    gateway.lock().held = vec![(0, 1, true)];
    pass(6).await;
    assert_eq!(gateway.lock().reported("release"), false);
    page.commit();
    pass(1).await;
    assert_eq!(["release", "cursor"].map(|field| gateway.lock().reported(field)), [json!(true), json!("1")]);
    assert!(member.partitions().is_empty() && next(&mut member).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_lost_partition_is_neither_delivered_nor_committed() {
    let (gateway, script) = holding(&[0, 1]);
    let mut member = join(script.client()).await.unwrap();
    pass(1).await;
    let page = next(&mut member).await.unwrap();
    // The member loses both partitions, and gets the first again in another epoch.
    gateway.lock().held = vec![(0, 7, false)];
    pass(2).await;
    assert!(!page.is_held());
    page.commit();
    let again = next(&mut member).await.unwrap();
    assert_eq!(place(&again), (0, 1));
    assert!(next(&mut member).await.is_none(), "the page that was read from partition 1 is dropped");
    assert_eq!(["epoch", "cursor"].map(|field| gateway.lock().reported(field)), [json!(7), Value::Null]);
}

#[tokio::test(start_paused = true)]
async fn a_late_commit_is_logged_and_counts_unless_overtaken() {
    for (is_loss_known, stored, expected) in [(true, None, 2), (false, None, 2), (true, Some("0"), 1)] {
        let (gateway, script) = holding(&[0]);
        let mut member = join(script.client()).await.unwrap();
        let page = next(&mut member).await.unwrap();

        gateway.lock().held.clear();
        pass(if is_loss_known { 2 } else { 0 }).await;
        page.commit();
        pass(2).await;
        assert_eq!(LATE_COMMITS.get(), 1);

        gateway.lock().stored = stored;
        gateway.lock().held = vec![(0, 7, false)];
        let page = next(&mut member).await.unwrap();
        assert_eq!(place(&page), (0, expected));

        page.commit();
        pass(2).await;
        member.leave().await.unwrap();
        assert_eq!(LATE_COMMITS.get(), 1, "a stored commit is not logged");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_delivered_without_a_lease() {
    for outage in [(503, r#"{"code":"unavailable"}"#), (404, r#"{"code":"unknown-kind"}"#)] {
        let (gateway, script) = holding(&[0]);
        gateway.lock().stored = Some("1");
        let mut member = join(script.client()).await.unwrap();
        gateway.lock().sync_problem = Some(outage);
        pass(9).await;
        assert!(member.partitions().is_empty());
        assert!(time::timeout(Duration::from_secs(300), member.next()).await.is_none());
        gateway.lock().sync_problem = None;
        assert_eq!(place(&next(&mut member).await.unwrap()), (0, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_gateway_does_not_cost_the_lease() {
    let (gateway, script) = holding(&[0]);
    let mut member = join(script.build(Client::builder("http://a:1").address("http://b:1"))).await.unwrap();
    let page = next(&mut member).await.unwrap();
    gateway.lock().silent_host = Some("a");
    for _ in 0..20 {
        pass(1).await;
        assert!(page.is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_member_never_reports_again() {
    let (gateway, script) = holding(&[0]);
    let mut member = join(script.client()).await.unwrap();
    next(&mut member).await.unwrap().commit();
    gateway.lock().sync_problem = Some((403, r#"{"code":"forbidden"}"#));
    pass(2).await;
    gateway.lock().sync_problem = None;
    pass(10).await;
    assert_eq!(member.next().await.unwrap_err().code(), Some(&Code::Forbidden));
    assert_eq!(member.leave().await.unwrap_err().code(), Some(&Code::Forbidden));
    assert_eq!(gateway.lock().syncs.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_changed_history_stops_a_partition_until_it_is_resumed() {
    let (gateway, script) = holding(&[0]);
    let mut member = join(script.client()).await.unwrap();
    let page = next(&mut member).await.unwrap();
    gateway.lock().feed_problem = Some((410, r#"{"code":"history-changed","time":"T","resume":"0"}"#));
    page.commit();
    assert!(member.next().await.unwrap_err().history_changed().is_some());
    gateway.lock().feed_problem = None;
    assert!(next(&mut member).await.is_none());
    member.resume();
    assert_eq!(place(&next(&mut member).await.unwrap()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn outages_of_the_feed_are_hidden_but_refusals_are_not() {
    let (gateway, script) = holding(&[0]);
    gateway.lock().feed_problem = Some((503, r#"{"code":"building"}"#));
    let mut member = join(script.client()).await.unwrap();
    assert!(time::timeout(Duration::from_secs(300), member.next()).await.is_none());
    gateway.lock().feed_problem = Some((400, r#"{"code":"no-feed"}"#));
    assert_eq!(member.next().await.unwrap_err().code(), Some(&Code::NoFeed));
    gateway.lock().feed_problem = None;
    assert_eq!(place(&next(&mut member).await.unwrap()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn leaving_reports_the_last_commit_and_ends_all_requests() {
    let (gateway, script) = holding(&[0]);
    let mut member = join(script.client()).await.unwrap();
    next(&mut member).await.unwrap().commit();
    member.leave().await.unwrap();
    assert_eq!(gateway.lock().syncs.last().unwrap()["leave"], true);
    assert_eq!(gateway.lock().reported("cursor"), "1");
    assert!(member.next().await.unwrap().is_none());

    gateway.lock().held = vec![(0, 2, false)];
    drop(join(script.client()).await.unwrap());
    pass(1).await;
    assert_eq!(gateway.lock().syncs.last().unwrap()["leave"], true, "a dropped member leaves too");
    let count = script.count();
    pass(60).await;
    assert_eq!(script.count(), count);
}

#[tokio::test(start_paused = true)]
async fn a_mistake_creates_no_group() {
    let (gateway, script) = holding(&[0]);
    assert!(matches!(script.client().feed().cursor("1").group("mailer").join().await, Err(Error::Invalid(_))));
    gateway.lock().feed_problem = Some((404, r#"{"code":"unknown-kind"}"#));
    assert_eq!(join(script.client()).await.unwrap_err().code(), Some(&Code::UnknownKind));
    assert!(gateway.lock().syncs.is_empty());
}
