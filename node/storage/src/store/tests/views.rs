//! Consistent views, and derived rows in snapshots.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use berth_shared::seam::random::SeededRandom;
use berth_shared::seam::{Random, Spawner};

use super::*;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn put(key: &[u8], row: &[u8]) -> RowChange {
    RowChange::Put { table: Table::Derived, key: Bytes::copy_from_slice(key), row: Bytes::copy_from_slice(row) }
}

fn remove(key: &[u8]) -> RowChange {
    RowChange::Remove { table: Table::Derived, key: Bytes::copy_from_slice(key) }
}

fn scan(view: &ShardView, from: &[u8], to: &[u8], direction: Direction, limit: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], row: &[u8]| {
        rows.push((key.to_vec(), row.to_vec()));
        if rows.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    view.scan_derived(from, to, direction, &mut visit).unwrap();
    rows
}

fn check(view: &ShardView, index: u64, model: &Model, random: &SeededRandom) {
    let [from, to, limit] = [6, 14, 12].map(|bound| (random.next_u64() % bound) as u8);
    let limit = usize::from(limit) + 1;
    let within = || model.clone().into_iter().filter(|(key, _)| (from..to).contains(&key[0]));
    assert_eq!(scan(view, &[from], &[to], Direction::Ascending, limit), within().take(limit).collect::<Vec<_>>());
    assert_eq!(
        scan(view, &[from], &[to], Direction::Descending, limit),
        within().rev().take(limit).collect::<Vec<_>>()
    );
    assert_eq!(view.derived_row(&[from]).unwrap().as_deref(), model.get(&[from][..]).map(Vec::as_slice));
    assert_eq!((view.head(), view.version(&key("a")).unwrap()), (&head(index), Some((index, false))));
    assert_eq!(view.entity(&key("a")).unwrap().unwrap().version, index);
    assert_eq!(view.events(&key("a"), 0, 1000, 1 << 20).unwrap().unwrap().events.len() as u64, index);
}

#[tokio::test(start_paused = true)]
async fn a_view_keeps_its_moment_at_every_stage_of_a_flush() {
    let (store, random) = (open_with(&SimulatedDisk::new(), idle_config()).await, SeededRandom::new(5));
    let (mut model, mut views, mut writing) = (Model::new(), Vec::new(), None);
    for index in 1..=150 {
        let [written, removed] = [(); 2].map(|()| [(random.next_u64() % 12) as u8]);
        model.remove(&removed[..]);
        model.insert(written.to_vec(), vec![index as u8]);
        let rows = vec![remove(&removed), put(&written, &[index as u8])];
        store.write_now(Changes { rows, ..changes(index, vec![added("a", index, index, 1)]) }).unwrap();
        if random.next_u64().is_multiple_of(2) {
            writing = match writing {
                None => store.take_layer().map(|layer| (layer, false)),
                Some((layer, false)) => {
                    store.write_layer(&layer);
                    Some((layer, true))
                }
                Some((_, true)) => {
                    store.drop_layer();
                    None
                }
            };
        }
        views.push((store.shard_view(SHARD).unwrap(), index, model.clone()));
        for (view, index, model) in views.iter().rev().step_by(5).take(3) {
            check(view, *index, model, &random);
        }
    }
}

/// Real threads, because a simulated read cannot be interrupted by a flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_moves_is_seen_once_while_layers_are_flushed() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    let mover = store.clone();
    let moving = Spawner::Threads.spawn(Spawner::Threads.blocking(move || {
        for index in 1..=400_u64 {
            let rows = vec![remove(&(index - 1).to_be_bytes()), put(&index.to_be_bytes(), &[])];
            mover.write_now(Changes { rows, ..changes(index, Vec::new()) }).unwrap();
            if index.is_multiple_of(2) {
                mover.flush();
            }
        }
    }));
    while !moving.is_finished() {
        let view = store.shard_view(SHARD).unwrap();
        let expected = view.head().applied.map(|applied| (applied.index.to_be_bytes().to_vec(), Vec::new()));
        assert_eq!(scan(&view, &[], &[1], Direction::Ascending, 9), Vec::from_iter(expected));
    }
    moving.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_view_names_the_kinds_in_the_layers_and_in_the_file() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    assert!(store.shard_view(SHARD).unwrap().kinds().unwrap().is_empty());
    let of = |kind, id| EntityChange { key: EntityKey::new(kind, id).unwrap(), ..added(id, 1, 1, 1) };
    store.write_now(changes(1, vec![of("a", "1"), of("a", "2"), of("a-b", "1"), of("a0", "1")])).unwrap();
    let kinds = || Vec::from_iter(store.shard_view(SHARD).unwrap().kinds().unwrap());
    assert_eq!(kinds(), ["a", "a-b", "a0"]);
    store.flush();
    store.write_now(changes(2, vec![of("b", "1")])).unwrap();
    assert_eq!(kinds(), ["a", "a-b", "a0", "b"]);
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_snapshot_is_the_same_with_and_without_derived_rows() {
    let mut snapshots = Vec::new();
    for rows in [Vec::new(), vec![put(b"\x01key", b"row")]] {
        let store = open(&SimulatedDisk::new()).await;
        store.write(Changes { rows, ..changes(1, vec![added("a", 1, 2, 1)]) }).await.unwrap();
        snapshots.push(chunks_of(&store, SHARD, 1 << 20).await);
    }
    assert_eq!(snapshots[0], snapshots[1]);
}

#[tokio::test(start_paused = true)]
async fn views_freeze_few_parts_and_never_copy_the_first() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    let parts = || store.shared.stacks.of(SHARD).lock().share().iter().map(Arc::as_ptr).collect::<Vec<_>>();
    let write = |index| store.write_now(changes(index, vec![added("a", index, index, 1)])).unwrap();
    write(1);
    let (first, mut views) = (parts()[0], Vec::new());
    for index in 2..=20 {
        views.push(store.shard_view(SHARD).unwrap());
        write(index);
    }
    assert!(parts()[0] == first && parts().len() <= 8);
    for (view, version) in views.drain(..).zip(1..) {
        assert_eq!(view.entity(&key("a")).unwrap().unwrap().events.len(), version);
    }
    write(21);
    assert_eq!(parts(), [first]);
    assert_eq!(store.entity(SHARD, &key("a")).unwrap().unwrap().events.len(), 21);
}

#[tokio::test(start_paused = true)]
async fn steady_views_copy_each_change_a_few_times() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    let (mut before, mut copied) = (Vec::new(), 0);
    for index in 1..=200 {
        store.write_now(changes(index, vec![added(&index.to_string(), index, 1, 1)])).unwrap();
        let parts = store.shared.stacks.of(SHARD).lock().share();
        let new = parts.iter().filter(|part| !before.iter().any(|old| Arc::ptr_eq(old, part)));
        copied += new.map(|part| part.entities.len()).sum::<usize>();
        before = parts;
    }
    assert!((200..1000).contains(&copied), "{copied}");
}
