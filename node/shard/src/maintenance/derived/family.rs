//! Builds the rows of one family in the indexes of a kind, ahead of the backfill, because a request waits for them.

use std::ops::ControlFlow;
use std::sync::Arc;

use berth_node_entity::indexes::Indexes;
use berth_node_storage::store::{self, Direction, Purpose, Span};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row::{ABOVE, UNREADABLE};

use crate::Shard;
use crate::maintenance::derived::backfill::{backfill_indexes, backfill_step, list_span};
use crate::state::derived::maintained::{Generation, Maintained};
use crate::state::derived::wanted::FamilyRows;
use crate::state::derived::{View, separation};

/// The progress of building one family's rows.
#[derive(Default)]
pub(crate) struct Build {
    /// The entities up to this id have their rows, as long as the shard has this generation.
    done: Option<(Generation, String)>,
}

/// The indexes of a kind at the start of a step.
struct Current {
    generation: Generation,
    declared: Arc<Indexes>,
    hashes: Vec<u64>,
    /// Those that wait for the end of a sweep.
    unmaintained: Vec<u64>,
    is_built: bool,
}

/// Takes one step that visits at most `entities_max` entities. Returns true once the family has all its rows, though some may
/// mark their entities as unreadable.
pub(crate) async fn build_family(
    shard: &Shard,
    family: &FamilyRows,
    build: &mut Build,
    entities_max: usize,
) -> Result<bool, store::Error> {
    let _step = shard.state.backfilling.lock().await;
    let Some(current) = current_indexes(shard, family).filter(|current| !current.is_built) else { return Ok(true) };
    if !current.unmaintained.is_empty() {
        return begin_early(shard, family.kind, current, entities_max).await.map(|()| false);
    }
    let Current { generation, declared, hashes, .. } = current;
    let after = build.done.clone().filter(|(of, _)| *of == generation).map_or_default(|(_, id)| id);
    let store = shard.store.clone();
    shard.blocking(move || store.check_room(Purpose::Growth)).await?;
    let span = Span { kind: family.kind.to_owned(), prefix: family.prefix() };
    let page = list_span(shard, span, after, entities_max).await?;
    let mut is_built = false;
    let advance = |derived: &mut Maintained| match page.more_after {
        Some(id) => build.done = Some((generation, id)),
        None => {
            derived.note_built(family, &hashes);
            is_built = true;
        }
    };
    backfill_indexes(shard, generation, declared, &page.keys, advance).await?;
    Ok(is_built)
}

/// The family's first entities after the id `after` that an index has as unreadable, ascending.
pub(crate) async fn unindexed(
    shard: &Shard,
    family: &FamilyRows,
    after: Option<String>,
    limit: usize,
) -> Result<Vec<EntityKey>, store::Error> {
    let hashes = current_indexes(shard, family).map_or_default(|current| current.hashes);
    let (viewer, family) = (shard.viewer(), family.clone());
    shard.blocking(move || scan_unindexed(&viewer.view()?, &family, &hashes, after, limit)).await
}

/// Computes the rows of some of the family's entities again, because the program may have been repaired.
pub(crate) async fn reindex(shard: &Shard, family: &FamilyRows, keys: &[EntityKey]) -> Result<(), store::Error> {
    let _step = shard.state.backfilling.lock().await;
    let Some(Current { generation, declared, .. }) = current_indexes(shard, family) else { return Ok(()) };
    backfill_indexes(shard, generation, declared, keys, |_| {}).await
}

/// A sweep may take minutes. Only an index with old rows must wait for it, as after a quick rollback, and then helps it along.
async fn begin_early(shard: &Shard, kind: &str, current: Current, entities_max: usize) -> Result<(), store::Error> {
    let (viewer, hashes) = (shard.viewer(), current.unmaintained.clone());
    if shard.blocking(move || has_rows(&viewer.view()?, &hashes)).await? {
        return backfill_step(shard, entities_max).await.map(drop);
    }
    shard.write_derived(current.generation, |derived, _| derived.begin_indexes(kind, &current.unmaintained)).await
}

fn current_indexes(shard: &Shard, family: &FamilyRows) -> Option<Current> {
    let machine = shard.machine();
    let derived = Some(&machine.derived).filter(|derived| !derived.is_closed)?;
    let (_, declared) = derived.definitions.indexes().find(|(kind, _)| *kind == family.kind)?;
    let hashes: Vec<u64> = declared.iter().map(|index| index.hash).collect();
    let is_unmaintained = |hash: &u64| derived.index_status(family.kind, *hash).is_none();
    Some(Current {
        generation: Generation::of(&machine),
        declared: declared.clone(),
        unmaintained: hashes.iter().copied().filter(is_unmaintained).collect(),
        is_built: hashes.iter().all(|hash| derived.has_rows_of(family.kind, *hash, &family.root)),
        hashes,
    })
}

/// True if any of these indexes has a row in a range of the shard or of its ancestors. Blocks.
fn has_rows(view: &View, hashes: &[u64]) -> Result<bool, store::Error> {
    let mut has_rows = false;
    for range in hashes.iter().flat_map(|hash| separation::ranges(*hash, view.head().part)) {
        view.scan_index(range, &[], None, Direction::Ascending, &mut |_, _| {
            has_rows = true;
            ControlFlow::Break(())
        })?;
    }
    Ok(has_rows)
}

/// Blocks.
fn scan_unindexed(
    view: &View,
    family: &FamilyRows,
    hashes: &[u64],
    after: Option<String>,
    limit: usize,
) -> Result<Vec<EntityKey>, store::Error> {
    let first = [&[UNREADABLE], family.prefix().as_bytes()].concat();
    let (to, mut keys) = ([&first[..], &[ABOVE]].concat(), Vec::new());
    let from = after.map_or(first, |id| [&[UNREADABLE], id.as_bytes(), &[0]].concat());
    for range in hashes.iter().flat_map(|hash| view.index_ranges(*hash)) {
        let end = keys.len() + limit;
        view.scan_index(range, &from, Some(&to), Direction::Ascending, &mut |key, _| {
            keys.extend(std::str::from_utf8(&key[1..]).ok().and_then(|id| EntityKey::new(family.kind, id).ok()));
            if keys.len() < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    keys.sort_unstable();
    keys.dedup();
    keys.truncate(limit);
    Ok(keys)
}
