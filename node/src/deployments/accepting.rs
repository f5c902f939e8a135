//! Accepts a submission on the owner of shard 0: computes its manifest, gives it the next number, and commits it there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::ShardId;
use berth_shared::views::deployment_view::{DeploymentId, Mistake, Refusal};
use berth_shared::views::release_view::{Decision, Proposal, Submission, Trial};
use bytes::Bytes;

use super::questions::Question;
use super::{Deployments, answers, readers, review};
use crate::config::Config;
use crate::entity::script::{
    Cause, Change, Deployment, Failure, History, Host, Manifest, Modules, RUNTIME, Terms, is_guarded,
};
use crate::entity::{Registry, family};
use crate::maintenance::tombstones;
use crate::rehearse;
use crate::shard::kinds::Kinds;

const NOT_SURVEYED: &str = "a shard has no owner that answers, so it is not known which kinds have entities";
/// Time for which a first deployment waits for the cluster version, which a new cluster commits just after its start.
const FOUNDING_TIME: Duration = Duration::from_secs(2);

/// All that is needed to judge a submission, which blocks.
struct Case {
    submission: Submission,
    previous: Arc<Kinds>,
    own: Arc<Registry>,
    host: Arc<Host>,
    config: Box<Config>,
    committed: ClusterVersion,
    now_micros: u64,
}

impl Deployments {
    pub(super) async fn accept(self: &Arc<Self>, submission: Submission) -> Result<Decision, Refusal> {
        let _turn = self.turn.lock().await;
        let first = self.links.shard_table.get(ShardId(0)).filter(|hosted| hosted.group.term().is_some());
        let first = first.ok_or_else(|| unavailable("shard 0 has no owner that answers"))?;
        let host = self.program.host().cloned().ok_or_else(|| unavailable("the owner of shard 0 runs no scripts"))?;
        let previous = self.program.newest();
        if previous.id < submission.after || (previous.id.number > 0 && previous.deployment.is_none()) {
            return Err(unavailable("the owner of shard 0 lacks the present deployment"));
        }
        if previous.id.number == 0 {
            self.seams.spawner.timeout(FOUNDING_TIME, self.committed.exceeds(ClusterVersion::FLOOR)).await;
        }
        let case = Case {
            submission,
            previous: previous.clone(),
            own: self.program.own().registry.clone(),
            host,
            config: Box::new(self.config.clone()),
            committed: self.committed.get(),
            now_micros: self.seams.clock.wall_micros(),
        };
        let (decision, row) = self.seams.spawner.blocking(move || case.decide()).await?;
        let Some(row) = row else { return Ok(decision) };
        if !first.internal.deploy(row.clone(), previous.id).await {
            return Err(unavailable("shard 0 has not confirmed the deployment, which may still take effect"));
        }
        tracing::info!(number = previous.id.number + 1, bytes = row.len(), "deployment accepted");
        self.push(&row);
        Ok(decision)
    }
}

impl Case {
    /// Also returns the row to commit, if there is one.
    fn decide(&self) -> Result<(Decision, Option<Bytes>), Refusal> {
        let Self { submission: Submission { proposal, stored, .. }, previous, own, .. } = self;
        let earlier = previous.deployment.as_ref();
        let history = earlier.map(|earlier| History::of(earlier, &previous.stored));
        let restores = history.as_ref().and_then(|history| history.find(&proposal.modules));
        // A repeated request finds its own deployment.
        if restores != Some(previous.id.number) {
            check_condition(proposal, previous.id.number)?;
        }
        if restores.is_none() && !self.config.scripts.takes_unguarded {
            check_guards(proposal)?;
        }
        let terms = Terms {
            remove: proposal.remove.clone(),
            stored: stored.clone(),
            is_rollback: restores.is_some(),
            is_development: self.host.options().is_development,
            restores_earlier_rules: history.as_ref().is_some_and(|it| it.restores_earlier_rules(&proposal.modules)),
        };
        let (rust, before) = (own.without(|kind| own.is_example(kind)), earlier.map(|earlier| &earlier.manifest));
        let (mut manifest, mut changes) =
            Manifest::follow(&self.host, &proposal.modules, &rust, before, &terms).map_err(refusal)?;
        let names = Names { own, earlier: before, stored: stored.as_ref(), wanted: &self.config.scripts.examples };
        manifest.examples = names.examples()?;
        names.check(&manifest)?;
        check_cluster_version(&manifest, self.committed)?;
        if let Some(earlier @ Deployment { modules, manifest: before, .. }) = earlier {
            if *modules == proposal.modules
                && (before.runtime, &before.examples) == (manifest.runtime, &manifest.examples)
            {
                return Ok((Decision::Taken { id: previous.id, changes: Vec::new() }, None));
            }
            changes.extend(Change::of_files(modules, &proposal.modules));
            changes.extend(Change::of_guards(modules, &proposal.modules));
            changes.extend(self.lost_retries(modules, &manifest));
            changes.extend(self.remarks(before, &manifest, restores));
            manifest.note_unchanged(earlier);
        }
        let id = DeploymentId {
            time_micros: self.now_micros.max(previous.id.time_micros + 1),
            number: previous.id.number + 1,
        };
        let mut next =
            Deployment { number: id.number, time_micros: id.time_micros, modules: proposal.modules.clone(), manifest };
        let mut kinds = kinds_of(&next, &rust)?;
        let questions = Question::between(&previous.registry, &kinds, &terms);
        match self.effects_on_data(&next, (&kinds, &questions), &terms) {
            Ok(found) => changes.extend(found),
            Err(needed) => return Ok((needed, None)),
        }
        if self.keep_fields(&mut next.manifest, &questions, &terms) {
            kinds = kinds_of(&next, &rust)?;
        }
        if !terms.is_development {
            changes.extend(self.effects_on_callers(&rust, &kinds, &terms));
        }
        changes.extend(self.lifetime_warnings(&kinds));
        let changes = review::judged(changes, &terms, &proposal.accept, history.as_ref());
        let row = self.row(&next, earlier.zip(history))?;
        if proposal.dry_run {
            return Ok((Decision::Taken { id: previous.id, changes }, None));
        }
        let unaccepted: Vec<_> = changes.iter().filter(|it| it.accept.is_some()).map(ToString::to_string).collect();
        if !unaccepted.is_empty() {
            return Err(Refusal::Mistake(Mistake::new(unaccepted.join("\n"))));
        }
        Ok((Decision::Taken { id, changes }, Some(row)))
    }

    /// The changes that depend on what the shards have stored. The error asks for the counts that the submission lacks.
    fn effects_on_data(
        &self,
        next: &Deployment,
        (kinds, questions): (&Registry, &[(&str, Question)]),
        terms: &Terms,
    ) -> Result<Vec<Change>, Decision> {
        let (uses, earlier) = (&self.submission.uses, self.previous.deployment.as_ref());
        let tries_timers = self.has_wider_trial(terms);
        let of_commands = earlier
            .map_or(Ok(Vec::new()), |it| review::of_commands([&it.manifest, &next.manifest], uses, tries_timers));
        let mut counts: Vec<_> = questions.iter().flat_map(|(kind, question)| question.counts(kind)).collect();
        counts.retain(|name| !uses.contains_key(name));
        // Development refuses nothing, and a saved file should serve at once.
        if !counts.is_empty() && !terms.is_development {
            let trial = Trial { deployment: next.encode().into(), counts };
            return Err(Decision::NeedsTrial { commands: of_commands.err().unwrap_or_default(), trial });
        }
        let mut changes = of_commands.map_err(Decision::NeedsUses)?;
        if let Some(earlier) = earlier {
            changes.extend(readers::warnings([&earlier.manifest, &next.manifest], uses).map_err(Decision::NeedsUses)?);
        }
        changes.extend(answers::changes(questions, kinds, uses));
        if !terms.is_development {
            changes.extend(answers::warning_of_older_nodes(questions, self.committed));
        }
        Ok(changes)
    }

    fn has_wider_trial(&self, terms: &Terms) -> bool {
        !terms.is_development && self.committed >= ClusterVersion::WIDER_TRIALS
    }

    /// Notes the indexed fields that migrations keep, by the counts of the trial. Returns false if there is nothing to note.
    fn keep_fields(&self, next: &mut Manifest, questions: &[(&str, Question)], terms: &Terms) -> bool {
        let Some(earlier) = &self.previous.deployment else { return false };
        let mut has_noted = false;
        for (kind, _) in questions.iter().filter(|(_, question)| *question == Question::Migration) {
            let fields = match self.has_wider_trial(terms) {
                true => answers::kept_fields(kind, &self.submission.uses),
                false => Some(BTreeSet::new()),
            };
            if let (Some(fields), Some(before), Some(after)) =
                (fields, earlier.manifest.kinds.get(*kind), next.kinds.get_mut(*kind))
            {
                after.keep_fields(before, fields);
                has_noted = true;
            }
        }
        has_noted
    }

    /// The changes of what end users may do, and of the indexes that decisions query.
    fn effects_on_callers(&self, rust: &Registry, kinds: &Registry, terms: &Terms) -> Vec<Change> {
        let mut changes = rehearse::new_access(&self.previous.registry, kinds, terms);
        // Like `kinds`, these lack the indexes of the node's settings, which no deployment takes away.
        let deployed = self.previous.deployment.as_ref().and_then(|earlier| kinds_of(earlier, rust).ok());
        changes.extend(deployed.iter().flat_map(|deployed| rehearse::lost_access(deployed, kinds)));
        changes.extend(Change::of_named_indexes(&self.previous.registry, kinds, terms));
        changes
    }

    /// Warns of deleted and expired entities that keep their ids for longer than their authors may expect.
    fn lifetime_warnings(&self, kinds: &Registry) -> Vec<Change> {
        let mut warnings = Vec::new();
        for kind in kinds.iter().filter(|kind| kind.script().is_some()) {
            let name = kind.name();
            warnings.extend(tombstones::lengthening(&**kind, &self.config).map(|text| Change::warning(name, text)));

            let retires_expired = |registry: &Registry| {
                let script = registry.get(name).and_then(|kind| kind.script());
                script.is_some_and(|script| script.definition().has_expiry() && family::retires_ids(registry, script))
            };
            if retires_expired(kinds) && !retires_expired(&self.previous.registry) {
                let text = "after `expiresAt`, an id of this kind is retired until it is forgotten; give each entity a \
                            fresh id, or reset its state in `decide` instead";
                warnings.push(Change::warning(name, text));
            }
        }
        warnings
    }

    /// Code without guards is from before release 0.8.0, and repeats every call. Which calls of its successor have a key shows only when
    /// they are made, so each of their endpoints must have chosen, or somebody must accept the loss.
    fn lost_retries(&self, serving: &Modules, manifest: &Manifest) -> Vec<Change> {
        if is_guarded(serving) || !is_guarded(&self.submission.proposal.modules) {
            return Vec::new();
        }

        let has_chosen = |name: &str| self.config.endpoints.get(name).is_some_and(|it| it.key_header.is_some());
        let kept = |name: &str| manifest.kinds.get(name).is_some_and(|kind| !kind.is_removed);
        let mut changes = Vec::new();
        for kind in self.previous.registry.iter().filter(|kind| kind.script().is_some() && kept(kind.name())) {
            for endpoint in kind.endpoints().iter().filter(|name| !has_chosen(name)) {
                let text = format!(
                    "a POST or PATCH to {endpoint} without `key` would no longer be repeated once it may have arrived, and would \
                     end as `unknown`. If the service recognizes repetitions, give such calls a `key`, or set `key_header` in \
                     [endpoints.{endpoint}]"
                );
                changes.push(Change::to_accept(kind.name(), &format!("retries/{endpoint}"), text));
            }
        }
        changes
    }

    /// The changes that concern the whole deployment.
    fn remarks(&self, before: &Manifest, after: &Manifest, restores: Option<u64>) -> Vec<Change> {
        let remark = |text: String, is_warning| Change { kind: None, text, is_warning, accept: None };
        let restores = restores.filter(|number| *number != self.previous.id.number);
        let mut all = Vec::from_iter(restores.map(|it| {
            remark(format!("this is a rollback to the files of deployment {it}"), !self.host.options().is_development)
        }));
        if after.runtime < RUNTIME {
            let text =
                "these files keep the rules of release 0.3.0 until one of them changes; see Upgrades in the manual";
            all.push(remark(text.into(), false));
        } else if before.runtime < RUNTIME {
            all.push(remark(
                "the scripts now run under the rules of this release; see Upgrades in the manual".into(),
                false,
            ));
        }
        all
    }

    fn row(&self, next: &Deployment, before: Option<(&Deployment, History)>) -> Result<Bytes, Refusal> {
        next.check_size().map_err(|message| Refusal::Mistake(Mistake::new(message)))?;
        let origin = (self.submission.principal.clone(), self.submission.proposal.message.clone());
        let mut history = History::up_to(next, origin, before).map_err(|error| unavailable(&error.to_string()))?;
        history.spend(&self.submission.proposal.accept);
        Ok(next.encode_with(Some(&history)))
    }
}

fn kinds_of(deployment: &Deployment, rust: &Registry) -> Result<Registry, Refusal> {
    rust.with_deployment(deployment, None).map_err(|error| Refusal::Mistake(Mistake::new(error.to_string())))
}

/// Refuses declarations that the programs of the previous release would not understand.
fn check_cluster_version(manifest: &Manifest, committed: ClusterVersion) -> Result<(), Refusal> {
    for (kind, definition) in &manifest.kinds {
        let declarations = [
            ("a rule with `shows`", definition.calls_shows(), ClusterVersion::FIELDS_BY_READER),
            ("`orderedEndpoints`", !definition.ordered_endpoints.is_empty(), ClusterVersion::ORDERED_CALLS),
            ("`silence`", definition.silence.is_some(), ClusterVersion::OUTAGES),
            ("`rollups`", !definition.rollups.is_empty(), ClusterVersion::ROLLUPS),
        ];
        if let Some((what, _, needed)) =
            declarations.iter().find(|(_, is_used, needed)| *is_used && committed < *needed)
        {
            return Err(Refusal::Mistake(Mistake::new(format!(
                "the kind {kind} has {what}, which needs cluster version {needed}, and the cluster has version \
                 {committed}; finish the update of all nodes and gateways, without cluster.hold_version, and deploy again"
            ))));
        }
    }
    Ok(())
}

/// Only `berth` can add guards. The files of a kept deployment are not checked, so that a rollback always works.
fn check_guards(Proposal { modules, .. }: &Proposal) -> Result<(), Refusal> {
    if modules.is_empty() || is_guarded(modules) {
        return Ok(());
    }
    Err(Refusal::Mistake(Mistake::new(
        "these modules lack the guards that keep a command from leaving a value for other entities. Deploy their sources \
         with `berth deploy` of release 0.8.0 or later, or send the file that its `berth deploy --out` writes",
    )))
}

fn check_condition(proposal: &Proposal, serving: u64) -> Result<(), Refusal> {
    let name = |number| if number == 0 { "no deployment".to_owned() } else { format!("deployment {number}") };
    let other = proposal.if_deployment.filter(|wanted| *wanted != serving);
    let refuse =
        |wanted| Refusal::Outdated(format!("the cluster has {}, but {} was expected", name(serving), name(wanted)));
    other.map(refuse).map_or(Ok(()), Err)
}

/// Decides which names a deployment may use, and which example kinds stay beside it.
struct Names<'a> {
    own: &'a Registry,
    earlier: Option<&'a Manifest>,
    /// `None` if a shard has not answered.
    stored: Option<&'a BTreeSet<String>>,
    /// The setting `scripts.examples`.
    wanted: &'a [String],
}

impl Names<'_> {
    fn examples(&self) -> Result<BTreeSet<String>, Refusal> {
        let used = self.stored.or(self.earlier.map(|earlier| &earlier.examples));
        let kept = used.ok_or_else(|| unavailable(NOT_SURVEYED))?.iter().chain(self.wanted);
        Ok(kept.filter(|kind| self.own.is_example(kind) && !self.is_deployed(kind)).cloned().collect())
    }

    /// Refuses a new kind that would take over the entities of another one.
    fn check(&self, manifest: &Manifest) -> Result<(), Refusal> {
        for (name, kind) in manifest.kinds.iter().filter(|(name, _)| !self.is_deployed(name)) {
            let is_stored = self.stored.ok_or_else(|| unavailable(NOT_SURVEYED))?.contains(name);
            let why = match self.own.get(name) {
                Some(_) if is_stored => {
                    "the cluster has entities of the example kind with that name. Erase them for good, or rename yours"
                }
                None if is_stored => "the cluster has entities of a former Rust kind with that name. Rename yours",
                Some(_) if self.wanted.contains(name) => {
                    "scripts.examples keeps the example kind with that name. Remove it there, or rename yours"
                }
                // Gateways remember the names of replicated kinds.
                Some(example) if example.is_replicated() => {
                    "that is the name of a replicated example kind. Rename yours"
                }
                _ => continue,
            };
            return Err(refusal(
                Failure::invalid(format!("the kind {name} cannot be deployed: {why}")).at(kind.place.clone()),
            ));
        }
        Ok(())
    }

    fn is_deployed(&self, kind: &str) -> bool {
        self.earlier.is_some_and(|earlier| earlier.kinds.contains_key(kind))
    }
}

fn unavailable(why: &str) -> Refusal {
    Refusal::Unavailable(why.to_owned())
}

fn refusal(Failure { cause, message, place, .. }: Failure) -> Refusal {
    if matches!(cause, Cause::Busy | Cause::Disabled) {
        return Refusal::Unavailable(message);
    }
    let (line, column) = place.as_ref().map(|place| (place.line, place.column)).unzip();
    Refusal::Mistake(Mistake { message, file: place.map(|place| place.file), line, column })
}
