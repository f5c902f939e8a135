//! The roll-ups that a shard has rows of, and the erasures that those rows still await. The log decides both, so every replica
//! knows them whatever its program declares. Pure.
//!
//! The row of a kind's marks is their JSON, whose members never change their meaning. That of an erasure is its time (8).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use berth_node_entity::rollups::{Calendar, Declared};
use berth_node_storage::record::{AgendaChange, RowSort};
use berth_shared::key::{EntityKey, is_ancestor_kind};
use berth_shared::part::Part;
use berth_shared::rollup::{Period, millis_before};

use super::keys;
use crate::state::agenda::entity_of;

/// Rows that no owner has declared for this long are dropped, be it a whole roll-up or the periods beyond a shorter `keep`.
/// Until then, a rollback finds them.
const UNUSED_MILLIS_MAX: u64 = 24 * 3_600_000;

/// The part of the agenda's index that concerns roll-ups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    /// By kind.
    pub(crate) marks: BTreeMap<String, Marks>,
    /// The entities whose sums are still to be removed, each with the time of its erasure. Bounded by the erasures during two
    /// passes of the job.
    pub(crate) erased: BTreeMap<EntityKey, u64>,
}

/// The roll-ups of one kind, by their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks(pub(crate) Vec<Mark>);

/// One roll-up that may have rows in the shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Mark {
    pub(crate) id: u64,
    /// The times by which events are counted and periods expire. None is shorter than the declared one.
    pub(crate) keep: BTreeMap<Period, u64>,
    shortenings: BTreeMap<Period, Shortening>,
    gaps: BTreeMap<Period, Gap>,
    /// Events that were written until this time may be missing in any period.
    pub(crate) complete_from_micros: u64,
    #[serde(skip_serializing_if = "StateVersions::is_empty")]
    pub(crate) state_versions: StateVersions,
    /// The time since which owners have not declared it.
    pub(crate) unused_since: Option<i64>,
    /// True once its rows are being removed. A new declaration then waits, and starts afresh.
    pub(crate) is_dropped: bool,
}

/// The state versions of a script that have written the counted events, each with the time of its last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateVersions(pub(crate) BTreeMap<u32, u64>);

/// A shorter `keep` that is declared, and not in effect yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Shortening {
    keep: u64,
    since: i64,
}

/// The periods that had expired when their `keep` was raised. They have only the events that were written since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Gap {
    /// They end before this time.
    before: i64,
    until_micros: u64,
}

impl Stored {
    pub(crate) fn apply(&mut self, sort: RowSort, AgendaChange { key, row }: &AgendaChange) {
        match (sort, row) {
            (RowSort::RollupMarks, Some(row)) => self.marks.extend(Marks::read(key, row)),
            (RowSort::RollupMarks, None) => self.marks.retain(|kind, _| sort.kind_in(key) != Some(kind.as_str())),
            (_, Some(row)) => {
                let time_micros = row.first_chunk().map_or(0, |time| u64::from_le_bytes(*time));
                self.erased.extend(entity_of(key).map(|entity| (entity, time_micros)));
            }
            (_, None) => {
                if let Some(entity) = entity_of(key) {
                    self.erased.remove(&entity);
                }
            }
        }
    }

    pub(crate) fn of_half(&self, half: Part) -> Self {
        let mut stored = self.clone();
        stored.erased.retain(|entity, _| half.holds(entity));
        stored
    }

    pub(crate) fn of(&self, kind: &str) -> impl Iterator<Item = &Mark> + use<'_> {
        self.marks.get(kind).into_iter().flat_map(|marks| &marks.0)
    }

    /// The row that has the sums of an erased entity removed. `None` if it can have none, or has that row already.
    pub(crate) fn erasure(&self, entity: &EntityKey, time_micros: u64) -> Option<AgendaChange> {
        let may_have_sums = self.marks.keys().any(|kind| erased_names(entity, kind).is_some());
        let row = Some(Bytes::copy_from_slice(&time_micros.to_le_bytes()));
        (may_have_sums && !self.erased.contains_key(entity)).then(|| AgendaChange { key: keys::erasure(entity), row })
    }

    /// True if the sums of this entity are about to be removed.
    pub(crate) fn is_erasing(&self, entity: &EntityKey) -> bool {
        !self.erased.is_empty() && entity.lineage().any(|key| self.erased.contains_key(&key))
    }

    /// True if an erasure up to this time may have left sums of the kind.
    pub(crate) fn has_erasure_until(&self, kind: &str, time_micros: u64) -> bool {
        let concerns = |entity: &EntityKey| entity.kind() == kind || is_ancestor_kind(entity.kind(), kind);
        self.erased.iter().any(|(entity, micros)| *micros <= time_micros && concerns(entity))
    }

    /// The beginnings of the names of a kind's entities that these erasures cover, ascending. None begins with another.
    pub(crate) fn names_covered_by(erased: &[EntityKey], kind: &str) -> Vec<Vec<u8>> {
        let mut names: Vec<_> = erased.iter().filter_map(|entity| erased_names(entity, kind)).collect();
        names.sort_unstable();
        names.dedup_by(|later, earlier| later.starts_with(earlier));
        names
    }
}

impl Marks {
    /// The kind and the marks in a row.
    pub fn read(key: &[u8], row: &[u8]) -> Option<(String, Self)> {
        Some((RowSort::RollupMarks.kind_in(key)?.to_owned(), serde_json::from_slice(row).ok()?))
    }

    /// Without a mark, the row is removed.
    pub fn row(&self, kind: &str) -> AgendaChange {
        // Numbers and names always encode.
        let row = (!self.0.is_empty()).then(|| serde_json::to_vec(self).unwrap_or_default().into());
        AgendaChange { key: RowSort::RollupMarks.key_of_kind(kind).into(), row }
    }

    /// Adds the marks of another shard, for a restore that mixes the entities of both. What either lacks is then missing.
    pub fn merge(&mut self, other: Self) {
        for added in other.0 {
            let own = self.entry(added.id);
            own.complete_from_micros = own.complete_from_micros.max(added.complete_from_micros);
            own.state_versions.merge(&added.state_versions);
            own.is_dropped |= added.is_dropped;
            for (period, keep) in added.keep {
                own.keep.entry(period).and_modify(|own| *own = keep.min(*own)).or_insert(keep);
            }
            added.gaps.into_iter().for_each(|(period, gap)| own.note_gap(period, gap));
        }
    }

    /// The marks under an owner with these declarations. The kind has forgotten entities that were deleted until `forgotten_micros`.
    pub(crate) fn declaring(&self, declarations: &[Arc<Declared>], forgotten_micros: u64, now_millis: i64) -> Self {
        let mut marks = self.clone();
        for mark in &mut marks.0 {
            let is_declared = declarations.iter().any(|declared| declared.id == mark.id);
            mark.unused_since = if is_declared { None } else { mark.unused_since.or(Some(now_millis)) };
            mark.is_dropped |= mark.unused_since.is_some_and(|since| is_past_grace(since, now_millis));
        }

        for declared in declarations {
            let mark = marks.entry(declared.id);
            if mark.keep.is_empty() {
                mark.complete_from_micros = forgotten_micros;
            }
            for (period, keep) in &declared.definition.keep {
                mark.follow_keep(*period, *keep, now_millis);
            }
        }
        marks
    }

    /// The mark with this id, which is added if it is missing.
    pub(crate) fn entry(&mut self, id: u64) -> &mut Mark {
        let place = self.0.binary_search_by_key(&id, |mark| mark.id).unwrap_or_else(|place| {
            self.0.insert(place, Mark { id, ..Mark::default() });
            place
        });
        &mut self.0[place]
    }
}

impl Mark {
    /// The declaration with the `keep` that is in effect.
    pub(crate) fn in_effect(&self, declared: &Arc<Declared>) -> Arc<Declared> {
        let mut declared = declared.clone();
        if declared.definition.keep != self.keep {
            Arc::make_mut(&mut declared).definition.keep.clone_from(&self.keep);
        }
        declared
    }

    /// The periods from the start `first` on have all events that were written after this time. It is 0 if they lack none.
    pub(crate) fn complete_from(&self, calendar: &Calendar, period: Period, first: i64) -> u64 {
        let gap = self.gaps.get(&period).filter(|gap| first < calendar.start(period, gap.before));
        self.complete_from_micros.max(gap.map_or(0, |gap| gap.until_micros))
    }

    /// The lengths of its periods, and `None` for its skipped events.
    pub(crate) fn periods(&self) -> impl Iterator<Item = Option<Period>> {
        std::iter::once(None).chain(self.keep.keys().copied().map(Some))
    }

    /// A longer time takes effect at once, and a shorter one once it has been declared for a day.
    fn follow_keep(&mut self, period: Period, keep: u64, now_millis: i64) {
        let earlier = self.keep.get(&period).copied().unwrap_or(keep);
        let known = self.shortenings.remove(&period).filter(|known| known.keep == keep);
        let shortening = known.unwrap_or(Shortening { keep, since: now_millis });
        if keep < earlier && !is_past_grace(shortening.since, now_millis) {
            self.shortenings.insert(period, shortening);
            return;
        }

        self.keep.insert(period, keep);
        if keep > earlier {
            let until_micros = (now_millis + 1).cast_unsigned() * 1000;
            self.note_gap(period, Gap { before: millis_before(now_millis, earlier), until_micros });
        }
    }

    fn note_gap(&mut self, period: Period, gap: Gap) {
        let known = self.gaps.entry(period).or_insert(gap);
        known.before = known.before.max(gap.before);
        known.until_micros = known.until_micros.max(gap.until_micros);
    }
}

impl StateVersions {
    pub(crate) fn note(&mut self, version: u32, written_micros: u64) {
        let last = self.0.entry(version).or_default();
        *last = written_micros.max(*last);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(version, written_micros)| self.note(*version, *written_micros));
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn is_past_grace(since_millis: i64, now_millis: i64) -> bool {
    since_millis <= millis_before(now_millis, UNUSED_MILLIS_MAX)
}

/// The beginning of the names of a kind's entities that an erasure covers. A forgotten descendant gets no erasure of its own.
fn erased_names(erased: &EntityKey, kind: &str) -> Option<Vec<u8>> {
    if erased.kind() == kind {
        return Some(keys::name(erased));
    }
    // The ids that begin with a root's id which has a slash belong to another family.
    let has_descendants = is_ancestor_kind(erased.kind(), kind) && (erased.has_parent() || !erased.id().contains('/'));
    has_descendants.then(|| format!("{kind}/{}/", erased.id()).into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_marks_keep_their_meaning() {
        let row = br#"[{"id":7,"keep":{"hour":5},"shortenings":{"hour":{"keep":1,"since":6}},"gaps":{"hour":{"before":-2,"untilMicros":8}},"completeFromMicros":3,"stateVersions":{"1":9},"unusedSince":4,"isDropped":false}]"#;
        let (kind, marks) = Marks::read(b"\x01rollups/meter", row).unwrap();
        assert_eq!(marks.row(&kind).row.unwrap(), row[..]);

        let day = UNUSED_MILLIS_MAX.cast_signed();
        assert_eq!(marks.declaring(&[], 0, day + 3), marks);
        assert!(marks.declaring(&[], 0, day + 4).0[0].is_dropped);
    }

    #[test]
    fn a_shorter_keep_waits_a_day() {
        let day = UNUSED_MILLIS_MAX.cast_signed();
        let mut mark = Mark::default();
        for (declared, now_millis, in_effect) in [
            (90, 0, 90),
            (50, day, 90),
            (90, day + 1, 90),
            (50, 2 * day, 90),
            (20, 3 * day - 1, 90),
            (20, 4 * day - 2, 90),
            (20, 4 * day - 1, 20),
        ] {
            mark.follow_keep(Period::Hour, declared, now_millis);
            assert_eq!(mark.keep[&Period::Hour], in_effect, "at {now_millis}");
        }
        assert!(mark.gaps.is_empty() && mark.shortenings.is_empty());

        mark.follow_keep(Period::Hour, 90, 5 * day);
        assert_eq!(mark.gaps[&Period::Hour].before, 5 * day - 20);
    }

    #[test]
    fn erasures_cover_only_their_own_family() {
        let erased = [("org", "a"), ("org.meter", "a/1"), ("org.meter", "b/1"), ("org", "b/2"), ("cart", "c")];
        let erased = erased.map(|(kind, id)| EntityKey::new(kind, id).unwrap());
        assert_eq!(Stored::names_covered_by(&erased, "org.meter"), [&b"org.meter/a/"[..], b"org.meter/b/1\0"]);
    }
}
