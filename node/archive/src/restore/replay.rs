//! Reads the log objects, and gives their entries to the shards that grow from a set of bases. It first reads a selection, and all
//! objects only if a shard then lacks anything.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::StreamExt;

use berth_node_storage::journal::Entry;
use berth_node_storage::store::Store;
use berth_shared::ids::ShardId;
use berth_shared::process::cause::in_one_line;

use super::growing::{Damage, Growing};
use super::selection::{Selection, Wanted};
use super::{Failed, Lost, Restored};
use crate::Error;
use crate::coverage;
use crate::names::Log;
use crate::objects::{Stretch, read_logs};
use crate::prune::SKEW_MICROS;
use crate::source::Source;

/// Memory for entries that came before those they follow. Clocks of nodes that have owned a shard one after another may differ.
const EARLY_BYTES_MAX: usize = 256 << 20;

struct Replay {
    growing: BTreeMap<ShardId, Growing>,
    /// The halves that splits are still to create on the way to the wanted shards, with their entries so far. A half and its
    /// parent may have had different owners, so those can come before the split.
    awaited: BTreeMap<ShardId, Vec<(Stretch, Vec<Entry>)>>,
    awaited_bytes: usize,
    /// Awaited halves whose entries were dropped for lack of memory.
    abandoned: BTreeSet<ShardId>,
    until_micros: Option<u64>,
}

/// Applies the entries after the bases, which must not overlap. Returns the wanted shards, and the others that were needed.
pub(super) async fn run(
    source: &Source,
    begun: Vec<Growing>,
    store: &Store,
) -> Result<(Vec<Restored>, Vec<ShardId>), Failed> {
    let mut replay = Replay::new(begun, source.until_micros);
    let (all, selected) = (replay.logs(source), replay.selection(source));
    let first: Vec<_> = all.iter().copied().filter(|(log, _)| selected.has(*log)).collect();
    let has_skipped = first.len() < all.len();
    let mut damage = replay.read(source, first, store).await?;
    if has_skipped && (damage.is_some() || !replay.growing.values().all(|shard| shard.lacks_nothing(source))) {
        tracing::info!(objects = all.len(), "the log objects of the shards' owners do not suffice, so all are read");
        replay.growing.values_mut().for_each(Growing::reopen);
        replay = Replay::new(replay.growing.into_values().collect(), source.until_micros);
        source.meter.expect(wanted_bytes(source, &all));
        damage = replay.read(source, all, store).await?;
    }
    let (mut restored, mut unwanted) = (Vec::new(), Vec::new());
    for (id, shard) in replay.growing {
        let ended = shard.end(source, damage.as_ref()).await?;
        unwanted.extend(Some(id).filter(|id| ended.iter().all(|restored| restored.shard != *id)));
        restored.extend(ended);
    }
    Ok((restored, unwanted))
}

/// The stored size of the log objects that [`run`] is expected to read for these parts.
pub(super) fn bytes_to_read(source: &Source, wanted: &[Wanted]) -> u64 {
    let Some(taken) = wanted.iter().map(|wanted| wanted.taken_micros).min() else { return 0 };
    let selected = Selection::new(&source.folder.positions, wanted);
    let mut logs = source.folder.logs.clone();
    logs.retain(|(log, _)| log.may_follow(taken) && selected.has(*log));
    wanted_bytes(source, &logs)
}

/// Reading ends soon after the wanted time.
fn wanted_bytes(source: &Source, logs: &[(Log, u64)]) -> u64 {
    let last_micros = source.until_micros.map_or(u64::MAX, |until| until.saturating_add(SKEW_MICROS));
    logs.iter().filter(|(log, _)| log.micros <= last_micros).map(|(_, bytes)| bytes).sum()
}

impl Replay {
    fn new(begun: Vec<Growing>, until_micros: Option<u64>) -> Self {
        let mut awaited = BTreeMap::new();
        for shard in &begun {
            let on_paths = shard.wanted.iter().flat_map(|wanted| coverage::shards_on_path(*wanted));
            awaited.extend(on_paths.filter(|half| *half > shard.id()).map(|half| (half, Vec::new())));
        }
        let growing = begun.into_iter().map(|shard| (shard.id(), shard)).collect();
        Self { growing, awaited, awaited_bytes: 0, abandoned: BTreeSet::new(), until_micros }
    }

    /// The log objects that may have been written after any of the bases.
    fn logs(&self, source: &Source) -> Vec<(Log, u64)> {
        let Some(taken) = self.growing.values().map(|shard| shard.taken_micros).min() else { return Vec::new() };
        source.folder.logs.iter().copied().filter(|(log, _)| log.may_follow(taken)).collect()
    }

    fn selection(&self, source: &Source) -> Selection {
        let wanted = self.growing.values().flat_map(|shard| {
            let (incarnation, taken_micros) = (shard.incarnation, shard.taken_micros);
            shard.wanted.iter().map(move |part| Wanted { part: *part, incarnation, taken_micros })
        });
        Selection::new(&source.folder.positions, &wanted.collect::<Vec<_>>())
    }

    /// Returns what is known about log objects that cannot be read.
    async fn read(&mut self, source: &Source, logs: Vec<(Log, u64)>, store: &Store) -> Result<Option<Damage>, Failed> {
        let mut sizes = logs.clone().into_iter();
        let mut read = read_logs(&source.folder.location, logs);
        let mut damage: Option<Damage> = None;
        while !self.growing.values().all(|shard| shard.has_reached(source.until_micros, None))
            && let Some((log, content)) = read.next().await
        {
            match content.map(|content| content.stretches) {
                Ok(stretches) => {
                    for (mut stretch, mut entries) in stretches {
                        let id = ShardId(stretch.shard);
                        if self.growing.contains_key(&id) || self.awaited.contains_key(&id) {
                            store.check_room_for_copy(stretch.bytes as u64).await?;
                            source.redactor().entries(&mut stretch, &mut entries);
                            self.take(stretch, entries).await?;
                        }
                    }
                    self.limit_memory();
                }
                // It may have only what the bases have too.
                Err(error) if error.is_unreadable() => {
                    let first = || Damage { first: Lost::with(log, &source.folder.logs, &error), last_micros: 0 };
                    damage.get_or_insert_with(first).last_micros = log.micros;
                }
                Err(error) => return Err(error.into()),
            }
            source.meter.advance(sizes.next().map_or(0, |(_, bytes)| bytes));
        }
        Ok(damage)
    }

    async fn take(&mut self, stretch: Stretch, entries: Vec<Entry>) -> Result<(), Failed> {
        let mut due = VecDeque::from([(stretch, entries)]);
        while let Some((stretch, entries)) = due.pop_front() {
            let id = ShardId(stretch.shard);
            let Some(shard) = self.growing.get_mut(&id) else {
                if let Some(early) = self.awaited.get_mut(&id) {
                    self.awaited_bytes += stretch.bytes;
                    early.push((stretch, entries));
                }
                continue;
            };
            for mut half in shard.take(&stretch, entries, self.until_micros).await? {
                if self.abandoned.remove(&half.id()) {
                    half.give_up();
                }
                let early = self.awaited.remove(&half.id()).unwrap_or_default();
                self.awaited_bytes -= bytes_of(&early);
                due.extend(early);
                self.growing.insert(half.id(), half);
            }
        }
        Ok(())
    }

    /// Gives up the shards with the most waiting entries, because what they wait for is not there.
    fn limit_memory(&mut self) {
        while self.awaited_bytes + self.growing.values().map(|shard| shard.early_bytes).sum::<usize>() > EARLY_BYTES_MAX
        {
            let half = self.awaited.iter().map(|(id, early)| (bytes_of(early), *id)).max();
            let shard = self.growing.values_mut().max_by_key(|shard| shard.early_bytes);
            match (half, shard) {
                (Some((bytes, id)), Some(shard)) if bytes > shard.early_bytes => {
                    self.awaited.remove(&id);
                    self.awaited_bytes -= bytes;
                    self.abandoned.insert(id);
                }
                (_, Some(shard)) => shard.give_up(),
                (_, None) => return,
            }
        }
    }
}

fn bytes_of(stretches: &[(Stretch, Vec<Entry>)]) -> usize {
    stretches.iter().map(|(stretch, _)| stretch.bytes).sum()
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
