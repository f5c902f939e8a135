//! A wipe takes removed entries out of the files, and keeps the others through power cuts.

use super::*;

const SECRET: &[u8] = b"forgotten";
const ENTRIES: u64 = 12;

fn secret(index: u64) -> Entry {
    Entry { log_id: log_id(1, index), payload: Payload::Membership(SECRET.repeat(400).into()) }
}

fn live(count: u64) -> Vec<Entry> {
    (0..count).map(|index| membership(1, index, 2000)).collect()
}

/// A journal whose segments have live entries between purged and truncated ones.
async fn mixed(config: Config) -> (SimulatedDisk, Journal) {
    let disk = SimulatedDisk::with_segments(32 << 10);
    let journal =
        Journal::open_alone(&disk, Config { tail_bytes_max: 0, ..config }, Seams::simulated(1)).await.unwrap();
    journal.save_vote(OTHER, vote(2)).await.unwrap();
    for entry in live(ENTRIES) {
        append(&journal, SHARD, vec![secret(entry.log_id.index)]).await.unwrap();
        append(&journal, OTHER, vec![entry]).await.unwrap();
    }
    journal.truncate_after(SHARD, Some(log_id(1, 8))).await.unwrap();
    journal.purge(SHARD, log_id(1, 8)).await.unwrap();
    journal.flushed().await.unwrap();
    (disk, journal)
}

#[tokio::test(start_paused = true)]
async fn a_wipe_survives_a_power_cut_at_each_step() {
    assert!(mixed(config()).await.0.files_with(SECRET).len() > 1);
    for operations in 0.. {
        let (disk, journal) = mixed(watched_config().0).await;
        disk.cut_power_after(operations);
        let is_done = journal.wipe().await.is_ok();
        let disk = disk.power_cut(operations);
        let journal = open(&disk).await;
        if !is_done {
            journal.wipe().await.unwrap();
        }
        assert_eq!(disk.files_with(SECRET), [""; 0], "cut after {operations}");
        assert_eq!(journal.entries(OTHER, 0..ENTRIES).await.unwrap(), live(ENTRIES));
        assert_eq!(journal.vote(OTHER), Some(vote(2)));
        if is_done {
            assert!(operations > 10);
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_wipe_ends_while_segments_are_reused() {
    let ((disk, journal), spawner, busy) = (mixed(config()).await, Seams::simulated(1).spawner, ShardId(1));
    let wiped = journal.clone();
    let wipe = spawner.spawn(async move { wiped.wipe().await });
    for index in (0..300).take_while(|_| !wipe.is_finished()) {
        append(&journal, busy, vec![membership(1, index, 17_000)]).await.unwrap();
        journal.purge(busy, log_id(1, index)).await.unwrap();
        spawner.sleep(Duration::from_millis(1)).await;
    }
    assert!(wipe.is_finished());
    assert_eq!(disk.files_with(SECRET), [""; 0]);
    assert_eq!(journal.entries(OTHER, 0..ENTRIES).await.unwrap(), live(ENTRIES));
}

#[tokio::test(start_paused = true)]
async fn repeated_wipes_add_two_segments_at_most() {
    let (disk, journal) = mixed(config()).await;
    let before = journal.file_bytes();
    for _ in 0..8 {
        journal.wipe().await.unwrap();
    }
    assert!(journal.file_bytes() <= before + 2 * disk.segment_bytes());
}
