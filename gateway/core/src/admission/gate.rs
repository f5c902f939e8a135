//! A gate lets as many requests run as its [window](super::window) allows. The others wait in a [fair queue](super::fair_queue).
//! Pure, except that it wakes its waiters.
//!
//! Nothing is refused until a request has waited in vain, so a burst drains. From then on the gate is
//! [overloaded](super::overload), and at once refuses the requests that would wait for more than a moment.
//!
//! A tenant's own weight counts twice against the window. So one tenant gets at most half of it, and two get two thirds. That
//! leaves room for the next tenant, however slow the requests of the others are.
//!
//! A node goes on with a request whose client has left. So its weight stays in the window until a later request is answered, or its
//! time is over. Otherwise impatient clients could send any load.

use std::collections::VecDeque;
use std::time::Duration;

use berth_shared::seam::BootInstant;
use tokio::sync::oneshot;

use super::class::{BYTES_PER_WEIGHT, Sort};
use super::fair_queue::{FairQueue, Number, Tenant};
use super::overload::Overload;
use super::trend::{Service, Trend};
use super::window::{Aim, Demand, Range, Sample, Window};

/// An overloaded gate lets at least this many requests wait.
const WAITING_MIN: f64 = 2.0;
/// If this many clients give up their wait before the queue has drained, they have waited in vain.
const LEAVERS_MIN: u32 = 8;
/// The size of answers is a moving average over about this many.
const ANSWERS_AVERAGED: u64 = 8;
/// A class counts as quick for this long after a quick answer.
pub(super) const QUICK_FOR: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) range: Range,
    pub(super) aim: Aim,
    /// Limit on the items in flight, whatever they weigh.
    pub(super) running_max: u64,
    /// Limit on the bytes of the bodies and expected answers in flight.
    pub(super) bytes_max: u64,
    /// Limit on the requests that a new one may have to wait for.
    pub(super) waiting_max: usize,
    pub(super) members: Members,
}

/// The requests that a gate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Members {
    /// A family, or a class that goes to no single node.
    Own,
    /// A class at one node, while that is not congested or the class is quick. `in_flight_min` sizes the gates that it has otherwise.
    AtNode { sort: Sort, kind: Tenant, in_flight_min: u64 },
    /// The classes that flood a congested node.
    Flood,
    /// The other classes that are slow at that node.
    Bystanders,
}

/// The size of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    /// More than one only for a batch.
    pub(super) items: u64,
    /// That of each item.
    pub(super) weight: u64,
}

/// A request's part of the window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) size: Size,
    /// The weight that counted against the window when it began.
    pub(super) load: u64,
    /// The items that were running then.
    pub(super) others: u64,
}

#[derive(Debug)]
pub(super) enum Place {
    Running(Grant),
    Waiting(Number, oneshot::Receiver<Grant>),
}

/// Refusals that have lasted, since the last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) refused: u64,
    /// True if the tenant of the last one has most of the waiting requests.
    pub(crate) is_one_tenant: bool,
}

#[derive(Debug)]
pub(super) struct AdmissionGate {
    bounds: Bounds,
    window: Window,
    trend: Trend,
    queue: FairQueue<(Size, oneshot::Sender<Grant>)>,
    /// The items in flight, and their weight.
    running: u64,
    held: u64,
    /// These count only towards the weight, in the order in which their clients have left.
    abandoned: VecDeque<Abandoned>,
    /// The clients that have given up their wait since the queue was last empty.
    leavers: u32,
    answer_bytes: u64,
    /// The items that were answered within about the last second.
    rate: f64,
    observed_at: BootInstant,
    answered_at: Option<BootInstant>,
    /// The time of its class's last answer, at whichever gate, if that was quick.
    quick_at: Option<BootInstant>,
    /// True if its class's last request went to a shared gate. The window then stays, so that those who still wait here get through.
    is_left: bool,
    overload: Option<Box<Overload>>,
}

/// A request that was sent, and whose answer nobody awaits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Abandoned {
    pub(super) tenant: Tenant,
    pub(super) grant: Grant,
    pub(super) began: BootInstant,
    pub(super) until: BootInstant,
}

impl Grant {
    pub(super) fn sample(self, took: Duration, is_answered: bool, distance: Duration) -> Sample {
        Sample { load: self.load, others: self.others, weight: self.size.weight, took, is_answered, distance }
    }
}

impl Bounds {
    /// Only its window bounds such a gate.
    pub(super) fn new(range: Range, latency_target: Duration) -> Self {
        Self {
            range,
            aim: Aim::new(latency_target),
            running_max: u64::MAX,
            bytes_max: u64::MAX,
            waiting_max: usize::MAX,
            members: Members::Own,
        }
    }
}

impl AdmissionGate {
    pub(super) fn new(bounds: Bounds, now: BootInstant) -> Self {
        let (queue, running, held, answer_bytes, rate, answered_at, overload) = Default::default();
        let window = Window::new(bounds.range, bounds.aim);
        Self {
            bounds,
            window,
            trend: Trend::new(now),
            abandoned: VecDeque::new(),
            leavers: 0,
            queue,
            running,
            held,
            answer_bytes,
            rate,
            observed_at: now,
            answered_at,
            quick_at: None,
            is_left: false,
            overload,
        }
    }

    /// The running items and the waiting requests.
    pub(super) fn len(&self) -> usize {
        self.running as usize + self.queue.len()
    }

    pub(super) fn members(&self) -> Members {
        self.bounds.members
    }

    /// The window, if it is smaller than usual and has been in use `since` then.
    pub(super) fn cut_limit(&self, since: BootInstant) -> Option<u64> {
        (self.window.is_cut() && self.observed_at >= since).then(|| self.window.limit())
    }

    pub(super) fn has_answered_since(&self, time: BootInstant) -> bool {
        self.answered_at > Some(time)
    }

    pub(super) fn is_demand_usual(&self) -> bool {
        match self.bounds.members {
            Members::Own | Members::AtNode { .. } => self.trend.is_usual(),
            Members::Flood => false,
            Members::Bystanders => true,
        }
    }

    /// Notes that the last arrival has gone on to a shared gate, and how it fares there.
    pub(super) fn note_move(&mut self, service: Service) {
        self.trend.note_service(service);
        self.is_left = true;
    }

    pub(super) fn note_answer(&mut self, is_quick: bool, now: BootInstant) {
        self.quick_at = is_quick.then_some(now);
    }

    pub(super) fn is_quick(&self, now: BootInstant) -> bool {
        self.quick_at.is_some_and(|at| now.since(at) < QUICK_FOR)
    }

    /// True if the tenant has at least half as much at this gate as the average one.
    pub(super) fn is_heavy(&self, tenant: Tenant) -> bool {
        let own = self.queue.held_by(tenant) + self.queue.len_of(tenant) as u64 + self.held / self.running.max(1);
        2 * own * self.queue.tenants() as u64 >= self.held + self.queue.len() as u64
    }

    /// True if a new request would wait too long. Those of quiet tenants may wait for `wait_max`, and the others for half as long.
    pub(super) fn refuses(&self, tenant: Tenant, size: Size, wait_max: Duration, now: BootInstant) -> bool {
        if self.queue.len() == 0 || self.may_start(tenant, size) {
            return false;
        }

        let ahead = self.queue.ahead_of(tenant);
        let is_too_far_back = |overload: &Overload| {
            let usual = (self.rate * wait_max.as_secs_f64() / 2.0 / size.items as f64).max(WAITING_MIN);
            !overload.has_ended(now) && ahead as f64 >= if overload.is_quiet(tenant) { 2.0 * usual } else { usual }
        };
        ahead >= self.bounds.waiting_max || self.overload.as_deref().is_some_and(is_too_far_back)
    }

    pub(super) fn count_arrival(&mut self, now: BootInstant) {
        self.trend.count(now);
        self.trend.note_service(if self.is_full() { Service::HeldBack } else { Service::Quick });
        self.is_left = false;
        if self.queue.len() == 0 {
            self.leavers = 0;
        }

        while let Some(Abandoned { tenant, grant, began, until }) = self.end_abandoned_if(|first| now >= first.until) {
            self.observe(tenant, grant.sample(until.since(began), false, Duration::ZERO), 0, now);
        }
    }

    /// Counts a client that has given up its wait.
    pub(super) fn count_leaver(&mut self, now: BootInstant) {
        self.leavers = self.leavers.saturating_add(1);
        if self.leavers >= LEAVERS_MIN && self.overload.as_ref().is_none_or(|overload| overload.has_ended(now)) {
            self.overload = Some(Box::new(Overload::new(now)));
        }
    }

    /// Keeps the weight of a running request beyond its [end](Self::leave).
    pub(super) fn abandon(&mut self, request: Abandoned) {
        self.held += request.grant.size.weight;
        self.queue.hold(request.tenant, request.grant.size.weight);
        self.abandoned.push_back(request);
    }

    pub(super) fn count_refusal(&mut self, tenant: Tenant, now: BootInstant) -> Option<Report> {
        self.overload.take_if(|overload| overload.has_ended(now));
        let refused = self.overload.get_or_insert_with(|| Box::new(Overload::new(now))).count_refusal(now)?;
        Some(Report { refused, is_one_tenant: 2 * self.queue.len_of(tenant) > self.queue.len() + 1 })
    }

    pub(super) fn join(&mut self, tenant: Tenant, size: Size) -> Place {
        if self.may_start(tenant, size) {
            return Place::Running(self.start(tenant, size));
        }
        let (sender, grant) = oneshot::channel();
        Place::Waiting(self.queue.push(tenant, (size, sender)), grant)
    }

    /// Ends a request, whether it runs or waits.
    pub(super) fn leave(&mut self, tenant: Tenant, place: &mut Place) {
        match place {
            Place::Running(grant) => self.release(tenant, grant.size),
            Place::Waiting(number, grant) => match grant.try_recv() {
                Ok(grant) => self.release(tenant, grant.size),
                Err(_) => drop(self.queue.remove(tenant, *number)),
            },
        }
        self.start_waiters();
    }

    fn end_abandoned_if(&mut self, has_ended: impl FnOnce(&mut Abandoned) -> bool) -> Option<Abandoned> {
        let ended = self.abandoned.pop_front_if(has_ended)?;
        self.held -= ended.grant.size.weight;
        self.queue.release(ended.tenant, ended.grant.size.weight);
        self.start_waiters();
        Some(ended)
    }

    fn start_waiters(&mut self) {
        while self.queue.peek().is_some_and(|(tenant, (size, _))| self.has_room(tenant, *size))
            && let Some((tenant, (size, waiter))) = self.queue.pop()
        {
            // A waiter keeps its receiver until it has left.
            let _ = waiter.send(self.start(tenant, size));
        }
    }

    pub(super) fn observe(&mut self, tenant: Tenant, sample: Sample, answer_bytes: u64, now: BootInstant) {
        let passed = now.since(self.observed_at);
        self.observed_at = self.observed_at.max(now);
        self.rate /= 1.0 + passed.as_secs_f64();
        if sample.is_answered {
            while self.end_abandoned_if(|first| first.began <= now - sample.took).is_some() {}
            self.rate += 1.0;
            self.answered_at = Some(now);
            self.answer_bytes = (self.answer_bytes * (ANSWERS_AVERAGED - 1) + answer_bytes) / ANSWERS_AVERAGED;
        }

        self.overload.take_if(|overload| overload.has_ended(now));
        if let Some(overload) = &mut self.overload {
            overload.charge(tenant, sample.weight as f64 * sample.took.as_secs_f64());
        }

        let demand = match self.overload {
            _ if self.is_demand_usual() => Demand::Usual,
            None => Demand::Raised,
            Some(_) => Demand::Excessive,
        };
        if !self.is_left {
            self.window.observe(sample, passed, demand, self.is_full());
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() > 0 || self.overload.is_some()
    }

    /// A new request overtakes only tenants that hold more. Otherwise small batches could keep a large one waiting.
    fn may_start(&self, tenant: Tenant, size: Size) -> bool {
        let is_first = self.queue.peek().is_none_or(|(next, _)| self.queue.held_by(tenant) < self.queue.held_by(next));
        is_first && self.has_room(tenant, size)
    }

    /// The last request may exceed the window, so that one of any weight can run.
    fn has_room(&self, tenant: Tenant, size: Size) -> bool {
        let bytes = (self.held - self.running - self.abandoned.len() as u64) * BYTES_PER_WEIGHT;
        self.load(tenant) < self.window.limit()
            && bytes < self.bounds.bytes_max
            && self.running + size.items <= self.bounds.running_max
    }

    fn load(&self, tenant: Tenant) -> u64 {
        self.held + self.queue.held_by(tenant)
    }

    fn start(&mut self, tenant: Tenant, size: Size) -> Grant {
        let size = Size { weight: size.weight + self.answer_bytes / BYTES_PER_WEIGHT, ..size };
        let load = self.load(tenant) + (size.items - 1) * size.weight;
        let others = self.running + size.items - 1;

        self.running += size.items;
        self.held += size.items * size.weight;
        self.queue.hold(tenant, size.items * size.weight);
        Grant { size, load, others }
    }

    fn release(&mut self, tenant: Tenant, size: Size) {
        self.running -= size.items;
        self.held -= size.items * size.weight;
        self.queue.release(tenant, size.items * size.weight);
    }
}
