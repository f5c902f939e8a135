//! `berth-consumer`: a consumer group of the feed. It stores a cursor for each partition, and shares the partitions among its
//! members under leases. Cursors are opaque here, and the kind knows nothing of shards. `shared/manual/reference/consumer-groups.md`
//! describes the protocol.
//!
//! Permissions are not checked here. The gateway lets a command pass only if its caller may read everything that the command's
//! filter selects, and this kind refuses any filter but the group's. Together, these keep a caller from moving a cursor past
//! events that it cannot see.

mod state;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use berth_types::key;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Context, Decision, Entity, Rejection, Retention, Timestamp};
pub use state::{Event, Moved, Partition, State, Synced};

/// How long a member keeps its partitions after a `sync`.
pub const LEASE: Duration = Duration::from_secs(10);
/// Number of partitions of a new group.
pub const PARTITIONS_FIRST: usize = 16;
/// With the longest cursors, this many partitions take half of the limit on states.
pub const PARTITIONS_MAX: usize = 64;
/// Members beyond the number of partitions stand by.
pub const MEMBERS_MAX: usize = 256;
/// As in the feed, `from` may be this far ahead, because clocks differ.
const AHEAD_MAX: Duration = Duration::from_secs(1);

/// The kind. Nodes add it by themselves if they keep a feed.
#[derive(Clone, Copy, Debug)]
pub struct Consumer {
    /// A planted bug for the simulation, passed in because this crate cannot see it.
    accepts_stale_reports: fn() -> bool,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Command {
    /// Joins the group or renews a lease, stores cursors, and returns the member's partitions. Creates the group if necessary.
    Sync(SyncRequest),
    /// Returns the lag, and changes nothing.
    Status {},
    /// Forgets all cursors, so that the group reads from `from` again. The group must have no members.
    Reset {
        filter: Filter,
        #[serde(default)]
        from: Start,
    },
    /// Splits each partition in two, which both continue at its cursor. The group must have no members.
    Double {},
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SyncRequest {
    /// A name that no other running member has.
    #[schemars(length(min = 1, max = 64))]
    pub member: String,
    pub filter: Filter,
    /// Where a new group starts: `start`, `now`, or a past time. A new group needs it, and an existing one ignores it.
    #[serde(default)]
    pub from: Start,
    #[serde(default)]
    #[schemars(length(max = 64))]
    pub reports: Vec<Report>,
    /// Leaves the group after the reports are stored.
    #[serde(default)]
    pub leave: bool,
}

/// The part of the feed that a group reads, as in the parameters of `GET /v1/feed`. Members must be allowed to read all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Filter {
    /// Empty for all kinds.
    #[serde(default)]
    #[schemars(length(max = 64))]
    pub kinds: BTreeSet<String>,
    #[serde(default)]
    pub prefix: String,
    #[serde(default)]
    pub view: View,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum View {
    #[default]
    Events,
    States,
    Keys,
}

/// `start`, `now`, or a past time in RFC 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
pub enum Start {
    #[default]
    Unnamed,
    Beginning,
    Now,
    At(Timestamp),
}

/// A member's progress in one partition. It is ignored unless the member holds the partition in this epoch.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Report {
    pub partition: u16,
    pub epoch: u64,
    /// The cursor of the last page that was processed. An empty one counts as none.
    #[serde(default)]
    #[schemars(length(max = 8000), regex(pattern = r"^[A-Za-z0-9_-]*$"))]
    pub cursor: Option<String>,
    /// The time of the newest event that was processed.
    #[serde(default)]
    pub up_to: Option<Timestamp>,
    /// True if everything is processed, and the member waits for events.
    #[serde(default)]
    pub caught_up: bool,
    /// Gives up the partition.
    #[serde(default)]
    pub release: bool,
}

/// The reply has no cursors, because they would exceed the limit on replies. They are in the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reply {
    /// The partitions of the member that sent `sync`.
    pub held: Vec<Held>,
    /// Number of members with a lease.
    pub members: usize,
    /// The greatest lag of a partition.
    pub lag_millis: u64,
    /// For each partition, how long its oldest unprocessed event may have waited.
    pub partition_lag_millis: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Held {
    pub partition: u16,
    pub epoch: u64,
    /// True if the member has more than its share, and should release this partition after its current page.
    pub surplus: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the group does not exist; the first sync of a member creates it")]
    NoGroup,
    #[error("the filter is invalid: {0}")]
    InvalidFilter(String),
    #[error(
        "the group is new, so say where it begins: `from` (in Python, `since`) is \"now\" to skip past events, \"start\" to \
         process them all, or a past time"
    )]
    NoStart,
    #[error("from is in the future; use start, now, or a past time")]
    FutureStart,
    #[error("the group has another filter, which its state shows; use that filter, or another group")]
    OtherFilter,
    #[error("a report names partition {partition}, but the group's partitions are 0 to {}", partitions - 1)]
    NoPartition { partition: u16, partitions: usize },
    #[error("there are two reports for partition {0}; send only the latest")]
    RepeatedPartition(u16),
    #[error("the group has reached its limit of {MEMBERS_MAX} members")]
    Full,
    #[error("the group has members; stop them first, and wait 10 seconds for those that did not leave")]
    HasMembers,
    #[error("the group has reached its limit of {PARTITIONS_MAX} partitions")]
    TooManyPartitions,
}

impl Consumer {
    pub fn new() -> Self {
        Self::with_planted_bug(|| false)
    }

    /// While `is_planted` returns true, a report with an old epoch moves the cursor.
    pub fn with_planted_bug(is_planted: fn() -> bool) -> Self {
        Self { accepts_stale_reports: is_planted }
    }

    fn events(self, state: &State, command: &Command, context: &Context<'_>) -> Result<Vec<Event>, Refusal> {
        let now = context.now;
        let stored = || state.filter.as_ref().ok_or(Refusal::NoGroup);
        let check_filter = |filter: &Filter| if stored()? == filter { Ok(()) } else { Err(Refusal::OtherFilter) };
        let check_empty = || if state.live_members(now).next().is_none() { Ok(()) } else { Err(Refusal::HasMembers) };
        // Versions continue after a deletion, so an epoch is never used again, even by a new group of the same name.
        let sync = |state: &State, request| {
            sync::decide(state, request, now, context.version + 1, (self.accepts_stale_reports)()).map(Event::Synced)
        };
        match command {
            Command::Sync(request) if state.filter.is_none() => {
                request.filter.check()?;
                // Members may send mail or charge cards, so neither repeating the past nor skipping it is a safe guess.
                if request.from == Start::Unnamed {
                    return Err(Refusal::NoStart);
                }
                let created = Event::Created { filter: request.filter.clone(), from: request.from.time(now)?, at: now };
                let mut new = State::default();
                new.apply(&created);
                Ok(vec![created, sync(&new, request)?])
            }
            Command::Sync(request) => {
                check_filter(&request.filter)?;
                Ok(vec![sync(state, request)?])
            }
            Command::Status {} => stored().map(|_| Vec::new()),
            Command::Reset { filter, from } => {
                check_filter(filter)?;
                check_empty()?;
                Ok(vec![Event::Reset { from: from.time(now)?, at: now }])
            }
            Command::Double {} => {
                stored()?;
                // A member could otherwise hand on one half while it still works on a page of the whole.
                check_empty()?;
                let has_room = state.partitions.len() * 2 <= PARTITIONS_MAX;
                if has_room { Ok(vec![Event::Doubled {}]) } else { Err(Refusal::TooManyPartitions) }
            }
        }
    }
}

impl Default for Consumer {
    fn default() -> Self {
        Self::new()
    }
}

impl Entity for Consumer {
    const KIND: &'static str = "berth-consumer";
    const IS_BUILT_IN: bool = true;
    const RETENTION: Retention = Retention::Last(1);
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = Reply;
    type Rejection = Refusal;

    fn decide(
        &self,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, Reply>, Refusal> {
        let events = self.events(state, command, context)?;
        let mut after = state.clone();
        events.iter().for_each(|event| after.apply(event));
        let held = match command {
            Command::Sync(request) => sync::held(&after, &request.member),
            _ => Vec::new(),
        };
        let millis = |lag: Duration| lag.as_millis() as u64;
        let reply = Reply {
            held,
            members: after.live_members(context.now).count(),
            lag_millis: millis(after.lag(context.now)),
            partition_lag_millis: after.partitions.iter().map(|each| millis(each.lag(context.now))).collect(),
        };
        Ok(Decision::events(events).reply(reply))
    }

    fn evolve(state: &mut State, event: &Event) {
        state.apply(event);
    }
}

impl Filter {
    fn check(&self) -> Result<(), Refusal> {
        let checked = self.kinds.iter().try_for_each(|kind| key::check_kind(kind));
        checked
            .and_then(|()| key::check_prefix(&self.prefix))
            .map_err(|error| Refusal::InvalidFilter(error.to_string()))
    }
}

impl Start {
    /// `now` becomes a fixed time. Otherwise each new holder of a partition without a cursor would skip to its own present.
    fn time(self, now: Timestamp) -> Result<Option<Timestamp>, Refusal> {
        match self {
            Self::Unnamed | Self::Beginning => Ok(None),
            Self::Now => Ok(Some(now)),
            Self::At(time) if time <= now + AHEAD_MAX => Ok(Some(time)),
            Self::At(_) => Err(Refusal::FutureStart),
        }
    }
}

impl TryFrom<String> for Start {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.as_str() {
            "" => Ok(Self::Unnamed),
            "start" => Ok(Self::Beginning),
            "now" => Ok(Self::Now),
            time if time.parse().is_ok_and(|time: jiff::Timestamp| time < jiff::Timestamp::UNIX_EPOCH) => {
                Ok(Self::Beginning)
            }
            time => time.parse().map(Self::At).map_err(|_| "use start, now, or a time such as 2026-01-31T12:00:00Z"),
        }
    }
}

impl Rejection for Refusal {
    fn code(&self) -> &'static str {
        match self {
            Self::NoGroup => "no-group",
            Self::InvalidFilter(_) => "invalid-filter",
            Self::NoStart => "no-start",
            Self::FutureStart => "future-start",
            Self::OtherFilter => "other-filter",
            Self::NoPartition { .. } | Self::RepeatedPartition(_) => "invalid-report",
            Self::Full => "full",
            Self::HasMembers => "has-members",
            Self::TooManyPartitions => "too-many-partitions",
        }
    }
}
