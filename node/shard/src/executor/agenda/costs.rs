//! Measures the decisions of messages and timers, and estimates the next ones from that. The estimates only size turns, so
//! a wrong one changes no result. Nothing here is stored.

use std::cell::Cell;
use std::time::Duration;

use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64;

use berth_shared::key::EntityKey;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::{BootInstant, Seams};

use crate::Shard;
use crate::executor::command::Command;
use crate::executor::undecided::Undecided;

/// The work of one turn. A turn ends with a commit, so it is longer where that takes long.
pub(crate) const TURN: TimeLimit = TimeLimit::from_millis(20).plus_trips(1);
/// About the cost of passing a message through a backlog. A cheaper one holds up others less if it runs at once.
const STORING: Duration = Duration::from_micros(150);
/// The estimate for a kind that has not run yet.
const UNKNOWN: Duration = Duration::from_millis(2);
/// An entity gets an estimate of its own from this cost on.
const EXPENSIVE: Duration = Duration::from_millis(1);
/// Limit on those estimates per shard. A full table is emptied.
const ENTITIES_MAX: usize = 1024;

thread_local! {
    static PRETENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Lets the decision on this thread count as slow. Only simulated kinds call it, because their clock stands still while
/// they run. Like a planted bug, it has no effect without debug assertions.
pub fn pretend(time: Duration) {
    if cfg!(debug_assertions) {
        PRETENDED.set(time);
    }
}

fn take_pretended() -> Duration {
    if cfg!(debug_assertions) { PRETENDED.take() } else { Duration::ZERO }
}

/// The keys of both tables are a hash, and whether the estimate is for timers.
#[derive(Debug, Default)]
pub(crate) struct Costs {
    /// The average of the entities that were not known to be expensive. Bounded by the kinds that have run.
    kinds: HashMap<(u64, bool), Duration>,
    entities: HashMap<(u64, bool), Duration>,
    /// The sum of the times for which messages that ran on arrival have held up those behind them.
    pub(super) held_up: Duration,
}

/// The measurement of one decision.
pub(in crate::executor) struct Meter {
    began: BootInstant,
    /// The work that a job has done for it.
    prepared: Duration,
}

impl Costs {
    pub(crate) fn estimate(&self, entity: &EntityKey, is_timer: bool) -> Duration {
        let own = self.entities.get(&(entity.own_hash(), is_timer));
        own.or_else(|| self.kinds.get(&(xxh3_64(entity.kind().as_bytes()), is_timer))).copied().unwrap_or(UNKNOWN)
    }

    fn charge(&mut self, entity: &EntityKey, is_timer: bool, spent: Duration) {
        let known = self.entities.remove(&(entity.own_hash(), is_timer));
        if known.is_none() {
            let usual = self.kinds.entry((xxh3_64(entity.kind().as_bytes()), is_timer)).or_insert(spent);
            *usual = (*usual * 3 + spent) / 4;
        }

        // It falls slowly, so that a quick run between slow ones changes little.
        let estimate = spent.max(known.unwrap_or_default() * 3 / 4);
        if estimate >= EXPENSIVE {
            if self.entities.len() >= ENTITIES_MAX {
                self.entities.clear();
            }
            self.entities.insert((entity.own_hash(), is_timer), estimate);
        }
    }
}

impl Meter {
    /// Returns `None` unless the command is a message or a timer.
    pub(in crate::executor) fn start(command: &Command, seams: &Seams) -> Option<Self> {
        (command.is_timer() || command.envelope().is_some()).then(|| {
            pretend(Duration::ZERO);
            let prepared = command.ahead.prepared.as_ref().map_or(Duration::ZERO, |prepared| prepared.work);
            Self { began: seams.clock.now(), prepared }
        })
    }

    /// Ends a measurement. One that has ended before the kind's code has run to its end says nothing about the cost.
    pub(in crate::executor) fn charge(self, command: &Command, undecided: Option<&Undecided>, shard: &Shard) {
        let has_run =
            matches!(undecided, None | Some(Undecided::Rows(_) | Undecided::HeldBack(_) | Undecided::Failed(..)));
        if !has_run {
            return;
        }
        let spent = self.prepared + shard.seams.clock.now().since(self.began) + take_pretended();

        let mut costs = shard.costs.lock();
        costs.charge(&command.key, command.is_timer(), spent);
        if command.received().is_some() {
            // Limited, because the thread may have lost its processor during a quick decision.
            costs.held_up += spent.saturating_sub(STORING).min(shard.seams.time(TURN) / 2);
        }
    }
}
