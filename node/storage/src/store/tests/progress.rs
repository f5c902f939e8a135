//! Snapshots and rewrites know how far they have come.

use super::*;

const OTHER: ShardId = ShardId(4);

/// Two shards with about 2 MB each.
async fn filled(config: Config) -> Store {
    let store = open_with(&SimulatedDisk::new(), config).await;
    for index in 1..=200 {
        for shard in [SHARD, OTHER] {
            let entities = vec![added(&index.to_string(), 1, 1, 10_000)];
            store.write(Changes { shard, ..changes(index, entities) }).await.unwrap();
        }
    }
    store.checkpoint().await.unwrap();
    store
}

/// The counts rise in many steps, and each total is within a tenth of the last count.
fn check(mut counts: Vec<(u64, Option<u64>)>) {
    counts.dedup();
    let (all, _) = *counts.last().unwrap();
    assert!(counts.len() > 5 && counts.is_sorted_by(|one, next| one.0 < next.0), "{counts:?}");
    assert!(counts.iter().all(|(_, total)| total.is_some_and(|total| total.abs_diff(all) < all / 10)), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_estimates_its_size() {
    let store = filled(Config::default()).await;
    let (mut reader, mut counts) = (store.snapshot(SHARD).await.unwrap().in_chunks_of(200_000), Vec::new());
    while reader.next_chunk().await.unwrap().is_some() {
        counts.push(reader.progress());
    }
    check(counts);
}

#[tokio::test(start_paused = true)]
async fn a_rewrite_estimates_its_size() {
    let store = filled(Config { vacuum_bytes_min: 0, vacuum_factor: 0, ..Config::default() }).await;
    let (seams, mut counts) = (Seams::simulated(1), Vec::new());
    while store.statistics().vacuums == 0 {
        counts.extend(store.rewrites().iter().map(|count| (count.done, count.total)));
        seams.spawner.sleep(Duration::from_millis(1)).await;
    }
    check(counts);
    assert_eq!(store.rewrites(), []);
}
