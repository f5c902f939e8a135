//! Describes a command's body in the part of JSON Schema that OpenAI's strict mode, Anthropic and Gemini all take. One keyword that
//! an API refuses fails every request of a conversation, so all others become text in a description. Pure.
//!
//! - Every value has one `type`, or is an `anyOf` with nothing beside it. There are no references.
//! - Only strings have an `enum`, every array has `items`, and every object has `properties`.
//! - Objects are left open. Gemini refuses `additionalProperties`, and clients add it for a strict mode.
//! - A strict model must send every field, so an optional one also takes null, or [`ABSENT`] if null has a meaning.

use berth_shared::decimal;
use serde_json::{Map, Value, json};

use super::{ABSENT, AS_TEXT, Form, Schema, Type, list};

/// Limit on the work for one tool, and so on its size. A field takes about five steps.
const STEPS_MAX: usize = 20_000;
/// Descriptions count too, because references repeat them.
const BYTES_PER_STEP: usize = 16;
/// OpenAI allows ten levels of objects. The tool's own arguments take one, and so may a value as text.
const DEPTH_MAX: usize = 8;
/// Limit on the keywords in one description.
const NOTE_BYTES_MAX: usize = 2000;
/// Larger bounds come from the range of an integer type, and not every API can read them.
const BOUND_MAX: f64 = 1e15;
/// Keywords that the forms express, or that tell a model nothing.
const UNSAID: [&str; 11] =
    ["type", "enum", "const", "anyOf", "oneOf", "allOf", "items", "description", "title", "definitions", "readOnly"];

/// The schema of a tool's argument `arguments`.
pub(in crate::mcp) struct Body {
    pub(in crate::mcp) schema: Value,
    pub(in crate::mcp) is_required: bool,
}

/// `None` if the command has no fields.
pub(in crate::mcp) fn body(root: &Value) -> Option<Body> {
    let mut writer = Writer { schema: Schema::new(root, STEPS_MAX), enclosing: Vec::new() };
    let mut forms = writer.schema.forms(&[root]);
    forms.retain(|form| matches!(form.of, Type::Object | Type::Any));
    forms.iter_mut().for_each(|form| form.of = Type::Object);
    let is_empty = |form: &Form<'_>| form.fields().is_empty() && form.member("").iter().any(|other| **other == false);
    if forms.iter().all(is_empty) {
        return None;
    }
    let is_required = forms.iter().all(|form| form.required().next().is_some());
    Some(Body { schema: union(writer.choices(&forms, &[root])), is_required })
}

struct Writer<'a> {
    schema: Schema<'a>,
    /// The objects and arrays around the value that is being described, each by the subschemas of its content.
    enclosing: Vec<Vec<*const Value>>,
}

impl<'a> Writer<'a> {
    /// Describes a field or an element, which `own` declare.
    fn value(&mut self, forms: &[Form<'a>], own: &[&'a Value], is_optional: bool) -> Value {
        let is_any = forms.iter().any(|form| form.of == Type::Any);
        let mut choices = if is_any { vec![as_text("Any JSON value.")] } else { self.choices(forms, own) };
        if let Some((first, description)) = choices.first_mut().zip(own.iter().copied().find_map(description)) {
            let rest = first["description"].take();
            describe(first, description);
            describe(first, rest.as_str().unwrap_or_default());
        }
        // Of a union with null, LangChain's adapter for Gemini keeps only the last other choice. So additions go first.
        if is_any {
            choices.splice(..0, ["boolean", "number", "string"].map(|name| json!({ "type": name })));
        }
        let allows_null = forms.iter().any(|form| form.admits("null"));
        if is_optional && allows_null {
            choices.insert(0, json!({ "type": "string", "enum": [ABSENT] }));
        }
        if is_optional || allows_null || choices.is_empty() {
            choices.push(json!({ "type": "null" }));
        }
        union(choices)
    }

    /// Describes the forms except null. The descriptions of `own` are left to the caller.
    fn choices(&mut self, forms: &[Form<'a>], own: &[&'a Value]) -> Vec<Value> {
        let described = |form: &Form<'a>| {
            let inner = form.parts.iter().copied().filter(|part| !own.iter().any(|own| std::ptr::eq(*own, *part)));
            inner.filter_map(description).collect::<Vec<_>>().join(" ")
        };
        // Gemini refuses the empty string in an `enum`.
        let is_enum = |form: &&Form<'a>| {
            form.of == Type::String && form.values.as_ref().is_some_and(|all| all.iter().all(|value| **value != ""))
        };
        let (enums, others): (Vec<_>, Vec<_>) = forms.iter().filter(|form| form.of != Type::Null).partition(is_enum);
        let mut choices = Vec::new();
        if !enums.is_empty() {
            let values: Vec<_> = enums.iter().flat_map(|form| form.values.iter().flatten()).collect();
            let mut choice = json!({ "type": "string", "enum": values });
            for form in &enums {
                match (described(form), &form.values) {
                    (text, Some(values)) if enums.len() > 1 && !text.is_empty() => {
                        describe(&mut choice, &format!("{}: {text}", list(values)));
                    }
                    (text, _) => describe(&mut choice, &text),
                }
            }
            choices.push(choice);
        }
        for form in others {
            let choice = self.choice(form, &described(form));
            if !choices.contains(&choice) {
                choices.push(choice);
            }
        }
        choices
    }

    fn choice(&mut self, form: &Form<'a>, description: &str) -> Value {
        let has_content = |part: &&Value| ["properties", "items", "prefixItems"].iter().any(|key| !part[key].is_null());
        let identity: Vec<_> = form.parts.iter().copied().filter(has_content).map(std::ptr::from_ref).collect();
        let may_enter = self.enclosing.len() < DEPTH_MAX && !self.enclosing.contains(&identity);
        let has_fields = form.of == Type::Object && may_enter && !form.fields().is_empty();
        self.enclosing.push(identity);
        let mut choice = match form.of {
            Type::Object if has_fields => self.object(form),
            Type::Object => as_text("An object."),
            Type::Array => self.array(form, may_enter),
            _ => json!({ "type": form.type_name() }),
        };
        self.enclosing.pop();
        describe(&mut choice, description);
        if let Some(values) = &form.values {
            describe(&mut choice, &format!("One of {}.", list(values)));
        }
        if let Some(scale) = form.decimal_scale() {
            describe(&mut choice, &decimal::description(scale));
        }
        add_keywords(&mut choice, form, has_fields);
        self.schema.spend(choice["description"].as_str().map_or(0, str::len) / BYTES_PER_STEP);
        choice
    }

    fn object(&mut self, form: &Form<'a>) -> Value {
        let mut object = json!({ "type": "object" });
        for name in form.fields() {
            let own = form.member(name);
            let forms = self.schema.forms(&own);
            object["properties"][name] = self.value(&forms, &own, form.is_optional(name));
        }
        let required: Vec<&str> = form.fields().into_iter().filter(|name| !form.is_optional(name)).collect();
        if !required.is_empty() {
            object["required"] = json!(required);
        }
        object
    }

    fn array(&mut self, form: &Form<'a>, may_enter: bool) -> Value {
        let length = form.tuple_length();
        let own = if may_enter { form.element(length) } else { Vec::new() };
        let mut forms: Vec<_> = (0..length).flat_map(|place| self.schema.forms(&form.element(place))).collect();
        if !may_enter || length == 0 || !own.is_empty() {
            forms.extend(self.schema.forms(&own));
        }
        json!({ "type": "array", "items": self.value(&forms, &own, false) })
    }
}

/// Copies the keywords that every API takes, and quotes the others in the description.
fn add_keywords(choice: &mut Value, form: &Form<'_>, has_fields: bool) {
    let mut others = Map::new();
    for (keyword, value) in form.parts.iter().filter_map(|part| part.as_object()).flatten() {
        let is_kept = match (keyword.as_str(), form.of) {
            ("minimum" | "maximum", Type::Number) if value.as_f64().is_some_and(|bound| bound.abs() < BOUND_MAX) => {
                true
            }
            ("minItems" | "maxItems", Type::Array) => true,
            ("format", Type::String) => value == "date-time",
            ("minimum" | "maximum" | "minItems" | "maxItems" | "format", _) => continue,
            ("pattern", _) if form.decimal_scale().is_some_and(|scale| *value == decimal::pattern(scale)) => continue,
            ("examples", _) if form.decimal_scale().is_some_and(|scale| *value == json!([decimal::example(scale)])) => {
                continue;
            }
            (decimal::MINIMUM | decimal::MAXIMUM, Type::String) => false,
            ("properties" | "required", _) if has_fields => continue,
            ("additionalProperties", _) if value.is_boolean() => continue,
            (keyword, _) if UNSAID.contains(&keyword) || keyword.starts_with('$') || keyword.starts_with("x-") => {
                continue;
            }
            _ => false,
        };
        if is_kept {
            choice[keyword] = value.clone();
        } else if !value.is_null() {
            others.insert(keyword.clone(), value.clone());
        }
    }
    if !others.is_empty() {
        let note = Value::Object(others).to_string();
        describe(choice, if note.len() <= NOTE_BYTES_MAX { &note } else { "" });
    }
}

/// An object through which a strict model can send any value.
fn as_text(description: &str) -> Value {
    let text = "The whole value as JSON text, if you cannot send it directly.";
    let properties = json!({ AS_TEXT: { "type": "string", "description": text } });
    json!({ "type": "object", "description": description, "properties": properties })
}

fn union(mut choices: Vec<Value>) -> Value {
    if choices.len() == 1 { choices.remove(0) } else { json!({ "anyOf": choices }) }
}

fn description(schema: &Value) -> Option<&str> {
    schema["description"].as_str().filter(|text| !text.is_empty())
}

/// Appends to the description.
fn describe(schema: &mut Value, text: &str) {
    if !text.is_empty() {
        schema["description"] = json!(description(schema).map_or(text.to_owned(), |before| format!("{before} {text}")));
    }
}
