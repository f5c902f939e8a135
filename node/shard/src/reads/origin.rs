//! The origin under which a shard stamps the values of replicated kinds. Every history that may have lost writes gets a new one.
//! Otherwise its new stamps would cover the lost writes, and other regions would take those for removed.
//!
//! An origin is a hash of the cluster's id, which is new after a restore, and of the shard's incarnation and latest recovery. The
//! incarnation alone is not enough: if a recovered replica is lost before any other node has heard of it, the next recovery
//! begins the same incarnation again. So each recovery stores a random number, in this row of the agenda:
//!
//! | key | row |
//! | --- | --- |
//! | the lane of [breaks](super::breaks), and `r` | the number (8, big-endian) |
//!
//! Both halves of a split keep the row and the incarnation, and so the origin. Moves and failovers change neither.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use berth_node_storage::record::{AgendaChange, RowSort};
use berth_node_storage::store;
use berth_shared::ids::ClusterId;
use berth_shared::part::PartId;
use berth_shared::planted::{self, Bug};

use crate::Shard;
use crate::reads::reader::Reader;

/// The shard's origin. It is constant during an owner's term, once the term's first entry is applied.
pub async fn of_shard(shard: &Shard, cluster: ClusterId) -> Result<u64, store::Error> {
    let rows = shard.read_store(move |store, id| store.agenda(id, RowSort::Recovery.prefix(), &[], 1)).await?;
    let recovery = rows.first().map_or(&[][..], |(_, row)| row);
    let (incarnation, is_upper_half) = {
        let machine = shard.machine();
        (machine.head().incarnation, machine.head().created.is_some())
    };
    if planted::is(Bug::RecoveryKeepsOrigin) || (is_upper_half && planted::is(Bug::SplitResetsOrigin)) {
        return Ok(hash(cluster, 0, &[]));
    }
    Ok(hash(cluster, incarnation, recovery))
}

/// The row that a recovery stores, with a number that no other recovery has.
pub fn recovery_row(random: u64) -> AgendaChange {
    AgendaChange { key: RowSort::Recovery.prefix().into(), row: Some(random.to_be_bytes().to_vec().into()) }
}

/// Returns the origins of the parts that this node owns, and the other parts. Each part comes with the reader of its shard.
pub async fn of_owned(
    readers: Vec<(Reader, PartId)>,
    cluster: ClusterId,
) -> Result<(BTreeSet<u64>, Vec<PartId>), store::Error> {
    let (mut origins, mut not_owned) = (BTreeSet::new(), Vec::new());
    for (reader, part) in readers {
        let owned_in = || reader.owned_in().filter(|_| reader.shard.part().id() == part);
        let Some(term) = owned_in() else {
            not_owned.push(part);
            continue;
        };
        let known = reader.shard.reads.owned_origin.lock().filter(|(read_in, _)| *read_in == term);
        let origin = match known {
            Some((_, origin)) => origin,
            None => of_shard(&reader.shard, cluster).await?,
        };
        if owned_in() == Some(term) {
            *reader.shard.reads.owned_origin.lock() = Some((term, origin));
            origins.insert(origin);
        } else {
            not_owned.push(part);
        }
    }
    Ok((origins, not_owned))
}

fn hash(cluster: ClusterId, incarnation: u32, recovery: &[u8]) -> u64 {
    xxh3_64(&[&cluster.0.to_le_bytes()[..], &incarnation.to_le_bytes(), recovery].concat())
}
