//! Counts the entities that the backfill of a node has visited, and those that it has left. The store does not know the number of a
//! kind's entities, so they are listed once. That reads only their heads, which the backfill needs soon afterwards.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use berth_shared::ids::ShardId;
use berth_shared::progress::{Count, Unit, Work};
use berth_shared::seam::Seams;
use parking_lot::Mutex;

use super::INTERVAL;
use crate::shard::derived::{Definitions, Walk};
use crate::shard::table::ShardTable;
use crate::store::{self, Span, Store};

/// Entities that are listed in one transaction.
const PAGE_ROWS: usize = 4096;

pub(super) struct Indexes<'a> {
    shard_table: &'a ShardTable,
    store: &'a Store,
    definitions: &'a Definitions,
    seams: &'a Seams,
    build: Mutex<Option<Build>>,
}

/// Lasts while any replica lacks rows.
#[derive(Clone, Copy)]
struct Build {
    /// The entities that the node had visited before.
    visited_before: u64,
    /// `None` while entities are being listed.
    total: Option<u64>,
}

impl<'a> Indexes<'a> {
    pub(super) fn new(
        shard_table: &'a ShardTable,
        store: &'a Store,
        definitions: &'a Definitions,
        seams: &'a Seams,
    ) -> Self {
        Self { shard_table, store, definitions, seams, build: Mutex::default() }
    }

    pub(super) fn count(&self) -> Option<Count> {
        let Build { visited_before, total } = (*self.build.lock())?;
        Some(Work::Index.count(Unit::Entities, self.visited() - visited_before, total))
    }

    /// Notices builds, and adds each of their walks to the total. Runs until dropped.
    pub(super) async fn count_totals(&self) {
        let mut known = BTreeSet::new();
        loop {
            let (visited, mut walks) = (self.visited(), Vec::new());
            for hosted in self.shard_table.all() {
                let unfinished = Walk::unfinished(&hosted.shard).into_iter();
                walks.extend(unfinished.map(|(walk, after)| ((hosted.shard.id(), walk), after)));
            }

            let before = std::mem::replace(&mut known, walks.iter().map(|(walk, _)| walk.clone()).collect());
            walks.retain(|(walk, _)| !before.contains(walk));
            if known.is_empty() {
                *self.build.lock() = None;
            } else if !walks.is_empty() {
                let build = self.build.lock().unwrap_or(Build { visited_before: visited, total: Some(0) });
                *self.build.lock() = Some(Build { total: None, ..build });
                let mut total = build.total;
                for ((shard, walk), after) in walks {
                    // The backfill meets the same error, and reports it.
                    let entities = self.entities(shard, walk.kind(), after).await.ok();
                    total = total.zip(entities).map(|(total, entities)| total + entities);
                }
                *self.build.lock() = Some(Build { total, ..build });
            }
            self.seams.spawner.sleep(INTERVAL).await;
        }
    }

    fn visited(&self) -> u64 {
        self.definitions.activity.entities_backfilled.load(Ordering::Relaxed)
    }

    async fn entities(&self, shard: ShardId, kind: &str, after: String) -> Result<u64, store::Error> {
        let (mut entities, mut next) = (0, Some(after));
        while let Some(after) = next {
            let (store, span) = (self.store.clone(), Span { kind: kind.to_owned(), prefix: String::new() });
            let list = move || store.list_all(&span, &[(shard, after)], PAGE_ROWS);
            let page = self.seams.spawner.blocking(list).await?.pop().unwrap_or_default();
            entities += page.entities.len() as u64;
            next = page.more_after;
        }
        Ok(entities)
    }
}
