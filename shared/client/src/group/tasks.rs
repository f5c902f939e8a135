//! The background tasks of a member: one that syncs with the group, and one that reads each partition. They keep no progress of
//! their own, which is all in [`Holdings`].

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Group;
use super::holdings::{Grant, Holdings};
use super::manual::ManualMember;
use super::protocol::State;
use crate::error::Error;
use crate::feed::{Feed, Pace};
use crate::problem::Code;
use crate::status::Observer;
use crate::time::{self, Task};

const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// Least time between two syncs, even urgent ones.
const SYNC_PAUSE: Duration = Duration::from_millis(100);
/// Pause after a request that failed in all its attempts.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
/// Time limit for leaving. It outlasts a failover, and does not hold up a program that stops during an outage.
const LEAVE_MAX: Duration = Duration::from_secs(5);
/// A long poll counts as idle after this time. Events that were already waiting would have ended it by then.
const IDLE_AFTER: Duration = Duration::from_millis(500);

/// Keeps a membership alive.
#[derive(Debug)]
pub(super) struct Syncer {
    member: ManualMember,
    holdings: watch::Sender<Holdings>,
    readers: BTreeMap<Grant, Task>,
    /// When the last `sync` was sent.
    sent: Instant,
}

impl Syncer {
    pub(super) fn new(group: Group, holdings: watch::Sender<Holdings>) -> Self {
        let member = ManualMember::new(group, format!("{:016x}", time::random()));
        Self { member, holdings, readers: BTreeMap::new(), sent: time::now() }
    }

    /// Syncs until that succeeds, or the client's deadline has passed.
    pub(super) async fn sync_patiently(&mut self) -> Result<(), Error> {
        let deadline = time::now() + self.member.group.feed.client.shared.deadline;
        loop {
            match self.sync().await {
                Err(error) if is_temporary(&error) && time::now() + ERROR_PAUSE < deadline => {
                    time::sleep(ERROR_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Syncs until the member has left, or the group refuses it.
    pub(super) async fn run(mut self) {
        let mut changes = self.holdings.subscribe();
        let overdue = async {
            drop(changes.wait_for(|holdings| holdings.is_leaving).await);
            time::sleep(LEAVE_MAX).await;
            Err(Error::Unavailable { last: "the member could not leave its group".to_owned() })
        };
        let result = select(pin!(self.keep()), pin!(overdue)).await.factor_first().0;
        self.holdings.send_modify(|holdings| holdings.finish(result));
    }

    async fn keep(&mut self) -> Result<(), Error> {
        let mut changes = self.holdings.subscribe();
        loop {
            time::sleep(SYNC_PAUSE).await;
            let remaining = (self.sent + SYNC_INTERVAL).saturating_duration_since(time::now());
            time::timeout(remaining, async { drop(changes.wait_for(Holdings::is_sync_urgent).await) }).await;
            if self.holdings.borrow().is_leaving {
                self.readers.clear();
                break self.sync_patiently().await;
            }
            match self.sync().await {
                Ok(()) => {}
                Err(error) if error.is_outage() || is_temporary(&error) => time::sleep(ERROR_PAUSE).await,
                // This is final, because cursors that were read with too few permissions must never be reported.
                Err(error) => break Err(error),
            }
        }
    }

    async fn sync(&mut self) -> Result<(), Error> {
        self.sent = time::now();
        let (mut reports, mut is_leaving) = (Vec::new(), false);
        self.holdings.send_if_modified(|holdings| {
            (reports, is_leaving) = (holdings.reports(self.sent), holdings.is_leaving);
            false
        });
        let synced = self.member.send(reports, is_leaving).await?;
        let mut new = Vec::new();
        self.holdings.send_modify(|holdings| {
            new = holdings.assign(&synced, self.sent + ManualMember::LEASE);
        });
        let held: Vec<Grant> = self.holdings.borrow().grants().collect();
        self.readers.retain(|grant, _| held.contains(grant));
        if let Some(state) = &synced.state {
            for grant in new {
                let reader = read(self.feed_of(grant, state), grant, self.holdings.clone());
                self.readers.insert(grant, time::spawn(Box::pin(reader)));
            }
        }
        Ok(())
    }

    fn feed_of(&self, grant: Grant, state: &State) -> Feed {
        let mut feed = self.member.group.feed.clone().partition(grant.partition, state.partitions.len() as u16);
        feed.parameters.from.clone_from(&state.from);
        feed.observer = feed.observer.as_ref().map(Observer::fork);
        // Gateways allow few requests without a wait at once, and the partitions of a few members would exceed that.
        feed.wait_behind = Duration::from_secs(1);
        feed.wait = feed.wait.max(feed.wait_behind);
        feed
    }
}

impl Drop for Syncer {
    /// The runtime may end before the member has left. The commits that this loses are logged too.
    fn drop(&mut self) {
        let last = "the runtime of the member has ended".to_owned();
        self.holdings.send_modify(|holdings| holdings.finish(Err(Error::Unavailable { last })));
    }
}

/// During a rolling update, the group's owner may not have the kind yet.
fn is_temporary(error: &Error) -> bool {
    error.is_retryable() || error.code() == Some(&Code::UnknownKind)
}

/// Reads a partition's next page whenever the previous one is done.
async fn read(mut feed: Feed, grant: Grant, holdings: watch::Sender<Holdings>) {
    let mut changes = holdings.subscribe();
    while changes.wait_for(|holdings| holdings.wants_page(grant)).await.is_ok() {
        let now = time::now();
        // A long poll that takes longer than its wait is being retried, and says nothing about the lag.
        let idle = (feed.pace == Pace::LongPoll).then(|| now + IDLE_AFTER..now + feed.wait + IDLE_AFTER);
        holdings.send_modify(|holdings| feed.parameters.cursor = holdings.begin_read(grant, idle));
        let result = feed.next().await;
        let has_failed = result.is_err();
        holdings.send_modify(|holdings| holdings.end_read(grant, result));
        if has_failed {
            time::sleep(ERROR_PAUSE).await;
        }
    }
}
