//! Reports writes that follow a deletion, and that a merge discards because another region has deleted the entity more often.
//!
//! A tombstone does not say which writes its region had seen. So the target's writes count as seen once the position of the
//! opposite direction has passed them. If that direction comes too late for a write, its own replicator reports it.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::error::{Error, Side};
use super::protocol::Replica;
use super::record::Pair;
use super::{Notice, Replicator};
use crate::read::Consistency;

/// A position is stored this long after a write at most, so it says nothing about younger ones.
const POSITION_DELAY_MILLIS: u64 = 3000;

/// The part of a state that tells who has written since which deletion.
#[derive(Deserialize)]
struct Head {
    generation: Generation,
    /// The time of each origin's latest write, in microseconds.
    vector: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Generation {
    erasures: u32,
    deletions: u32,
}

/// Compares the replicas with the target's, before they are merged. Only entities that were ever deleted cost a request.
pub(super) async fn report(
    replicator: &Replicator,
    pair: &Pair,
    kind: &str,
    replicas: &[Replica],
) -> Result<(), Error> {
    let heads = replicas.iter().filter_map(|replica| Some((replica.id.clone(), Head::after_deletion(&replica.state)?)));
    let (ids, heads): (Vec<_>, Vec<_>) = heads.unzip();
    let notify = |id, side| replicator.notify(Notice::Discarded { kind: kind.to_owned(), id, side });
    let (mut done, mut replaced) = (0, Vec::new());
    while done < ids.len() {
        let items = replicator.target.read(&pair.target.cluster, kind, &ids[done..], Consistency::Linearizable).await?;
        let sent = &heads[done..];
        done += items.len();
        for (item, sent) in items.into_iter().zip(sent) {
            let Some(held) = item.state.as_deref().and_then(Head::after_deletion) else { continue };
            if held.generation > sent.generation && !sent.vector.is_empty() {
                notify(item.id, Side::Source);
            } else if held.generation < sent.generation {
                // An origin that has written after the newer deletion is not the target's.
                let own = held.vector.iter().filter(|(origin, _)| !sent.vector.contains_key(*origin));
                replaced.extend(own.map(|(_, micros)| micros / 1000).max().map(|millis| (item.id, millis)));
            }
        }
    }
    if replaced.is_empty() {
        return Ok(());
    }
    let opposite = pair.opposite();
    let record = replicator.source.load(&opposite.record_id(&replicator.kinds)).await?;
    let up_to =
        record.filter(|record| record.pair == opposite && !record.is_in_needed_pass()).map(|it| it.up_to_millis);
    let settled = replicator.wall_millis().saturating_sub(POSITION_DELAY_MILLIS);
    for (id, written) in replaced {
        if up_to.is_none_or(|up_to| (up_to..settled).contains(&written)) {
            notify(id, Side::Target);
        }
    }
    Ok(())
}

impl Head {
    fn after_deletion(state: &RawValue) -> Option<Self> {
        serde_json::from_str::<Self>(state.get()).ok().filter(|head| head.generation != Generation::default())
    }
}
