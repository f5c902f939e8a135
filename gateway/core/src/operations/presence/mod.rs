//! Presence and broadcasts: signals that the members of an entity send each other, and that are never stored. The owner decides who
//! may send, and the gateway who receives. Knows no protocol of clients.
//!
//! All joins of an entity share a `room`, whose `task` sends the `outbox` to the owner, and keeps a `mirror` of what that has merged.
//! Each join also watches the entity as its user, and is told something only while that watch shows a state.
//! A watch lags, so the task also checks the rights of end users before it passes signals on.

mod mirror;
mod outbox;
mod room;
mod task;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::presence::{BROADCASTS_MAX, Broadcast, GRACE, MemberId, Sender, Source, VALUE_BYTES_MAX};
use berth_shared::seam::Seams;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::task::{Rooms, Shared, Task};
use super::problem::Problem;
use super::query::{Snapshot, Update, Watches};
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;

/// Limit on a client's key, and on the name of a broadcast.
pub(crate) const NAME_BYTES_MAX: usize = 64;

/// The joined entities of a gateway. Each is also watched, which bounds their number.
#[derive(Debug)]
pub(crate) struct Presences<N> {
    rooms: Rooms,
    /// Limits the long polls. Entities beyond it are checked at intervals instead.
    polls: Arc<Semaphore>,
    forward: Arc<Forward<N>>,
    watches: Arc<Watches<N>>,
}

/// One client's membership of one entity. Dropping it leaves.
#[derive(Debug)]
pub(crate) struct Joined {
    shared: Arc<Shared>,
    seat: u64,
    sender: Sender,
    /// The time for which the entry outlasts this join.
    stay: Duration,
    seams: Seams,
    /// Ends the watch.
    _watching: DropGuard,
}

/// A message for a client that has joined.
#[derive(Debug)]
pub(crate) enum Told {
    /// A change of the list, as JSON: `{"reset"?,"set":[{"key","user","value"}],"gone":[key],"more"}`.
    Others(String),
    Broadcast(Arc<Broadcast>),
    /// The owner has refused this broadcast, or else the presence value.
    Refused {
        broadcast: Option<String>,
        problem: Problem,
    },
    /// The last message.
    Ended(Problem),
}

impl<N: Nodes> Presences<N> {
    pub(super) fn new(forward: &Arc<Forward<N>>, watches: &Arc<Watches<N>>, polls_max: usize) -> Self {
        let polls = Arc::new(Semaphore::new(polls_max));
        Self { rooms: Rooms::default(), polls, forward: forward.clone(), watches: watches.clone() }
    }

    /// Returns a function that counts the joined entities.
    pub(crate) fn counter(&self) -> impl Fn() -> f64 + Send + Sync + 'static {
        let rooms = self.rooms.clone();
        move || rooms.lock().len() as f64
    }

    /// Joins an entity for a caller that may watch it. A later join with the same user and `client_key` takes over the entry.
    pub(crate) fn join(
        &self,
        key: &EntityKey,
        client_key: &str,
        principal: &Principal,
    ) -> Result<(Joined, BoxStream<'static, Told>), Problem> {
        if !(1..=NAME_BYTES_MAX).contains(&client_key.len()) {
            return Err(Problem::invalid(format!("the key of a join must have 1 to {NAME_BYTES_MAX} bytes")));
        }

        let snapshots = self.watches.watch(vec![key.clone()], principal, &[])?;
        let sender = Sender {
            member: member_id(&principal.name, client_key),
            user: principal.name.to_string(),
            roles: principal.grants.roles(key).0,
            claims: principal.claims.as_json().to_owned(),
        };

        let (shared, seat) = {
            let mut rooms = self.rooms.lock();
            let shared = rooms.entry(key.clone()).or_insert_with(|| self.open_room(key)).clone();
            let end_user = Acting::reading(principal, key).is_checked().then(|| principal.clone());
            let seat = shared.room.lock().enter(sender.member, end_user);
            (shared, seat)
        };

        // In a task of its own, because a stream is not polled while its client is slow, and a removal must count meanwhile.
        let stop = CancellationToken::new();
        let seams = self.forward.seams.clone();
        seams.spawner.spawn(stop.clone().run_until_cancelled_owned(guard_seat(shared.clone(), seat, snapshots)));
        let told = messages(shared.clone(), seat, seams.clone());
        Ok((Joined { shared, seat, sender, stay: Duration::ZERO, seams, _watching: stop.drop_guard() }, told))
    }

    fn open_room(&self, key: &EntityKey) -> Arc<Shared> {
        let shared = Arc::new(Shared::new(Source(self.forward.seams.random.next_u64())));
        let (rooms, polls) = (self.rooms.clone(), self.polls.clone());
        let (forward, seams) = (self.forward.clone(), self.forward.seams.clone());
        let key = key.clone();
        let access = self.watches.clone();
        self.forward
            .seams
            .spawner
            .spawn(Task { key, shared: shared.clone(), rooms, polls, forward, access, seams }.run());
        shared
    }
}

impl Joined {
    /// Sets the presence value, which is JSON. `null` withdraws it.
    pub(crate) fn set(&self, value: &str) -> Result<(), Problem> {
        check_size(value)?;
        let outbox = &mut self.shared.room.lock().outbox;
        match value {
            "null" => outbox.withdraw(self.seat, self.sender.member, Duration::ZERO),
            _ => outbox.set(self.seat, &self.sender, value, self.seams.clock.now()),
        }
        self.shared.has_work.notify_one();
        Ok(())
    }

    /// Sends JSON to the other members.
    pub(crate) fn broadcast(&self, name: &str, data: &str) -> Result<(), Problem> {
        check_size(data)?;
        if name.len() > NAME_BYTES_MAX {
            return Err(Problem::invalid(format!("the name of a broadcast has at most {NAME_BYTES_MAX} bytes")));
        }
        if !self.shared.room.lock().outbox.broadcast(&self.sender, name, data) {
            let detail = format!("{BROADCASTS_MAX} broadcasts of this entity wait at this gateway; send fewer");
            return Err(Problem::new(Code::Overloaded, detail));
        }
        self.shared.has_work.notify_one();
        Ok(())
    }

    /// Leaves, and keeps the entry listed until the client has had time to join through another gateway.
    pub(crate) fn hand_over(mut self) {
        self.stay = GRACE;
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        self.shared.room.lock().leave(self.seat, self.stay);
        self.shared.has_work.notify_one();
    }
}

/// Readers see this and not the key, because all anonymous callers are one user, and could replace each other's entries.
fn member_id(user: &str, client_key: &str) -> MemberId {
    let (mut hasher, mut member) = (blake3::Hasher::new(), MemberId([0; 12]));
    hasher.update(&(user.len() as u64).to_le_bytes()).update(user.as_bytes()).update(client_key.as_bytes());
    hasher.finalize_xof().fill(&mut member.0);
    member
}

fn check_size(json: &str) -> Result<(), Problem> {
    if json.len() <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let detail =
        format!("the value has {} bytes, and a presence or a broadcast may have {VALUE_BYTES_MAX}", json.len());
    Err(Problem::new(Code::TooLarge, detail))
}

/// Lets a join receive only while its watch shows a state. A stale watch may have missed the user's removal.
async fn guard_seat(shared: Arc<Shared>, seat: u64, mut snapshots: BoxStream<'static, Update>) {
    while let Some(Update { snapshot, .. }) = snapshots.next().await {
        let may_read = matches!(snapshot, Snapshot::State(..));
        if shared.room.lock().admit(seat, may_read) {
            shared.change(|_| ());
        }
        if let Snapshot::Refused(code, detail) = snapshot {
            shared.change(|room| room.end(Some(seat), &Problem::new(code, detail)));
        }
    }
}

fn messages(shared: Arc<Shared>, seat: u64, seams: Seams) -> BoxStream<'static, Told> {
    let news = shared.has_news.subscribe();
    let told = stream::unfold(Some((shared, news, seams)), move |state| async move {
        let (shared, mut news, seams) = state?;
        loop {
            let next = shared.room.lock().next(seat, seams.clock.now());
            match next {
                Some(told @ Told::Ended(_)) => return Some((told, None)),
                Some(told) => return Some((told, Some((shared, news, seams)))),
                None => news.changed().await.ok()?,
            }
        }
    });
    told.boxed()
}
