//! Compares the replicas of a shard by their reports and finds contradictions: two leaders in one term, or different content at
//! the same index. Pure.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::Replicas;
use crate::ids::{LogIndex, NodeId, ShardId, Term};
use crate::views::finding::{Code, Finding};
use crate::views::report::ReplicaReport;
use crate::views::shown;

/// `/v1/cluster/hashes`
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct HashesView {
    /// All shards, in order; the system shard last.
    pub shards: Vec<ShardHashes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardHashes {
    pub shard: u16,
    /// False if there is a conflict. True if any two of the replicas that answered have the same hash at the lower of their
    /// applied indexes. Null if two of them cannot be compared, or fewer than two answered. Only replicas of the same
    /// incarnation can be compared.
    pub agree: Option<bool>,
    /// The conflict, for people: two leaders in one term, or replicas that differ at the same index or in their stored data.
    pub conflict: Option<String>,
    /// Highest index at which all replicas that answered report a hash, in the same incarnation.
    pub compared_index: Option<LogIndex>,
    pub replicas: Vec<ReplicaHash>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaHash {
    #[serde(with = "shown::id")]
    pub node: NodeId,
    pub applied_index: LogIndex,
    /// Number of times that the shard was recovered without a quorum. Replicas of different incarnations are not compared.
    pub incarnation: u32,
    /// 32 hexadecimal digits.
    pub content_hash: String,
}

pub(super) fn compare(shard: ShardId, replicas: &Replicas<'_>, findings: &[Finding]) -> ShardHashes {
    let hashes: Vec<BTreeMap<(u32, LogIndex), u128>> = replicas.values().map(|replica| hashes(replica)).collect();
    let in_all = |at: &&(u32, LogIndex)| hashes.iter().all(|hashes| hashes.contains_key(*at));
    let compared_index = hashes.first().and_then(|first| first.keys().rev().find(in_all)).map(|(_, index)| *index);
    // Content hashes cannot show this, because they cover the applied records.
    let differs = findings.iter().any(|finding| finding.is(Code::ReplicasDiffer) && finding.shards.contains(&shard.0));
    let stored = differs.then(|| format!("the replicas of shard {shard} have stored different data"));
    let conflict = conflict(shard, replicas).map(|conflict| conflict.to_string()).or(stored);
    let mut pairs = pairs(replicas).map(|(one, other)| is_compared(one.1, other.1)).peekable();
    let agree = match conflict {
        Some(_) => Some(false),
        None => (pairs.peek().is_some() && pairs.all(|is_compared| is_compared)).then_some(true),
    };
    let replica_hash = |(node, replica): (&NodeId, &&ReplicaReport)| ReplicaHash {
        node: *node,
        applied_index: replica.applied,
        incarnation: replica.incarnation,
        content_hash: format!("{:032x}", replica.content_hash),
    };
    ShardHashes {
        shard: shard.0,
        agree,
        conflict,
        compared_index: compared_index.filter(|_| hashes.len() > 1),
        replicas: replicas.iter().map(replica_hash).collect(),
    }
}

/// All hashes that a replica reports, by incarnation and index. In another incarnation, an index may be another entry.
fn hashes(replica: &ReplicaReport) -> BTreeMap<(u32, LogIndex), u128> {
    let at = |index: LogIndex| (replica.incarnation, index);
    let mut hashes: BTreeMap<_, _> = replica.marks.iter().map(|mark| (at(mark.index), mark.content_hash)).collect();
    hashes.insert(at(replica.applied), replica.content_hash);
    hashes
}

/// True if both replicas report a hash at the lower of their applied indexes.
fn is_compared(one: &ReplicaReport, other: &ReplicaReport) -> bool {
    let at = (one.incarnation, one.applied.min(other.applied));
    one.incarnation == other.incarnation && [one, other].iter().all(|replica| hashes(replica).contains_key(&at))
}

/// The first conflict of a shard, if there is one.
pub(super) fn conflict(shard: ShardId, replicas: &Replicas<'_>) -> Option<Conflict> {
    let mut leaders: BTreeMap<Term, NodeId> = BTreeMap::new();
    for (term, leader) in replicas.values().filter_map(|replica| Some((replica.term, replica.leader?))) {
        let first = *leaders.entry(term).or_insert(leader);
        if first != leader {
            return Some(Conflict {
                shard,
                nodes: [first.min(leader), first.max(leader)],
                what: What::TwoLeaders(term),
            });
        }
    }
    pairs(replicas).find_map(|((one, a), (other, b))| {
        let (a, b) = (hashes(a), hashes(b));
        // A hash covers everything before it, so the highest common index decides.
        let ((_, index), hash) = a.iter().rev().find(|(at, _)| b.contains_key(at))?;
        let differs = b.get(&(replicas[other].incarnation, *index)) != Some(hash);
        differs.then_some(Conflict { shard, nodes: [*one, *other], what: What::DifferentContent(*index) })
    })
}

type Pair<'a> = ((&'a NodeId, &'a ReplicaReport), (&'a NodeId, &'a ReplicaReport));

fn pairs<'a>(replicas: &'a Replicas<'a>) -> impl Iterator<Item = Pair<'a>> {
    let each = replicas.iter().map(|(node, replica)| (node, *replica));
    each.clone().enumerate().flat_map(move |(place, one)| each.clone().skip(place + 1).map(move |other| (one, other)))
}

/// Two replicas or leaders of a shard that contradict each other. A conflict does not heal by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    pub shard: ShardId,
    pub nodes: [NodeId; 2],
    what: What,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum What {
    TwoLeaders(Term),
    DifferentContent(LogIndex),
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shard, nodes: [one, other], what } = self;
        match what {
            What::TwoLeaders(term) => write!(f, "nodes {one} and {other} both lead shard {shard} in term {term}"),
            What::DifferentContent(index) => {
                write!(f, "the replicas of shard {shard} on nodes {one} and {other} differ at index {index}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{gathered, json_of, replica, report};
    use super::*;
    use crate::views::report::{HashMark, NodeReport};

    fn hashed(node: u64, marks: &[(LogIndex, u128)]) -> NodeReport {
        let ((applied, content_hash), marks) = marks.split_last().unwrap();
        let marks = marks.iter().map(|(index, content_hash)| HashMark { index: *index, content_hash: *content_hash });
        let replica =
            ReplicaReport { content_hash: *content_hash, marks: marks.collect(), ..replica(0, false, 1, *applied) };
        report(node, vec![replica])
    }

    fn compared(reports: Vec<NodeReport>) -> (Option<bool>, Option<LogIndex>) {
        let shard = gathered(reports).hashes(1).shards.remove(0);
        (shard.agree, shard.compared_index)
    }

    #[test]
    fn replicas_are_compared_at_the_highest_index_that_they_have_in_common() {
        let one = || hashed(1, &[(1024, 5), (2048, 6), (2050, 7)]);
        assert_eq!(compared(vec![one()]), (None, None), "nobody to compare with");
        assert_eq!(compared(vec![]), (None, None));
        assert_eq!(
            compared(vec![one(), hashed(2, &[(1024, 5), (1030, 9)])]),
            (None, Some(1024)),
            "nothing is known of what came after"
        );
        assert_eq!(
            compared(vec![one(), hashed(2, &[(2050, 7)])]),
            (Some(true), Some(2050)),
            "at the same applied index"
        );
        assert_eq!(compared(vec![one(), hashed(2, &[(2050, 8)])]), (Some(false), Some(2050)));
        assert_eq!(compared(vec![one(), hashed(2, &[(2048, 6), (2049, 1)])]), (None, Some(2048)));
        assert_eq!(compared(vec![one(), hashed(2, &[(2048, 6)])]), (Some(true), Some(2048)));
        assert_eq!(compared(vec![one(), hashed(2, &[(3, 1)])]), (None, None), "nothing in common");
        let two_differ = vec![one(), hashed(2, &[(7, 1)]), hashed(3, &[(2048, 66), (2060, 1)])];
        assert_eq!(compared(two_differ), (Some(false), None), "a difference is told whoever else cannot be compared");
        let one_is_far_behind = vec![one(), hashed(2, &[(7, 1)]), hashed(3, &[(2048, 6), (2060, 1)])];
        assert_eq!(compared(one_is_far_behind), (None, None));
        let mut recovered = hashed(2, &[(1024, 5), (2050, 8)]);
        recovered.replicas[0].incarnation = 1;
        assert_eq!(compared(vec![one(), recovered.clone()]), (None, None), "of another incarnation");
        let differs = vec![one(), recovered, hashed(3, &[(2050, 9)])];
        assert_eq!(compared(differs), (Some(false), None));
        let view = json_of(&gathered(vec![one()]).hashes(1));
        let replica = json!({"node": "0000000000000001", "appliedIndex": 2050, "incarnation": 0, "contentHash": format!("{:032x}", 7)});
        let shard = json!({"shard": 0, "agree": null, "conflict": null, "comparedIndex": null, "replicas": [replica]});
        assert_eq!(view, json!({"shards": [shard]}));
    }

    #[test]
    fn two_leaders_of_one_term_are_a_conflict_and_of_two_terms_are_not() {
        let led = |by: u64, term| ReplicaReport { leader: Some(NodeId(by)), ..replica(0, false, term, 7) };
        let conflicts = |reports| gathered(reports).conflicts().iter().map(ToString::to_string).collect::<Vec<_>>();
        let of_two_terms = vec![report(1, vec![led(1, 3)]), report(2, vec![led(2, 4)])];
        assert!(conflicts(of_two_terms).is_empty());
        let of_one = || vec![report(1, vec![led(1, 3)]), report(2, vec![led(2, 3)]), report(3, vec![led(2, 3)])];
        let both = "nodes 0000000000000001 and 0000000000000002 both lead shard 0 in term 3";
        assert_eq!(conflicts(of_one()), [both]);
        let shard = gathered(of_one()).hashes(1).shards.remove(0);
        assert_eq!((shard.agree, shard.conflict.as_deref()), (Some(false), Some(both)));
    }
}
