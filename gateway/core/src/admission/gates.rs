//! A set of [gates](super::gate), which are made when they are first needed, and the [`Slot`] by which a request waits at one.
//!
//! No window shrinks below its floor, and the floors of many classes add up to more than a node can finish. So while a node is
//! [congested](super::congestion), its slow classes leave their own gates. Those that flood it share one gate, which makes the
//! flood a single class however it is spread. The others share a second one, whose window shrinks only at a higher latency.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::{BootInstant, Seams};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::NODE_BYTES_MAX;
use super::class::Sort;
use super::congestion::Congestion;
use super::fair_queue::Tenant;
use super::gate::{Abandoned, AdmissionGate, Bounds, Members, Place, QUICK_FOR, Report, Size};
use super::trend::Service;
use super::window::{Range, WAITING_FACTOR};
use crate::outcomes::IfAbandoned;

/// A window that was cut counts for this long after its last use.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// The refusals of a gate without an answer for this long show an outage, and are not reported.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// A gate with fewer requests is never blamed for a lack of places.
const CROWD_MIN: f64 = 16.0;
/// The window of a flood. Its floor is low, because those of all gateways add up.
const FLOOD_WINDOW: Range = Range { floor: 2, start: 512, max: u64::MAX };
const BYSTANDERS_WINDOW: Range = Range { floor: 16, ..FLOOD_WINDOW };

tokio::task_local! {
    static IS_ADMITTED: ();
}

/// Runs the parts of a request that has been admitted as a whole. They may wait at further gates, but none refuses them at once.
pub(crate) fn as_admitted<F: Future>(parts: F) -> impl Future<Output = F::Output> {
    IS_ADMITTED.scope((), parts)
}

/// Cheap to clone; clones share the gates.
#[derive(Clone, Debug)]
pub(super) struct Gates(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    latency_target: Duration,
    /// Limit on the gates that are kept without requests, for what their windows have learnt.
    idle_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    gates: HashMap<Key, AdmissionGate>,
    /// By the hash of the node's address. Those that have ended are dropped when the next one begins.
    congestions: HashMap<(u64, Sort), Congestion>,
    /// The gates that have requests, and the sum of those.
    active: usize,
    requests: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The hash of the node's address, if all requests go to one.
    pub(super) node: Option<u64>,
    /// The hash of the class or family, or a small number for a shared gate.
    pub(super) class: u64,
}

/// A request that arrives at a gate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) tenant: Tenant,
    pub(crate) now: BootInstant,
    /// True if it continues work that was admitted before, as a retry does.
    pub(crate) is_admitted: bool,
}

/// How full the gateway is when a request arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fullness {
    /// The share that is free of its last places.
    pub(super) reserve_left: f64,
    /// The requests that run at the request's node or wait for it.
    pub(super) at_node: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    Overloaded(Option<Report>),
    /// Nobody was answered while the request waited. That is an outage, which fewer requests would not end.
    Stuck,
}

/// How a request, or one attempt of it, has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    pub(crate) began: BootInstant,
    pub(crate) now: BootInstant,
    /// `None` if it has timed out or was shed.
    pub(crate) answer_bytes: Option<usize>,
    /// The time that it may have spent on the way.
    pub(crate) distance: Duration,
}

/// A request's place at a gate, released on drop. The request may run once it no longer [waits](Self::wait).
#[derive(Debug)]
pub(crate) struct Slot {
    gates: Gates,
    key: Key,
    /// The gate of its class or family. It differs from `key` at a congested node.
    own: Key,
    /// True if its node had no other request when it arrived.
    was_alone: bool,
    tenant: Tenant,
    place: Place,
}

impl Key {
    fn shared(node: u64, sort: Sort, floods: bool) -> Self {
        Self { node: Some(node), class: 2 * sort as u64 + u64::from(floods) }
    }
}

impl Fullness {
    /// For requests that wait without taking a place.
    pub(super) const IRRELEVANT: Self = Self { reserve_left: 1.0, at_node: 0 };
}

impl Gates {
    pub(super) fn new(latency_target: Duration, idle_max: usize) -> Self {
        Self(Arc::new(Shared { latency_target, idle_max, state: Mutex::default() }))
    }

    /// The last places of the gateway are a reserve for the gates and tenants that have few. The less is left of it, the fewer
    /// they may have.
    pub(super) fn join(
        &self,
        own: Key,
        Arrival { tenant, now, is_admitted }: Arrival,
        size: Size,
        Fullness { reserve_left, at_node }: Fullness,
        bounds: impl FnOnce() -> Bounds,
    ) -> Result<Slot, Refused> {
        let state = &mut *self.0.state.lock();
        if state.gates.len() - state.active > self.0.idle_max {
            state.gates.retain(|_, gate| gate.len() > 0);
        }
        let crowd = (state.requests / state.active.max(1)) as f64 * reserve_left / 2.0;
        let (mut key, mut gate) = (own, state.gates.entry(own).or_insert_with(|| AdmissionGate::new(bounds(), now)));
        gate.count_arrival(now);

        if let (Some(node), Members::AtNode { sort, kind, in_flight_min }) = (own.node, gate.members())
            && !gate.is_quick(now)
            && let Some(congestion) = state.congestions.get_mut(&(node, sort)).filter(|known| !known.has_ended(now))
        {
            let floods = !gate.is_demand_usual() && congestion.count(kind, own.class, now);
            key = Key::shared(node, sort, floods);
            let mut bounds =
                if floods { self.flood_bounds(congestion, at_node) } else { self.shared_bounds(BYSTANDERS_WINDOW) };
            bounds.range = bounds.range.at_least(in_flight_min / 4);
            gate = enter_shared(&mut state.gates, own, key, bounds, now);
        }

        let takes_last_places =
            reserve_left < 1.0 && gate.len() as f64 >= crowd.max(CROWD_MIN) && gate.is_heavy(tenant);
        let is_excess = takes_last_places || gate.refuses(tenant, size, self.0.latency_target / 2, now);
        if is_excess && !is_admitted && IS_ADMITTED.try_with(|()| ()).is_err() {
            return Err(refuse(gate, tenant, now));
        }

        let (before, place, after) = (gate.len(), gate.join(tenant, size), gate.len());
        state.recount(before, after);
        Ok(Slot { gates: self.clone(), key, own, was_alone: at_node <= 1, tenant, place })
    }

    /// Refuses a request that would wait too long at its own gate. One that passes has not joined it yet.
    pub(super) fn check(&self, key: Key, Arrival { tenant, now, .. }: Arrival, size: Size) -> Result<(), Refused> {
        let mut state = self.0.state.lock();
        let gate = state.gates.get_mut(&key).filter(|gate| gate.refuses(tenant, size, self.0.latency_target / 2, now));
        let Some(gate) = gate else { return Ok(()) };

        gate.count_arrival(now);
        Err(refuse(gate, tenant, now))
    }

    /// A flood begins with room for as many requests as have made the node slow, unless that is slow without them.
    fn flood_bounds(&self, congestion: &Congestion, at_node: u64) -> Bounds {
        let mut bounds = Bounds { members: Members::Flood, ..self.shared_bounds(FLOOD_WINDOW) };
        if congestion.is_waiting {
            bounds.aim.base_factor = WAITING_FACTOR;
        } else {
            bounds.range.start = at_node.max(BYSTANDERS_WINDOW.floor);
        }
        bounds
    }

    fn shared_bounds(&self, range: Range) -> Bounds {
        Bounds { members: Members::Bystanders, bytes_max: NODE_BYTES_MAX, ..Bounds::new(range, self.0.latency_target) }
    }

    pub(super) fn count_refusal(&self, key: Key, now: BootInstant) -> Refused {
        self.0.state.lock().gates.get_mut(&key).map_or(Refused::Overloaded(None), |gate| refuse(gate, 0, now))
    }

    fn count_leaver(&self, key: Key, began: BootInstant, now: BootInstant) {
        if now.since(began) >= self.0.latency_target / 2
            && let Some(gate) = self.0.state.lock().gates.get_mut(&key)
        {
            gate.count_leaver(now);
        }
    }

    /// The smallest window of each node that has any which is cut.
    pub(super) fn cut_limits(&self, now: BootInstant) -> HashMap<u64, u64> {
        let mut limits = HashMap::new();
        for (key, gate) in &self.0.state.lock().gates {
            // Classes leave a shared gate as soon as they are quick, so its window has no chance to recover.
            let is_shared = matches!(gate.members(), Members::Flood | Members::Bystanders);
            let since = now - if is_shared { QUICK_FOR } else { REMEMBERED_FOR };
            if let Some((node, limit)) = key.node.zip(gate.cut_limit(since)) {
                limits.entry(node).and_modify(|least| *least = limit.min(*least)).or_insert(limit);
            }
        }
        limits
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> (usize, usize) {
        let state = self.0.state.lock();
        (state.gates.len(), state.requests)
    }
}

impl State {
    fn note_slow_answer(&mut self, (node, sort): (u64, Sort), was_alone: bool, now: BootInstant) {
        if let Some(congestion) = self.congestions.get_mut(&(node, sort)).filter(|known| !known.has_ended(now)) {
            return congestion.note_slow_answer(was_alone, now);
        }
        self.congestions.retain(|_, known| !known.has_ended(now));
        self.congestions.insert((node, sort), Congestion::new(was_alone, now));

        // What these have learnt may not hold for the requests of a new congestion.
        for key in [false, true].map(|floods| Key::shared(node, sort, floods)) {
            if self.gates.get(&key).is_some_and(|gate| gate.len() == 0) {
                self.gates.remove(&key);
            }
        }
    }

    fn recount(&mut self, before: usize, after: usize) {
        self.requests = self.requests + after - before;
        self.active = self.active + usize::from(after > 0) - usize::from(before > 0);
    }
}

impl Slot {
    pub(crate) fn must_wait(&self) -> bool {
        matches!(self.place, Place::Waiting(..))
    }

    /// Waits for the request's turn, however long that takes.
    pub(crate) async fn turn(&mut self) {
        // A gate keeps the sender for as long as the slot waits.
        if let Place::Waiting(_, grant) = &mut self.place
            && let Ok(grant) = grant.await
        {
            self.place = Place::Running(grant);
        }
    }

    /// Waits for at most half of the request's `time`, because a command that is sent with too little time left would end with
    /// an unknown outcome. Returns the time that is left.
    pub(crate) async fn wait(&mut self, seams: &Seams, time: Duration) -> Result<Duration, Refused> {
        if !self.must_wait() {
            return Ok(time);
        }
        let began = seams.clock.now();
        let (gates, key) = (self.gates.clone(), self.key);
        let waiting = IfAbandoned::new(|| gates.count_leaver(key, began, seams.clock.now()));
        // Boxed, because every request would otherwise need room for this timer.
        let turn = Box::pin(seams.spawner.timeout(time / 2, self.turn())).await;
        waiting.finish();

        let now = seams.clock.now();
        if turn.is_some() {
            return Ok(time.saturating_sub(now.since(began)));
        }

        let mut state = self.gates.0.state.lock();
        let gate =
            state.gates.get_mut(&self.key).filter(|gate| gate.has_answered_since(began)).ok_or(Refused::Stuck)?;
        // A request with a short deadline shows no overload by missing it.
        let is_sign = time / 2 >= self.gates.0.latency_target;
        Err(Refused::Overloaded(is_sign.then(|| gate.count_refusal(self.tenant, now)).flatten()))
    }

    pub(crate) fn observe(&self, Outcome { began, now, answer_bytes, distance }: Outcome) {
        let Place::Running(grant) = self.place else { return };
        let sample = grant.sample(now.since(began), answer_bytes.is_some(), distance);
        let mut state = self.gates.0.state.lock();
        if let Some(gate) = state.gates.get_mut(&self.key) {
            gate.observe(self.tenant, sample, answer_bytes.unwrap_or(0) as u64, now);
        }

        if let Some(node) = self.own.node
            && let Some(own) = state.gates.get_mut(&self.own)
            && let Members::AtNode { sort, .. } = own.members()
        {
            let is_quick = sample.is_answered && sample.took < distance + self.gates.0.latency_target / 2;
            own.note_answer(is_quick, now);
            if !is_quick {
                state.note_slow_answer((node, sort), self.was_alone, now);
            }
        }
    }

    /// The request's own part of the time that it `took`, if it has waited for all that were running when it began.
    pub(crate) fn cost(&self, took: Duration) -> Duration {
        let Place::Running(grant) = self.place else { return took };
        took / (grant.others as u32 + 1)
    }

    /// Notes that the client has left, although the node may work on its request from `began` to `until`.
    pub(crate) fn abandon(&self, began: BootInstant, until: BootInstant) {
        if let Place::Running(grant) = self.place
            && let Some(gate) = self.gates.0.state.lock().gates.get_mut(&self.key)
        {
            gate.abandon(Abandoned { tenant: self.tenant, grant, began, until });
        }
    }

    /// Divides the slot of a running batch into one for each item.
    pub(crate) fn split(mut self) -> Vec<Self> {
        let mut slots = Vec::new();
        if let Place::Running(grant) = &mut self.place {
            for _ in 1..std::mem::replace(&mut grant.size.items, 1) {
                let place = Place::Running(*grant);
                let Self { key, own, was_alone, tenant, .. } = self;
                slots.push(Self { gates: self.gates.clone(), key, own, was_alone, tenant, place });
            }
        }
        slots.push(self);
        slots
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.gates.0.state.lock();
        let Some(gate) = state.gates.get_mut(&self.key) else { return };
        let before = gate.len();
        gate.leave(self.tenant, &mut self.place);

        let after = gate.len();
        state.recount(before, after);
        if after == 0 && self.gates.0.idle_max == 0 {
            state.gates.remove(&self.key);
        }
    }
}

/// Counts an arrival at the shared gate of this `key`, and tells the class's `own` gate how it fares there.
fn enter_shared(
    gates: &mut HashMap<Key, AdmissionGate>,
    own: Key,
    key: Key,
    bounds: Bounds,
    now: BootInstant,
) -> &mut AdmissionGate {
    let service = if gates.get(&key).is_some_and(AdmissionGate::is_full) { Service::HeldBack } else { Service::Slow };
    if let Some(own) = gates.get_mut(&own) {
        own.note_move(service);
    }

    let shared = gates.entry(key).or_insert_with(|| AdmissionGate::new(bounds, now));
    shared.count_arrival(now);
    shared
}

fn refuse(gate: &mut AdmissionGate, tenant: Tenant, now: BootInstant) -> Refused {
    let is_serving = gate.has_answered_since(now - STUCK_AFTER);
    Refused::Overloaded(gate.count_refusal(tenant, now).filter(|_| is_serving))
}
