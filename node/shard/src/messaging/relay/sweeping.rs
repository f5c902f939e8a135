//! Deletes or erases the descendants of entities that are gone. Each gets an ordinary tombstone, so the feed, unique values and the
//! archive treat it like any other. The sweeps of a shard take turns, a bounded step at a time.
//!
//! The executor skips a descendant that is gone already. So no progress is stored, and a new owner begins again.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_node_storage::record::AgendaChange;
use berth_node_storage::store::{self, Span};
use berth_shared::key::{EntityKey, is_ancestor_kind};
use bytes::Bytes;
use futures_util::future::join_all;

use super::{OutboxRelay, PAUSE_MAX};
use crate::state::agenda::{Rows, Sweep, Undeletion};

/// Sweeps that make a step at the same time.
const SWEEPS_AT_ONCE: usize = 4;
/// Descendants per step.
const ENTITIES_AT_ONCE: usize = 64;
/// Steps are followed by a pause of their own duration, and at most this long.
const STEP_PAUSE_MAX: Duration = Duration::from_millis(100);

/// How far one sweep has come.
#[derive(Default)]
struct Progress {
    /// The kinds that are left, the present one last. `None` before the first step.
    kinds: Option<Vec<String>>,
    /// The id after which the present kind continues.
    after: String,
    /// The kind of a descendant that has been left behind, so that the sweep must be repeated.
    failed: Option<String>,
    has_warned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stepped {
    Advanced,
    Ended,
    Failed,
}

impl OutboxRelay {
    pub(super) async fn sweep_all(&self) {
        // By the keys of their rows, and so bounded by those.
        let mut unfinished = BTreeMap::new();
        loop {
            self.shard.machine().agenda.has_new_sweep = false;
            let has_advanced = self.step_each(&mut unfinished).await;
            let new_sweep = self.until(|agenda| agenda.has_new_sweep);
            if unfinished.is_empty() {
                new_sweep.await;
            } else if !has_advanced {
                self.seams().spawner.timeout(PAUSE_MAX, new_sweep).await;
            }
        }
    }

    /// Makes one step of each sweep. Returns false if none of those that go on has advanced.
    async fn step_each(&self, unfinished: &mut BTreeMap<Bytes, Progress>) -> bool {
        let (mut earlier, mut after, mut has_advanced) = (std::mem::take(unfinished), Bytes::new(), false);
        loop {
            let (rows, began) = (self.rows(Rows::sweeps(&after), SWEEPS_AT_ONCE).await, self.seams().clock.now());
            let Some((last, _)) = rows.last() else { return has_advanced };
            after = last.clone();
            let sweeps = rows.into_iter().filter(|(key, row)| Undeletion::read(key, row).is_none());
            let steps = sweeps.map(|(key, row)| {
                let progress = earlier.remove(&key).unwrap_or_default();
                self.step(key, row, progress)
            });
            let mut ended = Vec::new();
            for (key, progress, stepped) in join_all(steps.collect::<Vec<_>>()).await {
                has_advanced |= stepped == Stepped::Advanced;
                match stepped {
                    Stepped::Ended => ended.push(AgendaChange { key, row: None }),
                    Stepped::Advanced | Stepped::Failed => drop(unfinished.insert(key, progress)),
                }
            }
            // Unlike `commit_rows`, this goes on while the disks lack room for commands.
            if !ended.is_empty() && !self.has_changed(ended.clone()).await {
                unfinished.extend(ended.into_iter().map(|change| (change.key, Progress::default())));
            }
            self.seams().spawner.sleep(self.seams().clock.now().since(began).min(STEP_PAUSE_MAX)).await;
        }
    }

    pub(super) async fn has_changed(&self, rows: Vec<AgendaChange>) -> bool {
        let Some(done) = self.internal.change(rows, 0) else { return false };
        done.await == Ok(true)
    }

    async fn step(&self, key: Bytes, row: Bytes, mut progress: Progress) -> (Bytes, Progress, Stepped) {
        let shard = self.shard.id();
        let Some(sweep) = Sweep::read(&key, &row).filter(|_| !self.shard.is_full()) else {
            return (key, progress, Stepped::Failed);
        };
        let stepped = self.sweep_some(&sweep, &mut progress).await.unwrap_or_else(|error| {
            tracing::warn!(%shard, %error, "cannot list the descendants of a deleted entity; it is tried again");
            Stepped::Failed
        });
        if stepped == Stepped::Ended
            && let Some(kind) = progress.failed
        {
            if !progress.has_warned {
                tracing::warn!(
                    kind,
                    %shard,
                    "some descendants of a deleted entity are left; it is tried again. If that lasts, check that the program has \
                     their kind, and that its code does not fail"
                );
            }
            return (key, Progress { has_warned: true, ..Progress::default() }, Stepped::Failed);
        }
        (key, progress, stepped)
    }

    /// Sweeps one page of descendants.
    async fn sweep_some(&self, sweep: &Sweep, progress: &mut Progress) -> Result<Stepped, store::Error> {
        if self.shard.resident(&sweep.ancestor).is_some_and(|ancestor| ancestor.version > sweep.version) {
            progress.failed = None;
            return Ok(Stepped::Ended);
        }
        let (store, shard) = (self.shard.store.clone(), self.shard.id());
        if progress.kinds.is_none() {
            // The stored kinds, because this program may lack one.
            let of = store.clone();
            let stored = self.shard.blocking(move || of.shard_view(shard)?.kinds()).await?;
            let below = stored.into_iter().filter(|kind| is_ancestor_kind(sweep.ancestor.kind(), kind));
            progress.kinds = Some(below.collect());
        }
        let kinds = progress.kinds.get_or_insert_default();
        while let Some(kind) = kinds.last().cloned() {
            let span = Span { kind: kind.clone(), prefix: format!("{}/", sweep.ancestor.id()) };
            let (store, start, erases) = (store.clone(), [(shard, progress.after.clone())], sweep.erases);
            let list = move || match erases {
                true => store.list_all(&span, &start, ENTITIES_AT_ONCE),
                false => store.list(&span, &start, ENTITIES_AT_ONCE),
            };
            let page = self.shard.blocking(list).await?.pop().unwrap_or_default();
            let keys = page.entities.iter().filter_map(|(id, _)| EntityKey::new(&kind, id).ok());
            let swept = join_all(keys.map(|key| self.internal.sweep(key, sweep)).collect::<Vec<_>>()).await;
            if swept.contains(&false) {
                progress.failed = Some(kind);
            }
            progress.after = page.more_after.unwrap_or_default();
            if !progress.after.is_empty() {
                return Ok(Stepped::Advanced);
            }
            kinds.pop();
        }
        Ok(Stepped::Ended)
    }
}
