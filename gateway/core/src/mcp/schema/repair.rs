//! Turns a model's arguments into the body that it meant. It undoes the conventions of `portable`, and corrects a value that the
//! kind would refuse if it has only one meaning. Everything else keeps its digits and its order. Pure.

use std::collections::BTreeMap;
use std::fmt;

use berth_shared::decimal;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{ABSENT, AS_TEXT, Form, Schema, Type, hint};
use crate::operations::problem::Problem;

/// Limit on the work for one call. A value takes about five steps.
const STEPS_MAX: usize = 2_000_000;
/// A body may not be nested deeper.
const DEPTH_MAX: u32 = 64;
/// Limit on the hints for one call, which is that of a node's violations.
const HINTS_MAX: usize = 16;
/// A client may have rounded a longer number.
const EXACT_DIGITS_MAX: usize = 15;

#[derive(Debug, Default)]
pub(in crate::mcp) struct Repaired {
    /// `None` if nothing has changed.
    pub(in crate::mcp) json: Option<String>,
    /// By JSON Pointer: what a value lacks that fits no form of its union.
    pub(in crate::mcp) hints: BTreeMap<String, String>,
}

/// `json` is well-formed, and has no leading blanks.
pub(in crate::mcp) fn body(root: &Value, json: &str) -> Result<Repaired, Problem> {
    let mut repair = Repair { schema: Schema::new(root, STEPS_MAX), pointer: String::new(), hints: BTreeMap::new() };
    let forms = repair.schema.forms(&[root]);
    let repaired = repair.value(&forms, json, 0)?;
    if !repair.schema.spend(0) && has_marker(json) {
        // The kind would take the remaining markers for data.
        let detail = format!("arguments has too many values; send fewer, or none with {ABSENT} or {AS_TEXT}");
        return Err(Problem::invalid(detail));
    }
    Ok(Repaired { json: repaired, hints: repair.hints })
}

/// True if the JSON may use a convention that a kind would take for data.
pub(in crate::mcp) fn has_marker(json: &str) -> bool {
    json.contains(ABSENT) || json.contains(AS_TEXT)
}

/// The JSON inside a JSON string, if it contains any.
pub(in crate::mcp) fn unquoted(json: &str) -> Option<String> {
    let text: String = serde_json::from_str(json).ok()?;
    serde_json::from_str::<&RawValue>(&text).ok().map(|inner| inner.get().to_owned())
}

/// True for a number whose text is beyond doubt.
pub(in crate::mcp) fn is_exact_integer(json: &str) -> bool {
    (1..=EXACT_DIGITS_MAX).contains(&json.len()) && json.bytes().all(|byte| byte.is_ascii_digit())
}

struct Repair<'a> {
    schema: Schema<'a>,
    /// The place of the value that is being repaired.
    pointer: String,
    hints: BTreeMap<String, String>,
}

/// Each method returns `None` for a value that stays as it is.
impl<'a> Repair<'a> {
    fn value(&mut self, forms: &[Form<'a>], json: &str, depth: u32) -> Result<Option<String>, Problem> {
        if depth > DEPTH_MAX || !self.schema.spend(forms.len()) {
            return Ok(None);
        }
        let retyped = retyped(forms, json);
        let changed = self.carried(forms, retyped.as_deref().unwrap_or(json))?.or(retyped);
        let json = changed.as_deref().unwrap_or(json);
        let fitting: Vec<&Form<'a>> = forms.iter().filter(|form| form.admits(json)).collect();
        let inside = match Type::of_json(json) {
            _ if fitting.iter().any(|form| form.of == Type::Any) => None,
            _ if fitting.is_empty() => {
                self.note(forms, &[]);
                None
            }
            Type::Object => self.object(forms, fitting, json, depth)?,
            Type::Array => self.array(&fitting, json, depth)?,
            _ => None,
        };
        Ok(inside.or(changed))
    }

    /// The value that an object carries as text.
    fn carried(&self, forms: &[Form<'a>], json: &str) -> Result<Option<String>, Problem> {
        if Type::of_json(json) != Type::Object || forms.iter().any(|form| form.describes(AS_TEXT)) {
            return Ok(None);
        }
        match &members(json)[..] {
            [(name, text)] if name == AS_TEXT && Type::of_json(text) == Type::String => {
                let place: String = self.pointer.chars().take(256).collect();
                let invalid = || Problem::invalid(format!("/arguments{place}/{AS_TEXT} must contain valid JSON"));
                unquoted(text).ok_or_else(invalid).map(Some)
            }
            _ => Ok(None),
        }
    }

    fn object(
        &mut self,
        forms: &[Form<'a>],
        mut fitting: Vec<&Form<'a>>,
        json: &str,
        depth: u32,
    ) -> Result<Option<String>, Problem> {
        let members = members(json);
        if fitting.len() > 1 {
            fitting.retain(|form| hint::faults(&self.schema, form, &members).is_empty());
        }
        if fitting.is_empty() {
            self.note(forms, &members);
            return Ok(None);
        }
        let (mut kept, mut has_changed) = (Vec::new(), false);
        for (name, json) in &members {
            let inner: Vec<_> = fitting.iter().flat_map(|form| self.schema.forms(&form.member(name))).collect();
            let admits = |json: &str| inner.iter().any(|form| form.admits(json));
            let is_absent = is_absent_marker(json) || (is_null(json) && !admits(json) && !admits("null"));
            if is_absent && fitting.iter().any(|form| form.is_optional(name)) {
                has_changed = true;
                continue;
            }
            let changed = self.inside(name, &inner, json, depth)?;
            has_changed |= changed.is_some();
            kept.push(format!("{}:{}", Value::from(name.as_str()), changed.as_deref().unwrap_or(json)));
        }
        Ok(has_changed.then(|| format!("{{{}}}", kept.join(","))))
    }

    fn array(&mut self, fitting: &[&Form<'a>], json: &str, depth: u32) -> Result<Option<String>, Problem> {
        let elements: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
        let length = fitting.iter().map(|form| form.tuple_length()).max().unwrap_or(0);
        let (mut inner, mut kept, mut has_changed) = (Vec::new(), Vec::new(), false);
        for (place, json) in elements.into_iter().map(RawValue::get).enumerate() {
            if place <= length {
                inner = fitting.iter().flat_map(|form| self.schema.forms(&form.element(place))).collect();
            }
            let changed = self.inside(&place.to_string(), &inner, json, depth)?;
            has_changed |= changed.is_some();
            kept.push(changed.unwrap_or_else(|| json.to_owned()));
        }
        Ok(has_changed.then(|| format!("[{}]", kept.join(","))))
    }

    fn inside(&mut self, name: &str, forms: &[Form<'a>], json: &str, depth: u32) -> Result<Option<String>, Problem> {
        let outer = self.pointer.len();
        self.pointer.push('/');
        self.pointer.push_str(&name.replace('~', "~0").replace('/', "~1"));
        let changed = self.value(forms, json, depth + 1);
        self.pointer.truncate(outer);
        changed
    }

    /// Notes that the value fits none of the forms. A node explains that well enough if there is only one.
    fn note(&mut self, forms: &[Form<'a>], members: &[(String, &str)]) {
        if forms.len() > 1 && self.hints.len() < HINTS_MAX {
            self.hints.insert(self.pointer.clone(), hint::for_union(&self.schema, forms, members));
        }
    }
}

/// A value without its quotes, or an integer or a decimal with quotes, if only that can fit.
fn retyped(forms: &[Form<'_>], json: &str) -> Option<String> {
    let fits = |json: &str| forms.iter().any(|form| form.admits(json));
    let other = match Type::of_json(json) {
        _ if fits(json) => return None,
        Type::String => unquoted(json).filter(|inner| Type::of_json(inner) != Type::String),
        _ => (is_exact_integer(json) || is_exact_decimal(forms, json)).then(|| format!("\"{json}\"")),
    };
    other.filter(|other| fits(other))
}

/// True for a number that one of the forms takes as a decimal, and that is too short to have been rounded.
fn is_exact_decimal(forms: &[Form<'_>], json: &str) -> bool {
    json.bytes().filter(u8::is_ascii_digit).count() <= EXACT_DIGITS_MAX
        && forms.iter().filter_map(Form::decimal_scale).any(|scale| decimal::parse_by_value(json, scale).is_ok())
}

/// True for null, also in quotes.
pub(super) fn is_null(json: &str) -> bool {
    matches!(json, "null" | "\"null\"")
}

pub(in crate::mcp) fn is_absent_marker(json: &str) -> bool {
    json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) == Some(ABSENT)
}

/// The members of an object in their order, including repeated names, which the kind may refuse.
fn members(json: &str) -> Vec<(String, &str)> {
    struct Members<'j>(Vec<(String, &'j str)>);

    impl<'j> Deserialize<'j> for Members<'j> {
        fn deserialize<D: Deserializer<'j>>(deserializer: D) -> Result<Self, D::Error> {
            deserializer.deserialize_map(Self(Vec::new()))
        }
    }

    impl<'j> Visitor<'j> for Members<'j> {
        type Value = Self;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("an object")
        }

        fn visit_map<A: MapAccess<'j>>(mut self, mut map: A) -> Result<Self, A::Error> {
            while let Some((name, value)) = map.next_entry::<String, &'j RawValue>()? {
                self.0.push((name, value.get()));
            }
            Ok(self)
        }
    }

    serde_json::from_str::<Members<'_>>(json).map_or_default(|members| members.0)
}
