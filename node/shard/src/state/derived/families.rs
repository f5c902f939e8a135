//! The latest changes of each family that a gateway polls. They are kept only in memory. Pure.

use std::collections::{BTreeMap, VecDeque};

use berth_shared::ids::LogIndex;
use berth_shared::key::EntityKey;
use berth_shared::protocol::views::Bookmark;
use berth_shared::views::deployment_view::DeploymentId;

use super::recent::{AGE_MICROS_MAX, BYTES_MAX, Change, DIGESTS_MAX};

/// A log ends if nobody has read it for this long. Polls that wait read it every few seconds.
const UNREAD_MICROS_MAX: u64 = 30_000_000;

/// The logs of one replica, by the hash of their family. Families with the same hash would only learn of more changes.
#[derive(Debug, Default)]
pub(crate) struct FamilyLogs {
    logs: BTreeMap<u64, Log>,
    swept_micros: u64,
}

#[derive(Debug)]
pub(crate) struct Log {
    id: u64,
    /// Another deployment may show other fields to other users, without any change of an entity.
    deployments: [DeploymentId; 2],
    /// Invariant: `entries` has every change after this entry, in order.
    complete_after: LogIndex,
    read_micros: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The members of ancestors at their last change. Most changes leave them as they are.
    digests: BTreeMap<EntityKey, u64>,
}

/// One change of one entity.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: EntityKey,
    /// True if the rules of descendants may now allow other users.
    pub(crate) has_other_members: bool,
    pub(crate) change: Change,
}

impl FamilyLogs {
    pub(super) fn get_mut(&mut self, key: &EntityKey) -> Option<&mut Log> {
        if self.logs.is_empty() { None } else { self.logs.get_mut(&key.hash64()) }
    }

    /// Ends the log of this entity's family, so that its readers find a gap.
    pub(super) fn forget(&mut self, key: &EntityKey) {
        self.logs.remove(&key.hash64());
    }

    pub(super) fn forget_all(&mut self) {
        self.logs.clear();
    }

    /// Returns the log of a family, which begins after `applied` if it is new. `deployments` are the shard's and the node's.
    pub(crate) fn open(
        &mut self,
        root: &EntityKey,
        deployments: [DeploymentId; 2],
        (applied, now_micros): (LogIndex, u64),
        random: impl FnOnce() -> u64,
    ) -> &Log {
        if now_micros.abs_diff(self.swept_micros) > UNREAD_MICROS_MAX {
            self.logs.retain(|_, log| now_micros.abs_diff(log.read_micros) <= UNREAD_MICROS_MAX);
            self.swept_micros = now_micros;
        }
        if self.get_mut(root).is_some_and(|log| log.deployments != deployments) {
            self.forget(root);
        }
        let log = self.logs.entry(root.hash64()).or_insert_with(|| Log {
            id: random(),
            deployments,
            complete_after: applied,
            read_micros: now_micros,
            entries: VecDeque::new(),
            bytes: 0,
            digests: BTreeMap::new(),
        });
        log.read_micros = now_micros;
        log.trim(now_micros);
        log
    }

    /// Adds a change, if its family has readers.
    pub(super) fn note(&mut self, entry: Entry) {
        let time_micros = entry.change.time_micros;
        let Some(log) = self.get_mut(&entry.key) else { return };
        if time_micros.saturating_sub(log.read_micros) > UNREAD_MICROS_MAX {
            return self.forget(&entry.key);
        }
        log.bytes += entry.bytes();
        log.entries.push_back(entry);
        log.trim(time_micros);
    }
}

impl Log {
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// The family is the same at this entry and at all later ones that are applied.
    pub(crate) fn changed_at(&self) -> LogIndex {
        self.entries.back().map_or(self.complete_after, |entry| entry.change.index)
    }

    /// The changes after the bookmark and up to the entry `through`. `None` if some may be missing.
    pub(crate) fn between(&self, after: Option<Bookmark>, through: LogIndex) -> Option<Vec<Entry>> {
        let after = after.filter(|after| after.log == self.id && after.index >= self.complete_after)?;
        let first = self.entries.partition_point(|entry| entry.change.index <= after.index);
        Some(self.entries.range(first..).take_while(|entry| entry.change.index <= through).cloned().collect())
    }

    /// Remembers the members of an ancestor, and returns whether they may have changed.
    pub(super) fn note_members(&mut self, key: &EntityKey, digest: u64) -> bool {
        if self.digests.len() == DIGESTS_MAX {
            self.digests.clear();
        }
        self.digests.insert(key.clone(), digest) != Some(digest)
    }

    fn trim(&mut self, now_micros: u64) {
        let oldest_micros = now_micros.saturating_sub(AGE_MICROS_MAX);
        while let Some(first) =
            self.entries.pop_front_if(|it| self.bytes > BYTES_MAX || it.change.time_micros < oldest_micros)
        {
            (self.complete_after, self.bytes) = (first.change.index, self.bytes - first.bytes());
        }
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        size_of::<EntityKey>() + self.key.as_str().len() + self.change.bytes()
    }
}
