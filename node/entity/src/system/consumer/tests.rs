//! The kind through its JSON, as on a node: single rules first, then random histories.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use serde_json::{Value, json};

use super::*;
use crate::erased::{self, Kind, Verdict};
use crate::testing::{Scenario, start};
use crate::{EntityKey, Registry};

const SYNC_INTERVAL: Duration = Duration::from_secs(2);

/// A group, and a clock that only the test moves.
struct Group {
    kind: Arc<dyn Kind>,
    state: erased::State,
    version: u64,
    now: Timestamp,
    /// Each member's partitions, as its last reply listed them.
    known: BTreeMap<String, Vec<Held>>,
}

fn erase(consumer: Consumer) -> Arc<dyn Kind> {
    Registry::new().add(consumer).unwrap().get(Consumer::KIND).unwrap().clone()
}

fn filter() -> Value {
    json!({ "kinds": ["cart"] })
}

impl Group {
    fn new() -> Self {
        static KIND: LazyLock<Arc<dyn Kind>> = LazyLock::new(|| erase(Consumer::new()));
        Self::of(KIND.clone())
    }

    fn of(kind: Arc<dyn Kind>) -> Self {
        Self { state: kind.initial(), kind, version: 0, now: start(), known: BTreeMap::new() }
    }

    /// Returns the reply, or the code of the rejection.
    fn run(&mut self, command: &str, body: Value) -> Result<Reply, &'static str> {
        let command = self.kind.decode(command, body.to_string().as_bytes()).unwrap();
        let key = EntityKey::new(Consumer::KIND, "test").unwrap();
        let context = Context { now: self.now, key: &key, version: self.version, principal: "" };
        match self.kind.decide(&self.state, &command, &context).unwrap() {
            Verdict::Rejected(rejected) => Err(rejected.reason),
            Verdict::Accepted(accepted) => {
                self.version += accepted.events.len() as u64;
                self.state = accepted.state;
                Ok(serde_json::from_slice(&accepted.reply).unwrap())
            }
        }
    }

    fn state(&self) -> State {
        serde_json::from_slice(&self.kind.state_json(&self.state).unwrap()).unwrap()
    }

    fn sync(&mut self, member: &str, reports: Value) -> Reply {
        let body = json!({ "member": member, "filter": filter(), "from": "start", "reports": reports });
        let reply = self.run("sync", body).unwrap();
        self.known.insert(member.to_owned(), reply.held.clone());
        reply
    }

    fn leave(&mut self, member: &str) {
        self.run("sync", json!({ "member": member, "filter": filter(), "from": "start", "leave": true })).unwrap();
    }

    /// Lets two seconds pass, in which each member syncs once and releases its surplus. Returns how many partitions each has.
    fn round(&mut self, members: &[&str]) -> Vec<usize> {
        self.now = self.now + SYNC_INTERVAL;
        let sync = |member: &&str| {
            let report =
                |held: &Held| json!({ "partition": held.partition, "epoch": held.epoch, "release": held.surplus });
            let reports = self.known.get(*member).into_iter().flatten().map(report).collect();
            self.sync(member, reports).held.len()
        };
        members.iter().map(sync).collect()
    }
}

#[test]
fn three_members_share_sixteen_partitions() {
    let mut group = Group::new();
    assert_eq!(group.round(&["a", "b", "c"]), [16, 0, 0], "nobody takes a partition under lease");
    assert_eq!(group.round(&["a", "b", "c"]), [16, 0, 0]);
    assert_eq!(group.known["a"].iter().filter(|held| held.surplus).count(), 10);
    assert_eq!(group.round(&["a", "b", "c"]), [6, 5, 5]);
    let settled = group.known.clone();
    group.round(&["c", "b", "a"]);
    assert_eq!(group.known, settled);
}

#[test]
fn a_silent_members_partitions_move_when_its_lease_ends() {
    let mut group = Group::new();
    (0..3).for_each(|_| drop(group.round(&["a", "b", "c"])));
    let Held { partition, epoch, .. } = group.known["c"][0];
    group.sync("c", json!([{ "partition": partition, "epoch": epoch, "cursor": "kept" }]));
    for _seconds in [2, 4, 6, 8] {
        assert_eq!(group.round(&["a", "b"]), [6, 5]);
    }
    assert_eq!(group.round(&["a", "b"]), [8, 8]);
    let late = group.sync("c", json!([{ "partition": partition, "epoch": epoch, "cursor": "late", "release": true }]));
    assert_eq!((late.held, late.members), (Vec::new(), 3));
    let stored = &group.state().partitions[usize::from(partition)];
    assert_eq!((stored.cursor.as_deref(), stored.holder.is_some()), (Some("kept"), true));
}

#[test]
fn a_late_member_keeps_what_nobody_took() {
    let mut group = Group::new();
    let first = group.sync("a", json!([])).held;
    group.now = group.now + 2 * LEASE;
    assert_eq!(group.sync("a", json!([{ "partition": 0, "epoch": first[0].epoch, "cursor": "late" }])).held, first);
    assert_eq!(group.state().partitions[0].cursor.as_deref(), Some("late"));
}

#[test]
fn leaving_stores_cursors_and_frees_partitions() {
    let mut group = Group::new();
    group.round(&["a", "b"]);
    let reports = json!([{ "partition": 3, "epoch": group.known["a"][3].epoch, "cursor": "last" }]);
    let left =
        group.run("sync", json!({ "member": "a", "filter": filter(), "reports": reports, "leave": true })).unwrap();
    assert_eq!((left.held.len(), left.members), (0, 1));
    assert_eq!(group.round(&["b"]), [16]);
    assert_eq!(group.state().partitions[3].cursor.as_deref(), Some("last"));
}

#[test]
fn lag_follows_reports_and_grows_without_them() {
    let mut group = Group::new();
    let epoch = group.sync("a", json!([])).held[0].epoch;
    group.now = start() + Duration::from_secs(8);
    let reply = group.sync(
        "a",
        json!([
            { "partition": 0, "epoch": epoch, "caughtUp": true },
            { "partition": 1, "epoch": epoch, "upTo": start() + Duration::from_secs(5) },
            { "partition": 2, "epoch": epoch, "upTo": "2001-01-01T00:00:00Z" },
            { "partition": 3, "epoch": epoch, "upTo": "2999-01-01T00:00:00Z" },
        ]),
    );
    assert_eq!((reply.lag_millis, &reply.partition_lag_millis[..5]), (8_000, &[0, 3_000, 8_000, 0, 8_000][..]));
    group.now = group.now + Duration::from_secs(60);
    let (version, status) = (group.version, group.run("status", json!({})).unwrap());
    assert_eq!((status.members, status.lag_millis, status.partition_lag_millis[3]), (0, 68_000, 60_000));
    assert_eq!(group.version, version);
}

#[test]
fn only_the_first_member_must_name_a_start() {
    let mut group = Group::new();
    let unnamed = json!({ "member": "b", "filter": filter() });
    assert_eq!(group.run("sync", unnamed.clone()), Err("no-start"));
    assert_eq!(group.run("sync", json!({ "member": "b", "filter": filter(), "from": "" })), Err("no-start"));

    group.run("sync", json!({ "member": "a", "filter": filter(), "from": "now" })).unwrap();
    assert_eq!(group.run("sync", unnamed).unwrap().members, 2);
    assert_eq!(group.state().from, Some(start()));
}

#[test]
fn now_is_fixed_when_the_group_is_created() {
    let mut group = Group::new();
    let sync = |member: &str, from: &str| json!({ "member": member, "filter": filter(), "from": from });
    assert_eq!(group.run("sync", sync("a", "2999-01-01T00:00:00Z")), Err("future-start"));
    group.run("sync", sync("a", "now")).unwrap();
    group.now = group.now + LEASE;
    group.run("sync", sync("b", "now")).unwrap();
    assert_eq!(group.state().from, Some(start()));
}

#[test]
fn reset_and_double_need_an_empty_group() {
    let mut group = Group::new();
    let reset = json!({ "filter": filter(), "from": "2025-01-01T00:00:00Z" });
    for (command, body) in [("reset", reset.clone()), ("double", json!({})), ("status", json!({}))] {
        assert_eq!(group.run(command, body), Err("no-group"));
    }
    let epoch = group.sync("a", json!([])).held[0].epoch;
    group.sync("a", json!([{ "partition": 3, "epoch": epoch, "cursor": "three" }]));
    assert_eq!(group.run("reset", reset.clone()), Err("has-members"));
    assert_eq!(group.run("double", json!({})), Err("has-members"));

    group.now = group.now + LEASE;
    group.run("double", json!({})).unwrap();
    // The member's lease has ended, so its partition 3 of 16 must not be taken for 3 of 32.
    assert_eq!(group.sync("a", json!([{ "partition": 3, "epoch": epoch, "cursor": "late" }])).held.len(), 32);
    let cursors =
        |state: State| state.partitions.into_iter().enumerate().filter_map(|(at, each)| Some((at, each.cursor?)));
    assert_eq!(cursors(group.state()).collect::<Vec<_>>(), [(6, "three".to_owned()), (7, "three".to_owned())]);

    group.leave("a");
    assert_eq!(group.run("reset", json!({ "filter": {} })), Err("other-filter"));
    assert_eq!(group.run("reset", reset).unwrap().partition_lag_millis, [0; 32]);
    assert_eq!((cursors(group.state()).count(), group.state().from), (0, "2025-01-01T00:00:00Z".parse().ok()));
    group.run("double", json!({})).unwrap();
    assert_eq!(group.run("double", json!({})), Err("too-many-partitions"));
}

#[test]
fn mistakes_are_refused_by_name() {
    let sync =
        |filter: Value, reports: Value| json!({ "member": "a", "filter": filter, "from": "start", "reports": reports });
    let both = || json!({ "kinds": ["cart", "account"] });
    let report = json!({ "partition": 0, "epoch": 1 });
    let _ = Scenario::new(Consumer::new())
        .when("sync", sync(json!({ "kinds": ["Cart"] }), json!([])))
        .then_rejected("invalid-filter")
        .when("sync", sync(json!({ "kinds": ["account", "cart"], "view": "events" }), json!([])))
        .when("sync", sync(filter(), json!([])))
        .then_rejected("other-filter")
        .when("sync", sync(json!({ "kinds": ["cart", "account"], "prefix": "acme/" }), json!([])))
        .then_rejected("other-filter")
        .when("sync", sync(both(), json!([{ "partition": 16, "epoch": 1 }])))
        .then_rejected("invalid-report")
        .when("sync", sync(both(), json!([report, report])))
        .then_rejected("invalid-report")
        .when("sync", sync(both(), json!([{ "partition": 0, "epoch": 1, "cursor": "not a cursor" }])))
        .then_invalid("/reports/0/cursor")
        .when("sync", json!({ "member": "", "filter": both() }))
        .then_invalid("/member")
        .when("sync", json!({ "member": "a", "filter": both(), "from": "yesterday" }))
        .then_invalid("/from")
        .when("sync", sync(both(), json!([report])))
        .then_accepted();
}

#[test]
fn the_largest_group_fits_the_limits() {
    let mut group = Group::new();
    group.sync("a", json!([]));
    group.leave("a");
    (0..2).for_each(|_| drop(group.run("double", json!({})).unwrap()));
    let name = |number: usize| format!("{number:064}");
    let held = group.sync(&name(0), json!([])).held;
    (1..MEMBERS_MAX).for_each(|number| drop(group.sync(&name(number), json!([]))));
    assert_eq!(group.run("sync", json!({ "member": "more", "filter": filter() })), Err("full"));
    let report = |held: &Held| json!({ "partition": held.partition, "epoch": held.epoch, "cursor": "c".repeat(8000) });
    assert_eq!(group.sync(&name(0), held.iter().map(report).collect()).held.len(), PARTITIONS_MAX);
    assert!(group.kind.state_json(&group.state).unwrap().len() < erased::STATE_BYTES_MAX);
}

const MEMBERS: [&str; 5] = ["a", "b", "c", "d", "e"];

#[derive(Clone, Debug)]
enum Step {
    /// Reports new cursors for the partitions in one of the member's replies, counted back from its latest.
    Sync {
        member: usize,
        age: usize,
    },
    Leave(usize),
    Wait(u64),
    Double,
    Reset,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let age = prop_oneof![3 => Just(0), 1 => 1..4_usize];
    let step = prop_oneof![
        12 => (0..MEMBERS.len(), age).prop_map(|(member, age)| Step::Sync { member, age }),
        1 => (0..MEMBERS.len()).prop_map(Step::Leave),
        3 => (1..=10_u64).prop_map(Step::Wait),
        1 => Just(Step::Double),
        1 => Just(Step::Reset),
    ];
    proptest::collection::vec(step, 1..40)
}

/// Checks a `sync` that reported `cursor` for the partitions in `reported`, and released their surplus.
fn check_sync(
    group: &Group,
    before: &State,
    member: &str,
    reported: &[Held],
    cursor: &str,
) -> Result<(), TestCaseError> {
    let after = group.state();
    for (number, (old, new)) in before.partitions.iter().zip(&after.partitions).enumerate() {
        let is_current = |held: &&Held| usize::from(held.partition) == number && held.epoch == old.epoch;
        let report = reported.iter().find(is_current).filter(|_| old.holder.as_deref() == Some(member));
        let expected = if report.is_some() { Some(cursor) } else { old.cursor.as_deref() };
        prop_assert_eq!(new.cursor.as_deref(), expected, "only the current holder moves a cursor");
        let is_leased = old.holder.as_ref().is_some_and(|holder| group.now < before.members[holder]);
        if is_leased && !report.is_some_and(|held| held.surplus) {
            prop_assert_eq!((&new.holder, new.epoch), (&old.holder, old.epoch), "a lease is respected");
        }
        prop_assert!(new.epoch > old.epoch || new.holder.is_none() || new.holder == old.holder);
        prop_assert!(new.holder.as_ref().is_none_or(|holder| after.members.contains_key(holder)));
    }
    Ok(())
}

fn check_history(kind: &Arc<dyn Kind>, steps: &[Step], survivors: usize) -> Result<(), TestCaseError> {
    let mut group = Group::of(kind.clone());
    let mut replies = MEMBERS.map(|_| vec![Vec::<Held>::new()]);
    for (number, step) in steps.iter().enumerate() {
        match *step {
            Step::Sync { member, age } => {
                let (before, cursor) = (group.state(), format!("step-{number}"));
                let reported = replies[member].iter().rev().nth(age).cloned().unwrap_or_default();
                let report = |held: &Held| json!({ "partition": held.partition, "epoch": held.epoch, "cursor": cursor, "release": held.surplus });
                replies[member].push(group.sync(MEMBERS[member], reported.iter().map(report).collect()).held);
                check_sync(&group, &before, MEMBERS[member], &reported, &cursor)?;
            }
            Step::Leave(member) => group.leave(MEMBERS[member]),
            Step::Wait(seconds) => group.now = group.now + Duration::from_secs(seconds),
            Step::Double => drop(group.run("double", json!({}))),
            Step::Reset => drop(group.run("reset", json!({ "filter": filter() }))),
        }
    }
    // The others have just died. Their leases end in the fifth round, and the seventh is at 14 seconds.
    let shares = (0..7).map(|_| group.round(&MEMBERS[..survivors])).last().unwrap();
    let partitions = group.state().partitions.len();
    prop_assert_eq!(shares.iter().sum::<usize>(), partitions);
    prop_assert!(shares.iter().all(|share| (partitions / survivors..=partitions.div_ceil(survivors)).contains(share)));
    Ok(())
}

fn check_histories(consumer: Consumer) -> Result<(), String> {
    let kind = erase(consumer);
    let config =
        ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() };
    let checked = TestRunner::new(config)
        .run(&(steps(), 1..=MEMBERS.len()), |(steps, survivors)| check_history(&kind, &steps, survivors));
    checked.map_err(|error| error.to_string())
}

#[test]
fn random_histories_respect_leases_and_end_in_fair_shares() {
    check_histories(Consumer::new()).unwrap();
}

#[test]
fn random_histories_find_the_planted_bug() {
    let found = check_histories(Consumer::with_planted_bug(|| true)).unwrap_err();
    assert!(found.contains("only the current holder moves a cursor"), "{found}");
}
