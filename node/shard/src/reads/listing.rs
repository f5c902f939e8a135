//! Lists the entities of a kind in the shards that this node owns, by id. A request is processed in bounded reads of the store,
//! on threads that may block.

mod merge;

use std::collections::BTreeMap;

use berth_node_storage::store::{self, Span};
use berth_shared::ids::{ShardId, Term};
use berth_shared::key::{self, EntityKey};
use berth_shared::part::PartId;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::ReadPosition;
use berth_shared::protocol::query::{PAGE_BYTES_MAX, ancestor_of_prefix};
use berth_shared::seam::BootInstant;

use crate::reads::end_user::EndUser;
use crate::reads::in_view::Existing;
use crate::reads::reader::{Reader, Warrant};
use crate::reads::states;
use crate::state::derived::Viewer;

pub use merge::{Entry, Merge};

/// Rows per slice. Other reads get their turn between slices.
const SLICE_ROWS: usize = 2048;
/// Shards per read of the store.
const SHARDS_AT_ONCE: usize = 128;
/// Limits on the rows of one shard per read.
const STRETCH_ROWS_MAX: usize = 256;
const STRETCH_ROWS_MIN: usize = 4;
/// Limit on the rows read per request, besides some for each of its shards. Deleted entities have rows too.
const ROWS_MAX: usize = 64 * 1024;
/// Enough to read every shard at least once, wherever its entities are.
const ROWS_PER_SHARD: usize = 4 * STRETCH_ROWS_MIN;
/// A response is cut once its ids exceed this.
const BYTES_MAX: usize = 256 * 1024;

/// Selects the entities to list.
#[derive(Clone, Debug)]
pub struct ListFilter {
    pub span: Span,
    /// Only entities after this id are listed; empty for all.
    pub after: String,
    pub limit: usize,
}

/// A page of the listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListPage {
    /// Ascending by id.
    pub entries: Vec<Entry>,
    /// There may be more after this id, and none is missing up to it.
    pub more_after: Option<String>,
    /// Parts that are not listed, because this node did not own them throughout the listing, or has split them.
    pub not_owned: Vec<PartId>,
    /// For each of the other shards, how much of its history the page may include.
    pub seen: Vec<(ShardId, ReadPosition)>,
}

/// Lists the entities of the parts that this node owns, until `until` at most. It includes everything applied before the call,
/// and may include changes made meanwhile. Each part comes with the reader of its shard.
pub async fn list(
    readers: Vec<(Reader, PartId)>,
    wanted: ListFilter,
    until: BootInstant,
) -> Result<ListPage, store::Error> {
    Ok(list_owned(readers, wanted, false, until).await?.0)
}

/// Like [`list`], with deleted entities.
pub async fn list_with_deleted(
    readers: Vec<(Reader, PartId)>,
    wanted: ListFilter,
    until: BootInstant,
) -> Result<ListPage, store::Error> {
    Ok(list_owned(readers, wanted, true, until).await?.0)
}

/// Like [`list`], and also returns each entity's state as JSON, or `None` if it cannot be read. The states may cut the page short.
/// A `user` gets only the shown fields.
pub async fn list_with_states(
    readers: Vec<(Reader, PartId)>,
    wanted: ListFilter,
    user: Option<&EndUser>,
    until: BootInstant,
) -> Result<(ListPage, Vec<Option<String>>), store::Error> {
    let (kind, after) = (wanted.span.kind.clone(), wanted.after.clone());
    let (mut part, owned) = list_owned(readers, wanted, false, until).await?;
    let wanted = part.entries.iter().map(|entry| {
        let damaged = |_| store::Error::damaged("entities", entry.id.as_bytes(), store::RowError::Field("an id"));
        let (key, (reader, _, term)) = (EntityKey::new(&kind, &entry.id).map_err(damaged)?, &owned[entry.source]);
        Ok(states::PageEntity {
            reader,
            warrant: Warrant::Lease(*term),
            key,
            version: entry.version,
            view: None,
            state_version: None,
        })
    });
    let wanted = wanted.collect::<Result<Vec<_>, store::Error>>()?;
    let id_bytes: usize = part.entries.iter().map(|entry| entry.id.len()).sum();
    let states = states::read(&wanted, user, PAGE_BYTES_MAX.saturating_sub(id_bytes), until).await?;
    if states.len() < part.entries.len() {
        part.entries.truncate(states.len());
        part.more_after = Some(part.entries.last().map_or(after, |last| last.id.clone()));
    }
    for (entry, (version, _)) in part.entries.iter_mut().zip(&states) {
        if entry.version != *version {
            // The session token must include the newer state.
            let shard = &owned[entry.source].0.shard;
            part.seen.iter_mut().filter(|(id, _)| *id == shard.id).for_each(|(_, seen)| *seen = shard.seen());
            entry.version = *version;
        }
    }
    Ok((part, states.into_iter().map(|(_, state)| state).collect()))
}

/// Returns the page, and the shards to which the sources of its entries refer.
async fn list_owned(
    readers: Vec<(Reader, PartId)>,
    wanted: ListFilter,
    with_deleted: bool,
    until: BootInstant,
) -> Result<(ListPage, Vec<(Reader, PartId, Term)>), store::Error> {
    let mut not_owned = Vec::new();
    let mut owned = Vec::with_capacity(readers.len());
    for (reader, part) in readers {
        match owned_in(&reader, part) {
            Some(term) => owned.push((reader, part, term)),
            None => not_owned.push(part),
        }
    }
    let Some((first, ..)) = owned.first() else { return Ok((ListPage { not_owned, ..ListPage::default() }, owned)) };
    let shard = first.shard.clone();
    let clock = &shard.seams.clock;
    let kind = wanted.span.kind.clone();
    let ancestor = ancestor_of_prefix(&kind, &wanted.span.prefix);
    let mut state = State::new(owned.iter().map(|(reader, ..)| reader.shard.id).collect(), wanted);
    let turn = shard.seams.spawner.timeout(until.since(clock.now()), shard.state.residency.listings.acquire()).await;
    while turn.is_some() && !state.is_done() && clock.now() < until {
        let store = shard.store.clone();
        state = shard.scan(move || state.slice(&store, with_deleted)).await?;
    }
    let (mut entries, mut more_after) = state.merge.finish();
    if key::parent_kind(&kind).is_some() {
        let viewers = owned.iter().map(|(reader, ..)| reader.shard.viewer()).collect();
        let has_ancestor;
        (entries, has_ancestor) = shard.scan(move || with_parents(&kind, ancestor.as_ref(), entries, viewers)).await?;
        more_after = more_after.filter(|_| has_ancestor);
    }
    // Taken after the reads, because they may include what was applied meanwhile.
    let seen: Vec<ReadPosition> = owned.iter().map(|(reader, ..)| reader.shard.seen()).collect();
    // As with a read of one entity, the result counts only if no other node can have led meanwhile. After a split,
    // the later reads have skipped the upper half.
    let still_owned: Vec<bool> =
        owned.iter().map(|(reader, part, term)| owned_in(reader, *part) == Some(*term)).collect();
    entries.retain(|entry| still_owned[entry.source]);
    let lost = owned.iter().zip(&still_owned).filter(|(_, owned)| !**owned);
    not_owned.extend(lost.map(|((_, part, _), _)| *part));
    let seen = owned.iter().zip(seen).zip(&still_owned).filter(|(_, owned)| **owned);
    let seen = seen.map(|(((reader, ..), seen), _)| (reader.shard.id, seen)).collect();
    Ok((ListPage { entries, more_after, not_owned, seen }, owned))
}

/// Leaves out the entities of a child kind that are below a deleted ancestor. Also returns false if the `ancestor` of all is known
/// to be gone. Blocks.
fn with_parents(
    kind: &str,
    ancestor: Option<&EntityKey>,
    entries: Vec<Entry>,
    viewers: Vec<Viewer>,
) -> Result<(Vec<Entry>, bool), store::Error> {
    let (mut kept, mut has_ancestor) = (Vec::with_capacity(entries.len()), true);
    let mut by_source: BTreeMap<usize, Vec<Entry>> = BTreeMap::new();
    entries.into_iter().for_each(|entry| by_source.entry(entry.source).or_default().push(entry));
    for (source, viewer) in viewers.into_iter().enumerate() {
        let Some(entries) = by_source.remove(&source) else { continue };
        let view = viewer.view()?;
        let mut existing = Existing::new(&view);
        // After a split, the view may not have the family. The caller then drops this shard's part of the answer.
        if let Some(ancestor) = ancestor.filter(|key| view.holds(key.kind(), key.id())) {
            has_ancestor &= existing.has(ancestor)?;
        }
        for entry in entries {
            if existing.has_parent_of(kind, entry.id.as_bytes())? {
                kept.push(entry);
            }
        }
    }
    kept.sort_unstable_by(|one, other| one.id.cmp(&other.id));
    Ok((kept, has_ancestor))
}

/// The term in which this node owns the shard, if it holds the lease and the shard is exactly `part`.
fn owned_in(reader: &Reader, part: PartId) -> Option<Term> {
    reader.owned_in().filter(|_| reader.shard.part().id() == part || planted::is(Bug::ListingAcceptsSplitPart))
}

/// A listing in progress.
struct State {
    shards: Vec<ShardId>,
    span: Span,
    merge: Merge,
    rows_left: usize,
    rows_per_stretch: usize,
}

impl State {
    fn new(shards: Vec<ShardId>, wanted: ListFilter) -> Self {
        let ListFilter { span, after, limit } = wanted;
        let merge = Merge::new(shards.len(), &after, limit, BYTES_MAX);
        // Twice each shard's part in a listing of evenly spread entities.
        let even = 2 * limit / shards.len().max(1) + STRETCH_ROWS_MIN;
        let rows_left = ROWS_MAX + ROWS_PER_SHARD * shards.len();
        Self { shards, span, merge, rows_left, rows_per_stretch: even.min(STRETCH_ROWS_MAX) }
    }

    fn is_done(&self) -> bool {
        self.rows_left == 0 || self.merge.wants(1).is_empty()
    }

    /// Reads the next slice. Blocks.
    fn slice(mut self, store: &store::Store, with_deleted: bool) -> Result<Self, store::Error> {
        let mut rows = 0;
        while rows < SLICE_ROWS && !self.is_done() {
            let wants = self.merge.wants((SLICE_ROWS / self.rows_per_stretch).clamp(1, SHARDS_AT_ONCE));
            let starts: Vec<_> = wants.into_iter().map(|(source, after)| (self.shards[source], after)).collect();
            let list = if with_deleted { store::Store::list_all } else { store::Store::list };
            let stretches = list(store, &self.span, &starts, self.rows_per_stretch)?;
            // A shard without entities costs a row too.
            let looked: usize = stretches.iter().map(|stretch| stretch.rows.max(1)).sum();
            self.merge.add(stretches);
            rows += looked;
            self.rows_left = self.rows_left.saturating_sub(looked);
        }
        Ok(self)
    }
}
