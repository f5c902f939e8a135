//! Consumer groups, which `shared/manual/reference/consumer-groups.md` describes. This file has the calls on a group as a whole.
//!
//! A member is a few tasks around one [`holdings::Holdings`]: one task renews the lease, and one for each partition reads its
//! next page (`tasks.rs`). The user takes pages and commits them (`member.rs`). So the lease lasts however long a page takes.

mod holdings;
mod manual;
mod member;
mod protocol;
mod rewind;
mod tasks;

use std::time::Duration;

use serde_json::json;

use crate::answer::Outcome;
use crate::client::Entity;
use crate::error::Error;
use crate::feed::Feed;
pub use manual::{Assignment, HeldPartition, ManualMember};
pub use member::{Member, Page};
pub use protocol::Report;
use protocol::{Filter, KIND, Reply};

/// Time limit of the request that checks the filter before a member joins.
const CHECK_DEADLINE: Duration = Duration::from_secs(2);

/// A consumer group: a stored position in the feed, whose partitions are shared among the members. Delivery is at least once.
///
/// ```no_run
/// # async fn send_mails(_: &[berth_client::FeedEvent]) -> Result<(), berth_client::Error> { Ok(()) }
/// # async fn run(client: berth_client::Client) -> Result<(), berth_client::Error> {
/// let mut member = client.feed().kind("cart").from_now().group("mailer").join().await?;
/// while let Some(page) = member.next().await? {
///     send_mails(page.events()).await?;
///     page.commit();
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Group {
    feed: Feed,
    name: String,
}

/// The members and the lag of a group. A lag is how long the oldest unprocessed event may have waited; an idle group has up to a
/// few seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Number of members with a lease.
    pub members: usize,
    /// The greatest lag of a partition.
    pub lag: Duration,
    /// The lag of each partition.
    pub partition_lags: Vec<Duration>,
}

impl Feed {
    /// The consumer group `name`, which reads these kinds, prefix and view. All its members must use the same ones, and be allowed
    /// to read everything that they select. A new group needs `from_now`, `from_start` or `from_time`, or it is
    /// rejected with `no-start`. They apply only when the group is created or reset.
    pub fn group(self, name: impl Into<String>) -> Group {
        Group { feed: self, name: name.into() }
    }
}

impl Group {
    /// Joins the group, and creates it if it does not exist. The member's partitions arrive within a few seconds.
    pub async fn join(&self) -> Result<Member, Error> {
        self.check_parameters()?;
        // Otherwise a misspelled kind would create a group that can never be read. Outages are left to the member's retries.
        match self.feed.clone().from_now().deadline(CHECK_DEADLINE).next().await {
            Err(error) if !error.is_retryable() => return Err(error),
            _ => {}
        }
        Member::join(self.clone()).await
    }

    /// A member that you drive yourself. No other running member may have its name, which has up to 64 characters. A process
    /// that restarts under the same name gets its partitions back at once.
    pub fn manual_member(&self, name: impl Into<String>) -> ManualMember {
        ManualMember::new(self.clone(), name.into())
    }

    /// Returns the group's members and lag. Like the other calls, it needs the role `write` on the group.
    pub async fn status(&self) -> Result<GroupStatus, Error> {
        status(&self.entity().execute("status", ()).without_state().await?)
    }

    /// Forgets the group's position, so that it reads from the start again, or from where `from_now` or `from_time` says. It is
    /// rejected with `has-members` while the group has members.
    pub async fn reset(&self) -> Result<(), Error> {
        self.check_parameters()?;
        let body = json!({ "filter": self.filter(), "from": self.start().unwrap_or("start") });
        self.entity().execute("reset", body).without_state().await.map(drop)
    }

    /// Doubles the number of partitions, which is 16 at first and 64 at most. It is rejected with `has-members` while the group
    /// has members.
    pub async fn double(&self) -> Result<GroupStatus, Error> {
        status(&self.entity().execute("double", ()).without_state().await?)
    }

    fn entity(&self) -> Entity {
        self.feed.client.entity(KIND, &self.name)
    }

    fn filter(&self) -> Filter<'_> {
        let parameters = &self.feed.parameters;
        Filter { kinds: &parameters.kinds, prefix: &parameters.prefix, view: parameters.view.unwrap_or("events") }
    }

    fn start(&self) -> Option<&str> {
        self.feed.parameters.from.as_deref()
    }

    fn check_parameters(&self) -> Result<(), Error> {
        if self.feed.parameters.cursor.is_some() || self.feed.parameters.partition.is_some() {
            let why = "a group keeps its own cursors and partitions; use a feed without `cursor` and `partition`";
            return Err(Error::Invalid(why.to_owned()));
        }
        Ok(())
    }
}

fn status(outcome: &Outcome) -> Result<GroupStatus, Error> {
    let reply: Reply = outcome.reply_as().map_err(|error| Error::Unexpected(error.to_string()))?;
    let partition_lags = reply.partition_lag_millis.into_iter().map(Duration::from_millis).collect();
    Ok(GroupStatus { members: reply.members, lag: Duration::from_millis(reply.lag_millis), partition_lags })
}
