//! Queries over a store that lags behind, as a shard's does. Each answer is compared with a plain search of all entities.

use std::collections::BTreeMap;

use berth_types::index::row;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::club::{self, SLOT, State as Slot};
use super::*;

/// The club `a`. Its members exist unless they are listed.
#[derive(Default)]
pub(super) struct Store {
    /// The slots by id, also those of other clubs. `None` for one that cannot be read.
    pub(super) stored: BTreeMap<String, Option<Slot>>,
    /// `None` for a deleted one.
    pub(super) ahead: BTreeMap<String, Option<Slot>>,
    pub(super) deleted_members: Vec<String>,
    pub(super) bug: Option<Bug>,
    /// The number of rows that it has returned.
    pub(super) fetched: usize,
}

impl Store {
    /// Runs these steps on the club.
    pub(super) fn act(&mut self, steps: &Value) -> Result<Group, Halt> {
        let (registry, key) = (&*KINDS, EntityKey::new("club", "a").unwrap());
        let kind = registry.get("club").unwrap();
        let command = kind.decode("act", json!({ "steps": steps }).to_string().as_bytes()).unwrap();
        let context = Context { now: crate::testing::start(), key: &key, version: 1, principal: "" };
        let (own, ambient) = (existing(Some(&Slot::default())), Ambient::new(1));
        decide(
            Deciding { registry, kind, own, command: &command, context, ambient, first: None, may_block: false },
            self,
        )
    }

    /// The reply, or the text of the failure.
    pub(super) fn reply(&mut self, steps: &Value) -> Result<Value, String> {
        match self.act(steps).map(|group| group.verdict) {
            Ok(Verdict::Accepted(accepted)) => Ok(serde_json::from_slice(&accepted.reply).unwrap()),
            Ok(Verdict::Rejected(rejected)) => Err(format!("rejected with {}", rejected.reason)),
            Err(Halt::Failed(error)) => Err(error.to_string()),
            Err(halt) => Err(format!("{halt:?}")),
        }
    }
}

static KINDS: std::sync::LazyLock<Registry> = std::sync::LazyLock::new(club::all);

/// Without a state, it is deleted.
fn existing(state: Option<&Slot>) -> Member {
    let life = if state.is_some() { Life::Exists } else { Life::Deleted };
    Member { version: 1, life, state: State::new(state.cloned().unwrap_or_default()), last: LastState::Lost }
}

impl Source for Store {
    fn member(&mut self, key: &EntityKey) -> Option<Member> {
        if key.kind() != SLOT {
            return Some(existing(
                Some(&Slot::default()).filter(|_| !self.deleted_members.iter().any(|id| id == key.id())),
            ));
        }
        let found = self.ahead.get(key.id()).or(self.stored.get(key.id()));
        Some(found.map_or_else(|| unused(&KINDS, key), |slot| existing(slot.as_ref())))
    }

    fn ahead(&mut self, _: &EntityKey, _: &dyn Kind) -> Result<Vec<Arc<Changed>>, Stopped> {
        let changed = |(id, slot): (&String, &Option<Slot>)| {
            Arc::new(Changed::new(EntityKey::new(SLOT, id).unwrap(), existing(slot.as_ref())))
        };
        Ok(self.ahead.iter().map(changed).collect())
    }

    fn rows(&mut self, scan: &Scan) -> Result<Vec<row::Row>, Stopped> {
        let indexes = KINDS.indexes(SLOT).unwrap();
        let wanted = indexes.iter().position(|index| index.hash == scan.index).unwrap();
        let rows_of =
            |(id, slot): (&String, &Option<Slot>)| indexes.rows(id, 1, 0, slot.clone().map(State::new).as_ref());
        let all = self.stored.iter().flat_map(rows_of).filter(|(place, _)| *place == wanted).map(|(_, row)| row);
        let mut rows: Vec<_> = all.filter(|row| scan.from <= row.key && row.key < scan.to).collect();
        rows.sort_by(|one, other| if scan.is_descending { other.key.cmp(&one.key) } else { one.key.cmp(&other.key) });
        rows.truncate(scan.count);
        self.fetched += rows.len();
        Ok(rows)
    }

    fn exist(&mut self, ancestors: &[EntityKey]) -> Result<Vec<bool>, Stopped> {
        Ok(ancestors.iter().map(|key| !self.deleted_members.iter().any(|id| id == key.id())).collect())
    }

    fn states(&mut self, _: &dyn Kind, rows: &[(EntityKey, Version)]) -> Result<Vec<State>, Stopped> {
        Ok(rows.iter().map(|(key, _)| State::new(self.stored[key.id()].clone().unwrap())).collect())
    }

    fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }
}

/// A store, the runs of one command, and the query after them.
#[derive(Debug)]
struct Case {
    stored: BTreeMap<String, Slot>,
    ahead: BTreeMap<String, Option<Slot>>,
    deleted_members: Vec<String>,
    /// Each sets or deletes a slot, and is rejected afterwards if its flag is set.
    runs: Vec<(String, Option<Slot>, bool)>,
    /// The command deletes this member after the runs.
    leaver: Option<String>,
    rooms: Vec<String>,
    start_min: i64,
    end_max: i64,
    limit: Option<usize>,
    descending: bool,
}

fn cases() -> impl Iterator<Item = Case> {
    let (room, member) = (|| "[xyz]", || "a/[pqr]");
    let slot =
        || (room(), 0..6_i64, 0..6_i64).prop_map(|(room, start, end)| Slot { room, start, end, ..Slot::default() });
    let (id, maybe) = (|| "a/[pqr]/[a-z]", || prop::option::weighted(0.8, slot()));
    let family = (
        prop::collection::btree_map("(a|a|a|aa|b)/[pqr]/[a-z]", slot(), 0..150),
        prop::collection::btree_map(id(), maybe(), 0..40),
        prop::collection::vec(member(), 0..2),
        prop::collection::vec((id(), maybe(), prop::bool::weighted(0.3)), 0..6),
        prop::option::weighted(0.2, member()),
    );
    let query = (prop::collection::vec(room(), 0..4), 0..4_i64, 0..7_i64, prop::option::of(0..6_usize), any::<bool>());
    let (strategy, mut runner) = ((family, query), TestRunner::deterministic());
    std::iter::repeat_with(move || {
        let ((stored, ahead, deleted_members, runs, leaver), query) = strategy.new_tree(&mut runner).unwrap().current();
        let (rooms, start_min, end_max, limit, descending) = query;
        Case { stored, ahead, deleted_members, runs, leaver, rooms, start_min, end_max, limit, descending }
    })
}

impl Case {
    fn answer(&self, bug: Option<Bug>) -> Value {
        let mut steps = Vec::new();
        for (id, slot, is_rejected) in &self.runs {
            let change = slot.as_ref().map_or(json!("delete"), |slot| json!({ "set": slot }));
            let mut inner = vec![json!({ "run": [format!("{SLOT}/{id}"), [change]] })];
            inner.extend(is_rejected.then(|| json!("reject")));
            steps.push(json!({ "try": ["club.member/a/agent", inner] }));
        }
        steps.extend(self.leaver.iter().map(|id| json!({ "try": [format!("club.member/{id}"), ["delete"]] })));
        let conditions =
            json!([["room", "in", self.rooms], ["start", "ge", self.start_min], ["end", "le", self.end_max]]);
        let (limit, descending) = (self.limit, self.descending);
        steps.push(
            json!({ "query": { "index": "room", "conditions": conditions, "limit": limit, "descending": descending } }),
        );
        let stored = self.stored.iter().map(|(id, slot)| (id.clone(), Some(slot.clone()))).collect();
        let (ahead, deleted_members) = (self.ahead.clone(), self.deleted_members.clone());
        let reply = Store { stored, ahead, deleted_members, bug, fetched: 0 }.reply(&steps.into()).unwrap();
        reply.as_array().unwrap().last().unwrap().clone()
    }

    fn expected(&self) -> Value {
        let mut all: BTreeMap<_, _> = self.stored.iter().map(|(id, slot)| (id, Some(slot))).collect();
        all.extend(self.ahead.iter().map(|(id, slot)| (id, slot.as_ref())));
        for (id, slot, _) in self.runs.iter().filter(|(.., is_rejected)| !is_rejected) {
            // A deleted id is retired, and deleting an unused one writes nothing.
            if all.get(id).map_or(slot.is_some(), Option::is_some) {
                all.insert(id, slot.as_ref());
            }
        }
        let is_orphan = |id: &str| self.deleted_members.iter().chain(&self.leaver).any(|member| id.starts_with(member));
        let matches =
            |slot: &Slot| self.rooms.contains(&slot.room) && slot.start >= self.start_min && slot.end <= self.end_max;
        let live = all.into_iter().filter(|(id, _)| id.starts_with("a/") && !is_orphan(id));
        let found = live.filter_map(|(id, slot)| slot.filter(|it| matches(it)).map(|it| (&it.room, it.start, id)));
        let mut found: Vec<_> = found.collect();
        found.sort();
        if self.descending {
            found.reverse();
        }
        found.iter().take(self.limit.unwrap_or(usize::MAX)).map(|(_, start, id)| json!([id, start])).collect()
    }
}

#[test]
fn answers_equal_a_plain_search() {
    for case in cases().take(berth_testkit_base::scaled(100) as usize) {
        assert_eq!(case.answer(None), case.expected(), "{case:?}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn the_plain_search_catches_planted_bugs() {
    for bug in [Bug::QuerySkipsOwnRuns, Bug::LimitBeforeMerge, Bug::QueryShowsOrphans, Bug::TryRunKeepsWrites] {
        assert!(cases().take(100).any(|case| case.answer(Some(bug)) != case.expected()), "{bug:?}");
    }
}
