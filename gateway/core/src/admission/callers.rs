//! Limits per caller, so that one user cannot use up what all share. Streams, watched entities and live queries count while they are held.
//! Idempotency keys and creations are limited by rate, which also bounds the stored keys, because those expire. Each gateway counts
//! for itself.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;
use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Limit on the callers whose rates are remembered, at about 160 bytes each. Beyond it, the one that has been idle longest gets
/// full quotas again. A quota shared by the rest would let some callers lock out others.
const REMEMBERED_MAX: usize = 100_000;
/// Number of a caller's latest idempotency keys whose retries cost nothing.
const LATEST_KEYS: usize = 8;
/// Lifetime of the idempotency keys that gateways make.
const MADE_KEY_LIFETIME: Duration = Duration::from_mins(2);
/// A caller's sockets together may have this many unanswered commands for each stream that it is allowed, and at least as many as
/// one socket takes. Each holds a permit of the gateway while it is queued.
const COMMANDS_PER_STREAM: u32 = 8;
const COMMANDS_MIN: u32 = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// For end users: see [`Principal::is_end_user`].
    pub users: Limits,
    pub others: Limits,
}

/// The limits of one caller. 0 is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// Event streams, long polls and requests with `until`. A watch or a socket is one, whatever it has.
    pub streams: u32,
    /// Different entities in all watches together.
    pub watched_entities: u32,
    /// Different live queries and live totals, in watches and in streams of their own.
    pub live_queries: u32,
    /// Commands with the caller's own key. As many commands without one are allowed in two minutes, which is how long their keys last.
    pub idempotency_keys_per_day: u32,
    /// Commands that write the first event of an entity.
    pub creations_per_minute: u32,
}

/// A resource that a caller holds for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Held {
    Streams,
    LiveQueries,
    SocketCommands,
}

/// A resource that a caller spends, and that is restored at a steady rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spent {
    /// With a hash of the key and its entity, unless the command has a sequence number.
    OwnKey(Option<NonZeroU64>),
    MadeKey,
    Creation,
}

/// A caller has reached one of its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exceeded {
    /// The `reason` of the problem document.
    pub(crate) reason: &'static str,
    /// The limit's unit for people, and the name of its setting.
    pub(crate) unit: &'static str,
    pub(crate) limit: u32,
    /// Time until a spent resource is available again.
    pub(crate) retry_in: Option<Duration>,
}

/// The usage of all callers.
#[derive(Debug)]
pub(crate) struct Callers {
    config: Config,
    /// Has no zeros, so there are at most one entry per stream, live query and command of the gateway.
    held: Arc<Counts>,
    /// Has no zeros and no empty maps.
    watched: Arc<Watched>,
    /// By a hash, because names may be long.
    spent: Mutex<LruCache<[u8; 16], Account>>,
}

#[derive(Debug)]
struct Account {
    /// For each [`Spent`], the time at which the whole quota is restored.
    restored_at: [BootInstant; 3],
    /// Hashes of the keys that were charged last, the newest first.
    latest_keys: [u64; LATEST_KEYS],
}

type Counts = Mutex<BTreeMap<(Arc<str>, Held), u32>>;
/// The number of watches, by caller and entity.
type Watched = Mutex<BTreeMap<Arc<str>, BTreeMap<EntityKey, usize>>>;

/// A part of a caller's limit, released on drop.
#[derive(Debug)]
pub(crate) struct Hold {
    counts: Arc<Counts>,
    key: (Arc<str>, Held),
}

/// Entities that count towards a caller's limit, until the last hold on each is dropped.
#[derive(Debug)]
pub(crate) struct WatchHold {
    watched: Arc<Watched>,
    caller: Arc<str>,
    entities: Vec<EntityKey>,
}

impl Default for Config {
    fn default() -> Self {
        let users = Limits {
            streams: 32,
            watched_entities: 512,
            live_queries: 128,
            idempotency_keys_per_day: 20_000,
            creations_per_minute: 60,
        };
        Self { users, others: Limits::default() }
    }
}

impl Callers {
    pub(crate) fn new(config: Config) -> Self {
        Self { config, held: Arc::default(), watched: Arc::default(), spent: Mutex::new(LruCache::unbounded()) }
    }

    pub(crate) fn limits(&self, caller: &Principal) -> &Limits {
        if caller.is_end_user { &self.config.users } else { &self.config.others }
    }

    /// Takes one of a resource. Returns `None` if there is nothing to count.
    pub(crate) fn hold(&self, caller: &Principal, held: Held) -> Result<Option<Hold>, Exceeded> {
        let limits = self.limits(caller);
        let (limit, reason, unit) = match held {
            Held::Streams => (limits.streams, "caller-streams", "streams and waiting requests (streams)"),
            Held::LiveQueries => (limits.live_queries, "caller-live-queries", "live queries (live_queries)"),
            Held::SocketCommands if limits.streams == 0 => return Ok(None),
            Held::SocketCommands => (
                limits.streams.saturating_mul(COMMANDS_PER_STREAM).max(COMMANDS_MIN),
                "caller-socket-commands",
                "unanswered commands in sockets (8 times streams)",
            ),
        };
        if limit == 0 {
            return Ok(None);
        }
        let key = (caller.name.clone(), held);
        let mut counts = self.held.lock();
        let total = counts.get(&key).map_or(1, |before| before.saturating_add(1));
        if total > limit {
            return Err(Exceeded { reason, unit, limit, retry_in: None });
        }
        counts.insert(key.clone(), total);
        Ok(Some(Hold { counts: self.held.clone(), key }))
    }

    /// Counts those of `entities` that the caller does not watch yet. Returns `None` if there is nothing to count.
    pub(crate) fn hold_watched(
        &self,
        caller: &Principal,
        entities: &[EntityKey],
    ) -> Result<Option<WatchHold>, Exceeded> {
        let limit = self.limits(caller).watched_entities;
        if limit == 0 || entities.is_empty() {
            return Ok(None);
        }
        let mut watched = self.watched.lock();
        let own = watched.get(&caller.name);
        let added: BTreeSet<_> = entities.iter().filter(|key| own.is_none_or(|own| !own.contains_key(*key))).collect();
        if own.map_or(0, BTreeMap::len) + added.len() > limit as usize {
            let (reason, unit) = ("caller-watched-entities", "watched entities (watched_entities)");
            return Err(Exceeded { reason, unit, limit, retry_in: None });
        }
        let own = watched.entry(caller.name.clone()).or_default();
        for key in entities {
            *own.entry(key.clone()).or_default() += 1;
        }
        Ok(Some(WatchHold { watched: self.watched.clone(), caller: caller.name.clone(), entities: entities.to_vec() }))
    }

    /// Spends one unit, unless the quota is used up. After a pause, the whole quota may be spent at once.
    pub(crate) fn spend(&self, caller: &Principal, spent: Spent, now: BootInstant) -> Result<(), Exceeded> {
        const KEYS: &str = "caller-idempotency-keys";
        let Limits { idempotency_keys_per_day: keys, creations_per_minute: creations, .. } = *self.limits(caller);
        let (quota, limit, window, reason, unit) = match spent {
            Spent::OwnKey(_) => {
                (0, keys, Duration::from_hours(24), KEYS, "idempotency keys a day (idempotency_keys_per_day)")
            }
            Spent::MadeKey => (1, keys, MADE_KEY_LIFETIME, KEYS, "commands in two minutes (idempotency_keys_per_day)"),
            Spent::Creation => (
                2,
                creations,
                Duration::from_mins(1),
                "caller-creations",
                "new entities a minute (creations_per_minute)",
            ),
        };
        if limit == 0 {
            return Ok(());
        }
        let (name, mut callers) = (account_name(caller), self.spent.lock());
        if callers.len() >= REMEMBERED_MAX && !callers.contains(&name) {
            callers.pop_lru();
        }
        let account =
            callers.get_or_insert_mut(name, || Account { restored_at: [now; 3], latest_keys: [0; LATEST_KEYS] });
        let key = if let Spent::OwnKey(key) = spent { key.map(NonZeroU64::get) } else { None };
        // A retry stores no new key, and its caller must be able to learn the outcome of the first attempt.
        if key.is_some_and(|key| account.latest_keys.contains(&key)) {
            return Ok(());
        }
        let restored_at = &mut account.restored_at[quota];
        let debt = (*restored_at).max(now).since(now) + window / limit;
        if debt > window {
            return Err(Exceeded { reason, unit, limit, retry_in: debt.checked_sub(window) });
        }
        *restored_at = now + debt;
        if let Some(key) = key {
            account.latest_keys.rotate_right(1);
            account.latest_keys[0] = key;
        }
        Ok(())
    }

    /// Takes back the charge for a creation that has not happened.
    pub(crate) fn refund_creation(&self, caller: &Principal, now: BootInstant) {
        let Some(price) = Duration::from_mins(1).checked_div(self.limits(caller).creations_per_minute) else { return };
        if let Some(Account { restored_at: [.., creations], .. }) = self.spent.lock().get_mut(&account_name(caller)) {
            *creations = now + (*creations).max(now).since(now).saturating_sub(price);
        }
    }
}

fn account_name(caller: &Principal) -> [u8; 16] {
    let mut name = [0; 16];
    name.copy_from_slice(&blake3::hash(caller.name.as_bytes()).as_bytes()[..16]);
    name
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.key) {
            Some(total) if *total > 1 => *total -= 1,
            _ => _ = counts.remove(&self.key),
        }
    }
}

impl Drop for WatchHold {
    fn drop(&mut self) {
        let mut watched = self.watched.lock();
        let Some(own) = watched.get_mut(&self.caller) else { return };
        for key in &self.entities {
            match own.get_mut(key) {
                Some(watches) if *watches > 1 => *watches -= 1,
                _ => _ = own.remove(key),
            }
        }
        if own.is_empty() {
            watched.remove(&self.caller);
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::auth::Grants;

    use super::*;

    const START: BootInstant = BootInstant(1_000_000_000_000);

    fn caller(name: &str, role: &str) -> Principal {
        Principal::new(name, Grants::parse([role], "name").unwrap())
    }

    #[test]
    fn holds_are_counted_until_dropped() {
        let (callers, alice) = (Callers::new(Config::default()), caller("jwt:alice", "use"));
        let streams: Vec<_> = (0..32).map(|_| callers.hold(&alice, Held::Streams).unwrap()).collect();
        assert_eq!(callers.hold(&alice, Held::Streams).unwrap_err().reason, "caller-streams");
        assert!(callers.hold(&alice, Held::LiveQueries).is_ok());
        drop(streams);
        assert!(callers.held.lock().is_empty());
    }

    #[test]
    fn a_users_sockets_share_one_limit_on_commands() {
        let (alice, server) = (caller("jwt:alice", "use"), caller("key:server", "write"));
        let take = |callers: &Callers, who: &Principal| -> Vec<_> {
            (0..4096).map_while(|_| callers.hold(who, Held::SocketCommands).ok()).collect()
        };
        for (streams, limit) in [(32, 256), (1, 128), (0, 4096)] {
            let users = Limits { streams, ..Limits::default() };
            let callers = Callers::new(Config { users, ..Config::default() });
            let held = [&alice, &caller("jwt:bob", "use"), &server].map(|who| take(&callers, who));
            assert_eq!(held.each_ref().map(Vec::len), [limit, limit, 4096]);
            drop(held);
            assert!(callers.held.lock().is_empty());
        }
    }

    #[test]
    fn an_entity_counts_once_per_caller() {
        let (callers, alice) = (Callers::new(Config::default()), caller("jwt:alice", "use"));
        let watch = |caller: &Principal, ids: std::ops::Range<u32>| {
            let keys: Vec<_> = ids.map(|id| EntityKey::new("cart", &id.to_string()).unwrap()).collect();
            callers.hold_watched(caller, &keys)
        };
        let (first, second) = (watch(&alice, 0..500).unwrap(), watch(&alice, 400..512).unwrap());
        assert_eq!(watch(&alice, 511..513).unwrap_err().reason, "caller-watched-entities");
        assert!(watch(&alice, 0..512).is_ok(), "another tab");
        assert!(watch(&caller("jwt:bob", "use"), 1..513).is_ok() && watch(&caller("jwt:bob", "use"), 0..513).is_err());
        assert!(watch(&caller("key:server", "read"), 0..1000).is_ok());
        drop(second);
        assert!(watch(&alice, 600..612).is_ok() && watch(&alice, 600..613).is_err());
        drop(first);
        assert!(callers.watched.lock().is_empty());
    }

    #[test]
    fn quotas_are_restored_steadily() {
        let (callers, alice) = (Callers::new(Config::default()), caller("jwt:alice", "use"));
        for (spent, burst, interval) in
            [(Spent::Creation, 60, 1000), (Spent::OwnKey(None), 20_000, 4320), (Spent::MadeKey, 20_000, 6)]
        {
            let interval = Duration::from_millis(interval);
            assert!((0..burst).all(|_| callers.spend(&alice, spent, START).is_ok()), "{spent:?}");
            assert_eq!(callers.spend(&alice, spent, START).unwrap_err().retry_in, Some(interval));
            assert!(callers.spend(&caller("jwt:bob", "use"), spent, START).is_ok());
            assert!(callers.spend(&alice, spent, START + interval).is_ok(), "a refusal costs nothing");
            assert!(callers.spend(&alice, spent, START + interval).is_err());
        }
    }

    #[test]
    fn a_crowd_locks_nobody_out() {
        let users = Limits { creations_per_minute: 1, ..Limits::default() };
        let callers = Callers::new(Config { users, ..Config::default() });
        let mut user = caller("", "use");
        for number in 0..REMEMBERED_MAX + 10 {
            user.name = number.to_string().into();
            assert!(callers.spend(&user, Spent::Creation, START).is_ok());
        }
        assert!(callers.spend(&user, Spent::Creation, START).is_err());
        assert_eq!(callers.spent.lock().len(), REMEMBERED_MAX);
    }
}
