//! Rows go with erasure, with retention, and with their definition.

use berth_node_entity::Retention;
use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_node_shard::maintenance::jobs::trimming::trim_histories;

use super::Command::{Add, Delete, Erase};
use super::*;

fn rows_naming(replica: &Replica, id: &str) -> usize {
    replica.rows().iter().filter(|(key, _)| key.ends_with(id.as_bytes())).count()
}

async fn trim(replica: &Replica, kept: u64) {
    assert_eq!(trim_histories(&replica.shard, KIND, Retention::Last(kept), String::new()).await.unwrap(), None);
}

fn horizon(replica: &Replica) -> u64 {
    match replica.view().feed_progress(KIND).unwrap() {
        Progress::Complete { horizon_micros } => horizon_micros,
        building => panic!("{building:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_leaves_only_the_row_of_its_tombstone() {
    let mut replica = Replica::with_memory(ALL, 0).await;
    replica.run(&[("alice", Add(2)), ("bob", Add(1))]).await;
    replica.restart(ALL).await;
    replica.run(&[("alice", Add(1))]).await;
    replica.run(&[("alice", Add(1)), ("alice", Erase)]).await;
    assert_eq!(replica.feed(), [(2, "bob".to_owned(), 1, 1), (5, "alice".to_owned(), 5, 1)]);
    assert_eq!((rows_naming(&replica, "alice"), horizon(&replica)), (1, 0));
    assert!(replica.check());
}

#[tokio::test(start_paused = true)]
async fn an_erasure_that_is_dropped_removes_nothing() {
    let mut replica = Replica::new(ALL).await;
    replica.run(&[("a", Add(2))]).await;
    let stale = replica.log.record(key("a"), 1, vec![EventBody::erasure()]);
    let applied = replica.shard.apply(LogId { term: 1, index: 2 }, &Arc::new(Batch::new(1, vec![stale]))).await;
    assert_eq!(applied.unwrap().verdicts.as_slice(), [Verdict::WrongBase]);
    assert!(replica.check() && replica.feed().len() == 1);
}

#[tokio::test(start_paused = true)]
async fn a_long_erased_history_is_hidden_at_once_and_removed_later() {
    let mut replica = Replica::new(FEED).await;
    replica.run(&vec![("long", Add(1)); 6500]).await;
    replica.run(&[("other", Add(1)), ("long", Erase), ("long", Add(1))]).await;
    assert!(replica.check() && rows_naming(&replica, "long") > 2000);
    assert!(backfill(&replica.shard, 4).await.unwrap());
    replica.restart(FEED).await;
    assert!(replica.check());
    replica.finish_backfill().await;
    assert!(replica.check());
    assert_eq!(rows_naming(&replica, "long"), 2);
}

#[tokio::test(start_paused = true)]
async fn trimming_removes_feed_rows_and_raises_the_horizon() {
    let mut replica = Replica::new(ALL).await;
    replica.run(&[("a", Add(3)); 10]).await;
    replica.run(&[("b", Add(1))]).await;
    // The summary takes the place of the second of a command's three events.
    trim(&replica, 4).await;
    let rows = [(9, "a".to_owned(), 26, 2), (10, "a".to_owned(), 28, 3), (11, "b".to_owned(), 1, 1)];
    assert_eq!((replica.feed(), horizon(&replica)), (rows.to_vec(), 9));
    assert!(replica.check());
    replica.restart(ALL).await;
    assert_eq!(horizon(&replica), 9);

    let mut rebuilt = Replica::new(ALL).await;
    rebuilt.install(&replica, false).await;
    rebuilt.finish_backfill().await;
    assert_eq!((rebuilt.feed(), horizon(&rebuilt)), (rows.to_vec(), 9));
}

#[tokio::test(start_paused = true)]
async fn a_long_history_is_trimmed_in_several_writes() {
    let mut replica = Replica::new(FEED).await;
    replica.run(&vec![("long", Add(1)); 5000]).await;
    trim(&replica, 1).await;
    assert_eq!((replica.feed().len(), horizon(&replica)), (2, 4999));
    assert!(replica.check());
}

#[tokio::test(start_paused = true)]
async fn trimming_loses_to_an_erasure_at_any_point() {
    for reads in 0..10 {
        let mut replica = Replica::new(FEED).await;
        replica.run(&[("a", Add(1)); 30]).await;
        replica.restart(FEED).await;
        let (shard, log) = (&replica.shard, &mut replica.log);
        let trim = async { drop(trim_histories(shard, KIND, Retention::Last(4), String::new()).await.unwrap()) };
        interleave(trim, reads, log.run(shard, &[("a", Erase)])).await;
        assert_eq!(replica.feed(), [(31, "a".to_owned(), 31, 1)], "after {reads} reads");
        assert!(replica.check());
    }
}

#[tokio::test(start_paused = true)]
async fn trimming_survives_the_deletion_of_its_replica_at_any_point() {
    for reads in 0..10 {
        let mut replica = Replica::new(FEED).await;
        replica.run(&[("a", Add(1)); 30]).await;
        let (shard, store) = (&replica.shard, &replica.store);
        let trim = async { drop(trim_histories(shard, KIND, Retention::Last(4), String::new()).await) };
        let delete = async {
            shard.close_derived();
            store.delete(SHARD).await.unwrap();
        };
        interleave(trim, reads, delete).await;
        assert_eq!(store.shard_head(SHARD).and_then(|head| head.applied), None, "after {reads} reads");
    }
}

#[tokio::test(start_paused = true)]
async fn the_row_of_an_erasure_survives_trimming_and_rebuilds() {
    let rows = |replica: &Replica| {
        let mut rows = Vec::new();
        let mut visit = |row: berth_node_shard::derived::FeedRow<'_>| {
            rows.push((row.time_micros, row.first, row.is_erasure));
            ControlFlow::Continue(())
        };
        replica.view().scan_feed(KIND, 0, u64::MAX, &mut visit).unwrap();
        rows
    };
    let mut replica = Replica::new(FEED).await;
    replica.run(&[("a", Add(1)), ("a", Erase)]).await;
    // The history begins with a trimmed tombstone, and then with a summary.
    for (last, time, version) in [(Delete, 4, 23), (Add(1), 7, 45)] {
        replica.run(&[("a", Add(20)), ("a", last), ("a", Add(1))]).await;
        trim(&replica, 1).await;
        let mut rebuilt = Replica::new(FEED).await;
        rebuilt.install(&replica, false).await;
        rebuilt.finish_backfill().await;
        for replica in [&replica, &rebuilt] {
            assert_eq!(rows(replica), [(2, 2, true), (time, version, false), (time + 1, version + 1, false)]);
            assert_eq!(horizon(replica), time);
        }
    }
    replica.run(&[("a", Erase)]).await;
    assert_eq!(rows(&replica), [(9, 47, true)]);
}

#[tokio::test(start_paused = true)]
async fn trimming_spares_young_events_and_waits_for_the_backfill() {
    let hour = Duration::from_secs(3600);
    let mut replica = Replica::new(NOTHING).await;
    for age in [2 * hour, hour / 2] {
        replica.log.time_micros = replica.seams.clock.wall_micros() - age.as_micros() as u64;
        replica.run(&[("a", Add(1)); 20]).await;
    }
    replica.reopen(Declared { keep: hour, ..FEED });
    trim(&replica, 1).await;
    assert_eq!(replica.histories().len(), 40);
    replica.finish_backfill().await;
    trim(&replica, 1).await;
    assert_eq!(replica.histories().len(), 21);
    assert!(replica.check());
    replica.reopen(Declared { keep: hour, ..NOTHING });
    trim(&replica, 1).await;
    assert_eq!(replica.histories().len(), 2, "outside the feed, only the kind's retention counts");
}

#[tokio::test(start_paused = true)]
async fn rows_of_undeclared_definitions_are_removed_in_small_steps() {
    let mut replica = Replica::new(ALL).await;
    replica.fill(600).await;
    replica.restart(INDEX).await;
    assert!(replica.check() && replica.feed().len() == 600);
    assert!(replica.finish_backfill().await > 2);
    // Each counter has its index row and its keys. The others are the index's status and the mark.
    assert_eq!(replica.rows().len(), 2 * 600 + 2);
    assert!(replica.check());
    replica.restart(NOTHING).await;
    assert!(backfill(&replica.shard, 4).await.unwrap());
    replica.restart(NOTHING).await;
    replica.finish_backfill().await;
    assert_eq!(replica.rows(), []);
}

#[tokio::test(start_paused = true)]
async fn a_closed_replica_writes_no_rows() {
    let mut replica = Replica::new(NOTHING).await;
    replica.fill(1).await;
    replica.reopen(FEED);
    let step = async { assert!(backfill(&replica.shard, 4).await.unwrap()) };
    interleave(step, 1, async { replica.shard.close_derived() }).await;
    assert_eq!(replica.rows(), []);
}
