//! Adds the stored sums of one shard to a series. It blocks, and no sums may move meanwhile.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use berth_node_storage::store::{Store, Table};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::rollup::{Series, Slot};
use berth_shared::seam::{BootInstant, Seams};

use super::{Error, Plan, Visible};
use crate::Shard;
use crate::state::rollups::rows::{Cursor, EntitySums, damaged, read_sums};
use crate::state::rollups::walk::{Found, Walk};
use crate::state::rollups::{Unsaved, keys};

/// A late scan is too broad only if it has taken this long itself. Otherwise the read has lost its time before, as in a failover.
const BROAD_TIME_MIN: Duration = Duration::from_secs(1);

pub(super) struct Scan {
    pub(super) series: Series,
    /// The wanted slots. Each range has one length of period.
    pub(super) ranges: Vec<Range<Slot>>,
    /// Those of them whose groups are missing.
    pub(super) ungrouped: BTreeSet<Slot>,
    /// For a read of groups, the state versions whose sums the end user does not get.
    pub(super) hidden: BTreeSet<u32>,
    /// For a read of one entity, its sums that the series does not have yet.
    pub(super) unsaved: Unsaved,
    source: Source,
}

struct Source {
    plan: Arc<Plan>,
    store: Store,
    shard: ShardId,
    seams: Seams,
    began: BootInstant,
}

impl Scan {
    pub(super) fn new(plan: Arc<Plan>, shard: &Shard) -> Self {
        let seams = shard.seams().clone();
        let began = seams.clock.now();
        Self {
            series: plan.empty_series(),
            ranges: Vec::new(),
            ungrouped: BTreeSet::new(),
            hidden: BTreeSet::new(),
            unsaved: Unsaved::default(),
            source: Source { plan, store: shard.store().clone(), shard: shard.id(), seams, began },
        }
    }

    pub(super) fn finish(mut self, visible: Option<Visible>) -> Result<Series, Error> {
        // The wait for a thread does not count.
        self.source.began = self.source.seams.clock.now();
        match self.source.plan.entity.clone() {
            Some(entity) => self.add_entity(&entity, visible)?,
            None => self.add_groups()?,
        }
        self.series.check_size().map_err(Error::TooBroad)?;
        Ok(self.series)
    }

    fn add_entity(&mut self, entity: &EntityKey, mut visible: Option<Visible>) -> Result<(), Error> {
        let Self { series, ranges, unsaved, source, .. } = self;
        let id = source.plan.declared.id;
        let is_for_user = source.plan.user.is_some();
        let hidden_until = if is_for_user { source.hidden_until(entity, unsaved)? } else { 0 };
        let mut add = |series: &mut Series, group: &[u8], slot: Slot, own: &EntitySums| {
            let is_shown =
                own.first_version > hidden_until && visible.as_mut().is_none_or(|visible| visible.has_group(group));
            if is_shown {
                source.plan.selection.add(series, group, slot, &own.sums);
            } else if own.last_version > hidden_until {
                // This ignores the read's conditions, with which a user could otherwise guess a hidden key.
                series.complete_from_micros = series.complete_from_micros.max(own.written_micros);
            }
        };

        for range in ranges.iter() {
            let period = range.start.period;
            let walk = Walk::new(keys::entities_head(id, period), starts(range), vec![keys::name(entity)]);
            source.walk(walk, series, |series, found| {
                let slot = Slot { period, start: found.start };
                add(series, keys::group_in(&found.rest), slot, &EntitySums::read(&found.row)?);
                Some(())
            })?;
            for cell in unsaved.cells.iter().filter(|cell| range.contains(&cell.slot)) {
                add(series, &cell.group, cell.slot, &cell.own);
            }
        }
        Ok(())
    }

    fn add_groups(&mut self) -> Result<(), Error> {
        let Self { series, ranges, ungrouped, hidden, source, .. } = self;
        let id = source.plan.declared.id;
        let plan = &source.plan;
        let selection = &plan.selection;
        let needs_only_totals = selection.is_total() && hidden.is_empty();

        for range in ranges.iter() {
            let period = range.start.period;
            let head = if needs_only_totals { keys::totals_head(id, period) } else { keys::groups_head(id, period) };
            source.walk(Walk::new(head, starts(range), selection.prefixes()), series, |series, found| {
                let slot = Slot { period, start: found.start };
                if !ungrouped.contains(&slot) {
                    plan.add_group(series, hidden, &found.rest, slot, &read_sums(&found.row)?);
                }
                Some(())
            })?;
        }

        for slot in ungrouped.iter() {
            if source.is_late() {
                return Err(Error::Regrouping);
            }
            let walk = Walk::whole(keys::entities_head(id, slot.period), slot.start..slot.start + 1);
            let walked = source.walk(walk, series, |series, found| {
                let own = EntitySums::read(&found.row)?;
                plan.add_group(series, hidden, keys::group_in(&found.rest), *slot, &own.sums);
                Some(())
            });
            walked.map_err(|error| if source.is_late() { Error::Regrouping } else { error })?;
        }
        Ok(())
    }
}

impl Source {
    /// `add` returns `None` for a row that it cannot read.
    fn walk(
        &self,
        mut walk: Walk,
        series: &mut Series,
        mut add: impl FnMut(&mut Series, &Found) -> Option<()>,
    ) -> Result<(), Error> {
        while let Some(page) = walk.look(&self.store, self.shard)? {
            for found in &page {
                add(series, found).ok_or_else(|| damaged(&found.key))?;
            }
            series.check_size().map_err(Error::TooBroad)?;
            if !walk.has_ended() && self.is_late() {
                return Err(self.lateness());
            }
        }
        Ok(())
    }

    /// The last version that belongs to an earlier entity with this id.
    fn hidden_until(&self, entity: &EntityKey, unsaved: &Unsaved) -> Result<Version, Error> {
        let cursor = self.cursor(entity)?;
        let is_forgotten = cursor.version == 0 && unsaved.version == 0;
        Ok(if is_forgotten { Version::MAX } else { cursor.after(&unsaved.turns).ended })
    }

    fn cursor(&self, entity: &EntityKey) -> Result<Cursor, Error> {
        let key = keys::cursor(self.plan.declared.id, entity);
        let row = self.store.rows_at(self.shard, Table::Agenda, std::slice::from_ref(&key))?.pop().flatten();
        Ok(row.map_or(Some(Cursor::default()), |row| Cursor::read(&row)).ok_or_else(|| damaged(&key))?)
    }

    fn is_late(&self) -> bool {
        self.seams.clock.now() >= self.plan.until
    }

    fn lateness(&self) -> Error {
        if self.seams.clock.now().since(self.began) < BROAD_TIME_MIN {
            return Error::Late;
        }
        Error::TooBroad("the sums cannot be read within the deadline; ask for fewer or longer periods".to_owned())
    }
}

fn starts(slots: &Range<Slot>) -> Range<i64> {
    slots.start.start..slots.end.start
}
