//! One socket from its first message to its close. A single task polls all its parts, so they need no locks, and what one of
//! them sends is in order with the rest.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::seam::network::Stream;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde_json::value::RawValue;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use super::caller::{Caller, Opening};
use super::frames::Frames;
use super::joins::Joins;
use super::message::{self, Features, Id, Incoming};
use super::pace::Pace;
use super::patches::Patches;
use super::requests::{Outlets, Requests};
use super::subscriptions::Subscriptions;
use super::watches::{Carriers, Watches};
use super::wire::{End, Received, Wire};
use crate::api::Api;
use crate::nodes::Nodes;
use crate::operations::problem::Problem;
use crate::operations::streams::StreamPermit;

/// Time limit for the first message.
const AUTH_TIME: Duration = Duration::from_secs(5);
/// Time limit for the last messages and the close.
const CLOSE_TIME: Duration = Duration::from_secs(2);
/// Time after `leave` for the requests that have crossed it. They get `held`, whereas a close would leave their outcome unknown.
const CROSSING_TIME: Duration = Duration::from_millis(500);
/// Time for the queued commands of a client that has closed its socket, as a page does when its user leaves.
const FINISH_TIME: Duration = Duration::from_secs(5);
/// Time between two checks for silence and stalls.
const TICK: Duration = Duration::from_millis(2500);
/// Limit on the messages that no other limit of rate covers. A burst has room for all watches of a socket, twice.
const CONTROLS_PER_SECOND: u32 = 200;
const CONTROLS_BURST: u32 = 2048;
/// Rounds after which other tasks get the thread.
const ROUNDS_MAX: usize = 32;
/// The time for which a socket of an overloaded gateway lets its work gather.
const REST: Duration = Duration::from_millis(150);
/// Close codes. Those of problems are this base plus their status.
const GOING_AWAY: u16 = 1001;
const PROBLEM_BASE: u16 = 4000;

struct Session<'a, N> {
    api: Arc<Api<N>>,
    wire: &'a mut Wire,
    caller: Caller,
    /// The check of a new token, during which no further message is read.
    renewal: Option<BoxFuture<'static, Result<Caller, Problem>>>,
    lapse: BoxFuture<'static, Problem>,
    /// Completes when the gateway leaves. `None` once the client was told to leave.
    ending: Option<BoxFuture<'static, ()>>,
    /// Runs for `CROSSING_TIME` once the client was told to leave.
    crossing: Option<BoxFuture<'static, ()>>,
    tick: BoxFuture<'static, ()>,
    rest: Option<BoxFuture<'static, ()>>,
    controls: Pace,
    requests: Requests<N>,
    watches: Watches,
    joins: Joins,
    subscriptions: Subscriptions,
    frames: Frames<N>,
    /// True once the client has chosen its features.
    has_chosen: bool,
    _permit: StreamPermit,
}

/// Serves a socket to its end. The phases are boxed, so that an idle socket has only the memory of its session.
pub(super) async fn serve<N: Nodes>(api: Arc<Api<N>>, opening: Opening, stream: Stream) {
    let operations = &api.operations;
    let mut wire = Box::pin(Wire::new(stream, operations.seams.clock.clone())).await;
    let end = match Box::pin(greet(&api, opening, &mut wire)).await {
        Ok((caller, permit)) => Session::new(api.clone(), &mut wire, caller, permit).run().await,
        Err(end) => end,
    };
    let code = match end {
        End::Lost => return,
        End::Closed => None,
        End::Left => Some(GOING_AWAY),
        End::Refused(problem) => {
            let code = PROBLEM_BASE + problem.status().as_u16();
            wire.send(message::farewell(problem, operations.seams.random.next_u128()));
            Some(code)
        }
    };
    if let Some(code) = code {
        operations.metrics.count_socket_closed(code);
    }
    // The client may be gone already.
    let _ = Box::pin(operations.seams.spawner.timeout(CLOSE_TIME, wire.close(code))).await;
}

/// Reads and checks the first message.
async fn greet<N: Nodes>(api: &Api<N>, opening: Opening, wire: &mut Wire) -> Result<(Caller, StreamPermit), End> {
    let operations = &api.operations;
    let first = async {
        loop {
            if let Received::Text(text) = poll_fn(|context| wire.poll_receive(context)).await? {
                return Ok::<_, End>(text);
            }
        }
    };
    let text = operations.seams.spawner.timeout(AUTH_TIME, first).await;
    let text = text.ok_or_else(|| Problem::too_slow("the first message has not arrived within 5 s"))??;
    let Incoming::Auth(token) = Incoming::parse(&text)? else {
        return Err(Problem::invalid(r#"the first message must be {"auth":"TOKEN"}, or {"auth":null}"#).into());
    };
    let caller = Caller::authenticate(operations.clone(), Arc::new(opening), token).await?;
    let permit = operations.limits.enter_stream(&caller.principal)?;
    wire.trust();
    wire.send(caller.greeting(operations));
    Ok((caller, permit))
}

impl<'a, N: Nodes> Session<'a, N> {
    fn new(api: Arc<Api<N>>, wire: &'a mut Wire, caller: Caller, permit: StreamPermit) -> Box<Self> {
        let operations = &api.operations;
        operations.metrics.sockets.add(1);
        Box::new(Self {
            wire,
            renewal: None,
            lapse: caller.lapse(operations),
            ending: Some(permit.dismissal(operations.seams.spawner)),
            crossing: None,
            tick: operations.seams.spawner.sleep(TICK).boxed(),
            controls: Pace::new(CONTROLS_PER_SECOND, CONTROLS_BURST, operations.seams.clock.now()),
            requests: Requests::new(api.clone()),
            watches: Watches::default(),
            joins: Joins::new(operations.seams.clock.now()),
            subscriptions: Subscriptions::default(),
            frames: Frames::new(),
            rest: None,
            has_chosen: false,
            _permit: permit,
            caller,
            api,
        })
    }

    async fn run(mut self: Box<Self>) -> End {
        let end =
            poll_fn(|context| self.poll_after_rest(context).map(|polled| polled.err().unwrap_or(End::Left))).await;
        if matches!(end, End::Closed) {
            self.unsubscribe();
            let spawner = self.api.operations.seams.spawner;
            Box::pin(spawner.timeout(FINISH_TIME, poll_fn(|context| self.poll_finish(context)))).await;
        }
        end
    }

    /// While the gateway is overloaded, a socket rests between its turns, so that several messages share their system calls.
    fn poll_after_rest(&mut self, context: &mut Context<'_>) -> Poll<Result<(), End>> {
        if let Some(rest) = &mut self.rest {
            std::task::ready!(rest.poll_unpin(context));
        }

        let operations = &self.api.operations;
        self.rest =
            operations.entrance.admission.run_queue.is_refusing().then(|| operations.seams.spawner.sleep(REST).boxed());
        self.poll(context)
    }

    /// Ready once the client was told to leave, and has all its answers.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), End>> {
        for round in 1..=ROUNDS_MAX {
            let has_worked = self.round(context)?;
            self.crossing.take_if(|crossing| crossing.poll_unpin(context).is_ready());
            if self.ending.is_none() && self.crossing.is_none() && self.requests.is_idle() {
                return Poll::Ready(Ok(()));
            }
            // Writing comes last, so that messages share their system calls.
            if has_worked && round < ROUNDS_MAX {
                continue;
            }
            let was_congested = self.wire.is_congested();
            let _ = self.wire.poll_write(context)?;
            if !has_worked && self.wire.is_congested() == was_congested {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Gives each part one turn, and returns whether any had something to do.
    fn round(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        let mut has_worked = self.read(context)?;
        if let Poll::Ready(problem) = self.lapse.poll_unpin(context) {
            return Err(problem.into());
        }
        if self
            .ending
            .as_mut()
            .is_some_and(|ending| ending.poll_unpin(context).is_ready() || self.requests.is_worn_out())
        {
            self.leave();
        }
        if self.wire.has_room()
            && let Poll::Ready(ended) = self.subscriptions.poll(context, self.requests.flights(), self.wire)
        {
            has_worked = true;
            if let Some(id) = ended {
                let (watches, mut carriers) = self.watches();
                if !watches.resume(id, &mut carriers) {
                    self.forget(id);
                }
            }
        }
        let patches = &mut self.subscriptions.patches;
        if let Poll::Ready(leaving) = self.frames.poll(context, self.requests.flights(), patches, self.wire) {
            has_worked = true;
            for (id, cause) in leaving {
                let (watches, mut carriers) = self.watches();
                if let Some(stale) = watches.go_on_alone(id, cause, &mut carriers) {
                    self.wire.send(stale);
                }
            }
        }
        has_worked |= self.poll_requests(context).is_ready();
        if self.tick.poll_unpin(context).is_ready() {
            (self.tick, has_worked) = (self.api.operations.seams.spawner.sleep(TICK).boxed(), true);
            self.wire.tend()?;
        }
        Ok(has_worked)
    }

    /// Ready if anything has happened, which may have let subscriptions go on.
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (requests, mut outlets) = self.requests();
        let polled = requests.poll(context, &mut outlets);
        if requests.send_landed(&mut outlets) { Poll::Ready(()) } else { polled }
    }

    fn requests(&mut self) -> (&mut Requests<N>, Outlets<'_, N>) {
        let Self { requests, caller, wire, subscriptions, frames, .. } = self;
        (requests, Outlets { caller, wire, subscriptions, frames })
    }

    fn watches(&mut self) -> (&mut Watches, Carriers<'_, N>) {
        let Self { watches, api, caller, subscriptions, frames, .. } = self;
        (watches, Carriers { api, caller, subscriptions, frames })
    }

    /// Runs the commands that are left, whose answers nobody reads.
    fn poll_finish(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            self.requests.cancel_all();
            if self.requests.is_idle() {
                return Poll::Ready(());
            }
            std::task::ready!(self.poll_requests(context));
        }
    }

    /// Takes the client's next message, and returns whether there was one.
    fn read(&mut self, context: &mut Context<'_>) -> Result<bool, End> {
        if let Some(renewal) = &mut self.renewal {
            let Poll::Ready(caller) = renewal.poll_unpin(context) else { return Ok(false) };
            self.renewal = None;
            self.renew(caller?)?;
            return Ok(true);
        }
        // A client that does not read its answers can ask for no more.
        if self.wire.is_congested() || self.requests.poll_pause(context).is_pending() {
            return Ok(false);
        }
        match self.wire.poll_receive(context)? {
            Poll::Ready(Received::Text(text)) => self.dispatch(&text)?,
            Poll::Ready(Received::Control) => self.count_control()?,
            Poll::Pending => return Ok(false),
        }
        Ok(true)
    }

    fn dispatch(&mut self, text: &Utf8Bytes) -> Result<(), Problem> {
        let incoming = Incoming::parse(text)?;
        if let Incoming::Request(id, _) | Incoming::Watch(id, ..) | Incoming::Join(id, _) = &incoming
            && (self.requests.contains(*id) || self.subscriptions.contains(*id) || self.watches.contains(*id))
        {
            return Err(Problem::invalid(format!("the id {id} is still in use")));
        }
        if matches!(incoming, Incoming::Auth(_) | Incoming::Watch(..) | Incoming::Join(..) | Incoming::Ping) {
            self.count_control()?;
        }
        match incoming {
            Incoming::Auth(token) => {
                self.renewal =
                    Some(Caller::authenticate(self.api.operations.clone(), self.caller.opening(), token).boxed());
            }
            Incoming::Use(features) => self.choose(features)?,
            Incoming::Request(id, request) => {
                let (requests, mut outlets) = self.requests();
                requests.arrive(id, request, text.as_ref(), &mut outlets);
            }
            // The client repeats these on its next socket.
            Incoming::Watch(..) | Incoming::Join(..) if self.ending.is_none() => {}
            Incoming::Watch(id, watch, headers) => {
                let (watches, mut carriers) = self.watches();
                if let Err(refusal) = watches.add((id, watch, headers), &mut carriers) {
                    self.wire.send(refusal);
                }
            }
            Incoming::Join(id, join) => {
                if let Err(refusal) = self.joins.add((id, join), &self.api, &self.caller, &mut self.subscriptions) {
                    self.wire.send(refusal);
                }
            }
            Incoming::Presence(id, value) => self.signal(id, None, value),
            Incoming::Broadcast(id, name, data) => self.signal(id, Some(&name), data),
            Incoming::Cancel(id) => {
                self.requests.cancel(id);
                self.subscriptions.remove(id);
                self.forget(id);
            }
            Incoming::Read(mark) => self.wire.confirm(mark)?,
            Incoming::Ping => self.wire.send(Bytes::from_static(b"{\"pong\":true}")),
        }
        Ok(())
    }

    fn choose(&mut self, Features { family, frames, patches, parts, state_patches }: Features) -> Result<(), Problem> {
        if std::mem::replace(&mut self.has_chosen, true) {
            return Err(Problem::invalid("a socket takes use only once"));
        }
        (self.requests.orders_families, self.frames.is_used, self.wire.sends_parts) = (family, frames, parts);
        self.subscriptions.patches = Patches::new(patches);
        self.subscriptions.patches.covers_states = state_patches;
        Ok(())
    }

    fn signal(&mut self, id: Id, broadcast: Option<&str>, json: &RawValue) {
        if let Err(refusal) = self.joins.signal(id, broadcast, json.get(), &self.api) {
            self.wire.send(refusal);
        }
    }

    fn count_control(&mut self) -> Result<(), Problem> {
        if self.controls.allows(self.api.operations.seams.clock.now()) {
            return Ok(());
        }
        Err(Problem::new(
            Code::Overloaded,
            "a socket takes at most 200 messages a second of watch, join, auth and ping",
        ))
    }

    fn renew(&mut self, caller: Caller) -> Result<(), Problem> {
        // Idempotency keys belong to a caller, so a command that is repeated as another would have a second effect.
        if caller.principal.name != self.caller.principal.name {
            return Err(Problem::not_handled("a socket has one user; open another socket for this token"));
        }
        let has_other_rights = caller.principal != self.caller.principal;
        // They would go on with the old rights. The client repeats them on its next socket.
        if has_other_rights && !self.requests.is_idle() {
            let detail = "the token has other roles or claims; repeat the unanswered requests on a new socket";
            return Err(Problem::new(Code::Unavailable, detail));
        }
        (self.lapse, self.caller) = (caller.lapse(&self.api.operations), caller);
        self.wire.send(self.caller.greeting(&self.api.operations));
        if has_other_rights {
            let (watches, mut carriers) = self.watches();
            watches.restart(&mut carriers);
            for end in self.joins.restart(&self.api, &self.caller, &mut self.subscriptions) {
                self.wire.send(end);
            }
        }
        Ok(())
    }

    fn leave(&mut self) {
        self.ending = None;
        self.crossing = Some(self.api.operations.seams.spawner.sleep(CROSSING_TIME).boxed());
        self.wire.send(Bytes::from_static(b"{\"leave\":true}"));
        self.unsubscribe();
        self.requests.leave(self.wire);
    }

    /// Forgets what a subscription was made from, once it has ended.
    fn forget(&mut self, id: Id) {
        self.watches.forget(id);
        self.frames.remove(id);
        self.subscriptions.patches.forget(id);
        self.joins.forget(id);
    }

    fn unsubscribe(&mut self) {
        // A client that was told to leave comes back through another gateway.
        self.joins.leave(self.ending.is_none());
        (self.watches, self.subscriptions, self.frames) = (Watches::default(), Subscriptions::default(), Frames::new());
    }
}

impl<N> Drop for Session<'_, N> {
    fn drop(&mut self) {
        self.api.operations.metrics.sockets.add(-1);
    }
}
