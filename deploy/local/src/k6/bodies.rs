//! Proposes bodies for a command, with the generator of random tests. Its texts are narrowed to a few placeholders, which the
//! script turns into values of each journey. So commands agree on their values, and journeys do not collide. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use berth_node::entity::testing::parts::generate_body;
pub(super) use berth_node::entity::testing::parts::validator;
use berth_shared::schema::{REFERENCE, Schema};
use regex_syntax::hir::{Class, Hir, HirKind};
use serde_json::{Value, json};

/// Stands for the id of a journey, and is as long as a long one.
pub(super) const ID: &str = "k6-0a1b2c3d-4e5-6f7g";
/// Stands for a new UUID.
pub(super) const UUID: &str = "00000000-0000-4000-8000-000000000000";
/// Stand for the day after a journey. The clock of a trial starts a day earlier.
pub(super) const TIME: &str = "2026-01-02T00:00:00.000Z";
pub(super) const DATE: &str = "2026-01-02";

/// The bodies that are generated with plain texts, and again with varied ones.
const ATTEMPTS: u64 = 16;
/// Limit on the text for a pattern, whose repetitions multiply.
const SAMPLE_BYTES_MAX: usize = 4096;

/// The id of the journey's entity of each kind.
pub(super) type Ids = BTreeMap<String, String>;

/// Distinct bodies that fit the schema, the most natural first.
pub(super) fn candidates(schema: &Value, ids: &Ids) -> Vec<Value> {
    let (fits, mut found) = (validator(schema), Vec::new());
    for is_varied in [false, true] {
        let mut narrowed = Schema::new(schema).inlined().into_owned();
        narrow(&mut narrowed, "", ids, is_varied);
        let mut bodies: Vec<Value> = (0..ATTEMPTS).map(|seed| generate_body(&narrowed, seed)).collect();
        bodies.sort_by_cached_key(|body| (Reverse(filled_members(body)), body.to_string().len()));
        for body in bodies {
            if body.is_object() && fits(&body) && !found.contains(&body) {
                found.push(body);
            }
        }
    }
    found
}

/// True for a member such as `project` or `projectId`, and the kind `org.project`.
pub(super) fn names_kind(member: &str, kind: &str) -> bool {
    let plain = |name: &str| name.to_lowercase().replace(['-', '_'], "");
    let (member, kind) = (plain(member), plain(kind.rsplit('.').next().unwrap_or(kind)));
    member.strip_prefix(&kind).is_some_and(|rest| ["", "id", "key"].contains(&rest))
}

/// A short text that matches the schema's pattern.
pub(super) fn pattern_sample(schema: &Value) -> Option<String> {
    let (pattern, fits) = (regex_syntax::parse(schema["pattern"].as_str()?).ok()?, validator(schema));
    let least = schema["minLength"].as_u64().and_then(|least| u32::try_from(least).ok()).unwrap_or(1);
    [1, 0, least, least / 2].into_iter().filter_map(|times| sample(&pattern, times)).find(|text| fits(&json!(text)))
}

fn filled_members(body: &Value) -> usize {
    let is_filled = |value: &&Value| match value {
        Value::Null => false,
        Value::Number(number) => number.as_f64().is_some_and(|number| number > 0.0),
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        Value::Bool(_) | Value::String(_) => true,
    };
    body.as_object().map_or(0, |members| members.values().filter(is_filled).count())
}

/// Gives each text in the schema an `enum`, and each other member that has `examples`.
/// `member` is the name of the nearest member around it.
fn narrow(schema: &mut Value, member: &str, ids: &Ids, is_varied: bool) {
    let is_text = Schema::new(schema).has_type("string") && schema.get("enum").is_none();
    if is_text {
        let fits = validator(schema);
        let fitting = texts(schema, member, ids).into_iter().map(Value::from).filter(|text| fits(text));
        let fitting = fitting.filter(|text| !Schema::new(schema).is_out_of_bounds(text));
        let fitting: Vec<Value> = fitting.take(if is_varied { 5 } else { 1 }).collect();
        if !fitting.is_empty() {
            schema["enum"] = fitting.into();
        }
    }
    // The generator takes an example only now and then.
    if !is_varied && !is_text && !member.is_empty() {
        let first = schema["examples"].get(0).filter(|example| validator(schema)(example)).cloned();
        if let Some(example) = first {
            schema["enum"] = json!([example]);
        }
    }
    for (keyword, inner) in schema.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), inner) {
            ("properties" | "patternProperties" | "$defs", Value::Object(all)) => {
                all.iter_mut().for_each(|(name, inner)| narrow(inner, name, ids, is_varied));
            }
            ("anyOf" | "oneOf" | "allOf" | "prefixItems", Value::Array(all)) => {
                all.iter_mut().for_each(|inner| narrow(inner, member, ids, is_varied));
            }
            ("items" | "additionalProperties" | "propertyNames", inner) => narrow(inner, member, ids, is_varied),
            _ => {}
        }
    }
}

/// The texts to try for a member, the most natural first.
fn texts(schema: &Value, member: &str, ids: &Ids) -> Vec<String> {
    if let Some(id) = schema[REFERENCE].as_str().and_then(|kind| ids.get(kind)) {
        return vec![id.clone()];
    }
    let examples = schema["examples"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let named = ids.iter().filter(|(kind, _)| names_kind(member, kind)).filter_map(|(_, id)| id.rsplit('/').next());
    let email = format!("{ID}@example.com");
    let mut texts: Vec<String> = named.chain(examples).map(str::to_owned).collect();
    texts.extend(member.to_lowercase().contains("email").then(|| email.clone()));
    texts.extend([ID.to_owned(), format!("{ID}-2"), format!("https://example.com/{ID}"), format!("jwt:{ID}"), email]);
    let formatted = [TIME, DATE, UUID, "12:00:00Z", "PT1H", "192.0.2.1", "2001:db8::1", "/a", "0"];
    texts.extend(formatted.into_iter().filter(|_| schema.get("format").is_some()).map(str::to_owned));
    texts.extend(pattern_sample(schema));
    texts
}

/// A text for a regular expression, in which each repetition occurs `times` times if it may.
fn sample(pattern: &Hir, times: u32) -> Option<String> {
    match pattern.kind() {
        HirKind::Empty | HirKind::Look(_) => Some(String::new()),
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok(),
        HirKind::Class(Class::Unicode(class)) => {
            let has = |wanted: &char| class.iter().any(|range| (range.start()..=range.end()).contains(wanted));
            ['a', 'A', '1'].into_iter().find(has).or_else(|| Some(class.iter().next()?.start())).map(String::from)
        }
        HirKind::Class(Class::Bytes(_)) => None,
        HirKind::Repetition(repetition) => {
            let count = times.max(repetition.min).min(repetition.max.unwrap_or(u32::MAX)) as usize;
            let once = sample(&repetition.sub, times)?;
            (once.len().saturating_mul(count) <= SAMPLE_BYTES_MAX).then(|| once.repeat(count))
        }
        HirKind::Capture(capture) => sample(&capture.sub, times),
        HirKind::Concat(parts) => parts.iter().map(|part| sample(part, times)).collect(),
        HirKind::Alternation(forms) => forms.iter().find_map(|form| sample(form, times)),
    }
}
