//! The regions of a cluster's nodes, and the order in which regions are preferred for owners. Pure. The planner, moves, elections
//! and status views all derive both from the same facts here, so they agree. The facts come from gossip, and no safety property
//! depends on them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// What one node is configured with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    pub node: NodeId,
    pub region: Option<String>,
    pub zone: Option<String>,
    /// Its `cluster.preferred_regions`.
    pub preferred: Vec<String>,
}

/// Nodes that count as one region.
///
/// While `region` is rolled out, some nodes have none. If they all counted as one region, the first node with the setting would
/// get a replica of every shard. So they stay apart as their zones say.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Domain {
    /// The nodes with this region, and those without one whose zone is known to lie only there.
    Region(String),
    /// The nodes without a region in any other zone.
    Zone(String),
    /// A node with neither setting.
    Node(NodeId),
}

/// How much a group of voters depends on a single region. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposure {
    /// The group keeps its quorum without any one region.
    Safe,
    /// One region has exactly half of the voters, so the others are no quorum.
    Half,
    Majority,
}

/// The regions of all known nodes. The default has none, like a cluster in which no node has the setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Regions {
    /// Ascending. Empty if no node has a region.
    domains: Vec<Domain>,
    /// Each node's index in `domains`.
    places: BTreeMap<NodeId, usize>,
    preferred: Vec<String>,
    is_disputed: bool,
}

impl Regions {
    /// The order of `sites` does not matter.
    ///
    /// Nodes may disagree on the preferred regions, as during a rollout. The list that most nodes have counts, and nodes without
    /// one abstain. If each planner followed its own list, the system shard could be passed between two regions for ever.
    pub fn new(sites: &[Site]) -> Self {
        let mut votes: BTreeMap<&[String], usize> = BTreeMap::new();
        let mut zones: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
        for site in sites {
            if !site.preferred.is_empty() {
                *votes.entry(&site.preferred).or_default() += 1;
            }
            if let (Some(zone), Some(region)) = (&site.zone, &site.region) {
                zones.entry(zone).or_default().insert(region);
            }
        }
        let is_disputed = votes.len() > 1;
        let winner = votes.into_iter().min_by_key(|(_, votes)| Reverse(*votes));
        let preferred = winner.map_or_default(|(list, _)| list.to_vec());
        if sites.iter().all(|site| site.region.is_none()) {
            return Self { preferred, is_disputed, ..Self::default() };
        }
        let around = |zone: &str| zones.get(zone).filter(|regions| regions.len() == 1)?.first().copied();
        let mut nodes: BTreeMap<Domain, Vec<NodeId>> = BTreeMap::new();
        for site in sites {
            let domain = match (site.region.as_ref().or_else(|| around(site.zone.as_ref()?)), &site.zone) {
                (Some(region), _) => Domain::Region(region.clone()),
                (None, Some(zone)) => Domain::Zone(zone.clone()),
                (None, None) => Domain::Node(site.node),
            };
            nodes.entry(domain).or_default().push(site.node);
        }
        let places = nodes.values().enumerate().flat_map(|(place, nodes)| nodes.iter().map(move |node| (*node, place)));
        Self { places: places.collect(), domains: nodes.into_keys().collect(), preferred, is_disputed }
    }

    /// True if no node has a region.
    pub fn is_empty(&self) -> bool {
        self.domains.is_empty()
    }

    /// All regions, ascending.
    pub fn domains(&self) -> &[Domain] {
        &self.domains
    }

    /// The index of the node's region in [`Self::domains`].
    pub fn place_of(&self, node: NodeId) -> Option<usize> {
        self.places.get(&node).copied()
    }

    /// The preferred regions that are in force, the best first.
    pub fn preferred(&self) -> &[String] {
        &self.preferred
    }

    /// True if the nodes have different lists of preferred regions. Nodes that remember different silent ones may then disagree on
    /// the list in force.
    pub fn is_disputed(&self) -> bool {
        self.is_disputed
    }

    /// The position of the node's region among the preferred ones, from 0. All other nodes share the rank after the last.
    pub fn rank(&self, node: NodeId) -> usize {
        let Some(Domain::Region(region)) = self.place_of(node).map(|place| &self.domains[place]) else {
            return self.preferred.len();
        };
        self.preferred.iter().position(|preferred| preferred == region).unwrap_or(self.preferred.len())
    }

    /// The region with the most of these nodes, and their number. Unknown nodes are in no region.
    pub fn largest(&self, nodes: impl IntoIterator<Item = NodeId>) -> Option<(&Domain, usize)> {
        let largest = self.count(nodes).into_iter().min_by_key(|(_, count)| Reverse(*count));
        largest.map(|(place, count)| (&self.domains[place], count))
    }

    /// Judges a group with these voters. Without regions, every group is safe.
    pub fn exposure(&self, voters: impl ExactSizeIterator<Item = NodeId>) -> Exposure {
        let all = voters.len();
        match self.largest(voters) {
            Some((_, count)) if count * 2 > all => Exposure::Majority,
            Some((_, count)) if count * 2 == all => Exposure::Half,
            _ => Exposure::Safe,
        }
    }

    /// True if `replicas` replicas can be placed on these nodes so that they survive the loss of any one region. With fewer nodes,
    /// each holds one. Without regions, this is always true.
    pub fn can_be_safe(&self, nodes: &[NodeId], replicas: usize) -> bool {
        self.can_reach(nodes, replicas, Exposure::Safe)
    }

    /// Returns the silent nodes that a plan keeps, so that it stays safe. None is kept if the `staying` regions could not have a
    /// quorum beside them: shards then run only after a recovery, and need all the copies that they can get.
    pub fn needed_silent(&self, staying: &[NodeId], silent: &[NodeId], replicas: usize) -> Vec<NodeId> {
        let voters = replicas.min(staying.len() + silent.len());
        let has_quorum = self.capacity(staying, Exposure::Safe.most_of(voters)) > voters / 2;
        if has_quorum { self.needed(staying, silent, replicas, Exposure::Safe) } else { Vec::new() }
    }

    /// Returns the leaving nodes that a plan keeps, so that no region gets a majority. A drain is deliberate, so it may leave two
    /// regions with half of the voters each. Those still commit only together.
    pub fn needed_leaving(&self, staying: &[NodeId], leaving: &[NodeId], replicas: usize) -> Vec<NodeId> {
        self.needed(staying, leaving, replicas, Exposure::Half)
    }

    /// Keeps the `going` nodes of one region after the other, until `tolerated` can be reached. Keeps none if it never can.
    fn needed(&self, staying: &[NodeId], going: &[NodeId], replicas: usize, tolerated: Exposure) -> Vec<NodeId> {
        let mut by_region: BTreeMap<Option<usize>, Vec<NodeId>> = BTreeMap::new();
        going.iter().for_each(|node| by_region.entry(self.place_of(*node)).or_default().push(*node));
        let most = tolerated.most_of(replicas.min(staying.len() + going.len()));
        let counts = self.count(staying.iter().copied());
        by_region.retain(|place, _| place.and_then(|place| counts.get(&place)).copied().unwrap_or(0) < most);
        let mut nodes = staying.to_vec();
        while !self.can_reach(&nodes, replicas, tolerated) {
            let Some((_, more)) = by_region.pop_first() else { return Vec::new() };
            nodes.extend(more);
        }
        nodes.split_off(staying.len())
    }

    fn can_reach(&self, nodes: &[NodeId], replicas: usize, tolerated: Exposure) -> bool {
        let replicas = replicas.min(nodes.len());
        self.capacity(nodes, tolerated.most_of(replicas)) >= replicas
    }

    /// The number of a shard's replicas that these nodes can hold with at most `most` in each region.
    fn capacity(&self, nodes: &[NodeId], most: usize) -> usize {
        nodes.len() - self.count(nodes.iter().copied()).values().map(|count| count.saturating_sub(most)).sum::<usize>()
    }

    /// Counts these nodes by the index of their region.
    pub fn count(&self, nodes: impl IntoIterator<Item = NodeId>) -> BTreeMap<usize, usize> {
        let mut counts = BTreeMap::new();
        for place in nodes.into_iter().filter_map(|node| self.place_of(node)) {
            *counts.entry(place).or_default() += 1;
        }
        counts
    }
}

impl Exposure {
    /// The most voters that one region may have in a group of `voters`.
    pub fn most_of(self, voters: usize) -> usize {
        match self {
            Self::Safe => voters.saturating_sub(1) / 2,
            Self::Half => voters / 2,
            Self::Majority => voters,
        }
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Region(region) => f.write_str(region),
            Self::Zone(zone) => write!(f, "zone {zone}"),
            Self::Node(node) => write!(f, "node {node}"),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Nodes 1, 2 and so on, each written as `region/zone/preferred,preferred`. Any part may be empty or missing.
    pub(crate) fn sites(nodes: &[&str]) -> Vec<Site> {
        let site = |(node, text): (u64, &&str)| {
            let mut parts = text.split('/').map(|part| Some(part.to_owned()).filter(|part| !part.is_empty()));
            let (region, zone, preferred) = (parts.next().flatten(), parts.next().flatten(), parts.next().flatten());
            let preferred = preferred.iter().flat_map(|list| list.split(',')).map(str::to_owned).collect();
            Site { node: NodeId(node), region, zone, preferred }
        };
        (1..).zip(nodes).map(site).collect()
    }

    fn regions(nodes: &[&str]) -> Regions {
        Regions::new(&sites(nodes))
    }

    #[test]
    fn the_preference_of_most_nodes_counts() {
        let mixed = regions(&["eu//us,eu", "us//eu,us", "ap//us,eu", "ap", "ap", "ap"]);
        assert_eq!([1, 2, 3, 9].map(|node| mixed.rank(NodeId(node))), [1, 0, 2, 2]);
        for tie in [["eu//eu", "us//us"], ["us//us", "eu//eu"]] {
            assert_eq!(regions(&tie).preferred(), ["eu"]);
        }
    }

    #[test]
    fn a_node_without_a_region_counts_by_its_zone() {
        let mixed = regions(&["eu/a", "/a", "/b", "/b", "", "eu/c", "us/c", "/c"]);
        let domain = |node| mixed.domains()[mixed.place_of(NodeId(node)).unwrap()].to_string();
        assert_eq!([2, 3, 4, 5, 8].map(domain), ["eu", "zone b", "zone b", "node 0000000000000005", "zone c"]);
        assert!(regions(&["/a", "/b//eu"]).is_empty());
    }

    #[test]
    fn groups_and_clusters_are_judged_by_their_largest_region() {
        let regions = regions(&["eu", "eu", "eu", "us", "us", "ap"]);
        let exposure = |nodes: &[u64]| regions.exposure(nodes.iter().copied().map(NodeId));
        assert_eq!(exposure(&[1, 4, 6]), Exposure::Safe);
        assert_eq!(exposure(&[1, 2, 4, 6]), Exposure::Half);
        assert_eq!(exposure(&[1, 2, 6]), Exposure::Majority);
        let can = |nodes: &[u64], replicas| {
            regions.can_be_safe(&nodes.iter().copied().map(NodeId).collect::<Vec<_>>(), replicas)
        };
        assert!(can(&[1, 2, 3, 4, 6], 3) && can(&[1, 2, 4, 5, 6], 5) && can(&[1, 4, 6], 5));
        assert!(!can(&[1, 2, 3, 4, 6], 5) && !can(&[1, 2, 4, 5], 3) && !can(&[1, 4, 6], 1) && !can(&[1, 4], 3));
        assert!(Regions::default().can_be_safe(&[NodeId(1)], 1));
    }
}
