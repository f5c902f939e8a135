//! A reader of the feed gets each entity's events once and in order, and ends with all of them. Only retention, erasure and
//! `view=states` may skip versions, and they say so. `caughtUp` covers all that was acknowledged before the request. A reader that
//! holds events which a recovery has lost is told so, and no other reader is. It then drops what it has from after
//! the time that it was told, and must get all of that again if it has survived.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::history::derived::{Change, Item, Page, Reading};
use crate::history::{History, Outcome, TOMBSTONE, Violation};
use crate::model;
use crate::plan::derived::Reader;
use crate::ticket::{GAUGE, LOST_NUMBERS, TICKET};

pub(crate) const RESUMED: &str = "a reader that resumes ends equal to the cluster";
pub(crate) const IN_ORDER: &str = "a feed has each event once";
const CAUGHT_UP: &str = "a caught-up reader has everything";
pub(crate) const LOSS_IS_TOLD: &str = "a reader learns of lost events";
const ERASED: &str = "an erasure reaches every reader";
const SUMMARY: &str = "berth-summary";

/// The versions of each entity, by key.
type Changes = BTreeMap<String, Vec<Change>>;

pub(super) fn check(history: &History) -> Vec<Violation> {
    let readings = &history.derived.readings;
    if readings.is_empty() {
        return Vec::new();
    }
    let mut changes = history.derived.changes.clone();
    changes.extend(logged(history));
    // The first violation only, because it puts all later pages of its reader in doubt.
    let first = |reading: &Reading| {
        let Violation { promise, what } =
            Follower::new(reading, &changes, history.derived.has_doubtful_entries).follow().err()?;
        Some(Violation::new(promise, format!("{what}; {:?}", reading.reader)))
    };
    readings.iter().filter_map(first).collect()
}

/// The versions of the entities that all clients share, from their event logs.
fn logged(history: &History) -> Changes {
    let mut all = Changes::new();
    for (entity, log) in &history.logs {
        // Other checks report a log that makes no sense.
        let Ok(states) = model::states(entity.kind, log) else { continue };
        let change = |(event, state): (&crate::history::Event, &model::State)| Change {
            name: event.name.clone(),
            data: event.data.clone(),
            state: state.json(),
            writer: None,
            invoked: 0,
            acknowledged: history.derived.finished,
        };
        all.insert(entity.to_string(), log.iter().zip(&states[1..]).map(change).collect());
    }
    for operation in &history.operations {
        if let Outcome::Applied { version: version @ 1.., .. } = operation.outcome
            && let Some(changes) = all.get_mut(&operation.entity.to_string())
            && let Some(change) = changes.get_mut(version as usize - 1)
        {
            change.acknowledged = change.acknowledged.min(operation.completed);
        }
    }
    all
}

/// The newest version that was acknowledged before `time`.
pub(super) fn acknowledged_before(changes: &[Change], time: u64) -> u64 {
    changes.iter().rposition(|change| change.acknowledged < time).map_or(0, |place| place as u64 + 1)
}

/// The newest version that may exist at `time`.
pub(super) fn possible_at(changes: &[Change], time: u64) -> u64 {
    changes.iter().take_while(|change| change.invoked <= time).count() as u64
}

/// Replays the pages of one reader.
struct Follower<'a> {
    reading: &'a Reading,
    changes: &'a Changes,
    has_doubtful_entries: bool,
    /// The partition in which each entity first appears.
    partitions: BTreeMap<&'a str, usize>,
    /// The events that the reader holds of each entity, without lost ones.
    held: BTreeMap<&'a str, Vec<&'a Item>>,
    /// Entities of which the reader holds lost events, with the time of the first.
    misled: BTreeMap<&'a str, u64>,
}

impl<'a> Follower<'a> {
    fn new(reading: &'a Reading, changes: &'a Changes, has_doubtful_entries: bool) -> Self {
        let mut partitions = BTreeMap::new();
        for page in reading.pages.iter().rev() {
            partitions.extend(page.items.iter().map(|item| (item.key.as_str(), page.partition)));
        }
        Self { reading, changes, has_doubtful_entries, partitions, held: BTreeMap::new(), misled: BTreeMap::new() }
    }

    fn follow(mut self) -> Result<(), Violation> {
        for page in &self.reading.pages {
            self.take(page).map_err(|Violation { promise, what }| {
                let Page { partition, invoked, completed, .. } = page;
                Violation::new(promise, format!("{what}, in partition {partition} at {invoked}..{completed}"))
            })?;
        }
        for partition in 0..self.reading.reader.partitions {
            let last = self.reading.pages.iter().rfind(|page| page.partition == partition);
            if !last.is_some_and(|page| page.is_caught_up) {
                return Err(Violation::new(CAUGHT_UP, format!("partition {partition} never catches up")));
            }
        }
        Ok(())
    }

    fn take(&mut self, page: &'a Page) -> Result<(), Violation> {
        if let Some(survived) = page.changed_after {
            // A cursor can have passed lost time without a lost event, but only one that was read during that time.
            if !self.has_doubtful_entries && !self.reading.pages.iter().any(|page| page.precedes_loss) {
                return Err(Violation::new(LOSS_IS_TOLD, "history-changed, although the cursor has passed no loss"));
            }
            let is_elsewhere = |key: &str| self.partitions[key] != page.partition;
            self.misled.retain(|key, time| is_elsewhere(key) || *time <= survived);
            for (key, items) in &mut self.held {
                items.retain(|item| is_elsewhere(key) || item.time <= survived);
            }
        }
        for item in &page.items {
            if self.partitions[item.key.as_str()] != page.partition || !selects(self.reading.reader, &item.key) {
                return Err(Violation::new(IN_ORDER, format!("{} does not belong here", item.key)));
            }
            if page.precedes_loss && item.data["number"].as_u64() >= Some(LOST_NUMBERS) {
                self.misled.entry(&item.key).or_insert(item.time);
                continue;
            }
            if self.misled.contains_key(item.key.as_str()) {
                return Err(Violation::new(LOSS_IS_TOLD, format!("{} follows lost events", describe(item))));
            }
            self.check_item(item, page)?;
            self.held.entry(&item.key).or_default().push(item);
        }
        if page.is_caught_up && !page.precedes_loss {
            self.check_coverage(page)?;
        }
        Ok(())
    }

    /// The versions after which the reader may stand. There are several if it began with `from=now` and has had nothing since.
    fn position(&self, key: &str, partition: usize) -> RangeInclusive<u64> {
        let first = self.reading.pages.iter().find(|page| page.partition == partition);
        let last = self.held.get(key).and_then(|items| items.last());
        match (last, first.filter(|_| self.reading.reader.skips_past), self.changes.get(key)) {
            (Some(last), ..) => last.version..=last.version,
            (None, None, _) => 0..=0,
            (None, Some(_), None) => 0..=u64::MAX,
            (None, Some(first), Some(changes)) => {
                acknowledged_before(changes, first.invoked)..=possible_at(changes, first.completed)
            }
        }
    }

    fn check_item(&self, item: &Item, page: &Page) -> Result<(), Violation> {
        let position = self.position(&item.key, page.partition);
        let wrong = |promise, what: &str| {
            Err(Violation::new(promise, format!("{} {what}, after version {position:?}", describe(item))))
        };
        let (is_gauge, reads_states) = (kind(&item.key) == GAUGE, self.reading.reader.reads_states);
        let is_erasure = item.name == TOMBSTONE && item.data["erased"] == true;
        let is_trimmed = item.name == SUMMARY || (item.name == TOMBSTONE && item.data["earlierEventsRemoved"] == true);
        if item.version <= *position.start() {
            return wrong(IN_ORDER, "is a repetition");
        }
        if reads_states && ![SUMMARY, TOMBSTONE].contains(&item.name.as_str()) {
            return wrong(IN_ORDER, "is no state");
        }
        if !reads_states && is_trimmed && !is_gauge {
            return wrong(IN_ORDER, "replaces events of a kind without retention");
        }
        if item.version - 1 > *position.end() && !(reads_states || is_erasure || is_trimmed) {
            return wrong(IN_ORDER, "leaves a gap");
        }
        // The histories of transfers, relays and reminders are not recorded.
        let Some(changes) = self.changes.get(&item.key) else {
            return if is_gauge || kind(&item.key) == TICKET { wrong(IN_ORDER, "was never written") } else { Ok(()) };
        };
        let change = changes.get(item.version as usize - 1).filter(|change| change.invoked <= page.completed);
        if !change.is_some_and(|change| shows(item, change)) {
            return wrong(IN_ORDER, &format!("is not what was written, {:.300}", format!("{change:?}")));
        }
        let erasures = || (1..).zip(changes).filter(|(_, change)| change.is_erasure());
        if erasures().any(|(version, erasure)| version > item.version && erasure.acknowledged < page.invoked) {
            return wrong(ERASED, "had been erased");
        }
        if !is_erasure && erasures().any(|(version, _)| *position.end() < version && version < item.version) {
            return wrong(ERASED, "skips an erasure");
        }
        Ok(())
    }

    fn check_coverage(&self, page: &Page) -> Result<(), Violation> {
        let is_here = |key: &str| self.partitions.get(key).is_none_or(|partition| *partition == page.partition);
        if let Some(key) = self.misled.keys().find(|key| is_here(key)) {
            return Err(Violation::new(LOSS_IS_TOLD, format!("the reader is caught up with lost events of {key}")));
        }
        for (key, changes) in self.changes.iter().filter(|(key, _)| selects(self.reading.reader, key) && is_here(key)) {
            // The partition of an entity that never appears is unknown, so it is enough that one partition may have skipped it.
            let partitions =
                self.partitions.get(key.as_str()).map_or(0..self.reading.reader.partitions, |at| *at..at + 1);
            let has = partitions.map(|partition| *self.position(key, partition).end()).max().unwrap_or_default();
            let due = acknowledged_before(changes, page.invoked);
            if has < due {
                return Err(Violation::new(CAUGHT_UP, format!("{key} is at version {due}, and the reader at {has}")));
            }
        }
        Ok(())
    }
}

fn kind(key: &str) -> &str {
    key.split_once('/').map_or(key, |(kind, _)| kind)
}

fn selects(reader: Reader, key: &str) -> bool {
    let Some((kind, id)) = key.split_once('/') else { return false };
    let has_kind = if reader.kinds.is_empty() { !kind.starts_with("berth-") } else { reader.kinds.contains(&kind) };
    has_kind && id.starts_with(reader.prefix)
}

/// True if the item is the event of the change, or stands for the history up to it.
fn shows(item: &Item, change: &Change) -> bool {
    match item.name.as_str() {
        SUMMARY => change.name != TOMBSTONE && item.data == change.state,
        TOMBSTONE if change.is_erasure() => item.data == change.data,
        TOMBSTONE => change.name == TOMBSTONE && item.data["erased"] != true,
        _ => (&item.name, &item.data) == (&change.name, &change.data),
    }
}

fn describe(item: &Item) -> String {
    format!("version {} of {} ({} {:.200})", item.version, item.key, item.name, item.data.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Version `v` is invoked at `10 v` and acknowledged at `10 v + 5`. Version 4 is an erasure.
    fn change(version: u64) -> Change {
        let (name, data, state) = match version {
            4 => (TOMBSTONE, json!({ "erased": true }), Value::Null),
            _ => ("assigned", json!({ "number": version }), json!({ "rank": version })),
        };
        Change { name: name.into(), data, state, writer: None, invoked: 10 * version, acknowledged: 10 * version + 5 }
    }

    fn event(version: u64) -> Item {
        let Change { name, data, .. } = change(version);
        Item { key: String::new(), version, time: version, name, data }
    }

    fn summary(version: u64) -> Item {
        Item { name: SUMMARY.into(), data: change(version).state, ..event(version) }
    }

    fn page(invoked: u64, items: impl IntoIterator<Item = Item>) -> Page {
        Page { invoked, completed: invoked + 1, items: items.into_iter().collect(), ..Page::default() }
    }

    /// The promise that these pages break, if a last one says that the reader is caught up at `end`.
    fn broken(kind: &str, reader: Reader, pages: impl IntoIterator<Item = Page>, end: u64) -> Option<&'static str> {
        let key = format!("{kind}/a");
        let mut pages: Vec<Page> = pages.into_iter().chain([Page { is_caught_up: true, ..page(end, []) }]).collect();
        pages.iter_mut().flat_map(|page| &mut page.items).for_each(|item| item.key.clone_from(&key));
        let mut history = History::default();
        history.derived.changes.insert(key, (1..=5).map(change).collect());
        history.derived.readings.push(Reading { pages, ..Reading::new(Reader { kinds: &[], ..reader }) });
        check(&history).first().map(|violation| violation.promise)
    }

    fn broken_by(kind: &str, items: impl IntoIterator<Item = Item>) -> Option<&'static str> {
        broken(kind, Reader::TICKETS, [page(36, items)], 38)
    }

    #[test]
    fn gaps_repetitions_and_other_events_are_noticed() {
        assert_eq!(broken_by(TICKET, [1, 2, 3].map(event)), None);
        assert_eq!(broken_by(TICKET, [1, 3].map(event)), Some(IN_ORDER));
        assert_eq!(broken_by(TICKET, [1, 2, 2, 3].map(event)), Some(IN_ORDER));
        assert_eq!(broken_by(TICKET, [event(1), event(2), Item { version: 3, ..event(2) }]), Some(IN_ORDER));
        assert_eq!(broken_by(TICKET, [1, 2].map(event)), Some(CAUGHT_UP));
    }

    #[test]
    fn only_retention_may_summarize_events() {
        assert_eq!(broken_by(GAUGE, [summary(2), event(3)]), None);
        assert_eq!(broken_by(TICKET, [summary(2), event(3)]), Some(IN_ORDER));
        assert_eq!(broken_by(GAUGE, [Item { version: 3, ..summary(2) }]), Some(IN_ORDER));
    }

    #[test]
    fn erasures_are_neither_skipped_nor_undone() {
        let states = Reader { reads_states: true, ..Reader::TICKETS };
        assert_eq!(broken(TICKET, states, [page(60, [event(4), summary(5)])], 70), None);
        assert_eq!(broken(TICKET, states, [page(60, [summary(5)])], 70), Some(ERASED));
        assert_eq!(broken(TICKET, Reader::TICKETS, [page(60, [1, 4, 5].map(event))], 70), Some(ERASED));
    }

    #[test]
    fn a_reader_from_now_gets_exactly_the_future() {
        let reader = Reader { skips_past: true, ..Reader::TICKETS };
        let broken_by = |versions: &[u64]| {
            broken(TICKET, reader, [page(22, []), page(36, versions.iter().copied().map(event))], 38)
        };
        assert_eq!((broken_by(&[2, 3]), broken_by(&[3])), (None, None), "version 2 was under way");
        assert_eq!((broken_by(&[1, 2, 3]), broken_by(&[])), (Some(IN_ORDER), Some(CAUGHT_UP)));
    }

    #[test]
    fn only_readers_of_lost_history_hear_of_a_break() {
        let lost = Item { data: json!({ "number": LOST_NUMBERS }), ..event(2) };
        let before = || Page { precedes_loss: true, ..page(16, [event(1), lost.clone()]) };
        let (told, after) = (|| Page { changed_after: Some(1), ..page(30, []) }, || page(36, [2, 3].map(event)));
        assert_eq!(broken(TICKET, Reader::TICKETS, [before(), told(), after()], 38), None);
        assert_eq!(broken(TICKET, Reader::TICKETS, [before(), after()], 38), Some(LOSS_IS_TOLD));
        assert_eq!(broken(TICKET, Reader::TICKETS, [page(16, [event(1)]), told(), after()], 38), Some(LOSS_IS_TOLD));
        let earlier = || Page { changed_after: Some(0), ..told() };
        assert_eq!(broken(TICKET, Reader::TICKETS, [before(), earlier(), page(36, [1, 2, 3].map(event))], 38), None);
        assert_eq!(broken(TICKET, Reader::TICKETS, [before(), earlier(), after()], 38), Some(IN_ORDER));
    }
}
