//! The call relay sends a shard's calls while this node owns the shard. Each call is a future that repeats its request and submits
//! the result; it is cancelled when its row goes. Attempts write nothing, so a new owner starts every call anew.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::{FuturesUnordered, StreamExt};
use hashbrown::HashMap;
use tokio::sync::{Notify, Semaphore, watch};

use berth_node_entity::CallResult;
use berth_node_storage::record::{AgendaChange, CALL_LANE};
use berth_shared::ids::Term;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Role, Traceparent, Tracing};

use super::endpoints::{Endpoint, Endpoints, Settings, Slot};
use super::operating::{end_each, submit};
use super::{Failure, Response};
use crate::Shard;
use crate::group::Group;
use crate::messaging::agenda::{CallChange, CallKey, Envelope, Removal, Request, calls_of, entity_of};
use crate::messaging::attempts::Running;
use crate::messaging::mailbox::InternalMailbox;

/// The first and the longest pause between two attempts of a call.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Limit on the pause that an endpoint can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// Pause while the shard may start no attempt, or its store or executor has failed.
const PAUSE: Duration = Duration::from_millis(200);
/// Longest time without a look at the wall clock, which may be set.
const LOOK_INTERVAL: Duration = Duration::from_secs(30);
/// Time for which a result that is not applied yet delays a hand-off.
const SUBMIT_MAX: TimeLimit = TimeLimit::from_secs(10).plus_trips(4);
/// Limit on the expired calls of a shard that are read and submitted at once.
const EXPIRING_MAX: usize = 64;
/// Interval between passes over the deleted and erased entities that have calls.
const REMOVALS_INTERVAL: Duration = Duration::from_secs(1);
/// Limit on the rows of such entities that one record removes.
const REMOVALS_MAX: usize = 256;

/// Sends the calls of one shard.
#[derive(Clone, Debug)]
pub struct CallRelay {
    pub shard: Arc<Shard>,
    pub internal: InternalMailbox,
    pub endpoints: Arc<Endpoints>,
}

/// The relay during one term, for one part.
struct Run<'a> {
    relay: &'a CallRelay,
    group: &'a dyn Group,
    term: Term,
    is_held: watch::Sender<bool>,
    has_removal: Notify,
    expiring: Semaphore,
}

/// What this run knows about the attempts of a call.
struct Progress {
    /// True while it is certain that the endpoint has not received the call, from any owner.
    is_unsent: bool,
    last_status: Option<u16>,
    pause: Duration,
}

impl CallRelay {
    /// Runs until the group ends.
    pub async fn run(self, group: Arc<dyn Group>) {
        let (mut leading, mut parts) = (group.leading(), self.shard.watch_part());
        loop {
            let term = *leading.borrow_and_update();
            let part = *parts.borrow_and_update();
            let work = async {
                let Some(term) = term else { return std::future::pending().await };
                let _share = self.endpoints.own(part);
                let (is_held, expiring) = (watch::Sender::new(true), Semaphore::new(EXPIRING_MAX));
                let run = Run { relay: &self, group: &*group, term, is_held, has_removal: Notify::new(), expiring };
                tokio::select! {
                    biased;
                    () = run.follow_calls() => {}
                    () = run.follow_removals() => {}
                }
            };
            tokio::select! {
                biased;
                changed = leading.changed() => if changed.is_err() { return },
                changed = parts.changed() => if changed.is_err() { return },
                () = work => {}
            }
        }
    }
}

impl Run<'_> {
    /// Keeps one future for each call. Returns when a snapshot or a split has replaced the index.
    async fn follow_calls(&self) {
        let (mut changes, mut stored) = {
            let calls = &mut self.relay.shard.machine().agenda.calls;
            self.is_held.send_replace(calls.is_held());
            (calls.watch(), calls.under(&[CALL_LANE]).cloned().collect::<Vec<_>>())
        };
        if *self.is_held.borrow() {
            self.relay.endpoints.tell_hold();
        }
        stored.sort_by_cached_key(|key| CallKey::read(key).map(|call| call.deadline_micros));
        let (mut calls, mut handles) = (FuturesUnordered::new(), HashMap::<Bytes, AbortHandle>::new());
        let start = |key: Bytes, is_unsent| {
            let (call, handle) = abortable(self.carry_out(key.clone(), is_unsent));
            (call, (key, handle))
        };
        for (call, handle) in stored.into_iter().map(|key| start(key, false)) {
            calls.push(call);
            handles.extend([handle]);
        }
        loop {
            let change = tokio::select! {
                biased;
                change = changes.recv() => change,
                Some(_) = calls.next() => continue,
            };
            match change {
                Some(CallChange::Added(key)) => {
                    // Under a hold, the lost history may have sent the same call.
                    let (call, handle) = start(key, !*self.is_held.borrow());
                    calls.push(call);
                    handles.extend([handle]);
                }
                Some(CallChange::Removed(key)) => handles.remove(&key).iter().for_each(AbortHandle::abort),
                Some(CallChange::Held(is_held)) => drop(self.is_held.send_replace(is_held)),
                Some(CallChange::Removal) => self.has_removal.notify_one(),
                Some(CallChange::Decided(key, row)) => self.send_early(&key, &row),
                None => return,
            }
        }
    }

    /// The planted bug `call-before-commit`.
    fn send_early(&self, key: &[u8], row: &[u8]) {
        let Some((call, (_, Some(request)))) = CallKey::read(key).zip(Request::read(row)) else { return };
        let Some(settings) = self.relay.endpoints.named(call.endpoint).settings.clone() else { return };
        self.seams().spawner.spawn(async move { settings.transport.send(&request, None).await.is_ok() });
    }

    /// Repeats a call until it is answered or its deadline passes. The large futures are boxed, because most calls only wait.
    async fn carry_out(&self, key: Bytes, is_unsent: bool) {
        let Some(call) = CallKey::read(&key) else { return };
        let endpoint = self.relay.endpoints.named(call.endpoint);
        let mut progress = Progress { is_unsent, last_status: None, pause: RETRY_PAUSE_MIN };
        // Fails only without a sender, and `self` has it.
        let _ = self.is_held.subscribe().wait_for(|is_held| !is_held).await;
        let left = || Duration::from_micros(call.deadline_micros.saturating_sub(self.seams().clock.wall_micros()));
        while !left().is_zero() {
            let pause = match &endpoint.settings {
                None => LOOK_INTERVAL,
                Some(_) if !self.may_start() => PAUSE,
                Some(settings) => {
                    let Some(slot) = self.seams().spawner.timeout(left(), endpoint.slot(settings)).await else {
                        continue;
                    };
                    match Box::pin(self.attempt(&key, call, (&endpoint, settings), slot, &mut progress)).await {
                        Some(pause) => pause,
                        None => return,
                    }
                }
            };
            self.seams().spawner.sleep(pause.min(left())).await;
        }
        let _turn = self.expiring.acquire().await;
        Box::pin(self.expire(&key, &endpoint, &progress)).await;
    }

    /// Makes one attempt, if it may still start. Returns the pause before the next one, or `None` once the call has ended.
    async fn attempt(
        &self,
        key: &Bytes,
        call: CallKey<'_>,
        (endpoint, settings): (&Endpoint, &Settings),
        slot: Slot<'_>,
        progress: &mut Progress,
    ) -> Option<Duration> {
        let (envelope, request) = self.read(key).await?;
        let Some(request) = request.filter(|_| !self.is_erased(key, call)) else {
            drop(slot);
            self.settle(key, &envelope, None, None).await;
            return None;
        };
        // Checked last, because everything above may take long.
        let (clock, attempts) = (&self.seams().clock, self.relay.shard.attempts());
        let may_start = clock.wall_micros() < call.deadline_micros && self.group.holds_lease(self.term);
        let Some(running) = may_start.then(|| attempts.start(clock.now())).flatten() else { return Some(PAUSE) };
        let sent = self.send(endpoint, settings, &envelope, &request).await;
        let asked = match sent {
            Ok(Response { status, body, .. }) if !settings.retries(status) => {
                drop(slot);
                endpoint.note_status(status);
                let result = CallResult::of_response(status, body.as_deref());
                self.conclude(key, endpoint, (&envelope, &request), &result, Some(running)).await;
                return None;
            }
            Ok(Response { status, retry_after, .. }) => {
                (progress.is_unsent, progress.last_status) = (false, Some(status));
                let asked = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
                // Other statuses are about this call alone.
                if matches!(status, 429 | 503) {
                    endpoint.pause(asked);
                }
                asked
            }
            Err(failure) => {
                progress.is_unsent &= !failure.may_have_arrived;
                Duration::ZERO
            }
        };
        let pause = progress.pause;
        progress.pause = (pause * 2).min(RETRY_PAUSE_MAX);
        let jitter = Duration::from_micros(self.seams().random.next_u64() % (pause / 4).as_micros() as u64);
        Some(asked.max(pause.saturating_sub(jitter)))
    }

    /// Sends the request within the endpoint's time limit, and reports the attempt.
    async fn send(
        &self,
        endpoint: &Endpoint,
        settings: &Settings,
        envelope: &Envelope,
        request: &Request,
    ) -> Result<Response, Failure> {
        let Seams { clock, random, spawner, .. } = self.seams();
        let parent = envelope.traceparent.as_deref().and_then(Traceparent::parse);
        let span = parent.map(|parent| Tracing::part("call", Role::Client, parent, &**random));
        let (began, sending) =
            (clock.now(), settings.transport.send(request, span.as_ref().map(|span| span.traceparent)));
        let sent = spawner.timeout(settings.timeout, sending).await.unwrap_or_else(|| {
            Err(Failure { may_have_arrived: true, cause: format!("no response within {:?}", settings.timeout) })
        });
        let failure = match &sent {
            Ok(Response { status, .. }) if !settings.retries(*status) => None,
            Ok(Response { status: status @ 300..400, .. }) => {
                Some(format!("status {status}; redirects are not followed"))
            }
            Ok(Response { status, .. }) => Some(format!("status {status}")),
            Err(failure) => Some(failure.cause.clone()),
        };
        endpoint.note_attempt(clock.now().since(began), failure.as_deref());
        if let Some(span) = span {
            span.tell("berth.endpoint", endpoint.name.clone());
            span.tell("http.request.method", request.method.clone());
            sent.iter().for_each(|response| span.tell("http.response.status_code", response.status.to_string()));
            failure.into_iter().for_each(|cause| span.tell("berth.failure", cause));
        }
        sent
    }

    async fn expire(&self, key: &Bytes, endpoint: &Endpoint, progress: &Progress) {
        let Some((envelope, request)) = self.read(key).await else { return };
        let Some(request) = request else { return self.settle(key, &envelope, None, None).await };
        // Without the lease, another owner may have sent it.
        let result = match progress.is_unsent && self.group.holds_lease(self.term) {
            true => CallResult::Unsent,
            false => CallResult::unknown_after(progress.last_status),
        };
        self.conclude(key, endpoint, (&envelope, &request), &result, None).await;
    }

    async fn conclude(
        &self,
        key: &Bytes,
        endpoint: &Endpoint,
        (envelope, request): (&Envelope, &Request),
        result: &CallResult,
        running: Option<Running<'_>>,
    ) {
        endpoint.note_result(result);
        let answer = request.answer(envelope, result);
        let status = if let CallResult::Response { status, .. } = result { Some(*status) } else { None };
        if answer.is_none() && !status.is_some_and(|status| (200..300).contains(&status)) {
            let (id, endpoint) = (envelope.id(), &endpoint.name);
            tracing::warn!(id, endpoint, status, "a call without an answering command has not succeeded");
        }
        self.settle(key, envelope, answer, running).await;
    }

    /// Removes the call's row, and runs `answer` in the same record. It tries until that has worked, and keeps the response for it.
    async fn settle(&self, key: &Bytes, envelope: &Envelope, answer: Option<Envelope>, running: Option<Running<'_>>) {
        let mut settled = pin!(async {
            while !submit(&self.relay.internal, key, envelope, answer.as_ref()).await {
                self.seams().spawner.sleep(PAUSE).await;
            }
        });
        if self.seams().spawner.timeout(self.seams().time(SUBMIT_MAX), &mut settled).await.is_none() {
            drop(running);
            settled.await;
        }
    }

    /// Reads the row of a call, however long that takes. `None` if it is gone.
    async fn read(&self, key: &Bytes) -> Option<(Envelope, Option<Request>)> {
        loop {
            // This takes the machine's lock, under which a new row is both announced and handed to the store.
            match self.relay.shard.agenda_rows(vec![key.clone()]).await {
                Ok(rows) => return Request::read(rows.get(key)?),
                Err(error) => {
                    tracing::warn!(shard = %self.relay.shard.id(), %error, "cannot read a call; it is tried again");
                }
            }
            self.seams().spawner.sleep(LOOK_INTERVAL).await;
        }
    }

    /// Cancels the calls of erased entities, also held ones, and removes the rows that no call needs any more.
    async fn follow_removals(&self) {
        let CallRelay { shard, internal, .. } = self.relay;
        loop {
            let removals: Vec<Bytes> = shard.machine().agenda.calls.removals().iter().cloned().collect();
            if removals.is_empty() {
                self.has_removal.notified().await;
                continue;
            }
            let (mut cancelled, mut unneeded) = (Vec::new(), Vec::new());
            for key in removals {
                let Some((entity, (removal, micros))) = entity_of(&key).zip(Removal::read(&key)) else { continue };
                let (agenda, prefix) = (&shard.machine().agenda, calls_of(&entity));
                let is_earlier = |key: &&Bytes| CallKey::read(key).is_some_and(|call| call.made_micros <= micros);
                let mut earlier = agenda.calls.under(&prefix).filter(is_earlier).peekable();
                if earlier.peek().is_none() && !agenda.has_parked_result(&entity) {
                    unneeded.push(AgendaChange { key, row: None });
                } else if removal == Removal::Erased {
                    cancelled.extend(earlier.cloned());
                }
            }
            end_each(shard, internal, &cancelled, None).await;
            for rows in unneeded.chunks(REMOVALS_MAX) {
                if let Some(done) = internal.change(rows.to_vec(), 0) {
                    // The next pass repeats it if it has failed.
                    let _ = done.await;
                }
            }
            self.seams().spawner.sleep(REMOVALS_INTERVAL).await;
        }
    }

    fn is_erased(&self, key: &[u8], call: CallKey<'_>) -> bool {
        let Some(prefix) = entity_of(key).map(|entity| calls_of(&entity)) else { return true };
        Removal::since(call.made_micros, self.relay.shard.machine().agenda.calls.under(&prefix))
            == Some(Removal::Erased)
    }

    fn may_start(&self) -> bool {
        !self.relay.shard.attempts().is_paused(self.seams().clock.now()) && self.group.holds_lease(self.term)
    }

    fn seams(&self) -> &Seams {
        &self.relay.internal.seams
    }
}
