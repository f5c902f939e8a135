//! The requests of a socket, from their arrival to their answers. Reads run at once, and commands when their queue says so.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use berth_shared::ids::Version;
use berth_shared::problem::Code;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::Request;
use http_body_util::Full;

use super::caller::Caller;
use super::envelope::{self, Effect};
use super::flights::{Flight, Flights, Landing};
use super::frames::Frames;
use super::message::{self, Id};
use super::queues::{QueueName, Queues, Step};
use super::subscriptions::Subscriptions;
use super::ticket::{Stored, Ticket};
use super::wire::Wire;
use crate::admission::Permit;
use crate::admission::callers::Hold;
use crate::api::Api;
use crate::api::answer::put_number;
use crate::forward::chain::{End, Place, Rules};
use crate::metrics::Route;
use crate::nodes::Nodes;
use crate::operations::problem::Problem;

/// Limits on the unanswered requests of one socket, and on their messages.
const OPEN_MAX: usize = 128;
const OPEN_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Limit on the queues that one socket remembers. Forgetting a broken one could change the order of commands.
const QUEUES_MAX: usize = 1024;
/// Time that an answer waits for the results of the queries that it settles.
const SETTLE_TIME: Duration = Duration::from_secs(1);

pub(super) struct Requests<N> {
    api: Arc<Api<N>>,
    open: BTreeMap<Id, Open>,
    /// The sum of the bytes in `open`.
    open_bytes: usize,
    queues: Queues<Command>,
    /// The place of the last command of each queue that runs any, with the number of its flight.
    last_places: BTreeMap<QueueName, (u64, Place)>,
    flights: Flights,
    /// A cancelled request yields `None`.
    running: FuturesUnordered<BoxFuture<'static, Option<Event>>>,
    is_leaving: bool,
    /// Runs while the gateway has no time for further refusals.
    pause: Option<BoxFuture<'static, ()>>,
    /// True if the client has asked for a queue per family.
    pub(super) orders_families: bool,
}

/// The other parts of a socket that requests use.
pub(super) struct Outlets<'a, N> {
    pub(super) caller: &'a Caller,
    pub(super) wire: &'a mut Wire,
    pub(super) subscriptions: &'a mut Subscriptions,
    pub(super) frames: &'a mut Frames<N>,
}

struct Open {
    bytes: usize,
    /// Set while the request may be cancelled.
    abort: Option<AbortHandle>,
    /// A command's part of the limit of its caller.
    _hold: Option<Hold>,
}

struct Admitted {
    request: Request<Full<Bytes>>,
    /// Set for a command.
    permit: Option<Permit>,
    hold: Option<Hold>,
}

struct Command {
    id: Id,
    request: Request<Full<Bytes>>,
    permit: Permit,
    effect: Effect,
    settle: Vec<Id>,
}

/// The future of an answer, which lacks its closing brace.
type Answer = BoxFuture<'static, BytesMut>;

enum Event {
    /// A request has its answer. If it has waited with `until`, the number of its flight is given too.
    Answered(Id, Option<u64>, BytesMut),
    /// The command of this flight has its answer.
    Ended(u64, Ticket, BytesMut),
    /// The command of this flight is accepted, and waits with `until`.
    Waits(u64, Ticket, Version, Answer),
    /// The command of this flight has not run, because an earlier one has failed.
    Held(u64, Ticket),
    /// The queries of this flight have had their time.
    Overdue(u64),
}

impl<N: Nodes> Requests<N> {
    pub(super) fn new(api: Arc<Api<N>>) -> Self {
        Self {
            api,
            open: BTreeMap::new(),
            open_bytes: 0,
            queues: Queues::new(),
            last_places: BTreeMap::new(),
            flights: Flights::default(),
            running: FuturesUnordered::new(),
            is_leaving: false,
            pause: None,
            orders_families: false,
        }
    }

    pub(super) fn contains(&self, id: Id) -> bool {
        self.open.contains_key(&id)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns whether the client should continue on a new socket, which remembers nothing.
    pub(super) fn is_worn_out(&self) -> bool {
        self.queues.count() > QUEUES_MAX
    }

    pub(super) fn flights(&self) -> &Flights {
        &self.flights
    }

    /// Ready if the socket's next message may be read.
    pub(super) fn poll_pause(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.pause.take_if(|pause| pause.poll_unpin(context).is_ready());
        if self.pause.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Starts, queues or refuses a request. `text` is its whole message.
    pub(super) fn arrive(&mut self, id: Id, asked: message::Request<'_>, text: &Bytes, outlets: &mut Outlets<'_, N>) {
        if self.is_leaving {
            return self.hold(id, outlets.wire);
        }
        let effect = Effect::of(&asked);
        let queue = effect.queue(self.orders_families);
        let Admitted { request, permit, hold } = match self.admit(&asked, text, &effect, outlets.caller) {
            Ok(admitted) => admitted,
            Err(problem) => {
                let operations = &self.api.operations;
                let pause = operations.entrance.charge_refusal();
                self.pause = (!pause.is_zero()).then(|| operations.seams.spawner.sleep(pause).boxed());

                self.refuse(id, envelope::path_of(&asked), problem, outlets.wire);
                if let Some(queue) = &queue {
                    self.queues.push_refused(queue);
                    self.advance(queue, outlets);
                }
                return;
            }
        };
        self.open.insert(id, Open { bytes: text.len(), abort: None, _hold: hold });
        self.open_bytes += text.len();
        let Some(permit) = permit else {
            let answer = self.answer(id, request, outlets.caller);
            return self.await_answer(id, None, answer);
        };
        let mut settle = asked.settle;
        settle.sort_unstable();
        settle.dedup();
        let command = Command { id, request, permit, effect, settle };
        if let Some(queue) = &queue {
            self.queues.push(queue, command, asked.is_behind);
            self.advance(queue, outlets);
        } else {
            self.start(command, None, outlets.caller);
        }
    }

    /// Ends a read or a wait. A command that has no outcome yet goes on, because those behind it depend on that.
    pub(super) fn cancel(&mut self, id: Id) {
        if let Some(abort) = self.open.get(&id).and_then(|open| open.abort.as_ref()) {
            abort.abort();
            self.close(id);
        }
    }

    /// Ends all reads and waits.
    pub(super) fn cancel_all(&mut self) {
        for id in self.open.keys().copied().collect::<Vec<_>>() {
            self.cancel(id);
        }
    }

    /// Returns the requests that have not started, and all later ones, to the client.
    pub(super) fn leave(&mut self, wire: &mut Wire) {
        self.is_leaving = true;
        for command in self.queues.take_waiting() {
            self.hold(command.id, wire);
        }
    }

    /// Deals with the next request that has got further.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, outlets: &mut Outlets<'_, N>) -> Poll<()> {
        let Poll::Ready(Some(event)) = self.running.poll_next_unpin(context) else { return Poll::Pending };
        match event {
            Some(Event::Answered(id, number, message)) => self.finish(id, number, message, outlets.wire),
            Some(Event::Ended(number, ticket, message)) => self.land(number, &ticket, (message, true), outlets),
            Some(Event::Held(number, ticket)) => {
                let Some(id) = self.flights.get_mut(number).map(|flight| flight.id) else { return Poll::Ready(()) };
                self.api.operations.metrics.socket_requests_held.increment();
                let mut message = message::begin(id);
                message.put_slice(b",\"held\":true");
                self.land(number, &ticket, (message, true), outlets);
            }
            Some(Event::Waits(number, ticket, version, answer)) => {
                let Some(id) = self.flights.get_mut(number).map(|flight| flight.id) else { return Poll::Ready(()) };
                self.await_answer(id, Some(number), answer);
                let mut message = message::begin(id);
                put_number(&mut message, ",\"stored\":", version);
                self.land(number, &ticket, (message, false), outlets);
            }
            Some(Event::Overdue(number)) => {
                if let Some(landing) = self.landing(number) {
                    landing.is_overdue = true;
                }
            }
            None => {}
        }
        Poll::Ready(())
    }

    /// Sends the outcomes that wait for nothing any more, each followed by the messages that it has held back. Returns whether
    /// there were any.
    pub(super) fn send_landed(&mut self, Outlets { wire, subscriptions, .. }: &mut Outlets<'_, N>) -> bool {
        let mut has_sent = false;
        while let Some((id, landing)) = self.flights.take_landed(|id| subscriptions.contains(id)) {
            let Landing { mut message, is_answer, refreshes, settles, .. } = landing;
            if settles {
                message.put_slice(b",\"settles\":true");
            }
            let fresh = refreshes.iter().filter(|(_, refresh, asked)| refresh.has_answered(*asked));
            if !refreshes.is_empty() && fresh.clone().count() == refreshes.len() {
                message.put_slice(b",\"settled\":true");
            }
            let updates: Vec<Bytes> = fresh.filter_map(|(id, ..)| subscriptions.take_held(*id)).collect();
            if !updates.is_empty() {
                message.put_slice(b",\"updates\":[");
                message.put_slice(&updates.join(&b","[..]));
                message.put_u8(b']');
            }
            wire.send(message::end(message));
            if is_answer {
                self.close(id);
            }
            subscriptions.release(&self.flights, wire);
            has_sent = true;
        }
        has_sent
    }

    /// A command takes its permit on arrival, so that the bodies in all queues are bounded together.
    fn admit(
        &self,
        asked: &message::Request<'_>,
        text: &Bytes,
        effect: &Effect,
        caller: &Caller,
    ) -> Result<Admitted, Problem> {
        if self.open.len() >= OPEN_MAX || self.open_bytes + text.len() > OPEN_BYTES_MAX {
            let detail = "a socket has at most 128 unanswered requests, with 2 MiB in all; this one was not applied";
            return Err(Problem::new(Code::Overloaded, detail));
        }
        self.api.operations.entrance.check_processor(&asked.method, envelope::path_of(asked))?;
        let request = envelope::open(asked, text)?;
        if *effect == Effect::Other {
            return Ok(Admitted { request, permit: None, hold: None });
        }
        let hold = self.api.operations.limits.hold_socket_command(&caller.principal)?;
        Ok(Admitted { request, permit: Some(self.api.operations.entrance.admit()?), hold })
    }

    fn refuse(&self, id: Id, path: &str, problem: Problem, wire: &mut Wire) {
        let operations = &self.api.operations;
        let (trace_id, now) = (operations.seams.random.next_u128(), operations.seams.clock.now());
        problem.log(trace_id);
        let response = problem.into_response(path, trace_id);
        operations.metrics.count_request(Route::Socket, response.status(), now, now);
        wire.send(message::end(envelope::answer(id, response)));
    }

    fn hold(&mut self, id: Id, wire: &mut Wire) {
        self.api.operations.metrics.socket_requests_held.increment();
        wire.send(message::with_member(id, "held", b"true"));
        self.close(id);
    }

    fn close(&mut self, id: Id) {
        self.open_bytes -= self.open.remove(&id).map_or(0, |open| open.bytes);
    }

    fn advance(&mut self, queue: &QueueName, outlets: &mut Outlets<'_, N>) {
        while let Some(step) = self.queues.step(queue) {
            match step {
                Step::Run(command) => self.start(command, Some(queue), outlets.caller),
                Step::Hold(command) => self.hold(command.id, outlets.wire),
            }
        }
    }

    fn answer(&self, id: Id, mut request: Request<Full<Bytes>>, caller: &Caller) -> Answer {
        caller.sign(&mut request);
        request.extensions_mut().insert(crate::api::OfSocket);
        let api = self.api.clone();
        Box::pin(async move { envelope::answer(id, api.answer(request).await) })
    }

    fn await_answer(&mut self, id: Id, flight: Option<u64>, answer: Answer) {
        let (answer, abort) = abortable(answer);
        if let Some(open) = self.open.get_mut(&id) {
            open.abort = Some(abort);
        }
        self.running.push(Box::pin(answer.map(move |message| Some(Event::Answered(id, flight, message.ok()?)))));
    }

    /// Starts a command, behind the running ones of its queue.
    fn start(
        &mut self,
        Command { id, mut request, permit, effect, settle }: Command,
        queue: Option<&QueueName>,
        caller: &Caller,
    ) {
        let family = effect.family();
        let entity = if let Effect::Command(entity) = effect { Some(entity) } else { None };
        let flight = Flight { id, entity, family, queue: queue.cloned(), queries: settle, landing: None };
        let number = self.flights.start(flight);
        let ticket = Ticket::new(Some(permit), queue.map(|queue| self.take_place(queue, number)));

        request.extensions_mut().insert(ticket.clone());
        let mut answer = self.answer(id, request, caller);
        self.running.push(Box::pin(async move {
            if let Some(place) = ticket.place()
                && !place.may_begin().await
            {
                return Some(Event::Held(number, ticket));
            }

            // After its acceptance, only `until` makes a command wait.
            let ended = poll_fn(|context| match (answer.poll_unpin(context), ticket.outcome()) {
                (Poll::Ready(message), _) => Poll::Ready(Ok(message)),
                (Poll::Pending, Some(Stored::Accepted(version))) => Poll::Ready(Err(version)),
                (Poll::Pending, _) => Poll::Pending,
            });
            let ended = ended.await;
            let is_held = ticket.is_held().await;
            Some(match ended {
                Ok(_) if is_held => Event::Held(number, ticket),
                Ok(message) => Event::Ended(number, ticket, message),
                Err(version) => Event::Waits(number, ticket, version, answer),
            })
        }));
    }

    /// The place of the flight with this `number` in its queue's chain.
    fn take_place(&mut self, queue: &QueueName, number: u64) -> Place {
        let first = || Place::first(Rules { rejection_passes: true, last_start: None });
        let place = self.last_places.get(queue).map_or_else(first, |(_, last)| last.next());
        self.last_places.insert(queue.clone(), (number, place.clone()));
        place
    }

    /// Prepares the message with a command's outcome for [`Self::send_landed`], and lets the queue go on.
    fn land(&mut self, number: u64, ticket: &Ticket, told: (BytesMut, bool), outlets: &mut Outlets<'_, N>) {
        let Some(flight) = self.flights.get_mut(number) else { return };
        let is_accepted = matches!(ticket.outcome(), Some(Stored::Accepted(_)));
        let settles = is_accepted && flight.family.as_ref().is_some_and(|root| outlets.frames.settle(root, flight.id));
        let settled = flight.queries.iter().filter(|_| is_accepted);
        let refreshes: Vec<_> = settled.filter_map(|id| outlets.subscriptions.refresh(*id)).collect();
        if !refreshes.is_empty() {
            let time = self.api.operations.seams.spawner.sleep(SETTLE_TIME);
            self.running.push(Box::pin(time.map(move |()| Some(Event::Overdue(number)))));
        }
        flight.landing = Some(Landing { message: told.0, is_answer: told.1, refreshes, settles, is_overdue: false });
        let Some((queue, place)) = flight.queue.clone().zip(ticket.place()) else { return };
        // Before any `held` that follows from it.
        self.send_landed(outlets);
        place.end(ticket.end());
        if self.last_places.get(&queue).is_some_and(|(last, _)| *last == number) {
            self.last_places.remove(&queue);
        }
        self.queues.finish(&queue, ticket.end() == End::Passed);
        self.advance(&queue, outlets);
    }

    /// Sends an answer. If the `stored` of its command still waits for queries, the answer takes its place.
    fn finish(&mut self, id: Id, flight: Option<u64>, message: BytesMut, wire: &mut Wire) {
        if let Some(landing) = flight.and_then(|number| self.landing(number)) {
            (landing.message, landing.is_answer) = (message, true);
            self.open.entry(id).and_modify(|open| open.abort = None);
        } else {
            wire.send(message::end(message));
            self.close(id);
        }
    }

    fn landing(&mut self, number: u64) -> Option<&mut Landing> {
        self.flights.get_mut(number)?.landing.as_mut()
    }
}
