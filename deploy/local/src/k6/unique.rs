//! Gives each journey its own values for unique fields. Most texts contain the journey's id anyway. Where the schema forbids that,
//! the value becomes a placeholder with a shape such as `06[0-9]{8}`, which `unique` in `lib/entities.js` fills in. Pure.

use regex_syntax::hir::{Class, Hir, HirKind};
use serde_json::{Value, json};

use super::bodies::{ID, UUID, validator};

/// The kind that a cluster has if any field is unique.
pub(super) const CLAIMS: &str = "berth-unique";
/// Begin the placeholders for a text and for an integer. The shape follows.
pub(super) const TEXT: &str = "\0text ";
pub(super) const INTEGER: &str = "\0integer ";

/// Limit on the characters of a shape, whose repetitions multiply.
const LENGTH_MAX: usize = 4096;
/// How often a repetition occurs, in the order of preference. Longer values collide less often.
const TIMES: [u32; 12] = [12, 8, 6, 5, 4, 3, 2, 1, 0, 16, 32, 64];
const DIGITS: &str = "0123456789";
const LOWER: &str = "abcdefghijklmnopqrstuvwxyz";
const UPPER: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// The characters that each position may have.
type Shape = Vec<String>;

/// The parts of the bodies from which the values of unique fields have come. A kind may normalize a part, or join several.
pub(super) fn sources<'a>(bodies: impl Iterator<Item = &'a Value>, values: &[Value]) -> Vec<Value> {
    let parts: Vec<&Value> = bodies.flat_map(leaves).map(|(_, leaf)| leaf).collect();
    let mut found = Vec::new();
    for value in values.iter().filter(|value| is_constant(value)).map(plain) {
        let is_whole = parts.iter().any(|part| plain(part) == value);
        let is_source = |part: &&Value| if is_whole { plain(part) == value } else { value.contains(&plain(part)) };
        found.extend(parts.iter().copied().filter(is_source).cloned());
    }
    found
}

/// Replaces the parts of a body that are among `claimed`, the [`sources`] of a trial. Without a trial, any text with a pattern
/// may be such a part.
pub(super) fn vary(body: &mut Value, schema: &Value, claimed: Option<&[Value]>) {
    let (fits, original) = (validator(schema), body.clone());
    let patterns = leaves(schema).into_iter().filter(|(pointer, _)| pointer.ends_with("/pattern"));
    let patterns: Vec<&str> = patterns.filter_map(|(_, pattern)| pattern.as_str()).collect();
    for (pointer, leaf) in leaves(&original).into_iter().filter(|(_, leaf)| is_constant(leaf)) {
        if claimed.is_some_and(|claimed| !claimed.contains(leaf)) {
            continue;
        }
        let is_fit = |value: Value| {
            let mut changed = original.clone();
            changed.pointer_mut(&pointer).map(|place| *place = value).is_some() && fits(&changed)
        };
        let value = |text: String| if leaf.is_string() { json!(text) } else { text.parse().unwrap_or_default() };
        let mut shapes = shapes(leaf, &patterns, claimed.is_some()).into_iter();
        let found = shapes.find(|shape| extremes(shape).into_iter().all(|text| is_fit(value(text))));
        if let Some((shape, place)) = found.zip(body.pointer_mut(&pointer)) {
            *place = json!(format!("{}{}", if leaf.is_string() { TEXT } else { INTEGER }, print(&shape)));
        }
    }
}

/// The texts and numbers in a value, each with its JSON Pointer.
pub(super) fn leaves(value: &Value) -> Vec<(String, &Value)> {
    let parts: Vec<(String, &Value)> = match value {
        Value::Array(items) => items.iter().enumerate().map(|(place, item)| (place.to_string(), item)).collect(),
        Value::Object(all) => all.iter().map(|(name, it)| (name.replace('~', "~0").replace('/', "~1"), it)).collect(),
        Value::String(_) | Value::Number(_) => return vec![(String::new(), value)],
        Value::Null | Value::Bool(_) => Vec::new(),
    };
    let mut found = Vec::new();
    for (name, part) in parts {
        found.extend(leaves(part).into_iter().map(|(pointer, leaf)| (format!("/{name}{pointer}"), leaf)));
    }
    found
}

fn is_constant(value: &Value) -> bool {
    let (text, has) = (plain(value), |placeholder: &str| plain(&json!(placeholder)));
    !text.is_empty() && !text.contains(&has(ID)) && !text.contains(&has(UUID))
}

fn plain(value: &Value) -> String {
    value.to_string().to_lowercase().replace(|character: char| !character.is_alphanumeric(), "")
}

/// The shapes that may suit a value, the best first.
fn shapes(leaf: &Value, patterns: &[&str], is_claimed: bool) -> Vec<Shape> {
    let is_matched = |pattern: &&&str| leaf.is_string() && validator(&json!({ "pattern": pattern }))(leaf);
    let matched = patterns.iter().filter(is_matched).filter_map(|pattern| regex_syntax::parse(pattern).ok());
    let mut shapes: Vec<Shape> = matched.flat_map(|it| TIMES.map(|times| of_pattern(&it, times))).flatten().collect();
    if is_claimed && leaf.is_string() {
        shapes.extend(TIMES.map(|length| vec![format!("{DIGITS}{LOWER}"); length as usize]));
    } else if is_claimed {
        let digits = |count: usize| [vec![DIGITS[1..].to_owned()], vec![DIGITS.to_owned(); count]].concat();
        shapes.extend((0..15).rev().map(digits));
    }
    shapes.retain(|shape| shape.iter().any(|choices| choices.chars().count() > 1));
    shapes
}

/// Each repetition occurs `times` times if it may.
fn of_pattern(pattern: &Hir, times: u32) -> Option<Shape> {
    match pattern.kind() {
        HirKind::Empty | HirKind::Look(_) => Some(Vec::new()),
        HirKind::Literal(literal) => Some(std::str::from_utf8(&literal.0).ok()?.chars().map(String::from).collect()),
        HirKind::Class(Class::Unicode(class)) => {
            let has = |wanted: &char| class.iter().any(|range| (range.start()..=range.end()).contains(wanted));
            let choices: String = [DIGITS, LOWER, UPPER].concat().chars().filter(has).collect();
            Some(vec![if choices.is_empty() { class.iter().next()?.start().into() } else { choices }])
        }
        HirKind::Class(Class::Bytes(_)) => None,
        HirKind::Repetition(repetition) => {
            let count = times.max(repetition.min).min(repetition.max.unwrap_or(u32::MAX)) as usize;
            let once = of_pattern(&repetition.sub, times)?;
            let length = once.len().checked_mul(count).filter(|length| *length <= LENGTH_MAX)?;
            Some(once.iter().cycle().take(length).cloned().collect())
        }
        HirKind::Capture(capture) => of_pattern(&capture.sub, times),
        HirKind::Concat(parts) => {
            Some(parts.iter().map(|part| of_pattern(part, times)).collect::<Option<Vec<_>>>()?.concat())
        }
        HirKind::Alternation(forms) => forms.iter().find_map(|form| of_pattern(form, times)),
    }
}

/// The texts with the first and with the last choice in each position.
fn extremes(shape: &[String]) -> [String; 2] {
    let first = shape.iter().filter_map(|choices| choices.chars().next()).collect();
    [first, shape.iter().filter_map(|choices| choices.chars().next_back()).collect()]
}

fn print(shape: &[String]) -> String {
    let print_run = |run: &[String]| {
        let ranges = run[0].replace(DIGITS, "0-9").replace(&DIGITS[1..], "1-9").replace(LOWER, "a-z");
        match (run[0].chars().count(), run.len()) {
            (1, count) => run[0].replace('\\', "\\\\").replace('[', "\\[").replace('{', "\\{").repeat(count),
            (_, 1) => format!("[{}]", ranges.replace(UPPER, "A-Z")),
            (_, count) => format!("[{}]{{{count}}}", ranges.replace(UPPER, "A-Z")),
        }
    };
    shape.chunk_by(|one, other| one == other).map(print_run).collect()
}
