//! Reused, damaged and missing segments.

use super::*;

/// Appends `entries` entries of 1,000 bytes to a shard, one by one, and purges all but the last of them.
pub(super) async fn churn(journal: &Journal, shard: ShardId, entries: u64) {
    let next = journal.log_state(shard).last.map_or(0, |last| last.index + 1);
    for index in next..next + entries {
        append(journal, shard, vec![membership(1, index, 1_000)]).await.unwrap();
        if index > 0 {
            journal.purge(shard, log_id(1, index - 1)).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn segments_are_used_again_and_a_shard_that_is_not_purged_moves_along() {
    let disk = SimulatedDisk::new();
    let config = Config { tail_bytes_max: 0, ..config() };
    let journal = Journal::open_alone(&disk, config, Seams::simulated(1)).await.unwrap();
    let pinned: Vec<Entry> = (0..100).map(|index| batch(1, index)).collect();
    for entry in &pinned {
        // Scattered between entries of another shard.
        append(&journal, SHARD, vec![entry.clone()]).await.unwrap();
        churn(&journal, OTHER, 3).await;
    }
    churn(&journal, OTHER, 500).await;
    let early = journal.file_bytes();
    assert!(early <= 5 * (64 << 10), "{early} bytes for {} that are live", journal.live_bytes());
    for _ in 0..10 {
        churn(&journal, OTHER, 200).await;
        assert_eq!(journal.entries(SHARD, 0..1000).await.unwrap(), pinned);
        assert_eq!(open(&disk.power_cut(1)).await.entries(SHARD, 0..1000).await.unwrap(), pinned);
    }
    assert_eq!(journal.file_bytes(), early, "2,000 entries of 1,000 bytes needed no more room");
    journal.purge(SHARD, log_id(1, 40)).await.unwrap();
    journal.truncate_after(SHARD, Some(log_id(1, 90))).await.unwrap();
    journal.close().await;
    let journal = open(&disk).await;
    assert_eq!(journal.entries(SHARD, 0..1000).await.unwrap(), pinned[41..=90]);
}

#[tokio::test(start_paused = true)]
async fn an_append_that_is_larger_than_a_segment_gets_a_longer_one() {
    let disk = SimulatedDisk::new();
    let journal = open(&disk).await;
    let large: Vec<Entry> = (0..5).map(|index| membership(1, index, 50_000)).collect();
    append(&journal, SHARD, large.clone()).await.unwrap();
    churn(&journal, OTHER, 300).await;
    assert_eq!(open(&disk.power_cut(1)).await.entries(SHARD, 0..9).await.unwrap(), large);
    journal.purge(SHARD, log_id(1, 4)).await.unwrap();
    churn(&journal, OTHER, 300).await;
    assert_eq!(open(&disk.power_cut(1)).await.log_state(SHARD).last_purged, Some(log_id(1, 4)));
}

/// The names of all segments.
fn files(disk: &SimulatedDisk) -> Vec<String> {
    (0..99).map(|number| format!("log.{number}")).take_while(|name| disk.holds(name).unwrap()).collect()
}

/// A log that has reused its segments, with a mix of operations, and its expected answers.
async fn well_used(disk: &SimulatedDisk) -> (Journal, [Seen; 2]) {
    let journal = open(disk).await;
    append(&journal, SHARD, (0..30).map(|index| batch(1, index)).collect()).await.unwrap();
    churn(&journal, OTHER, 200).await;
    journal.purge(SHARD, log_id(1, 9)).await.unwrap();
    journal.truncate_after(SHARD, Some(log_id(1, 20))).await.unwrap();
    append(&journal, SHARD, vec![blank(3, 21)]).await.unwrap();
    journal.save_vote(OTHER, vote(6)).await.unwrap();
    let expected = [seen(&journal, SHARD).await, seen(&journal, OTHER).await];
    (journal, expected)
}

/// Flips each of `bits` in a log at rest, and returns how many flips were detected. The others must change no answer.
async fn flip(at_rest: &SimulatedDisk, file: &str, bits: impl Iterator<Item = usize>, expected: &[Seen; 2]) -> usize {
    let mut noticed = 0;
    for bit in bits {
        let damaged = at_rest.process_killed();
        damaged.flip_bit(file, bit);
        match Journal::open(&damaged, config(), Seams::simulated(1)).await {
            Err(error) => {
                noticed += 1;
                assert!(error.to_string().starts_with("the journal log in memory is damaged"), "{error}");
            }
            Ok(journal) => {
                let found = [seen(&journal, SHARD).await, seen(&journal, OTHER).await];
                assert_eq!(&found, expected, "bit {bit} of {file}");
            }
        }
    }
    noticed
}

#[tokio::test(start_paused = true)]
async fn no_flipped_bit_makes_a_log_at_rest_silently_wrong() {
    let disk = SimulatedDisk::new();
    let (journal, expected) = well_used(&disk).await;
    journal.close().await;
    let mut noticed = 0;
    for file in &files(&disk) {
        let bits = 8 * disk.file_bytes(file);
        // A prime step, so that bits of all fields are hit.
        noticed += flip(&disk, file, (0..bits).step_by(2_003), &expected).await;
    }
    println!("{noticed} noticed");
    assert!(noticed > 100, "{noticed} flips hit what is in use");
}

/// The one undetectable case: a last batch torn by a crash looks like one damaged by the disk.
#[tokio::test(start_paused = true)]
async fn of_a_log_that_was_killed_only_damage_to_the_last_batch_passes_for_a_crash() {
    let disk = SimulatedDisk::new();
    let (journal, mut expected) = well_used(&disk).await;
    let killed = disk.process_killed();
    drop(journal);
    let mut noticed = 0;
    for file in &files(&killed) {
        for bit in (0..8 * killed.file_bytes(file)).step_by(4_001) {
            if !killed.is_newest(file, bit / 8 / 512) {
                noticed += flip(&killed, file, [bit].into_iter(), &expected).await;
            }
        }
    }
    assert!(noticed > 50, "{noticed} flips hit what is in use");
    let newest = files(&killed).into_iter().flat_map(|file| {
        let sectors = 0..killed.file_bytes(&file) / 512;
        let newest: Vec<_> = sectors.filter(|sector| killed.is_newest(&file, *sector)).collect();
        newest.into_iter().map(move |sector| (file.clone(), sector))
    });
    // The last batch was the one with the vote.
    expected[1].1 = None;
    let mut passed = 0;
    for (file, sector) in newest {
        let damaged = killed.process_killed();
        damaged.flip_bit(&file, 8 * 512 * sector + 8 * 20);
        if let Ok(journal) = Journal::open(&damaged, config(), Seams::simulated(1)).await {
            passed += usize::from([seen(&journal, SHARD).await, seen(&journal, OTHER).await] == expected);
        }
    }
    assert_eq!(passed, 1, "it begins in one sector");
}

#[tokio::test(start_paused = true)]
async fn a_log_without_a_valid_beginning_or_with_a_foreign_segment_is_refused() {
    let disk = SimulatedDisk::new();
    let (journal, _) = well_used(&disk).await;
    journal.close().await;
    let blank = disk.process_killed();
    for file in files(&blank) {
        blank.create_plain(&file, &[0; 4096]).unwrap();
    }
    let error = Journal::open(&blank, config(), Seams::simulated(1)).await.unwrap_err().to_string();
    assert!(error.contains("no segment begins with a valid batch"), "{error}");

    let other = SimulatedDisk::new();
    Journal::open(&other, config(), Seams::simulated(2)).await.unwrap().close().await;
    let mut bytes = vec![0; other.file_bytes("log.0")];
    other.open_plain("log.0").unwrap().unwrap().read_at(0, &mut bytes).unwrap();
    disk.create_plain("log.1", &bytes).unwrap();
    let error = Journal::open(&disk, config(), Seams::simulated(1)).await.unwrap_err().to_string();
    assert!(error.contains("different logs"), "{error}");
}

/// However much of a segment is gone, and whether or not the log was at rest, it never passes for a crash.
#[tokio::test(start_paused = true)]
async fn a_segment_that_is_cut_or_missing_is_missed() {
    let disk = SimulatedDisk::new();
    let (journal, expected) = well_used(&disk).await;
    let killed = disk.process_killed();
    journal.close().await;
    let mut refused = 0;
    for (at_rest, file) in
        [&killed, &disk].into_iter().flat_map(|disk| files(disk).into_iter().map(move |file| (disk, file)))
    {
        let length = at_rest.file_bytes(&file);
        let mut bytes = vec![0; length];
        at_rest.open_plain(&file).unwrap().unwrap().read_at(0, &mut bytes).unwrap();
        for left in [None].into_iter().chain((0..length).step_by(8_000).map(Some)) {
            let cut = at_rest.process_killed();
            match left {
                None => cut.remove(&file).unwrap(),
                Some(left) => _ = cut.create_plain(&file, &bytes[..left]).unwrap(),
            }
            match Journal::open(&cut, config(), Seams::simulated(1)).await {
                Err(_) => refused += 1,
                Ok(journal) => {
                    let found = [seen(&journal, SHARD).await, seen(&journal, OTHER).await];
                    assert_eq!(found, expected, "{file} has {left:?} bytes left");
                }
            }
        }
    }
    assert!(refused > 20, "{refused}");
}

/// Overwrites each page of 4 KiB in turn. The log must be refused, or have the same content. Returns how often it was refused.
async fn lose_pages(at_rest: &SimulatedDisk, expected: &Seen) -> usize {
    let mut refused = 0;
    for file in files(at_rest) {
        for (offset, byte) in (0..at_rest.file_bytes(&file) as u64).step_by(4096).zip([0, 0xa5].into_iter().cycle()) {
            let damaged = at_rest.process_killed();
            damaged.open_plain(&file).unwrap().unwrap().write_at(offset, &[byte; 4096]).unwrap();
            match Journal::open(&damaged, config(), Seams::simulated(1)).await {
                Ok(journal) => assert_eq!(&seen(&journal, SHARD).await, expected, "page at {offset} of {file}"),
                Err(error) => {
                    assert!(matches!(error, Error::Damaged { .. }), "{error}");
                    refused += 1;
                }
            }
        }
    }
    refused
}

/// The log ends at every sector of a page, and in the last page of a segment.
#[tokio::test(start_paused = true)]
async fn a_lost_page_of_an_idle_log_never_passes_for_a_crash() {
    for entries in 1..=34 {
        let (disk, seams) = (SimulatedDisk::with_segments(16 << 10), Seams::simulated(1));
        let journal = open(&disk).await;
        for index in 0..entries {
            append(&journal, SHARD, vec![blank(1, index)]).await.unwrap();
        }
        seams.spawner.sleep(Duration::from_secs(2)).await;
        assert!(lose_pages(&disk, &seen(&journal, SHARD).await).await > 0, "{entries} entries");
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_was_closed_without_a_witness_gets_one() {
    let (disk, seams) = (SimulatedDisk::with_segments(16 << 10), Seams::simulated(1));
    let journal = open(&disk).await;
    for index in 0..10 {
        append(&journal, SHARD, vec![blank(1, index)]).await.unwrap();
    }
    let expected = seen(&journal, SHARD).await;
    journal.close().await;
    let (file, mut header) = (disk.open_plain("log.0").unwrap().unwrap(), [0; layout::HEADER_BYTES]);
    file.read_at(8192, &mut header).unwrap();
    assert_eq!(layout::read_batch(&header).unwrap().header.needed, 0, "the witness is here");
    file.write_at(8192, &[0; 4096]).unwrap();

    let journal = open(&disk).await;
    seams.spawner.sleep(Duration::from_secs(2)).await;
    lose_pages(&disk, &expected).await;
    journal.close().await;
    let _journal = open(&disk).await;
    let before = disk.operations();
    seams.spawner.sleep(Duration::from_secs(2)).await;
    assert_eq!(disk.operations(), before, "a log with a witness is left alone");
}
