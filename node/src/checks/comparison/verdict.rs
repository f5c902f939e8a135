//! Judges the answers of a shard's voters. Pure.

use std::collections::BTreeMap;

use berth_shared::ids::NodeId;

use super::Difference;
use crate::shard::maintenance::digests::{Derived, Digest, Events, Listing, Name, Range, Subject};

/// The result of comparing the beginning of a range.
#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) difference: Option<Difference>,
    /// The part that is still to be compared.
    pub(super) rest: Option<Range>,
}

/// Returns the whole history of each entity that any replica has listed, and the name after which the next page begins. The page
/// ends with the shortest listing.
pub(super) fn merge(listings: Vec<Listing>) -> (Vec<Range>, Option<Name>) {
    let more_after = listings.iter().filter_map(|listing| listing.more_after.clone()).min();
    let mut newest = BTreeMap::new();
    for (name, version) in listings.into_iter().flat_map(|listing| listing.entities) {
        if more_after.as_ref().is_none_or(|end| name <= *end) {
            let known = newest.entry(name).or_insert(version);
            *known = version.max(*known);
        }
    }
    (newest.into_iter().map(|(entity, until)| Range { entity, after: 0, until }).collect(), more_after)
}

/// Compares the digests that all voters have of `range`.
pub(super) fn judge(range: &Range, digests: &[(NodeId, &Digest)]) -> Verdict {
    let events: Vec<_> = digests.iter().map(|(node, digest)| (*node, digest.events)).collect();
    let removed = events.iter().filter_map(|(_, events)| match events {
        Events::Removed(version) => Some(range.until.min(*version)),
        _ => None,
    });
    let rest = |after| (after > range.after).then(|| Range { after, ..range.clone() });
    if let Some(after) = removed.max() {
        return Verdict { difference: None, rest: rest(after) };
    }
    // A broken history outvotes nobody.
    let agreed = majority(&events).filter(|events| *events != Events::Broken);
    let last = match agreed {
        Some(Events::Hash { last, .. }) if last > range.after => last,
        _ => range.until,
    };
    let difference = match dissenters(&events, agreed) {
        Some(nodes) => Some(Difference { range: range.clone(), subject: Subject::Events, nodes }),
        None => judge_derived(range, digests),
    };
    Verdict { difference, rest: rest(last).filter(|_| last < range.until) }
}

/// Compares each state or index among the voters that have the same definition of it.
fn judge_derived(range: &Range, digests: &[(NodeId, &Digest)]) -> Option<Difference> {
    let all = || digests.iter().flat_map(|(node, digest)| digest.derived.iter().map(|derived| (*node, *derived)));
    all().find_map(|(_, Derived { subject, definition, .. })| {
        let alike = all().filter(|(_, other)| (other.subject, other.definition) == (subject, definition));
        let hashes: Vec<_> = alike.map(|(node, derived)| (node, derived.hash)).collect();
        let nodes = dissenters(&hashes, majority(&hashes))?;
        Some(Difference { range: range.clone(), subject, nodes })
    })
}

fn majority<T: Copy + Eq>(votes: &[(NodeId, T)]) -> Option<T> {
    let values = || votes.iter().map(|(_, value)| *value);
    values().find(|value| 2 * values().filter(|other| other == value).count() > votes.len())
}

/// The nodes that do not have the agreed value; `None` if all have it.
fn dissenters<T: Copy + Eq>(votes: &[(NodeId, T)], agreed: Option<T>) -> Option<Vec<NodeId>> {
    let nodes: Vec<_> = votes.iter().filter(|(_, value)| Some(*value) != agreed).map(|(node, _)| *node).collect();
    (!nodes.is_empty()).then_some(nodes)
}

#[cfg(test)]
mod tests {
    use super::Events::{Broken, Removed};
    use super::*;

    fn hash(last: u64, hash: u64) -> Events {
        Events::Hash { last, hash }
    }

    /// Judges the versions 1 to 10. Returns the places of the blamed voters, and the version after which the rest begins.
    fn judged(events: &[Events]) -> (Vec<u64>, Option<u64>) {
        let digests: Vec<_> = events.iter().map(|events| Digest { events: *events, derived: Vec::new() }).collect();
        let digests: Vec<_> = (0..).map(NodeId).zip(&digests).collect();
        let Verdict { difference, rest } = judge(&Range { entity: Name::default(), after: 0, until: 10 }, &digests);
        (difference.iter().flat_map(|found| &found.nodes).map(|node| node.0).collect(), rest.map(|rest| rest.after))
    }

    #[test]
    fn a_single_suspect_needs_a_majority() {
        assert_eq!(judged(&[hash(10, 7); 3]), (vec![], None));
        assert_eq!(judged(&[hash(3, 8), hash(4, 7), hash(4, 7)]), (vec![0], Some(4)));
        assert_eq!(judged(&[hash(10, 7), hash(0, 0), hash(10, 7)]), (vec![1], None), "it lacks the entity");
        assert_eq!(judged(&[hash(0, 0), hash(10, 7), hash(0, 0)]), (vec![1], None), "it alone has the entity");
        assert_eq!(judged(&[hash(10, 7), hash(10, 7), Broken]), (vec![2], None));
        assert_eq!(judged(&[hash(10, 7), Broken, Broken]), (vec![0, 1, 2], None));
        assert_eq!(judged(&[hash(10, 7), hash(10, 8)]), (vec![0, 1], None));
    }

    #[test]
    fn histories_count_from_the_latest_beginning() {
        assert_eq!(judged(&[hash(10, 7), Removed(6), Removed(3)]), (vec![], Some(6)));
        assert_eq!(judged(&[hash(10, 7), Removed(12), Removed(12)]), (vec![], Some(10)));
    }
}
