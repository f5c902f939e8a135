//! Lists the places where a value violates its schema. Pure.
//!
//! It enters only subschemas that the value does not fit, and only one alternative of a union. Each of them yields a violation,
//! so the limit on violations bounds the paths that it follows.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use jsonschema::ValidationError;
use jsonschema::error::ValidationErrorKind;
use jsonschema::json::cmp;
use serde_json::Value;

use berth_types::decimal;
use berth_types::schema::{Schema, TextType};

use super::Violation;
use super::graph::{Graph, Id, Node, ROOT, Union};
use super::walk::{GaveUp, Step, Walk};
use crate::json::push_segment;

/// Returns at most `violations_max`. The list is empty if the value fits, or if the walk gives up before the first violation.
pub(super) fn list<'a>(walk: &mut Walk<'a>, value: &'a Value, violations_max: usize) -> Vec<Violation> {
    let mut report = Report { pointer: String::new(), violations: Vec::new(), violations_max };
    match report.demand(walk, Step::InPlace, ROOT, value) {
        Ok(_) | Err(GaveUp) => report.violations,
    }
}

struct Report {
    /// The place of the value that is being explained.
    pointer: String,
    violations: Vec<Violation>,
    violations_max: usize,
}

impl Report {
    /// Explains a value unless it fits. Returns whether there is room for more.
    fn demand<'a>(&mut self, walk: &mut Walk<'a>, step: Step<'a>, id: Id, value: &'a Value) -> Result<bool, GaveUp> {
        if !self.has_room() || walk.fits(id, value)? {
            return Ok(self.has_room());
        }
        let (node, outer) = (walk.graph.node(id), self.pointer.len());
        match step {
            Step::InPlace => {}
            Step::Member(name) | Step::OtherMember(name) => push_segment(&mut self.pointer, name),
            Step::Item(index) => push_segment(&mut self.pointer, &index.to_string()),
        }
        match (node.is_false, step) {
            (true, Step::OtherMember(_)) => self.add(super::UNKNOWN_FIELD.to_owned()),
            (true, _) => self.add("no value is allowed here".to_owned()),
            (false, _) => {
                walk.enter()?;
                let explained = self.node(walk, node, value);
                walk.leave();
                explained?;
            }
        }
        self.pointer.truncate(outer);
        Ok(self.has_room())
    }

    fn node<'a>(&mut self, walk: &mut Walk<'a>, node: &Node, value: &'a Value) -> Result<(), GaveUp> {
        // If the only required field is missing, an unknown one is probably its misspelling, and says more.
        let is_closed = node.additional_properties.is_some_and(|id| walk.graph.node(id).is_false);
        let are_members_first = is_closed && node.assertions.required().count() == 1;
        if !are_members_first {
            self.assertions(walk, node, value)?;
        }
        for union in &node.unions {
            self.union(walk, union, value)?;
        }
        walk.each_demand(node, value, &mut |walk, step, id, value| self.demand(walk, step, id, value))?;
        if are_members_first {
            self.assertions(walk, node, value)?;
        }
        self.rare_keywords(walk, node, value)
    }

    fn assertions(&mut self, walk: &mut Walk<'_>, node: &Node, value: &Value) -> Result<(), GaveUp> {
        if self.has_room() && !walk.passes(&node.assertions, value)? {
            for error in node.assertions.validator(walk.library).ok_or(GaveUp)?.iter_errors(value) {
                self.add(detail(&error, &node.assertions.keywords, value));
            }
        }
        Ok(())
    }

    fn union<'a>(&mut self, walk: &mut Walk<'a>, union: &Union, value: &'a Value) -> Result<(), GaveUp> {
        if !self.has_room() {
            return Ok(());
        }
        let (before, count) = (self.violations.len(), walk.count_fitting(union, value)?);
        if count == 0 {
            let candidates = candidates(walk.graph, union, value);
            if let Some(meant) = meant(walk.graph, &candidates, value) {
                self.demand(walk, Step::InPlace, meant, value)?;
            } else if let Some(name) = missing_from_all(walk.graph, &candidates, value) {
                self.add(format!("{} is a required property", Value::from(name)));
            }
        }
        if count != 1 && self.violations.len() == before {
            let keyword = if union.is_exclusive { "oneOf" } else { "anyOf" };
            let verdict = if count == 0 { "not valid under any" } else { "valid under more than one" };
            self.add(format!("the value is {verdict} of the schemas listed in the '{keyword}' keyword"));
        }
        Ok(())
    }

    fn rare_keywords<'a>(&mut self, walk: &mut Walk<'a>, node: &Node, value: &'a Value) -> Result<(), GaveUp> {
        if let (Some(contains), Value::Array(items), true) = (&node.contains, value, self.has_room()) {
            let count = walk.count_contained(contains, items)?;
            if count < contains.count_min {
                self.add(format!("the number of items that fit 'contains' must be at least {}", contains.count_min));
            } else if count > contains.count_max {
                self.add(format!("the number of items that fit 'contains' must be at most {}", contains.count_max));
            }
        }
        if let (Some(names), Value::Object(members)) = (node.property_names, value) {
            for name in members.keys() {
                let mut inner = Self { pointer: String::new(), violations: Vec::new(), violations_max: 1 };
                if !self.has_room() {
                    break;
                }
                walk.with_name(name, |walk, name| inner.demand(walk, Step::InPlace, names, name))?;
                if let Some(Violation { detail, .. }) = inner.violations.pop() {
                    let quoted = Value::from(crate::json::shorten(name.clone(), 64));
                    self.add(format!("the name {quoted} is not allowed: {detail}"));
                }
            }
        }
        if let Some((not, text)) = &node.not
            && self.has_room()
            && walk.fits(*not, value)?
        {
            self.add(format!("{text} is not allowed for the value"));
        }
        Ok(())
    }

    fn add(&mut self, detail: String) {
        if self.has_room() {
            self.violations.push(Violation::new(&self.pointer, detail));
        }
    }

    fn has_room(&self) -> bool {
        self.violations.len() < self.violations_max
    }
}

/// The library's sentence, or for a time or a decimal one that says how to write it.
fn detail(error: &ValidationError<'_>, keywords: &Value, value: &Value) -> String {
    // Masked, because the value is the client's and may be long.
    let plain = || error.masked_with("the value").to_string();
    match (Schema::new(keywords).text_type(), error.kind()) {
        (TextType::Decimal { scale }, ValidationErrorKind::Type { .. } | ValidationErrorKind::Pattern { .. }) => {
            let cause = value.as_str().map_or(Err(decimal::Error::Syntax(scale)), |text| decimal::parse(text, scale));
            let is_padded = |text: &str| decimal::parse_by_value(text, scale).is_ok();
            match cause {
                Ok(_) => plain(),
                Err(decimal::Error::TooFine(_)) if value.as_str().is_some_and(is_padded) => format!(
                    "the decimal may have at most {scale} digits after the point, because it is stored as it is spelled; remove \
                     the extra zeros"
                ),
                Err(cause) => cause.to_string(),
            }
        }
        (TextType::Time, ValidationErrorKind::Type { .. } | ValidationErrorKind::Format { .. }) => {
            format!("{}; write a time with its offset, such as \"2030-01-31T12:00:00Z\"", plain())
        }
        _ => plain(),
    }
}

/// The alternatives of a union that a value may have been meant for, although it fits none.
pub(super) fn plausible(graph: &Graph, union: &Union, value: &Value) -> Vec<Id> {
    let candidates = candidates(graph, union, value);
    match value {
        Value::String(_) => candidates.iter().map(|candidate| candidate.id).collect(),
        _ => Vec::from_iter(meant(graph, &candidates, value)),
    }
}

/// An alternative of a union that allows the type of the value.
struct Candidate<'a> {
    id: Id,
    parts: Vec<&'a Node>,
}

/// An alternative that is only another union is replaced by the alternatives of that.
fn candidates<'a>(graph: &'a Graph, union: &Union, value: &Value) -> Vec<Candidate<'a>> {
    let (mut candidates, mut seen, mut waiting) = (Vec::new(), BTreeSet::new(), union.alternatives.clone());
    while let Some(id) = waiting.pop() {
        if !seen.insert(id) {
            continue;
        }
        let parts = parts(graph, id);
        if !parts.iter().all(|part| allows_type(part, value)) {
            continue;
        }
        let unions: Vec<&Union> = parts.iter().flat_map(|part| &part.unions).collect();
        match unions[..] {
            [inner] if parts.iter().all(|part| part.properties.is_empty()) => waiting.extend(&inner.alternatives),
            _ => candidates.push(Candidate { id, parts }),
        }
    }
    candidates
}

/// The candidate that the value was most plausibly meant to fit, if one stands out. Tags decide first: members for which a
/// candidate lists the values. Then the number of members that it knows decides.
fn meant(graph: &Graph, candidates: &[Candidate<'_>], value: &Value) -> Option<Id> {
    if let [only] = candidates {
        return Some(only.id);
    }
    let mut scores = Vec::with_capacity(candidates.len());
    for candidate in candidates {
        let (mut right_tags, mut wrong_tags, mut known) = (0, 0, 0);
        for (name, id) in candidate.parts.iter().flat_map(|part| &part.properties) {
            let Some(member) = value.get(name) else { continue };
            known += 1;
            for part in parts(graph, *id) {
                match tags(part) {
                    Some(tags) if tags.iter().any(|tag| cmp::equal(tag, member)) => right_tags += 1,
                    // A longer list may well be an ordinary field with a mistake.
                    Some([_]) => wrong_tags += 1,
                    _ => {}
                }
            }
        }
        if right_tags > 0 || (wrong_tags == 0 && known > 0) {
            scores.push(((Reverse(wrong_tags), right_tags, known), candidate.id));
        }
    }
    scores.sort_unstable();
    match scores[..] {
        [.., (second, _), (best, _)] if second == best => None,
        _ => scores.last().map(|(_, id)| *id),
    }
}

/// A member that every candidate requires and the value lacks. A tag is preferred, because the other members depend on it.
fn missing_from_all<'a>(graph: &Graph, candidates: &[Candidate<'a>], value: &Value) -> Option<&'a str> {
    let required = |candidate: &Candidate<'a>| -> Vec<&'a str> {
        candidate.parts.iter().flat_map(|part| part.assertions.required()).collect()
    };
    let (members, first) = (value.as_object()?, candidates.first()?);
    let is_tag = |name: &str| {
        let mut schemas = first.parts.iter().filter_map(|part| part.properties.get(name));
        schemas.any(|id| tags(graph.node(*id)).is_some())
    };
    let missing = required(first).into_iter().filter(|name| !members.contains_key(*name));
    missing
        .filter(|name| candidates.iter().all(|candidate| required(candidate).contains(name)))
        .min_by_key(|name| !is_tag(name))
}

/// The values that a subschema lists in `const` or `enum`.
fn tags(node: &Node) -> Option<&[Value]> {
    let keywords = &node.assertions.keywords;
    keywords.get("const").map(std::slice::from_ref).or_else(|| keywords["enum"].as_array().map(Vec::as_slice))
}

/// A subschema with all that it includes by `allOf` and references.
fn parts(graph: &Graph, id: Id) -> Vec<&Node> {
    let (mut parts, mut seen, mut waiting) = (Vec::new(), BTreeSet::from([id]), vec![id]);
    while let Some(id) = waiting.pop() {
        parts.push(graph.node(id));
        waiting.extend(graph.node(id).all_of.iter().filter(|id| seen.insert(**id)));
    }
    parts
}

fn allows_type(node: &Node, value: &Value) -> bool {
    let is_its_type = |name: &Value| match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(_) => name == "number" || name == "integer",
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    };
    let is_like = |tag| std::mem::discriminant(tag) == std::mem::discriminant(value);
    !node.is_false
        && tags(node).is_none_or(|tags| tags.iter().any(is_like))
        && match &node.assertions.keywords["type"] {
            Value::Array(names) => names.iter().any(is_its_type),
            name => name.is_null() || is_its_type(name),
        }
}
