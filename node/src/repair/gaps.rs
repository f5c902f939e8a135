//! Repairs replicas whose journal begins after the end of their store, before any group starts. Release 0.1.0 could leave them
//! like that when it was killed twice in a row, and so does a store that was damaged, or replaced by an older one.
//!
//! The missing entries are usually still in the journal's files, and are applied from there. That changes only the store, so a
//! crash in between loses nothing. If they are overwritten, the replica stays dormant until another node has them. With
//! `store.accept_loss`, it drops its log at once, and continues from its store, so that an operator can recover it.
//!
//! If the store has gone back to before a split, it lacks the upper half altogether. The parent's entries then found it again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use berth_shared::ids::{LogId, ReplicaId, ShardId};
use berth_shared::part::{Part, SHARDS_MAX};
use berth_shared::planted::{self, Bug};
use berth_shared::seam::Seams;
use berth_shared::seam::simulation::{self, Phase};

use super::room::Room;
use crate::cluster::identity::Identity;
use crate::cluster::system;
use crate::config::Config;
use crate::disk::Space;
use crate::entity::Registry;
use crate::error::Error;
use crate::journal::{Entry, Gap, Journal, Payload, Salvaged, ShardSize};
use crate::raft::Founder;
use crate::recovery::survey::ShardName;
use crate::shard::state::residency::Residency;
use crate::shard::{SYSTEM_SHARD, Shard};
use crate::store::Store;

/// Limit on the log bytes read at once.
const READ_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct Repair<'a> {
    pub(crate) config: &'a Config,
    pub(crate) identity: &'a Identity,
    pub(crate) registry: &'a Arc<Registry>,
    pub(crate) seams: &'a Seams,
}

impl Repair<'_> {
    /// `space` limits the replay. Returns the shards that must stay dormant because theirs does not fit. `uncopied` are whole in a
    /// damaged store, as far as anybody knows, so they keep their logs.
    pub(crate) async fn run(
        &self,
        journal: &Journal,
        store: &Store,
        space: Option<Space>,
        uncopied: &BTreeSet<ShardId>,
    ) -> Result<BTreeSet<ShardId>, Error> {
        let mut room = Room::new(space, self.config.store.reserve.0);
        let unapplied = unapplied_bytes(journal, store);
        // The system shard has the highest id, and comes first.
        for (shard, bytes) in unapplied.iter().rev().filter(|(shard, _)| gap(journal, store, **shard).is_none()) {
            room.take(*shard, *bytes);
        }
        let founder = Founder { node: self.identity.node, journal: journal.clone(), halves: Arc::default() };
        // Each round applies entries, or is the last. A later one has the gaps of halves that were founded again.
        let lost = loop {
            let mut gaps = gaps(journal, store);
            if self.identity.is_restoring && !self.identity.founded {
                // The shards of an interrupted restore are deleted next.
                gaps.retain(|gap| gap.shard == SYSTEM_SHARD);
            }
            gaps.retain(|gap| !room.left_out.contains(&gap.shard));
            if gaps.is_empty() {
                break gaps;
            }
            let mut has_changed = false;
            for (gap, entries) in gaps.iter().zip(journal.salvage(&gaps).await.map_err(Error::Repair)?) {
                let Some(entries) = entries.filter(|entries| !entries.is_empty()) else { continue };
                let bytes = entries.iter().map(Salvaged::bytes).sum::<u64>() + unapplied.get(&gap.shard).unwrap_or(&0);
                if room.take(gap.shard, bytes) {
                    self.fill(&founder, store, gap, entries).await?;
                    has_changed = true;
                }
            }
            if !has_changed && !Box::pin(self.found_again(&founder, store, &gaps, &room)).await? {
                break gaps;
            }
        };
        let mut left_out = room.left_out;
        left_out.extend(lost.iter().map(|gap| gap.shard).filter(|shard| uncopied.contains(shard)));
        for shard in &left_out {
            tracing::error!("{} does not fit beside the damaged files, and waits for other nodes", ShardName(*shard));
        }
        let lost: Vec<Gap> = lost.into_iter().filter(|gap| !left_out.contains(&gap.shard)).collect();
        if !lost.is_empty() {
            self.give_up(journal, &lost).await?;
        }
        Ok(left_out)
    }

    /// Deals with the gaps that this node cannot fill.
    async fn give_up(&self, journal: &Journal, lost: &[Gap]) -> Result<(), Error> {
        let _phase = simulation::during(Phase::Repair);
        if !self.config.store.accept_loss {
            for gap in lost {
                let (shard, first, last) = (ShardName(gap.shard), gap.first(), gap.purged.index);
                tracing::error!(
                    "{shard} has lost its entries {first} to {last} on this node, and waits for a node that has them"
                );
            }
            return Ok(());
        }
        for Gap { shard, applied, .. } in lost {
            let last = journal.log_state(*shard).last;
            journal.rewind(*shard, *applied).await.map_err(Error::Repair)?;
            let remedy =
                if applied.is_some() { "run `berth recover`" } else { "only an archive can bring the shard back" };
            tracing::error!(
                %shard, kept = ?applied, had = ?last,
                "a replica has dropped its newest entries because of store.accept_loss; if no other node has them, {remedy}"
            );
        }
        Ok(())
    }

    /// Applies the entries of a gap, and makes them durable.
    async fn fill(&self, founder: &Founder, store: &Store, gap: &Gap, entries: Vec<Salvaged>) -> Result<(), Error> {
        let (shard, count) = (self.open(store, gap.shard).await?, entries.len());
        for salvaged in entries {
            let entry = founder.journal.read_salvaged(gap.shard, salvaged).await.map_err(Error::Repair)?;
            apply(founder, &shard, entry).await.map_err(Error::Repair)?;
        }
        shard.checkpoint().await.map_err(Error::Repair)?;
        tracing::warn!(shard = %gap.shard, count, "the store lacked purged entries; they were recovered from the journal's files");
        Ok(())
    }

    /// If a gap is that of an upper half without content, applies the committed entries of the shards that may have created it.
    /// Returns whether there were any.
    async fn found_again(&self, founder: &Founder, store: &Store, gaps: &[Gap], room: &Room) -> Result<bool, Error> {
        let (journal, of_node) = (&founder.journal, ReplicaId(founder.node.0));
        let halves = gaps.iter().filter(|gap| gap.applied.is_none() && journal.replica(gap.shard) == Some(of_node));
        let halves = halves.filter_map(|gap| Part::first_of(self.founded(), gap.shard));
        let mut parents: BTreeSet<ShardId> = halves.flat_map(Part::lineage).map(Part::shard).collect();
        parents.retain(|id| gaps.iter().all(|gap| gap.shard != *id) && !planted::is(Bug::StartHalfBeforeCheckpoint));
        parents.retain(|id| !room.left_out.contains(id));
        let mut has_applied = false;
        for id in parents {
            let Some(committed) = journal.committed(id) else { continue };
            let shard = self.open(store, id).await?;
            loop {
                let next = shard.machine().head().applied.map_or(0, |applied| applied.index + 1);
                let entries = journal.entries_within(id, next..committed.index + 1, READ_BYTES_MAX);
                let entries = entries.await.map_err(Error::Repair)?;
                if entries.first().is_none_or(|first| first.log_id.index != next) {
                    break;
                }
                for entry in entries {
                    apply(founder, &shard, entry).await.map_err(Error::Repair)?;
                }
                has_applied = true;
            }
            shard.checkpoint().await.map_err(Error::Repair)?;
        }
        Ok(has_applied)
    }

    async fn open(&self, store: &Store, id: ShardId) -> Result<Arc<Shard>, Error> {
        let registry = if id == SYSTEM_SHARD { system::registry()?.into() } else { self.registry.clone() };
        let residency =
            Residency::with_keys(self.config.shard.resident_bytes_max.as_usize(), self.config.shard.keys_bytes());
        let (founded, store, seams) = (self.founded(), store.clone(), self.seams.clone());
        Ok(self.seams.spawner.blocking(move || Shard::open(id, founded, registry, store, residency, seams)).await?)
    }

    /// A node that has not stored the number of shards has seen no split, so any number above its shards will do.
    fn founded(&self) -> u16 {
        self.identity.shards().unwrap_or(SHARDS_MAX)
    }
}

/// Estimates the bytes of each log that the store lacks.
fn unapplied_bytes(journal: &Journal, store: &Store) -> BTreeMap<ShardId, u64> {
    let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    let of = |ShardSize { shard, entries, bytes }| {
        let applied = store.shard_head(shard).and_then(|head| head.applied);
        let unapplied = next(journal.log_state(shard).last).saturating_sub(next(applied)).min(entries);
        (shard, bytes.div_ceil(entries.max(1)) * unapplied)
    };
    journal.shard_sizes().into_iter().map(of).collect()
}

pub(crate) fn gaps(journal: &Journal, store: &Store) -> Vec<Gap> {
    journal.shards().into_iter().filter_map(|shard| gap(journal, store, shard)).collect()
}

/// The journal is read first, because the store of a running replica only moves on.
pub(crate) fn gap(journal: &Journal, store: &Store, shard: ShardId) -> Option<Gap> {
    if planted::is(Bug::PurgeBeforeCheckpoint) || planted::is(Bug::PurgePastCheckpoint) {
        return None;
    }
    let purged = journal.log_state(shard).last_purged?;
    let applied = store.shard_head(shard).and_then(|head| head.applied);
    (Some(purged) > applied).then_some(Gap { shard, applied, purged })
}

async fn apply(founder: &Founder, shard: &Shard, entry: Entry) -> io::Result<()> {
    match entry.payload {
        Payload::Blank => shard.apply_blank(entry.log_id).await,
        Payload::Batch(batch) => founder.apply(shard, entry.log_id, &batch).await.map(drop),
        Payload::Membership(members) => shard.apply_membership(entry.log_id, members).await,
    }
}
