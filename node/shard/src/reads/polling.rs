//! Reads at any replica, and long polls of a history for its next event.
//!
//! A replica answers from what it has applied, which is committed, and so on the disks of a majority. It does not answer if it
//! may lack old data: see [`crate::group::Staleness`].

use std::time::Duration;

use berth_node_storage::store::EventsPage;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::{Consistency, ReadPosition};
use berth_shared::seam::BootInstant;

use crate::reads::reader::{EntityState, Error, Reader, Warrant};
use crate::state::waiting::Awaited;

/// Interval at which an owner with a waiting poll checks its lease. It is notified when it loses leadership, but not when a
/// quorum stops answering.
const LEASE_LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// A read of an entity's history: which part, at which consistency, and how long it may wait.
#[derive(Clone, Copy, Debug)]
pub struct Poll {
    /// The page begins after this version.
    pub after: Version,
    pub limit: usize,
    /// The page is cut once its events exceed this many bytes, but not before the first one.
    pub bytes_max: usize,
    pub consistency: Consistency,
    /// How long to wait for an event if there is none.
    pub wait: Duration,
    /// How long a replica may take to catch up with what the client has seen.
    pub patience: Duration,
}

impl Poll {
    /// True if only the owner may answer.
    fn rests_on_leading(&self) -> bool {
        matches!(self.consistency, Consistency::Linearizable | Consistency::Strict)
    }
}

/// The result of a poll.
#[derive(Clone, Debug)]
pub struct Polled {
    pub page: EventsPage,
    pub seen: ReadPosition,
    /// The result of [`Reader::fresh_at`] before the page was read; only for stale reads.
    pub fresh_at: Option<BootInstant>,
}

impl Reader {
    /// Reads the state at this replica, once it has applied `at_least`. Waits for that no longer than `patience`.
    pub async fn read_here(
        &self,
        key: &EntityKey,
        at_least: Option<ReadPosition>,
        patience: Duration,
    ) -> Result<EntityState, Error> {
        let warrant = self.here(at_least, patience).await?;
        self.read_under(warrant, key).await
    }

    /// Everything acknowledged before this moment is applied here; `None` if that is not known. To be called before a read,
    /// which is then at least as new.
    pub fn fresh_at(&self) -> Option<BootInstant> {
        self.group.staleness()?.at
    }

    /// Reads a page of the history. If it is empty, waits for the next event; a new entity's first one needs `poll.after` 0.
    pub async fn poll(&self, key: &EntityKey, poll: &Poll) -> Result<Polled, Error> {
        if poll.wait.is_zero() {
            return self.page(key, poll).await;
        }
        let seams = self.shard.seams();
        let until = seams.clock.now() + poll.wait;
        let mut leading = self.group.leading();
        // From here on no event is missed.
        let begun = self.shard.waiting().begin(Awaited::Entity(key.clone()));
        let mut waiter = begun.ok_or(Error::NotOwner)?;
        loop {
            let polled = self.page(key, poll).await;
            let may_come = match &polled {
                Ok(polled) => polled.page.events.is_empty(),
                Err(error) => matches!(error, Error::NotFound) && poll.after == 0,
            };
            if !may_come || seams.clock.now() >= until {
                return polled;
            }
            loop {
                let left = until.since(seams.clock.now());
                let woken = async {
                    tokio::select! {
                        biased;
                        () = waiter.woken() => true,
                        _ = leading.changed(), if poll.rests_on_leading() => false,
                    }
                };
                match seams.spawner.timeout(left.min(LEASE_LOOK_INTERVAL), woken).await {
                    Some(true) => break,
                    _ if left <= LEASE_LOOK_INTERVAL && seams.clock.now() >= until => break,
                    _ => self.check_still(poll)?,
                }
            }
        }
    }

    async fn page(&self, key: &EntityKey, poll: &Poll) -> Result<Polled, Error> {
        let fresh_at = if poll.consistency == Consistency::Stale { self.fresh_at() } else { None };
        let warrant = self.warrant(poll.consistency, poll.patience).await?;
        let page = self.shard.events_within(key, poll.after, poll.limit, poll.bytes_max).await;
        // Taken after the read, so that it covers everything in the page.
        let seen = self.shard.seen();
        self.confirm_key(warrant, key).await?;
        Ok(Polled { page: page?.ok_or(Error::NotFound)?, seen, fresh_at })
    }

    pub(crate) async fn warrant(&self, consistency: Consistency, patience: Duration) -> Result<Warrant, Error> {
        self.await_split().await;
        match consistency {
            Consistency::Linearizable => self.lease_before_read(),
            Consistency::Strict => self.quorum().await,
            Consistency::Session { at_least } => self.here(at_least, patience).await,
            Consistency::Stale => self.here(None, patience).await,
        }
    }

    /// Checks that a poll may keep waiting. An owner that has lost its lease sends it to the next one.
    fn check_still(&self, poll: &Poll) -> Result<(), Error> {
        if poll.rests_on_leading() {
            self.lease_before_read().map(|_| ())
        } else {
            self.check_warrant(Warrant::Replica)
        }
    }

    /// Like [`Self::lease`], but a proposed split is left to the check after the read, which waits for it.
    fn lease_before_read(&self) -> Result<Warrant, Error> {
        let warrant = Warrant::Lease(self.group.term().ok_or(Error::NotOwner)?);
        self.check_warrant(warrant).map(|()| warrant)
    }

    /// Waits until this replica has applied `at_least`, no longer than `patience`.
    async fn here(&self, at_least: Option<ReadPosition>, patience: Duration) -> Result<Warrant, Error> {
        self.check_warrant(Warrant::Replica)?;
        let Some(wanted) = at_least.filter(|_| !planted::is(Bug::IgnoreSessionToken)) else {
            return Ok(Warrant::Replica);
        };
        let has_it = || {
            let seen = self.shard.seen();
            // Only the owner can interpret an index of another incarnation.
            if seen.incarnation == wanted.incarnation { Ok(seen.index >= wanted.index) } else { Err(Error::NotOwner) }
        };
        if has_it()? {
            return Ok(Warrant::Replica);
        }
        let seams = self.shard.seams();
        let until = seams.clock.now() + patience;
        let begun = self.shard.waiting().begin(Awaited::Index(wanted.index));
        let mut waiter = begun.ok_or(Error::NotOwner)?;
        while !has_it()? {
            let left = until.since(seams.clock.now());
            if left.is_zero() || seams.spawner.timeout(left, waiter.woken()).await.is_none() {
                return Err(Error::Behind);
            }
            self.check_warrant(Warrant::Replica)?;
        }
        Ok(Warrant::Replica)
    }
}
