//! Free space goes back to the file system, and nobody notices.

use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;

use super::model::{Model, check};
use super::*;

const OTHER: ShardId = ShardId(4);

/// Copies the file all the time, however full it is.
fn restless_config() -> Config {
    let vacuum_interval = Duration::from_millis(20);
    let checkpoint_interval = Duration::from_millis(50);
    Config { vacuum_interval, vacuum_bytes_min: 0, vacuum_factor: 0, checkpoint_interval, ..Config::default() }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_mostly_free_gets_shorter() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let config = Config { vacuum_bytes_min: 500_000, ..Config::default() };
    let store = open_with(&disk, config.clone()).await;
    for index in 1..=50 {
        store.write(changes(index, vec![added(&index.to_string(), 1, 1, 2_000)])).await.unwrap();
        let much = Changes { shard: OTHER, ..changes(index, vec![added(&index.to_string(), 1, 1, 60_000)]) };
        store.write(much).await.unwrap();
    }
    store.checkpoint().await.unwrap();
    seams.spawner.sleep(Duration::from_mins(3)).await;
    let full = store.statistics();
    assert_eq!(full.vacuums, 0, "there is little to gain");
    store.delete(OTHER).await.unwrap();
    seams.spawner.sleep(Duration::from_mins(3)).await;
    let after = store.statistics();
    assert_eq!((after.vacuums, after.file_bytes * 5 < full.file_bytes), (1, true), "{after:?} {full:?}");
    assert!(!disk.holds("next.store.redb").unwrap() && !disk.holds("next.store.redb.sums").unwrap());

    store.write(changes(51, vec![added("1", 2, 2, 10)])).await.unwrap();
    store.close().await.unwrap();
    let store = open_with(&disk.power_cut(1), config).await;
    assert_eq!(store.shards(), [SHARD]);
    for id in 1..=50 {
        let entity = store.entity(SHARD, &key(&id.to_string())).unwrap().unwrap();
        assert_eq!(entity.events.len(), if id == 1 { 2 } else { 1 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_has_all_that_changes_meanwhile() {
    let mut vacuums = 0;
    for seed in 0..4 {
        let (disk, seams, random) = (SimulatedDisk::new(), Seams::simulated(seed), SeededRandom::new(seed));
        let store = Store::open(&disk, flushed_journal(), restless_config(), seams.clone()).await.unwrap();
        let mut model = Model::default();
        for step in 0..100 {
            store.write(model.random_changes(&random)).await.unwrap();
            if random.next_u64().is_multiple_of(4) {
                seams.spawner.sleep(Duration::from_millis(random.next_u64() % 30)).await;
            }
            check(&store, &model).unwrap_or_else(|wrong| panic!("seed {seed}, step {step}: {wrong}"));
        }
        vacuums += store.statistics().vacuums;
        store.close().await.unwrap();
        check(&open(&disk).await, &model).unwrap_or_else(|wrong| panic!("seed {seed}, opened again: {wrong}"));
    }
    assert!(vacuums > 10, "the file was replaced {vacuums} times");
}

#[tokio::test(start_paused = true)]
async fn what_is_read_goes_on_when_the_file_is_replaced() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let store = open_with(&disk, restless_config()).await;
    for index in 1..=50 {
        store.write(changes(index, vec![added(&index.to_string(), 1, 1, 500)])).await.unwrap();
    }
    let chunks = chunks_of(&store, SHARD, 2_000).await;
    let mut reader = store.snapshot(SHARD).await.unwrap().in_chunks_of(2_000);
    let (before, mut read) = (store.statistics().vacuums, 0);
    let staging = store.stage(OTHER).await.unwrap();
    while let Some(chunk) = reader.next_chunk().await.unwrap() {
        // The number of a snapshot is random; the rest of a chunk is the same.
        assert_eq!(chunk[13..], chunks[read][13..]);
        read += 1;
        seams.spawner.sleep(Duration::from_millis(20)).await;
        assert!(staging.head().is_none());
    }
    drop(staging);
    assert_eq!(read, chunks.len());
    assert!(store.statistics().vacuums > before + 3);

    // A snapshot that is received while the file is replaced.
    let mut staging = store.stage(SHARD).await.unwrap();
    for chunk in chunks {
        staging.add(chunk).await.unwrap();
        seams.spawner.sleep(Duration::from_millis(15)).await;
    }
    assert!(staging.is_whole());
    drop(staging);
    seams.spawner.sleep(Duration::from_secs(1)).await;
    assert_eq!(generations_in_file(&store), [(SHARD, 0)], "what was received in vain is gone");
}

/// A store whose file is mostly free, with content that takes several slices to copy.
async fn mostly_free(disk: &SimulatedDisk) -> Store {
    let store =
        open_with(disk, Config { vacuum_bytes_min: 500_000, reserve_bytes: 100 << 20, ..Config::default() }).await;
    for index in 1..=12 {
        let shard = if index % 4 == 0 { SHARD } else { OTHER };
        store
            .write(Changes { shard, ..changes(index, vec![added(&index.to_string(), 1, 1, 1_000_000)]) })
            .await
            .unwrap();
    }
    store.checkpoint().await.unwrap();
    store.delete(OTHER).await.unwrap();
    store
}

#[tokio::test(start_paused = true)]
async fn a_full_file_is_not_copied_whatever_its_first_rows_are() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let store = open_with(&disk, Config { vacuum_bytes_min: 500_000, ..Config::default() }).await;
    for index in 1..=50 {
        let entities = vec![added(&format!("a{index}"), 1, 1, 10), added(&format!("z{index}"), 1, 1, 60_000)];
        store.write(changes(index, entities)).await.unwrap();
    }
    store.checkpoint().await.unwrap();
    let before = disk.operations();
    seams.spawner.sleep(Duration::from_mins(3)).await;
    assert_eq!((store.statistics().vacuums, disk.operations()), (0, before));
}

#[tokio::test(start_paused = true)]
async fn no_copy_begins_that_would_take_the_reserve() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    disk.set_free(Some(101 << 20));
    let store = mostly_free(&disk).await;
    seams.spawner.sleep(Duration::from_secs(30)).await;
    let before = disk.operations();
    seams.spawner.sleep(Duration::from_mins(3)).await;
    assert_eq!(disk.operations(), before);
    let lacking = store.statistics().vacuum_lacks_bytes;
    assert!((49 << 20..60 << 20).contains(&lacking), "it says that it lacks {lacking} bytes");
    disk.set_free(Some(200 << 20));
    seams.spawner.sleep(Duration::from_mins(2)).await;
    assert_eq!((store.statistics().vacuums, store.statistics().vacuum_lacks_bytes), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_copy_stops_at_the_reserve_and_waits_longer_each_time() {
    let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
    let store = mostly_free(&disk).await;
    let is_copying = || disk.holds("next.store.redb").unwrap();
    let mut minutes = Vec::new();
    for _ in 0..3 {
        let since = seams.clock.now();
        while !is_copying() {
            assert!(seams.clock.now().since(since) < Duration::from_mins(6), "no copy begins");
            seams.spawner.sleep(Duration::from_millis(1)).await;
        }
        minutes.push((seams.clock.now().since(since).as_secs() + 30) / 60);
        disk.set_free(Some(101 << 20));
        seams.spawner.sleep(Duration::from_millis(100)).await;
        assert!(!is_copying() && store.statistics().vacuums == 0, "the copy is given up and removed");
        disk.set_free(None);
    }
    assert_eq!(minutes, [1, 3, 5]);
    seams.spawner.sleep(Duration::from_mins(10)).await;
    assert_eq!(store.statistics().vacuums, 1);
}
