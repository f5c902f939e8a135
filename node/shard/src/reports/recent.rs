//! The last reports of a node, for the console and `berth logs`. Their lines may quote data, so they leave with an erasure.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Weak};

use berth_shared::key::{EntityKey, is_ancestor_kind};
use berth_shared::kind_log::{self, Level};
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::Traceparent;
use berth_shared::views::activity_view::{Ask, Call, Line, Outcome, REPORTS_MAX, Report};

use super::closed::{Closed, root_text};

/// A decision is slow from this time on.
const SLOW_MICROS: u64 = 100_000;
/// Limit on the lines of one kept report.
const LINES_BYTES_MAX: usize = 16 * 1024;
/// Limit on the reports of one answer, which must fit into a frame.
const ANSWER_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Calls push out decisions only until they are this many, so that the outage of a provider hides no failure of a kind.
const CALLS_MAX: usize = REPORTS_MAX / 2;
/// Limit on the erasures that are remembered.
const ERASURES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Recent {
    /// Invariant: their times rise, and none is later than `newest_micros`.
    reports: VecDeque<(EntityKey, Arc<Kept>)>,
    newest_micros: u64,
    /// The latest time of a report that had to make room.
    evicted_micros: u64,
    /// The latest erasures, because a command that was decided before one may be answered after it.
    erasures: VecDeque<(EntityKey, BootInstant)>,
    /// Excerpts of responses, by the entity that has called. Each endpoint refers to at most one.
    quotes: Vec<(EntityKey, Arc<String>)>,
}

#[derive(Debug)]
pub(super) struct Kept {
    pub(super) report: Report,
    pub(super) call: Option<Call>,
}

pub(super) struct Selection {
    pub(super) reports: Vec<Arc<Kept>>,
    pub(super) cursor: u64,
    pub(super) has_gap: bool,
}

impl Recent {
    pub(super) fn add(&mut self, key: &EntityKey, mut kept: Kept, began: BootInstant) {
        if self.may_be_erased_since(key, began) {
            return;
        }

        if self.reports.len() == REPORTS_MAX
            && let Some((_, evicted)) = self.reports.remove(self.place_to_evict(&kept))
        {
            self.evicted_micros = self.evicted_micros.max(evicted.report.time_micros);
        }
        self.newest_micros = kept.report.time_micros.max(self.newest_micros + 1);
        kept.report.time_micros = self.newest_micros;
        self.reports.push_back((key.clone(), Arc::new(kept)));
    }

    /// The place of the oldest report, or that of the oldest call if another call would exceed their share.
    fn place_to_evict(&self, new: &Kept) -> usize {
        let calls = || self.reports.iter().enumerate().filter(|(_, (_, kept))| kept.call.is_some());
        if new.call.is_none() || calls().count() < CALLS_MAX {
            return 0;
        }
        calls().next().map_or(0, |(place, _)| place)
    }

    pub(super) fn keep_quote(&mut self, key: EntityKey, text: String, began: BootInstant) -> Weak<String> {
        self.quotes.retain(|(_, quote)| Arc::weak_count(quote) > 0);
        let quote = Arc::new(text);
        if !self.may_be_erased_since(&key, began) {
            self.quotes.push((key, quote.clone()));
        }
        Arc::downgrade(&quote)
    }

    fn may_be_erased_since(&self, key: &EntityKey, began: BootInstant) -> bool {
        let since = || self.erasures.iter().rev().take_while(|(_, time)| *time >= began);
        since().count() == ERASURES_MAX || since().any(|(erased, _)| is_erased_with(key, erased))
    }

    pub(super) fn select(&self, ask: &Ask) -> Selection {
        let (mut reports, mut bytes, mut has_gap) = (Vec::new(), 0, self.evicted_micros > ask.after);
        let newer = self.reports.iter().rev().take_while(|(_, kept)| kept.report.time_micros > ask.after);
        for (_, kept) in newer.filter(|(_, kept)| ask.filter.matches(&kept.report)) {
            bytes += bytes_of(&kept.report);
            if reports.len() >= ask.limit as usize || bytes > ANSWER_BYTES_MAX {
                has_gap = true;
                break;
            }
            reports.push(kept.clone());
        }

        reports.reverse();
        Selection { reports, cursor: self.newest_micros, has_gap: has_gap && ask.after > 0 }
    }

    pub(super) fn forget(&mut self, erased: &EntityKey, now: BootInstant) {
        self.reports.retain(|(key, _)| !is_erased_with(key, erased));
        self.quotes.retain(|(key, _)| !is_erased_with(key, erased));
        if self.erasures.len() == ERASURES_MAX {
            self.erasures.pop_front();
        }
        self.erasures.push_back((erased.clone(), now));
    }

    pub(super) fn drop_about(&mut self, keys: &BTreeSet<EntityKey>) {
        self.reports.retain(|(key, _)| !keys.contains(key));
        self.quotes.retain(|(key, _)| !keys.contains(key));
    }
}

/// True if a node in production keeps the report.
pub(super) fn is_notable(report: &Closed<'_>) -> bool {
    report.is_error()
        || report.failure.is_some()
        || !report.lines.is_empty()
        || (report.times.total_micros() >= SLOW_MICROS && report.outcome != Outcome::Refused)
}

pub(super) fn view_of(report: &Closed<'_>) -> Report {
    Report {
        time_micros: report.shard.seams.clock.wall_micros(),
        kind: report.key.kind().to_owned(),
        id: report.key.id().to_owned(),
        root: root_text(report.key),
        command: report.command.to_owned(),
        cause: report.cause,
        sender: report.sender.map(str::to_owned),
        shard: report.shard.id().0,
        deployment: report.deployment,
        trace: report.trace.map(Traceparent::trace_id_text),
        outcome: report.outcome,
        reason: report.reason.map(str::to_owned),
        failure: report.failure.cloned(),
        times: report.times,
        lines: fitted(report.lines),
    }
}

/// Keeps the order of the lines. If they are too many, the highest levels get the room.
fn fitted(lines: &[kind_log::Line]) -> Vec<Line> {
    let mut places: Vec<usize> = (0..lines.len()).collect();
    places.sort_by_key(|place| std::cmp::Reverse(lines[*place].level));
    let mut bytes = 0;
    places.retain(|place| {
        bytes += size_of::<Line>() + lines[*place].text.len();
        bytes <= LINES_BYTES_MAX
    });
    places.sort_unstable();

    let left_out = lines.len() - places.len();
    let remark = (left_out > 0).then(|| Line { level: Level::Info, text: format!("({left_out} more lines)") });
    let kept = places.into_iter().map(|place| Line { level: lines[place].level, text: lines[place].text.clone() });
    kept.chain(remark).collect()
}

/// An upper bound on the encoded size.
fn bytes_of(report: &Report) -> usize {
    let failure = report.failure.iter().flat_map(|it| [&it.summary, &it.stack].into_iter().chain(&it.message));
    let texts = report.lines.iter().map(|line| &line.text).chain(failure).chain([&report.id, &report.root]);
    512 + texts.chain(&report.sender).map(|text| 4 + text.len()).sum::<usize>()
}

fn is_erased_with(key: &EntityKey, erased: &EntityKey) -> bool {
    let may_descend = key.id().starts_with(erased.id()) && is_ancestor_kind(erased.kind(), key.kind());
    key == erased || (may_descend && key.ancestor(erased.kind()).as_ref() == Some(erased))
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::peer;
    use berth_shared::views::activity_view::Filter;

    use super::*;

    fn add(recent: &mut Recent, kind: &str, id: &str, began: u64) {
        let report = Report { kind: kind.to_owned(), id: id.to_owned(), ..Report::default() };
        recent.add(&EntityKey::new(kind, id).unwrap(), Kept { report, call: None }, BootInstant(began));
    }

    fn select(recent: &Recent, filter: Filter, after: u64, limit: u32) -> (String, bool) {
        let selection = recent.select(&Ask { filter, after, limit });
        (selection.reports.iter().map(|kept| &kept.report.id[..]).collect::<Vec<_>>().join(" "), selection.has_gap)
    }

    #[test]
    fn a_follower_learns_of_missed_reports() {
        let mut recent = Recent::default();
        (1..=1005).for_each(|number| add(&mut recent, "cart", &number.to_string(), 0));
        let of = |id: &str| Filter { id: Some(id.to_owned()), ..Filter::default() };

        assert_eq!(select(&recent, Filter::default(), 1003, 2), ("1004 1005".to_owned(), false));
        assert_eq!(select(&recent, Filter::default(), 1002, 2), ("1004 1005".to_owned(), true));
        assert_eq!(select(&recent, of("6"), 5, 2), ("6".to_owned(), false));
        assert_eq!(select(&recent, of("5"), 4, 2), (String::new(), true));
    }

    #[test]
    fn calls_leave_room_for_decisions() {
        let (mut recent, key) = (Recent::default(), EntityKey::new("cart", "a").unwrap());
        (1..=1000).for_each(|number| add(&mut recent, "cart", &number.to_string(), 0));
        for attempts in 1..=2000 {
            let call = Some(Call { attempts, ..Call::default() });
            recent.add(&key, Kept { report: Report::default(), call }, BootInstant(0));
        }

        let kept = recent.select(&Ask { limit: 1000, ..Ask::default() }).reports;
        assert_eq!((kept.len(), &kept[0].report.id[..], &kept[499].report.id[..]), (1000, "501", "1000"));
        assert_eq!(kept[500].call.as_ref().unwrap().attempts, 1501);
        assert!(select(&recent, Filter::default(), 2499, 1000).1);
    }

    #[test]
    fn reports_leave_with_an_erased_ancestor() {
        let mut recent = Recent::default();
        for (kind, id) in [("hall", "a"), ("hall.seat", "a/1"), ("hall.seat", "ab/1"), ("halls.seat", "a/2")] {
            add(&mut recent, kind, id, 0);
        }
        recent.forget(&EntityKey::new("hall", "a").unwrap(), BootInstant(5));
        add(&mut recent, "hall.seat", "a/under-way", 4);
        add(&mut recent, "hall.seat", "a/successor", 6);
        assert_eq!(select(&recent, Filter::default(), 0, 9).0, "ab/1 a/2 a/successor");
    }

    #[test]
    fn chatter_keeps_errors_and_fits_an_answer() {
        let line = |level| kind_log::Line { level, text: "x".repeat(2000), entity: None, is_logged: false };
        let lines = fitted(&[vec![line(Level::Debug); 99], vec![line(Level::Error)]].concat());
        assert_eq!((lines[7].level, &lines[8].text[..]), (Level::Error, "(92 more lines)"));

        let (mut recent, key) = (Recent::default(), EntityKey::new("cart", "a").unwrap());
        let kept = || Kept { report: Report { lines: lines.clone(), ..Report::default() }, call: None };
        (0..200).for_each(|_| recent.add(&key, kept(), BootInstant(0)));
        let selection = recent.select(&Ask { after: 1, limit: 1000, ..Ask::default() });
        let bytes: usize = selection.reports.iter().map(|kept| peer::encode(&kept.report).unwrap().len()).sum();
        assert!(selection.has_gap && (ANSWER_BYTES_MAX / 2..ANSWER_BYTES_MAX).contains(&bytes), "{bytes}");
    }
}
