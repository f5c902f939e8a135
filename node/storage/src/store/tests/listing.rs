//! Listings of entities at every stage of their way into the file.

use super::*;
use redb::ReadableTable;

/// Lists all of `span` after `after`, in pages read with `rows_max`.
fn list(store: &Store, kind: &str, prefix: &str, after: &str, rows_max: usize) -> Vec<(String, Version)> {
    let span = Span { kind: kind.to_owned(), prefix: prefix.to_owned() };
    let (mut found, mut next) = (Vec::new(), Some(after.to_owned()));
    while let Some(from) = next {
        let [stretch] =
            <[Stretch; 1]>::try_from(store.list(&span, &[(SHARD, from.clone())], rows_max).unwrap()).unwrap();
        assert!(stretch.entities.len() <= stretch.rows && stretch.rows <= 3 * rows_max, "{stretch:?}");
        let ids: Vec<_> = stretch.entities.iter().map(|(id, _)| id.clone()).collect();
        assert!(ids.iter().all(|id| *id > from) && ids.is_sorted(), "{stretch:?} after {from}");
        assert!(stretch.more_after.as_ref().is_none_or(|end| *end > from && ids.iter().all(|id| id <= end)));
        found.extend(stretch.entities);
        next = stretch.more_after;
    }
    found
}

fn ids(listed: &[(String, Version)]) -> Vec<&str> {
    listed.iter().map(|(id, _)| id.as_str()).collect()
}

fn deleted(id: &str, version: Version) -> EntityChange {
    EntityChange { deleted: true, ..added(id, version, version, 1) }
}

fn of_kind(kind: &str, change: EntityChange) -> EntityChange {
    EntityChange { key: EntityKey::new(kind, change.key.id()).unwrap(), ..change }
}

#[tokio::test(start_paused = true)]
async fn listing_merges_all_layers() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    let first = ["a", "b", "c", "d"].map(|id| added(id, 1, 1, 1)).to_vec();
    store.write(changes(1, first)).await.unwrap();
    store.flush();
    store.write(changes(2, vec![deleted("b", 2), added("c", 2, 2, 1), added("e", 1, 3, 1)])).await.unwrap();
    let layer = store.take_layer().unwrap();
    store
        .write(changes(3, vec![added("b", 3, 3, 1), deleted("d", 2), deleted("e", 4), added("f", 1, 1, 1)]))
        .await
        .unwrap();

    let expected = [("a", 1), ("b", 3), ("c", 2), ("f", 1)].map(|(id, version)| (id.to_owned(), version));
    for stage in ["in three places", "one of them twice", "in two places", "in the file"] {
        for rows_max in [1, 2, 3, 100] {
            assert_eq!(list(&store, "counter", "", "", rows_max), expected, "{stage}, {rows_max}");
        }
        match stage {
            "in three places" => store.write_layer(&layer),
            "one of them twice" => store.drop_layer(),
            _ => store.flush(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn prefix_and_kind_are_compared_as_bytes_and_nothing_else_is_listed() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    let names = ["a", "a!", "a/b", "aa", "ab", "b", "\u{fc}", "\u{10ffff}", "z"];
    let entities = names.map(|id| added(id, 1, 1, 1)).to_vec();
    store.write(changes(1, entities)).await.unwrap();
    let others = ["counte", "counter-", "counter2"].map(|kind| of_kind(kind, added("a", 1, 1, 1))).to_vec();
    store.write(changes(2, others)).await.unwrap();
    for stage in ["queued", "flushed"] {
        for rows_max in [1, 4, 100] {
            let listed = |prefix, after| list(&store, "counter", prefix, after, rows_max);
            assert_eq!(
                ids(&listed("", "")),
                ["a", "a!", "a/b", "aa", "ab", "b", "z", "\u{fc}", "\u{10ffff}"],
                "{stage}"
            );
            assert_eq!(ids(&listed("a", "")), ["a", "a!", "a/b", "aa", "ab"], "{stage}");
            assert_eq!(ids(&listed("a", "a/b")), ["aa", "ab"], "{stage}");
            assert_eq!(ids(&listed("a", "a/")), ["a/b", "aa", "ab"], "an id that nobody has: {stage}");
            assert_eq!(ids(&listed("a", "b")), [""; 0], "{stage}");
            assert_eq!(ids(&listed("b", "a")), ["b"], "{stage}");
            assert_eq!(ids(&listed("\u{fc}", "")), ["\u{fc}"], "{stage}");
            assert_eq!(ids(&listed("\u{10ffff}", "")), ["\u{10ffff}"], "{stage}");
            assert_eq!(ids(&list(&store, "counter-", "", "", rows_max)), ["a"], "{stage}");
            assert_eq!(ids(&list(&store, "count", "", "", rows_max)), [""; 0], "{stage}");
        }
        store.flush();
    }
}

#[tokio::test(start_paused = true)]
async fn shards_are_listed_apart_and_one_of_which_nothing_was_written_is_empty() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    for (shard, id) in [(3, "a"), (4, "b"), (5, "c")] {
        store.write(Changes { shard: ShardId(shard), ..changes(1, vec![added(id, 1, 1, 1)]) }).await.unwrap();
        store.flush();
    }
    store.delete(ShardId(5)).await.unwrap();
    let span = Span { kind: "counter".to_owned(), prefix: String::new() };
    let starts = [4, 9, 3, 5].map(|shard| (ShardId(shard), String::new()));
    let listed = store.list(&span, &starts, 10).unwrap();
    let found: Vec<_> = listed.iter().map(|stretch| ids(&stretch.entities)).collect();
    assert_eq!(found, [vec!["b"], vec![], vec!["a"], vec![]]);
    assert!(listed.iter().all(|stretch| stretch.more_after.is_none()));
}

#[tokio::test(start_paused = true)]
async fn a_stretch_looks_at_no_more_rows_than_it_may_however_many_are_deleted() {
    let disk = SimulatedDisk::new();
    let store = open_with(&disk, idle_config()).await;
    let many: Vec<_> = (0..500).map(|n| deleted(&format!("e{n:03}"), 1)).chain([added("f", 1, 1, 1)]).collect();
    store.write(changes(1, many)).await.unwrap();
    let span = Span { kind: "counter".to_owned(), prefix: String::new() };
    let check = |store: &Store, stage: &str| {
        let stretch = store.list(&span, &[(SHARD, String::new())], 100).unwrap().remove(0);
        let expected = Stretch { entities: vec![], more_after: Some("e099".to_owned()), rows: 100 };
        assert_eq!(stretch, expected, "{stage}");
        assert_eq!(list(store, "counter", "", "", 100), [("f".to_owned(), 1)], "{stage}");
    };
    check(&store, "queued");

    store.close().await.unwrap();
    crate::store::tamper::mix_deleted_heads(&disk).unwrap();
    check(&open_with(&disk, idle_config()).await, "in an old file");
}

/// The rows that a listing of all counters reads, and the entities that it finds.
fn cost(store: &Store) -> (usize, usize) {
    let span = Span { kind: "counter".to_owned(), prefix: String::new() };
    let stretch = store.list(&span, &[(SHARD, String::new())], usize::MAX).unwrap().remove(0);
    (stretch.rows, stretch.entities.len())
}

/// Entities of which every hundredth is alive.
fn mostly_deleted(count: usize) -> Changes {
    let entity = |n: usize| EntityChange { deleted: !n.is_multiple_of(100), ..added(&format!("e{n:04}"), 1, 1, 1) };
    changes(1, (0..count).map(entity).collect())
}

async fn settle() {
    Seams::simulated(1).spawner.sleep(Duration::from_secs(7)).await;
}

#[tokio::test(start_paused = true)]
async fn listings_read_no_deleted_entities() {
    let store = open(&SimulatedDisk::new()).await;
    store.write(mostly_deleted(300)).await.unwrap();
    store.in_file(SHARD).await;
    let copy = open(&SimulatedDisk::new()).await;
    install(&copy, SHARD, chunks_of(&store, SHARD, 2_000).await).await.unwrap();
    for store in [store, copy] {
        assert_eq!(cost(&store), (3, 3));
        let head = ShardHead { applied: head(2).applied, ..store.shard_head(SHARD).unwrap() };
        let entities = vec![added("e0001", 2, 2, 1), added("e0002", 2, 2, 1), deleted("e0100", 2)];
        store.write(Changes { head, ..changes(2, entities) }).await.unwrap();
        store.in_file(SHARD).await;
        assert_eq!(cost(&store), (4, 4));
        let heads = store.entity_heads(SHARD, &["e0001", "e0003", "e0100"].map(key)).unwrap();
        let heads: Vec<_> = heads.into_iter().flatten().map(|head| (head.version, head.deleted)).collect();
        assert_eq!(heads, [(2, false), (1, true), (2, true)]);
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_heads_of_earlier_releases_are_read_once() {
    let disk = SimulatedDisk::new();
    let store = open(&disk).await;
    store.write(mostly_deleted(600)).await.unwrap();
    store.checkpoint().await.unwrap();
    let before = chunks_of(&store, SHARD, 1 << 20).await.concat();
    store.close().await.unwrap();
    crate::store::tamper::mix_deleted_heads(&disk).unwrap();
    assert_eq!(cost(&open(&disk.process_killed()).await), (600, 6));

    let mut costs = Vec::new();
    for operations in [10, 25, 50, 100_000] {
        let disk = disk.process_killed();
        let store = open_with(&disk, Fatal::default().config()).await;
        // Little room makes for small steps, with checkpoints between them.
        disk.set_free(Some(130 << 10));
        disk.cut_power_after(operations);
        cost(&store);
        settle().await;
        let store = open(&disk.power_cut(operations)).await;
        assert_eq!(chunks_of(&store, SHARD, 1 << 20).await.concat()[18..], before[18..]);
        costs.push(cost(&store).0);
    }
    assert!(costs.iter().any(|rows| (7..600).contains(rows)) && costs.ends_with(&[6]), "{costs:?}");
}

/// Stored sample.
#[tokio::test(start_paused = true)]
async fn a_deleted_head_has_these_bytes() {
    let store = open(&SimulatedDisk::new()).await;
    store.write(changes(1, vec![deleted("a", 1)])).await.unwrap();
    store.in_file(SHARD).await;
    let reading = store.shared.begin_read().unwrap();
    let table = reading.open_table(tables::Definition::new("deleted")).unwrap();
    let row = table.get(&b"\0\x03\0\0\0\0counter\0a"[..]).unwrap().unwrap();
    assert_eq!(row.value(), b"\x01\xc3\x9a\xc6\x9d\x01\0\0\0\0\0\0\0\x01\xe9\x03\0\0\0\0\0\0\0\0\0\0\0\0\0\0");
    assert_eq!(Vec::from_iter(store.shard_view(SHARD).unwrap().kinds().unwrap()), ["counter"]);
}
