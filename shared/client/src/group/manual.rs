//! A membership that its user drives, for programs that read the partitions themselves, for example from cursors in their own
//! database. Each call is one `sync` of the protocol in `shared/manual/reference/consumer-groups.md`, whose rules the user must
//! follow.

use std::time::Duration;

use http::header::IF_MATCH;
use http::{HeaderValue, Method};

use super::Group;
use super::protocol::{KIND, Report, Request, Synced};
use crate::answer;
use crate::call::Call;
use crate::error::Error;

/// Attempts are short, so that a member leaves a silent gateway for another before its lease ends.
const SYNC_ATTEMPT: Duration = Duration::from_secs(2);
const SYNC_DEADLINE: Duration = Duration::from_secs(7);

/// A member that does nothing in the background. Call [`sync`](Self::sync) about every 2 seconds.
#[derive(Debug)]
pub struct ManualMember {
    pub(super) group: Group,
    name: String,
    has_joined: bool,
}

/// The partitions that a member holds for [`ManualMember::LEASE`], counted from before its call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Assignment {
    pub held: Vec<HeldPartition>,
    /// The number of the group's partitions.
    pub partitions: u16,
    /// The time at which a partition without a cursor begins; `None` for the start of the feed.
    pub from: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldPartition {
    pub partition: u16,
    /// Changes whenever the partition is taken anew.
    pub epoch: u64,
    /// The member should finish its page, and then release the partition.
    pub is_surplus: bool,
    pub cursor: Option<String>,
}

impl ManualMember {
    /// The group's lease of 10 s, less a margin for clocks that run at different rates.
    pub const LEASE: Duration = Duration::from_secs(9);

    pub(super) fn new(mut group: Group, name: String) -> Self {
        // Its requests would overlap with those of the user's session, and send its reads to owners.
        group.feed.client = group.feed.client.session();
        Self { group, name, has_joined: false }
    }

    /// Stores the reports and renews the lease. The first call joins the group, and creates it if it does not exist.
    pub async fn sync(&mut self, reports: Vec<Report>) -> Result<Assignment, Error> {
        let Synced { reply, state } = self.send(reports, false).await?;
        let last = "a gateway repeated the sync, and its response has no state".to_owned();
        let state = state.ok_or(Error::Unavailable { last })?;
        let held = reply.held.iter().filter_map(|held| {
            let stored =
                state.partitions.get(usize::from(held.partition)).filter(|stored| stored.epoch == held.epoch)?;
            let cursor = stored.cursor.clone();
            Some(HeldPartition { partition: held.partition, epoch: held.epoch, is_surplus: held.surplus, cursor })
        });
        Ok(Assignment { held: held.collect(), partitions: state.partitions.len() as u16, from: state.from })
    }

    /// Stores the reports, and frees all partitions.
    pub async fn leave(&mut self, reports: Vec<Report>) -> Result<(), Error> {
        self.send(reports, true).await.map(drop)
    }

    /// The call has no idempotency key, because a repeated `sync` is harmless, and a client's keys are stored for a day.
    pub(super) async fn send(&mut self, reports: Vec<Report>, leave: bool) -> Result<Synced, Error> {
        let Self { group, name, has_joined } = self;
        let mut call = Call::new(Method::POST, &["entities", KIND, &group.name, "sync"]);
        call.set_body(&Request { member: name, filter: group.filter(), from: group.start(), reports, leave })?;
        if *has_joined {
            // Otherwise a member would create a deleted group again, and read everything once more.
            call.headers.insert(IF_MATCH, HeaderValue::from_static("*"));
        }
        let client = &group.feed.client;
        call.attempt = Some(SYNC_ATTEMPT);
        call.is_urgent = true;
        call.observer.clone_from(&group.feed.observer);
        call.deadline = Some(if *has_joined { SYNC_DEADLINE } else { client.shared.deadline.min(SYNC_DEADLINE) });
        let synced = answer::json(&client.call(&call).await?)?;
        *has_joined = true;
        Ok(synced)
    }
}
