//! An entity that a command has touched, with the changes that its runs have made so far. Pure.

use std::sync::Arc;

use berth_types::event::{EventBody, is_tombstone};
use berth_types::ids::Version;
use berth_types::key;

use super::{Changed, LastState, Life, Member, Relative, settle};
use crate::EntityKey;
use crate::erased::{Accepted, Error, Kind, State};

pub(super) struct Entry {
    pub(super) key: EntityKey,
    pub(super) kind: Arc<dyn Kind>,
    pub(super) before: Member,
    /// The merged decisions so far. It has events.
    pub(super) changes: Option<Accepted>,
    /// The entity after `changes`, once a query has needed its rows.
    indexed: Option<Arc<Changed>>,
    /// The size of the largest state that `read` has returned for it.
    pub(super) bytes_read: usize,
}

impl Entry {
    pub(super) fn new(key: EntityKey, kind: Arc<dyn Kind>, before: Member) -> Self {
        Self { key, kind, before, changes: None, indexed: None, bytes_read: 0 }
    }

    pub(super) fn is_ancestor_of(&self, other: &EntityKey) -> bool {
        key::is_ancestor_kind(self.key.kind(), other.kind())
            && other.id().strip_prefix(self.key.id()).is_some_and(|rest| rest.starts_with('/'))
    }

    pub(super) fn life(&self) -> Life {
        match self.changes.as_ref().and_then(|changes| changes.events.last()) {
            None => self.before.life,
            Some(last) if last.is_erasure() => Life::Sweeping,
            Some(last) if is_tombstone(&last.event_type) => Life::Deleted,
            Some(_) => Life::Exists,
        }
    }

    pub(super) fn version(&self) -> Version {
        self.before.version + self.changes.as_ref().map_or(0, |changes| changes.events.len() as Version)
    }

    pub(super) fn state(&self) -> State {
        match &self.changes {
            Some(changes) => changes.state.clone(),
            None if self.before.life == Life::Exists => self.before.state.clone(),
            None => self.kind.initial(),
        }
    }

    /// The state before the tombstone, which this command may have decided itself.
    pub(super) fn last_state(&self) -> LastState {
        let Some((_, events)) = self.changes.as_ref().and_then(|changes| changes.events.split_last()) else {
            return self.before.last.clone();
        };
        let first = if self.before.life == Life::Exists { self.before.state.clone() } else { self.kind.initial() };
        let folded = events.iter().try_fold(first, |state, event| self.kind.evolve(state, event));
        folded.map_or(LastState::Lost, LastState::Known)
    }

    pub(super) fn add(&mut self, next: Accepted) {
        if next.events.is_empty() {
            return;
        }
        self.indexed = None;
        let Some(changes) = &mut self.changes else {
            self.changes = Some(next);
            return;
        };
        if next.events.last().is_some_and(EventBody::is_erasure) {
            changes.events.clear();
        }
        changes.events.extend(next.events);
        changes.messages.extend(next.messages);
        changes.calls.extend(next.calls);
        (changes.state, changes.reply) = (next.state, next.reply);
    }

    pub(super) fn as_changed(&mut self) -> Arc<Changed> {
        let changed = self.indexed.clone().unwrap_or_else(|| {
            let (version, life, state) = (self.version(), self.life(), self.state());
            Arc::new(Changed::new(self.key.clone(), Member { version, life, state, last: LastState::NotLoaded }))
        });
        self.indexed.insert(changed).clone()
    }

    /// Goes back to these earlier changes.
    pub(super) fn restore(&mut self, changes: Option<Accepted>) {
        (self.changes, self.indexed) = (changes, None);
    }

    pub(super) fn into_relative(self, is_accepted: bool) -> Result<Relative, Error> {
        let Self { key, kind, before, changes, .. } = self;
        let mut accepted = changes.filter(|_| is_accepted);
        // Each of the merged decisions had something to delete, if it deleted.
        let json = accepted.as_mut().map(|accepted| settle(&*kind, Life::Exists, accepted, None)).transpose()?;
        Ok(Relative { key, kind, before, accepted, json })
    }
}
