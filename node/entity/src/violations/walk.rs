//! Decides whether parts of a value fit subschemas, and remembers the results. Pure.
//!
//! Alternatives and references lead to the same pair of subschema and value in many ways. A result is stored once it has cost a
//! few steps that no stored result covers. Asking again therefore takes only those few steps, the whole work is bounded by the
//! number of pairs, and the many cheap results take no memory.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use smallvec::SmallVec;

use super::graph::{Assertions, Contains, Graph, Id, Node, Union};
use super::library::Library;

/// Limit on nested subschemas, which protects the stack. It allows five for each level of the deepest state.
pub(super) const DEPTH_MAX: usize = 512;
/// A result that took fewer steps is computed again.
const STORED_STEPS_MIN: usize = 16;
const TEXT_BYTES_PER_STEP: usize = 32;

/// The walk has no answer: the subschemas are nested too deeply, as in a cycle of references that never enters the value, or a
/// keyword is of another draft.
#[derive(Debug)]
pub(super) struct GaveUp;

/// The way from a value to the one that a subschema applies to.
#[derive(Clone, Copy)]
pub(super) enum Step<'v> {
    InPlace,
    Member(&'v str),
    /// A member that no keyword names.
    OtherMember(&'v str),
    Item(usize),
}

/// Receives a subschema and a value that must fit it. Returns whether to go on.
pub(super) type Visit<'f, 'a> = dyn FnMut(&mut Walk<'a>, Step<'a>, Id, &'a Value) -> Result<bool, GaveUp> + 'f;

pub(super) struct Walk<'a> {
    pub(super) graph: &'a Graph,
    pub(super) library: &'a Library,
    /// Values are known by their addresses, which stay unique because all are borrowed for `'a`.
    results: BTreeMap<(Id, *const Value), bool>,
    depth: usize,
    /// The work so far: one step for each question, and for each member, item and piece of text that an answer may read.
    pub(super) steps: usize,
    /// The part of `steps` that stored results cover.
    steps_stored: usize,
}

impl<'a> Walk<'a> {
    pub(super) fn new(graph: &'a Graph, library: &'a Library) -> Self {
        Self { graph, library, results: BTreeMap::new(), depth: 0, steps: 0, steps_stored: 0 }
    }

    pub(super) fn fits(&mut self, id: Id, value: &'a Value) -> Result<bool, GaveUp> {
        self.steps += 1;
        let key = (id, std::ptr::from_ref(value));
        if let Some(fits) = self.results.get(&key) {
            return Ok(*fits);
        }
        let before = self.steps - self.steps_stored;
        self.enter()?;
        let fits = self.decide(self.graph.node(id), value);
        self.leave();
        let (fits, cost) = (fits?, self.steps - self.steps_stored - before);
        if cost >= STORED_STEPS_MIN {
            self.results.insert(key, fits);
            self.steps_stored += cost;
        }
        Ok(fits)
    }

    /// Each success must be followed by [`Self::leave`].
    pub(super) fn enter(&mut self) -> Result<(), GaveUp> {
        if self.depth >= DEPTH_MAX {
            return Err(GaveUp);
        }
        self.depth += 1;
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.depth -= 1;
    }

    /// Visits all that must fit for `value` to fit `node`. Returns false if `visit` has ended that early.
    pub(super) fn each_demand(
        &mut self,
        node: &Node,
        value: &'a Value,
        visit: &mut Visit<'_, 'a>,
    ) -> Result<bool, GaveUp> {
        Ok(self.each_member(node, value, visit)?
            && self.each_item(node, value, visit)?
            && self.each_in_place(node, value, visit)?
            && self.each_unevaluated(node, value, visit)?)
    }

    /// Counts the alternatives that fit, as far as the verdict depends on it. The union fits if the count is 1.
    pub(super) fn count_fitting(&mut self, union: &Union, value: &'a Value) -> Result<usize, GaveUp> {
        let mut count = 0;
        for alternative in &union.alternatives {
            count += usize::from(self.fits(*alternative, value)?);
            if count > usize::from(union.is_exclusive) {
                break;
            }
        }
        Ok(count)
    }

    pub(super) fn count_contained(&mut self, contains: &Contains, items: &'a [Value]) -> Result<f64, GaveUp> {
        let mut count = 0_usize;
        for item in items {
            count += usize::from(self.fits(contains.schema, item)?);
        }
        Ok(count as f64)
    }

    /// Runs `ask` on a walk of its own, because the value of a name lives only for this call.
    pub(super) fn with_name<T>(&mut self, name: &str, ask: impl for<'n> FnOnce(&mut Walk<'n>, &'n Value) -> T) -> T {
        let name = Value::from(name);
        let mut walk = Walk { depth: self.depth, ..Walk::new(self.graph, self.library) };
        let answer = ask(&mut walk, &name);
        self.steps += walk.steps;
        answer
    }

    pub(super) fn passes(&mut self, assertions: &Assertions, value: &Value) -> Result<bool, GaveUp> {
        if assertions.keywords.is_null() {
            return Ok(true);
        }
        self.steps += match value {
            Value::String(text) => text.len() / TEXT_BYTES_PER_STEP,
            // The items may be large, so this result is always stored.
            Value::Array(items) if assertions.keywords["uniqueItems"] == true => items.len() + STORED_STEPS_MIN,
            _ => 0,
        };
        Ok(assertions.validator(self.library).ok_or(GaveUp)?.is_valid(value))
    }

    fn decide(&mut self, node: &Node, value: &'a Value) -> Result<bool, GaveUp> {
        if node.is_false || !self.passes(&node.assertions, value)? {
            return Ok(false);
        }
        for union in &node.unions {
            if self.count_fitting(union, value)? != 1 {
                return Ok(false);
            }
        }
        Ok(self.each_demand(node, value, &mut |walk, _, id, value| walk.fits(id, value))?
            && self.decide_rare_keywords(node, value)?)
    }

    fn decide_rare_keywords(&mut self, node: &Node, value: &'a Value) -> Result<bool, GaveUp> {
        if let (Some(contains), Value::Array(items)) = (&node.contains, value)
            && !(contains.count_min..=contains.count_max).contains(&self.count_contained(contains, items)?)
        {
            return Ok(false);
        }
        if let (Some(names), Value::Object(members)) = (node.property_names, value) {
            for name in members.keys() {
                if !self.with_name(name, |walk, name| walk.fits(names, name))? {
                    return Ok(false);
                }
            }
        }
        node.not.as_ref().map_or(Ok(true), |(not, _)| Ok(!self.fits(*not, value)?))
    }

    fn each_member(&mut self, node: &Node, value: &'a Value, visit: &mut Visit<'_, 'a>) -> Result<bool, GaveUp> {
        let Value::Object(members) = value else { return Ok(true) };
        if node.properties.is_empty() && node.pattern_properties.is_empty() && node.additional_properties.is_none() {
            return Ok(true);
        }
        let mut others = Vec::new();
        for (name, member) in members {
            let named = self.schemas_of_member(node, name)?;
            if named.is_empty() {
                others.extend(node.additional_properties.map(|id| (name, id, member)));
            }
            for id in named {
                if !visit(self, Step::Member(name), id, member)? {
                    return Ok(false);
                }
            }
        }
        for (name, id, member) in others {
            if !visit(self, Step::OtherMember(name), id, member)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The subschemas from `properties` and `patternProperties`.
    fn schemas_of_member(&mut self, node: &Node, name: &str) -> Result<SmallVec<Id, 2>, GaveUp> {
        self.steps += 1;
        let mut schemas: SmallVec<_, _> = node.properties.get(name).copied().into_iter().collect();
        for (pattern, id) in &node.pattern_properties {
            if self.passes(pattern, &name.into())? {
                schemas.push(*id);
            }
        }
        Ok(schemas)
    }

    fn each_item(&mut self, node: &Node, value: &'a Value, visit: &mut Visit<'_, 'a>) -> Result<bool, GaveUp> {
        let Value::Array(items) = value else { return Ok(true) };
        for (index, item) in items.iter().enumerate() {
            let Some(id) = node.prefix_items.get(index).copied().or(node.items) else { break };
            if !visit(self, Step::Item(index), id, item)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn each_in_place(&mut self, node: &Node, value: &'a Value, visit: &mut Visit<'_, 'a>) -> Result<bool, GaveUp> {
        let branch = match node.condition {
            Some(condition) if self.fits(condition, value)? => node.then,
            Some(_) => node.otherwise,
            None => None,
        };
        let dependent = node.dependent.iter().filter(|(name, _)| value.get(name).is_some()).map(|(_, id)| *id);
        for id in dependent.chain(node.all_of.iter().copied()).chain(branch) {
            if !visit(self, Step::InPlace, id, value)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn each_unevaluated(&mut self, node: &Node, value: &'a Value, visit: &mut Visit<'_, 'a>) -> Result<bool, GaveUp> {
        match (value, node.unevaluated_properties, node.unevaluated_items) {
            (Value::Object(members), Some(id), _) => {
                let applied = self.applied(node, value)?;
                if applied.iter().any(|inner| inner.unevaluated_properties.is_some()) {
                    return Ok(true);
                }
                for (name, member) in members {
                    let mut is_evaluated = false;
                    for node in applied.iter().copied().chain([node]) {
                        is_evaluated = is_evaluated
                            || node.additional_properties.is_some()
                            || !self.schemas_of_member(node, name)?.is_empty();
                    }
                    self.steps += 1;
                    if !is_evaluated && !visit(self, Step::OtherMember(name), id, member)? {
                        return Ok(false);
                    }
                }
            }
            (Value::Array(items), _, Some(id)) => {
                let applied = self.applied(node, value)?;
                if applied.iter().any(|inner| inner.unevaluated_items.is_some()) {
                    return Ok(true);
                }
                for (index, item) in items.iter().enumerate() {
                    let mut is_evaluated = false;
                    for node in applied.iter().copied().chain([node]) {
                        self.steps += 1;
                        is_evaluated = is_evaluated
                            || node.items.is_some()
                            || index < node.prefix_items.len()
                            || node.contains.as_ref().map_or(Ok(false), |contains| self.fits(contains.schema, item))?;
                    }
                    if !is_evaluated && !visit(self, Step::Item(index), id, item)? {
                        return Ok(false);
                    }
                }
            }
            _ => {}
        }
        Ok(true)
    }

    /// The subschemas below `node` that evaluate members or items of the same value. Those that must fit are assumed to, because
    /// `node` fails anyway otherwise.
    fn applied(&mut self, node: &Node, value: &'a Value) -> Result<Vec<&'a Node>, GaveUp> {
        let (mut applied, mut seen, mut next) = (Vec::new(), BTreeSet::new(), 0);
        let mut node = node;
        loop {
            let mut found = Vec::new();
            self.each_in_place(node, value, &mut |_, _, id, _| {
                found.push(id);
                Ok(true)
            })?;
            for id in node.unions.iter().flat_map(|union| &union.alternatives).chain(&node.condition) {
                if self.fits(*id, value)? {
                    found.push(*id);
                }
            }
            self.steps += found.len();
            applied.extend(found.into_iter().filter(|id| seen.insert(*id)).map(|id| self.graph.node(id)));
            let Some(inner) = applied.get(next) else { return Ok(applied) };
            (node, next) = (inner, next + 1);
        }
    }
}
