//! Purged entries come back from the files only if they are the committed ones.

use super::segments::churn;
use super::*;

async fn salvaged(journal: &Journal, applied: Option<LogId>) -> Option<Vec<Entry>> {
    let gap = Gap { shard: SHARD, applied, purged: journal.log_state(SHARD).last_purged.unwrap() };
    let mut entries = Vec::new();
    for place in journal.salvage(&[gap]).await.unwrap().remove(0)? {
        entries.push(journal.read_salvaged(SHARD, place).await.unwrap());
    }
    Some(entries)
}

#[tokio::test(start_paused = true)]
async fn purged_entries_are_found_until_they_are_overwritten() {
    let disk = SimulatedDisk::new();
    let journal = open(&disk).await;
    let entries: Vec<Entry> = (0..200).map(|index| membership(1, index, 1_000)).collect();
    for entry in &entries {
        append(&journal, SHARD, vec![entry.clone()]).await.unwrap();
    }
    journal.purge(SHARD, log_id(1, 189)).await.unwrap();
    journal.close().await;
    let journal = open(&disk).await;
    assert_eq!(salvaged(&journal, None).await.unwrap(), entries[..190]);
    assert_eq!(salvaged(&journal, Some(log_id(1, 99))).await.unwrap(), entries[100..190]);
    assert_eq!(salvaged(&journal, Some(log_id(0, 99))).await, None, "that store has another history");
    churn(&journal, OTHER, 400).await;
    assert_eq!(salvaged(&journal, None).await, None);
}

#[tokio::test(start_paused = true)]
async fn entries_that_were_replaced_do_not_come_back() {
    let journal = open(&SimulatedDisk::new()).await;
    append(&journal, SHARD, (0..5).map(|index| blank(1, index)).collect()).await.unwrap();
    journal.truncate_after(SHARD, Some(log_id(1, 2))).await.unwrap();
    append(&journal, SHARD, (3..7).map(|index| blank(2, index)).collect()).await.unwrap();
    journal.purge(SHARD, log_id(2, 4)).await.unwrap();
    journal.flushed().await.unwrap();
    assert_eq!(salvaged(&journal, Some(log_id(1, 1))).await.unwrap(), [blank(1, 2), blank(2, 3), blank(2, 4)]);

    // A snapshot replaces entries 5 and 6. Truncation and purge are in one batch, which has only the state after both.
    journal.truncate_after(SHARD, Some(log_id(2, 4))).await.unwrap();
    journal.purge(SHARD, log_id(3, 6)).await.unwrap();
    append(&journal, SHARD, vec![blank(3, 7)]).await.unwrap();
    journal.purge(SHARD, log_id(3, 7)).await.unwrap();
    journal.flushed().await.unwrap();
    assert_eq!(salvaged(&journal, Some(log_id(2, 4))).await, None);
    assert_eq!(salvaged(&journal, Some(log_id(3, 6))).await.unwrap(), [blank(3, 7)]);
}

#[tokio::test(start_paused = true)]
async fn a_rewound_log_keeps_its_vote_and_gets_a_floor() {
    let disk = SimulatedDisk::new();
    let journal = open(&disk).await;
    journal.save_vote(SHARD, vote(2)).await.unwrap();
    append(&journal, SHARD, (0..9).map(|index| blank(1, index)).collect()).await.unwrap();
    journal.purge(SHARD, log_id(1, 6)).await.unwrap();
    let applied = Some(log_id(1, 3));
    journal.rewind(SHARD, applied).await.unwrap();
    let journal = open(&disk.power_cut(1)).await;
    let log = LogState { last_purged: applied, last: applied };
    assert_eq!(seen(&journal, SHARD).await, (log, Some(vote(2)), applied, Vec::new()));
    assert_eq!(journal.vote_floor(SHARD), Some(log_id(1, 8)));
    append(&journal, SHARD, vec![blank(1, 4)]).await.unwrap();
}
