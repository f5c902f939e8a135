//! Chooses the steps of a journey, which has one entity of each kind and sends each command once. It goes over the commands again
//! and again, and appends each one that is accepted by then. Without the kinds' code, any body that fits counts as accepted,
//! unless some kind makes HTTP calls: nothing tells then which commands reach it.

use std::collections::BTreeSet;

use berth_node::entity::{EntityKey, Registry, catalog};
use berth_shared::key::parent_kind;
use berth_shared::schema::{Forms, REFERENCE};
use serde_json::{Value, json};

use super::bodies::{self, ID, Ids};
use super::trial::{Trial, Verdict};
use super::{Kind, unique};

#[derive(Default)]
pub(super) struct Journey {
    pub(super) steps: Vec<Step>,
    /// The other commands, each with the reason.
    pub(super) left_out: Vec<(Step, String)>,
    pub(super) ids: Ids,
    /// The child kinds whose entity another kind creates. The script looks these up, since their ids may depend on the caller.
    pub(super) found: BTreeSet<String>,
    pub(super) is_tried: bool,
    pub(super) cluster: Cluster,
}

/// Facts about all kinds, including those that are not in the journey.
#[derive(Clone, Copy, Default)]
pub(super) struct Cluster {
    pub(super) makes_calls: bool,
    pub(super) has_unique_fields: bool,
}

pub(super) struct Step {
    pub(super) kind: String,
    pub(super) command: String,
    pub(super) body: Value,
    /// True if the rules forbid it to the end user.
    pub(super) needs_key: bool,
    /// The conditions for which the journey waits afterwards.
    pub(super) until: Vec<String>,
}

/// A command that is not in the journey yet.
struct Pending<'a> {
    kind: &'a Kind,
    command: &'a str,
    schema: &'a Value,
    reason: String,
}

impl Journey {
    /// `kinds` are sorted, so parents come before their children.
    pub(super) fn plan(kinds: &[&Kind], cluster: Cluster, code: Option<Registry>) -> anyhow::Result<Self> {
        let mut trial = code.map(Trial::new).transpose()?;
        let mut journey = Self { is_tried: trial.is_some(), cluster, ..Self::default() };
        journey.assign_ids(kinds, None);
        let mut pending = Vec::new();
        for kind in kinds {
            let commands = kind.command_order.iter().filter_map(|name| kind.commands.get_key_value(name));
            pending.extend(commands.map(|(command, schema)| Pending { kind, command, schema, reason: String::new() }));
        }
        // The end user goes as far as it can first, because its rules tell which command creates an entity.
        for (allows_key, allows_endings) in [(false, false), (true, false), (true, true)] {
            let mut before = usize::MAX;
            while pending.len() < before {
                before = pending.len();
                let mut round = std::mem::take(&mut pending);
                if allows_endings {
                    round.sort_by_key(|next| std::cmp::Reverse(next.kind.name.matches('.').count()));
                }
                for mut next in round {
                    let is_early = !allows_key && !journey.is_tried && journey.lacks_named_entity(next.kind);
                    let is_due = !is_early && (allows_endings || !catalog::is_ending(next.command));
                    match is_due && journey.append(&mut next, trial.as_mut(), allows_key)? {
                        true => journey.assign_ids(kinds, trial.as_ref()),
                        false => pending.push(next),
                    }
                }
            }
        }
        pending.sort_by(|one, other| one.kind.name.cmp(&other.kind.name));
        for rest in pending {
            let body = bodies::candidates(rest.schema, &journey.ids).into_iter().next().unwrap_or(json!({}));
            journey.left_out.push((rest.step(body, false), rest.reason));
        }
        if cluster.has_unique_fields {
            journey.vary(kinds, trial.as_ref());
        }
        Ok(journey)
    }

    fn vary(&mut self, kinds: &[&Kind], trial: Option<&Trial>) {
        let claimed = trial.map(|trial| unique::sources(self.steps.iter().map(|step| &step.body), &trial.claimed));
        for step in self.steps.iter_mut().chain(self.left_out.iter_mut().map(|(step, _)| step)) {
            let kind = kinds.iter().find(|kind| kind.name == step.kind);
            if let Some(schema) = kind.and_then(|kind| kind.commands.get(&step.command)) {
                unique::vary(&mut step.body, schema, claimed.as_deref());
            }
        }
    }

    /// True if the journey has created its entity of this kind.
    pub(super) fn has(&self, kind: &str) -> bool {
        self.found.contains(kind) || self.steps.iter().any(|step| step.kind == kind)
    }

    /// True if the kind's first command names an entity that the journey has yet to create, as an issue names its project.
    fn lacks_named_entity(&self, kind: &Kind) -> bool {
        let first = kind.command_order.first().and_then(|name| kind.commands.get(name));
        let Some(body) = first.map(Forms::new) else { return false };
        body.fields().into_iter().any(|member| {
            let refers_to = |other: &str| body.member(member).iter().any(|form| form.json()[REFERENCE] == other);
            let mut missing = self.ids.keys().filter(|other| **other != kind.name && !self.has(other));
            missing.any(|other| bodies::names_kind(member, other) || refers_to(other))
        })
    }

    /// Appends the command with the first body that is accepted. Otherwise notes the reason, and returns false.
    fn append(&mut self, next: &mut Pending<'_>, trial: Option<&mut Trial>, allows_key: bool) -> anyhow::Result<bool> {
        if let Some(obstacle) = self.obstacle(next) {
            obstacle.clone_into(&mut next.reason);
            return Ok(false);
        }
        let to = EntityKey::new(&next.kind.name, &self.ids[&next.kind.name])?;
        // A world runs no replicated kinds.
        let mut trial = trial.filter(|_| !next.kind.replicated);
        let has_rules = trial.as_deref().is_some_and(Trial::has_rules);
        let (mut needs_key, mut first_reason) = (false, None);
        let mut candidates = bodies::candidates(next.schema, &self.ids).into_iter().peekable();
        while let Some(body) = candidates.peek() {
            let verdict = trial.as_mut().map(|trial| trial.attempt(&to, next.command, body, has_rules && !needs_key));
            match verdict.transpose()?.unwrap_or(Verdict::Accepted(Vec::new())) {
                Verdict::Accepted(until) => {
                    self.steps.push(Step { until, ..next.step(body.clone(), needs_key) });
                    return Ok(true);
                }
                Verdict::Forbidden if allows_key => needs_key = true,
                Verdict::Forbidden => break,
                Verdict::Unfit(reason) => {
                    first_reason.get_or_insert(reason);
                    candidates.next();
                }
            }
        }
        next.reason = first_reason.unwrap_or_else(|| "needs a body that fits its schema".to_owned());
        Ok(false)
    }

    fn obstacle(&self, Pending { kind, command, .. }: &Pending<'_>) -> Option<&'static str> {
        if kind.erasing.iter().any(|name| name == command) {
            Some("may erase")
        } else if kind.makes_calls == Some(true) {
            Some("may make HTTP calls")
        } else if self.cluster.makes_calls && (!self.is_tried || kind.replicated) {
            Some("is untried, and may reach a kind that makes HTTP calls")
        } else {
            parent_kind(&kind.name).filter(|parent| !self.has(parent)).map(|_| "needs its parent")
        }
    }

    /// Chooses the ids of the entities that the journey has not created yet.
    fn assign_ids(&mut self, kinds: &[&Kind], trial: Option<&Trial>) {
        for Kind { name, .. } in kinds {
            if self.has(name) {
                continue;
            }
            let Some(parent) = parent_kind(name).and_then(|parent| self.ids.get(parent)) else {
                self.ids.insert(name.clone(), ID.to_owned());
                continue;
            };
            let prefix = format!("{parent}/");
            let existing = trial.and_then(|trial| trial.ids(name).into_iter().find(|id| id.starts_with(&prefix)));
            self.found.extend(existing.as_ref().map(|_| name.clone()));
            self.ids.insert(name.clone(), existing.unwrap_or_else(|| prefix + &last_segment(name, kinds)));
        }
    }
}

impl Pending<'_> {
    fn step(&self, body: Value, needs_key: bool) -> Step {
        Step { kind: self.kind.name.clone(), command: self.command.to_owned(), body, needs_key, until: Vec::new() }
    }
}

/// The last segment of a child's id. If some command names the child by a member with a pattern, it matches that.
fn last_segment(child: &str, kinds: &[&Kind]) -> String {
    let commands = kinds.iter().flat_map(|kind| kind.commands.values());
    let members = commands.filter_map(|schema| schema["properties"].as_object()).flatten();
    let naming = members.filter(|(member, _)| bodies::names_kind(member, child));
    let mut samples = naming.filter_map(|(_, schema)| bodies::pattern_sample(schema));
    samples.find(|text| !text.is_empty() && !text.contains('/')).unwrap_or_else(|| "1".to_owned())
}
