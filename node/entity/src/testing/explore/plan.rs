//! The settings of a search, for kinds in any language. Each method checks its names against the kinds, so that a misspelt
//! one fails the test instead of weakening it.

use std::collections::{BTreeMap, BTreeSet};

use berth_types::key;
use serde_json::Value;

use crate::erased::State;
use crate::system::unique::UniqueValue;
use crate::testing::step::{Caller, KeyOrder, Step};
use crate::testing::watch::Invariant;
use crate::testing::world::network::Rules;
use crate::testing::world::parse_key;
use crate::{CallResult, Entity, EntityKey, Outcome, Registry};

/// The ids of each kind's entities, after the names of the users.
const IDS: [&str; 3] = ["a", "b", "c"];

#[derive(Debug)]
pub struct Plan {
    pub rules: Rules,
    /// Set if the search is about one entity of this kind, and plays all others.
    pub(super) alone: Option<String>,
    /// The invariants of that entity.
    pub(super) own_invariants: Vec<Invariant<State>>,
    pub(super) commands: Vec<Sent>,
    /// All commands of the explored kinds, also those that clients do not send, by kind and name.
    pub(super) declared: BTreeSet<(&'static str, String)>,
    ids: BTreeMap<String, Vec<String>>,
    /// The first one has the role `write`.
    pub(super) callers: Vec<Caller>,
    /// The steps before every sequence.
    pub(super) given: Vec<Step>,
    /// The messages that the played entities send.
    pub(super) messages: Vec<Step>,
    /// The outcomes of messages and the results of calls, with their answering commands.
    pub(super) outcomes: Vec<(String, Outcome)>,
    pub(super) results: Vec<(String, (CallResult, KeyOrder))>,
    pub deletes: bool,
    pub seed: u64,
    pub sequences: usize,
    pub steps: usize,
}

/// A command that clients send.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) schema: Value,
    pub(super) examples: Vec<(Value, KeyOrder)>,
    /// True if it need not be accepted.
    pub(super) is_exempt: bool,
}

impl Plan {
    /// A search over all kinds of a registry, or over one entity of the kind `alone`.
    pub fn new(registry: Registry, alone: Option<&str>) -> Result<Self, String> {
        registry.check_complete().map_err(|error| error.to_string())?;
        let (mut commands, mut declared) = (Vec::new(), BTreeSet::new());
        for kind in registry.iter().filter(|kind| !kind.is_replicated() && alone.is_none_or(|one| one == kind.name())) {
            let description: Value = serde_json::from_slice(kind.description()).unwrap_or_default();
            for (name, schema) in description["commands"].as_object().into_iter().flatten() {
                declared.insert((kind.name(), name.clone()));
                let (kind, name, schema) = (kind.name().to_owned(), name.clone(), schema.clone());
                commands.push(Sent { kind, name, schema, examples: Vec::new(), is_exempt: false });
            }
            if kind.name() != UniqueValue::KIND {
                declared.extend(kind.internal().into_iter().map(|name| (kind.name(), name.to_owned())));
            }
        }
        let plan = Self {
            rules: Rules { registry, invariants: Vec::new(), invariants_at_rest: Vec::new() },
            alone: alone.map(str::to_owned),
            own_invariants: Vec::new(),
            commands,
            declared,
            ids: BTreeMap::new(),
            callers: vec![Caller::trusted("")],
            given: Vec::new(),
            messages: Vec::new(),
            outcomes: Vec::new(),
            results: Vec::new(),
            deletes: true,
            seed: 0,
            sequences: if alone.is_some() { 256 } else { 512 },
            steps: if alone.is_some() { 50 } else { 150 },
        };
        alone.map_or(Ok(()), |kind| plan.check_kind(kind))?;
        Ok(plan)
    }

    pub fn example(&mut self, command: &str, body: &Value, order: &KeyOrder) -> Result<(), String> {
        for place in self.places(command)? {
            let Sent { kind, name, .. } = &self.commands[place];
            self.check_body(kind, name, body)
                .map_err(|cause| format!("the example of {command} is refused: {cause}"))?;
            self.commands[place].examples.push((body.clone(), order.clone()));
        }
        Ok(())
    }

    pub fn exempt(&mut self, command: &str) -> Result<(), String> {
        self.places(command)?.into_iter().for_each(|place| self.commands[place].is_exempt = true);
        Ok(())
    }

    pub fn without(&mut self, command: &str) -> Result<(), String> {
        self.places(command)?.into_iter().rev().for_each(|place| drop(self.commands.remove(place)));
        Ok(())
    }

    pub fn set_ids(&mut self, kind: &str, ids: Vec<String>) -> Result<(), String> {
        self.check_kind(kind)?;
        if ids.is_empty() {
            return Err(format!("the kind {kind} needs at least one id; to send it no commands, leave those out"));
        }
        for id in &ids {
            // A child may be named by its last segment, and then gets the usual parents.
            let kind = if id.contains('/') { kind } else { key::root_kind(kind) };
            parse_key(&format!("{kind}/{id}"))?;
        }
        self.ids.insert(kind.to_owned(), ids);
        Ok(())
    }

    pub fn add_user(&mut self, name: &str) -> Result<(), String> {
        key::check_id(name).map_err(|error| format!("the user's name {name:?} is no id: {error}"))?;
        self.callers.push(Caller::named(name));
        Ok(())
    }

    /// Gives the last user a claim.
    pub fn add_claim(&mut self, name: &str, value: Value) -> Result<(), String> {
        self.callers[1..].last_mut().ok_or("a claim needs a user; name that first")?.add_claim(name, value)
    }

    pub fn add_given(&mut self, entity: &str, command: &str, body: Value, order: KeyOrder) -> Result<(), String> {
        let (to, caller) = (parse_key(entity)?, Caller::trusted(""));
        self.given.push(Step::Command { to, caller, name: command.to_owned(), body, order, copies: Vec::new() });
        Ok(())
    }

    pub fn add_message(&mut self, from: &str, command: &str, body: Value) -> Result<(), String> {
        self.check_body(self.alone.as_deref().unwrap_or_default(), command, &body)
            .map_err(|cause| format!("the message {command} is refused: {cause}"))?;
        self.messages.push(Step::Receive { from: parse_key(from)?, name: command.to_owned(), body });
        Ok(())
    }

    pub fn add_outcome(&mut self, command: &str, outcome: Outcome) -> Result<(), String> {
        self.check_answer(command)?;
        self.outcomes.push((command.to_owned(), outcome));
        Ok(())
    }

    pub fn add_result(&mut self, command: &str, result: CallResult, order: KeyOrder) -> Result<(), String> {
        self.check_answer(command)?;
        self.results.push((command.to_owned(), (result, order)));
        Ok(())
    }

    /// The entities of a kind that get commands.
    pub(super) fn entities(&self, kind: &str) -> Vec<EntityKey> {
        let starts = self.rules.registry.get(kind).map_or(&[][..], |kind| kind.start()).iter().map(|start| start.id);
        let users = self.callers[1..].iter().map(|user| crate::name_of(&user.principal));
        let ids: Vec<&str> = match self.ids.get(kind) {
            Some(ids) => ids.iter().map(String::as_str).collect(),
            None if self.alone.is_some() => starts.chain(users).chain(["test"]).collect(),
            None => starts.chain(users).chain(IDS.into_iter().skip(self.callers.len() - 1)).collect(),
        };

        let mut all = self.given_parents(kind);
        let usual = self.children(kind, &ids).into_iter().chain(ids.iter().flat_map(|id| EntityKey::new(kind, id)));
        let usual: Vec<_> = usual.filter(|key| !all.contains(key)).collect();
        all.extend(usual);
        all
    }

    /// The entities of a kind that the given commands go to, if its descendants get commands, and the test has not set its ids.
    fn given_parents(&self, kind: &str) -> Vec<EntityKey> {
        let mut parents = Vec::new();
        if self.ids.contains_key(kind) || !self.commands.iter().any(|sent| key::is_ancestor_kind(kind, &sent.kind)) {
            return parents;
        }

        for step in &self.given {
            if let Step::Command { to, .. } = step
                && to.kind() == kind
                && !parents.contains(to)
            {
                parents.push(to.clone());
            }
        }
        parents
    }

    /// The children whose last segments are among `ids`. Most share a parent, because their races are what matters. The second
    /// parent and each further given one get one child.
    fn children(&self, kind: &str, ids: &[&str]) -> Vec<EntityKey> {
        let Some(parent_kind) = key::parent_kind(kind) else { return Vec::new() };
        let parents = self.entities(parent_kind).into_iter().take(self.given_parents(parent_kind).len().max(2));

        let mut children = Vec::new();
        for (place, parent) in parents.enumerate() {
            let names = ids.iter().filter(|id| !id.contains('/')).take(if place == 0 { usize::MAX } else { 1 });
            children.extend(names.flat_map(|name| EntityKey::new(kind, &format!("{}/{name}", parent.id()))));
        }
        children
    }

    /// True if commands may also go to entities of this kind that [`Self::entities`] does not list.
    pub(super) fn allows_new_ids(&self, kind: &str) -> bool {
        self.alone.is_none() && !self.ids.contains_key(kind)
    }

    /// The entity of a search about one.
    pub(super) fn entity(&self) -> Option<EntityKey> {
        self.entities(self.alone.as_ref()?).into_iter().next()
    }

    pub(super) fn check_kind(&self, kind: &str) -> Result<(), String> {
        let kinds = self.rules.registry.iter().filter(|kind| !kind.is_replicated() && kind.name() != UniqueValue::KIND);
        let names: Vec<&str> = kinds.map(|kind| kind.name()).collect();
        match names.contains(&kind) {
            true => Ok(()),
            false => Err(format!("there is no kind {kind} to explore; the kinds are: {}", names.join(", "))),
        }
    }

    /// The commands that `command`, `kind/command` or `kind/*` names.
    fn places(&self, pattern: &str) -> Result<Vec<usize>, String> {
        let is_named = |sent: &Sent| match pattern.split_once('/') {
            Some((kind, name)) => sent.kind == kind && (name == "*" || sent.name == name),
            None => sent.name == pattern,
        };
        let places: Vec<usize> = (0..self.commands.len()).filter(|place| is_named(&self.commands[*place])).collect();
        if places.is_empty() {
            let known: Vec<String> = self.commands.iter().map(|sent| self.name_of(&sent.kind, &sent.name)).collect();
            return Err(format!("clients send no command {pattern}; they send: {}", known.join(", ")));
        }
        Ok(places)
    }

    /// The name of a command in this plan's methods.
    pub(super) fn name_of(&self, kind: &str, command: &str) -> String {
        if self.alone.is_some() { command.to_owned() } else { format!("{kind}/{command}") }
    }

    pub(super) fn check_body(&self, kind: &str, command: &str, body: &Value) -> Result<(), String> {
        let kind = self.rules.registry.get(kind).ok_or_else(|| format!("there is no kind {kind:?}"))?;
        kind.decode(command, body.to_string().as_bytes()).map(drop).map_err(|error| error.to_string())
    }

    fn check_answer(&self, command: &str) -> Result<(), String> {
        let is_unknown = |kind: &std::sync::Arc<dyn crate::erased::Kind>| {
            matches!(kind.decode(command, b"{}"), Err(crate::erased::CommandError::Unknown(_)))
        };
        match self.rules.registry.iter().all(is_unknown) {
            true => Err(format!("no kind has the answering command {command}")),
            false => Ok(()),
        }
    }
}
