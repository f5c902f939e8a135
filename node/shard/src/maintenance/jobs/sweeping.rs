//! Deletes or erases the descendants of entities that are gone. Each gets an ordinary tombstone, so the feed, unique values and the
//! archive treat it like any other. The sweeps of a shard take turns, a bounded step at a time.
//!
//! The executor skips a descendant that is gone already. So no progress is stored, and a new owner begins again.

use std::collections::BTreeMap;

use berth_node_storage::record::AgendaChange;
use berth_node_storage::store::{self, Purpose, Span};
use berth_shared::key::{EntityKey, is_ancestor_kind};
use bytes::Bytes;
use futures_util::future::join_all;

use super::Owner;
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Pass, Room, Stepped, Wait};
use crate::state::agenda::{Rows, Sweep, Undeletion};

/// Sweeps that make a step at the same time.
const SWEEPS_AT_ONCE: usize = 4;
/// Descendants per step.
const ENTITIES_AT_ONCE: usize = 64;

/// By the keys of their rows, and so bounded by those.
type Unfinished = BTreeMap<Bytes, Pass<Sweeping>>;

/// Never returns.
pub(super) async fn run(owner: &Owner) {
    let (shard, mut unfinished) = (&owner.shard, Unfinished::new());
    loop {
        shard.machine().agenda.has_new_sweep = false;
        let has_advanced = step_each(owner, &mut unfinished).await;

        let new_sweep = shard.until_agenda(|agenda| agenda.has_new_sweep);
        let pause = unfinished.values().map(Pass::pause).max();
        match pause {
            None => new_sweep.await,
            Some(_) if has_advanced => {}
            Some(pause) => _ = shard.seams().spawner.timeout(pause, new_sweep).await,
        }
    }
}

/// Makes one step of each sweep. Returns false if none of those that go on has advanced.
async fn step_each(owner: &Owner, unfinished: &mut Unfinished) -> bool {
    let (mut earlier, mut after, mut has_advanced) = (std::mem::take(unfinished), Bytes::new(), false);
    loop {
        let rows = owner.shard.agenda_page(Rows::sweeps(&after), SWEEPS_AT_ONCE).await;
        let Some((last, _)) = rows.last() else { return has_advanced };
        after = last.clone();

        let mut steps = Vec::new();
        for (key, row) in rows {
            let Some(sweep) = Sweep::read(&key, &row).filter(|_| Undeletion::read(&key, &row).is_none()) else {
                continue;
            };
            let known = earlier.remove(&key).filter(|pass| pass.job.sweep == sweep);
            let mut pass = known.unwrap_or_else(|| Sweeping::pass(owner, key, sweep));
            steps.push(async move { (pass.step().await, pass) });
        }
        for (stepped, pass) in join_all(steps).await {
            has_advanced |= stepped == Stepped::Advanced;
            if stepped != Stepped::Ended {
                unfinished.insert(pass.job.key.clone(), pass);
            }
        }

        // All the others would wait too.
        if owner.shard.is_full() && !unfinished.is_empty() {
            unfinished.append(&mut earlier);
            return false;
        }
    }
}

struct Sweeping {
    owner: Owner,
    /// The key of the sweep's row.
    key: Bytes,
    sweep: Sweep,
}

/// How far one sweep has come.
#[derive(Clone, Default)]
struct Progress {
    /// The kinds that are left, the present one last. `None` before the first step.
    kinds: Option<Vec<String>>,
    /// The id after which the present kind continues.
    after: String,
    /// The kind of a descendant that has been left behind, so that the sweep must be repeated.
    failed: Option<String>,
}

impl Job for Sweeping {
    type Cursor = Progress;

    fn room(&self) -> Room {
        Room::Log(Purpose::Removal)
    }

    fn pace(&self) -> Pace {
        Pace::Brisk
    }

    async fn step(&mut self, mut progress: Progress, _: &AgreedClock) -> Result<Next<Progress>, Wait> {
        let ancestor = self.owner.shard.resident(&self.sweep.ancestor);
        if ancestor.is_none_or(|ancestor| ancestor.version <= self.sweep.version) {
            if self.sweep_some(&mut progress).await? {
                return Ok(Next::At(progress));
            }
            if let Some(kind) = progress.failed {
                return Ok(Next::Again(Wait::Kind(kind)));
            }
        }
        self.owner.change(vec![AgendaChange { key: self.key.clone(), row: None }]).await.map(|()| Next::End)
    }
}

impl Sweeping {
    fn pass(owner: &Owner, key: Bytes, sweep: Sweep) -> Pass<Self> {
        let ancestor = sweep.ancestor.clone();
        owner.pass(Name::Sweeping, ancestor.kind(), Self { owner: owner.clone(), key, sweep })
    }

    /// Sweeps one page of descendants. Returns true if there are more.
    async fn sweep_some(&self, progress: &mut Progress) -> Result<bool, store::Error> {
        let Self { owner, sweep, .. } = self;
        let (store, shard) = (owner.shard.store.clone(), owner.shard.id());
        if progress.kinds.is_none() {
            // The stored kinds, because this program may lack one.
            let of = store.clone();
            let stored = owner.shard.blocking(move || of.shard_view(shard)?.kinds()).await?;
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
            let page = owner.shard.blocking(list).await?.pop().unwrap_or_default();
            let keys = page.entities.iter().filter_map(|(id, _)| EntityKey::new(&kind, id).ok());
            let swept = join_all(keys.map(|key| owner.internal.sweep(key, sweep)).collect::<Vec<_>>()).await;
            if swept.contains(&false) {
                progress.failed = Some(kind);
            }
            progress.after = page.more_after.unwrap_or_default();
            if !progress.after.is_empty() {
                return Ok(true);
            }
            kinds.pop();
        }
        Ok(false)
    }
}
