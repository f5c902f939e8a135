//! Spares an overloaded shard most of its refusals. Pure, except for a lock.
//!
//! A refusal costs a node little, but clients that retry can send so many that it misses its heartbeats. So a gateway sends a
//! shard only a few commands for each one that it serves, as in the adaptive throttling of Google's *Site Reliability
//! Engineering*, chapter 21. Only families that the shard has recently refused are held back, because it prefers quiet ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_shared::entity_permits::root_of;
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;

/// A family is held back for this long after a refusal.
const MEMORY: Duration = Duration::from_secs(4);
/// Families share this many places per shard. It is prime, because the hashes of a shard's families have bits in common.
const PLACES: u64 = 1021;
/// Each command that a shard serves allows this many more.
const SENT_PER_SERVED: u32 = 3;
/// Limit on the allowance that a shard saves up.
const ALLOWANCE_MAX: u32 = 128;
/// A shard gets one command in this time even if it serves none.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Cheap to clone; clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Throttle {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// A [`BootInstant`] after which nothing is held back. It spares the lock.
    calm_from: AtomicU64,
    /// The shards that have recently refused a command. Others are removed when one is added.
    shards: Mutex<BTreeMap<ShardId, Overloaded>>,
}

#[derive(Debug)]
struct Overloaded {
    /// By place: until when its families are held back.
    held_until: Vec<BootInstant>,
    refused_at: BootInstant,
    /// The commands of such families that may still be sent.
    allowance: u32,
    sent_at: BootInstant,
}

impl Throttle {
    /// False if the gateway is to refuse this command itself.
    pub(crate) fn admits(&self, shard: ShardId, key: &EntityKey, now: BootInstant) -> bool {
        let admits = |shard: &mut Overloaded| now >= shard.held_until[place(key)] || shard.spend(now);
        self.is_calm(now) || self.shared.shards.lock().get_mut(&shard).is_none_or(admits)
    }

    pub(crate) fn note_served(&self, shard: ShardId, now: BootInstant) {
        if !self.is_calm(now)
            && let Some(shard) = self.shared.shards.lock().get_mut(&shard)
        {
            shard.allowance = ALLOWANCE_MAX.min(shard.allowance + SENT_PER_SERVED);
        }
    }

    /// Notes that the shard has refused a command because its queue is full.
    pub(crate) fn note_refused(&self, shard: ShardId, key: &EntityKey, now: BootInstant) {
        let mut shards = self.shared.shards.lock();
        let is_recent = |shard: &Overloaded| now.since(shard.refused_at) < MEMORY;
        if !shards.get(&shard).is_some_and(is_recent) {
            shards.retain(|_, shard| is_recent(shard));
        }

        let shard = shards.entry(shard).or_insert_with(|| Overloaded::new(now));
        (shard.held_until[place(key)], shard.refused_at) = (now + MEMORY, now);
        self.shared.calm_from.fetch_max((now + MEMORY).0, Ordering::Relaxed);
    }

    fn is_calm(&self, now: BootInstant) -> bool {
        now.0 >= self.shared.calm_from.load(Ordering::Relaxed)
    }
}

impl Overloaded {
    fn new(now: BootInstant) -> Self {
        let held_until = vec![BootInstant(0); PLACES as usize];
        Self { held_until, refused_at: now, allowance: ALLOWANCE_MAX, sent_at: now }
    }

    fn spend(&mut self, now: BootInstant) -> bool {
        let may_send = self.allowance > 0 || now.since(self.sent_at) >= PAUSE_MAX;
        if may_send {
            (self.allowance, self.sent_at) = (self.allowance.saturating_sub(1), now);
        }
        may_send
    }
}

fn place(key: &EntityKey) -> usize {
    (root_of(key).hash64() % PLACES) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootInstant = BootInstant(1_000_000_000);
    const SHARD: ShardId = ShardId(1);

    fn key(id: &str) -> EntityKey {
        EntityKey::new("counter", id).unwrap()
    }

    #[test]
    fn refused_families_get_a_few_commands_per_served_one() {
        let throttle = Throttle::default();
        let sent = |shard, id, now| (0..1000).filter(|_| throttle.admits(shard, &key(id), now)).count() as u32;
        assert_eq!(sent(SHARD, "busy", START), 1000);

        throttle.note_refused(SHARD, &key("busy"), START);
        assert_eq!(sent(SHARD, "busy", START), ALLOWANCE_MAX);
        assert_eq!([sent(SHARD, "quiet", START), sent(ShardId(2), "busy", START)], [1000, 1000]);

        throttle.note_served(SHARD, START);
        assert_eq!(sent(SHARD, "busy", START), SENT_PER_SERVED);
        assert_eq!([sent(SHARD, "busy", START + PAUSE_MAX), sent(SHARD, "busy", START + MEMORY)], [1, 1000]);
    }

    #[test]
    fn calm_shards_are_forgotten() {
        let throttle = Throttle::default();
        throttle.note_refused(SHARD, &key("busy"), START);
        throttle.note_refused(ShardId(2), &key("other"), START + MEMORY);
        assert_eq!(throttle.shared.shards.lock().len(), 1);
    }
}
