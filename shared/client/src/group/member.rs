//! The user's side of a membership: taking pages, committing them, and leaving. No request is sent from here.

use tokio::sync::watch;

use super::Group;
use super::holdings::{Grant, Holdings};
use super::tasks::Syncer;
use crate::error::Error;
use crate::feed::{FeedEvent, FeedPage};
use crate::time;

/// A member of a [`Group`]. Background tasks renew its lease while you work on a page, so do not block all threads of the runtime.
///
/// Call [`leave`](Self::leave) before you stop. A member that is dropped leaves in the background. If the runtime ends first, its
/// partitions wait for 10 seconds, and the pages of its last 2 seconds are delivered again.
#[derive(Debug)]
pub struct Member {
    holdings: watch::Sender<Holdings>,
}

/// The next events of one partition. The partition's following page comes only after [`commit`](Self::commit). A page that is
/// dropped without a commit is delivered again. You may work on pages of several partitions at once.
#[derive(Debug)]
#[must_use = "a page is delivered again unless it is committed"]
pub struct Page {
    holdings: watch::Sender<Holdings>,
    grant: Grant,
    content: FeedPage,
    is_committed: bool,
}

impl Member {
    pub(super) async fn join(group: Group) -> Result<Self, Error> {
        let holdings = watch::Sender::new(Holdings::new(group.name.clone()));
        let mut syncer = Syncer::new(group, holdings.clone());
        syncer.sync_patiently().await?;
        time::detach(Box::pin(syncer.run()));
        Ok(Self { holdings })
    }

    /// Waits for a page, through outages of any length, which [`Feed::on_status`](crate::Feed::on_status) reports.
    /// Returns `None` after [`leave`](Self::leave). Dropping the future loses nothing.
    ///
    /// If the feed refuses a partition, the error is returned, and the member goes on and tries again. After
    /// [`Error::history_changed`], that partition waits for [`resume`](Self::resume). If the group refuses the member, for example
    /// because it was deleted, every call returns that error.
    pub async fn next(&mut self) -> Result<Option<Page>, Error> {
        let mut changes = self.holdings.subscribe();
        loop {
            if let Some(end) = &self.holdings.borrow().end {
                return end.clone().map(|()| None);
            }
            let mut delivery = None;
            self.holdings.send_if_modified(|holdings| {
                delivery = holdings.deliver(time::now());
                delivery.is_some()
            });
            if let Some((grant, page)) = delivery.transpose()? {
                return Ok(Some(Page { holdings: self.holdings.clone(), grant, content: page, is_committed: false }));
            }
            // This cannot fail, because the member itself is a sender.
            let _ = changes.changed().await;
        }
    }

    /// The partitions that the member holds, ascending. It holds none while it has no lease.
    pub fn partitions(&self) -> Vec<u16> {
        let holdings = self.holdings.borrow();
        holdings.grants().filter(|_| holdings.has_lease(time::now())).map(|grant| grant.partition).collect()
    }

    /// Continues the partitions for which [`next`](Self::next) has returned [`Error::history_changed`], after the last event that
    /// survived. Those whose error had no `resume` stay stopped until the group is [reset](Group::reset).
    ///
    /// Other partitions repeat nothing. If you drop results by their time alone, use [`Group::rewind`] instead.
    pub fn resume(&mut self) {
        self.holdings.send_modify(Holdings::resume);
    }

    /// Stores the cursors of all committed pages, and frees the member's partitions at once. Pages that are not committed by now are
    /// delivered to other members. It takes at most 5 seconds. After an error, the partitions become free when the lease ends.
    pub async fn leave(&mut self) -> Result<(), Error> {
        self.holdings.send_modify(|holdings| holdings.is_leaving = true);
        let mut changes = self.holdings.subscribe();
        let ended = changes.wait_for(|holdings| holdings.end.is_some()).await;
        ended.ok().and_then(|holdings| holdings.end.clone()).unwrap_or(Ok(()))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.holdings.send_modify(|holdings| holdings.is_leaving = true);
    }
}

impl Page {
    /// The events, of which there is at least one unless the page tells of a [restore](Self::restored_to).
    /// Those of one entity are in version order.
    pub fn events(&self) -> &[FeedEvent] {
        &self.content.events
    }

    /// Set if Berth was restored or recovered, and may have lost events after this time (RFC 3339). The group's cursors went back
    /// too, so you may have processed such events. Read their entities again, and then commit the page.
    pub fn restored_to(&self) -> Option<&str> {
        self.content.restored_to.as_deref()
    }

    pub fn partition(&self) -> u16 {
        self.grant.partition
    }

    /// False if the member's lease has ended or the partition is lost. Another member may then be working on the same events.
    pub fn is_held(&self) -> bool {
        let holdings = self.holdings.borrow();
        holdings.has_lease(time::now()) && holdings.grants().any(|grant| grant == self.grant)
    }

    /// Marks the page as processed. The group stores its cursor within about 2 seconds. If the partition is lost
    /// by then, the page may come again, and the client logs a warning through `tracing`.
    pub fn commit(mut self) {
        self.is_committed = true;
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let page = std::mem::take(&mut self.content);
        self.holdings.send_modify(|holdings| holdings.give_back(self.grant, page, self.is_committed));
    }
}
