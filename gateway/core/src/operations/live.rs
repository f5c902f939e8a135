//! Live histories: the first page, and the long polls for what follows. Each poll is routed anew, so a live history survives
//! failovers and hand-offs, and nodes keep no state between polls.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{Guard, Principal};
use berth_shared::backoff::Backoff;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, Event, ReadPosition, Response, TOMBSTONE, is_beginning};
use berth_shared::protocol::tags::{History, Tag};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use http::HeaderValue;

use super::problem::{Content, Problem, ProblemCode};
use super::read::{Reads, visible};
use super::session::Session;
use super::staleness::{self, Lag};
use super::{HistoryRequest, succession, tags};
use crate::forward::{Acting, Forward, Page};
use crate::nodes::Nodes;

/// Maximum bytes of events per fetch, unless a single event is larger. At most twice as much is buffered for a slow client.
pub(crate) const PIECE_BYTES_MAX: u32 = 64 * 1024;
/// Clients that stop reading for this long are disconnected. They can reconnect and resume.
pub(crate) const STALLED_MAX: Duration = Duration::from_secs(30);
/// Time without an answer from the nodes after which a stream tells its client. Failovers take far less.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(30);
/// Maximum duration of a live history if credentials are required. Clients then reconnect.
pub(crate) const LIFE_MAX: Duration = Duration::from_secs(300);
/// Long-poll wait at a node.
const POLL_WAIT: Duration = Duration::from_secs(20);
/// Additional time for the response to a poll. After it, the next poll begins.
const POLL_GRACE: TimeLimit = TimeLimit::from_secs(5).plus_trips(2);
/// A poll that ends without events before this did not wait at the node, and is followed by a pause.
const POLL_WAIT_MIN: Duration = Duration::from_secs(1);
/// Back-off after failed polls: doubles up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The beginning of a live history.
#[derive(Debug)]
pub(crate) struct Begun<N, T> {
    /// The events of the first page, if there are any yet.
    pub(crate) events: Option<T>,
    pub(crate) session: Option<HeaderValue>,
    pub(crate) lag: Option<Lag>,
    /// Set after a restore or a recovery.
    pub(crate) history: Option<History>,
    /// Gets the events that follow.
    pub(crate) polls: Polls<N>,
}

/// The polls of one live history.
#[derive(Debug)]
pub(crate) struct Polls<N> {
    forward: Arc<Forward<N>>,
    seams: Seams,
    pub(crate) key: EntityKey,
    /// The request for the next page.
    page: Page,
    /// The incarnation in which the page's `after` counts, once the entity has events.
    incarnation: Option<u32>,
    /// True if the page's `after` is known to be a version of the stream's own entity, and no tombstone.
    is_within_entity: bool,
    /// The client may see only the tombstones up to this version.
    hidden_until: Version,
    /// The client's token, which every page obeys.
    session: Session,
    principal: Principal,
    shows_principals: bool,
    traceparent: String,
    /// [`Nodes::replacements`] when the history began.
    replacements: u64,
}

/// Maximum duration of a live history, if there is one.
pub(crate) fn life(guard: &Guard) -> Option<Duration> {
    (!guard.is_off()).then_some(LIFE_MAX)
}

impl<N: Nodes> Polls<N> {
    /// Reads the first page, without a permit for requests in flight: after a restart of a gateway, all clients of an entity
    /// reconnect together. The limit on live histories bounds them. A history that has not begun is followed from its first
    /// event. `convert` is as for [`Self::next`].
    pub(crate) async fn begin<T>(
        reads: &Reads<N>,
        request: HistoryRequest<'_>,
        convert: impl FnOnce(Tag, &[Event<'_>]) -> Option<(Version, T)>,
    ) -> Result<Begun<N, T>, Problem> {
        let (key, traceparent) = (request.key.clone(), request.traceparent.to_owned());
        let (shows_principals, replacements) = (request.shows_principals(), reads.forward.nodes().replacements());
        let (principal, session) = (request.principal.clone(), request.session.clone());
        let page = Page { bytes_max: PIECE_BYTES_MAX, wait: Duration::ZERO, is_live: true, ..request.page };
        let (forward, seams) = (reads.forward.clone(), reads.forward.seams.clone());
        let mut polls = Self {
            forward,
            seams,
            key,
            page,
            incarnation: None,
            is_within_entity: false,
            hidden_until: 0,
            session,
            principal,
            shows_principals,
            traceparent,
            replacements,
        };

        match reads.history(HistoryRequest { page, ..request }).await {
            Ok(first) => {
                let shown = first.events();
                polls.is_within_entity = ends_within_entity(&shown);
                polls.hidden_until = first.hidden_until;
                let (last, events) = convert(Tag { version: page.after, history: first.name }, &shown).unzip();
                (polls.page.after, polls.incarnation) = (last.unwrap_or(page.after), Some(first.incarnation));
                Ok(Begun { events, session: first.session, lag: first.lag, history: first.name, polls })
            }
            Err(problem) if problem.is_unbegun(page.after) => {
                let Content { session, lag, .. } = problem.into_content();
                Ok(Begun { events: None, session, lag, history: None, polls })
            }
            Err(problem) => Err(problem),
        }
    }

    /// Polls until there are events, also through failovers. `convert` converts the events that follow a tag, if there are
    /// any, and returns the version of the last one. Fails if a retry makes no sense, or after [`OUTAGE_MAX`] without an answer.
    pub(crate) async fn next<T>(
        &mut self,
        convert: impl Fn(Tag, &[Event<'_>]) -> Option<(Version, T)>,
    ) -> Result<T, Problem> {
        let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
        let (mut wait, mut answered_at) = (POLL_WAIT, self.seams.clock.now());
        let mut asks_owner = false;
        loop {
            let acting = Acting::reading(&self.principal, &self.key);
            let level = if std::mem::take(&mut asks_owner) { Consistency::Linearizable } else { self.page.consistency };
            let consistency = staleness::of_key(self.forward.nodes(), &self.key, level, &self.session);
            let (began, page) = (self.seams.clock.now(), Page { consistency, wait, ..self.page });
            let polled = self
                .forward
                .events(acting, &self.key, page, &self.traceparent, wait + self.seams.time(POLL_GRACE))
                .await;
            // The new cluster may have other events under the versions that the client has seen.
            if self.replacements != self.forward.nodes().replacements() {
                let detail = "the cluster was replaced, and this history ended with it: read it again from the start";
                return Err(Problem::new(Code::NotFound, detail));
            }
            let failure = match polled.as_ref().map(|reply| staleness::unwrapped(reply.response()).0) {
                Ok(Response::Events { events, seen, .. })
                    if self.continues_at(seen).await? && self.is_same_entity(&events, seen).await? =>
                {
                    let after = Tag { version: page.after, history: tags::history_at(self.forward.nodes(), seen) };
                    let shown = visible(events, self.shows_principals, self.hidden_until);
                    if let Some((last, events)) = convert(after, &shown) {
                        self.page.after = last;
                        self.is_within_entity = ends_within_entity(&shown);
                        return Ok(events);
                    }
                    None
                }
                Ok(Response::Refused(refusal)) => {
                    let problem = Problem::refused(&refusal);
                    if self.is_final(&problem, level) {
                        return Err(problem);
                    }
                    // Only the owner can tell a removal from the family, or its deletion, from a replica's lag.
                    asks_owner = self.key.has_parent() && refusal.code == Code::NotFound && page.after > 0;
                    (!problem.is_unbegun(page.after)).then_some(refusal.code)
                }
                Ok(_) => Some(Code::Unavailable),
                Err(code) => Some(*code),
            };
            let now = self.seams.clock.now();
            match failure {
                None => (wait, answered_at) = (POLL_WAIT, now),
                // Only a poll without a wait proves an outage: a node may just have no room for long polls.
                Some(code) if wait.is_zero() && now.since(answered_at) >= OUTAGE_MAX => return Err(outage(code)),
                Some(_) => wait = Duration::ZERO,
            }
            if polled.is_ok() && now.since(began) >= POLL_WAIT_MIN {
                backoff.reset();
                continue;
            }
            self.seams.spawner.sleep(backoff.step()).await;
        }
    }

    /// Returns whether a page that was read at `seen` is known to continue what the client has. Fails if a recovery has lost that.
    async fn continues_at(&mut self, seen: ReadPosition) -> Result<bool, Problem> {
        if let Some(earlier) = self.incarnation.filter(|known| *known != seen.incarnation) {
            // A former member has returned, and has not learnt of the recovery yet.
            if earlier > seen.incarnation {
                return Ok(false);
            }
            let history = self.forward.nodes().cluster().map(|cluster| History::of(cluster, earlier));
            let (tag, time) = (Tag { version: self.page.after, history }, self.seams.time(POLL_GRACE));
            match tags::check_position(&self.forward, &self.key, tag, seen, time).await {
                Ok(()) => {}
                Err(problem) if problem.code() == ProblemCode::Shared(Code::HistoryChanged) => return Err(problem),
                Err(_) => return Ok(false),
            }
        }
        self.incarnation = Some(seen.incarnation);
        Ok(true)
    }

    /// Returns whether these events are known to be of the entity that the client follows. Fails if that is forgotten, or if another
    /// entity has taken the id of a stream token.
    async fn is_same_entity(&mut self, events: &[Event<'_>], seen: ReadPosition) -> Result<bool, Problem> {
        succession::check_stream(self.page.after, events)?;
        if events.is_empty() || (self.is_within_entity && events.iter().all(|event| event.event_type != TOMBSTONE)) {
            return Ok(true);
        }

        match succession::check_token(&self.forward, &self.principal, &self.key, events, seen, &self.traceparent).await
        {
            Ok(hidden_until) => {
                self.hidden_until = hidden_until;
                Ok(true)
            }
            Err(problem) if self.is_final(&problem, self.page.consistency) => Err(problem),
            Err(_) => Ok(false),
        }
    }

    /// Returns whether a retry makes no sense. A history may not have begun yet. If there were events before, a replica that does
    /// not know the entity lags behind, whereas the shard of such an owner was recovered without the entity.
    fn is_final(&self, problem: &Problem, consistency: Consistency) -> bool {
        match problem.code() {
            _ if problem.is_unbegun(self.page.after) => false,
            ProblemCode::Shared(Code::NotFound) => {
                matches!(consistency, Consistency::Linearizable | Consistency::Strict)
            }
            // An event cannot be upcast.
            ProblemCode::Shared(Code::Internal) if self.page.upcasts => true,
            ProblemCode::Shared(Code::Overloaded | Code::Unavailable | Code::Internal | Code::UnknownOutcome) => false,
            _ => true,
        }
    }
}

/// True if the last of these events is no tombstone, so that the next one belongs to the same entity.
fn ends_within_entity(events: &[Event<'_>]) -> bool {
    events.last().is_some_and(|last| last.event_type != TOMBSTONE)
}

/// The problem that ends a live history whose polls fail with `code`.
fn outage(code: Code) -> Problem {
    match code {
        Code::Overloaded => {
            Problem::new(code, "the owner of this entity has too many requests in flight; try again later")
        }
        _ => Problem::new(Code::Unavailable, "the owner of this entity has not answered for 30 s; try again later"),
    }
}

/// The `events` that follow `after` without a gap, but for those that were removed. Earlier ones are skipped.
pub(crate) fn following<'a, 'b>(after: Version, events: &'a [Event<'b>]) -> impl Iterator<Item = &'a Event<'b>> {
    let mut last = after;
    events.iter().filter(move |event| event.version > after).take_while(move |event| {
        let follows = event.version == last + 1 || is_beginning(event.event_type.as_bytes(), event.data);
        if follows {
            last = event.version;
        } else {
            tracing::warn!(version = event.version, last, "a node left out events of a history");
        }
        follows
    })
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::message::{ERASED, SUMMARY, TOMBSTONE};

    use super::*;

    #[test]
    fn only_events_that_were_removed_may_be_missing() {
        let event = |version, event_type: &'static str, data: &'static str| Event {
            version,
            event_type,
            data: data.as_bytes(),
            time_micros: 0,
            principal: "",
            causation: "",
            traceparent: "",
        };
        let versions = |events: &[Event<'static>]| following(4, events).map(|event| event.version).collect::<Vec<_>>();
        let added = |version| event(version, "added", "{}");
        assert_eq!(versions(&[added(4), added(5), added(7)]), [5]);
        assert_eq!(versions(&[event(9, SUMMARY, "{}"), added(10), added(12)]), [9, 10]);
        assert_eq!(versions(&[added(5), event(9, TOMBSTONE, ERASED)]), [5, 9]);
        assert_eq!(versions(&[event(9, TOMBSTONE, "{}")]), [0; 0]);
    }
}
