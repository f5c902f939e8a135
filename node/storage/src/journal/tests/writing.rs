//! Timing and grouping of writes.

use futures_util::future::join_all;

use super::*;

/// Longer than the idle time after which the writer brings the log to rest.
const IDLE: Duration = Duration::from_secs(2);

/// A write and a sync.
const ONE_BATCH: u64 = 2;

/// A journal with preallocated segments, so that only batches are written.
async fn filled(disk: &SimulatedDisk, seams: &Seams) -> Journal {
    let journal = Journal::open_alone(disk, config(), seams.clone()).await.unwrap();
    for index in 0..300 {
        append(&journal, ShardId(0), vec![membership(1, index, 1000)]).await.unwrap();
    }
    journal.purge(ShardId(0), log_id(1, 299)).await.unwrap();
    journal.flushed().await.unwrap();
    seams.spawner.sleep(IDLE).await;
    journal
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_one_write_and_one_sync_and_takes_all_that_waits() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let journal = filled(&disk, &seams).await;
    let (before, begin) = (disk.operations(), seams.clock.now());
    append(&journal, SHARD, vec![batch(1, 0)]).await.unwrap();
    assert_eq!(disk.operations() - before, ONE_BATCH);
    let appends = (1..=20).map(|index| append(&journal, SHARD, vec![batch(1, index)]));
    assert!(join_all(appends).await.iter().all(Result::is_ok));
    assert_eq!(disk.operations() - before, 2 * ONE_BATCH, "all were in one batch");
    assert_eq!(seams.clock.now(), begin, "it waits for nothing");
}

#[tokio::test(start_paused = true)]
async fn a_task_that_is_ready_behind_the_writer_gets_into_its_batch() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let journal = filled(&disk, &seams).await;
    let before = disk.operations();
    let (spawner, (done, written)) = (seams.spawner, oneshot::channel());
    spawner.spawn(async move {
        journal.append(SHARD, vec![batch(1, 0)], Box::new(Result::unwrap)).await.unwrap();
        spawner.spawn(async move {
            append(&journal, OTHER, vec![batch(1, 0)]).await.unwrap();
            assert!(done.send(journal).is_ok());
        });
    });
    let _open = written.await.unwrap();
    assert_eq!(disk.operations() - before, ONE_BATCH);
}

/// Nobody waits for the mark that a vote was granted. It is on disk with the first entry of its term, or before.
#[tokio::test(start_paused = true)]
async fn a_granted_vote_is_on_disk_with_what_is_written_next() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let journal = filled(&disk, &seams).await;
    let cast = Vote { committed: false, ..vote(2) };
    let granted = Vote { committed: true, ..vote(2) };
    journal.save_vote(SHARD, cast).await.unwrap();
    let before = disk.operations();
    journal.commit_vote(SHARD).unwrap();
    tokio::task::yield_now().await;
    assert_eq!(
        (journal.vote(SHARD), disk.operations()),
        (Some(granted), before),
        "it is known at once, and not written"
    );
    append(&journal, SHARD, vec![blank(2, 1)]).await.unwrap();
    assert_eq!(open(&disk.power_cut(1)).await.vote(SHARD), Some(granted));
    journal.commit_vote(OTHER).unwrap();
    assert_eq!(journal.vote(OTHER), None, "there is none that could be granted");
}

#[tokio::test(start_paused = true)]
async fn the_committed_entry_is_on_disk_with_the_entries_that_it_came_with() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let journal = filled(&disk, &seams).await;
    append(&journal, SHARD, vec![blank(1, 1)]).await.unwrap();
    let before = disk.operations();
    journal.save_committed(SHARD, Some(log_id(1, 1)));
    tokio::task::yield_now().await;
    assert_eq!(
        (journal.committed(SHARD), disk.operations()),
        (Some(log_id(1, 1)), before),
        "known at once, not written"
    );
    append(&journal, OTHER, vec![blank(1, 1)]).await.unwrap();
    assert_eq!(open(&disk.power_cut(1)).await.committed(SHARD), None, "what others write has nothing to do with it");
    append(&journal, SHARD, vec![blank(1, 2)]).await.unwrap();
    assert_eq!(open(&disk.power_cut(1)).await.committed(SHARD), Some(log_id(1, 1)));
    journal.save_committed(SHARD, Some(log_id(1, 2)));
    seams.spawner.sleep(IDLE).await;
    assert_eq!(open(&disk.power_cut(1)).await.committed(SHARD), Some(log_id(1, 2)), "nothing else was to be written");
    let before = disk.operations();
    seams.spawner.sleep(100 * IDLE).await;
    assert_eq!(disk.operations(), before, "a log at rest is left alone");
}
