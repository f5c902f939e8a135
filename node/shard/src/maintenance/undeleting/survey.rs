//! Tells an operator which descendants return with an entity and what they lack, one page at a time. It changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::key::{EntityKey, is_ancestor_kind};
use berth_shared::views::undeletion_view::{Affected, Descendants, Reason, Staying};

use super::descendants::Standing;
use super::{Error, losses};
use crate::Shard;
use crate::executor::family::revival::{Obstacle, Reviver};
use crate::maintenance::undeleting::descendants::{descendants_after, standing};
use crate::state::agenda::Undeletion;

/// A page begins no further read after this time, or with this many entities.
const PAGE_TIME: Duration = Duration::from_millis(500);
const PAGE_ENTITIES_MAX: usize = 1000;

pub(super) struct Survey<'a> {
    shard: &'a Shard,
    undeletion: &'a Undeletion,
    /// The time at which the entity has returned, if it has.
    ended_micros: Option<u64>,
    /// Why each entity of this page, and each of their ancestors, stays deleted. `None` for those that return.
    reasons: BTreeMap<EntityKey, Option<Reason>>,
}

impl<'a> Survey<'a> {
    pub(super) fn new(shard: &'a Shard, undeletion: &'a Undeletion, ended_micros: Option<u64>) -> Self {
        Self { shard, undeletion, ended_micros, reasons: BTreeMap::new() }
    }

    /// The first page also has the losses of the named entity.
    pub(super) async fn page(mut self, mut after: Option<EntityKey>) -> Result<(Descendants, Vec<Affected>), Error> {
        let clock = &self.shard.seams().clock;
        let (mut page, until) = (Descendants::default(), clock.now() + PAGE_TIME);
        let mut affected = if after.is_none() { self.losses_of(&self.undeletion.entity).await? } else { Vec::new() };

        loop {
            let (keys, next) = descendants_after(self.shard, &self.undeletion.entity, after).await?;
            for key in keys {
                if let Some(reason) = self.reason_of(&key).await? {
                    page.staying.push(Staying { entity: key.as_str().to_owned(), reason });
                } else {
                    *page.returning.entry(key.kind().to_owned()).or_default() += 1;
                    affected.extend(self.losses_of(&key).await?);
                }
                if clock.now() >= until || self.reasons.len() >= PAGE_ENTITIES_MAX {
                    return Ok((Descendants { next: Some(key.as_str().to_owned()), ..page }, affected));
                }
            }
            if next.is_none() {
                page.staying.extend(self.forgotten());
                return Ok((page, affected));
            }
            after = next;
        }
    }

    /// One entry for each kind that may have forgotten a descendant which the deletion took along. Their ids are gone, so
    /// only the kind's floor tells of them. It is read last, so that it covers all that the pages lack.
    fn forgotten(&self) -> Vec<Staying> {
        let Undeletion { entity, since_micros, .. } = self.undeletion;
        let mut staying = Vec::new();
        for (kind, floor) in &self.shard.machine().agenda.floors {
            if is_ancestor_kind(entity.kind(), kind) && floor.time_micros >= *since_micros {
                staying.push(Staying { entity: format!("{kind}/{}/*", entity.id()), reason: Reason::Forgotten });
            }
        }
        staying
    }

    async fn losses_of(&self, key: &EntityKey) -> Result<Vec<Affected>, Error> {
        Ok(losses::of(self.shard, key, self.undeletion.since_micros, self.ended_micros).await?)
    }

    async fn reason_of(&mut self, key: &EntityKey) -> Result<Option<Reason>, Error> {
        let below: Vec<_> = key.lineage().take_while(|key| *key != self.undeletion.entity).collect();
        let mut reason = None;
        for key in below.into_iter().rev() {
            reason = match self.reasons.get(&key) {
                Some(known) => *known,
                None => self.own_reason(&key, reason.is_some()).await?,
            };
            self.reasons.insert(key, reason);
        }
        Ok(reason)
    }

    async fn own_reason(&self, key: &EntityKey, has_staying_parent: bool) -> Result<Option<Reason>, Error> {
        let tombstone = match standing(self.shard, key, self.undeletion.since_micros).await? {
            // Its tombstone does not tell whether it went with its parent, and it cannot return before that one anyway.
            Standing::Stays(Reason::DeletedEarlier) if has_staying_parent => return Ok(Some(Reason::ParentStays)),
            Standing::Stays(reason) => return Ok(Some(reason)),
            // It had returned, and was deleted again.
            Standing::Taken { time_micros, .. } if self.ended_micros.is_some_and(|ended| ended < time_micros) => {
                return Ok(None);
            }
            _ if has_staying_parent => return Ok(Some(Reason::ParentStays)),
            Standing::Exists => return Ok(None),
            Standing::Taken { tombstone, .. } => tombstone,
        };

        match Reviver::new(self.shard, self.undeletion).load(key, tombstone).await {
            Ok(_) => Ok(self.ended_micros.map(|_| Reason::Failed)),
            Err(Obstacle::Lasting(reason)) => Ok(Some(reason)),
            Err(Obstacle::Passing) => Err(Error::NotNow),
        }
    }
}
