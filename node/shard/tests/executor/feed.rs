//! The feed at the owner: its position covers only what is applied, under a lease that is checked before and after.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_node_shard::derived::Settings;
use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_node_shard::reads::feed::{FeedFilter, RangeScan, Request, Status};
use berth_shared::ids::ClusterId;
use berth_shared::protocol::feed::{Hashes, Horizons, Position, Selection, View};
use berth_shared::seam::{BootInstant, Clock, Seams};

use crate::scripted::{Ask, Options, Stage, TERM};

fn request(stage: &Stage, parts: Vec<RangeScan>) -> Request {
    let selection = Selection::default();
    let wanted = FeedFilter { cluster: ClusterId(1), selection, view: View::Events, limit: 10, bytes_max: 1000 };
    Request::new(wanted, parts, Horizons::new(), stage.seams.clone())
}

async fn read(stage: &Stage, position: Option<Position>) -> RangeScan {
    let mut request = request(stage, vec![RangeScan::new(Some(stage.reader.clone()), Hashes::ALL, position)]);
    request.read(Duration::ZERO).await.unwrap();
    request.parts.remove(0)
}

#[tokio::test(start_paused = true)]
async fn an_owner_without_its_lease_reports_no_position() {
    let stage = Stage::leading().await;
    stage.run(Ask::increment("a")).await;
    for position in [None, Some(Position::default())] {
        for (checks, successor) in [(0, None), (1, None), (1, Some(TERM + 2))] {
            stage.group.say_leading(Some(TERM));
            assert_eq!(read(&stage, position).await.status, Status::CaughtUp);
            stage.group.pass_lease_after(checks, successor);
            assert_eq!(read(&stage, position).await.status, Status::NotOwner);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_watches_a_shard_once_however_many_ranges_it_has() {
    let stage = Stage::leading().await;
    let parts = (0..100).map(|index| RangeScan::new(Some(stage.reader.clone()), Hashes::part(index, 100), None));
    let mut request = request(&stage, parts.collect());
    let counting = async {
        stage.seams.spawner.sleep(Duration::from_millis(500)).await;
        stage.shard.waiting().len()
    };
    let (read, watchers) = tokio::join!(request.read(Duration::from_secs(1)), counting);
    assert_eq!((read.is_ok(), watchers, stage.shard.waiting().len()), (true, 1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_position_beyond_the_history_is_refused() {
    let stage = Stage::leading().await;
    stage.run(Ask::increment("a")).await;
    let present = read(&stage, None).await.position.unwrap();
    let later_micros = present.time_micros + 1;
    for beyond in [present.at(later_micros), Position { promised_micros: later_micros, ..present }] {
        assert_eq!(read(&stage, Some(beyond)).await.status, Status::ChangedAfter(present.time_micros));
    }
    // A reader that has read nothing yet may begin there.
    assert_eq!(read(&stage, Some(Position::default().at(later_micros))).await.position, Some(present));
}

/// A shard with the feed, and one document that has been written `versions` times.
async fn rewritten(versions: usize, bytes: usize) -> Stage {
    let settings = Settings { feed_kinds: vec!["document".to_owned()], ..Settings::default() };
    let stage = Stage::leading_with(Options { settings, ..Options::default() }).await;
    for version in 0..versions {
        let body = format!(r#"{{"value":"{version}{}"}}"#, "x".repeat(bytes));
        stage.run(Ask::new("document", "a", "put", &body)).await;
    }
    while backfill(&stage.shard, 64).await.unwrap() {}
    stage
}

/// Reads all documents, with summaries up to `horizon_micros`. Returns the versions that each request has got.
async fn requests(stage: &Stage, seams: &Seams, view: View, horizon_micros: u64) -> Vec<Vec<u64>> {
    let selection = Selection { kinds: [("document".to_owned(), vec![String::new()])].into(), other_kinds: None };
    let wanted = FeedFilter { cluster: ClusterId(1), selection, view, limit: 100, bytes_max: 1 << 20 };
    let (mut position, mut requests) = (Some(Position::default()), Vec::new());
    loop {
        let parts = vec![RangeScan::new(Some(stage.reader.clone()), Hashes::ALL, position)];
        let horizons = Horizons::from([("document".to_owned(), horizon_micros)]);
        let mut request = Request::new(wanted.clone(), parts, horizons, seams.clone());
        request.read(Duration::ZERO).await.unwrap();
        let part = request.parts.remove(0);
        requests.push(part.entries.iter().map(|entry| entry.events[0].version).collect());
        if part.status == Status::CaughtUp {
            return requests;
        }
        assert_ne!(part.position, position, "{:?}", part.status);
        position = part.position;
    }
}

#[tokio::test(start_paused = true)]
async fn skipped_events_are_unread_or_count_as_work() {
    let stage = rewritten(50, 200_000).await;
    for view in [View::States, View::Keys] {
        assert_eq!(requests(&stage, &stage.seams, view, 0).await, [[50]]);
    }
    // Only the events themselves tell which is the last one up to this horizon.
    let before_last = stage.shard.time_micros() - 1;
    let requests = requests(&stage, &stage.seams, View::Events, before_last).await;
    assert!(requests[0].is_empty() && requests.concat() == [49, 50], "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn descendants_leave_the_feed_with_an_erasure_and_not_with_a_deletion() {
    // This stage has no relay, so nothing is swept.
    let kinds = ["team.task", "team.task.note"].map(str::to_owned);
    let settings = Settings { feed_kinds: kinds.to_vec(), ..Settings::default() };
    let stage = Stage::leading_with(Options { settings, registry: crate::teams::kinds(), ..Options::default() }).await;
    for team in ["deleted", "erased"] {
        stage.run(Ask::new("team", team, "act", r#"{"deeds":[{"run":["a",[{"run":["note",[]]}]]}]}"#)).await;
    }
    while backfill(&stage.shard, 64).await.unwrap() {}
    stage.run(Ask::delete("team", "deleted")).await;
    stage.run(Ask::new("team", "erased", "?erase", "")).await;
    for view in [View::Events, View::States, View::Keys] {
        let kinds = kinds.clone().map(|kind| (kind, vec![String::new()])).into();
        let selection = Selection { kinds, other_kinds: None };
        let wanted = FeedFilter { cluster: ClusterId(1), selection, view, limit: 100, bytes_max: 1 << 20 };
        let parts = vec![RangeScan::new(Some(stage.reader.clone()), Hashes::ALL, Some(Position::default()))];
        let mut request = Request::new(wanted, parts, Horizons::new(), stage.seams.clone());
        request.read(Duration::ZERO).await.unwrap();
        let part = request.parts.remove(0);
        assert_eq!(part.status, Status::CaughtUp);
        assert_eq!(part.entries.iter().map(|entry| entry.key.id()).collect::<Vec<_>>(), ["deleted/a", "deleted/a/a"]);
    }
}

/// A clock on which a second passes between two looks.
#[derive(Debug, Default)]
struct Racing(AtomicU64);

impl Clock for Racing {
    fn now(&self) -> BootInstant {
        BootInstant(self.0.fetch_add(1_000_000_000, Ordering::Relaxed))
    }

    fn wall_micros(&self) -> u64 {
        0
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_scan_stops_early_and_advances() {
    let stage = rewritten(3, 1).await;
    let seams = Seams { clock: Arc::new(Racing::default()), ..stage.seams.clone() };
    assert_eq!(requests(&stage, &seams, View::Events, 0).await, [[1], [2], [3]]);
}
