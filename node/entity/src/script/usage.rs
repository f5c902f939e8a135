//! What the scripts of a node have cost: totals for metrics, the busiest entities for operators, and estimates for scheduling.
//! Pure: the caller passes the time, in microseconds.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use berth_types::key::parent_kind;

use super::{Attempt, BATCH_TIME_MAX, Cause};

/// Entities are counted in periods of this length, and the last two are reported.
const PERIOD_MICROS: u64 = 30 * 1_000_000;
/// Limit on the entities of one period. At the limit, the less busy half is dropped.
const ENTITIES_MAX: usize = 1024;
/// Limit on the entities that are reported.
const BUSIEST_MAX: usize = 10;
/// Limit on each table of estimates. A full one is emptied.
const ESTIMATES_MAX: usize = 4096;

/// The totals of one command of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandTotals {
    pub kind: String,
    /// The command's name, or `timer`, `delete` or `migrate`.
    pub action: String,
    pub runs: u64,
    pub processor_time: Duration,
    pub failures: BTreeMap<Cause, u64>,
}

/// What one entity's scripts have cost within the last minute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BusyEntity {
    /// As `kind/id`.
    pub entity: String,
    /// The action of its slowest run.
    pub action: String,
    pub slowest: Duration,
    pub runs: u64,
    pub processor_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    /// By the hash of kind and action. Bounded by the commands that were ever deployed.
    totals: BTreeMap<u64, CommandTotals>,
    period: u64,
    /// The present period and the one before, each by the hash of kind and id.
    entities: [HashMap<u64, BusyEntity>; 2],
    /// The estimate for an action of an entity, if it is slow.
    slow_entities: HashMap<u64, Duration>,
    /// The last two times of an action among a family's entities that were not known to be slow, if either was slow.
    slow_families: HashMap<u64, LastTimes>,
    /// The last two times of an action among the entities and families that are in neither table. One large entity thus
    /// says nothing about the others of its kind, and one tenant nothing about other tenants.
    actions: HashMap<u64, LastTimes>,
}

/// The processor times of two runs, the later one first.
#[derive(Clone, Copy, Debug, Default)]
struct LastTimes([Duration; 2]);

impl Usage {
    pub(super) fn charge(&mut self, attempt: Attempt<'_>, processor_time: Duration, time_micros: u64) {
        let totals = self.totals_of(attempt);
        totals.runs += 1;
        totals.processor_time += processor_time;
        self.charge_entity(attempt, processor_time, time_micros);
        self.update_estimates(attempt, processor_time);
    }

    pub(super) fn count_failure(&mut self, attempt: Attempt<'_>, cause: Cause) {
        *self.totals_of(attempt).failures.entry(cause).or_default() += 1;
    }

    pub(super) fn slow_estimate(&self, attempt: Attempt<'_>) -> Option<Duration> {
        let has_any = !self.slow_entities.is_empty();
        let own = has_any.then(|| self.slow_entities.get(&entity_action(attempt)).copied()).flatten();
        let usual = || {
            let of_family = family_action(attempt).and_then(|key| self.slow_families.get(&key));
            let of_kind = self.actions.get(&action(attempt));
            of_family.into_iter().chain(of_kind).map(|times| times.shorter()).max()
        };
        own.or_else(usual).filter(|estimate| *estimate >= BATCH_TIME_MAX)
    }

    pub(super) fn totals(&self) -> Vec<CommandTotals> {
        self.totals.values().cloned().collect()
    }

    pub(super) fn busiest(&mut self, time_micros: u64) -> Vec<BusyEntity> {
        self.advance(time_micros);
        let [mut all, earlier] = self.entities.clone();
        for (key, busy) in earlier {
            let sum = all.entry(key).or_insert_with(|| BusyEntity { entity: busy.entity, ..BusyEntity::default() });
            sum.add(&busy.action, busy.slowest, busy.runs, busy.processor_time);
        }
        let mut all: Vec<BusyEntity> = all.into_values().collect();
        all.sort_by(|one, other| (other.processor_time, &one.entity).cmp(&(one.processor_time, &other.entity)));
        all.truncate(BUSIEST_MAX);
        all
    }

    pub(super) fn forget(&mut self, entity: &str) {
        let (kind, id) = entity.split_once('/').unwrap_or_default();
        let key = hash(0, [kind, id]);
        self.entities.iter_mut().for_each(|period| drop(period.remove(&key)));
    }

    fn totals_of(&mut self, Attempt { kind, action, .. }: Attempt<'_>) -> &mut CommandTotals {
        let new = || CommandTotals { kind: kind.to_owned(), action: action.to_owned(), ..CommandTotals::default() };
        self.totals.entry(hash(0, [kind, action])).or_insert_with(new)
    }

    fn charge_entity(&mut self, Attempt { kind, id, action, .. }: Attempt<'_>, spent: Duration, time_micros: u64) {
        self.advance(time_micros);
        let present = &mut self.entities[0];
        if present.len() >= ENTITIES_MAX {
            let mut times: Vec<Duration> = present.values().map(|busy| busy.processor_time).collect();
            let median = *times.select_nth_unstable(ENTITIES_MAX / 2).1;
            present.retain(|_, busy| busy.processor_time > median);
        }
        let new = || BusyEntity { entity: [kind, id].join("/"), ..BusyEntity::default() };
        present.entry(hash(0, [kind, id])).or_insert_with(new).add(action, spent, 1, spent);
    }

    fn advance(&mut self, time_micros: u64) {
        let period = time_micros / PERIOD_MICROS;
        if period != self.period {
            let last = std::mem::take(&mut self.entities[0]);
            self.entities[1] = if period == self.period + 1 { last } else { HashMap::new() };
            self.period = period;
        }
    }

    fn update_estimates(&mut self, attempt: Attempt<'_>, spent: Duration) {
        let key = entity_action(attempt);
        let known = self.slow_entities.remove(&key);
        if known.is_none() {
            self.update_shared_estimates(attempt, spent);
        }
        // It falls slowly, so that one quick run between slow ones changes little.
        let estimate = spent.max(known.unwrap_or_default() / 2);
        if estimate >= BATCH_TIME_MAX {
            with_room(&mut self.slow_entities).insert(key, estimate);
        }
    }

    /// Counts the run of an entity that was not known to be slow.
    fn update_shared_estimates(&mut self, attempt: Attempt<'_>, spent: Duration) {
        let family = family_action(attempt);
        let known = family.and_then(|key| self.slow_families.remove(&key));
        if known.is_none() {
            let times = with_room(&mut self.actions).entry(action(attempt)).or_default();
            *times = times.after(spent);
        }

        let times = known.unwrap_or_default().after(spent);
        if let Some(key) = family.filter(|_| times.longer() >= BATCH_TIME_MAX) {
            with_room(&mut self.slow_families).insert(key, times);
        }
    }
}

impl LastTimes {
    fn after(self, spent: Duration) -> Self {
        Self([spent, self.0[0]])
    }

    fn shorter(self) -> Duration {
        self.0[0].min(self.0[1])
    }

    fn longer(self) -> Duration {
        self.0[0].max(self.0[1])
    }
}

impl BusyEntity {
    fn add(&mut self, action: &str, slowest: Duration, runs: u64, processor_time: Duration) {
        if slowest >= self.slowest {
            action.clone_into(&mut self.action);
            self.slowest = slowest;
        }
        self.runs += runs;
        self.processor_time += processor_time;
    }
}

fn with_room<T>(estimates: &mut HashMap<u64, T>) -> &mut HashMap<u64, T> {
    if estimates.len() >= ESTIMATES_MAX {
        estimates.clear();
    }
    estimates
}

fn action(Attempt { code, kind, action, .. }: Attempt<'_>) -> u64 {
    hash(code as u64, [kind, action])
}

/// `None` for a kind without a parent, which has only one entity in each family.
fn family_action(Attempt { code, kind, id, action }: Attempt<'_>) -> Option<u64> {
    let (root, _) = parent_kind(kind).and_then(|_| id.split_once('/'))?;
    Some(hash(code as u64, [kind, root, action]))
}

fn entity_action(Attempt { code, kind, id, action }: Attempt<'_>) -> u64 {
    hash(code as u64, [kind, id, action])
}

/// Hashes stand in for names, so that a lookup allocates nothing. A collision would only mix up two figures.
fn hash<const N: usize>(seed: u64, names: [&str; N]) -> u64 {
    names.iter().fold(seed, |hash, name| xxh3_64_with_seed(name.as_bytes(), hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_millis(80);
    const QUICK: Duration = Duration::from_micros(30);

    fn attempt(id: &str) -> Attempt<'_> {
        Attempt { code: 1, kind: "board", id, action: "draw" }
    }

    #[test]
    fn one_slow_entity_says_nothing_about_others() {
        let mut usage = Usage::default();
        (0..5).for_each(|_| usage.charge(attempt("large"), SLOW, 0));
        assert_eq!(usage.slow_estimate(attempt("large")), Some(SLOW));
        assert_eq!(usage.slow_estimate(attempt("small")), None);
        assert_eq!(usage.slow_estimate(Attempt { code: 2, ..attempt("large") }), None);
        usage.charge(attempt("another"), SLOW, 0);
        assert_eq!(usage.slow_estimate(attempt("new")), Some(SLOW), "two in a row were slow");
        usage.charge(attempt("large"), QUICK, 0);
        assert_eq!(usage.slow_estimate(attempt("large")), Some(SLOW / 2));
        (0..4).for_each(|_| usage.charge(attempt("large"), QUICK, 0));
        assert_eq!(usage.slow_estimate(attempt("large")), None);
    }

    fn child(id: &str) -> Attempt<'_> {
        Attempt { kind: "org.board", ..attempt(id) }
    }

    #[test]
    fn new_ids_of_slow_tenants_leave_others_quick() {
        let mut usage = Usage::default();
        usage.charge(child("a/first"), SLOW, 0);
        assert_eq!(usage.slow_estimate(child("a/new")), None, "one slow entity");
        usage.charge(child("a/second"), SLOW, 0);
        assert_eq!(usage.slow_estimate(child("a/new")), Some(SLOW));
        assert_eq!(usage.slow_estimate(child("healthy/new")), None, "one slow tenant");

        usage.charge(child("b/first"), SLOW, 0);
        assert_eq!(usage.slow_estimate(child("healthy/new")), Some(SLOW), "two tenants in a row were slow");
        usage.charge(child("healthy/first"), QUICK, 0);

        for number in 0..5 {
            usage.charge(child(&format!("a/{number}")), SLOW, 0);
            usage.charge(child(&format!("b/{number}")), SLOW, 0);
            assert_eq!(usage.slow_estimate(child("healthy/new")), None);

            usage.charge(child(&format!("healthy/{number}")), QUICK, 0);
            assert_eq!(["a/new", "b/new"].map(|id| usage.slow_estimate(child(id))), [Some(SLOW); 2]);
        }
    }

    #[test]
    fn a_tenant_recovers_with_a_quick_run() {
        let mut usage = Usage::default();
        usage.charge(child("a/1"), SLOW, 0);
        usage.charge(child("a/2"), SLOW, 0);

        usage.charge(child("a/3"), QUICK, 0);
        assert_eq!(usage.slow_estimate(child("a/new")), None);
        assert_eq!(usage.slow_estimate(child("a/1")), Some(SLOW));

        usage.charge(child("a/4"), QUICK, 0);
        assert!(usage.slow_families.is_empty());
    }

    #[test]
    fn the_busiest_entity_stands_out_among_many() {
        let mut usage = Usage::default();
        for number in 0..20 * ENTITIES_MAX as u64 {
            let time_micros = number * 2000;
            usage.charge(attempt(&number.to_string()), QUICK, time_micros);
            if number % 1024 == 0 {
                usage.charge(attempt("large"), SLOW, time_micros);
            }
        }
        assert!(usage.entities.iter().all(|period| period.len() <= ENTITIES_MAX));
        let (entity, action) = ("board/large".to_owned(), "draw".to_owned());
        let busiest = usage.busiest(PERIOD_MICROS);
        assert_eq!(busiest[0], BusyEntity { entity, action, slowest: SLOW, runs: 20, processor_time: 20 * SLOW });
        usage.forget("board/large");
        assert_eq!(usage.busiest(PERIOD_MICROS)[0].processor_time, QUICK);
        assert_eq!(usage.busiest(3 * PERIOD_MICROS), []);
        assert_eq!(usage.totals()[0].runs, 20 * ENTITIES_MAX as u64 + 20);
    }
}
