//! Tells the jobs that trim histories and forget entities which entities are due, so that they need not visit all. It is
//! only in memory, and no part of the replicated state. Pure.
//!
//! A job first *searches* the whole kind, and notes when each entity will be due. From then on, the state machine adds the
//! entities that change. A schedule has room for a share of the kind's entities, and keeps the earliest. The next search is
//! due with the first entity that it has dropped, so searches cost in proportion to the entities that were due.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use berth_node_entity::Retention;
use berth_node_storage::store::{EntityChange, Stretch};
use berth_shared::ids::Version;

/// A schedule has room for one in so many of the entities that the last search has seen, within the two limits.
const SHARE: usize = 16;
const ENTRIES_MIN: usize = 512;
const ENTRIES_MAX: usize = 64 * 1024;

/// The schedules of one replica, by kind. A kind has one for each job that has visited it.
#[derive(Debug, Default)]
pub(crate) struct Schedules(BTreeMap<&'static str, Vec<Schedule>>);

/// The job of a schedule, with all that its times depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// An entity's time is that from which it may lose events. The duration is `feed.keep` for a kind in the feed, or else 0.
    Trim(Retention, Duration),
    /// An entity's time is that of its tombstone.
    Forget,
}

#[derive(Debug)]
pub(crate) struct Schedule {
    rule: Rule,
    /// That of the shard's content. A split or a snapshot makes the schedule void.
    generation: u32,
    /// By id. Invariant: outside a search, an entity with a time before `unknown_from_micros` has an entry that is no later.
    entries: BTreeMap<String, Entry>,
    unknown_from_micros: u64,
    is_searching: bool,
    /// The entities that the last search has seen, and those of the one under way.
    searched: usize,
    searched_now: usize,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    time_micros: u64,
    version: Version,
}

impl Schedules {
    /// The kind's schedule for this job. It is a new one if the rule or the generation has changed.
    pub(crate) fn of(&mut self, kind: &'static str, rule: Rule, generation: u32) -> &mut Schedule {
        let all = self.0.entry(kind).or_default();
        let is_other_job = |other: &Schedule| (other.rule == Rule::Forget) != (rule == Rule::Forget);
        all.retain(|other| other.generation == generation && (other.rule == rule || is_other_job(other)));

        let place = all.iter().position(|schedule| schedule.rule == rule).unwrap_or_else(|| {
            all.push(Schedule::new(rule, generation));
            all.len() - 1
        });
        &mut all[place]
    }

    pub(crate) fn note_changes(&mut self, changes: &[EntityChange]) {
        for change in changes {
            let Some(event) = change.events.first() else { continue };
            for schedule in self.0.get_mut(change.key.kind()).into_iter().flatten() {
                let time_micros = schedule.rule.earliest_after(change, event.time_micros);
                schedule.note(change.key.id(), change.version, time_micros);
            }
        }
    }
}

impl Rule {
    /// The earliest time that a change can give an entity which had none.
    fn earliest_after(self, change: &EntityChange, time_micros: u64) -> Option<u64> {
        match self {
            Self::Trim(Retention::Last(count), _) => (change.version > count).then_some(0),
            Self::Trim(Retention::For(time), _) => {
                (change.version > 1).then(|| time_micros.saturating_add(time.as_micros() as u64))
            }
            Self::Trim(Retention::Forever, _) => None,
            Self::Forget => change.deleted.then_some(time_micros),
        }
    }
}

impl Schedule {
    fn new(rule: Rule, generation: u32) -> Self {
        Self {
            rule,
            generation,
            entries: BTreeMap::new(),
            unknown_from_micros: 0,
            is_searching: false,
            searched: 0,
            searched_now: 0,
        }
    }

    /// The next entities after the id `after` whose time is at most `until_micros`. A pass begins with an empty id.
    /// `None` means that this pass is a search: the job lists the page in the store, and calls [`Self::note_searched`].
    pub(crate) fn due(&mut self, after: &str, until_micros: u64, limit: usize) -> Option<Stretch> {
        if after.is_empty() && (self.is_searching || self.unknown_from_micros <= until_micros) {
            self.is_searching = true;
            self.searched_now = 0;
            self.unknown_from_micros = u64::MAX;
        }
        if self.is_searching {
            return None;
        }

        let later = self.entries.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let due = later.filter(|(_, entry)| entry.time_micros <= until_micros).take(limit);
        let entities: Vec<_> = due.map(|(id, entry)| (id.clone(), entry.version)).collect();
        let more_after = entities.last().filter(|_| entities.len() == limit).map(|(id, _)| id.clone());
        Some(Stretch { rows: entities.len(), entities, more_after })
    }

    /// Notes the time of an entity that a job has seen in this version; `None` if only a change can give it one.
    pub(crate) fn settle(&mut self, id: &str, version: Version, time_micros: Option<u64>) {
        if self.entries.get(id).is_some_and(|entry| entry.version <= version) {
            self.entries.remove(id);
        }
        self.note(id, version, time_micros);
    }

    /// Ends one page of a pass, whose entities are settled.
    pub(crate) fn note_searched(&mut self, entities: usize, is_last: bool) {
        if self.is_searching {
            self.searched_now += entities;
            self.searched = if is_last { self.searched_now } else { self.searched.max(self.searched_now) };
            self.is_searching = !is_last;
        }
    }

    fn note(&mut self, id: &str, version: Version, time_micros: Option<u64>) {
        let time_micros = time_micros.unwrap_or(u64::MAX);
        if let Some(entry) = self.entries.get_mut(id) {
            *entry = Entry { time_micros: entry.time_micros.min(time_micros), version: entry.version.max(version) };
        } else if time_micros < self.unknown_from_micros {
            self.entries.insert(id.to_owned(), Entry { time_micros, version });
            if self.entries.len() > (self.searched / SHARE).clamp(ENTRIES_MIN, ENTRIES_MAX) {
                self.drop_later_half();
            }
        }
    }

    fn drop_later_half(&mut self) {
        let mut times: Vec<u64> = self.entries.values().map(|entry| entry.time_micros).collect();
        let middle = *times.select_nth_unstable(self.entries.len() / 2).1;
        self.entries.retain(|_, entry| entry.time_micros < middle);
        self.unknown_from_micros = self.unknown_from_micros.min(middle);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes one pass at `now` over entities with these times, and takes away those that are due. Returns the visits.
    fn pass(schedule: &mut Schedule, times: &mut BTreeMap<String, Option<u64>>, now: u64) -> usize {
        let all = || times.keys().map(|id| (id.clone(), 1)).collect();
        let listed: Vec<_> = schedule.due("", now, usize::MAX).map_or_else(all, |page| page.entities);
        for (id, version) in &listed {
            let time = times.get_mut(id).unwrap();
            *time = time.filter(|time| *time > now);
            schedule.settle(id, *version, *time);
        }
        schedule.note_searched(listed.len(), true);
        listed.len()
    }

    #[test]
    fn visits_are_in_proportion_to_due_entities() {
        let mut times: BTreeMap<_, _> = (0..5000).map(|n| (n.to_string(), Some(1 + n * 7919 % 5000))).collect();
        let mut schedule = Schedule::new(Rule::Forget, 0);
        assert_eq!(pass(&mut schedule, &mut times, 0), 5000);

        let mut visits = 0;
        for now in (10..=1000).step_by(10) {
            visits += pass(&mut schedule, &mut times, now);
            assert!(times.values().flatten().all(|time| *time > now), "one is overdue at {now}");
            assert!(schedule.entries.len() <= ENTRIES_MIN);
        }
        assert!(visits < 1000 * 2 * SHARE, "{visits}");
    }

    #[test]
    fn a_change_during_a_visit_stays_due() {
        let mut schedule = Schedule::new(Rule::Forget, 0);
        assert!(schedule.due("", 9, 8).is_none());
        schedule.note("a", 2, Some(5));
        schedule.settle("a", 1, None);
        schedule.note_searched(1, true);
        assert_eq!(schedule.due("", 9, 8).unwrap().entities, [("a".to_owned(), 2)]);
    }

    #[test]
    fn unfinished_and_void_searches_are_repeated() {
        let mut schedules = Schedules::default();
        let mut searches = |kept, generation, is_last| {
            let schedule = schedules.of("a", Rule::Trim(Retention::Last(kept), Duration::ZERO), generation);
            let is_search = schedule.due("", 9, 8).is_none();
            schedule.note_searched(1, is_last);
            is_search
        };
        let passes = [(5, 0, false), (5, 0, true), (5, 0, true), (4, 0, true), (5, 0, true), (5, 1, true)];
        let found = passes.map(|(kept, generation, is_last)| searches(kept, generation, is_last));
        assert_eq!(found, [true, true, false, true, true, true]);
    }
}
