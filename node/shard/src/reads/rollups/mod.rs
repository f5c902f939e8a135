//! Reads a roll-up at a shard's owner, by adding its unsaved sums to the stored ones. `state/rollups/README.md` has the rules.

mod stored;
mod visible;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::erased::Kind;
use berth_node_entity::rollups::{self, Declared, Selection};
use berth_node_storage::store;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::Term;
use berth_shared::key::EntityKey;
use berth_shared::part::PartId;
use berth_shared::protocol::message::{Consistency, ReadPosition};
use berth_shared::protocol::rollup::{Ask, Since};
use berth_shared::rollup::{Series, Skip, Slot, Sums, millis_of};
use berth_shared::seam::BootInstant;

use super::end_user::EndUser;
use super::reader::{self, Reader, Warrant};
use crate::Shard;
use crate::state::rollups::Obstacle;
use stored::Scan;
use visible::Visible;

/// Interval between looks at a counter that is not ready.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// A checked request.
#[derive(Debug)]
pub struct Plan {
    pub(super) kind: &'static str,
    pub(super) declared: Arc<Declared>,
    pub(super) selection: Selection,
    pub(super) entity: Option<EntityKey>,
    /// The starts of the wanted periods.
    starts: Range<i64>,
    /// For a script, whether the fields of the conditions were different, from each of these state versions on.
    changes: BTreeMap<u32, bool>,
    user: Option<EndUser>,
    /// The time at which the read gives up.
    until: BootInstant,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The gateway asks again, wherever the shard's owner is then.
    #[error("this node does not own the shard")]
    NotOwner,
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    TooBroad(String),
    #[error("roll-ups need cluster version {}; finish the update of all nodes and gateways", ClusterVersion::ROLLUPS)]
    Gated,
    #[error("the roll-up is still counting earlier events, or removing the sums of erased entities; try again later")]
    Counting,
    #[error("the groups of these periods are being added up again; ask for fewer periods, or try again later")]
    Regrouping,
    #[error("too little of the deadline was left to read the sums; try again, or allow more time")]
    Late,
    #[error(
        "the roll-up lacks the events of an entity whose history this node cannot read. Finish a rolling update, if one is \
         under way. Otherwise repair the kind, or erase the entity for good"
    )]
    Unreadable,
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl Plan {
    pub fn new(kind: &dyn Kind, ask: &Ask, user: Option<EndUser>, until: BootInstant) -> Result<Self, Error> {
        // A user is not told whether a hidden roll-up exists, or which fields it has.
        let declared = match (rollups::named(kind, &ask.name), &user) {
            (Ok(declared), Some(user)) if user.access.offers_rollup(&declared.definition) => declared.clone(),
            (_, Some(_)) => {
                return Err(Error::Forbidden(format!(
                    "the kind shows its users no roll-up {:?}; GET /v1/kinds lists those whose events and grouping fields \
                     are shown",
                    ask.name
                )));
            }
            (named, None) => named.map_err(Error::Invalid)?.clone(),
        };
        let selection = Selection::new(&declared, ask.period, &ask.conditions, &ask.group).map_err(Error::Invalid)?;
        let entity = ask.id.as_ref().map(|id| EntityKey::new(kind.name(), id)).transpose();
        let entity = entity.map_err(|error| Error::Invalid(error.to_string()))?;

        let first = match ask.since {
            Since::Time(millis) => declared.calendar.start(ask.period, millis),
            Since::Last(count) => declared.calendar.start_of_last(ask.period, count.min(Since::LAST_MAX), ask.before),
        };
        let filtered: Vec<&str> = selection.filtered_fields().collect();
        let changes = kind.script().map_or_default(|script| script.definition().changes_of(&filtered));
        Ok(Self { kind: kind.name(), declared, selection, entity, starts: first..ask.before, changes, user, until })
    }

    pub fn empty_series(&self) -> Series {
        Series::new(self.selection.columns.clone())
    }

    /// Reads one part. It includes every write that was acknowledged before the call.
    pub async fn read(self: Arc<Self>, reader: &Reader, part: PartId) -> Result<(Series, ReadPosition), Error> {
        let shard = &*reader.shard;
        if !shard.allows(ClusterVersion::ROLLUPS) {
            return Err(Error::Gated);
        }
        let Ok(warrant @ Warrant::Lease(term)) = reader.warrant(Consistency::Linearizable, Duration::ZERO).await else {
            return Err(Error::NotOwner);
        };

        // Before, so that a stranger learns nothing from errors, and after, so that a removed member sees nothing later.
        self.check_user(reader).await?;
        let read = self.add_up(reader, warrant, term).await;
        let seen = shard.seen();
        self.check_user(reader).await?;

        if reader.check(warrant).is_err() || shard.part().id() != part {
            return Err(Error::NotOwner);
        }
        Ok((read?, seen))
    }

    async fn check_user(&self, reader: &Reader) -> Result<(), Error> {
        let Some(user) = &self.user else { return Ok(()) };
        user.clone().check_rollup(reader, self).await.map_err(refusal)?.map_err(Error::Forbidden)
    }

    async fn add_up(self: &Arc<Self>, reader: &Reader, warrant: Warrant, term: Term) -> Result<Series, Error> {
        let shard = &*reader.shard;
        let asked_micros = shard.time_micros();
        let visible = Box::pin(Visible::of(self, reader)).await.map_err(refusal)?;
        loop {
            let moving = shard.state.rollups.moving.read().await;
            match self.unsaved(shard, term, asked_micros, visible.as_ref()) {
                Ok(scan) => return shard.scan(move || scan.finish(visible)).await,
                Err(Obstacle::Unreadable) => return Err(Error::Unreadable),
                Err(Obstacle::Counting) => drop(moving),
            }

            if reader.check_warrant(warrant).is_err() || shard.seams().clock.now() + LOOK_INTERVAL >= self.until {
                return Err(Error::Counting);
            }
            shard.seams().spawner.sleep(LOOK_INTERVAL).await;
        }
    }

    /// Begins the series with the unsaved sums, if they have all events up to `asked_micros` that the store lacks.
    fn unsaved(
        self: &Arc<Self>,
        shard: &Shard,
        term: Term,
        asked_micros: u64,
        visible: Option<&Visible>,
    ) -> Result<Scan, Obstacle> {
        let period = self.selection.columns.period;
        let now_millis = millis_of(shard.seams().clock.wall_micros());
        let mut scan = Scan::new(self.clone(), shard);

        let machine = &mut *shard.machine();
        let stored = &machine.agenda.rollups;
        if machine.rollups.session_in(term).is_none() || stored.has_erasure_until(self.kind, asked_micros) {
            return Err(Obstacle::Counting);
        }
        let mark = stored.of(self.kind).find(|mark| mark.id == self.declared.id).ok_or(Obstacle::Counting)?;
        let counter = machine.rollups.counter(self.declared.id).ok_or(Obstacle::Counting)?;
        if let Some(obstacle) = counter.obstacle(self.entity.as_ref(), asked_micros) {
            return Err(obstacle);
        }
        // The job has yet to follow a deployment.
        if counter.declared.definition.keep.get(&period) < self.declared.definition.keep.get(&period) {
            return Err(Obstacle::Counting);
        }

        // The gateway learns from this that the range has lost periods.
        let kept_from = self.declared.kept_from(period, now_millis);
        if self.starts.start < kept_from {
            scan.series.kept_from = kept_from;
        }
        let first = self.starts.start.max(kept_from).min(self.starts.end);
        scan.series.complete_from_micros =
            mark.complete_from(&self.declared.calendar, period, first).max(counter.complete_from_micros);
        let periods =
            Slot { period: Some(period), start: first }..Slot { period: Some(period), start: self.starts.end };
        scan.ranges = vec![periods, Skip::TooOld.slot()..Slot { period: None, start: i64::MAX }];

        match &self.entity {
            Some(entity) => scan.unsaved = counter.unsaved(entity).cloned().unwrap_or_default(),
            None => {
                for (version, written_micros) in mark.state_versions.0.iter().chain(&counter.state_versions.0) {
                    if visible.is_some_and(|visible| !visible.has_version(*version)) {
                        scan.hidden.insert(*version);
                    }
                    if scan.hidden.contains(version) || self.filters_by_changed_field(*version) {
                        scan.series.complete_from_micros = scan.series.complete_from_micros.max(*written_micros);
                    }
                }
                for range in &scan.ranges {
                    scan.ungrouped.extend(counter.ungrouped.range(range.clone()));
                    for ((slot, group), sums) in counter.groups_in(range.clone()) {
                        self.add_group(&mut scan.series, &scan.hidden, group, *slot, sums);
                    }
                }
            }
        }
        Ok(scan)
    }

    /// True if the conditions may miss groups of this state version, as after a renaming.
    fn filters_by_changed_field(&self, version: u32) -> bool {
        self.changes.range(..=version).next_back().is_some_and(|(_, has_changed)| *has_changed)
    }

    /// Adds the sums of a group, if the read wants it and its state version is not hidden.
    fn add_group(&self, series: &mut Series, hidden: &BTreeSet<u32>, group: &[u8], slot: Slot, sums: &Sums) {
        if hidden.is_empty() || self.declared.split(group).1.is_none_or(|version| !hidden.contains(&version)) {
            self.selection.add(series, group, slot, sums);
        }
    }
}

/// The answer to an end user if the states on which the rules are judged cannot be read.
fn refusal(error: reader::Error) -> Error {
    match error {
        reader::Error::Store(error) => error.into(),
        reader::Error::NotFound | reader::Error::Deleted => {
            Error::Forbidden("the entity does not exist, or this caller may not read it".to_owned())
        }
        _ => Error::NotOwner,
    }
}
