//! The background work on a replica's derived rows, one small step at a time: it chooses the step, and builds the rows of entities
//! that are older than a definition. A step reads without a lock, and writes under the machine's lock.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use berth_node_entity::indexes::{Indexes, Row};
use berth_node_storage::store::{self, Direction, Span, Store};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::query::row::UNREADABLE;

use crate::Shard;
use crate::maintenance::derived::removal::{purge, sweep};
use crate::state::derived::history::{self, Commands};
use crate::state::derived::layout::{self, IndexKeys, Status};
use crate::state::derived::maintained::{Generation, Maintained, Since};
use crate::state::derived::separation;
use crate::state::derived::view::damaged;
use crate::state::machine::rehydrate;
use crate::state::updated;

enum Step {
    Sweep {
        from: Bytes,
        kept: Vec<Bytes>,
    },
    Feed {
        kind: String,
        status: Status,
    },
    /// Continues all incomplete indexes of the kind that have reached `after`.
    Indexes {
        kind: String,
        declared: Arc<Indexes>,
        after: String,
    },
    /// Moves index rows from the ranges of the shard's ancestors to its own.
    Move {
        kind: String,
        declared: Arc<Indexes>,
        from: Bytes,
    },
    /// Tries entities again that the index `hash` has as unreadable.
    Retry {
        kind: String,
        declared: Arc<Indexes>,
        hash: u64,
        after: String,
    },
    Purge {
        due: u64,
    },
}

/// The entities of one step.
#[derive(Default)]
pub(in crate::maintenance) struct Page {
    pub(in crate::maintenance) keys: Vec<EntityKey>,
    /// The next step continues after this id; `None` at the end.
    pub(in crate::maintenance) more_after: Option<String>,
}

/// An entity's index rows, as a step has computed them.
struct Computed {
    key: EntityKey,
    old: Option<IndexKeys>,
    /// Each with the place of its index. Empty if the entity is deleted.
    rows: Vec<(usize, Row)>,
}

/// True if [`backfill`] has something to do.
pub fn needs_backfill(shard: &Shard) -> bool {
    shard.machine().derived.next_step().is_some()
}

/// True if the next step of [`backfill`] makes the store larger.
pub fn is_adding_rows(shard: &Shard) -> bool {
    matches!(shard.machine().derived.next_step(), Some(Step::Feed { .. } | Step::Indexes { .. } | Step::Move { .. }))
}

/// Takes one step that visits at most `entities_max` entities, or removes some rows. Returns false if there was nothing to
/// do. A step that fails, as while a snapshot is installed, can be repeated.
pub fn backfill(shard: &Shard, entities_max: usize) -> BoxFuture<'_, Result<bool, store::Error>> {
    Box::pin(async move {
        let _step = shard.state.backfilling.lock().await;
        backfill_step(shard, entities_max).await
    })
}

/// The caller holds the lock for steps.
pub(super) async fn backfill_step(shard: &Shard, entities_max: usize) -> Result<bool, store::Error> {
    let (generation, step) = {
        let machine = shard.machine();
        (Generation::of(&machine), machine.derived.next_step())
    };
    match step {
        None => return Ok(false),
        Some(Step::Sweep { from, kept }) => sweep(shard, generation, from, kept).await?,
        Some(Step::Purge { due }) => purge(shard, generation, due).await?,
        Some(Step::Feed { kind, status }) => backfill_feed(shard, generation, &kind, status, entities_max).await?,
        Some(Step::Indexes { kind, declared, after }) => {
            let page = list(shard, &kind, after.clone(), entities_max).await?;
            let advance = |derived: &mut Maintained| derived.advance_indexes(&kind, &after, &page);
            backfill_indexes(shard, generation, declared, &page.keys, advance).await?;
        }
        Some(Step::Move { kind, declared, from }) => {
            move_rows(shard, generation, &kind, declared, from, entities_max).await?;
        }
        Some(Step::Retry { kind, declared, hash, after }) => {
            let of = kind.clone();
            let page =
                shard.read_store(move |store, id| unreadable(store, id, (&of, hash), &after, entities_max)).await?;
            let advance = |derived: &mut Maintained| {
                if let Some(indexes) = derived.kinds.get_mut(&kind).and_then(|status| status.indexes.as_mut()) {
                    indexes.retry_after.clone_from(&page.more_after);
                }
            };
            backfill_indexes(shard, generation, declared, &page.keys, advance).await?;
        }
    }
    Ok(true)
}

/// Lists entities, deleted ones included. Those that appear later get their rows when they are applied.
async fn list(shard: &Shard, kind: &str, after: String, limit: usize) -> Result<Page, store::Error> {
    list_span(shard, Span { kind: kind.to_owned(), prefix: String::new() }, after, limit).await
}

pub(in crate::maintenance) async fn list_span(
    shard: &Shard,
    span: Span,
    after: String,
    limit: usize,
) -> Result<Page, store::Error> {
    let kind = span.kind.clone();
    let listed = shard.read_store(move |store, id| store.list_all(&span, &[(id, after)], limit)).await?;
    let listed = listed.into_iter().next().unwrap_or_default();
    let keys = listed.entities.iter().filter_map(|(entity, _)| EntityKey::new(&kind, entity).ok());
    Ok(Page { keys: keys.collect(), more_after: listed.more_after })
}

/// From now on, notes what happens to these entities.
fn watch(shard: &Shard, keys: &[EntityKey]) {
    shard.machine().derived.watched = keys.iter().map(|key| (key.clone(), Since::Unchanged)).collect();
}

async fn backfill_feed(
    shard: &Shard,
    generation: Generation,
    kind: &str,
    mut status: Status,
    entities_max: usize,
) -> Result<(), store::Error> {
    let page = list(shard, kind, status.after.clone(), entities_max).await?;
    watch(shard, &page.keys);
    let read =
        move |store: &Store, id| read_histories(store, id, page, &mut status).map(|histories| (histories, status));
    let (histories, status) = shard.read_store(read).await?;
    shard
        .write_derived(generation, |derived, _| {
            let watched = std::mem::take(&mut derived.watched);
            // Whatever is left of an erased entity's history got its rows when it was applied.
            for (key, commands) in histories.iter().filter(|(key, _)| watched.get(key) != Some(&Since::Erased)) {
                derived.unwritten.extend(commands.rows.iter().map(|row| history::put(key, row)));
            }
            derived.count_backfilled(histories.iter().filter(|(_, commands)| !commands.is_cut).count());
            derived.unwritten.push(status.row(&layout::feed_prefix(kind)));
            derived.kinds.entry(kind.to_owned()).or_default().feed = Some(status);
        })
        .await
}

async fn move_rows(
    shard: &Shard,
    generation: Generation,
    kind: &str,
    declared: Arc<Indexes>,
    from: Bytes,
    entities_max: usize,
) -> Result<(), store::Error> {
    let (of, indexes) = (kind.to_owned(), declared.clone());
    let find =
        move |store: &Store, id| separation::movable(&store.shard_view(id)?, (&of, &indexes), &from, entities_max);
    let separation::Movable { keys, next } = shard.read_store(find).await?;
    let advance = |derived: &mut Maintained| {
        if let Some(indexes) = derived.kinds.get_mut(kind).and_then(|status| status.indexes.as_mut()) {
            indexes.move_from = next;
        }
    };
    backfill_indexes(shard, generation, declared, &keys, advance).await?;
    shard.note_separation();
    Ok(())
}

/// Writes the index rows of entities of one kind, together with the progress that `advance` records.
pub(in crate::maintenance) async fn backfill_indexes(
    shard: &Shard,
    generation: Generation,
    declared: Arc<Indexes>,
    keys: &[EntityKey],
    advance: impl FnOnce(&mut Maintained),
) -> Result<(), store::Error> {
    watch(shard, keys);
    let computed = compute(shard, declared, keys.to_vec()).await?;
    let followed = {
        let machine = shard.machine();
        computed.iter().flat_map(|it| machine.derived.differences.unread(it.old.as_ref())).collect::<Vec<_>>()
    };
    let before = shard.read_index_rows(followed).await?;
    shard
        .write_derived(generation, |derived, entities| {
            let watched = std::mem::take(&mut derived.watched);
            derived.count_backfilled(computed.len());
            let range = derived.range_number();
            derived.differences.before = before;
            for Computed { key, old, rows } in computed {
                // An entity that has changed got newer rows when it was applied.
                let is_current =
                    watched.get(&key) == Some(&Since::Unchanged) || planted::is(Bug::BackfillOverwritesNewerRow);
                let indexes = derived.kinds.get(key.kind()).and_then(|status| status.indexes.as_ref());
                if let Some(indexes) = indexes.filter(|_| is_current) {
                    let written = derived.unwritten.len();
                    let keys = indexes.replace(&key, old.as_ref(), rows, range, &mut derived.unwritten);
                    derived.differences.note_rows(None, old.as_ref(), &derived.unwritten[written..]);
                    // The entity may have become readable in an index that queries already use.
                    if keys != old && old.as_ref().is_some_and(IndexKeys::has_unreadable) {
                        derived.recent.forget(key.kind());
                    }
                    entities.set_index_keys(&key, keys);
                }
            }
            derived.differences.before.clear();
            advance(derived);
        })
        .await
}

/// Folds entities and computes their index rows. They do not become resident, which would evict those that are in use.
async fn compute(shard: &Shard, declared: Arc<Indexes>, keys: Vec<EntityKey>) -> Result<Vec<Computed>, store::Error> {
    let (store, registry, id, of) = (shard.store.clone(), shard.registry(), shard.id, declared.clone());
    let read = move || {
        let (mut computed, mut outdated) = (Vec::with_capacity(keys.len()), Vec::new());
        // One at a time, because each may have a large state and many events.
        for (key, old) in keys.iter().zip(IndexKeys::read(&store, id, &keys)?) {
            let Some(stored) = store.entity(id, key)? else { continue };
            let (version, updated_micros) =
                (stored.version, updated::of_stored((&store, id), &registry, key, &stored)?);
            let rows = if stored.deleted {
                Vec::new()
            } else if let Some(resident) = rehydrate(&registry, key, Some(&stored)) {
                of.rows(key.id(), version, updated_micros, resident.state.as_ref())
            } else {
                outdated.push((key.clone(), old, version, updated_micros));
                continue;
            };
            computed.push(Computed { key: key.clone(), old, rows });
        }
        Ok::<_, store::Error>((computed, outdated))
    };
    let (mut computed, outdated) = shard.blocking(read).await?;
    for (key, old, version, updated_micros) in outdated {
        // Loading also stores the renewed state, so that the history is folded only once.
        let state = shard.load(vec![key.clone()]).await?.remove(&key).and_then(|resident| resident.state);
        let rows = declared.rows(key.id(), version, updated_micros, state.as_ref());
        computed.push(Computed { key, old, rows });
    }
    Ok(computed)
}

impl Maintained {
    fn next_step(&self) -> Option<Step> {
        if self.is_closed {
            return None;
        }
        if let Some(from) = self.sweep_from.clone() {
            return Some(Step::Sweep { from, kept: self.prefixes() });
        }
        let (mut moving, mut retry, range) = (None, None, self.range_number());
        for (kind, status) in &self.kinds {
            if let Some(status) = status.feed.as_ref().filter(|feed| !feed.is_complete) {
                return Some(Step::Feed { kind: kind.clone(), status: status.clone() });
            }
            let Some(indexes) = &status.indexes else { continue };
            let (kind, declared) = (kind.clone(), indexes.declared.clone());
            // The one that is furthest behind goes first, so that it may catch up and share the reads of the others.
            let statuses = indexes.each.iter().filter_map(|(_, status)| status.as_ref());
            if let Some(after) = statuses.filter(|status| !status.is_complete).map(|status| &status.after).min() {
                return Some(Step::Indexes { kind, declared, after: after.clone() });
            }
            if let Some(from) = indexes.move_from.clone().filter(|_| range != 0) {
                moving = Some(Step::Move { kind, declared, from });
            } else if let (Some(after), Some((hash, _))) = (indexes.retry_after.clone(), indexes.each.first()) {
                retry = Some(Step::Retry { kind, declared, hash: hash ^ range, after });
            }
        }
        (self.purges_due > 0).then_some(Step::Purge { due: self.purges_due }).or(retry).or(moving)
    }

    /// Records that the entities of `page`, which follow the id `after`, have their rows in all indexes of `kind`.
    fn advance_indexes(&mut self, kind: &str, after: &str, page: &Page) {
        let Some(indexes) = self.kinds.get_mut(kind).and_then(|status| status.indexes.as_mut()) else { return };
        for (hash, status) in &mut indexes.each {
            let Some(status) = status.as_mut().filter(|status| !status.is_complete) else { continue };
            let is_passed = page.more_after.as_ref().is_none_or(|last| status.after < *last);
            if is_passed && status.after.as_str() >= after {
                status.entities_done += page.keys.iter().filter(|key| key.id() > status.after.as_str()).count() as u64;
                status.advance(page.more_after.clone());
                self.unwritten.push(status.row(&layout::index_prefix(*hash)));
            }
        }
    }

    fn count_backfilled(&self, entities: usize) {
        self.definitions.activity.entities_backfilled.fetch_add(entities as u64, Ordering::Relaxed);
    }
}

impl Status {
    fn advance(&mut self, more_after: Option<String>) {
        (self.is_complete, self.after, self.after_version) = (more_after.is_none(), more_after.unwrap_or_default(), 0);
        if self.is_complete {
            self.families.clear();
        }
    }
}

impl IndexKeys {
    /// Reads the stored keys of entities. Blocks.
    pub(crate) fn read(store: &Store, shard: ShardId, keys: &[EntityKey]) -> Result<Vec<Option<Self>>, store::Error> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let names: Vec<Bytes> = keys.iter().map(layout::keys_key).collect();
        let decode = |(name, row): (&Bytes, Option<Bytes>)| {
            row.map(Self::decode).transpose().map_err(|error| damaged(name, error))
        };
        names.iter().zip(store.derived_rows(shard, &names)?).map(decode).collect()
    }
}

/// Reads the histories of `page` until a step has enough, and moves `status` past them. Blocks.
fn read_histories(
    store: &Store,
    shard: ShardId,
    page: Page,
    status: &mut Status,
) -> Result<Vec<(EntityKey, Commands)>, store::Error> {
    let (mut histories, mut rows, mut bytes) = (Vec::with_capacity(page.keys.len()), 0, 0);
    for key in page.keys {
        if history::is_enough(rows, bytes) {
            return Ok(histories);
        }
        let after: Version = if key.id() == status.partly_done { status.after_version } else { 0 };
        let commands = Commands::read(store, shard, &key, after)?;
        (rows, bytes) = (rows + commands.rows.len(), bytes + commands.bytes);
        status.horizon_micros = status.horizon_micros.max(commands.horizon_micros);
        if commands.is_cut {
            (status.partly_done, status.after_version) = (key.id().to_owned(), commands.last());
            histories.push((key, commands));
            return Ok(histories);
        }
        status.entities_done += 1;
        key.id().clone_into(&mut status.after);
        histories.push((key, commands));
    }
    status.advance(page.more_after);
    Ok(histories)
}

/// Lists the entities that an index has as unreadable, after the id `after`. Blocks.
fn unreadable(
    store: &Store,
    shard: ShardId,
    (kind, hash): (&str, u64),
    after: &str,
    limit: usize,
) -> Result<Page, store::Error> {
    let prefix = [&layout::index_prefix(hash)[..], &[UNREADABLE]].concat();
    let (from, mut page) = ([&prefix, after.as_bytes(), &[0]].concat(), Page::default());
    let (view, mut visited) = (store.shard_view(shard)?, 0);
    view.scan_derived(&from, &layout::end_of(&prefix), Direction::Ascending, &mut |key, _| {
        let id = std::str::from_utf8(&key[prefix.len()..]).unwrap_or_default();
        page.keys.extend(EntityKey::new(kind, id).ok().filter(|_| view.holds(kind.as_bytes(), id.as_bytes())));
        visited += 1;
        if visited < limit {
            return ControlFlow::Continue(());
        }
        page.more_after = Some(id.to_owned());
        ControlFlow::Break(())
    })?;
    Ok(page)
}
