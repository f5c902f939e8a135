//! Reads entities in the source and merges them into the target, in batches. It knows no position.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};

use super::error::{Error, Side};
use super::pace::Pace;
use super::protocol::{Item, PAGE_MAX, Replica};
use super::record::Pair;
use super::{Notice, PlantedBug, Replicator, discards};
use crate::problem::Code;
use crate::read::Consistency;
use crate::time;

/// Batches in flight, per transfer.
const BATCHES_MAX: usize = 4;

/// The kind and the id of an entity.
pub(super) type Key = (String, String);

/// Sends entities, and remembers those that have not arrived. So a shard without an owner does not hold back the others.
#[derive(Debug)]
pub(super) struct Transfer<'a> {
    replicator: &'a Replicator,
    pair: &'a Pair,
    /// The entities that the target has not acknowledged.
    open: BTreeSet<Key>,
    /// Open entities are repeated in turns, and the next turn begins at this one.
    turn: Key,
    /// True if a whole request has failed. Batches then go one by one, because several may be too much for a slow link.
    is_cut_off: bool,
    pace: Pace,
    /// True if even a single entity has failed, although both clusters answer small requests. It then gets more time.
    is_patient: bool,
}

/// What became of one batch.
#[derive(Debug, Default)]
struct Sent {
    done: Vec<String>,
    /// The last failure.
    error: Option<Error>,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(replicator: &'a Replicator, pair: &'a Pair) -> Self {
        let (open, turn, pace) = (BTreeSet::new(), Key::default(), Pace::new(1, replicator.batch));
        Self { replicator, pair, open, turn, is_cut_off: false, pace, is_patient: false }
    }

    /// True if the target has acknowledged every entity that was given to [`Self::send`].
    pub(super) fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// False while further entities would only pile up.
    pub(super) fn has_room(&self) -> bool {
        !self.is_cut_off && self.open.len() < 16 * PAGE_MAX
    }

    /// Sends these entities, and a page of those that have failed before. Returns one of the errors, if there were any.
    pub(super) async fn send(&mut self, fresh: Vec<Key>) -> Result<(), Error> {
        let mut waiting = self.open.range(self.turn.clone()..).chain(self.open.range(..self.turn.clone())).cloned();
        let repeated: BTreeSet<Key> = waiting.by_ref().take(PAGE_MAX).collect();
        self.turn = waiting.next().unwrap_or_default();
        let fresh: BTreeSet<Key> = fresh.into_iter().filter(|key| self.open.insert(key.clone())).collect();
        // Entities that fail again would use up the time of the others in their batch.
        let mut batches = into_batches(fresh, self.replicator.batch);
        batches.extend(into_batches(repeated, self.replicator.batch));
        let (replicator, pair, pace) = (self.replicator, self.pair, &self.pace);
        let is_smallest = pace.is_reduced() && pace.size() == 1;
        self.is_patient =
            is_smallest && if self.is_cut_off { replicator.survey().await.is_ok() } else { self.is_patient };
        let is_patient = self.is_patient;
        let sending = stream::iter(batches).map(|(kind, ids)| async move {
            let mut sent = Sent::default();
            let result = send_batch(replicator, pair, (pace, is_patient), &kind, &ids, &mut sent).await;
            (kind, sent, result)
        });
        let mut sending = sending.buffer_unordered(if self.is_cut_off || pace.is_reduced() { 1 } else { BATCHES_MAX });
        let mut error = None;
        while let Some((kind, sent, result)) = sending.next().await {
            for id in sent.done {
                self.open.remove(&(kind.clone(), id));
            }
            error = sent.error.or(error);
            self.is_cut_off = result.is_err();
            result?;
        }
        error.map_or(Ok(()), Err)
    }
}

/// Each batch has one kind, and up to `size` ids.
fn into_batches(keys: BTreeSet<Key>, size: usize) -> Vec<(String, Vec<String>)> {
    let mut batches: Vec<(String, Vec<String>)> = Vec::new();
    for (kind, id) in keys {
        match batches.last_mut() {
            Some((last, ids)) if *last == kind && ids.len() < size => ids.push(id),
            _ => batches.push((kind, vec![id])),
        }
    }
    batches
}

/// Fails if a whole request fails. What was done until then is in `sent`.
async fn send_batch(
    replicator: &Replicator,
    pair: &Pair,
    (pace, is_patient): (&Pace, bool),
    kind: &str,
    mut ids: &[String],
    sent: &mut Sent,
) -> Result<(), Error> {
    while !ids.is_empty() {
        let (part, began, done) = (&ids[..ids.len().min(pace.size())], time::now(), sent.done.len());
        let sending = send_part(replicator, pair, is_patient && pace.size() == 1, kind, part, sent);
        let count = sending.await.inspect_err(|_| pace.fail(part.len()))?;
        // An entity that fails has probably waited for its shard's owner.
        if sent.done.len() - done < count {
            pace.widen();
        } else {
            pace.succeed(count, time::now() - began);
        }
        ids = &ids[count..];
    }
    Ok(())
}

/// Reads as many of the entities as fit into a response, merges them, and returns their number.
async fn send_part(
    replicator: &Replicator,
    pair: &Pair,
    is_patient: bool,
    kind: &str,
    ids: &[String],
    sent: &mut Sent,
) -> Result<usize, Error> {
    let [source, target] = [&replicator.source, &replicator.target]
        .map(|cluster| if is_patient { cluster.patient() } else { cluster.clone() });
    // Only the owner is sure to have the change that the feed has reported.
    let consistency =
        if replicator.has(PlantedBug::ReadsStale) { Consistency::Stale } else { Consistency::Linearizable };
    let items = source.read(&pair.source.cluster, kind, ids, consistency).await?;
    let (count, mut replicas) = (items.len(), Vec::with_capacity(items.len()));
    for item in items {
        match item {
            Item { id, code: None, state: Some(state), .. } => replicas.push(Replica { id, state }),
            // The source has lost the entity since it named it, so there is nothing to send.
            item if item.has(&Code::NotFound) => sent.done.push(item.id),
            item => sent.error = Some(item.into_error(Side::Source, kind)),
        }
    }
    if replicator.is_audited {
        discards::report(replicator, pair, kind, &replicas).await?;
    }
    if !replicas.is_empty() {
        let items = target.merge(&pair.target.cluster, kind, &replicas).await?;
        settle(replicator, kind, items, sent);
    }
    Ok(count)
}

fn settle(replicator: &Replicator, kind: &str, items: Vec<Item>, sent: &mut Sent) {
    let (mut entities, mut changed) = (0, 0);
    for item in items {
        if item.has(&Code::TooLarge) {
            replicator.notify(Notice::Refused { kind: kind.to_owned(), id: item.id.clone(), detail: item.detail });
        } else if item.code.is_some() {
            sent.error = Some(item.into_error(Side::Target, kind));
            continue;
        } else {
            entities += 1;
            changed += u64::from(item.changed == Some(true));
        }
        if item.diverged {
            replicator.notify(Notice::Diverged { kind: kind.to_owned(), id: item.id.clone() });
        }
        sent.done.push(item.id);
    }
    replicator.notify(Notice::Merged { entities, changed });
}

impl Item {
    fn has(&self, code: &Code) -> bool {
        self.code.as_deref() == Some(code.as_str())
    }

    fn into_error(self, side: Side, kind: &str) -> Error {
        let Self { id, code, detail, .. } = self;
        Error::Entity { side, kind: kind.to_owned(), id, code: code.unwrap_or_default(), detail }
    }
}
