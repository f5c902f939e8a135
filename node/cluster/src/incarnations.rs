//! The latest incarnation of each shard that this node has seen, which fences messages between shards. Former members of a
//! recovered shard may return and elect one of themselves. That owner would deliver messages of the lost history, and confirm
//! messages that the recovered shard never gets. So deliveries and confirmations name their owner's term, and both ends refuse a
//! term of an outlived incarnation.
//!
//! A node learns of an incarnation from its own replicas, from gossip, and from deliveries and confirmations. It keeps that in a
//! small file, so that the fence holds after a restart even while the recovered shard is away.
//!
//! Former members may also bring back a half that the recovered shard has not split off. So a shard is also outlived by a later
//! incarnation of an ancestor that still holds its keys. That is judged from what is known at the moment, and never stored,
//! because a replica that replays a recovery has the new incarnation just before it has the recovery's split.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use berth_shared::ids::{NodeId, ShardId, Term};
use berth_shared::part::{Part, SHARDS_MAX};
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::peer::{self, Class};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;

use berth_node_shard::SYSTEM_SHARD;
use berth_node_shard::state::incarnation::{is_of_earlier_incarnation, recoveries_between};
use berth_node_shard::table::{Replica, ShardTable};
use berth_node_storage::disk::Disk;
use berth_node_transport::peers::Peers;
use berth_node_transport::wire::NodeRequest;

use crate::membership::Members;

/// A JSON object with a term of the latest incarnation for each shard that has been recovered or restored.
pub const FILE: &str = "incarnations.json";
/// The member with the xxh3 of the object without it. No shard has this number.
const CHECKSUM: u16 = u16::MAX - 1;
/// Time limit for another node's answer.
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);

/// The owners of shards that have been recovered or restored, as gossip reports them: the latest for each shard.
#[derive(Debug, Default)]
pub struct RecoveredOwners(BTreeMap<ShardId, (Term, NodeId, Part)>);

#[derive(Debug)]
pub struct Incarnations {
    shard_table: Arc<ShardTable>,
    /// Bounded by the number of shards.
    terms: Mutex<BTreeMap<u16, Term>>,
    owners: Mutex<RecoveredOwners>,
    /// Notified when there is something new to store.
    pub changed: Notify,
}

impl Incarnations {
    /// Reads what the data directory knows. Blocks. A damaged file costs only what gossip tells again.
    pub fn open(disk: &dyn Disk, shard_table: Arc<ShardTable>) -> Self {
        let read = || -> io::Result<_> {
            Ok(disk.read_small(FILE)?.map(|bytes| decode(&bytes)).transpose()?.unwrap_or_default())
        };
        let terms = read().inspect_err(|error| tracing::warn!(%error, "cannot read {FILE}; it is ignored"));
        Self {
            shard_table,
            terms: Mutex::new(terms.unwrap_or_default()),
            owners: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Writes what is known now. Blocks.
    pub fn store(&self, disk: &dyn Disk) -> io::Result<()> {
        let bytes = encode(self.terms.lock().clone())?;
        disk.write_small(FILE, &bytes)
    }

    /// Notes that `shard` has had this term. Returns a term of its latest incarnation.
    pub fn note(&self, shard: ShardId, term: Term) -> Term {
        let mut terms = self.terms.lock();
        let known = terms.get(&shard.0).copied().unwrap_or(0);
        if !is_of_earlier_incarnation(known, term) || shard.0 >= SHARDS_MAX {
            return known;
        }
        terms.insert(shard.0, term);
        self.changed.notify_one();
        term
    }

    /// The sum of the incarnations of all shards.
    pub fn recoveries(&self) -> u64 {
        self.terms.lock().values().map(|term| u64::from(recoveries_between(0, *term))).sum()
    }

    /// Notes the terms in which nodes say that they own shards.
    pub fn hear(&self, members: &Members) {
        for (shard, term) in members.iter().flat_map(|member| &member.facts.led) {
            self.note(*shard, *term);
        }
        *self.owners.lock() = RecoveredOwners::of(members, self.shard_table.founded());
    }

    /// A term of the latest incarnation among `shard`, its ancestors and its descendants.
    pub fn latest_in_family(&self, shard: ShardId) -> Term {
        if shard == SYSTEM_SHARD {
            return self.latest(shard);
        }
        let founded = self.shard_table.founded();
        let mut known: Vec<ShardId> = self.terms.lock().keys().copied().map(ShardId).collect();
        known.extend(self.shard_table.all().iter().map(|hosted| hosted.shard.id()));
        let family = known.into_iter().filter(|other| are_in_line(founded, *other, shard));
        family.map(|other| self.latest(other)).max().unwrap_or(0)
    }

    /// Like [`Self::latest_in_family`], as any connected node knows it. A recovery must begin a later incarnation, even from a
    /// replica that has missed a recovery or a split. Otherwise the shards that it replaces would not give way to it.
    pub async fn latest_anywhere_in_family(&self, peers: &Peers, shard: ShardId, seams: &Seams) -> Term {
        let request = NodeRequest::FamilyIncarnation { shard };
        ask_all(peers, request, seams).await.max(self.latest_in_family(shard))
    }

    /// False if this node or a connected one knows a later incarnation of `shard` than that of `term`.
    pub async fn is_latest_anywhere(&self, peers: &Peers, shard: ShardId, term: Term, seams: &Seams) -> bool {
        let latest = ask_all(peers, NodeRequest::Incarnation { shard }, seams).await;
        !is_of_earlier_incarnation(term, latest.max(self.latest(shard)))
    }

    /// A term of the latest incarnation of `shard` that this node knows.
    pub fn latest(&self, shard: ShardId) -> Term {
        self.note(shard, self.shard_table.get(shard).map_or(0, |hosted| hosted.group.status().term))
    }

    /// A sentence for `berth status`, if this node owns a shard in an outlived incarnation. That lasts only if the recovered
    /// copy is lost, and its former members have returned.
    pub fn notice(&self) -> Option<String> {
        let is_outlived = |hosted: &Arc<Replica>| {
            hosted.group.term().is_some_and(|term| is_of_earlier_incarnation(term, self.latest(hosted.shard.id())))
        };
        let outlived = self.shard_table.all().into_iter().filter(is_outlived);
        let shards: Vec<String> = outlived.map(|hosted| hosted.shard.id().to_string()).collect();
        (!shards.is_empty()).then(|| {
            format!(
                "it owns shard {} as it was before a recovery, so messages from and to it are refused. Start the node on which \
                 it was recovered. If that is lost for good, stop the shard's other nodes, run `berth recover --shard` on this \
                 one, and start them again",
                shards.join(", ")
            )
        })
    }

    /// Notes the term of an owner of `part`, and returns whether its incarnation is the latest.
    pub fn is_current(&self, part: Part, term: Term) -> bool {
        let shard = part.shard();
        self.note(shard, term);
        let is_outlived = is_of_earlier_incarnation(term, self.latest(shard)) || self.is_covered(part, term);
        if is_outlived {
            tracing::debug!(%shard, term, "an owner from before a recovery is refused");
        }
        !is_outlived || planted::is(Bug::DeliverFromOutlivedIncarnation)
    }

    /// True if an ancestor holds the keys of `part` in a later incarnation than that of `term`.
    fn is_covered(&self, part: Part, term: Term) -> bool {
        let covers = |hosted: Arc<Replica>| {
            let applied = hosted.shard.machine().head().applied.unwrap_or_default();
            is_of_earlier_incarnation(term, applied.term) && hosted.shard.part().covers(part)
        };
        ancestors(part).filter_map(|shard| self.shard_table.get(shard)).any(covers)
            || self.owners.lock().covering(part, term).is_some()
    }
}

impl RecoveredOwners {
    pub fn of(members: &Members, founded: u16) -> Self {
        let mut owners = BTreeMap::new();
        for member in members.iter() {
            let counts = &member.facts.splits.counts;
            for (shard, term) in member.facts.led.iter().filter(|(_, term)| is_of_earlier_incarnation(0, *term)) {
                let count = counts.binary_search_by_key(shard, |(shard, _)| *shard).map_or(founded, |at| counts[at].1);
                let Some(part) = Part::new(founded, count, *shard) else { continue };
                let owner = (*term, member.node, part);
                let latest = owners.entry(*shard).or_insert(owner);
                *latest = owner.max(*latest);
            }
        }
        Self(owners)
    }

    /// Finds an ancestor that holds the keys of `part` in a later incarnation than that of `term`, and its owner.
    pub fn covering(&self, part: Part, term: Term) -> Option<(ShardId, NodeId)> {
        ancestors(part).find_map(|shard| {
            let (later, node, held) = self.0.get(&shard)?;
            (is_of_earlier_incarnation(term, *later) && held.covers(part)).then_some((shard, *node))
        })
    }
}

/// True if one of the shards descends from the other, or they are the same. Siblings do not count, because recovering a
/// thousand of them would then use up a thousand blocks of terms.
pub fn are_in_line(founded: u16, one: ShardId, other: ShardId) -> bool {
    let firsts = Part::first_of(founded, one).zip(Part::first_of(founded, other));
    one == other || firsts.is_some_and(|(one, other)| one.overlaps(other))
}

fn encode(mut terms: BTreeMap<u16, Term>) -> io::Result<Vec<u8>> {
    terms.insert(CHECKSUM, xxhash_rust::xxh3::xxh3_64(&serde_json::to_vec(&terms)?));
    Ok(serde_json::to_vec(&terms)?)
}

/// A term that damage has raised would fence off its shard for ever.
fn decode(bytes: &[u8]) -> io::Result<BTreeMap<u16, Term>> {
    let mut terms: BTreeMap<u16, Term> = serde_json::from_slice(bytes)?;
    if terms.remove(&CHECKSUM).is_some() && encode(terms.clone())? != bytes {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "its checksum is wrong"));
    }
    terms.retain(|shard, _| *shard < SHARDS_MAX);
    Ok(terms)
}

/// The other shards from which `part` descends.
fn ancestors(part: Part) -> impl Iterator<Item = ShardId> {
    part.lineage().map(Part::shard).filter(move |shard| *shard != part.shard())
}

/// The highest term with which a connected node answers.
async fn ask_all(peers: &Peers, request: NodeRequest<'static>, seams: &Seams) -> Term {
    let ask = |node: NodeId| {
        let payload = peer::encode(&request).ok();
        async move {
            let answer =
                peers.call(node, Class::Control, payload?, seams.clock.now() + seams.time(ANSWER_MAX)).await.ok()?;
            peer::decode::<Term>(&answer).ok()
        }
    };
    join_all(peers.connected().into_iter().map(ask)).await.into_iter().flatten().max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_changes_a_term() {
        let terms = decode(br#"{"3":4294967296}"#).unwrap();
        let sound = encode(terms.clone()).unwrap();
        assert!(sound.starts_with(br#"{"3":4294967296,"65534":"#) && decode(&sound).unwrap() == terms);
        for bit in 0..sound.len() * 8 {
            let mut bytes = sound.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bytes).ok().is_none_or(|found| found == terms), "bit {bit}");
        }
    }
}
