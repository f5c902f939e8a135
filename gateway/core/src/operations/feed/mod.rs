//! The change feed: authorizes and admits a reader, and turns what the forwarder reads into pages and problems.

pub(crate) mod parameters;

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{About, Guard, Principal, Role, Target};
use berth_shared::problem::Code;
use berth_shared::protocol::feed::{OUTDATED, Selection};
use berth_shared::protocol::feed_cursor::{Cursor, Filter};
use berth_shared::protocol::message::SUMMARY;
use berth_shared::seam::Seams;
use tokio_util::sync::CancellationToken;

pub(crate) use self::parameters::Parameters;
pub(crate) use crate::forward::feed::FeedEvent;

use self::parameters::Checked;
use super::admitting::Entrance;
use super::guard::{authorize, check_selection};
use super::limits::CallerLimits;
use super::live::OUTAGE_MAX;
use super::parse::format_time;
use super::problem::Problem;
use super::streams::StreamPermit;
use crate::admission::{Class, Sort};
use crate::forward::Forward;
use crate::forward::feed::{Break, Delay, Failure, FeedQuery, Patience, Reading};
use crate::nodes::Nodes;

/// Interval at which a stream without events sends its cursor, if that has moved.
const CURSOR_INTERVAL: Duration = Duration::from_secs(10);

/// One page of the feed.
#[derive(Debug)]
pub(crate) struct Page {
    /// Without the causes that the caller may not see.
    pub(crate) events: Vec<FeedEvent>,
    pub(crate) cursor: String,
    pub(crate) is_caught_up: bool,
    /// Set if the cursor has passed a recovery or restore, which may have lost events after this time.
    pub(crate) restored_micros: Option<u64>,
    /// True if a release may have changed states that the reader has got.
    pub(crate) is_outdated: bool,
}

/// Reads the pages of one reader.
#[derive(Debug)]
pub(crate) struct Follower<N> {
    reading: Reading<N>,
    filter: Filter,
    upcasts_by_default: bool,
    seams: Seams,
    principal: Principal,
    /// What the previous page has told the reader.
    cursor: String,
    is_caught_up: bool,
}

/// Begins the reads of the feed.
#[derive(Debug)]
pub(crate) struct ChangeFeed<N> {
    forward: Arc<Forward<N>>,
    entrance: Arc<Entrance<N>>,
    limits: Arc<CallerLimits>,
    guard: Arc<Guard>,
}

impl<N: Nodes> ChangeFeed<N> {
    pub(super) fn new(
        forward: &Arc<Forward<N>>,
        entrance: &Arc<Entrance<N>>,
        limits: &Arc<CallerLimits>,
        guard: &Arc<Guard>,
    ) -> Self {
        Self { forward: forward.clone(), entrance: entrance.clone(), limits: limits.clone(), guard: guard.clone() }
    }

    /// Reads one page within `time`, which includes the `wait` for its first event.
    pub(crate) async fn page(
        &self,
        parameters: Parameters,
        principal: &Principal,
        about: &About<'_>,
        wait: Duration,
        time: Duration,
        traceparent: &str,
    ) -> Result<Page, Problem> {
        let class = class_of(&parameters);
        let mut follower = self.follower(parameters, principal, about, traceparent)?;
        let patience = Patience { wait, time, ends_caught_up: false };
        let page = if wait.is_zero() {
            let (_search, time) = self.entrance.admit_search(class, None, principal, time).await?;
            follower.page(Patience { time, ..patience }, &CancellationToken::new()).await
        } else {
            follower.page(patience, self.limits.enter_stream(principal)?.ending()).await
        };
        page.map_err(|failure| follower.problem(failure))
    }

    /// Begins a stream. Reads its first page within `time` and without a wait, so that the request can still be refused.
    pub(crate) async fn follow(
        &self,
        parameters: Parameters,
        principal: &Principal,
        about: &About<'_>,
        time: Duration,
        traceparent: &str,
    ) -> Result<(Page, Follower<N>, StreamPermit), Problem> {
        let class = class_of(&parameters);
        let mut follower = self.follower(parameters, principal, about, traceparent)?;
        let permit = self.limits.enter_stream(principal)?;
        let (_search, time) = self.entrance.admit_search(class, None, principal, time).await?;
        let patience = Patience { wait: Duration::ZERO, time, ends_caught_up: true };
        let first = follower.page(patience, permit.ending()).await.map_err(|failure| follower.problem(failure))?;
        (follower.cursor, follower.is_caught_up) = (first.cursor.clone(), first.is_caught_up);
        Ok((first, follower, permit))
    }

    /// Checks the parameters, and narrows the feed to what the caller may read.
    fn follower(
        &self,
        parameters: Parameters,
        principal: &Principal,
        about: &About<'_>,
        traceparent: &str,
    ) -> Result<Follower<N>, Problem> {
        authorize(&self.guard, principal, Role::Read, Target::Anything, about)?;
        let upcasts = parameters.upcasts;
        let Checked { kinds, prefix, view, limit, filter, start, upcasts_by_default } =
            parameters.check(self.forward.seams.clock.wall_micros())?;

        let mut selection = Selection::default();
        if kinds.is_empty() {
            check_selection(principal, Role::Read, None, &prefix)?;
            let (kinds, other_kinds) = principal.grants.readable_by_kind(&prefix);
            selection = Selection { kinds, other_kinds: Some(other_kinds) };
        }
        for kind in kinds {
            if may_replicate(self.forward.nodes(), principal, &kind)? {
                selection.kinds.insert(kind, vec![prefix.clone()]);
                continue;
            }
            authorize(&self.guard, principal, Role::Read, Target::Kind(&kind), about)?;
            check_selection(principal, Role::Read, Some(&kind), &prefix)?;
            let readable = principal.grants.readable(&kind, &prefix);
            selection.kinds.insert(kind, readable);
        }

        let upcasts = upcasts.unwrap_or(upcasts_by_default);
        let wanted = FeedQuery { selection, view, upcasts, limit, traceparent: traceparent.to_owned() };
        let reading = Reading::new(self.forward.clone(), wanted, start);
        let (seams, principal) = (self.forward.seams.clone(), principal.clone());
        Ok(Follower {
            reading,
            filter,
            upcasts_by_default,
            seams,
            principal,
            cursor: String::new(),
            is_caught_up: false,
        })
    }
}

impl<N: Nodes> Follower<N> {
    /// Waits for the next page that tells the reader something, also through failovers. Fails if a retry makes no sense, or if
    /// there has been no page for [`OUTAGE_MAX`]. If the future is dropped, the follower must be dropped too.
    pub(crate) async fn next(&mut self) -> Result<Page, Problem> {
        let (never, mut waited) = (CancellationToken::new(), Duration::ZERO);
        loop {
            let patience =
                Patience { wait: CURSOR_INTERVAL, time: CURSOR_INTERVAL, ends_caught_up: !self.is_caught_up };
            let began = self.seams.clock.now();
            let page = self.page(patience, &never).await;
            waited = if page.is_ok() { Duration::ZERO } else { waited + self.seams.clock.now().since(began) };
            match page {
                Ok(page) if page.cursor == self.cursor && page.is_caught_up == self.is_caught_up => {}
                Ok(page) => {
                    (self.cursor, self.is_caught_up) = (page.cursor.clone(), page.is_caught_up);
                    return Ok(page);
                }
                Err(Failure::Delayed(delay)) if waited < OUTAGE_MAX && !matches!(delay, Delay::Unreadable(_)) => {}
                Err(failure) => return Err(self.problem(failure)),
            }
        }
    }

    async fn page(&mut self, patience: Patience, ending: &CancellationToken) -> Result<Page, Failure> {
        let mut page = Box::pin(self.reading.page(patience, ending)).await?;
        for event in &mut page.events {
            if !self.principal.grants.allow(Role::Audit, Target::Entity(&event.key)) {
                (event.principal, event.traceparent) = Default::default();
                // These causes name nobody, and tell every reader that the summary replaces no event.
                if event.event_type != SUMMARY || !matches!(event.causation.as_str(), "created" | "undeleted") {
                    event.causation.clear();
                }
            }
        }
        Ok(Page {
            events: page.events,
            is_outdated: page.cursor.horizons.contains_key(OUTDATED),
            cursor: self.encode(page.cursor),
            is_caught_up: page.is_caught_up,
            restored_micros: page.restored_micros,
        })
    }

    fn encode(&self, cursor: Cursor) -> String {
        let cursor = if self.upcasts_by_default { cursor.with_upcast_mark() } else { cursor };
        cursor.encode(self.filter)
    }

    fn problem(&self, failure: Failure) -> Problem {
        match failure {
            Failure::Refused(code, detail) => Problem::new(code, detail),
            Failure::Delayed(delay) => delayed(delay),
            Failure::Broken(Break::UnknownOrigin) => Problem::new(
                Code::HistoryChanged,
                "the cursor comes from another cluster, or from a history that a recovery has discarded; begin again without a cursor",
            ),
            Failure::Broken(Break::Forgotten) => Problem::new(
                Code::HistoryChanged,
                "entities that were deleted after this position are forgotten by now, because their kind has forgetAfter; drop \
                 what the feed has given you, and begin again without a cursor or a time",
            ),
            Failure::Broken(Break::Missed { kinds, resume }) => {
                let detail = format!(
                    "entities of {} that were deleted after this position are forgotten by now, because of forgetAfter; \
                     drop your copies of those that no longer exist, then continue with the cursor in resume",
                    kinds.join(", ")
                );
                // Readers undo their events after this time. Here all of them have survived.
                let time_micros = self.seams.clock.wall_micros().max(resume.latest_micros());
                let problem = Problem::new(Code::HistoryChanged, detail).with_forgotten(kinds);
                problem.with_resume(time_micros, Some(self.encode(resume)))
            }
            Failure::Broken(Break::After { time_micros, resume }) => {
                let detail = format!(
                    "a recovery or restore has lost events after {}, and the cursor has passed some of them; drop what this \
                     cursor has given you from after that time, then continue with the cursor in resume",
                    format_time(time_micros)
                );
                let resume = resume.map(|cursor| self.encode(cursor));
                Problem::new(Code::HistoryChanged, detail).with_resume(time_micros, resume)
            }
        }
    }
}

/// True if the caller gets all of a kind's feed because it replicates the kind. Fails while that cannot be told, because other
/// roles might narrow the feed, and a connector would then pass changes for good.
pub(super) fn may_replicate(nodes: &impl Nodes, principal: &Principal, kind: &str) -> Result<bool, Problem> {
    let grants = &principal.grants;
    if !grants.allow(Role::Replicate, Target::Kind(kind)) || grants.readable(kind, "") == [""] {
        return Ok(false);
    }
    if !nodes.knows_replicated_kinds() {
        return Err(Problem::new(Code::Unavailable, "no node has named its replicated kinds yet; try again"));
    }
    Ok(nodes.is_replicated(kind))
}

fn delayed(delay: Delay) -> Problem {
    match delay {
        Delay::NoOwner => Problem::new(Code::Unavailable, "the owner of some shard did not answer in time"),
        Delay::Overloaded => Problem::new(Code::Overloaded, "the owner of some shard has too many requests in flight"),
        Delay::Building(progress) => Problem::new(Code::Building, progress),
        Delay::NoFeed(detail) => Problem::new(Code::Building, format!("at the owner of some shard, {detail}")),
        Delay::Unreadable(key) => Problem::new(
            Code::Internal,
            format!(
                "the feed needs the state of {key} or its upcast events, but its owner cannot read its history; finish a rolling update, repair the kind, erase the entity for good, or read only other kinds, or events with upcast=false"
            ),
        ),
    }
}

fn class_of(parameters: &Parameters) -> Class<'static> {
    Class::new(Sort::Feed, "").with_page(parameters.limit.unwrap_or_default())
}
