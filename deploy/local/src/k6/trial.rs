//! Tries the steps of a journey on the kinds' code, in the world of random tests. It needs no cluster, and makes no HTTP call.

use anyhow::Error;
use berth_node::entity::testing::parts::{Caller, KeyOrder, Plan, Step, Stop, Subject};
use berth_node::entity::testing::start;
use berth_node::entity::{EntityKey, Registry};
use berth_shared::caller::Roles;
use berth_shared::key::parent_kind;
use serde_json::Value;

use super::{reach, unique};

pub(super) struct Trial {
    plan: Plan,
    world: Subject,
    /// The steps that have led to `world`. Replaying them undoes a later one.
    steps: Vec<Step>,
    /// The values that unique fields have had.
    pub(super) claimed: Vec<Value>,
    /// Allows a command to delete its own entity, if that is a child. A deleted root would be missed by the clean-up.
    pub(super) allows_deletions: bool,
}

pub(super) enum Verdict {
    /// With the conditions that hold once its claims of unique values are answered.
    Accepted(Vec<String>),
    /// No rule lets an end user send it now.
    Forbidden,
    /// The step has left no trace. The text continues a sentence that begins with the command.
    Unfit(String),
    /// The same for a step that the kinds accept, but that a load test must not take.
    Harmful(String),
}

impl Trial {
    pub(super) fn new(registry: Registry) -> anyhow::Result<Self> {
        let plan = Plan::new(registry, None).map_err(Error::msg)?;
        let steps = vec![Step::DeliverAll];
        Ok(Self { world: replay(&plan, &steps)?, plan, steps, claimed: Vec::new(), allows_deletions: false })
    }

    /// True if any kind has rules for end users.
    pub(super) fn has_rules(&self) -> bool {
        self.plan.rules.registry.iter().any(|kind| kind.access().is_some())
    }

    pub(super) fn attempt(
        &mut self,
        to: &EntityKey,
        name: &str,
        body: &Value,
        is_user: bool,
    ) -> anyhow::Result<Verdict> {
        let mut caller = Caller::trusted("jwt:user");
        if is_user {
            caller.roles = Roles::named(["use"]);
        }
        let mut step = Step::Command {
            to: to.clone(),
            caller,
            name: name.to_owned(),
            body: body.clone(),
            order: KeyOrder::default(),
            copies: Vec::new(),
        };
        let refusal = match self.world.take(&mut step).map(|done| done.rejections.into_iter().next()) {
            Ok(Some(code)) if code == "forbidden" && is_user => return Ok(Verdict::Forbidden),
            Ok(Some(code)) => return Ok(Verdict::Unfit(format!("was rejected with {code}"))),
            Err(Stop::Impossible(_)) => return Ok(Verdict::Unfit("needs another body".to_owned())),
            Err(Stop::Fault(_)) => Some(Verdict::Unfit("fails in the kind's code".to_owned())),
            Ok(None) => reach::harm(&mut self.world, &self.plan.rules.registry).map(Verdict::Harmful),
        };
        let verdict = match refusal {
            Some(refusal) => refusal,
            None => self.settle(to, &step)?,
        };
        match verdict {
            Verdict::Accepted(_) => self.steps.extend([step, Step::DeliverAll]),
            _ => self.world = replay(&self.plan, &self.steps)?,
        }
        Ok(verdict)
    }

    /// Takes back the last accepted command.
    pub(super) fn undo(&mut self) -> anyhow::Result<()> {
        self.steps.truncate(self.steps.len() - 2);
        self.world = replay(&self.plan, &self.steps)?;
        Ok(())
    }

    /// The ids of the existing entities of a kind.
    pub(super) fn ids(&self, kind: &str) -> Vec<String> {
        let (world, prefix) = (self.world.describe(), format!("{kind}/"));
        let existing = world["entities"].as_object().into_iter().flatten().filter(|(_, it)| !it["state"].is_null());
        existing.filter_map(|(key, _)| key.strip_prefix(&prefix).map(str::to_owned)).collect()
    }

    /// Takes a harmless step again, and delivers only the messages that are due at once.
    fn settle(&mut self, to: &EntityKey, step: &Step) -> anyhow::Result<Verdict> {
        self.world = replay(&self.plan, &[&self.steps[..], std::slice::from_ref(step)].concat())?;
        let before = self.world.describe();
        // The description has every entity with events, so one without a state there is deleted.
        let may_be_gone = self.allows_deletions
            && parent_kind(to.kind()).is_some()
            && before["entities"].get(to.to_string()).is_some();
        Ok(if self.world.take(&mut Step::DeliverAll).is_err() {
            Verdict::Unfit("sends a message that could not be delivered".to_owned())
        } else if !may_be_gone && !self.ids(to.kind()).iter().any(|id| id == to.id()) {
            Verdict::Unfit("leaves no entity".to_owned())
        } else {
            Verdict::Accepted(self.note_claims(to, &before["entities"][to.to_string()]["state"]))
        })
    }

    /// Notes the values of all unique fields. Returns a condition for each field of `to` from which a claim has moved one.
    fn note_claims(&mut self, to: &EntityKey, before: &Value) -> Vec<String> {
        let (world, mut conditions) = (self.world.describe(), Vec::new());
        for (key, entity) in world["entities"].as_object().into_iter().flatten() {
            let kind = key.split('/').next().and_then(|name| self.plan.rules.registry.get(name));
            let fields = kind.map_or_default(|kind| kind.unique());
            let after = &entity["state"];
            let values =
                fields.iter().filter_map(|field| after.pointer(&format!("/{}", field.path().replace('.', "/"))));
            for value in values.filter(|value| !value.is_null() && *value != "") {
                self.claimed.push(value.clone());
                let is_source = |(_, leaf): &(String, &Value)| *key == to.to_string() && *leaf == value;
                for (pointer, _) in unique::leaves(before).into_iter().filter(is_source) {
                    let field = pointer.trim_start_matches('/').replace('/', ".");
                    match after.pointer(&pointer).unwrap_or(&Value::Null) {
                        Value::Null => conditions.push(format!("{field}:eq:null")),
                        Value::String(text) if text.is_empty() => conditions.push(format!("{field}:eq:")),
                        _ => {}
                    }
                }
            }
        }
        conditions
    }
}

fn replay(plan: &Plan, steps: &[Step]) -> anyhow::Result<Subject> {
    let mut world = Subject::new(plan, start()).map_err(Error::msg)?;
    for step in steps {
        world.take(&mut step.clone()).map_err(|stop| anyhow::anyhow!("the kinds cannot be tried: {stop}"))?;
    }
    Ok(world)
}
