//! Repairs replicas whose journal begins after the end of their store, before any group starts. Release 0.1.0 could leave them
//! like that when it was killed twice in a row, and so does a store's file that was replaced by an older one.
//!
//! The missing entries are usually still in the journal's files, and are applied from there. That changes only the store, so a
//! crash in between loses nothing. If they are overwritten, the node refuses to start. With `store.accept_loss`, the replica
//! instead drops its log, and continues from its store: it catches up from another replica, or waits for a recovery.

use std::io;
use std::sync::Arc;

use berth_shared::planted::{self, Bug};
use berth_shared::seam::Seams;

use crate::cluster::identity::Identity;
use crate::cluster::system;
use crate::config::Config;
use crate::entity::Registry;
use crate::error::Error;
use crate::journal::{Gap, Journal, Payload, Salvaged};
use crate::recovery::survey::Named;
use crate::shard::state::residency::Residency;
use crate::shard::{SYSTEM_SHARD, Shard};
use crate::store::Store;

pub(crate) struct Repair<'a> {
    pub(crate) config: &'a Config,
    pub(crate) identity: &'a Identity,
    pub(crate) registry: &'a Arc<Registry>,
    pub(crate) seams: &'a Seams,
}

impl Repair<'_> {
    pub(crate) async fn run(&self, journal: &Journal, store: &Store) -> Result<(), Error> {
        if planted::is(Bug::PurgeBeforeCheckpoint) || planted::is(Bug::PurgePastCheckpoint) {
            return Ok(());
        }
        let mut gaps = gaps(journal, store);
        if self.identity.is_restoring && !self.identity.founded {
            // The shards of an interrupted restore are deleted next.
            gaps.retain(|gap| gap.shard == SYSTEM_SHARD);
        }
        if gaps.is_empty() {
            return Ok(());
        }
        let mut lost = Vec::new();
        for (gap, entries) in gaps.iter().zip(journal.salvage(&gaps).await.map_err(Error::Repair)?) {
            match entries {
                Some(entries) => self.fill(journal, store, gap, entries).await?,
                None => lost.push(gap),
            }
        }
        if let Some(gap) = lost.first().filter(|_| !self.config.store.accept_loss) {
            let (shard, first, last) = (Named(gap.shard), gap.first(), gap.purged.index);
            return Err(Error::EntriesLost { shards: lost.len(), shard, first, last });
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
    async fn fill(&self, journal: &Journal, store: &Store, gap: &Gap, entries: Vec<Salvaged>) -> Result<(), Error> {
        let (id, count) = (gap.shard, entries.len());
        let registry = if id == SYSTEM_SHARD { system::registry()?.into() } else { self.registry.clone() };
        let residency =
            Residency::with_keys(self.config.shard.resident_bytes_max.as_usize(), self.config.shard.keys_bytes());
        let (store, seams) = (store.clone(), self.seams.clone());
        let shard = self.seams.spawner.blocking(move || Shard::open(id, registry, store, residency, seams)).await?;
        apply(journal, &shard, entries).await.map_err(Error::Repair)?;
        tracing::warn!(shard = %id, count, "the store lacked purged entries; they were recovered from the journal's files");
        Ok(())
    }
}

fn gaps(journal: &Journal, store: &Store) -> Vec<Gap> {
    let gap = |shard| {
        let applied = store.shard_head(shard).and_then(|head| head.applied);
        let purged = journal.log_state(shard).last_purged.filter(|purged| Some(*purged) > applied)?;
        Some(Gap { shard, applied, purged })
    };
    journal.shards().into_iter().filter_map(gap).collect()
}

async fn apply(journal: &Journal, shard: &Shard, entries: Vec<Salvaged>) -> io::Result<()> {
    for salvaged in entries {
        let entry = journal.read_salvaged(shard.id(), salvaged).await?;
        match entry.payload {
            Payload::Blank => shard.apply_blank(entry.log_id).await?,
            Payload::Batch(batch) => drop(shard.apply(entry.log_id, &batch).await?),
            Payload::Membership(members) => shard.apply_membership(entry.log_id, members).await?,
        }
    }
    shard.checkpoint().await
}
