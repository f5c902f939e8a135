//! The scrub of a journal that is in use.

use super::segments::churn;
use super::*;

async fn finish(journal: &Journal, mut position: Option<ScrubPosition>) -> io::Result<()> {
    while let Some(next) = journal.scrub(position).await? {
        position = Some(next);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn reused_segments_are_no_damage() {
    let journal = open(&SimulatedDisk::new()).await;
    for entries in [1, 30, 200] {
        let begun = journal.scrub(None).await.unwrap();
        churn(&journal, SHARD, entries).await;
        finish(&journal, begun).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn damage_is_found_although_entries_are_in_memory() {
    for (file, byte) in [("log.0", 8), ("log.0", 700), ("log.1", 8), ("log.1", 700)] {
        let (disk, (config, said)) = (SimulatedDisk::new(), watched_config());
        let journal = Journal::open_alone(&disk, config, Seams::simulated(1)).await.unwrap();
        for index in 0..10 {
            append(&journal, SHARD, vec![membership(1, index, 10_000)]).await.unwrap();
        }
        finish(&journal, None).await.unwrap();
        disk.flip_bit(file, byte * 8);
        assert!(finish(&journal, None).await.is_err() && said.lock().len() == 1, "{file}, byte {byte}");
    }
}
