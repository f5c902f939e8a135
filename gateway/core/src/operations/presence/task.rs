//! A gateway's task for one entity with joins: sends their signals to the owner, and polls it for those of all gateways. Every
//! request is routed anew, so the task survives failovers, moves and splits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::backoff::Backoff;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use berth_shared::protocol::presence::{REFRESH_INTERVAL, Refused, Signals, Source};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use super::room::PresenceRoom;
use crate::forward::{Forward, Reply};
use crate::nodes::Nodes;
use crate::operations::problem::Problem;
use crate::operations::query::Watches;

/// Minimum time between the starts of two messages. The first after a quiet spell goes at once.
const SEND_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Likewise for polls, which bounds their number if many gateways send.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The same after a poll that has found nothing. It matters if the gateway or the node has no room for a long one.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(250);
const POLL_WAIT: Duration = Duration::from_secs(5);
/// Time limit of a request, besides its wait.
const REQUEST_TIME: TimeLimit = TimeLimit::from_secs(2).plus_trips(2);
/// Back-off after failed requests. It stays far below the grace after a failover.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The rooms of a gateway. Only its own task removes one. This lock comes before that of a room.
pub(super) type Rooms = Arc<Mutex<BTreeMap<EntityKey, Arc<Shared>>>>;

/// What a task shares with its joins.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) room: Mutex<PresenceRoom>,
    /// Notified when the outbox may have something, or the room may be empty.
    pub(super) has_work: Notify,
    /// Changes when a join may have something to tell.
    pub(super) has_news: watch::Sender<()>,
}

pub(super) struct Task<N> {
    pub(super) key: EntityKey,
    pub(super) shared: Arc<Shared>,
    pub(super) rooms: Rooms,
    pub(super) polls: Arc<Semaphore>,
    pub(super) forward: Arc<Forward<N>>,
    pub(super) access: Arc<Watches<N>>,
    pub(super) seams: Seams,
}

impl Shared {
    pub(super) fn new(source: Source) -> Self {
        Self { room: Mutex::new(PresenceRoom::new(source)), has_work: Notify::new(), has_news: watch::Sender::new(()) }
    }

    /// Changes the room, and wakes its task and its joins.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut PresenceRoom) -> T) -> T {
        let result = change(&mut self.room.lock());
        self.has_work.notify_one();
        self.has_news.send_replace(());
        result
    }
}

impl<N: Nodes> Task<N> {
    /// Runs until the last join has left and the owner is told, or until the owner refuses the entity.
    pub(super) async fn run(self) {
        let ended = tokio::select! {
            biased;
            ended = self.send() => ended,
            ended = self.poll() => ended,
            ended = self.settle_disputes() => ended,
        };
        if let Err(problem) = ended {
            self.rooms.lock().remove(&self.key);
            self.shared.change(|room| room.end(None, &problem));
        }
    }

    async fn send(&self) -> Result<(), Problem> {
        let Seams { clock, spawner, .. } = &self.seams;
        let (mut refresh_at, mut backoff) = (clock.now() + REFRESH_INTERVAL, Backoff::new(PAUSE_FIRST, PAUSE_MAX));
        loop {
            let began = clock.now();
            if began >= refresh_at {
                refresh_at = began + REFRESH_INTERVAL;
                self.shared.room.lock().outbox.repeat_all();
            }
            let signals = self.shared.room.lock().outbox.take(began);
            match signals {
                // Boxed, because most tasks wait most of the time, and should be small then.
                Some(signals) if Box::pin(self.deliver(&signals)).await? => {
                    backoff.reset();
                    spawner.sleep((began + SEND_INTERVAL_MIN).since(clock.now())).await;
                }
                Some(_) => spawner.sleep(backoff.step()).await,
                None if self.close() => return Ok(()),
                None => _ = spawner.timeout(refresh_at.since(began), self.shared.has_work.notified()).await,
            }
        }
    }

    /// Returns false if the owner has not taken the message. Its entries are then repeated, and the rest is lost.
    async fn deliver(&self, signals: &Signals) -> Result<bool, Problem> {
        let reply = lasting(self.forward.signal(&self.key, signals, self.seams.time(REQUEST_TIME)).await)?;
        let (refusals, is_taken) = match reply.as_ref().map(Reply::response) {
            Some(Response::Signalled(refusals)) => (Some(refusals), true),
            Some(Response::Refused(refusal)) => (Some(refuse_all(signals, refusal.code, refusal.detail)), false),
            _ => (None, false),
        };
        let mut room = self.shared.room.lock();
        if !is_taken {
            room.outbox.repeat_all();
        }
        let refusals = refusals.map_or_default(|refusals| room.outbox.judged(signals, refusals));
        if !refusals.is_empty() {
            room.refuse(&refusals);
            self.shared.has_news.send_replace(());
        }
        Ok(is_taken)
    }

    /// Removes the room if it is done with, and returns whether it was.
    fn close(&self) -> bool {
        let mut rooms = self.rooms.lock();
        let room = self.shared.room.lock();
        room.is_empty() && room.outbox.is_empty() && rooms.remove(&self.key).is_some()
    }

    /// Ends only with an error.
    async fn poll(&self) -> Result<(), Problem> {
        let Seams { clock, spawner, .. } = &self.seams;
        // Strangers cost the owner no memory.
        let mut news = self.shared.has_news.subscribe();
        while !self.shared.room.lock().has_reader() {
            // Fails only without a sender, which `self.shared` has.
            let _ = news.changed().await;
        }
        let (mut permit, mut backoff) = (None, Backoff::new(PAUSE_FIRST, PAUSE_MAX));
        loop {
            permit = permit.or_else(|| self.polls.try_acquire().ok());
            let began = clock.now();
            let (after, expiry) = {
                let room = self.shared.room.lock();
                (room.mirror.position(), room.mirror.next_expiry())
            };
            let wait =
                if permit.is_some() { expiry.map_or(POLL_WAIT, |expiry| expiry.since(began)) } else { Duration::ZERO };
            let time = wait + self.seams.time(REQUEST_TIME);
            let reply = lasting(Box::pin(self.forward.presence(&self.key, after, wait, time)).await)?;
            let Some(Response::Presence(news)) = reply.as_ref().map(Reply::response) else {
                spawner.sleep(backoff.step()).await;
                continue;
            };
            // The check begins after these signals were sent, so it knows of every removal before them.
            let has_signals = !news.listed.is_empty() || !news.broadcasts.is_empty();
            if has_signals && !Box::pin(self.check_access()).await {
                spawner.sleep(backoff.step()).await;
                continue;
            }
            backoff.reset();
            let interval = if Some(news.position) == after { CHECK_INTERVAL_MIN } else { POLL_INTERVAL_MIN };
            self.shared.change(|room| {
                if room.mirror.apply(news, clock.now()) {
                    room.outbox.repeat_all();
                }
            });
            drop(reply);
            spawner.sleep((began + interval).since(clock.now())).await;
        }
    }

    /// Lets a user receive again who was denied, and has got the right back. It never ends.
    async fn settle_disputes(&self) -> Result<(), Problem> {
        let mut news = self.shared.has_news.subscribe();
        loop {
            if self.shared.room.lock().has_dispute() {
                Box::pin(self.check_access()).await;
                self.seams.spawner.sleep(CHECK_INTERVAL_MIN).await;
            } else {
                // Fails only without a sender, which `self.shared` has.
                let _ = news.changed().await;
            }
        }
    }

    /// Bars the end users who may not read the entity now. Returns false if the owner has not answered.
    async fn check_access(&self) -> bool {
        let Some(check) = self.shared.room.lock().begin_check() else { return true };
        let Some(verdicts) = self.access.may_read(&self.key, &check.users).await else { return false };

        self.shared.change(|room| room.end_check(&check, &verdicts));
        true
    }
}

/// Fails for a refusal that a retry would not change. `None` if the owner has not answered.
fn lasting(result: Result<Reply, Code>) -> Result<Option<Reply>, Problem> {
    match result {
        Err(_) => Ok(None),
        Ok(reply) => match reply.response() {
            Response::Refused(refusal) if matches!(refusal.code, Code::UnknownKind | Code::InvalidRequest) => {
                Err(Problem::refused(&refusal))
            }
            _ => Ok(Some(reply)),
        },
    }
}

fn refuse_all(signals: &Signals, code: Code, detail: &str) -> Vec<Refused> {
    let entries = signals.entries.iter().map(|entry| (entry.sender.member, None));
    let broadcasts = signals.broadcasts.iter().map(|it| (it.sender.member, Some(it.name.clone())));
    entries
        .chain(broadcasts)
        .map(|(member, broadcast)| Refused { member, broadcast, code, detail: detail.to_owned() })
        .collect()
}
