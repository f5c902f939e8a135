//! Finds the first rows of a query among a node's shards.
//!
//! A merge would come back to each shard, and need all their views at once. Instead each shard is read once, and only as far as
//! the end of the page found so far. With evenly spread entities, the n-th shard then adds about `limit` / n rows.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use berth_node_storage::store::{self, Direction};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row::Row;
use berth_shared::protocol::query::{Included, LIMIT_MAX, Match, PAGE_BYTES_MAX, Page, Paging};
use berth_shared::seam::BootInstant;

use super::scan::{self, Plan, Scan, Visited};
use super::{Covered, Error, Query, SHARDS_AT_ONCE, Source, include};
use crate::reads::in_view::States;
use crate::reads::states::{self, PageEntity, SharedView};
use crate::state::derived::{View, Viewer};

/// Limit on the rows read for one page. Rows that do not match count too.
const ROWS_MAX: usize = 64 * 1024;
/// This many rows of other shards count as one, so that a page reaches about as far after a few splits as it did before.
const FOREIGN_ROWS_PER_ROW: usize = 16;
/// Each shard may read this many rows, so that a page makes progress however many shards there are.
const SHARD_ROWS_MIN: usize = 16;

pub(super) async fn read(query: Query, paging: Paging) -> Result<(Page, Vec<Included>), Error> {
    let mut covered = Covered::default();
    let sources = query.admit(&mut covered).await;
    let Some(first) = sources.first() else {
        return Ok((Page { coverage: covered.coverage, ..Page::default() }, Vec::new()));
    };
    let (shard, until, plan) = (first.reader.shard.clone(), query.until, Arc::new(query.plan));
    let clock = &*shard.seams.clock;
    let turn = shard.seams.spawner.timeout(until.since(clock.now()), shard.state.residency.listings.acquire()).await;
    let turn = turn.ok_or(Error::Late)?;
    let sources: Arc<[Source]> = sources.into();
    let mut search = Search::new(&paging, sources.len(), covered, until);
    search.keeps_views |= plan.includes.is_some();
    for first in (0..sources.len()).step_by(SHARDS_AT_ONCE) {
        if first > 0 && clock.now() >= until {
            return Err(Error::Late);
        }
        let viewer = |source: &Source| source.reader.shard.viewer().or_held(plan.view.as_ref());
        let viewers = sources[first..].iter().take(SHARDS_AT_ONCE).map(viewer).collect();
        let (plan, sources) = (plan.clone(), sources.clone());
        search = shard.scan(move || search.read_shards(&plan, &sources, first, viewers)).await?;
    }
    drop(turn);
    let Search { mut found, end, limit, covered, views, .. } = search;
    let count = found.len();
    found.truncate(limit);
    let (mut entities, origins, bytes) = decode(&plan, found)?;
    if paging.wants_state {
        let wanted = entities.iter().zip(&origins).map(|(entity, &origin)| {
            let key = EntityKey::new(&plan.kind, &entity.id).map_err(|_| scan::damaged(&entity.key))?;
            let Source { reader, warrant, .. } = &sources[origin];
            Ok(PageEntity {
                reader,
                warrant: *warrant,
                key,
                version: entity.version,
                view: views.get(&origin).cloned(),
                state_version: plan.migrated_to,
            })
        });
        let wanted = wanted.collect::<Result<Vec<_>, store::Error>>()?;
        let states = states::read(&wanted, plan.user.as_ref(), PAGE_BYTES_MAX.saturating_sub(bytes), until).await?;
        entities.truncate(states.len());
        entities.iter_mut().zip(states).for_each(|(entity, (_, state))| entity.state = state);
    }
    let mut included = Vec::new();
    if plan.includes.is_some() {
        let (plan, sources) = (plan.clone(), sources.clone());
        let read = move || include::read(&plan, entities, &origins, &sources, &views, until);
        (entities, included) = shard.scan(read).await?;
    }
    let is_cut = entities.len() < count;
    let more_after = if is_cut { Some(entities.last().map_or(paging.after, |last| last.key.clone())) } else { end };
    Ok((Page { entities, more_after, coverage: covered.finish(clock) }, included))
}

/// Decodes rows until they fill half of a page, which leaves room for states. Also returns their sources and their size.
fn decode(plan: &Plan, found: Vec<MatchingRow>) -> Result<(Vec<Match>, Vec<usize>, usize), Error> {
    let (mut entities, mut origins, mut bytes) = (Vec::with_capacity(found.len()), Vec::with_capacity(found.len()), 0);
    for MatchingRow { row, source, hash } in found {
        if bytes >= PAGE_BYTES_MAX / 2 {
            break;
        }
        // An answer has the key twice: as it is, and as id and fields.
        bytes += 2 * row.key.len() + row.value.len();
        let scan = plan.scans.iter().find(|scan| scan.hash == hash).ok_or_else(|| scan::damaged(&row.key))?;
        entities.push(scan.decode(row)?);
        origins.push(source);
    }
    Ok((entities, origins, bytes))
}

/// A page in progress.
struct Search {
    direction: Direction,
    after: Vec<u8>,
    limit: usize,
    /// The first matching rows of the shards read so far, in the order of the page. One more than `limit` is kept, which shows
    /// that there is a next page.
    found: Vec<MatchingRow>,
    /// Invariant: no matching row of those shards is missing from `found` up to this key, and none in it lies beyond. `None` while
    /// nothing was left out.
    end: Option<Vec<u8>>,
    rows_left: usize,
    shards_left: usize,
    until: BootInstant,
    /// True if states or relatives are wanted.
    keeps_views: bool,
    /// If they are kept, the views of the sources that have rows in `found`.
    views: BTreeMap<usize, SharedView>,
    covered: Covered,
}

struct MatchingRow {
    row: Row,
    /// The place of its shard among the sources.
    source: usize,
    /// The index that it is from.
    hash: u64,
}

/// The matching rows of one shard, and the key at which its scan was stopped.
type ShardMatches = (Vec<MatchingRow>, Option<Vec<u8>>);

impl Search {
    fn new(paging: &Paging, shards: usize, covered: Covered, until: BootInstant) -> Self {
        Self {
            direction: if paging.descending { Direction::Descending } else { Direction::Ascending },
            after: paging.after.clone(),
            limit: paging.limit.clamp(1, LIMIT_MAX) as usize,
            found: Vec::new(),
            end: None,
            rows_left: ROWS_MAX,
            shards_left: shards,
            until,
            keeps_views: paging.wants_state,
            views: BTreeMap::new(),
            covered,
        }
    }

    /// Reads the sources from `first` on, one for each viewer. Blocks.
    fn read_shards(
        mut self,
        plan: &Plan,
        sources: &[Source],
        first: usize,
        viewers: Vec<Viewer>,
    ) -> Result<Self, Error> {
        let (mut covered, until) = (std::mem::take(&mut self.covered), self.until);
        for (source, viewer) in (first..).zip(viewers) {
            let read = |view: &View, scan: &Scan| {
                self.read_shard(view, States::new(&sources[source].reader, view, until), scan, source)
            };
            let view = viewer.view()?;
            if let Some(part) = covered.read(plan, &sources[source], &view, until, read)? {
                self.add(part);
                if self.keeps_views {
                    self.views.insert(source, SharedView::new(view.into()));
                    self.views.retain(|source, _| self.found.iter().any(|found| found.source == *source));
                }
            }
            self.shards_left -= 1;
        }
        Ok(Self { covered, ..self })
    }

    fn read_shard(
        &mut self,
        view: &View,
        mut states: States<'_>,
        scan: &Scan,
        source: usize,
    ) -> Result<ShardMatches, Error> {
        let rows_max = (self.rows_left / self.shards_left).max(SHARD_ROWS_MIN);
        let (mut found, mut end) = (Vec::new(), None);
        // Each range is read only as far as those before it, so the last end is the earliest.
        for range in view.index_ranges(scan.hash) {
            let (from, to) = self.range(scan, end.as_deref().or(self.end.as_deref()));
            let (before, mut own, mut foreign) = (found.len(), 0, 0);
            scan.visit((view, &mut states), range, (&from, &to), self.direction, |key, value, visited, rows| {
                match visited {
                    Visited::Foreign => foreign += 1,
                    Visited::Match(_) | Visited::Mismatch | Visited::Excluded => own += rows,
                }
                if matches!(visited, Visited::Match(_)) {
                    let row = Row { key: key.to_vec(), value: value.to_vec() };
                    found.push(MatchingRow { row, source, hash: scan.hash });
                }
                if own + foreign / FOREIGN_ROWS_PER_ROW < rows_max && found.len() - before <= self.limit {
                    return ControlFlow::Continue(());
                }
                end = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            self.rows_left = self.rows_left.saturating_sub(own + foreign / FOREIGN_ROWS_PER_ROW);
        }
        Ok((found, end))
    }

    /// The keys that can still enter the page. A cursor can only narrow the range of the conditions, so a forged one reveals nothing.
    fn range(&self, scan: &Scan, end: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
        let next = |key: &[u8]| [key, &[0]].concat();
        let after = Some(self.after.as_slice()).filter(|after| !after.is_empty());
        let (from, to) = match self.direction {
            Direction::Ascending => (after.map(next), end.map(next)),
            Direction::Descending => (end.map(<[u8]>::to_vec), after.map(<[u8]>::to_vec)),
        };
        let from = from.filter(|from| *from > scan.filter.from).unwrap_or_else(|| scan.filter.from.clone());
        (from, to.filter(|to| *to < scan.filter.to).unwrap_or_else(|| scan.filter.to.clone()))
    }

    fn add(&mut self, (found, end): ShardMatches) {
        let direction = self.direction;
        let order = move |one: &[u8], other: &[u8]| match direction {
            Direction::Ascending => one.cmp(other),
            Direction::Descending => other.cmp(one),
        };
        if !found.is_empty() {
            self.found.extend(found);
            self.found.sort_by(|one, other| order(&one.row.key, &other.row.key));
        }
        // The shard was not read beyond the previous end, so its own comes no later.
        if let Some(end) = end {
            self.found.truncate(self.found.partition_point(|found| order(&found.row.key, &end).is_le()));
            self.end = Some(end);
        }
        if let Some(last) = self.found.get(self.limit) {
            self.end = Some(last.row.key.clone());
            self.found.truncate(self.limit + 1);
        }
    }
}
