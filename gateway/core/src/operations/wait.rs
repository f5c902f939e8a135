//! `until`: a command or a read waits for a state that meets conditions. It follows the entity as a watch does, so it sees what
//! the caller may see, and may miss states that last only briefly.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, Response};
use berth_shared::protocol::query::FieldPath;
use berth_shared::protocol::tags::Tag;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{Role, Tracing};
use bytes::Bytes;
use futures_util::StreamExt;
use http::HeaderValue;

use super::admitting::Entrance;
use super::execute::Executed;
use super::limits::CallerLimits;
use super::problem::{Problem, ProblemCode};
use super::query::Until;
use super::query::{Snapshot, Update, Watches};
use super::read::Reads;
use super::session::Session;
use super::streams::StreamPermit;
use super::{State, StateRequest};
use crate::forward::catalog::{Asked, Catalog, Subject};
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;
use crate::traffic;

/// Time before the deadline at which a wait ends, so that the response arrives in time. At most a quarter of the request's time.
const MARGIN: TimeLimit = TimeLimit::from_millis(250).plus_trips(2);

const GONE: &str = "the entity was deleted, or hidden from this caller, while the request waited";

/// An admitted wait with checked conditions. Nothing can refuse it any more, so it is made before its command is sent.
#[derive(Debug)]
pub(crate) struct Wait<'a> {
    key: &'a EntityKey,
    principal: &'a Principal,
    until: Until,
    /// The fields of the conditions that only some readers see. Only a watch tells whether the caller is one of those.
    restricted: Vec<FieldPath>,
    permit: StreamPermit,
    ends: BootInstant,
    deadline: BootInstant,
}

/// The latest that a wait has seen of its entity.
#[derive(Debug)]
struct Seen {
    tag: Tag,
    /// JSON; `None` if the entity is absent or deleted.
    state: Option<Bytes>,
    is_met: bool,
    /// Set if the entity was deleted, or cannot be read.
    refusal: Option<Problem>,
}

impl Wait<'_> {
    /// True if a state that is not from a watch ends the wait. A field that is hidden from the caller would count as null.
    fn is_met_at_once(&self, state: Option<&Bytes>) -> bool {
        self.restricted.is_empty() && state.is_some_and(|state| self.until.is_met(state))
    }
}

impl Seen {
    fn new(tag: Tag, state: Option<Bytes>) -> Self {
        Self { tag, state, is_met: false, refusal: None }
    }
}

/// Waits for states that meet conditions.
#[derive(Debug)]
pub(crate) struct StateWaits<N> {
    forward: Arc<Forward<N>>,
    entrance: Arc<Entrance<N>>,
    limits: Arc<CallerLimits>,
    watches: Arc<Watches<N>>,
    reads: Reads<N>,
    tracing: Tracing,
}

impl<N: Nodes> StateWaits<N> {
    pub(super) fn new(
        forward: &Arc<Forward<N>>,
        entrance: &Arc<Entrance<N>>,
        limits: &Arc<CallerLimits>,
        watches: &Arc<Watches<N>>,
        tracing: Tracing,
    ) -> Self {
        Self {
            forward: forward.clone(),
            entrance: entrance.clone(),
            limits: limits.clone(),
            watches: watches.clone(),
            reads: Reads::new(forward, tracing),
            tracing,
        }
    }

    /// Checks the conditions and admits the wait. `time` is that of the whole request.
    pub(crate) async fn prepare<'a>(
        &self,
        key: &'a EntityKey,
        conditions: &[String],
        principal: &'a Principal,
        time: Duration,
    ) -> Result<Wait<'a>, Problem> {
        let written = Until::parse(conditions)?;
        // Users get a schema without the hidden fields.
        let kind = Subject { name: key.kind(), is_for_users: Acting::reading(principal, key).is_checked() };
        let permit = self
            .limits
            .enter_stream(principal)?
            .watching(self.limits.hold_watched(principal, std::slice::from_ref(key))?);
        let now = self.forward.now();
        let (deadline, ends) = (now + time, now + time.saturating_sub(self.forward.time(MARGIN).min(time / 4)));

        // The cached schema may be out of date, so only a fresh one can refuse.
        let typed = |catalog: &Catalog| {
            let until = written.typed(catalog)?;
            let restricted: Vec<_> = until.fields().filter(|field| !catalog.shows_to_all(field)).cloned().collect();
            Ok::<_, Problem>((until, restricted))
        };
        let (until, restricted) = match self.forward.cached_catalog(kind).map(|catalog| typed(&catalog)) {
            Some(Ok(checked)) => checked,
            cached => {
                let asked = if cached.is_some() { Asked::All } else { Asked::Owners };
                let catalog = self.forward.fetch_catalog(kind, asked, deadline).await;
                typed(&*catalog.map_err(|failure| Problem::from(failure).told_to(principal))?)?
            }
        };
        Ok(Wait { key, principal, until, restricted, permit, ends, deadline })
    }

    /// Waits after a command that has asked for its state, and puts the latest version and state into its result. Returns whether
    /// they meet the conditions. It cannot fail, because the command was applied.
    pub(crate) async fn after_command(&self, wait: Wait<'_>, executed: &mut Executed) -> bool {
        if wait.is_met_at_once(executed.state.as_ref()) {
            return true;
        }

        let mut seen = Seen::new(Tag { version: executed.version, history: executed.history }, executed.state.take());
        self.follow(&wait, &mut seen).await;
        if seen.tag.version != executed.version {
            executed.session = self.session_now(&wait, executed.session.take()).await;
        }

        (executed.version, executed.history, executed.state) = (seen.tag.version, seen.tag.history, seen.state);
        seen.is_met
    }

    /// Admits a read and waits. Returns the latest state and whether it meets the conditions. An entity that does not exist yet has
    /// version 0 and no JSON.
    pub(crate) async fn read_until(&self, wait: Wait<'_>, request: StateRequest<'_>) -> Result<(State, bool), Problem> {
        let permits = self.entrance.admit_read(wait.key)?;
        let time = wait.deadline.since(self.forward.now());
        let mut state = match self.reads.read(StateRequest { if_none_match: None, time, ..request }).await {
            Ok(state) if wait.is_met_at_once(state.json.as_ref()) => return Ok((state, true)),
            Ok(state) => state,
            Err(problem) if problem.code() == ProblemCode::Shared(Code::NotFound) => {
                let content = problem.into_content();
                State {
                    version: 0,
                    history: None,
                    json: None,
                    is_known: false,
                    session: content.session,
                    lag: content.lag,
                }
            }
            Err(problem) => return Err(problem),
        };
        drop(permits);

        let mut seen = Seen::new(Tag { version: state.version, history: state.history }, state.json);
        self.follow(&wait, &mut seen).await;
        if let Some(refusal) = seen.refusal {
            return Err(refusal);
        }

        if seen.tag.version != state.version {
            state.session = self.session_now(&wait, state.session).await;
        }
        Ok((State { version: seen.tag.version, history: seen.tag.history, json: seen.state, ..state }, seen.is_met))
    }

    /// Updates `seen` until the conditions are met or cannot be met, the time is over, or the gateway shuts down.
    async fn follow(&self, wait: &Wait<'_>, seen: &mut Seen) {
        let began = self.forward.now();
        let left = wait.ends.since(began);
        // It becomes a child of the request's span, which is the current one.
        let _span = self
            .tracing
            .exports()
            .then(|| self.tracing.request("wait until", Role::Internal, None, &*self.forward.seams.random));

        let following = async {
            let mut changes = self.watches.watch(vec![wait.key.clone()], wait.principal, &wait.restricted)?;
            while let Some(Update { snapshot, .. }) = changes.next().await {
                match snapshot {
                    Snapshot::State(tag, state) => {
                        (seen.tag, seen.is_met, seen.state) = (tag, wait.until.is_met(&state), Some(state));
                    }
                    // A user's rule may rest on the state, which a deletion takes away. That looks like any other loss of access.
                    Snapshot::Absent if seen.state.is_some() => {
                        seen.state = None;
                        return Err(Problem::new(Code::Deleted, GONE));
                    }
                    Snapshot::Absent | Snapshot::Stale => {}
                    Snapshot::Deleted(tag) => {
                        (seen.tag, seen.state) = (tag, None);
                        return Err(Problem::new(Code::Deleted, "the entity was deleted while the request waited"));
                    }
                    Snapshot::Refused(code, detail) => return Err(Problem::new(code, detail)),
                }
                if seen.is_met {
                    break;
                }
            }
            Ok(())
        };

        let ended = wait.permit.ending().run_until_cancelled(self.forward.seams.spawner.timeout(left, following)).await;
        let is_over_time = matches!(ended, Some(None));
        seen.refusal = ended.flatten().and_then(Result::err);
        traffic::note_wait(self.forward.now().since(began));

        // A watch learns of an expiry only from its timer, which can be late. A read never returns an expired entity.
        if is_over_time && seen.state.is_some() && self.is_gone(wait).await {
            (seen.state, seen.refusal) = (None, Some(Problem::new(Code::Deleted, GONE)));
        }
    }

    /// True if a read finds the entity deleted or absent. A read that fails tells nothing.
    async fn is_gone(&self, wait: &Wait<'_>) -> bool {
        let time = (wait.deadline.since(self.forward.now()) / 2).min(self.forward.time(MARGIN));
        let read =
            self.forward.read(Acting::reading(wait.principal, wait.key), wait.key, Consistency::Linearizable, "", time);
        let Ok(reply) = read.await else { return false };
        matches!(reply.response(), Response::Refused(refusal) if matches!(refusal.code, Code::Deleted | Code::NotFound))
    }

    /// A session token that includes everything acknowledged so far on the entity's shard. Watches do not tell their position, so
    /// this takes a read. If that fails, the token stays as it is.
    async fn session_now(&self, wait: &Wait<'_>, token: Option<HeaderValue>) -> Option<HeaderValue> {
        let time = (wait.deadline.since(self.forward.now()) / 2).min(self.forward.time(MARGIN));
        let read =
            self.forward.read(Acting::reading(wait.principal, wait.key), wait.key, Consistency::Linearizable, "", time);
        let Ok(reply) = read.await else { return token };

        let seen = match reply.response() {
            Response::State { seen, .. } => Some(seen),
            Response::Refused(refusal) => refusal.seen,
            _ => None,
        };
        let session = Session::of_response(token.as_ref());
        seen.and_then(|seen| session.after(self.forward.nodes().cluster(), reply.shard, seen)).or(token)
    }
}
