//! Remembers the members in the fields of large states, so that a check need not walk their JSON. An entry counts only for a state
//! that begins with the same bytes, so nothing has to invalidate it, and it never changes a result.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_types::field_path::FieldPath;
use berth_types::key::EntityKey;

use super::members;

/// Smaller states are walked faster than they are looked up.
pub(super) const STATE_BYTES_MIN: usize = 512;
/// Limit on the cache of a process. A full one is emptied.
const BYTES_MAX: usize = 32 * 1024 * 1024;

static CACHE: Mutex<Cache> = Mutex::new(Cache { entries: BTreeMap::new(), bytes: 0 });

/// The texts in one field, ascending.
#[derive(Clone, Default)]
pub(super) struct Members(Arc<[String]>);

struct Cache {
    /// By the hash of the entity's key, and the field's path.
    entries: BTreeMap<(u64, &'static FieldPath), Arc<Entry>>,
    bytes: usize,
}

struct Entry {
    /// The state up to the end of the field's value.
    head: Box<[u8]>,
    /// The place in `head` at which the value begins.
    start: usize,
    members: Members,
}

pub(super) fn members(key: &EntityKey, state: &[u8], path: &'static FieldPath) -> Members {
    if state.len() < STATE_BYTES_MIN {
        return Members::of(state, path);
    }
    let place = (key.own_hash(), path);
    let known = lock().entries.get(&place).cloned();
    if let Some(known) = known.as_ref().filter(|known| state.starts_with(&known.head)) {
        return known.members.clone();
    }
    let Some(value) = members::span(state, path) else { return Members::default() };
    let same = known.filter(|known| known.head[known.start..] == state[value.clone()]);
    let members = same.map_or_else(|| Members::of(state, path), |same| same.members.clone());
    let entry = Entry { head: state[..value.end].into(), start: value.start, members: members.clone() };
    let mut cache = lock();
    if cache.bytes + entry.bytes() > BYTES_MAX {
        (cache.entries, cache.bytes) = (BTreeMap::new(), 0);
    }
    cache.bytes += entry.bytes();
    if let Some(replaced) = cache.entries.insert(place, Arc::new(entry)) {
        cache.bytes -= replaced.bytes();
    }
    members
}

impl Members {
    fn of(state: &[u8], path: &FieldPath) -> Self {
        let mut all = members::all(state, path);
        all.sort_unstable();
        Self(all.into())
    }

    pub(super) fn has(&self, text: &str) -> bool {
        self.0.binary_search_by(|member| member.as_str().cmp(text)).is_ok()
    }
}

impl Entry {
    /// An estimate. The members' texts are not longer than the value.
    fn bytes(&self) -> usize {
        size_of::<Self>() + 2 * self.head.len() + self.members.0.len() * size_of::<String>()
    }
}

fn lock() -> MutexGuard<'static, Cache> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}
