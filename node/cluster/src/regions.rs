//! This node's knowledge of the regions of all nodes, for moves, elections and reports. It follows gossip, but remembers a node
//! for as long as the plan names it or it votes in a shard here: gossip forgets a silent node after minutes, and one that leaves at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::ids::NodeId;
use berth_shared::regions::{Regions, Site};
use berth_shared::views::region_view::RegionReport;
use parking_lot::Mutex;

use crate::membership::{Member, Members};
use crate::plan::Plan;

/// Clones share the knowledge.
#[derive(Clone, Debug, Default)]
pub struct KnownRegions(Arc<Mutex<Sites>>);

#[derive(Debug, Default)]
struct Sites {
    /// Ascending by node. Empty if no node has a region.
    sites: Vec<Site>,
    /// Invariant: derived from `sites`.
    regions: Arc<Regions>,
}

impl KnownRegions {
    pub fn get(&self) -> Arc<Regions> {
        self.0.lock().regions.clone()
    }

    /// Takes in the newest gossip and plan. `votes` tells whether a node votes in a shard of this one. Returns whether anything has
    /// changed.
    pub fn update(&self, members: &Members, plan: Option<&Plan>, votes: impl Fn(NodeId) -> bool) -> bool {
        if self.0.lock().sites.is_empty() && members.iter().all(|member| member.facts.region.is_none()) {
            return false;
        }
        self.merge(members.iter().map(site), |node| plan.is_none_or(|plan| plan.names(node)), votes)
    }

    fn merge(
        &self,
        heard: impl Iterator<Item = Site>,
        is_planned: impl Fn(NodeId) -> bool,
        votes: impl Fn(NodeId) -> bool,
    ) -> bool {
        let known = self.0.lock().sites.clone();
        let remembered = known.iter().filter(|site| is_planned(site.node) || votes(site.node)).cloned();
        let sites: BTreeMap<NodeId, Site> = remembered.chain(heard).map(|site| (site.node, site)).collect();
        let mut sites: Vec<Site> = sites.into_values().collect();
        // The planner counts only the preferences of its members, so nodes that have left get no say here either.
        sites.iter_mut().filter(|site| !is_planned(site.node)).for_each(|site| site.preferred.clear());
        if sites.iter().all(|site| site.region.is_none()) {
            sites.clear();
        }
        let has_changed = sites != known;
        if has_changed {
            *self.0.lock() = Sites { regions: Arc::new(Regions::new(&sites)), sites };
        }
        has_changed
    }

    /// The report of `node`, whose newest plan is `plan`.
    pub fn report(&self, node: NodeId, plan: Option<&Plan>) -> RegionReport {
        let sites = self.0.lock().sites.clone();
        let members = plan.filter(|_| !sites.is_empty()).map_or_default(Plan::members);
        RegionReport {
            node,
            plan_epoch: plan.map_or(0, |plan| plan.epoch),
            replicas: plan.map_or(0, |plan| plan.replicas),
            planned: members.iter().map(|member| member.node).collect(),
            sites,
        }
    }
}

/// The settings that a member gossips.
pub(crate) fn site(member: &Member) -> Site {
    let facts = &member.facts;
    Site {
        node: member.node,
        region: facts.region.clone(),
        zone: facts.zone.clone(),
        preferred: facts.preferred_regions.clone(),
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::regions::Exposure;

    use super::*;

    #[test]
    fn a_node_that_has_left_keeps_its_region_while_it_votes() {
        let sites = [(1, "east"), (2, "west"), (3, "west")].map(|(node, region)| Site {
            node: NodeId(node),
            region: Some(region.to_owned()),
            zone: None,
            preferred: Vec::new(),
        });
        let known = KnownRegions::default();
        known.merge(sites.iter().cloned(), |_| true, |_| true);
        for (votes, exposure) in [(true, Exposure::Majority), (false, Exposure::Safe)] {
            known.merge(sites[..2].iter().cloned(), |node| node != NodeId(3), |_| votes);
            assert_eq!(known.get().exposure(sites.iter().map(|site| site.node)), exposure);
        }
    }
}
