//! Writes bases: snapshots of the shards that this node owns, one after the other.

use std::time::Duration;

use berth_node_shard::table::Replica;
use berth_node_storage::store::{self, Parts};
use berth_shared::cause::in_one_line;
use berth_shared::ids::ShardId;

use super::{Failed, OBJECT_BYTES, Writer};
use crate::erasures::Erasures;
use crate::index::Mentions;
use crate::names::{self, Base};
use crate::objects::Chunks;
use crate::positions::Position;
use crate::prune::SKEW_MICROS;

/// Pause when no base is needed, or one has failed.
const PAUSE: Duration = Duration::from_secs(1);

impl Writer {
    pub(super) async fn write_bases(&self) {
        let seams = &self.parts.seams;
        loop {
            let next = self.progress.next_base(seams.clock.wall_micros(), self.parts.keep);
            let hosted = next.and_then(|shard| self.parts.shard_table.get(shard));
            let written = match &hosted {
                Some(hosted) => self.write_base(hosted).await,
                None => Ok(()),
            };
            if let Err(error) = &written {
                tracing::warn!("a base is not archived, and tried again: {}", in_one_line(error));
            }
            if hosted.is_none() || written.is_err() {
                seams.spawner.sleep(PAUSE).await;
            }
        }
    }

    pub(super) async fn write_base(&self, hosted: &Replica) -> Result<(), Failed> {
        let (shard, seams) = (hosted.shard.id(), &self.parts.seams);
        self.location.prepare().await?;
        let taken_micros = seams.clock.wall_micros();
        if self.progress.get(shard).is_none() {
            let applied = hosted.shard.machine().head().applied;
            hosted.group.retain_after(applied.map(|applied| applied.index));
        }
        let mut reader = hosted.shard.snapshot().await?;
        let head = reader.head();
        let (incarnation, index) = (head.incarnation, head.applied.map_or(0, |applied| applied.index));
        let (time_micros, half) = (head.shard_time_micros, head.part.filter(|part| !part.is_founding()));
        let base = Base { shard, incarnation, index, time_micros, taken_micros, half };
        // Entries after it are archived from now on, while it is on its way.
        let before = self.progress.get(shard).filter(|at| at.incarnation == incarnation).unwrap_or_else(|| {
            let begun = Position { incarnation, after: index, index, count: base.count(), ..Position::default() };
            self.progress.set(shard, Some(begun));
            begun
        });
        self.describe_count(base.count()).await?;
        let founded = self.parts.shard_table.founded();
        let (mut number, mut bytes, mut chunks, mut body) = (0, 0, Chunks::new(), Vec::new());
        // Erasures since the last base have no marker if their entries were never archived, or by a program before release 0.1.0.
        let since_micros = before.base.map_or(0, |before| before.micros.saturating_sub(SKEW_MICROS));
        let mut read = (Parts::new(shard), Erasures::default(), Mentions::default());
        let mut next = reader.next_chunk().await?;
        while let Some(chunk) = next {
            chunks.push(chunk.len());
            body.extend_from_slice(&chunk);
            let search = move || {
                let (parts, erasures, mentions) = &mut read;
                for part in parts.take(&chunk)? {
                    erasures.add_stored(&part, since_micros);
                    mentions.part(shard, founded, &part);
                }
                // Its state may be in this chunk, and its events in the next.
                parts.entity().into_iter().for_each(|entity| mentions.entity(entity.as_str()));
                Ok::<_, store::Error>(read)
            };
            read = seams.spawner.blocking(search).await?;
            next = reader.next_chunk().await?;
            if next.is_none() || body.len() >= OBJECT_BYTES {
                let (name, chunks) = (base.part(number, next.is_none()), std::mem::take(&mut chunks));
                bytes += body.len() as u64;
                self.put_marker(&mut read.1).await?;
                self.location.put(&name, chunks, std::mem::take(&mut body)).await?;
                self.index(name, std::mem::take(&mut read.2)).await;
                number += 1;
            }
        }
        if let Some(replaced_micros) = self.progress.based(&base, bytes, &before, self.parts.keep)
            && let Err(error) = self.delete_base(shard, replaced_micros).await
        {
            tracing::debug!("a replaced base stays until it is pruned: {}", in_one_line(&error));
        }
        Ok(())
    }

    async fn delete_base(&self, shard: ShardId, taken_micros: u64) -> Result<(), Failed> {
        let mut parts = self.location.list(&names::bases_of(shard)).await?;
        parts.retain(|name| Base::parse(name).is_some_and(|(base, ..)| base.taken_micros == taken_micros));
        Ok(self.location.delete(parts).await?)
    }
}
