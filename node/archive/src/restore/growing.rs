//! One shard while it is restored: it takes archived entries in any order, and applies them in the order of its log. At a split it
//! yields the halves that lead to wanted shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_node_shard::Shard;
use berth_node_shard::state::machine::Verdict;
use berth_node_shard::state::window::{expires_micros, lane_of};
use berth_node_storage::journal::{Entry, Payload};
use berth_node_storage::record::{Batch, Split};
use berth_node_storage::store::{Lane, Membership, ShardHead};
use berth_shared::ids::{LogId, ShardId};
use berth_shared::part::Part;

use super::{Failed, Lost, Restored};
use crate::coverage;
use crate::names::Base;
use crate::objects::{Redacted, Stretch};
use crate::source::Source;

/// Log objects that cannot be read.
pub(super) struct Damage {
    /// The loss if the first of them was needed.
    pub(super) first: Lost,
    /// When the last of them was written.
    pub(super) last_micros: u64,
}

/// A shard on its way.
pub(super) struct Growing {
    shard: Arc<Shard>,
    /// The parts to restore that it covers. Empty if it was only needed for its upper halves.
    pub(super) wanted: Vec<Part>,
    last: LogId,
    pub(super) incarnation: u32,
    /// When its base was taken, which has everything applied by then.
    pub(super) taken_micros: u64,
    /// Entries that came before those they follow, by index, with the bytes of each.
    early: BTreeMap<u64, (Entry, Redacted, usize)>,
    pub(super) early_bytes: usize,
    /// The amount that its content hash lacks, because records were redacted.
    redacted_hash: u128,
    key_micros: BTreeSet<u64>,
    /// The first entry known to be later than the wanted time.
    later: Option<u64>,
    /// True if nothing more belongs to the wanted time.
    is_done: bool,
    /// Set if it cannot go on, with the reason.
    stuck: Option<&'static str>,
}

impl Growing {
    /// `shard` has just been installed from `base`.
    pub(super) fn new(shard: Arc<Shard>, base: &Base, wanted: Vec<Part>, key_micros: BTreeSet<u64>) -> Self {
        Self::at_head(shard, wanted, base.taken_micros, key_micros)
    }

    fn at_head(shard: Arc<Shard>, wanted: Vec<Part>, taken_micros: u64, key_micros: BTreeSet<u64>) -> Self {
        let ShardHead { applied, incarnation, .. } = *shard.machine().head();
        Self {
            shard,
            wanted,
            last: applied.unwrap_or_default(),
            incarnation,
            taken_micros,
            early: BTreeMap::new(),
            early_bytes: 0,
            redacted_hash: 0,
            key_micros,
            later: None,
            is_done: false,
            stuck: None,
        }
    }

    pub(super) fn id(&self) -> ShardId {
        self.shard.id()
    }

    /// True if it may still apply entries.
    pub(super) fn is_open(&self) -> bool {
        !self.is_done && self.stuck.is_none() && !self.wanted.is_empty()
    }

    /// Applies what follows the last entry, and keeps what follows later. Returns the new halves.
    pub(super) async fn take(
        &mut self,
        stretch: &Stretch,
        entries: Vec<Entry>,
        until: Option<u64>,
    ) -> Result<Vec<Self>, Failed> {
        let mut halves = Vec::new();
        if stretch.incarnation != self.incarnation || !self.is_open() {
            return Ok(halves);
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
        while self.is_open()
            && let Some((entry, redacted, bytes)) = self.early.remove(&(self.last.index + 1))
        {
            self.early_bytes -= bytes;
            halves.extend(self.apply(entry, &redacted, until).await?);
        }
        self.is_done |= self.later == Some(self.last.index + 1);
        let head = self.shard.machine().head().clone();
        let is_at_end = !self.is_done && head.applied == end;
        let content_hash = head.content_hash.wrapping_add(self.redacted_hash);
        if is_at_end && stretch.hash.as_ref().is_some_and(|hash| *hash != format!("{content_hash:032x}")) {
            return Err(Failed::Differs(self.shard.id()));
        }
        Ok(halves)
    }

    /// Stops waiting for entries that are missing.
    pub(super) fn give_up(&mut self) {
        self.stop("earlier ones are not there, or nodes whose clocks differ wrote them");
    }

    /// Forgets the entries that wait, and that it has given up, because all log objects are read again. Applied entries stay.
    pub(super) fn reopen(&mut self) {
        (self.early, self.early_bytes, self.stuck) = (BTreeMap::new(), 0, None);
    }

    /// True if it has everything that was archived and belongs to the wanted time, given that all objects were readable.
    pub(super) fn lacks_nothing(&self, source: &Source) -> bool {
        self.wanted.iter().all(|wanted| self.is_whole(*wanted, source, None))
    }

    fn stop(&mut self, why: &'static str) {
        (self.early, self.early_bytes, self.stuck) = (BTreeMap::new(), 0, Some(why));
    }

    /// True if nothing more is wanted.
    pub(super) fn has_reached(&self, until: Option<u64>, damage: Option<&Damage>) -> bool {
        self.is_done || self.wanted.is_empty() || until.is_some_and(|until| self.whole_until(damage) >= until)
    }

    /// Makes the splits that the entries have not led to, and returns the wanted shards.
    pub(super) async fn end(mut self, source: &Source, damage: Option<&Damage>) -> Result<Vec<Restored>, Failed> {
        let ShardHead { shard_time_micros: time_micros, content_hash, .. } = *self.shard.machine().head();
        let (part, content_hash) = (self.shard.part(), content_hash.wrapping_add(self.redacted_hash));
        let mut restored = Vec::new();
        for wanted in self.wanted.iter().copied() {
            let lost = (!self.is_whole(wanted, source, damage)).then(|| Lost {
                since_micros: self.whole_until(damage),
                why: match damage {
                    Some(damage) => damage.first.why.clone(),
                    None => self.stuck.unwrap_or("an object is not there").to_owned(),
                },
            });
            let ended = Vec::from_iter(source.break_of(wanted, self.incarnation, time_micros));
            let (shard, last, key_micros) = (wanted.shard(), self.last, self.key_micros.clone());
            restored.push(Restored {
                shard,
                part: wanted,
                last,
                time_micros,
                content_hash,
                key_micros,
                lost,
                ended,
                erased_later: Vec::new(),
            });
        }
        if let Some(count) = self.wanted.first().map(|wanted| wanted.count()).filter(|count| *count > part.count()) {
            let create = self.wanted.iter().map(|wanted| wanted.shard()).filter(|id| *id != part.shard()).collect();
            let last = LogId { index: self.last.index + 1, ..self.last };
            let batch = Arc::new(Batch::of_split(last.term, Split { time_micros, part, count, create }));
            self.split(last, &batch).await?;
            restored.iter_mut().for_each(|restored| restored.last = last);
        }
        Ok(restored)
    }

    /// True if it has everything of `wanted` that was archived and belongs to the wanted time.
    fn is_whole(&self, wanted: Part, source: &Source, damage: Option<&Damage>) -> bool {
        // Positions that cannot be read may name a later end, but not for the time that readable ones vouch for.
        let positions = &source.folder.positions;
        let covering = positions.all.iter().filter(|(shard, at)| coverage::covers(*shard, at.count, wanted));
        let stated = covering.map(|(_, position)| position.whole_micros).max();
        let is_unvouched =
            |damage: &Damage| stated.is_none_or(|stated| positions.fault.is_some() && damage.last_micros > stated);
        let may_lack = self.stuck.is_some() || damage.is_some_and(is_unvouched);
        let has_end = (self.incarnation, self.last.index) >= source.end(wanted, self.id(), self.incarnation);
        let has_all = has_end && self.early.is_empty() && !may_lack;
        self.has_reached(source.until_micros, damage) || has_all
    }

    /// The time up to which nothing is missing.
    fn whole_until(&self, damage: Option<&Damage>) -> u64 {
        let since = damage.map_or(0, |damage| damage.first.since_micros);
        self.shard.time_micros().max(self.taken_micros).max(since)
    }

    async fn apply(&mut self, entry: Entry, redacted: &Redacted, until: Option<u64>) -> Result<Vec<Self>, Failed> {
        let Entry { log_id, payload } = entry;
        let applied = match payload {
            Payload::Blank | Payload::Membership(_) => self.shard.apply_blank(log_id).await,
            Payload::Batch(batch) if batch.split().is_some() => return self.split(log_id, &batch).await,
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
        applied.map(|()| Vec::new()).map_err(|source| Failed::Apply { shard: self.id(), source })
    }

    /// Applies a split, which may be dropped like any entry. Returns the upper halves that lead to wanted shards.
    async fn split(&mut self, log_id: LogId, batch: &Arc<Batch>) -> Result<Vec<Self>, Failed> {
        let mut uppers = Vec::new();
        if let Some((split, created)) = batch.split().zip(self.shard.split_by(log_id, batch)) {
            let is_kept = |wanted: &Part| created.iter().chain(&split.lower()).any(|half| half.covers(*wanted));
            if !self.wanted.iter().all(is_kept) {
                self.stop("it has split further than the archive said. If its cluster still runs, try again");
                return Ok(Vec::new());
            }
            uppers = created;
        }
        uppers.retain(|upper| self.wanted.iter().any(|wanted| upper.covers(*wanted)));
        let kept = uppers.iter().map(|upper| (upper.shard(), Membership::default())).collect();
        let applied = self.shard.apply_split(log_id, batch, kept).await;
        let (_, shards) = applied.map_err(|source| Failed::Apply { shard: self.id(), source })?;
        self.last = log_id;
        let mut halves = Vec::new();
        for shard in shards {
            let part = shard.part();
            let wanted = self.wanted.extract_if(.., |wanted| part.covers(*wanted)).collect();
            let half = Self::at_head(shard, wanted, self.taken_micros, self.key_micros.clone());
            halves.push(Self { redacted_hash: self.redacted_hash, ..half });
        }
        if self.wanted.is_empty() {
            (self.early, self.early_bytes) = (BTreeMap::new(), 0);
        }
        Ok(halves)
    }
}

/// True if an entry, and so all after it, is wholly later than the wanted time.
fn is_later(entry: &Entry, until: Option<u64>) -> bool {
    let Payload::Batch(batch) = &entry.payload else { return false };
    let first_micros = batch.records().first().map(|record| record.time_micros);
    let micros = first_micros.or(batch.split().map(|split| split.time_micros));
    micros.zip(until).is_some_and(|(micros, until)| micros > until)
}

/// The part of a batch that belongs to the wanted time.
struct BatchPrefix {
    batch: Arc<Batch>,
    is_cut: bool,
}

/// A group is kept whole, by the time of its first record. That record is later than the command's cause in another shard, and no
/// later than any of its effects.
fn up_to(batch: Arc<Batch>, until: Option<u64>) -> BatchPrefix {
    let is_later = |micros: u64| until.is_some_and(|until| micros > until);
    if !batch.records().iter().any(|record| is_later(record.time_micros)) {
        return BatchPrefix { batch, is_cut: false };
    }
    let records = batch.groups().filter(|group| !is_later(group[0].time_micros)).flatten().cloned();
    let gap = batch.gap().filter(|gap| !is_later(gap.to_micros));
    BatchPrefix { batch: Arc::new(batch.with_records(gap, records.collect())), is_cut: true }
}

#[cfg(test)]
mod tests {
    use berth_node_storage::record::{Fingerprint, KeyOrigin, Keys, Record, RequestKey, Scope, SystemRecord};

    use super::*;

    #[test]
    fn a_time_inside_a_group_keeps_it_whole() {
        let request =
            RequestKey { scope: Scope([0; 16]), fingerprint: Fingerprint([0; 16]), origin: KeyOrigin::Internal };
        let record =
            |(is_joined, micros)| Record { is_joined, ..Record::of_system(SystemRecord::Time, request, micros) };
        let records = [false, false, true, true, false].into_iter().zip(1..).map(record).collect();
        let batch = Arc::new(Batch::with_keys(1, Keys::OnDisk, None, records));
        let kept = [0, 1, 2, 3, 4, 5].map(|until| up_to(batch.clone(), Some(until)).batch.records().len());
        assert_eq!(kept, [0, 1, 4, 4, 4, 5]);
    }
}
