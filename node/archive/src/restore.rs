//! Restores shards into a store: installs a base of each, and applies the archived entries after it, exactly as the lost replicas
//! did.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use berth_node_entity::Registry;
use berth_node_entity::Timestamp;
use berth_node_shard::Shard;
use berth_node_shard::reads::breaks::{self, Break};
use berth_node_shard::state::machine::Verdict;
use berth_node_shard::state::residency::Residency;
use berth_node_shard::state::window::{expires_micros, lane_of};
use berth_node_storage::disk::Disk;
use berth_node_storage::journal::{Entry, Payload};
use berth_node_storage::record::Batch;
use berth_node_storage::store::{self, Changes, Lane, RowBounds, ShardHead, Store};
use berth_shared::cause::in_one_line;
use berth_shared::ids::{LogId, ShardId};
use berth_shared::seam::Seams;

use super::Error;
use super::names::{Base, Log};
use super::objects::{Chunks, Redacted, Stretch, read_logs};
use super::prune::SKEW_MICROS;
use super::redact::{Messages, Redactor};
use super::source::Source;

/// Bases installed at the same time.
const BASES_AT_ONCE: usize = 4;

/// Memory for entries that came before those they follow. Clocks of nodes that have owned a shard one after another may differ.
const EARLY_BYTES_MAX: usize = 256 << 20;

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
    /// The last entry that was applied.
    pub last: LogId,
    /// The shard's time at that entry: roughly when the last write was decided.
    pub time_micros: u64,
    /// The content hash that the archived shard had at that entry.
    pub content_hash: u128,
    /// Lifetimes that idempotency keys of its clients are known to have had.
    pub key_micros: BTreeSet<u64>,
    /// Set if something is missing that was archived, and belongs to the wanted time.
    pub lost: Option<Lost>,
    /// Breaks that the store does not have yet: where the archived history was cut, and earlier breaks that were moved.
    pub ended: Vec<Break>,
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
}

/// Log objects that cannot be read.
struct Damage {
    /// The loss if the first of them was needed.
    first: Lost,
    /// When the last of them was written.
    last_micros: u64,
}

/// A shard on its way.
struct Growing {
    shard: Arc<Shard>,
    last: LogId,
    incarnation: u32,
    /// When its base was taken, which has everything applied by then.
    taken_micros: u64,
    /// Entries that came before those they follow, by index, with the bytes of each.
    early: BTreeMap<u64, (Entry, Redacted, usize)>,
    early_bytes: usize,
    /// The amount that its content hash lacks, because records were redacted.
    redacted_hash: u128,
    key_micros: BTreeSet<u64>,
    /// The first entry known to be later than the wanted time.
    later: Option<u64>,
    /// True if nothing more belongs to the wanted time.
    is_done: bool,
    /// True if entries that it needs are missing.
    has_gap: bool,
}

/// Restores these shards. The content is not durable before the next checkpoint of the store.
pub fn restore<'a>(
    source: &'a Source,
    shards: &'a [ShardId],
    target: &'a Target,
) -> BoxFuture<'a, Result<Vec<Restored>, Failed>> {
    Box::pin(restore_shards(source, shards, target))
}

async fn restore_shards(source: &Source, shards: &[ShardId], target: &Target) -> Result<Vec<Restored>, Failed> {
    let begin = |shard| async move {
        match begin(source, shard, target).await {
            Err(Failed::Base { shard, why }) if source.accept_loss => Ok((shard, Err(why))),
            begun => begun.map(|growing| (shard, Ok(growing))),
        }
    };
    let begun: Vec<_> = stream::iter(shards.to_vec()).map(begin).buffer_unordered(BASES_AT_ONCE).try_collect().await?;
    let (mut growing, mut lacking) = (BTreeMap::new(), BTreeMap::new());
    for (shard, begun) in begun {
        match begun {
            Ok(begun) => drop(growing.insert(shard, begun)),
            Err(why) => drop(lacking.insert(shard, why)),
        }
    }
    let damage = replay(source, &mut growing).await?;
    let mut restored: Vec<_> = growing.into_iter().map(|(id, shard)| shard.end(id, source, damage.as_ref())).collect();
    for shard in &mut restored {
        end_before_erased(shard, source, target).await?;
    }
    if !lacking.is_empty() {
        restored.extend(substitute(source, lacking, target).await?);
    }
    Ok(restored)
}

/// An entity that was erased after the restored time gets no new tombstone: its restored events become tombstones. All breaks are
/// moved before the last of them, so that no reader of the feed continues without seeing it.
async fn end_before_erased(restored: &mut Restored, source: &Source, target: &Target) -> Result<(), Failed> {
    let (store, shard) = (target.store.clone(), restored.shard);
    let erased = source.erasures.after(restored.time_micros, shard, source.shards());
    if erased.is_empty() {
        return Ok(());
    }
    let mut ended = std::mem::take(&mut restored.ended);
    let moved = move || {
        ended.extend(breaks::all(&store, shard)?);
        for key in &erased {
            let Some(stored) = store.entity(shard, key)? else { continue };
            for ended in ended.iter_mut().filter(|ended| ended.hashes.contains(&key.hash64())) {
                ended.time_micros = ended.time_micros.min(stored.last_event_time_micros.saturating_sub(1));
            }
        }
        Ok::<_, store::Error>(ended)
    };
    restored.ended = target.seams.spawner.blocking(moved).await?;
    Ok(())
}

/// Applies the entries after the bases. Returns what is known about log objects that cannot be read.
async fn replay(source: &Source, growing: &mut BTreeMap<ShardId, Growing>) -> Result<Option<Damage>, Failed> {
    let Some(taken) = growing.values().map(|shard| shard.taken_micros).min() else { return Ok(None) };
    let logs = source.folder.logs.iter().filter(|(log, _)| log.micros.saturating_add(SKEW_MICROS) >= taken);
    let mut read = read_logs(&source.folder.location, logs.copied().collect());
    let mut damage: Option<Damage> = None;
    while !growing.values().all(|shard| shard.has_reached(source.until_micros, None))
        && let Some((log, content)) = read.next().await
    {
        match content.map(|content| content.stretches) {
            Ok(stretches) => {
                for (mut stretch, mut entries) in stretches {
                    if let Some(shard) = growing.get_mut(&ShardId(stretch.shard)) {
                        Redactor::new(&source.erasures, Messages::None).entries(&mut stretch, &mut entries);
                        shard.take(&stretch, entries, source.until_micros).await?;
                    }
                }
                while growing.values().map(|shard| shard.early_bytes).sum::<usize>() > EARLY_BYTES_MAX {
                    // What it waits for is not there.
                    growing.values_mut().max_by_key(|shard| shard.early_bytes).into_iter().for_each(Growing::give_up);
                }
            }
            // It may have only what the bases have too.
            Err(error) if error.is_unreadable() => {
                let first = || Damage { first: Lost::with(log, &source.folder.logs, &error), last_micros: 0 };
                damage.get_or_insert_with(first).last_micros = log.micros;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(damage)
}

/// Restores shards that have no readable base, for these reasons, from the cluster before; without one they begin empty.
async fn substitute(
    source: &Source,
    lacking: BTreeMap<ShardId, String>,
    target: &Target,
) -> Result<Vec<Restored>, Failed> {
    let shards: Vec<ShardId> = lacking.keys().copied().collect();
    let (mut restored, instead) = match &source.parent {
        Some(parent) => {
            let instead = format!("it is taken from the earlier cluster {}", parent.cluster());
            (Box::pin(restore(parent, &shards, target)).await?, instead)
        }
        None => (Vec::new(), "it begins empty".to_owned()),
    };
    for shard in shards.into_iter().filter(|_| source.parent.is_none()) {
        let last = LogId { term: 1, index: 1 };
        // Other shards take its new messages only if their numbers are higher than those of the lost ones.
        let incarnation = source.end(shard, 0).0;
        let head = ShardHead { applied: Some(last), incarnation, ..ShardHead::default() };
        let (entities, outcomes, agenda) = (Vec::new(), Vec::new(), Vec::new());
        target
            .store
            .write(Changes { shard, head, entities, outcomes, expired: RowBounds::default(), agenda, rows: Vec::new() })
            .await?;
        restored.push(Restored {
            shard,
            last,
            time_micros: 0,
            content_hash: 0,
            key_micros: BTreeSet::new(),
            lost: None,
            ended: Vec::from_iter(source.break_of(shard, incarnation, 0)),
        });
    }
    for Restored { shard, time_micros, lost, .. } in restored.iter_mut().filter(|restored| restored.lost.is_none()) {
        let why = format!("no base can be read ({}), so {instead}", lacking[shard]);
        *lost = Some(Lost { since_micros: *time_micros, why });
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

async fn begin(source: &Source, id: ShardId, target: &Target) -> Result<Growing, Failed> {
    let mut why = "there is none".to_owned();
    for (base, parts) in source.bases(id) {
        match install(source, base, parts, target).await {
            Ok(ShardHead { applied, incarnation, .. }) => {
                let Target { store, registry, residency, seams } = target.clone();
                let open = move || Shard::open(id, registry, store, residency, seams);
                let shard = target.seams.spawner.blocking(open).await?;
                let last = applied.unwrap_or_default();
                return Ok(Growing {
                    shard,
                    last,
                    incarnation,
                    taken_micros: base.taken_micros,
                    early: BTreeMap::new(),
                    early_bytes: 0,
                    redacted_hash: 0,
                    key_micros: source.cluster.key_micros.clone(),
                    later: None,
                    is_done: false,
                    has_gap: false,
                });
            }
            Err(Failed::Archive(error)) if error.is_unreadable() => why = in_one_line(&error),
            Err(Failed::Store(error @ store::Error::Snapshot(_))) => why = in_one_line(&error),
            Err(error) => return Err(error),
        }
        tracing::warn!(shard = %id, why, "a base cannot be read; an earlier one is tried, with the entries after it");
    }
    Err(Failed::Base { shard: id, why })
}

async fn install(source: &Source, base: &Base, parts: &[String], target: &Target) -> Result<ShardHead, Failed> {
    let mut staging = target.store.stage(base.shard).await?;
    let redactor = Redactor::new(&source.erasures, Messages::None);
    for part in parts {
        let (chunks, mut body): (Chunks, _) = source.folder.location.get(part).await?;
        for bytes in chunks {
            let chunk = redactor.chunk(base, &body.split_to(bytes.min(body.len())));
            staging.add(chunk.map_err(store::Error::from)?).await?;
        }
    }
    Ok(staging.commit().await?.publish())
}

impl Growing {
    /// Applies what follows the last entry, and keeps what follows later.
    async fn take(&mut self, stretch: &Stretch, entries: Vec<Entry>, until: Option<u64>) -> Result<(), Failed> {
        if stretch.incarnation != self.incarnation || self.is_done || self.has_gap {
            return Ok(());
        }
        let end = entries.last().map(|entry| entry.log_id);
        let bytes = stretch.bytes / entries.len().max(1);
        for entry in entries {
            let index = entry.log_id.index;
            if index <= self.last.index || self.later.is_some_and(|later| index >= later) {
                continue;
            }
            if is_later(&entry, until) {
                self.later = Some(index);
                break;
            }
            let redacted = stretch.redacted.get(&index).cloned().unwrap_or_default();
            if self.early.insert(index, (entry, redacted, bytes)).is_none() {
                self.early_bytes += bytes;
            }
        }
        while !self.is_done
            && let Some((entry, redacted, bytes)) = self.early.remove(&(self.last.index + 1))
        {
            self.early_bytes -= bytes;
            self.apply(entry, &redacted, until).await?;
        }
        self.is_done |= self.later == Some(self.last.index + 1);
        let head = self.shard.machine().head().clone();
        let is_at_end = !self.is_done && head.applied == end;
        let content_hash = head.content_hash.wrapping_add(self.redacted_hash);
        if is_at_end && stretch.hash.as_ref().is_some_and(|hash| *hash != format!("{content_hash:032x}")) {
            return Err(Failed::Differs(self.shard.id()));
        }
        Ok(())
    }

    fn give_up(&mut self) {
        (self.early, self.early_bytes, self.has_gap) = (BTreeMap::new(), 0, true);
    }

    fn end(self, shard: ShardId, source: &Source, damage: Option<&Damage>) -> Restored {
        let lost = (!self.is_whole(shard, source, damage)).then(|| Lost {
            since_micros: self.whole_until(damage),
            why: match damage {
                Some(damage) => damage.first.why.clone(),
                None if self.has_gap => {
                    "earlier ones are not there, or nodes whose clocks differ wrote them".to_owned()
                }
                None => "an object is not there".to_owned(),
            },
        });
        let head = self.shard.machine().head().clone();
        let ShardHead { shard_time_micros: time_micros, content_hash, .. } = head;
        let content_hash = content_hash.wrapping_add(self.redacted_hash);
        let ended = Vec::from_iter(source.break_of(shard, self.incarnation, time_micros));
        Restored { shard, last: self.last, time_micros, content_hash, key_micros: self.key_micros, lost, ended }
    }

    /// True if it has everything that was archived and belongs to the wanted time.
    fn is_whole(&self, id: ShardId, source: &Source, damage: Option<&Damage>) -> bool {
        // Positions that cannot be read may name a later end, but not for the time that readable ones vouch for.
        let positions = &source.folder.positions;
        let stated =
            positions.all.iter().filter(|(shard, _)| *shard == id).map(|(_, position)| position.whole_micros).max();
        let is_unvouched =
            |damage: &Damage| stated.is_none_or(|stated| positions.fault.is_some() && damage.last_micros > stated);
        let may_lack = self.has_gap || damage.is_some_and(is_unvouched);
        let has_end = (self.incarnation, self.last.index) >= source.end(id, self.incarnation);
        let has_all = has_end && self.early.is_empty() && !may_lack;
        self.has_reached(source.until_micros, damage) || has_all
    }

    /// True if nothing more is wanted.
    fn has_reached(&self, until: Option<u64>, damage: Option<&Damage>) -> bool {
        self.is_done || until.is_some_and(|until| self.whole_until(damage) >= until)
    }

    /// The time up to which nothing is missing.
    fn whole_until(&self, damage: Option<&Damage>) -> u64 {
        let since = damage.map_or(0, |damage| damage.first.since_micros);
        self.shard.time_micros().max(self.taken_micros).max(since)
    }

    async fn apply(&mut self, entry: Entry, redacted: &Redacted, until: Option<u64>) -> Result<(), Failed> {
        let Entry { log_id, payload } = entry;
        let applied = match payload {
            Payload::Blank | Payload::Membership(_) => self.shard.apply_blank(log_id).await,
            Payload::Batch(batch) => {
                let wanted = up_to(batch, until);
                self.is_done = wanted.is_cut;
                let origins = wanted.batch.records().iter().map(|record| record.request.origin);
                let of_clients = origins.filter(|origin| lane_of(*origin) == Lane::Client);
                self.key_micros.extend(of_clients.map(|origin| expires_micros(origin, 0)));
                self.shard.apply(log_id, &wanted.batch).await.map(|applied| {
                    for (position, difference) in redacted {
                        if applied.verdicts.get(*position) == Some(&Verdict::Applied) {
                            self.redacted_hash = self.redacted_hash.wrapping_add(*difference);
                        }
                    }
                })
            }
        };
        self.last = log_id;
        applied.map_err(|source| Failed::Apply { shard: self.shard.id(), source })
    }
}

impl Lost {
    /// The loss if this log object cannot be read: nothing that its node had applied when it wrote the one before.
    fn with(damaged: Log, logs: &[(Log, u64)], error: &Error) -> Self {
        let before =
            logs.iter().map(|(log, _)| log).filter(|log| log.node == damaged.node && log.micros < damaged.micros);
        let since_micros = before.map(|log| log.micros).max().unwrap_or(0);
        Self { since_micros, why: in_one_line(error) }
    }
}

/// True if an entry, and so all after it, is wholly later than the wanted time.
fn is_later(entry: &Entry, until: Option<u64>) -> bool {
    let Payload::Batch(batch) = &entry.payload else { return false };
    until.is_some_and(|until| batch.records().first().is_some_and(|record| record.time_micros > until))
}

/// The part of a batch that belongs to the wanted time.
struct Wanted {
    batch: Arc<Batch>,
    is_cut: bool,
}

fn up_to(batch: Arc<Batch>, until: Option<u64>) -> Wanted {
    let is_later = |micros: u64| until.is_some_and(|until| micros > until);
    if !batch.records().iter().any(|record| is_later(record.time_micros)) {
        return Wanted { batch, is_cut: false };
    }
    let records = batch.records().iter().filter(|record| !is_later(record.time_micros)).cloned();
    let gap = batch.gap().filter(|gap| !is_later(gap.to_micros));
    Wanted { batch: Arc::new(batch.with_records(gap, records.collect())), is_cut: true }
}

/// Fails if a shard lacks something that was archived, and belongs to the wanted time.
pub fn check_whole(restored: &[Restored]) -> Result<(), Failed> {
    let lost = || restored.iter().filter_map(|restored| Some((restored.shard, restored.lost.as_ref()?)));
    let Some((shard, first)) = lost().min_by_key(|(_, lost)| lost.since_micros) else { return Ok(()) };
    let since = Timestamp::from_micros(first.since_micros);
    Err(Failed::Incomplete { shards: lost().count(), shard, since, why: first.why.clone() })
}
