//! Deploys scripted kinds through the owner of shard 0, and asks all nodes how far a deployment has come. For the admin port, the
//! console, and programs that embed the gateway.

mod history;
mod scripts;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use berth_shared::backoff::Backoff;
use berth_shared::ids::ShardId;
use berth_shared::part::Part;
use berth_shared::protocol::message::{Request, Response};
use berth_shared::protocol::peer;
use berth_shared::protocol::shard_map::ShardMap;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use berth_shared::views::deployment_view::{
    self, Answer, Ask, BusyView, DeploymentId, DeploymentView, Mistake, Refusal, Report,
};
use berth_shared::views::release_view::{Change, Decision, MESSAGE_BYTES_MAX, Proposal, Submission, Uses};
use berth_shared::views::trial_view::Progress;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use crate::forward::Forward;
use crate::nodes::{Connections, Nodes};
pub(crate) use history::number;

/// Time limit for the nodes' reports.
const SURVEY_TIME: TimeLimit = TimeLimit::from_secs(2).plus_trips(3);
/// Time limit for shard 0 to accept a deployment, and again for it to reach all others.
const STEP_TIME: TimeLimit = TimeLimit::from_secs(10).plus_trips(10);
/// Time for new indexes and migrations to finish, so that queries of small kinds work as soon as a deployment is answered.
const SETTLE_TIME: TimeLimit = TimeLimit::from_millis(300).plus_trips(2);
const PAUSE_FIRST: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Deployments {
    forward: Arc<Forward<Connections>>,
    seams: Seams,
    /// The mistake in the last upload.
    refused: Mutex<Option<Mistake>>,
}

/// The reason why a request has deployed nothing.
pub(crate) enum Halt {
    Refused(Refusal),
    /// The proposal was sent to the owner of shard 0, and may still take effect. The text says why the last attempt has failed.
    Unconfirmed(String),
    /// The trial has entities left. The caller may repeat the request with this progress.
    Trying(Progress),
}

impl From<Refusal> for Halt {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The answers of all connected nodes.
struct Survey {
    /// Each with its peer address.
    reports: Vec<(String, Report)>,
    silent: Vec<String>,
    parts: Vec<Part>,
}

impl Deployments {
    pub(crate) fn new(forward: Arc<Forward<Connections>>, seams: Seams) -> Self {
        Self { forward, seams, refused: Mutex::default() }
    }

    pub(crate) async fn view(&self) -> DeploymentView {
        let (survey, busiest) = join(self.survey(false), self.busiest()).await;
        self.view_of(&survey).with_busiest(busiest)
    }

    pub(crate) fn set_refusal(&self, mistake: Option<Mistake>) {
        *self.refused.lock() = mistake;
    }

    /// Returns once all shards and nodes have the deployment, or with a view that names those that do not. `principal` is empty
    /// for a caller without a credential.
    pub(crate) async fn deploy(&self, proposal: Proposal, principal: &str) -> Result<DeploymentView, Refusal> {
        self.deploy_in_rounds(proposal, principal, None).await.map_err(|halt| match halt {
            Halt::Refused(refusal) => refusal,
            Halt::Unconfirmed(why) => Refusal::Unavailable(why),
            Halt::Trying(_) => unreachable!("without a progress, the gateway makes all rounds"),
        })
    }

    /// Like [`Self::deploy`]. A caller that passes a `progress`, which is the default at first, gets an answer after each round
    /// of the trial. For any other, the gateway makes all rounds.
    pub(crate) async fn deploy_in_rounds(
        &self,
        proposal: Proposal,
        principal: &str,
        progress: Option<Progress>,
    ) -> Result<DeploymentView, Halt> {
        if progress.is_some() || proposal.accepts_untried() {
            return self.deploy_after_round(proposal, principal, progress).await;
        }

        let mut progress = Progress::default();
        loop {
            match self.deploy_after_round(proposal.clone(), principal, Some(progress)).await {
                Err(Halt::Trying(next)) => progress = next,
                ended => return ended,
            }
        }
    }

    /// Makes one round of the trial, if one is needed. Without a `progress`, it is the only one.
    async fn deploy_after_round(
        &self,
        proposal: Proposal,
        principal: &str,
        progress: Option<Progress>,
    ) -> Result<DeploymentView, Halt> {
        let is_dry_run = proposal.dry_run;
        let mut is_in_doubt = false;
        let accepted = self.submit(proposal, principal, progress, &mut is_in_doubt).await;
        if is_dry_run {
            let (_, changes) = accepted?;
            return Ok(DeploymentView { changes, ..self.view_of(&self.survey(false).await) });
        }
        match &accepted {
            Ok(_) => self.set_refusal(None),
            Err(Halt::Refused(Refusal::Mistake(mistake))) => self.set_refusal(Some(mistake.clone())),
            Err(_) => {}
        }
        let (id, changes) = match accepted {
            Err(Halt::Refused(Refusal::Unavailable(why))) if is_in_doubt => return Err(Halt::Unconfirmed(why)),
            accepted => accepted?,
        };
        let view = self.spread(id).await;
        self.forward.note_deployment();
        Ok(DeploymentView { changes, ..view })
    }

    /// Repeats the proposal until it is decided. That is safe, because the same modules get the same number again. Sets
    /// `is_in_doubt` if an attempt has reached the owner, and has ended without a decision.
    async fn submit(
        &self,
        proposal: Proposal,
        principal: &str,
        progress: Option<Progress>,
        is_in_doubt: &mut bool,
    ) -> Result<(DeploymentId, Vec<Change>), Halt> {
        check_size(&proposal).map_err(|message| Refusal::Mistake(Mistake::new(message)))?;
        let principal = Some(principal.to_owned()).filter(|name| !name.is_empty());
        let mut submission =
            Submission { proposal, principal, after: DeploymentId::default(), stored: None, uses: BTreeMap::new() };
        let (mut until, mut backoff) =
            (self.seams.clock.now() + self.seams.time(STEP_TIME), Backoff::new(PAUSE_FIRST, PAUSE_MAX));
        loop {
            let survey = self.survey(true).await;
            survey.check_nodes()?;
            submission.after = survey.reports.iter().map(|(_, report)| report.id).max().unwrap_or_default();
            submission.stored = survey.stored();
            match self.attempt(&submission, is_in_doubt).await {
                Ok(Decision::Taken { id, changes }) => return Ok((id, changes)),
                Ok(Decision::NeedsUses(commands)) => {
                    submission.uses.extend(self.count(commands.clone(), Ask::Uses(commands), &survey).await);
                    until = self.seams.clock.now() + self.seams.time(STEP_TIME);
                }
                Ok(Decision::NeedsTrial { commands, trial }) => {
                    let uses = self.count(commands.clone(), Ask::Uses(commands), &survey);
                    let (results, uses) = match progress.clone().filter(|_| !survey.parts.is_empty()) {
                        // Messages come and go, so they are counted after the last round.
                        Some(progress) => (self.next_round(trial, progress, &submission, &survey).await?, uses.await),
                        None => join(self.count(trial.counts.clone(), Ask::Trial(trial), &survey), uses).await,
                    };
                    submission.uses.extend(uses.into_iter().chain(results));
                    until = self.seams.clock.now() + self.seams.time(STEP_TIME);
                }
                Err(Refusal::Unavailable(_)) if self.seams.clock.now() < until => self.nodes().report_stale_map(),
                Err(refusal) => return Err(refusal.into()),
            }
            self.seams.spawner.sleep(backoff.step()).await;
        }
    }

    async fn attempt(&self, submission: &Submission, is_in_doubt: &mut bool) -> Result<Decision, Refusal> {
        let unavailable = |why: &str| Refusal::Unavailable(why.to_owned());
        let table = self.nodes().table();
        let owner = table.owner(ShardId(0)).ok_or_else(|| unavailable("shard 0 has no owner"))?;
        if self.nodes().version(&owner.address).is_none() {
            return Err(unavailable("the owner of shard 0 is not connected"));
        }

        let ask = Ask::Submit(Box::new(submission.clone()));
        let decision = match self.ask(&owner.address, ask, STEP_TIME).await {
            Some(Answer::Decided(result)) => result,
            _ => Err(unavailable("the owner of shard 0 did not answer; the deployment may still take effect")),
        };
        *is_in_doubt |= matches!(decision, Err(Refusal::Unavailable(_)));
        decision
    }

    /// Asks all nodes for the counts with these names, and adds them up.
    async fn count(&self, names: Vec<String>, ask: Ask, survey: &Survey) -> BTreeMap<String, Uses> {
        if names.is_empty() {
            return BTreeMap::new();
        }
        let nodes = Nodes::connected(self.nodes());
        let answers = join_all(nodes.iter().map(|node| self.ask(node, ask.clone(), STEP_TIME))).await;
        let mut all: BTreeMap<_, _> = names.into_iter().map(|name| (name, Uses::default())).collect();
        let mut searched = Vec::new();
        for answer in answers {
            let Some(Answer::Uses(found)) = answer else { continue };
            searched.extend(found.parts);
            found.uses.into_iter().for_each(|(name, uses)| all.entry(name).or_default().add(uses));
        }
        let is_partial = !survey.is_covered_by(&searched);
        all.values_mut().for_each(|uses| uses.is_partial |= is_partial);
        all
    }

    async fn spread(&self, id: DeploymentId) -> DeploymentView {
        let (mut until, mut backoff) =
            (self.seams.clock.now() + self.seams.time(STEP_TIME), Backoff::new(PAUSE_FIRST, PAUSE_MAX));
        loop {
            let survey = self.survey(false).await;
            let (mut view, now) = (self.view_of(&survey), self.seams.clock.now());
            if survey.reports.iter().all(|(_, report)| report.id < id) {
                view.complete = false;
                view.waits_for.push(format!("a node that has deployment {}", id.number));
            }
            if view.complete {
                until = until.min(now + self.seams.time(SETTLE_TIME));
            }
            if (view.complete && view.is_settled()) || now >= until {
                return view;
            }
            self.seams.spawner.sleep(backoff.step()).await;
        }
    }

    fn view_of(&self, survey: &Survey) -> DeploymentView {
        let mut view = DeploymentView::of(&survey.reports, &survey.parts);
        view.waits_for.extend(survey.silent.iter().map(|node| format!("node {node}")));
        DeploymentView { complete: view.waits_for.is_empty(), refused: self.refused.lock().clone(), ..view }
    }

    async fn survey(&self, lists_stored: bool) -> Survey {
        let nodes = Nodes::connected(self.nodes());
        let answers =
            join_all(nodes.iter().map(|node| self.ask(node, Ask::Survey { lists_stored }, SURVEY_TIME))).await;
        let parts = self.nodes().table().map().map_or_default(ShardMap::parts);
        let mut survey = Survey { reports: Vec::new(), silent: Vec::new(), parts };
        for (node, answer) in nodes.into_iter().zip(answers) {
            match answer {
                Some(Answer::Report(report)) => survey.reports.push((node, *report)),
                _ => survey.silent.push(node),
            }
        }
        survey
    }

    async fn busiest(&self) -> Vec<BusyView> {
        let nodes = Nodes::connected(self.nodes());
        let answers = join_all(nodes.iter().map(|node| self.ask(node, Ask::Busiest, SURVEY_TIME))).await;
        let named = |answer| if let Some(Answer::Busiest(busiest)) = answer { busiest } else { Vec::new() };
        answers.into_iter().flat_map(named).collect()
    }

    async fn ask(&self, node: &str, ask: Ask, time: TimeLimit) -> Option<Answer> {
        let (payload, deadline) =
            (peer::encode(&Request::Deployment(ask)).ok()?, self.seams.clock.now() + self.seams.time(time));
        let frame = self.nodes().call(node, payload, deadline, std::future::pending()).await.ok()?;
        match peer::decode(&frame).ok()? {
            Response::Deployment(answer) => Some(answer),
            _ => None,
        }
    }

    fn nodes(&self) -> &Connections {
        self.forward.nodes()
    }
}

impl Survey {
    /// Refuses a deployment that a node could not run, because the commands of its shards would fail.
    fn check_nodes(&self) -> Result<(), Refusal> {
        match self.reports.iter().find(|(_, report)| !report.runs_scripts) {
            Some((node, _)) => Err(Refusal::Unavailable(format!(
                "node {node} runs no scripts; set scripts.enabled = true for all nodes (in the chart: scripts.enabled)"
            ))),
            None => Ok(()),
        }
    }

    /// The kinds that have entities; `None` unless all shards have answered.
    fn stored(&self) -> Option<BTreeSet<String>> {
        let listing = || self.reports.iter().filter_map(|(_, report)| Some((report, report.stored.as_ref()?)));
        let listed: Vec<Part> = listing().flat_map(|(report, _)| &report.owned).map(|(part, ..)| *part).collect();
        self.is_covered_by(&listed).then(|| listing().flat_map(|(_, kinds)| kinds.iter().cloned()).collect())
    }

    fn is_covered_by(&self, parts: &[Part]) -> bool {
        !self.parts.is_empty() && self.parts.iter().all(|part| deployment_view::covers(parts, *part))
    }
}

fn check_size(Proposal { modules, remove, message, accept, .. }: &Proposal) -> Result<(), String> {
    let texts = modules.iter().flat_map(|(name, source)| [name, source]).chain(remove).chain(accept);
    match (texts.map(String::len).sum::<usize>(), message.as_ref().map_or(0, String::len)) {
        (bytes, _) if bytes > deployment_view::BYTES_MAX => {
            Err(format!("the modules have {bytes} bytes, and the limit is 3 MiB before compression"))
        }
        (_, bytes) if bytes > MESSAGE_BYTES_MAX => {
            Err(format!("the message has {bytes} bytes, and the limit is {MESSAGE_BYTES_MAX}"))
        }
        _ => Ok(()),
    }
}
