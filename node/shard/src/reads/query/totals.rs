//! Computes counts, sums and extremes, one shard after the other. It scans an index, unless the shard [follows](super::followed) the
//! totals. No row is copied, and only sums decode values.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;
use std::sync::Arc;

use berth_node_storage::store::Direction;
use berth_shared::protocol::query::{Aggregates, FIELDS_MAX, GROUPS_MAX, Group, Sum, Totals};
use berth_shared::seam::{BootInstant, Clock};

use super::followed::{Followed, Name, Total, Turn};
use super::scan::{Plan, Scan, Visited};
use super::tally::{Groups, ShardTally};
use super::{Covered, Error, Query, SHARDS_AT_ONCE, Source};
use crate::reads::in_view::{Existing, States};
use crate::reads::presence::{Caller, Presence};
use crate::state::derived::{View, Viewer};

/// Limit on the size of a node's groups, which must fit into one response.
const BYTES_MAX: usize = 3 * 1024 * 1024;
/// Size of a group in a response, without its values and sums.
const GROUP_BYTES: usize = 16;
/// Rows between looks at the clock.
const CLOCK_ROWS: u64 = 4096;
/// Totals that run out of time after so many rows are too broad. With fewer, the node was held up by something else.
const BROAD_ROWS_MIN: u64 = 100_000;

pub(super) async fn read(query: Query, aggregates: Aggregates, rows_max: u64) -> Result<Totals, Error> {
    check(&query.plan, &aggregates)?;
    let mut covered = Covered::default();
    let sources = query.admit(&mut covered).await;
    let Some(first) = sources.first() else { return Ok(Totals { groups: Vec::new(), coverage: covered.coverage }) };
    let (shard, until, plan) = (first.reader.shard.clone(), query.until, Arc::new(query.plan));
    let clock = shard.seams.clock.clone();
    let turn = shard.seams.spawner.timeout(until.since(clock.now()), shard.state.residency.totals.acquire()).await;
    let _turn = turn.ok_or(Error::Late)?;
    if plan.is_live {
        sources.iter().for_each(|source| Followed::keep_swept(&source.reader.shard));
    }

    let presence = Presence::default();
    let budget = Budget { rows: 0, foreign_rows: 0, rows_max, clock, until, caller: presence.caller() };
    let mut tally = Tally { aggregates, groups: BTreeMap::new(), bytes: 0, budget, covered };
    for sources in sources.chunks(SHARDS_AT_ONCE) {
        let viewer = |source: &Source| source.reader.shard.viewer().or_held(plan.view.as_ref());
        let sources = sources.iter().map(|source| (source.clone(), viewer(source))).collect();
        let plan = plan.clone();
        tally = shard.scan(move || tally.read_shards(&plan, sources)).await?;
    }
    Ok(Totals { groups: tally.groups.into_values().collect(), coverage: tally.covered.finish(&*shard.seams.clock) })
}

fn check(plan: &Plan, aggregates: &Aggregates) -> Result<(), Error> {
    let Aggregates { group, sum, min, max } = aggregates;
    if [group, sum, min, max].iter().any(|fields| fields.len() > FIELDS_MAX) {
        return Err(Error::Invalid(format!("group, sum, min and max take at most {FIELDS_MAX} fields each")));
    }
    if let Some(field) = aggregates.fields().find(|field| plan.is_list(field)) {
        return Err(Error::Invalid(format!("the array field {field:?} is in `with`, where it takes only conditions")));
    }
    match aggregates.fields().find(|field| plan.index.position(field).is_none()) {
        Some(field) => Err(Error::Invalid(format!("the index has no field {field:?}"))),
        None => Ok(()),
    }
}

/// The totals of the shards read so far.
struct Tally {
    aggregates: Aggregates,
    /// By their encoded keys, which sort like the values.
    groups: BTreeMap<Vec<u8>, Group>,
    /// The estimated size of `groups` in a response.
    bytes: usize,
    budget: Budget,
    covered: Covered,
}

/// Bounds the rows and the time of a scan.
struct Budget {
    rows: u64,
    /// Rows of other shards take time, but do not count towards `rows_max`. Otherwise a split would make totals too broad.
    foreign_rows: u64,
    rows_max: u64,
    clock: Arc<dyn Clock>,
    until: BootInstant,
    caller: Caller,
}

impl Tally {
    /// Blocks.
    fn read_shards(mut self, plan: &Plan, sources: Vec<(Source, Viewer)>) -> Result<Self, Error> {
        let until = self.budget.until;
        let name = plan.is_live.then(|| Name::new(plan, &self.aggregates));
        for (source, viewer) in sources {
            self.budget.check_time()?;
            let total = name.as_ref().and_then(|name| source.reader.shard.reads.followed.get(name));
            let turn = total.as_deref().map(Total::turn);

            // A shard's totals are kept apart at first, because they are dropped if its lease ends during the scan.
            let read = |view: &View, scan: &Scan| {
                let states = States::new(&source.reader, view, until);
                let mut run = Run { plan, scan, aggregates: &self.aggregates, view, states, budget: &mut self.budget };
                match &name {
                    Some(name) => run.follow(name, turn),
                    None => run.scan(None)?.0.groups(),
                }
            };
            if let Some(groups) = self.covered.read(plan, &source, &viewer.view()?, until, read)? {
                self.add(groups)?;
            }
        }
        Ok(self)
    }

    fn add(&mut self, groups: Groups) -> Result<(), Error> {
        for (key, group) in groups {
            let group = match self.groups.entry(key) {
                Entry::Vacant(entry) => entry.insert(group),
                Entry::Occupied(entry) => {
                    let known = entry.into_mut();
                    self.bytes -= size(known);
                    known.merge(group);
                    known
                }
            };
            self.bytes += size(group);
            if self.bytes > BYTES_MAX {
                return Err(Error::TooManyBytes(BYTES_MAX));
            }
        }
        if self.groups.len() > GROUPS_MAX { Err(Error::TooManyGroups) } else { Ok(()) }
    }
}

fn size(group: &Group) -> usize {
    let values = [&group.key, &group.min, &group.max].into_iter().flatten().map(|value| 2 + value.as_bytes().len());
    GROUP_BYTES + group.sum.iter().map(Sum::encoded_bytes_max).sum::<usize>() + values.sum::<usize>()
}

impl Budget {
    #[inline]
    fn count_rows(&mut self, rows: usize) -> Result<(), Error> {
        self.rows += rows as u64;
        if self.rows > self.rows_max {
            return Err(Error::TooManyRows(self.rows_max));
        }
        if rows > 1 || self.rows.is_multiple_of(CLOCK_ROWS) { self.check_time() } else { Ok(()) }
    }

    fn count_foreign_row(&mut self) -> Result<(), Error> {
        self.foreign_rows += 1;
        if self.foreign_rows.is_multiple_of(CLOCK_ROWS) { self.check_time() } else { Ok(()) }
    }

    fn check_time(&self) -> Result<(), Error> {
        match self.clock.now() < self.until && !self.caller.has_left() {
            true => Ok(()),
            false if self.rows >= BROAD_ROWS_MIN => Err(Error::TooSlow(self.rows)),
            false => Err(Error::Late),
        }
    }
}

/// Finds the totals of one shard in one view. Blocks.
struct Run<'a> {
    plan: &'a Plan,
    scan: &'a Scan,
    aggregates: &'a Aggregates,
    view: &'a View,
    states: States<'a>,
    budget: &'a mut Budget,
}

impl Run<'_> {
    /// Answers a live total. `turn` is set if the shard follows it already.
    fn follow(&mut self, name: &Name, turn: Option<Turn<'_>>) -> Result<Groups, Error> {
        let reader = self.states.reader;
        let shard = &*reader.shard;
        let followed = &reader.shard.reads.followed;
        // The log says nothing about this ancestor, so a tally is kept only for views that have it.
        if !self.scan.has_ancestor(&mut Existing::new(self.view))? {
            return Ok(Groups::new());
        }

        let Some(mut turn) = turn.filter(|turn| turn.is_of(self.scan)) else {
            let (tally, rows) = self.scan(None)?;
            followed.begin(shard, name, self.scan, rows);
            return tally.groups();
        };
        if !turn.reaches(self.view, self.plan.view.is_some()) {
            return self.scan(None)?.0.groups();
        }

        let (tally, scanned) = match turn.catch_up((self.view, &mut self.states), self.scan)? {
            Some(tally) => (tally, None),
            None => self.scan(Some(turn.depth())).map(|(tally, rows)| (tally, Some(rows)))?,
        };
        let (groups, is_kept) = turn.keep(shard, self.view, tally, scanned)?;
        if !is_kept {
            followed.end(name);
        }
        Ok(groups)
    }

    /// Also returns the number of rows. `depth` is as for [`ShardTally::new`].
    fn scan(&mut self, depth: Option<usize>) -> Result<(ShardTally, u64), Error> {
        let Self { plan, scan, aggregates, view, states, budget } = self;
        let mut tally = ShardTally::new(plan, scan, aggregates, depth);
        let rows_before = budget.rows;

        for range in view.index_ranges(scan.hash) {
            let keys = (&*scan.filter.from, &*scan.filter.to);
            let mut failure = None;
            scan.visit((*view, &mut *states), range, keys, Direction::Ascending, |key, _, visited, rows| {
                let counted = match visited {
                    Visited::Match(row) => budget.count_rows(rows).and_then(|()| tally.add(row)),
                    Visited::Excluded => budget.count_rows(rows).map(|()| tally.exclude(key)),
                    Visited::Mismatch => budget.count_rows(rows),
                    Visited::Foreign => budget.count_foreign_row(),
                };
                match counted {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(error) => {
                        failure = Some(error);
                        ControlFlow::Break(())
                    }
                }
            })?;
            failure.map_or(Ok(()), Err)?;
        }
        Ok((tally, budget.rows - rows_before))
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::seam::Seams;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_scan_ends_with_its_request() {
        let (presence, clock, until) = (Presence::default(), Seams::simulated(1).clock, BootInstant(u64::MAX));
        let mut budget =
            Budget { rows: 0, foreign_rows: 0, rows_max: u64::MAX, clock, until, caller: presence.caller() };
        assert!((0..CLOCK_ROWS).all(|_| budget.count_rows(1).is_ok()));
        drop(presence);
        assert!((0..CLOCK_ROWS).any(|_| budget.count_rows(1).is_err()));
    }
}
