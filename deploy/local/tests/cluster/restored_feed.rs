//! Feed cursors of a lost cluster, used on clusters that were restored from its archive.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_client::{FeedEvent, Group, HistoryChanged};
use berth_node::entity::Timestamp;
use berth_testkit::http::Connection;
use serde_json::Value;

use crate::program::{Local, berth, eventually, printed};

const COUNTERS: usize = 12;

async fn count(gateway: &mut Connection) {
    for counter in 0..COUNTERS {
        let path = format!("/v1/entities/counter/{counter}/add");
        assert_eq!(gateway.post(&path, &[crate::JSON], r#"{"by":1}"#).await.status, 200);
    }
}

/// Reads until it has caught up, and returns the versions and the last cursor, or the problem.
async fn read(gateway: &mut Connection, mut cursor: String) -> Result<(Vec<u64>, String), Value> {
    let mut versions = Vec::new();
    loop {
        let answer = gateway.get(&format!("/v1/feed?limit=5&cursor={cursor}")).await;
        let page = answer.json();
        if answer.status != 200 {
            return Err(page);
        }
        versions.extend(page["events"].as_array().unwrap().iter().map(|event| event["version"].as_u64().unwrap()));
        page["cursor"].as_str().unwrap().clone_into(&mut cursor);
        if page["caughtUp"] == true {
            return Ok((versions, cursor));
        }
    }
}

/// Follows `resume` until it can read. Returns the versions after the first, some of which come again, and whether it was refused.
async fn read_resuming(gateway: &mut Connection, mut cursor: String) -> (Vec<u64>, bool) {
    for refusals in 0..5 {
        match read(gateway, cursor.clone()).await {
            Ok((versions, _)) => return (versions.into_iter().filter(|version| *version > 1).collect(), refusals > 0),
            Err(problem) => {
                assert_eq!(problem["code"], "history-changed", "{problem}");
                problem["resume"].as_str().unwrap().clone_into(&mut cursor);
            }
        }
    }
    panic!("four shards have refused five cursors");
}

/// `cursor` is after the first versions, which have survived a restore to `time`. The second versions are new.
async fn assert_readers_are_told(restored: &Local, cursor: &str, time: &str) {
    let mut feed = restored.client().feed().cursor(cursor).wait(Duration::ZERO);
    let told = feed.next().await.unwrap().restored_to.unwrap();
    assert_eq!(told.parse::<Timestamp>().unwrap(), time.parse::<Timestamp>().unwrap());
    while !feed.next().await.unwrap().caught_up {}
    assert_eq!(feed.next().await.unwrap().restored_to, None);

    let page = restored.client().feed().prefix("0").next().await.unwrap();
    let present = restored.client().entity("counter", "0").get().await.unwrap().history.unwrap();
    let histories: Vec<_> = page.events.into_iter().map(|event| event.history).collect();
    assert_eq!((histories, page.restored_to), (vec![None, Some(present)], None));
}

/// Starts a cluster, and waits until its feed is built.
pub(crate) async fn start(arguments: &[&str]) -> (Local, Connection) {
    let local = Local::greeted(berth(&[&["--nodes", "1"], arguments].concat(), &[])).await;
    eventually(async || {
        read(&mut local.gateway().await, String::new()).await.map(drop).map_err(|problem| problem.to_string())
    })
    .await;
    let gateway = local.gateway().await;
    (local, gateway)
}

/// Returns once the archive has bases, because a restore reaches back only to those.
pub(crate) async fn start_archived(archive: &str) -> (Local, Connection) {
    let started = start(&["--ephemeral", "--shards", "2", "--archive", archive]).await;
    eventually(async || {
        let verified = berth(&["verify", "--from", archive], &[]).ended().await;
        if verified.success() { Ok(()) } else { Err("the archive has no bases".to_owned()) }
    })
    .await;
    started
}

pub(crate) fn now(local: &Local) -> String {
    Timestamp::from_micros(local.seams.clock.wall_micros()).to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_continues_after_a_restore_unless_its_events_were_lost() {
    let folder = tempfile::tempdir().unwrap();
    let [archive, data] = ["archive", "data"].map(|name| folder.path().join(name).display().to_string());
    let (lost, mut gateway) = start_archived(&archive).await;
    count(&mut gateway).await;
    let (_, early) = read(&mut gateway, String::new()).await.unwrap();
    let between = now(&lost);
    count(&mut gateway).await;
    let (versions, late) = read(&mut gateway, early.clone()).await.unwrap();
    assert_eq!(versions, [2; COUNTERS]);
    lost.stop("TERM").await;

    printed(&["restore", "--nodes", "1", "--from", &archive, "--at", &between, "--data", &data]).await;
    let (earlier, mut gateway) = start(&["--data", &data]).await;
    count(&mut gateway).await;
    assert_readers_are_told(&earlier, &early, &between).await;
    let (versions, foreign) = read(&mut gateway, early.clone()).await.unwrap();
    assert_eq!(versions, [2; COUNTERS]);
    assert_eq!(read_resuming(&mut gateway, late.clone()).await, (vec![2; COUNTERS], true));
    earlier.kill();

    let (divided, mut gateway) = start(&["--ephemeral", "--shards", "3", "--archive", &archive]).await;
    assert_eq!(read(&mut gateway, early).await.unwrap().0, [2; COUNTERS]);
    count(&mut gateway).await;
    assert_eq!(read(&mut gateway, late).await.unwrap().0, [3; COUNTERS]);
    let problem = read(&mut gateway, foreign).await.unwrap_err();
    assert!(problem["code"] == "history-changed" && problem["resume"].is_null(), "{problem}");
    divided.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_learns_of_an_erasure_that_came_after_the_restored_time() {
    let folder = tempfile::tempdir().unwrap();
    let [archive, data] = ["archive", "data"].map(|name| folder.path().join(name).display().to_string());
    let (lost, mut gateway) = start_archived(&archive).await;
    count(&mut gateway).await;
    let (_, cursor) = read(&mut gateway, String::new()).await.unwrap();
    let between = now(&lost);
    assert_eq!(gateway.send("DELETE", "/v1/entities/counter/0?erase=true", &[], "").await.status, 204);
    let (_, late) = read(&mut gateway, cursor.clone()).await.unwrap();
    lost.stop("TERM").await;

    printed(&["restore", "--nodes", "1", "--from", &archive, "--at", &between, "--data", &data]).await;
    let (restored, mut gateway) = start(&["--data", &data]).await;
    let problem = read(&mut gateway, late.clone()).await.unwrap_err();
    let lost_after: Timestamp = problem["time"].as_str().unwrap().parse().unwrap();
    assert_eq!(lost_after, between.parse::<Timestamp>().unwrap());

    // Both readers get the new tombstone, and none of the first versions again.
    for cursor in [cursor.as_str(), problem["resume"].as_str().unwrap()] {
        assert_eq!(read(&mut gateway, cursor.to_owned()).await.unwrap().0, [2]);
    }
    let page = gateway.get("/v1/feed?prefix=0").await.json();
    let [event] = &page["events"].as_array().unwrap()[..] else { panic!("{page}") };
    assert!(event["data"]["erased"] == true && event["history"].is_string(), "{event}");
    restored.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cursors_from_before_and_after_a_split_are_judged_after_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let [archive, data] = ["archive", "data"].map(|name| folder.path().join(name).display().to_string());
    let (lost, mut gateway) = start_archived(&archive).await;
    count(&mut gateway).await;
    let (_, early) = read(&mut gateway, String::new()).await.unwrap();
    let between = now(&lost);
    printed(&["split", "--to", "4", "--confirm", "--wait", "--url", &lost.greeting.admin]).await;
    count(&mut gateway).await;
    let (_, late) = read(&mut gateway, early.clone()).await.unwrap();
    lost.stop("TERM").await;
    assert!(printed(&["verify", "--from", &archive]).await.ends_with("4 of 4 shards are whole"));

    printed(&["restore", "--nodes", "1", "--from", &archive, "--at", &between, "--data", &data]).await;
    let (restored, mut gateway) = start(&["--data", &data]).await;
    count(&mut gateway).await;
    assert_eq!(read(&mut gateway, early).await.unwrap().0, [2; COUNTERS]);
    assert_eq!(read_resuming(&mut gateway, late).await, (vec![2; COUNTERS], true));
    restored.kill();
}

/// The time of each event, by id and version.
type Rows = BTreeMap<(String, u64), Timestamp>;

fn row(event: &FeedEvent) -> ((String, u64), Timestamp) {
    ((event.id.clone(), event.version), event.time.parse().unwrap())
}

fn drop_later(rows: &mut Rows, changed: &HistoryChanged) {
    let survived: Timestamp = changed.time.as_ref().unwrap().parse().unwrap();
    rows.retain(|_, time| *time <= survived);
}

/// Reads each partition of the group to its end, and stores the cursors.
async fn consume(local: &Local, group: &Group, rows: &mut Rows) -> Result<(), berth_client::Error> {
    let (mut member, mut reports) = (group.manual_member("m"), Vec::new());
    let held = member.sync(Vec::new()).await.unwrap().held;
    let reading = async {
        for held in held {
            let feed = local.client().feed().partition(held.partition, 16);
            let mut feed = feed.cursor(held.cursor.unwrap_or_default());
            loop {
                let page = feed.next().await?;
                page.events.iter().map(row).for_each(|(key, time)| assert_eq!(rows.insert(key, time), None));
                if page.caught_up {
                    let (partition, epoch, cursor) = (held.partition, held.epoch, Some(page.cursor));
                    reports.push(berth_client::Report { partition, epoch, cursor, ..Default::default() });
                    break;
                }
            }
        }
        Ok(())
    };
    let result = reading.await;
    member.leave(reports).await.unwrap();
    result
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewound_group_ends_equal_to_the_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let [archive, data] = ["archive", "data"].map(|name| folder.path().join(name).display().to_string());
    let (lost, mut gateway) = start_archived(&archive).await;
    count(&mut gateway).await;
    let between = now(&lost);
    count(&mut gateway).await;
    let group = lost.client().feed().from_start().group("g");
    let mut rows = Rows::new();
    consume(&lost, &group, &mut rows).await.unwrap();
    let stored = gateway.get("/v1/entities/berth-consumer/g").await.json();
    lost.stop("TERM").await;

    printed(&["restore", "--successor", "--nodes", "1", "--from", &archive, "--at", &between, "--data", &data]).await;
    let (restored, _) = start(&["--data", &data]).await;
    // The group gets its cursors back, as if only other shards than its own had lost events.
    let group = restored.client().feed().from_start().group("g");
    let mut member = group.manual_member("m");
    let reports = member.sync(Vec::new()).await.unwrap().held.into_iter().map(|held| {
        let cursor = stored["state"]["partitions"][usize::from(held.partition)]["cursor"].as_str().map(str::to_owned);
        berth_client::Report { partition: held.partition, epoch: held.epoch, cursor, ..Default::default() }
    });
    member.leave(reports.collect()).await.unwrap();

    let mut result = consume(&restored, &group, &mut rows).await;
    assert!(result.is_err());
    while let Err(error) = result {
        let changed = error.history_changed().unwrap();
        drop_later(&mut rows, changed);
        result = group.rewind(changed).await;
    }
    assert_eq!(rows.len(), COUNTERS, "only the lost events are undone");
    consume(&restored, &group, &mut rows).await.unwrap();
    let mut all = Rows::new();
    consume(&restored, &restored.client().feed().from_start().group("new"), &mut all).await.unwrap();
    assert_eq!((rows.len(), rows), (COUNTERS, all));
    restored.kill();
}
