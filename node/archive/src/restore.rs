//! Restores shards into a store: installs a base of each, and applies the archived entries after it, exactly as the lost replicas
//! did.
//!
//! A shard's base may be that of an ancestor, which is installed under the ancestor's id and split on the way. That id can also
//! belong to a wanted shard with a later base. So bases are restored in passes, by ascending count, and each pass deletes the
//! shards that nobody wants from it. A later pass then meets no finished shard: any shard below its base has chosen that base, or a
//! still later one.

mod growing;
mod later_erasures;
mod replay;
mod selection;
mod sweeps;
mod tombstones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use berth_node_entity::Registry;
use berth_node_entity::Timestamp;
use berth_node_shard::Shard;
use berth_node_shard::reads::breaks::Break;
use berth_node_shard::state::residency::Residency;
use berth_node_storage::disk::Disk;
use berth_node_storage::store::{self, Changes, RowBounds, ShardHead, Store};
use berth_shared::ids::{LogId, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::process::cause::in_one_line;
use berth_shared::progress::{Unit, Work};
use berth_shared::seam::Seams;

use super::Error;
use super::names::Base;
use super::objects::Chunks;
use super::source::Source;
use growing::Growing;
pub use later_erasures::LaterErasures;
use selection::Wanted;

/// Bases installed at the same time.
const BASES_AT_ONCE: usize = 4;

/// Memory for entities while they are restored aside.
const RESIDENT_BYTES_MAX: usize = 256 << 20;
/// Memory for the filters of their idempotency keys.
const FILTER_BYTES_MAX: usize = 256 << 20;

/// Where shards are restored to.
#[derive(Clone, Debug)]
pub struct Target {
    pub store: Store,
    pub registry: Arc<Registry>,
    pub residency: Arc<Residency>,
    pub seams: Seams,
}

/// A restored shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    pub shard: ShardId,
    /// The keys that it holds.
    pub part: Part,
    /// The last entry that was applied.
    pub last: LogId,
    /// The shard's time at that entry: roughly when the last write was decided.
    pub time_micros: u64,
    /// The content hash that the archived shard had at the last archived entry that was applied.
    pub content_hash: u128,
    /// Lifetimes that idempotency keys of its clients are known to have had.
    pub key_micros: BTreeSet<u64>,
    /// Set if something is missing that was archived, and belongs to the wanted time.
    pub lost: Option<Lost>,
    /// Breaks that the store does not have yet: where the archived history was cut.
    pub ended: Vec<Break>,
    /// The entities that had events at the restored time, and are erased because of a later erasure.
    pub erased_later: Vec<EntityKey>,
}

/// Missing parts of a restored shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// Nothing earlier is missing.
    pub since_micros: u64,
    pub why: String,
}

#[derive(Debug, thiserror::Error)]
pub enum Failed {
    #[error(transparent)]
    Archive(#[from] Error),
    #[error("the store cannot be written: {0}")]
    Store(#[from] store::Error),
    #[error("entries of shard {shard} cannot be applied: {source}")]
    Apply { shard: ShardId, source: std::io::Error },
    #[error("no base of shard {shard} can be read: {why}. With archive.accept_loss, the rest is restored")]
    Base { shard: ShardId, why: String },
    #[error(
        "{shards} shards are not whole: shard {shard} lacks writes after {since}, because {why}. Start all nodes \
         anew with an earlier time, or accept the loss (archive.accept_loss)"
    )]
    Incomplete { shards: usize, shard: ShardId, since: Timestamp, why: String },
    #[error("shard {0} has another content than the one that was archived")]
    Differs(ShardId),
    #[error("the archive has no shard {0}")]
    NoSuchShard(ShardId),
}

/// A base with the names of its objects, and the parts that are restored from it.
type Chosen<'a> = (&'a (Base, Vec<String>), Vec<Part>);

/// The bases that could not be read, with the reasons.
type Unreadable = BTreeMap<Base, String>;

/// Restores these shards. The content is not durable before the next checkpoint of the store.
pub fn restore<'a>(
    source: &'a Source,
    shards: &'a [ShardId],
    target: &'a Target,
) -> BoxFuture<'a, Result<Vec<Restored>, Failed>> {
    Box::pin(restore_shards(source, shards, target))
}

async fn restore_shards(source: &Source, shards: &[ShardId], target: &Target) -> Result<Vec<Restored>, Failed> {
    let part =
        |shard: &ShardId| Part::new(source.founded(), source.shards(), *shard).ok_or(Failed::NoSuchShard(*shard));
    let wanted: BTreeSet<Part> = shards.iter().map(part).collect::<Result<_, _>>()?;
    let mut unreadable = Unreadable::new();
    // Each attempt that fails has found more bases that cannot be read.
    loop {
        if let Some(mut restored) = attempt(source, &wanted, &mut unreadable, target).await? {
            restored.sort_by_key(|restored| restored.shard);
            return Ok(restored);
        }
    }
}

/// Restores the wanted parts from their newest readable bases. `None` if a part must fall back to an ancestor's base, or has none
/// left. That changes the order of the passes, so the shards restored so far are deleted again.
async fn attempt(
    source: &Source,
    wanted: &BTreeSet<Part>,
    unreadable: &mut Unreadable,
    target: &Target,
) -> Result<Option<Vec<Restored>>, Failed> {
    let (mut passes, mut lacking) = (BTreeMap::<u16, BTreeMap<Base, Chosen<'_>>>::new(), BTreeMap::new());
    for part in wanted.iter().copied() {
        if let Some(found) = source.bases(part).find(|(base, _)| !unreadable.contains_key(base)) {
            passes.entry(found.0.count()).or_default().entry(found.0).or_insert((found, Vec::new())).1.push(part);
            continue;
        }
        let why = source.bases(part).filter_map(|(base, _)| unreadable.get(base)).last();
        let why = why.map_or("there is none", String::as_str).to_owned();
        if !source.accept_loss {
            return Err(Failed::Base { shard: part.shard(), why });
        }
        lacking.insert(part, why);
    }
    // These come first, because their ancestors in the earlier cluster may need the ids of others.
    let mut restored = if lacking.is_empty() { Vec::new() } else { substitute(source, lacking, target).await? };
    let bytes = passes.values().map(|pass| bytes_to_read(source, pass)).sum();
    source.meter.set(Work::Restore.count(Unit::Bytes, 0, Some(bytes)));
    for pass in passes.into_values() {
        let beginnings: Vec<_> = pass.into_values().map(|chosen| begin(source, chosen, unreadable, target)).collect();
        let begun: Vec<_> = stream::iter(beginnings).buffer_unordered(BASES_AT_ONCE).try_collect().await?;
        let (growing, failures): (Vec<_>, Vec<_>) = begun.into_iter().unzip();
        unreadable.extend(failures.into_iter().flatten());
        if growing.iter().any(Option::is_none) {
            let installed: Vec<ShardId> = growing.into_iter().flatten().map(|shard| shard.id()).collect();
            delete(restored.iter().map(|restored| restored.shard).chain(installed).collect(), target).await?;
            return Ok(None);
        }
        let (mut shards, unwanted) =
            replay::run(source, growing.into_iter().flatten().collect(), &target.store).await?;
        delete(unwanted, target).await?;
        for shard in &mut shards {
            tombstones::add_missing(shard, source, target).await?;
            sweeps::add_missing(shard.shard, target).await?;
        }
        restored.extend(shards);
    }
    Ok(Some(restored))
}

/// The stored size of the bases of one pass, and of the log objects after them.
fn bytes_to_read(source: &Source, pass: &BTreeMap<Base, Chosen<'_>>) -> u64 {
    let (mut bytes, mut wanted) = (0, Vec::new());
    for (&Base { incarnation, taken_micros, .. }, ((_, objects), parts)) in pass {
        bytes += objects.iter().map(|name| source.folder.bytes_of(name)).sum::<u64>();
        wanted.extend(parts.iter().map(|part| Wanted { part: *part, incarnation, taken_micros }));
    }
    bytes + replay::bytes_to_read(source, &wanted)
}

async fn delete(shards: Vec<ShardId>, target: &Target) -> Result<(), Failed> {
    for shard in shards {
        target.store.delete(shard).await?;
    }
    Ok(())
}

/// Restores shards that have no readable base, for these reasons, from the cluster before; without one they begin empty.
async fn substitute(
    source: &Source,
    lacking: BTreeMap<Part, String>,
    target: &Target,
) -> Result<Vec<Restored>, Failed> {
    let shards: Vec<ShardId> = lacking.keys().map(|part| part.shard()).collect();
    let (mut restored, instead) = match &source.parent {
        Some(parent) => {
            let instead = format!("it is taken from the earlier cluster {}", parent.cluster());
            (Box::pin(restore(parent, &shards, target)).await?, instead)
        }
        None => (Vec::new(), "it begins empty".to_owned()),
    };
    for part in lacking.keys().copied().filter(|_| source.parent.is_none()) {
        let (shard, last) = (part.shard(), LogId { term: 1, index: 1 });
        // Other shards take its new messages only if their numbers are higher than those of the lost ones.
        let incarnation = source.end(part, shard, 0).0;
        let half = Some(part).filter(|part| !part.is_founding());
        let blank = target.store.shard_head(shard).unwrap_or_default();
        let head = ShardHead { applied: Some(last), incarnation, part: half, ..blank };
        let (entities, outcomes, agenda) = (Vec::new(), Vec::new(), Vec::new());
        target
            .store
            .write(Changes { shard, head, entities, outcomes, expired: RowBounds::default(), agenda, rows: Vec::new() })
            .await?;
        restored.push(Restored {
            shard,
            part,
            last,
            time_micros: 0,
            content_hash: 0,
            key_micros: BTreeSet::new(),
            lost: None,
            ended: Vec::from_iter(source.break_of(part, incarnation, 0)),
            erased_later: Vec::new(),
        });
    }
    for Restored { part, time_micros, lost, .. } in restored.iter_mut().filter(|restored| restored.lost.is_none()) {
        let why = format!("no base can be read ({}), so {instead}", lacking[part]);
        *lost = Some(Lost { since_micros: *time_micros, why });
    }
    for shard in restored.iter_mut().filter(|_| source.parent.is_none()) {
        tombstones::add_missing(shard, source, target).await?;
    }
    Ok(restored)
}

/// Restores these shards into the file `name` on `disk`, where no node looks. The store can be read, and taken apart.
pub async fn restore_aside(
    source: &Source,
    shards: &[ShardId],
    disk: &dyn Disk,
    name: &str,
    registry: Arc<Registry>,
    seams: &Seams,
) -> Result<(Store, Vec<Restored>), Failed> {
    let config = store::Config { file_name: name.to_owned(), ..store::Config::default() };
    let no_journal: store::JournalFlushed = Arc::new(|| Box::pin(async { Ok(()) }));
    let store = Store::open(disk, no_journal, config, seams.clone()).await?;
    let residency = Residency::with_keys(RESIDENT_BYTES_MAX, FILTER_BYTES_MAX);
    let target = Target { store: store.clone(), registry, residency, seams: seams.clone() };
    let restored = restore(source, shards, &target).await?;
    Ok((store, restored))
}

/// Installs the chosen base, or an earlier one of the same part if it cannot be read. Also returns those that cannot.
async fn begin(
    source: &Source,
    ((chosen, _), wanted): Chosen<'_>,
    known: &Unreadable,
    target: &Target,
) -> Result<(Option<Growing>, Unreadable), Failed> {
    let (id, mut unreadable) = (chosen.shard, Unreadable::new());
    // All wanted parts must fall back to the same base.
    let next_of = |part: Part, unreadable: &Unreadable| {
        source.bases(part).find(|(base, _)| !known.contains_key(base) && !unreadable.contains_key(base))
    };
    while let Some(found @ (base, objects)) = wanted.first().and_then(|first| next_of(*first, &unreadable))
        && base.count() == chosen.count()
        && wanted.iter().all(|part| next_of(*part, &unreadable) == Some(found))
    {
        let why = match install(source, base, objects, target).await {
            Ok(head) if head.part.filter(|part| !part.is_founding()) == base.half => {
                let (Target { store, registry, residency, seams }, founded) = (target.clone(), source.founded());
                let open = move || Shard::open(id, founded, registry, store, residency, seams);
                let shard = target.seams.spawner.blocking(open).await?;
                return Ok((Some(Growing::new(shard, base, wanted, source.cluster.key_micros.clone())), unreadable));
            }
            Ok(_) => return Err(Failed::Differs(id)),
            Err(Failed::Archive(error)) if error.is_unreadable() => in_one_line(&error),
            Err(Failed::Store(error @ store::Error::Snapshot(_))) => in_one_line(&error),
            Err(error) => return Err(error),
        };
        tracing::warn!(shard = %id, why, "a base cannot be read; an earlier one is tried, with the entries after it");
        unreadable.insert(*base, why);
    }
    Ok((None, unreadable))
}

async fn install(source: &Source, base: &Base, parts: &[String], target: &Target) -> Result<ShardHead, Failed> {
    let mut staging = target.store.stage(base.shard).await?;
    let redactor = source.redactor();
    for part in parts {
        let (chunks, mut body): (Chunks, _) = source.folder.location.get(part).await?;
        let (stored_bytes, count) = (source.folder.bytes_of(part), chunks.len() as u64);
        for (number, bytes) in (0..).zip(chunks) {
            let chunk = redactor.chunk(base, &body.split_to(bytes.min(body.len())));
            staging.add(chunk.map_err(store::Error::from)?).await?;
            source.meter.advance(stored_bytes * (number + 1) / count - stored_bytes * number / count);
        }
    }
    Ok(staging.commit().await?.publish())
}

/// Fails if a shard lacks something that was archived, and belongs to the wanted time.
pub fn check_whole(restored: &[Restored]) -> Result<(), Failed> {
    let lost = || restored.iter().filter_map(|restored| Some((restored.shard, restored.lost.as_ref()?)));
    let Some((shard, first)) = lost().min_by_key(|(_, lost)| lost.since_micros) else { return Ok(()) };
    let since = Timestamp::from_micros(first.since_micros);
    Err(Failed::Incomplete { shards: lost().count(), shard, since, why: first.why.clone() })
}
