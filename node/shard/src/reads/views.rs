//! Views that an owner holds for gateways, so that several reads find a family at one moment. A poll for a family says what has
//! changed, and names a view with exactly those changes.
//!
//! A view keeps pages and layers of the store alive. So a shard takes one only for a change that somebody watches, shares it among
//! all families and gateways, and drops it soon.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::ids::{LogIndex, Version};
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::ReadPosition;
use berth_shared::protocol::views::{Bookmark, FamilyNews, ViewId};
use berth_shared::seam::{BootInstant, Seams};

use crate::reads::changes;
use crate::reads::end_user::{EndUser, Present};
use crate::reads::family::Ancestors;
use crate::reads::grounds::Grounds;
use crate::reads::in_view::States;
use crate::reads::reader::{EntityState, Error, Reader};
use crate::state::derived::families::{Entry, Log};
use crate::state::derived::{HeldView, View};
use crate::state::history::Past;
use crate::state::waiting::Awaited;

/// Minimum average time between two views of a shard.
const INTERVAL_MIN: Duration = Duration::from_millis(25);
/// Views that may follow each other without that interval after a quiet spell, as the steps of a short workflow do.
const VIEWS_AT_ONCE: u32 = 4;
/// Time for which a view is held after its last use.
const IDLE_MAX: Duration = Duration::from_secs(2);
/// A poll names no older view, because an index may have become complete without a change of the family.
const NAMED_AGE_MAX: Duration = Duration::from_secs(1);
/// No view is held for longer.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Limit on the views of a shard.
const VIEWS_MAX: usize = 128;
/// Interval at which expired views are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which a waiting poll looks for a new deployment or owner.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// The views that one replica holds.
#[derive(Debug, Default)]
pub(super) struct Views {
    /// The oldest first. A task sweeps them while there are any.
    held: Mutex<VecDeque<Held>>,
    /// The time at which the views so far would have ended, had each taken the interval. It is locked while a view is taken.
    paced_until: tokio::sync::Mutex<Option<BootInstant>>,
}

#[derive(Debug)]
struct Held {
    view: HeldView,
    position: ReadPosition,
    taken_at: BootInstant,
    used_at: BootInstant,
}

impl Views {
    /// The applied entry of the oldest view.
    pub(super) fn oldest(&self) -> Option<LogIndex> {
        self.held.lock().front().map(|held| held.position.index)
    }
}

impl Reader {
    /// Returns the changes of a family after a bookmark. While there are none, waits for one, but no longer than `wait`. Without a
    /// wait, the answer always has a view. A view has everything that the family had acknowledged before this call.
    pub async fn poll_family(
        &self,
        root: &EntityKey,
        after: Option<Bookmark>,
        wait: Duration,
    ) -> Result<FamilyNews, Error> {
        let Seams { clock, spawner, .. } = &self.shard.seams;
        let until = clock.now() + wait;
        let mut waiter = self.shard.waiting().begin(Awaited::Family(root.hash64())).ok_or(Error::NotOwner)?;
        let (log, changed_at) = loop {
            let warrant = self.lease_before_read()?;
            let (log, changed_at) = self.with_log(root, |log| (log.id(), log.changed_at()));
            self.check_key(warrant, root)?;
            let left = until.since(clock.now());
            match after.filter(|after| after.log == log && after.index >= changed_at && !wait.is_zero()) {
                None => break (log, changed_at),
                Some(bookmark) if left.is_zero() => return Ok(FamilyNews { bookmark, ..FamilyNews::default() }),
                Some(_) => _ = spawner.timeout(left.min(LOOK_INTERVAL), waiter.woken()).await,
            }
        };
        let warrant = self.lease_before_read()?;
        // Boxed, because most polls wait most of the time, and should be small then.
        let position = Box::pin(self.view_with(changed_at)).await?;
        let entries = self.with_log(root, |now| now.between(after, position.index).filter(|_| now.id() == log));
        self.check_key(warrant, root)?;
        let news = entries.and_then(|entries| self.news_of(entries));
        Ok(FamilyNews {
            bookmark: Bookmark { log, index: position.index },
            view: Some(ViewId { shard: self.shard.id, position }),
            ..news.unwrap_or_else(|| FamilyNews { has_gap: true, ..FamilyNews::default() })
        })
    }

    /// The view with this name, which is then held for longer.
    pub fn held_view(&self, id: ViewId) -> Option<HeldView> {
        if id.shard != self.shard.id || id.position.incarnation != self.shard.seen().incarnation {
            return None;
        }
        let mut views = self.shard.reads.views.held.lock();
        let held = views.iter_mut().rev().find(|held| held.position == id.position)?;
        held.used_at = self.shard.seams.clock.now();
        Some(held.view.clone())
    }

    /// Reads an entity in a held view, without its ancestors. For a `user`, also returns the states on which the rules are judged,
    /// and brings those rules up to date.
    pub async fn present_in(
        &self,
        view: HeldView,
        key: &EntityKey,
        mut user: Option<EndUser>,
        until: BootInstant,
    ) -> Result<(Present, Option<(EndUser, Grounds)>), Error> {
        let warrant = self.lease_before_read()?;
        // Keeps the states in memory, so that the next read need not fold them, and deletes an entity that has expired.
        let is_gone = match Box::pin(self.lineage(key)).await {
            Ok(lineage) => lineage.is_deleted(),
            Err(Error::NotFound) => false,
            Err(error) => return self.confirm_key(warrant, key).await.and(Err(error)),
        };
        let (reader, own) = (self.clone(), key.clone());
        let read = move || {
            let (view, registry) = (view.view(), reader.shard.newest_registry());
            let mut states = States::new(&reader, &view, until);
            let present = present(&view, &mut states, &own)?;
            if is_gone && present.state.is_ok() {
                return Err(Error::ViewOutdated);
            }
            let Some(mut user) = user.take() else { return Ok((present, None)) };
            user.take_rules(&registry, own.kind());
            let readers = user.access.readers();
            let mut grounds = states.of_ancestors(own.parent(), &registry, readers)?.ok_or(Error::Late)?;
            if let Ok(read) = &present.state
                && (!readers.names_own_field() || grounds.is_current(&reader, &registry, &own, read.state_version))
            {
                grounds.own = Some(read.state.clone());
            }
            Ok((present, Some((user, grounds))))
        };
        let mut found = self.shard.scan(read).await;
        let read = found.as_ref().ok().and_then(|(present, _)| present.state.as_ref().ok());
        if let Some(version) = read.filter(|read| self.awaits_migration(key, read)).map(|read| read.version) {
            found = Box::pin(self.migrate_beyond(key, version)).await.and(found);
        }
        self.confirm_key(warrant, key).await.and(found)
    }

    /// Has an entity migrated that a view shows in an earlier shape. That view serves only if the migration fails.
    async fn migrate_beyond(&self, key: &EntityKey, version: Version) -> Result<(), Error> {
        self.after_migration(key).await?;
        if self.stored_resident(key).await?.version == version { Ok(()) } else { Err(Error::ViewOutdated) }
    }

    fn with_log<T>(&self, root: &EntityKey, read: impl FnOnce(&Log) -> T) -> T {
        let (shard, Seams { clock, random, .. }) = (&self.shard, &self.shard.seams);
        let deployments = [shard.deployment_id(), shard.state.program.newest().id];
        let mut machine = shard.machine();
        let now = (machine.head().applied.map_or(0, |entry| entry.index), clock.wall_micros());
        read(machine.derived.recent.families.open(root, deployments, now, || random.next_u64()))
    }

    /// `None` if there are too many keys.
    fn news_of(&self, entries: Vec<Entry>) -> Option<FamilyNews> {
        let (mut entities, mut ancestors) = (BTreeSet::new(), BTreeSet::new());
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for Entry { key, has_other_members, change } in entries {
            entities.insert(key.as_str().to_owned());
            ancestors.extend(has_other_members.then(|| key.as_str().to_owned()));
            if change.old.is_some() || change.new.is_some() {
                by_kind.entry(key.kind().to_owned()).or_default().push(change);
            }
        }
        let (registry, mut indexes) = (self.shard.registry(), Vec::new());
        for (kind, changes) in by_kind {
            let touched = changes::touched(registry.indexes(&kind).map(Arc::as_ref), &changes)?;
            indexes.push((kind, touched));
        }
        let (entities, ancestors) = (Vec::from_iter(entities), Vec::from_iter(ancestors));
        Some(FamilyNews { entities, ancestors, indexes, ..FamilyNews::default() })
    }

    /// Finds or takes a view that includes the entry `index`, which is applied.
    async fn view_with(&self, index: LogIndex) -> Result<ReadPosition, Error> {
        let (views, seams) = (&self.shard.reads.views, &self.shard.seams);
        let mut paced_until = views.paced_until.lock().await;
        let incarnation = self.shard.seen().incarnation;
        let now = seams.clock.now();
        if let Some(Held { view, position, taken_at, used_at }) = views.held.lock().back_mut() {
            let has_all =
                position.index >= index && view.preparations == self.shard.state.wanted_families.lock().preparations();
            if position.incarnation == incarnation && has_all && now.since(*taken_at) < NAMED_AGE_MAX {
                *used_at = now;
                return Ok(*position);
            }
        }
        let due = paced_until.map_or(now, |until| until.max(now));
        let pause = due.since(now).saturating_sub(INTERVAL_MIN * (VIEWS_AT_ONCE - 1));
        if !pause.is_zero() {
            seams.spawner.sleep(pause).await;
        }
        *paced_until = Some(due + INTERVAL_MIN);

        let migrated = self.migrated_kinds();
        let preparations = self.shard.state.wanted_families.lock().preparations();
        let viewer = self.shard.viewer();
        let view = self.shard.blocking(move || viewer.view()).await?;
        let (position, now) = (position_of(&view), seams.clock.now());
        if position.index < index {
            return Err(Error::Behind);
        }
        let mut held = views.held.lock();
        if held.is_empty() {
            seams.spawner.spawn(sweep(Arc::downgrade(views), seams.clone()));
        } else if held.len() == VIEWS_MAX {
            held.pop_front();
        }
        held.push_back(Held {
            view: HeldView::new(view, migrated, preparations),
            position,
            taken_at: now,
            used_at: now,
        });
        Ok(position)
    }

    /// The deployed kinds with a state version above 0 whose entities are all migrated.
    fn migrated_kinds(&self) -> Vec<(String, u32)> {
        let kinds = self.shard.kinds();
        let machine = self.shard.machine();
        let done =
            kinds.migrated().filter(|(kind, to)| *to > 0 && !machine.agenda.migration(kind, *to).blocks_queries());
        done.map(|(kind, to)| (kind.to_owned(), to)).collect()
    }
}

/// Drops expired views, until none is left.
async fn sweep(views: Weak<Views>, seams: Seams) {
    loop {
        seams.spawner.sleep(SWEEP_INTERVAL).await;
        let (Some(views), now) = (views.upgrade(), seams.clock.now()) else { return };
        let mut held = views.held.lock();
        held.retain(|held| now.since(held.used_at) < IDLE_MAX && now.since(held.taken_at) < AGE_MAX);
        if held.is_empty() {
            return;
        }
    }
}

fn position_of(view: &View) -> ReadPosition {
    ReadPosition { incarnation: view.head().incarnation, index: view.head().applied.map_or(0, |entry| entry.index) }
}

/// Blocks.
fn present(view: &View, states: &mut States<'_>, key: &EntityKey) -> Result<Present, Error> {
    let stored = view.store().version(key)?;
    let stored_version = stored.map_or(0, |(version, _)| version);
    let (version, state) = match (states.read(key)?, stored) {
        (Past::State { version, json, state_version }, _) => {
            (version, Ok(EntityState { version, state: json, state_version, seen: position_of(view) }))
        }
        (Past::Late, _) => return Err(Error::Late),
        (Past::Deleted, Some((version, true))) => (version, Err(Error::Deleted)),
        (Past::Deleted, _) => (0, Err(Error::NotFound)),
        _ => (stored_version, Err(Error::Unreadable)),
    };
    Ok(Present { version, stored_version, state, ancestors: Ancestors::default() })
}
