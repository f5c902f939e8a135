//! Computes counts, sums and extremes by scanning an index, one shard after the other. No row is copied, and only sums decode values.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;
use std::sync::Arc;

use hashbrown::HashMap;

use berth_node_storage::store::Direction;
use berth_shared::protocol::query::row::Parts;
use berth_shared::protocol::query::{Aggregates, FIELDS_MAX, GROUPS_MAX, Group, Number, Sum, Totals, Value};
use berth_shared::seam::{BootInstant, Clock};

use super::scan::{self, Plan, Scan, Visited};
use super::{Covered, Error, Query, SHARDS_AT_ONCE, Source};
use crate::reads::in_view::States;
use crate::reads::presence::{Caller, Presence};
use crate::state::derived::{IndexRange, View, Viewer};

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
        for (source, viewer) in sources {
            self.budget.check_time()?;
            // A shard's totals are kept apart at first, because they are dropped if its lease ends during the scan.
            let read = |view: &View, scan: &Scan| {
                let mut shard = ShardTally::new(plan, scan, &self.aggregates);
                let mut states = States::new(&source.reader, view, until);
                for range in view.index_ranges(scan.hash) {
                    shard.read((view, &mut states), scan, range, &mut self.budget)?;
                }
                Ok(shard)
            };
            if let Some(shard) = self.covered.read(plan, &source, &viewer.view()?, until, read)? {
                self.add(shard)?;
            }
        }
        Ok(self)
    }

    fn add(&mut self, shard: ShardTally) -> Result<(), Error> {
        for running in shard.groups {
            let (key, group) = running.finish()?;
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

/// The totals of one shard.
struct ShardTally {
    /// The places of the aggregates' fields in a stored row.
    group: Vec<usize>,
    sum: Vec<usize>,
    min: Vec<usize>,
    max: Vec<usize>,
    groups: Vec<Running>,
    /// The place of each key in `groups`.
    by_key: HashMap<Vec<u8>, usize>,
    /// The place of the previous row's group. Rows are often sorted by group, or there is only one.
    last: usize,
    /// A buffer for the key of a row's group.
    key: Vec<u8>,
}

/// A group during a scan. Its values are encoded, and an extreme is empty until there is one.
struct Running {
    key: Vec<u8>,
    count: u64,
    sum: Vec<Sum>,
    min: Vec<Vec<u8>>,
    max: Vec<Vec<u8>>,
}

impl ShardTally {
    fn new(plan: &Plan, scan: &Scan, aggregates: &Aggregates) -> Self {
        let place = |field: &String| Some(scan.places[plan.index.position(field)?]);
        let places = |fields: &[String]| fields.iter().filter_map(place).collect();
        Self {
            group: places(&aggregates.group),
            sum: places(&aggregates.sum),
            min: places(&aggregates.min),
            max: places(&aggregates.max),
            groups: Vec::new(),
            by_key: HashMap::new(),
            last: 0,
            key: Vec::new(),
        }
    }

    fn read(
        &mut self,
        view: (&View, &mut States<'_>),
        scan: &Scan,
        range: IndexRange,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let (null, mut failure) = (Value::null(), None);
        scan.visit(view, range, (&scan.filter.from, &scan.filter.to), Direction::Ascending, |_, _, visited, rows| {
            let counted = match visited {
                Visited::Match(row) => budget.count_rows(rows).and_then(|()| self.add(row, null.as_bytes())),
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
        failure.map_or(Ok(()), Err)
    }

    fn add(&mut self, row: &Parts<'_>, null: &[u8]) -> Result<(), Error> {
        self.key.clear();
        self.group.iter().for_each(|place| self.key.extend_from_slice(row.fields[*place]));
        if self.groups.get(self.last).is_none_or(|last| last.key != self.key) {
            self.last = self.find_group()?;
        }
        let group = &mut self.groups[self.last];
        group.count += 1;
        for (sum, place) in group.sum.iter_mut().zip(&self.sum) {
            if let Some(number) = Number::decode(row.fields[*place]) {
                sum.add(number);
            }
        }
        for (min, value) in group.min.iter_mut().zip(self.min.iter().map(|place| row.fields[*place])) {
            if (min.is_empty() || value < min.as_slice()) && value != null {
                value.clone_into(min);
            }
        }
        for (max, value) in group.max.iter_mut().zip(self.max.iter().map(|place| row.fields[*place])) {
            if value > max.as_slice() {
                value.clone_into(max);
            }
        }
        Ok(())
    }

    /// Returns the place of the group with the buffered key, and adds the group if it is new.
    fn find_group(&mut self) -> Result<usize, Error> {
        if let Some(place) = self.by_key.get(&self.key) {
            return Ok(*place);
        }
        if self.groups.len() == GROUPS_MAX {
            return Err(Error::TooManyGroups);
        }
        self.by_key.insert(self.key.clone(), self.groups.len());
        self.groups.push(Running {
            key: self.key.clone(),
            count: 0,
            sum: vec![Sum::default(); self.sum.len()],
            min: vec![Vec::new(); self.min.len()],
            max: vec![Vec::new(); self.max.len()],
        });
        Ok(self.groups.len() - 1)
    }
}

impl Running {
    /// Returns the encoded key, and the group.
    fn finish(self) -> Result<(Vec<u8>, Group), Error> {
        let decode = |bytes: &[u8]| match bytes {
            [] => Ok(Value::null()),
            bytes => Value::from_bytes(bytes).ok_or_else(|| scan::damaged(bytes)),
        };
        let all = |values: &[Vec<u8>]| values.iter().map(|bytes| decode(bytes)).collect::<Result<Vec<_>, _>>();
        let (mut key, mut rest) = (Vec::new(), self.key.as_slice());
        while let Some((value, after)) = Value::split(rest) {
            key.push(decode(value)?);
            rest = after;
        }
        let group = Group { key, count: self.count, sum: self.sum, min: all(&self.min)?, max: all(&self.max)? };
        Ok((self.key, group))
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
