//! The shedder in front of a model of a shard, in steps of a millisecond.

use std::collections::VecDeque;

use super::*;

const TARGET: Duration = Duration::from_millis(500);
const ATTEMPT: Duration = Duration::from_secs(2);
/// Commands per second that the usual model serves.
const CAPACITY: u64 = 200;

/// A shard that starts up to `batch` commands in each `period` of milliseconds.
struct Model {
    shedder: Shedder,
    millis: u64,
    period: u64,
    batch: usize,
    waiting: VecDeque<Ticket>,
    sent: u64,
    refused: u64,
    /// The queueing delay of each command that has started.
    delays: Vec<Duration>,
}

impl Model {
    fn new() -> Self {
        Self::with_batches(1, 1000 / CAPACITY)
    }

    fn with_batches(batch: usize, period: u64) -> Self {
        let (shedder, waiting, delays) = (Shedder::default(), VecDeque::new(), Vec::new());
        Self { shedder, millis: 0, period, batch, waiting, sent: 0, refused: 0, delays }
    }

    fn now(&self) -> BootInstant {
        BootInstant(0) + Duration::from_millis(self.millis)
    }

    /// Returns whether the command was admitted.
    fn send_to(&mut self, id: &str) -> bool {
        let (key, now) = (EntityKey::new("org", id).unwrap(), self.now());
        let arrival = Arrival { key: &key, now, deadline: now + ATTEMPT, latency_target: Some(TARGET) };
        let ticket = self.shedder.admit(arrival).ok();
        let is_admitted = ticket.is_some();

        self.sent += 1;
        self.refused += u64::from(!is_admitted);
        self.waiting.extend(ticket);
        is_admitted
    }

    fn send(&mut self) {
        self.send_to(&self.sent.to_string());
    }

    /// Calls `load` once in each millisecond.
    fn run(&mut self, seconds: u64, mut load: impl FnMut(&mut Self)) {
        for _ in 0..1000 * seconds {
            load(self);
            self.millis += 1;

            if self.millis.is_multiple_of(self.period) {
                let (now, count) = (self.now(), self.batch.min(self.waiting.len()));
                self.delays.extend(self.waiting.drain(..count).map(|mut ticket| now.since(ticket.start().unwrap())));
            }
        }
    }

    /// The number of commands that a steady rate sends in this millisecond.
    fn due(&self, per_second: u64) -> u64 {
        (self.millis + 1) * per_second / 1000 - self.millis * per_second / 1000
    }

    fn run_at(&mut self, seconds: u64, per_second: u64) {
        self.run(seconds, |model| (0..model.due(per_second)).for_each(|_| model.send()));
    }

    /// The commands that were served and refused since the last call, and their longest delay.
    fn take_figures(&mut self) -> (u64, u64, Duration) {
        let delays = std::mem::take(&mut self.delays);
        (delays.len() as u64, std::mem::take(&mut self.refused), delays.into_iter().max().unwrap_or_default())
    }
}

#[test]
fn overload_costs_only_the_excess() {
    for offered in [CAPACITY * 3 / 2, CAPACITY * 5] {
        let mut model = Model::new();
        model.run_at(15, offered);
        model.take_figures();

        model.run_at(10, offered);
        let (served, refused, delay) = model.take_figures();
        assert_eq!(served, 10 * CAPACITY);
        assert!(refused.abs_diff(10 * (offered - CAPACITY)) < 10, "{refused} of {offered} a second");
        assert!(delay < TARGET * 11 / 10, "{delay:?}");
    }
}

#[test]
fn refusals_end_with_the_overload() {
    let mut model = Model::new();
    model.run_at(10, 2 * CAPACITY);
    model.run_at(2, CAPACITY / 2);
    model.take_figures();

    (0..CAPACITY).for_each(|_| model.send());
    assert_eq!(model.refused, 0, "a burst of twice the former limit");
}

#[test]
fn bursts_drain_without_refusals() {
    for background in [1, CAPACITY / 2, CAPACITY * 4 / 5] {
        let mut model = Model::new();
        model.run_at(3, background);
        (0..2 * CAPACITY).for_each(|_| model.send());
        model.run_at(15, background);

        let (_, refused, delay) = model.take_figures();
        assert!(refused == 0 && delay > 3 * TARGET, "{refused} refused beside {background} a second, {delay:?}");
    }
}

#[test]
fn waiting_clients_near_the_target_are_served() {
    let mut model = Model::new();
    model.run(20, |model| (model.waiting.len()..180).for_each(|_| model.send()));

    let (_, refused, delay) = model.take_figures();
    assert!(refused == 0 && delay > TARGET, "{refused} refused, {delay:?}");
}

#[test]
fn few_waiting_clients_are_served_by_a_slow_shard() {
    let mut model = Model::with_batches(1, 15);
    model.run(20, |model| (model.waiting.len()..128).for_each(|_| model.send()));

    let (_, refused, delay) = model.take_figures();
    assert!(refused == 0 && delay > 3 * TARGET, "{refused} refused, {delay:?}");
}

#[test]
fn a_slow_shard_sheds_and_is_quick_to_do_so_again() {
    let mut model = Model::with_batches(1, 50);
    model.run_at(15, 30);
    assert!(model.refused > 0);

    model.run_at(3, 10);
    model.take_figures();
    model.run_at(15, 30);
    let (_, refused, delay) = model.take_figures();
    assert!(refused > 100 && delay < 5 * TARGET, "{refused} refused, {delay:?}");
}

#[test]
fn lasting_expiries_are_reported_as_an_overload() {
    // The shard serves 10 commands a second. One burst expires in part, but 12 a second keep doing so.
    for (burst, per_second, is_overloaded) in [(25, 5, false), (0, 12, true)] {
        let mut model = Model::with_batches(1, 100);
        (0..burst).for_each(|_| model.send());
        model.run(20, |model| {
            (0..model.due(per_second)).for_each(|_| model.send());
            let now = model.now();
            while let Some(ticket) = model.waiting.pop_front_if(|ticket| ticket.is_overdue(now)) {
                assert!(ticket.expire());
            }
        });

        assert!(model.refused == 0 && model.shedder.counts.expired() > 0);
        assert_eq!(model.shedder.is_overloaded(model.now()), is_overloaded);
    }
}

#[test]
fn slow_commits_cause_no_refusal() {
    let mut model = Model::with_batches(1024, 1200);
    model.run_at(30, 400);
    assert_eq!(model.refused, 0);
}

#[test]
fn slow_commits_recover_from_an_overload() {
    let mut model = Model::with_batches(200, 400);
    model.run_at(10, 2000);
    assert!(model.refused > 0);

    // Each commit now takes longer than the target, so a limit that follows the rate would shrink without end.
    (model.batch, model.period) = (1000, 1000);
    model.run_at(20, 500);
    model.take_figures();
    model.run_at(5, 500);
    assert_eq!(model.refused, 0);
}

#[test]
fn a_stuck_shard_sheds_nothing() {
    let mut model = Model::with_batches(0, 1);
    model.run_at(5, CAPACITY);

    assert_eq!(model.refused, 0);
    assert!(!model.waiting[0].is_overdue(model.now()));
}

#[test]
fn quiet_tenants_keep_their_share() {
    let (mut model, mut quiet_refused) = (Model::new(), 0);
    model.run(30, |model| {
        for _ in 0..model.due(3 * CAPACITY) {
            model.send_to(&format!("busy-{}", model.sent % 29));
        }
        if model.millis.is_multiple_of(250) {
            quiet_refused += u32::from(!model.send_to("quiet"));
        }
    });

    assert!(model.refused > 50 * CAPACITY, "{}", model.refused);
    assert_eq!(quiet_refused, 0);
}

#[test]
fn quiet_families_together_cannot_fill_the_queue() {
    let mut model = Model::new();
    let mut load = |model: &mut Model| {
        model.send_to("busy");
        model.send();
    };
    model.run(30, &mut load);
    model.take_figures();

    model.run(5, &mut load);
    let (_, _, delay) = model.take_figures();
    assert!(delay < TARGET * 8 / 5, "{delay:?}");
}

#[test]
fn commands_in_flight_count_only_on_a_saturated_node() {
    let mut model = Model::with_batches(0, 1);
    (0..100).for_each(|_| model.send());
    model.waiting.iter_mut().take(90).for_each(|ticket| _ = ticket.start());

    assert_eq!(model.shedder.queue().waiting, 10);
    model.shedder.set_saturated(true);
    assert_eq!(model.shedder.queue().waiting, 100 - BATCH_COMMANDS_ENOUGH);

    model.waiting.clear();
    assert_eq!((model.shedder.counts.waiting(), model.shedder.counts.started()), (0, 0));
}
