//! `POST /v1/batch/reads` and `POST /v1/batch/commands`: many ordinary requests in one. [`Api::answer`] serves each of the `items`,
//! so no rule or limit is repeated here. The batch adds only a common caller, session, deadline and trace, and a
//! [chain](crate::forward::chain) for each entity's commands, or one for all items if it is ordered.
//!
//! A batch waits for its turn once, with the weight of its items, and no gate then refuses an item that can still start in time.
//! Once an item may have started, the batch's own status is 200. So a refusal of the batch means that nothing was applied (rule G2).

mod answers;
#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;
mod items;
mod subject;

use std::sync::OnceLock;
use std::vec::IntoIter;

use berth_shared::auth::Principal;
use berth_shared::net::http_port::Connection;
use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::TraceContext;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use http::header::{HOST, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use serde_json::Value;

use self::answers::Answers;
use self::items::{Chain, Item, Items};
use self::subject::Subject;
use super::prefer::{PREFER, Preferences, TimeLeft};
use super::prefix::Prefix;
use super::socket::Ticket;
use super::{Api, Body, Identity, accept, header, query_string};
use crate::admission::{self, Class, Slot, as_admitted};
use crate::forward::chain::{End, Place, Rules};
use crate::nodes::Nodes;
use crate::operations::body::{self, RequestBody};
use crate::operations::header::{BERTH_SESSION, IDEMPOTENCY_KEY, TRACEPARENT, TRACESTATE};
use crate::operations::problem::{Problem, ProblemCode};

pub(crate) const READS_PATH: &str = "/v1/batch/reads";
pub(crate) const COMMANDS_PATH: &str = "/v1/batch/commands";
pub(crate) const ITEMS_MAX: usize = 100;
const BYTES_MAX: usize = 2 * 1024 * 1024;

/// The requests that a batch takes. They have separate paths, so that a proxy or a client can tell which batches change nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sort {
    Reads,
    /// Also creations and deletions.
    Commands,
}

/// A batch that is being served.
struct Batch<'a, N> {
    api: &'a Api<N>,
    /// The head of the batch's own request.
    parts: &'a Parts,
    principal: &'a Principal,
    trace: Option<TraceContext<'a>>,
    is_minimal: bool,
    /// True if a rejection stops the later items too.
    is_ordered: bool,
    /// No item starts after this time, because a command with too little time left would end with an unknown outcome.
    last_start: BootInstant,
    deadline: BootInstant,
    answers: Mutex<Answers<'a>>,
}

/// Returns whether a path is that of a batch.
pub(crate) fn is_asked(path: &str) -> bool {
    matches!(path, READS_PATH | COMMANDS_PATH)
}

impl<N: Nodes> Api<N> {
    pub(super) async fn batch(
        &self,
        sort: Sort,
        parts: &Parts,
        body: &mut impl RequestBody,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let (operations, preferences) = (&self.operations, Preferences::of(&parts.headers));
        let (began, time) = (operations.seams.clock.now(), preferences.deadline());
        check_head(sort, parts)?;

        let _place = operations.entrance.admission.enter_batch().map_err(|limit| operations.entrance.refuse(limit))?;
        let text = operations.receive(body, BYTES_MAX, time).await.map_err(with_own_limit)?;
        let gate_sort = if sort == Sort::Reads { admission::Sort::ReadBatches } else { admission::Sort::WriteBatches };
        let guess = Subject::guess(&text);
        let class = Class::new(gate_sort, &guess.kind);
        operations.entrance.check_batch(class, guess.family.as_ref(), principal, guess.chains)?;

        let prefix = parts.extensions.get::<Prefix>();
        let Items { chains, is_ordered } = items::parse(sort, &body::without_mark(&text)?, prefix)?;
        let Subject { kind, family, chains: count } = Subject::of(&chains);
        let class = Class::new(gate_sort, &kind);
        let deadline = began + time;
        let slot = operations.entrance.admit_batch(class, family.as_ref(), principal, count, deadline).await?;

        let now = operations.seams.clock.now();
        let batch = Batch {
            api: self,
            parts,
            principal,
            trace: TraceContext::parse(traceparent),
            is_minimal: preferences.minimal,
            is_ordered,
            last_start: now + deadline.since(now) / 2,
            deadline,
            answers: Mutex::new(Answers::new(chains.iter().map(Vec::len).sum(), prefix)),
        };
        Ok(batch.run(chains, slot).await)
    }
}

impl<'a, N: Nodes> Batch<'a, N> {
    /// The future is boxed, because it contains that of [`Api::answer`], which contains this one.
    fn run(self, chains: Vec<Chain>, slot: Slot) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move {
            // The batch has paid like any request, and now its items pay instead.
            let (rates, caller) = (self.api.operations.rates.as_ref(), &*self.principal.name);
            if let Some(rates) = rates.filter(|_| !chains.is_empty()) {
                rates.refund(caller, self.now());
            }

            let chains = Mutex::new(chains.into_iter());
            let running: FuturesUnordered<_> =
                slot.split().into_iter().map(|slot| self.run_chains(&chains, slot)).collect();
            as_admitted(running.count()).await;

            let quota = rates.map(|rates| rates.left(caller, self.now()));
            let mut response = self.answers.into_inner().into_response();
            if let Some(quota) = quota {
                response.extensions_mut().insert(quota);
            }
            response
        })
    }

    /// Runs chains until none is left. There is usually a slot for each.
    async fn run_chains(&self, chains: &Mutex<IntoIter<Chain>>, slot: Slot) {
        // If no room comes in time, the items are refused for being late.
        let (operations, patience) = (&self.api.operations, self.last_start.since(self.now()));
        let _room = operations.seams.spawner.timeout(patience, operations.entrance.admission.reserve_item()).await;

        let next = || chains.lock().next();
        while let Some(chain) = next() {
            self.run_chain(chain, &slot).await;
        }
    }

    /// Runs the items of a chain, each as soon as the one before is on its way.
    async fn run_chain(&self, chain: Chain, slot: &Slot) {
        let chain = match <[Item; 1]>::try_from(chain) {
            Ok([item]) => return self.run_alone(item, slot).await,
            Err(chain) => chain,
        };

        let first = Place::first(Rules { rejection_passes: !self.is_ordered, last_start: Some(self.last_start) });
        let places = std::iter::successors(Some(first), |place| Some(place.next()));
        let refusal = OnceLock::new();
        let running: FuturesUnordered<_> =
            chain.into_iter().zip(places).map(|(item, place)| self.run_linked(item, place, slot, &refusal)).collect();
        running.count().await;
    }

    async fn run_alone(&self, item: Item, slot: &Slot) {
        if self.now() >= self.last_start {
            return self.refuse(&item, Problem::too_late());
        }
        let response = self.serve(item.request, None, Some(slot)).await;
        self.answers.lock().add(item.place, response);
    }

    /// Runs an item of a longer chain. The first one that fails sets the `refusal` of all that have not run.
    async fn run_linked(&self, item: Item, place: Place, slot: &Slot, refusal: &OnceLock<Problem>) {
        // The chain has room for one item. Without more, or without the time to go ahead, the item waits for its turn.
        let mut may_run = place.may_begin().await;
        let room = (may_run && !place.has_turn()).then(|| self.api.operations.entrance.admission.try_reserve_item());
        if matches!(room, Some(None)) || place.is_late(self.now()) {
            may_run = place.turn().await == End::Passed && !place.is_late(self.now());
        }
        if !may_run {
            self.refuse(&item, refusal.get_or_init(Problem::too_late).clone());
            return place.end(End::Failed);
        }

        let ticket = Ticket::new(None, Some(place.clone()));
        let uri = item.request.uri().clone();
        let mut response = self.serve(item.request, Some(ticket.clone()), place.has_turn().then_some(slot)).await;
        if ticket.is_held().await {
            response = refusal.get_or_init(Problem::held).clone().into_response(uri.path(), self.trace_id());
        }

        let is_late = response.status() == StatusCode::TOO_MANY_REQUESTS && place.is_late(self.now());
        let body = self.answers.lock().add(item.place, response);
        let mut end = ticket.end();
        if end != End::Passed {
            match obstacle(item.place, &body) {
                Some(problem) => drop(refusal.set(if is_late { Problem::too_late() } else { problem })),
                None => end = End::Passed,
            }
        }
        place.end(end);
    }

    /// Answers an item. The batch's gate learns from those that have its `slot`, and wait for no other item.
    async fn serve(
        &self,
        mut request: Request<Full<Bytes>>,
        ticket: Option<Ticket>,
        slot: Option<&Slot>,
    ) -> Response<Body> {
        let began = self.now();
        self.complete(&mut request, ticket);
        let response = self.api.answer(request).await;

        // A shard without an owner is no reason to run fewer batches.
        if let Some(slot) = slot.filter(|_| !response.status().is_server_error()) {
            slot.observe(self.api.operations.forward.outcome(began, Some(0)));
        }
        response
    }

    /// Gives an item what it shares with the others.
    fn complete(&self, request: &mut Request<Full<Bytes>>, ticket: Option<Ticket>) {
        let headers = request.headers_mut();
        // The batch's own host has been checked, and this one is always allowed.
        headers.insert(HOST, HeaderValue::from_static("localhost"));
        if let Some(token) = self.parts.headers.get(BERTH_SESSION) {
            headers.insert(BERTH_SESSION, token.clone());
        }
        if self.is_minimal {
            // After the item's own preferences, which therefore win.
            headers.append(PREFER, HeaderValue::from_static("return=minimal"));
        }
        if let Some(trace) = self.trace.filter(|_| !headers.contains_key(TRACEPARENT)) {
            for (name, text) in [(TRACEPARENT, trace.parent.text().as_str()), (TRACESTATE, trace.state)] {
                if let Some(value) = HeaderValue::from_str(text).ok().filter(|value| !value.is_empty()) {
                    headers.insert(name, value);
                }
            }
        }

        let extensions = request.extensions_mut();
        extensions.insert(Identity::User(self.principal.clone()));
        extensions.insert(TimeLeft(self.deadline.since(self.now())));
        if let Some(connection) = self.parts.extensions.get::<Connection>() {
            extensions.insert(connection.clone());
        }
        if let Some(ticket) = ticket {
            extensions.insert(ticket);
        }
    }

    /// Answers an item that does not run.
    fn refuse(&self, item: &Item, problem: Problem) {
        let trace_id = self.trace_id();
        let now = self.now();
        problem.log(trace_id);
        let response = problem.into_response(item.request.uri().path(), trace_id);
        self.api.operations.metrics.count_request(item.route, response.status(), now, now);
        self.answers.lock().add(item.place, response);
    }

    fn trace_id(&self) -> u128 {
        self.trace.map_or(0, |trace| trace.parent.trace_id())
    }

    fn now(&self) -> BootInstant {
        self.api.operations.seams.clock.now()
    }
}

/// Checks the batch's own request. A header that is meant for its items must not pass without effect.
fn check_head(sort: Sort, parts: &Parts) -> Result<(), Problem> {
    query_string::none(parts.uri.query())
        .map_err(|problem| problem.with_hint("put it into the path of each request"))?;
    accept::check_json(&parts.headers)?;
    header::check_content(&parts.headers)?;
    header::session(&parts.headers)?;

    // Keys derived from the batch's key and from positions would repeat commands if only some of them were sent again.
    let has_key = sort == Sort::Commands && parts.headers.contains_key(IDEMPOTENCY_KEY);
    let misplaced = [
        ("Idempotency-Key", has_key),
        ("Berth-Sequence", parts.headers.contains_key("berth-sequence")),
        ("If-Match", parts.headers.contains_key(IF_MATCH)),
        ("If-None-Match", parts.headers.contains_key(IF_NONE_MATCH)),
    ];
    match misplaced.into_iter().find(|(_, is_there)| *is_there) {
        Some((name, _)) => Err(Problem::invalid(format!(
            "a batch has no {name} of its own; put one into the headers of each of its requests. Nothing was applied"
        ))),
        None => Ok(()),
    }
}

/// The refusal of the items behind one that has not passed, and whose problem is `document`. `None` if its sequence number
/// has been passed, as when a batch is sent again, because it can then never run.
fn obstacle(place: usize, document: &[u8]) -> Option<Problem> {
    let document: Value = serde_json::from_slice(document).unwrap_or_default();
    (document["code"] != Code::Repeated.as_str()).then(|| Problem::failed_dependency(place, document["retry"] == true))
}

fn with_own_limit(problem: Problem) -> Problem {
    match problem.code() == ProblemCode::Shared(Code::TooLarge) {
        true => {
            problem.with_detail("the batch is larger than 2 MiB; send its requests in several. Nothing was applied")
        }
        false => problem,
    }
}
