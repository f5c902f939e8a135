//! Collects the reports of all nodes for the admin port.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::NodeId;
use berth_shared::progress::Progress;
use berth_shared::protocol::peer::{self, Class};
use berth_shared::seam::Seams;
use berth_shared::views::cluster_view::Gathered;
use berth_shared::views::finding::Finding;
use berth_shared::views::machine_view::MachineReport;
use berth_shared::views::region_view::RegionReport;
use berth_shared::views::report::{Member, NodeReport};
use berth_shared::views::split_view::{Answer, Ask, SplitReport};
use berth_shared::views::witnesses;

use super::notices::Notices;
use crate::cluster::version::{self, NodeVersions};
use crate::report::Reporter;
use crate::transport::peers::Peers;
use crate::transport::wire::NodeRequest;

#[derive(Clone)]
pub(crate) struct Gatherer {
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) peers: Peers,
    pub(crate) seams: Seams,
}

impl Gatherer {
    /// Collects the reports of all nodes, and what they say of themselves. A node that does not answer within `time` is listed as
    /// silent. The caller adds this node's report on splits.
    pub(crate) async fn gather(&self, notices: &Notices, versions: &NodeVersions, time: Duration) -> Gathered {
        let NodeReport { node: own, members, .. } = self.reporter.report();
        let said = members.iter().map(|member| async move {
            let findings = match member.node == own {
                true => notices.all(),
                false => self.ask_findings(time, member.node).await.unwrap_or_default(),
            };
            findings.into_iter().map(|finding| finding.at(&member.address)).collect::<Vec<_>>()
        });
        let versions = members.iter().map(|member| async move {
            let report = match member.node == own {
                true => versions.report(),
                false => version::ask(&self.peers, member.node, self.seams.clock.now() + time).await?,
            };
            Some((member.address.clone(), report))
        });
        let splits = members.iter().filter(|member| member.node != own).map(|member| self.ask_splits(time, member));
        let progress = members.iter().map(|member| async move {
            let progress = match member.node == own {
                true => self.reporter.progress.all(),
                false => self.ask_progress(time, member.node).await.unwrap_or_default(),
            };
            progress.into_iter().map(|progress| progress.at(&member.address)).collect::<Vec<_>>()
        });
        let (mut gathered, said, versions, splits, progress) = tokio::join!(
            self.gather_from(time, |_| true),
            join_all(said),
            join_all(versions),
            join_all(splits),
            join_all(progress)
        );
        let chosen = witnesses::choose(&gathered.reports).into_iter().filter(|node| *node != own);
        let asked = chosen.map(|node| async move {
            tokio::join!(self.ask(time, node, false), self.ask_regions(time, node), self.ask_machines(time, node))
        });
        let (wholes, regions, machines): (Vec<_>, Vec<_>, Vec<_>) = join_all(asked).await.into_iter().collect();
        witnesses::complete(&mut gathered.reports, wholes.into_iter().flatten());
        let regions = regions.into_iter().flatten().chain([self.reporter.regions()]).collect();
        let machines = machines.into_iter().flatten().chain([self.reporter.machines()]).collect();
        let (versions, splits) = (versions.into_iter().flatten().collect(), splits.into_iter().flatten().collect());
        Gathered {
            findings: said.concat(),
            versions,
            splits,
            regions,
            machines,
            progress: progress.concat(),
            ..gathered
        }
    }

    /// Collects brief reports of the nodes selected by `is_asked`, and this node's whole one.
    pub(crate) async fn gather_from(&self, time: Duration, is_asked: impl Fn(NodeId) -> bool) -> Gathered {
        let own = self.reporter.report();
        let others = own.members.iter().filter(|member| member.node != own.node && is_asked(member.node));
        let asked = others
            .map(|member| async move { self.ask(time, member.node, true).await.ok_or_else(|| member.address.clone()) });
        let mut gathered = Gathered::default();
        for answer in join_all(asked).await {
            match answer {
                Ok(report) => gathered.reports.push(report),
                Err(address) => gathered.silent.push(address),
            }
        }
        gathered.reports.push(own);
        gathered
    }

    async fn ask_findings(&self, time: Duration, node: NodeId) -> Option<Vec<Finding>> {
        let deadline = self.seams.clock.now() + time;
        let has_findings = || self.peers.version(node).is_some_and(|version| version >= ClusterVersion::FINDINGS);
        if !has_findings() {
            let payload = peer::encode(&NodeRequest::Notices).ok()?;
            let answer = self.peers.call(node, Class::Control, payload, deadline).await.ok()?;
            // The version is unknown until there is a connection.
            if !has_findings() {
                return Some(peer::decode::<Vec<&str>>(&answer).ok()?.into_iter().map(Finding::of_notice).collect());
            }
        }
        let payload = peer::encode(&NodeRequest::Findings).ok()?;
        peer::decode(&self.peers.call(node, Class::Control, payload, deadline).await.ok()?).ok()
    }

    async fn ask_splits(&self, time: Duration, member: &Member) -> Option<SplitReport> {
        self.peers.version(member.node).filter(|version| *version >= ClusterVersion::SPLITS)?;
        let payload = peer::encode(&NodeRequest::Splits(Ask::Report)).ok()?;
        let answer = self.peers.call(member.node, Class::Control, payload, self.seams.clock.now() + time).await.ok()?;
        let Ok(Answer::Report(report)) = peer::decode(&answer) else { return None };
        Some(report)
    }

    async fn ask_regions(&self, time: Duration, node: NodeId) -> Option<RegionReport> {
        self.peers.version(node).filter(|version| *version >= ClusterVersion::REGIONS)?;
        let payload = peer::encode(&NodeRequest::Regions).ok()?;
        let answer = self.peers.call(node, Class::Control, payload, self.seams.clock.now() + time).await.ok()?;
        peer::decode(&answer).ok()
    }

    async fn ask_machines(&self, time: Duration, node: NodeId) -> Option<MachineReport> {
        self.peers.version(node).filter(|version| *version >= ClusterVersion::MACHINES)?;
        let payload = peer::encode(&NodeRequest::Machines).ok()?;
        let answer = self.peers.call(node, Class::Control, payload, self.seams.clock.now() + time).await.ok()?;
        peer::decode(&answer).ok()
    }

    async fn ask_progress(&self, time: Duration, node: NodeId) -> Option<Vec<Progress>> {
        self.peers.version(node).filter(|version| *version >= ClusterVersion::PROGRESS)?;
        let payload = peer::encode(&NodeRequest::Progress).ok()?;
        let answer = self.peers.call(node, Class::Control, payload, self.seams.clock.now() + time).await.ok()?;
        peer::decode(&answer).ok()
    }

    /// Older programs give their whole report in any case.
    async fn ask(&self, time: Duration, node: NodeId, is_brief: bool) -> Option<NodeReport> {
        let can_be_brief = self.peers.version(node).is_some_and(|version| version >= ClusterVersion::BRIEF_REPORTS);
        let request = if is_brief && can_be_brief { NodeRequest::BriefReport } else { NodeRequest::Report };
        let payload = peer::encode(&request).ok()?;
        let deadline = self.seams.clock.now() + time;
        let answer = self.peers.call(node, Class::Control, payload, deadline).await.ok()?;
        peer::decode(&answer).inspect_err(|error| tracing::warn!(%error, "cannot decode a node's report")).ok()
    }
}
