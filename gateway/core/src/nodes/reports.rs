//! Collects the reports of all nodes for the admin views, and passes on requests for more shards.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_shared::cluster_version::{ClusterVersion, VersionReport};
use berth_shared::progress::Progress;
use berth_shared::protocol::message::{Request, Response};
use berth_shared::protocol::peer;
use berth_shared::protocol::peer::client::NotSent;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use berth_shared::views::balance_view::BalanceView;
use berth_shared::views::cluster_view::Gathered;
use berth_shared::views::finding::{Code, Finding};
use berth_shared::views::machine_view::MachineReport;
use berth_shared::views::region_view::RegionReport;
use berth_shared::views::report::NodeReport;
use berth_shared::views::split_view::{Answer, Ask, Refusal, SplitRequest, SplitView};
use berth_shared::views::witnesses::{self, WITNESSES};
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::line::Line;
use super::{Connections, Nodes};

/// Time limit for the reports.
const GATHER_TIME: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);
/// Time limit for the answer to a request for more shards.
const SPLIT_TIME: TimeLimit = TimeLimit::from_secs(8).plus_trips(8);

impl Connections {
    /// Asks every known node at once. Nodes that do not answer in time, or belong to another cluster, have no report.
    pub(crate) async fn gather(&self) -> Gathered {
        self.gather_waiting(true).await
    }

    /// Like [`Self::gather`], but does not wait for a connection to a node, so that a dead one causes no delay.
    pub(crate) async fn gather_connected(&self) -> Gathered {
        self.gather_waiting(false).await
    }

    /// The addresses of all known nodes.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.snapshot.load().clients.values().map(|client| client.address().to_owned()).collect()
    }

    /// One address of each connected node, which may be connected both by its name and by an address from DNS. The
    /// owners without a connection follow.
    pub(crate) fn distinct_addresses(&self) -> Vec<String> {
        let mut lines = self.snapshot.load().lines();
        lines.retain(|line| line.version().is_some());
        // Names sort after numbers, so the same name is chosen every time.
        lines.sort_by(|one, other| other.address().cmp(one.address()));

        let mut absent: BTreeSet<String> = self.table().owners().map(|owner| owner.address.clone()).collect();
        let (mut seen, mut addresses) = (BTreeSet::new(), Vec::new());
        for line in &lines {
            absent.remove(line.address());
            if line.node().is_none_or(|node| seen.insert(node)) {
                addresses.push(line.address().to_owned());
            }
        }
        addresses.extend(absent);
        addresses
    }

    async fn gather_waiting(&self, awaits_connections: bool) -> Gathered {
        let lines = self.snapshot.load().lines();
        // Of more nodes than that, only some are asked about the others, once it is known which ones answer.
        let is_brief = lines.len() > WITNESSES;
        let asked = lines.iter().map(|line| async {
            let (report, findings, version) =
                (self.report_of(line, is_brief), self.findings_of(line), self.version_of(line));
            let splits = self.ask_splits(line, Ask::Report, self.seams.time(GATHER_TIME));
            let locations = async { if is_brief { (None, None) } else { self.locations_of(line).await } };
            let answers = async { tokio::join!(report, findings, version, splits, locations, self.progress_of(line)) };
            // A refused connection fails at once, with the reason as a finding.
            let answers = match awaits_connections || line.version().is_some() {
                true => answers.await,
                false => answers.now_or_never().unwrap_or_default(),
            };
            (line.address(), answers)
        });
        let findings = self.refusal.lock().iter().map(|text| Code::PeerRefused.finding(text)).collect();
        let mut gathered = Gathered { findings, ..Gathered::default() };
        for (address, (report, findings, version, splits, (regions, machines), progress)) in join_all(asked).await {
            let Some(report) = report else {
                gathered.findings.extend(findings.into_iter().map(|finding| finding.at(address)));
                gathered.silent.push(address.to_owned());
                continue;
            };
            // A node may be connected both by its name and by an address from DNS.
            if gathered.reports.iter().all(|known| known.node != report.node) {
                gathered.findings.extend(findings.into_iter().map(|finding| finding.at(&report.address)));
                gathered.versions.extend(version.map(|version| (report.address.clone(), version)));
                gathered.regions.extend(regions);
                gathered.machines.extend(machines);
                gathered.progress.extend(progress.into_iter().flatten().map(|progress| progress.at(&report.address)));
                if let Some(Answer::Report(splits)) = splits {
                    gathered.splits.push(splits);
                }
            }
            gathered.reports.push(report);
        }
        let names_all =
            if is_brief { self.ask_witnesses(&lines, &mut gathered).await } else { !gathered.reports.is_empty() };
        // DNS and the gateway's own lists still have a node for a while after it has left.
        if names_all {
            let current = self.seeds.lock().current();
            gathered.silent.retain(|address| current.seeds().iter().any(|seed| seed.configured == *address));
        }
        gathered.balance = self.balance_of(&lines, &gathered).await;
        gathered
    }

    /// Adds what a few nodes know of the others. Returns whether any of them has answered.
    async fn ask_witnesses(&self, lines: &[Line], gathered: &mut Gathered) -> bool {
        let line_of = |node| lines.iter().find(|line| line.node() == Some(node));
        let chosen = witnesses::choose(&gathered.reports).into_iter().filter_map(line_of);
        let asked = chosen.map(|line| async { tokio::join!(self.report_of(line, false), self.locations_of(line)) });
        let (wholes, (regions, machines)): (Vec<_>, (Vec<_>, Vec<_>)) = join_all(asked).await.into_iter().unzip();
        let has_answer = wholes.iter().any(Option::is_some);
        witnesses::complete(&mut gathered.reports, wholes.into_iter().flatten());
        gathered.regions.extend(regions.into_iter().flatten());
        gathered.machines.extend(machines.into_iter().flatten());
        has_answer
    }

    /// The number of shards with which the cluster was founded, once a node has reported it.
    pub(crate) fn shards(&self) -> Option<u16> {
        self.table().shards()
    }

    /// Passes a request for more shards to a node, which forwards it to the planner.
    pub(crate) async fn split(&self, request: SplitRequest) -> Result<SplitView, Refusal> {
        let lines = self.snapshot.load().lines();
        let connected: Vec<&Line> = lines.iter().filter(|line| line.version().is_some()).collect();
        if connected.is_empty() {
            return Err(Refusal::Unavailable("the gateway is connected to no node; try again".to_owned()));
        }
        let (able, older): (Vec<&Line>, Vec<&Line>) = connected.into_iter().partition(|line| knows_splits(line));
        // At random, so that a repeated request gets past a node that is cut off.
        let Some(place) = self.seams.random.next_u64().checked_rem(able.len() as u64) else {
            let older: Vec<String> = older.iter().map(|line| format!("node {}", line.address())).collect();
            return Err(Refusal::too_old(&older));
        };
        match self
            .ask_splits(able[place as usize], Ask::Split { request, is_forwarded: false }, self.seams.time(SPLIT_TIME))
            .await
        {
            Some(Answer::Split(result)) => result,
            _ => {
                Err(Refusal::Unavailable("the node has not answered. Repeat the request, which is harmless".to_owned()))
            }
        }
    }

    pub(super) async fn ask_splits(&self, line: &Line, ask: Ask, time: Duration) -> Option<Answer> {
        let request = peer::encode(&Request::Splits(ask)).ok().filter(|_| knows_splits(line))?;
        let answer = line.call(request, self.seams.clock.now() + time).await.ok()?;
        let Ok(Response::Splits(answer)) = peer::decode(&answer) else { return None };
        Some(answer)
    }

    /// Findings of the node about itself, or the reason why the connection to it was refused.
    async fn findings_of(&self, line: &Line) -> Vec<Finding> {
        let deadline = self.seams.clock.now() + self.seams.time(GATHER_TIME);
        let has_findings = || line.version() >= Some(ClusterVersion::FINDINGS);
        if !has_findings() {
            let findings = ask_findings(line, &Request::Notices, deadline).await;
            // The version is unknown until there is a connection.
            if !has_findings() {
                return findings;
            }
        }
        ask_findings(line, &Request::Findings, deadline).await
    }

    pub(super) async fn version_of(&self, line: &Line) -> Option<VersionReport> {
        if line.version()? == ClusterVersion::FIRST {
            return Some(VersionReport::of_first_release());
        }
        let request = peer::encode(&Request::Version).ok()?;
        let answer = line.call(request, self.seams.clock.now() + self.seams.time(GATHER_TIME)).await.ok()?;
        let Ok(Response::Version(report)) = peer::decode(&answer) else { return None };
        Some(report)
    }

    /// Asks the planner, which has just answered.
    async fn balance_of(&self, lines: &[Line], gathered: &Gathered) -> Option<BalanceView> {
        let planner = gathered.planner()?;
        let is_planner = |line: &&Line| line.node() == Some(planner) && line.version() >= Some(ClusterVersion::SHIFTS);
        let (request, deadline) =
            (peer::encode(&Request::Balance).ok()?, self.seams.clock.now() + self.seams.time(GATHER_TIME));
        let answer = lines.iter().find(is_planner)?.call(request, deadline).await.ok()?;
        let Ok(Response::Balance(view)) = peer::decode(&answer) else { return None };
        view.map(|view| *view)
    }

    /// What a node knows about where all nodes run.
    async fn locations_of(&self, line: &Line) -> (Option<RegionReport>, Option<MachineReport>) {
        tokio::join!(self.regions_of(line), self.machines_of(line))
    }

    async fn machines_of(&self, line: &Line) -> Option<MachineReport> {
        line.version().filter(|version| *version >= ClusterVersion::MACHINES)?;
        let request = peer::encode(&Request::Machines).ok()?;
        let answer = line.call(request, self.seams.clock.now() + self.seams.time(GATHER_TIME)).await.ok()?;
        let Ok(Response::Machines(report)) = peer::decode(&answer) else { return None };
        Some(report)
    }

    async fn progress_of(&self, line: &Line) -> Option<Vec<Progress>> {
        line.version().filter(|version| *version >= ClusterVersion::PROGRESS)?;
        let request = peer::encode(&Request::Progress).ok()?;
        let answer = line.call(request, self.seams.clock.now() + self.seams.time(GATHER_TIME)).await.ok()?;
        let Ok(Response::Progress(progress)) = peer::decode(&answer) else { return None };
        Some(progress)
    }

    async fn regions_of(&self, line: &Line) -> Option<RegionReport> {
        line.version().filter(|version| *version >= ClusterVersion::REGIONS)?;
        let request = peer::encode(&Request::Regions).ok()?;
        let answer = line.call(request, self.seams.clock.now() + self.seams.time(GATHER_TIME)).await.ok()?;
        let Ok(Response::Regions(report)) = peer::decode(&answer) else { return None };
        Some(report)
    }

    /// Older programs give their whole report in any case.
    async fn report_of(&self, line: &Line, is_brief: bool) -> Option<NodeReport> {
        let can_be_brief = line.version() >= Some(ClusterVersion::BRIEF_REPORTS);
        let request =
            peer::encode(&if is_brief && can_be_brief { Request::BriefReport } else { Request::Report }).ok()?;
        let deadline = self.seams.clock.now() + self.seams.time(GATHER_TIME);
        let answer = line.call(request, deadline).await.ok()?;
        let Ok(Response::Report(report)) = peer::decode(&answer) else { return None };
        let known = self.snapshot.load().cluster;
        known.is_none_or(|known| known == report.cluster).then_some(*report)
    }
}

async fn ask_findings(line: &Line, request: &Request<'_>, deadline: BootInstant) -> Vec<Finding> {
    let Ok(request) = peer::encode(request) else { return Vec::new() };
    match line.call(request, deadline).await {
        Ok(answer) => match peer::decode(&answer) {
            Ok(Response::Findings(findings)) => findings,
            Ok(Response::Notices(notices)) => notices.iter().map(|notice| Finding::of_notice(notice)).collect(),
            _ => Vec::new(),
        },
        Err(peer::CallError::NotSent(NotSent::Refused(refusal))) => {
            vec![Code::PeerRefused.finding(refusal.to_string())]
        }
        Err(_) => Vec::new(),
    }
}

fn knows_splits(line: &Line) -> bool {
    line.version() >= Some(ClusterVersion::SPLITS)
}
