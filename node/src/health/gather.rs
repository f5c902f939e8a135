//! Gives the collector of [statuses](berth_shared::protocol::status) this node's connections to the others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::{Class, Role};
use berth_shared::protocol::status::{self, Parts, Source, Status};
use berth_shared::seam::Seams;
use berth_shared::views::cluster_view::Gathered;
use berth_shared::views::report::Member;

use crate::report::Reporter;
use crate::transport::peers::Peers;

#[derive(Clone)]
pub(crate) struct Gatherer {
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) peers: Peers,
    pub(crate) seams: Seams,
}

/// The way to a member's status.
struct Way<'a> {
    gatherer: &'a Gatherer,
    member: Member,
    /// Set if the member is this node.
    own: Option<&'a Status>,
    /// The time limit for an answer.
    time: Duration,
}

impl Gatherer {
    /// Adds the status of all members to this node's `own`, which has its whole report. A node that does not answer within `time` is
    /// listed as silent.
    pub(crate) async fn gather(&self, own: &Status, time: Duration) -> Gathered {
        let ways = self.ways(own, time, |_| true);
        status::collect(&ways).await.gathered
    }

    /// Collects brief reports of the nodes selected by `is_asked`, and this node's whole one.
    pub(crate) async fn gather_from(&self, time: Duration, is_asked: impl Fn(NodeId) -> bool) -> Gathered {
        let own = Status { report: Some(self.reporter.report()), ..Status::default() };
        let ways = self.ways(&own, time, is_asked);
        status::collect_reports(&ways).await
    }

    /// Asks all other members for these parts. The status of one that does not answer within `time` is empty.
    pub(crate) async fn ask_others(&self, parts: Parts, time: Duration) -> Vec<Status> {
        let own = Status { report: Some(self.reporter.report()), ..Status::default() };
        let mut ways = self.ways(&own, time, |_| true);
        ways.retain(|way| way.own.is_none());

        let asked: Vec<_> = ways.iter().map(|way| way.status(parts)).collect();
        join_all(asked).await
    }

    /// The ways to this node and to the selected members, ascending by id.
    fn ways<'a>(&'a self, own: &'a Status, time: Duration, is_asked: impl Fn(NodeId) -> bool) -> Vec<Way<'a>> {
        let Some(report) = &own.report else { return Vec::new() };
        let others = report.members.iter().filter(|member| member.node != report.node && is_asked(member.node));
        let mut members: Vec<Member> = others.cloned().collect();
        members.push(Member { node: report.node, address: report.address.clone() });
        members.sort();

        let way =
            |member: Member| Way { gatherer: self, own: (member.node == report.node).then_some(own), member, time };
        members.into_iter().map(way).collect()
    }
}

impl Source for Way<'_> {
    fn address(&self) -> &str {
        &self.member.address
    }

    async fn status(&self, parts: Parts) -> Status {
        if let Some(own) = self.own {
            return own.clone();
        }

        let (Gatherer { peers, seams, .. }, node) = (self.gatherer, self.member.node);
        let deadline = seams.clock.now() + self.time;
        let call = |request| peers.call(node, Class::Control, request, deadline);
        status::ask(Role::Node, peers.version(node), parts, call).await.unwrap_or_default()
    }
}
