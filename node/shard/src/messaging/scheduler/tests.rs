//! The pure parts of the scheduler, on a lane in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;

use super::cursors::{Cursors, PAGE_ROWS};
use super::forecast::Forecast;
use super::rota::{Rota, Row};
use crate::state::agenda::{BackPressure, Backlogs, Source, timer};

const TURN: Duration = Duration::from_millis(20);

struct Lane {
    keys: BTreeSet<Bytes>,
    cursors: Cursors,
    rota: Rota,
}

fn key(kind: &str, id: &str) -> EntityKey {
    EntityKey::new(kind, id).unwrap()
}

fn cost_of(row: &Row) -> Duration {
    if row.entity.id().contains("slow") { TURN * 5 } else { TURN / 20 }
}

impl Lane {
    /// One kind with many families, and one with a large family.
    fn with_storms() -> Self {
        let wide = (0..6000).map(|number| timer(number % 50, &key("alarm", &number.to_string())));
        let deep = (0..2000).map(|number| timer(number % 50, &key("org.task", &format!("busy/{number}"))));
        Self { keys: wide.chain(deep).collect(), cursors: Cursors::new(), rota: Rota::default() }
    }

    /// Returns false if no cursor has wanted to read.
    fn read(&mut self) -> bool {
        let wanted = self.cursors.wanted(&self.rota);
        for (scope, rows) in &wanted {
            let keys = self.keys.range::<[u8], _>((Bound::Excluded(&rows.after[..]), Bound::Unbounded));
            let page: Vec<_> = keys.take(PAGE_ROWS).map(|key| (key.clone(), Bytes::new())).collect();
            self.cursors.take_page(scope, &page, &mut self.rota, cost_of);
        }
        !wanted.is_empty()
    }

    /// Runs a round of turns, and returns the rows that it has settled.
    fn run(&mut self, mut succeeds: impl FnMut() -> bool) -> Vec<Row> {
        let mut settled = Vec::new();
        for turn in self.rota.start(TURN, cost_of) {
            let are_settled = vec![succeeds(); turn.rows.len()];
            let rows = turn.rows.iter().map(|(_, row)| row.clone());
            settled.extend(rows.filter(|row| are_settled[0] && self.keys.remove(&row.key)));
            self.rota.finish(turn, &are_settled);
        }
        settled
    }
}

#[test]
fn quiet_timers_pass_storms_in_bounded_memory() {
    let (mut lane, quiet) = (Lane::with_storms(), [key("deadline", "a"), key("org.task", "quiet/1")]);
    lane.keys.extend(quiet.iter().map(|entity| timer(60, entity)));
    lane.cursors.set_time(100);
    while lane.read() {}
    assert_eq!(lane.rota.rows().count(), 4096 + 256 + 2);

    let first: Vec<_> = lane.run(|| true).into_iter().map(|row| row.entity).collect();
    assert!(quiet.iter().all(|entity| first.contains(entity)));
    assert_eq!(first.len(), 40 + 20 + 2);
}

#[test]
fn every_row_runs_despite_failures_and_clock_steps() {
    for seed in 0..4 {
        let (mut lane, mut random, mut busy) = (Lane::with_storms(), StdRng::seed_from_u64(seed), Vec::new());
        for step in 0..1000_u64 {
            lane.cursors.set_time(if step < 300 { step / 3 + random.random_range(0..3_u64) } else { 200 });
            if step < 400 {
                let (kind, family) = [("alarm", ""), ("org.task", "busy/")][random.random_range(0..2_usize)];
                let at = random.random_range(0..120);
                let added = timer(at, &key(kind, &format!("{family}new{step}")));
                lane.cursors.next_micros = lane.cursors.next_micros.into_iter().chain([at]).min();
                lane.cursors.take_late(&added, 0, &mut lane.rota, cost_of);
                lane.keys.insert(added);
            }

            lane.read();
            let settled = lane.run(|| step > 150 && random.random_range(0..5_u8) > 0).into_iter();
            let is_original = |row: &Row| row.entity.has_parent() && !row.entity.id().contains("new");
            busy.extend(settled.filter(is_original).map(|row| row.key));
        }

        assert!(lane.keys.is_empty() && lane.rota.is_empty(), "seed {seed}: {} rows are left", lane.keys.len());
        assert!(busy.is_sorted(), "seed {seed}");
    }
}

#[test]
fn families_and_relatives_share_time() {
    for ids in [&["a/slow", "b/slow", "c/slow", "d/slow", "e/quick"][..], &["a/slow", "a/quick"]] {
        let mut lane = Lane { keys: BTreeSet::new(), cursors: Cursors::new(), rota: Rota::default() };
        for entity in ids.iter().map(|id| key("org.task", id)) {
            for number in 0..1000_u16 {
                let key = Bytes::from([&Backlogs::prefix(entity.as_str())[..], &number.to_be_bytes()].concat());
                lane.keys.insert(key.clone());
                let row = Row { key, entity: entity.clone(), bytes: 0, added_micros: 0, has_source: true };
                lane.rota.add(row.clone(), cost_of(&row));
            }
        }

        let mut times = BTreeMap::<EntityKey, Duration>::new();
        for row in (0..40).flat_map(|_| lane.run(|| true)) {
            *times.entry(row.entity.clone()).or_default() += cost_of(&row);
        }
        let (least, most) = (*times.values().min().unwrap(), *times.values().max().unwrap());
        assert!(times.len() == ids.len() && most <= least * 3, "{times:?}");
    }
}

#[test]
fn only_backlogs_beyond_a_minute_are_late() {
    // Each receiver has a number of messages at first, and a number of those that have run after so many seconds.
    let late = |receivers: &[(usize, usize)], seconds: u64| {
        let (mut forecast, now) = (Forecast::default(), BootInstant(0) + Duration::from_secs(seconds));
        for (id, (added, finished)) in receivers.iter().enumerate() {
            let receiver = key("ledger", &id.to_string());
            (0..*added).for_each(|_| forecast.add(&receiver, Source(1, 2, 3), BootInstant(0)));
            (0..*finished).for_each(|_| forecast.finish(&receiver, true, BootInstant(1)));
        }
        assert_eq!(forecast.late(now, true).concat().len(), if seconds < 5 { 0 } else { receivers.len() });
        forecast.late(now, false).concat().iter().map(|(key, _)| key.id().to_owned()).collect::<Vec<_>>()
    };

    assert!(late(&[(5000, 0)], 4).is_empty(), "the pace is not known yet");
    assert!(late(&[(600, 100)], 10).is_empty());
    assert!(late(&[(500, 90), (100, 10)], 10).is_empty(), "the second gets its turns");
    assert_eq!(late(&[(200, 50), (900, 50)], 10), ["1"]);
    assert_eq!(late(&[(1, 0); 100], 10).len(), 100);
    assert_eq!(late(&[(9000, 8000), (300, 100)], 60), ["1"], "a quick receiver hides no slow one");
}

/// What happened to the commands for a ledger that books ten messages a second.
#[derive(Debug, Default)]
struct Booked {
    refused: BTreeSet<u32>,
    waiting_max: usize,
}

/// Plays ten minutes. For each second, `commands` gives the families that send, each with its number of messages. A refusal
/// takes two seconds to reach them, as by gossip.
fn book(commands: impl Fn(u32) -> Vec<(u32, usize)>) -> Booked {
    let (mut forecast, ledger, mut booked) = (Forecast::default(), key("ledger", "platform"), Booked::default());
    let (mut pressures, mut waiting) = ([BackPressure::default(), BackPressure::default()], 0);
    let hash = |bytes: &[u8]| xxhash_rust::xxh3::xxh3_64(bytes) as u32;
    let source = |family: u32| Source(1, hash(ledger.as_str().as_bytes()), hash(&family.to_le_bytes()));

    for second in 0..600 {
        let now = BootInstant(0) + Duration::from_secs(second.into());
        for (family, messages) in commands(second) {
            if pressures[0].fed_by(source(family)).is_some() {
                booked.refused.insert(family);
            } else {
                (0..messages).for_each(|_| forecast.add(&ledger, source(family), now));
                waiting += messages;
            }
        }
        booked.waiting_max = booked.waiting_max.max(waiting);

        (0..waiting.min(10)).for_each(|_| forecast.finish(&ledger, true, now));
        waiting = waiting.saturating_sub(10);
        pressures.swap(0, 1);
        pressures[1] = BackPressure::read([forecast.feeders(now, false).to_string().as_str()]);
    }
    booked
}

#[test]
fn a_busy_tenant_is_refused_alone() {
    for quiet in [11, 1000] {
        let booked = book(|second| vec![(0, 500), (1 + second % quiet, 1), (1 + (second + 5) % quiet, 1)]);
        assert_eq!(booked.refused, [0].into(), "{quiet} quiet tenants");
    }
}

#[test]
fn a_second_busy_tenant_is_refused_while_it_is_still_small() {
    let booked = book(|second| match second {
        0 => vec![(0, 9000)],
        1..12 => Vec::new(),
        12..30 => vec![(1, 30)],
        _ => vec![(1, 30), (2, 1)],
    });
    assert!(booked.refused == [1].into() && booked.waiting_max < 9500, "{booked:?}");
}

#[test]
fn ever_new_senders_cannot_grow_a_backlog_without_bound() {
    for (senders, messages, interval) in [(30, 1, 1), (1, 30, 1), (1, 200, 10)] {
        let fresh = |second: u32| (0..senders).map(move |sender| (second * senders + sender, messages));
        let booked = book(|second| fresh(second).filter(|_| second.is_multiple_of(interval)).collect());
        assert!((600..1500).contains(&booked.waiting_max), "{senders} with {messages}: {}", booked.waiting_max);
    }
}
