//! Journals of earlier releases become logs, whatever crash interrupts the import.

use std::io;

use berth_shared::ids::{LogId, ReplicaId};
use berth_shared::seam::Seams;
use bytes::Bytes;

use super::super::crash::{Log as Kept, read_all};
use super::super::{Entry, Journal, Payload, Vote};
use super::*;
use crate::disk::SimulatedDisk;

/// Writes `logs` in the format of earlier releases. Sequence numbers descend, because rows could move.
fn write(disk: &SimulatedDisk, logs: &BTreeMap<ShardId, Kept>) {
    let database = open(disk.open(FILE).unwrap(), 1 << 20).unwrap();
    let transaction = database.begin_write().unwrap();
    {
        let mut rows = transaction.open_table(ROWS).unwrap();
        let entries = logs.iter().flat_map(|(shard, log)| log.entries.values().map(|entry| (*shard, entry)));
        for ((shard, entry), sequence) in entries.zip((0..1_000).rev()) {
            let mut row = vec![0; layout::row_len(entry)];
            layout::write_row(&mut row, sequence, shard, entry);
            rows.insert(sequence, row.as_slice()).unwrap();
        }
        let mut metadata = transaction.open_table(METADATA).unwrap();
        for (shard, log) in logs {
            let deletion = match (log.is_deleting, log.is_begun) {
                (true, _) => Deletion::Begun,
                (false, true) => Deletion::None,
                (false, false) => Deletion::Done,
            };
            let Kept { vote, committed, purged, floor, .. } = *log;
            let row = layout::write_metadata(*shard, &Metadata { vote, committed, purged, floor, deletion });
            metadata.insert(shard.0, row.as_slice()).unwrap();
        }
    }
    transaction.commit().unwrap();
}

/// One log of each kind.
fn logs() -> BTreeMap<ShardId, Kept> {
    let log_id = |index| LogId { term: 3, index };
    let vote = Some(Vote { term: 4, replica: ReplicaId(5), committed: true });
    let entries = |from: u64| {
        let payload = |index: u64| match index % 5 {
            0 => Payload::Blank,
            _ => Payload::Membership(Bytes::from(vec![index as u8; 600])),
        };
        (from..from + 60).map(|index| (index, Entry { log_id: log_id(index), payload: payload(index) })).collect()
    };
    let log = Kept { vote, committed: Some(log_id(20)), is_begun: true, ..Kept::default() };
    BTreeMap::from([
        (ShardId(0), Kept { entries: entries(0), ..log.clone() }),
        (ShardId(1), Kept { entries: entries(8), purged: Some(log_id(7)), floor: Some(log_id(2)), ..log }),
        (ShardId(2), Kept { vote, floor: Some(log_id(90)), ..Kept::default() }),
        (ShardId(3), Kept { vote, floor: Some(log_id(70)), entries: entries(0), is_deleting: true, ..Kept::default() }),
    ])
}

/// The expected logs: a replica that is being deleted has no entries.
fn expected() -> BTreeMap<ShardId, Kept> {
    let mut logs = logs();
    logs.values_mut().filter(|log| log.is_deleting).for_each(|log| log.entries.clear());
    logs
}

async fn open_journal(disk: &SimulatedDisk) -> Result<Journal, Error> {
    Journal::open(disk, Config { fatal: Arc::new(|_| {}), ..Config::default() }, Seams::simulated(1)).await
}

async fn found(disk: &SimulatedDisk) -> io::Result<BTreeMap<ShardId, Kept>> {
    let journal = open_journal(disk).await.map_err(io::Error::other)?;
    read_all(&journal).await
}

#[tokio::test(start_paused = true)]
async fn a_journal_of_before_is_taken_over_whole_whatever_crash_comes_between() {
    let before = SimulatedDisk::new();
    write(&before, &logs());
    let (mut operations, mut lost_power) = (0, true);
    while lost_power {
        for seed in 0..4 {
            let disk = before.process_killed();
            disk.cut_power_after(operations);
            let _ = found(&disk).await;
            lost_power = disk.power_is_off();
            let left = disk.power_cut(seed);
            let at = format!("after {operations} operations, seed {seed}");
            assert!(left.holds(FILE).unwrap() || left.holds("log.0").unwrap(), "{at}");
            assert_eq!(found(&left).await.unwrap(), expected(), "{at}");
            assert!(!left.holds(FILE).unwrap(), "{at}");
        }
        operations += 1;
    }
    assert!(operations > 15, "{operations}");
}

#[tokio::test(start_paused = true)]
async fn what_is_written_after_the_import_is_not_imported_over() {
    let disk = SimulatedDisk::new();
    write(&disk, &logs());
    let journal = open_journal(&disk).await.unwrap();
    let vote = Vote { term: 9, replica: ReplicaId(1), committed: false };
    journal.save_vote(ShardId(0), vote).await.unwrap();
    assert_eq!(found(&disk.power_cut(1)).await.unwrap()[&ShardId(0)].vote, Some(vote));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_journal_of_before_is_refused_by_name_and_left_as_it_is() {
    let disk = SimulatedDisk::new();
    write(&disk, &logs());
    let length = disk.file_bytes(FILE);
    let mut refused = 0;
    for byte in (0..length).step_by(997) {
        let damaged = disk.process_killed();
        damaged.flip_bit(FILE, 8 * byte);
        match found(&damaged).await {
            Ok(found) => assert_eq!(found, expected(), "byte {byte}"),
            Err(error) => {
                refused += 1;
                assert!(error.to_string().starts_with("the journal journal.redb in memory"), "{error}");
                assert!(damaged.holds(FILE).unwrap());
            }
        }
    }
    assert!(refused > 5, "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_no_journal_is_refused_with_its_name() {
    let disk = SimulatedDisk::new();
    let file = disk.open(FILE).unwrap();
    redb::StorageBackend::write(&file, 0, &[b'x'; 5000]).unwrap();
    drop(file);
    let error = open_journal(&disk).await.unwrap_err();
    assert!(error.to_string().starts_with("the journal journal.redb in memory"), "{error}");
}
