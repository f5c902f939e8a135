//! Tries the steps of a journey on the kinds' code, in the world of random tests. It needs no cluster, and makes no HTTP call.

use anyhow::Error;
use berth_node::entity::testing::parts::{Caller, Plan, Step, Stop, Subject};
use berth_node::entity::testing::start;
use berth_node::entity::{EntityKey, Registry};
use berth_shared::caller::Roles;
use serde_json::Value;

pub(super) struct Trial {
    plan: Plan,
    world: Subject,
    /// The steps that have led to `world`. Replaying them undoes a later one.
    steps: Vec<Step>,
}

pub(super) enum Verdict {
    Accepted,
    /// No rule lets an end user send it now.
    Forbidden,
    /// The step has left no trace. The text continues a sentence that begins with the command.
    Unfit(String),
}

impl Trial {
    pub(super) fn new(registry: Registry) -> anyhow::Result<Self> {
        let plan = Plan::new(registry, None).map_err(Error::msg)?;
        let steps = vec![Step::DeliverAll];
        Ok(Self { world: replay(&plan, &steps)?, plan, steps })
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
        let mut step =
            Step::Command { to: to.clone(), caller, name: name.to_owned(), body: body.clone(), copies: Vec::new() };
        let before = self.calling();
        let flaw = match self.world.take(&mut step).map(|done| done.rejections.into_iter().next()) {
            Ok(Some(code)) if code == "forbidden" && is_user => return Ok(Verdict::Forbidden),
            Ok(Some(code)) => return Ok(Verdict::Unfit(format!("was rejected with {code}"))),
            Err(Stop::Impossible(_)) => return Ok(Verdict::Unfit("needs another body".to_owned())),
            Err(Stop::Fault(_)) => Some("fails in the kind's code"),
            Ok(None) => self.settle(to, &before),
        };
        if let Some(flaw) = flaw {
            self.world = replay(&self.plan, &self.steps)?;
            return Ok(Verdict::Unfit(flaw.to_owned()));
        }
        self.steps.extend([step, Step::DeliverAll]);
        Ok(Verdict::Accepted)
    }

    /// The ids of the existing entities of a kind.
    pub(super) fn ids(&self, kind: &str) -> Vec<String> {
        let (world, prefix) = (self.world.describe(), format!("{kind}/"));
        let existing = world["entities"].as_object().into_iter().flatten().filter(|(_, it)| !it["state"].is_null());
        existing.filter_map(|(key, _)| key.strip_prefix(&prefix).map(str::to_owned)).collect()
    }

    /// Delivers the messages of an accepted command. Returns a reason to leave it out, if there is one.
    fn settle(&mut self, to: &EntityKey, calling_before: &[Value]) -> Option<&'static str> {
        let (calling, delivered) = (self.calling(), self.world.take(&mut Step::DeliverAll));
        if calling != calling_before || self.calling() != calling_before {
            Some("reaches a kind that makes HTTP calls")
        } else if delivered.is_err() {
            Some("sends a message that could not be delivered")
        } else {
            (!self.ids(to.kind()).iter().any(|id| id == to.id())).then_some("leaves no entity")
        }
    }

    /// The entities of kinds that make HTTP calls, and the messages that are on their way to such kinds.
    fn calling(&self) -> Vec<Value> {
        let calls = |key: &str| {
            let kind = key.split('/').next().and_then(|name| self.plan.rules.registry.get(name));
            kind.is_some_and(|kind| !kind.endpoints().is_empty())
        };
        let world = self.world.describe();
        let entities = world["entities"].as_object().into_iter().flatten().filter(|(key, _)| calls(key));
        let messages = world["messages"].as_array().into_iter().flatten();
        let messages = messages.filter(|message| message["to"].as_str().is_some_and(calls));
        entities.map(|(_, entity)| entity).chain(messages).cloned().collect()
    }
}

fn replay(plan: &Plan, steps: &[Step]) -> anyhow::Result<Subject> {
    let mut world = Subject::new(plan, start()).map_err(Error::msg)?;
    for step in steps {
        world.take(&mut step.clone()).map_err(|stop| anyhow::anyhow!("the kinds cannot be tried: {stop}"))?;
    }
    Ok(world)
}
