//! Required fields that were added to a state's schema with a `default`. Stored states may lack them, so they are filled in before
//! a script, an index or a client sees one. Schemas are read as if they had been written without references. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use berth_types::field_path::{FieldPath, Step};
use berth_types::schema::Schema;

use super::places::Path;
use super::widening::members;
use crate::json::push_segment;

/// One such field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Filled {
    /// The way to its object.
    within: Vec<Turn>,
    name: String,
    pub(super) value: Value,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Turn {
    Field(String),
    /// All items of an array, or all values of a record.
    Each,
    /// The form of a union in which this field has this value. Without a tag, it is the only form that can have fields.
    Form {
        tag: Option<(String, Value)>,
    },
}

impl Filled {
    /// All required fields with a default, outside of recursive types and of unions without a tag.
    pub(super) fn all_in(schema: &Value) -> Vec<Self> {
        let schema = Schema::new(schema).inlined();
        let (mut found, mut waiting) = (Vec::new(), vec![(Vec::new(), &*schema)]);
        while let Some((within, schema)) = waiting.pop() {
            for (name, field) in members(schema.get("properties")) {
                let value = field.get("default").filter(|_| requires(schema, name)).cloned();
                found.extend(value.map(|value| Self { within: within.clone(), name: name.clone(), value }));
                waiting.push(([&within[..], &[Turn::Field(name.clone())]].concat(), field));
            }
            waiting.extend(elements(schema).map(|keyword| ([&within[..], &[Turn::Each]].concat(), &schema[keyword])));
            let forms = forms(schema).into_iter().filter(|(_, pointer, _)| !pointer.is_empty());
            waiting.extend(forms.map(|(turn, _, form)| ([&within[..], &[turn]].concat(), form)));
        }
        found
    }

    pub(super) fn has_place_of(&self, other: &Self) -> bool {
        (&self.within, &self.name) == (&other.within, &other.name)
    }

    pub(super) fn is_required_by(&self, schema: &Value) -> bool {
        self.object_in(&Schema::new(schema).inlined()).is_some_and(|object| requires(object, &self.name))
    }

    /// True if a state of this schema may have the field's object without the field.
    pub(super) fn may_lack_in(&self, schema: &Value) -> bool {
        self.object_in(&Schema::new(schema).inlined()).is_some_and(|object| !requires(object, &self.name))
    }

    pub(super) fn schema_in(&self, schema: &Value) -> Option<Value> {
        self.object_in(&Schema::new(schema).inlined())?["properties"].get(&self.name).cloned()
    }

    /// True if the initial state has another value there.
    pub(super) fn differs_from(&self, initial: &Value) -> bool {
        let object = self.within.iter().try_fold(initial, |value, turn| match turn {
            Turn::Field(name) => value.get(name),
            Turn::Each => None,
            Turn::Form { tag } => tag.as_ref().is_none_or(|(name, tag)| value.get(name) == Some(tag)).then_some(value),
        });
        object.and_then(|object| object.get(&self.name)).is_some_and(|value| *value != self.value)
    }

    /// True if the field of an index or a rule, such as `items[].sku`, is this one or lies inside it.
    pub(super) fn covers(&self, field: &FieldPath) -> bool {
        let mut steps = field.steps();
        let mut own = self.names().chain([Some(self.name.as_str())]);
        own.all(|name| steps.next().is_some_and(|step| name.is_none_or(|name| step == Step::Member(name))))
    }

    /// True if the tag of a union that lies in no array or record decides whether a state gets the field.
    pub(super) fn needs_outer_tag(&self) -> bool {
        let mut outer = self.within.iter().take_while(|turn| **turn != Turn::Each);
        outer.any(|turn| matches!(turn, Turn::Form { tag: Some(_) }))
    }

    /// Such as `state.items[].note`.
    pub(super) fn path(&self) -> String {
        let steps = self.names().map(|step| step.map_or("[]".to_owned(), |name| format!(".{name}")));
        format!("state{}.{}", steps.collect::<String>(), self.name)
    }

    pub(super) fn place(&self) -> Path {
        self.names().chain([Some(self.name.as_str())]).map(|name| name.map(str::to_owned)).collect()
    }

    /// The fields that lead to its object. `None` stands for [`Turn::Each`].
    fn names(&self) -> impl Iterator<Item = Option<&str>> {
        self.within.iter().filter_map(|turn| match turn {
            Turn::Field(name) => Some(Some(name.as_str())),
            Turn::Each => Some(None),
            Turn::Form { .. } => None,
        })
    }

    /// True if the schema has the field without following a reference.
    pub(super) fn is_inline_in(&self, schema: &Value) -> bool {
        self.object_in(schema).is_some_and(|object| object["properties"].get(&self.name).is_some())
    }

    fn object_in<'a>(&self, schema: &'a Value) -> Option<&'a Value> {
        schema.pointer(&self.pointer_in(schema)?)
    }

    fn pointer_in(&self, schema: &Value) -> Option<String> {
        self.within.iter().try_fold(String::new(), |mut pointer, turn| {
            let schema = schema.pointer(&pointer)?;
            match turn {
                Turn::Field(name) => {
                    pointer += "/properties";
                    push_segment(&mut pointer, name);
                }
                Turn::Each => push_segment(&mut pointer, elements(schema)?),
                Turn::Form { .. } => pointer += &forms(schema).into_iter().find(|form| form.0 == *turn)?.1,
            }
            Some(pointer)
        })
    }

    /// Finds the objects that lack the field.
    fn gaps<'a>(&self, json: &'a str, within: &[Turn], found: &mut Vec<&'a str>) {
        let fields = serde_json::from_str::<BTreeMap<Cow<'_, str>, &'a RawValue>>(json);
        let inner: Vec<&RawValue> = match (within.first(), fields) {
            (None, fields) => {
                return found.extend(fields.is_ok_and(|it| !it.contains_key(&*self.name)).then_some(json));
            }
            (Some(Turn::Field(name)), Ok(fields)) => fields.get(name.as_str()).copied().into_iter().collect(),
            (Some(Turn::Each), Ok(fields)) => fields.into_values().collect(),
            (Some(Turn::Each), Err(_)) => serde_json::from_str(json).unwrap_or_default(),
            (Some(Turn::Form { tag: None }), _) => return self.gaps(json, &within[1..], found),
            (Some(Turn::Form { tag: Some((name, tag)) }), Ok(fields))
                if fields.get(name.as_str()).is_some_and(|own| is_value(own, tag)) =>
            {
                return self.gaps(json, &within[1..], found);
            }
            _ => Vec::new(),
        };
        inner.into_iter().for_each(|value| self.gaps(value.get(), &within[1..], found));
    }
}

/// The schema of stored states, in which these fields are optional.
pub(super) fn optional(schema: &Value, fields: &[Filled]) -> Value {
    // A definition may serve several places, of which only some have the field's default.
    let is_inline = fields.iter().all(|field| field.is_inline_in(schema));
    let schema = &*if is_inline { Cow::Borrowed(schema) } else { Schema::new(schema).inlined() };
    let mut relaxed = schema.clone();
    for field in fields {
        let object = field.pointer_in(schema).and_then(|pointer| relaxed.pointer_mut(&pointer));
        if let Some(required) = object.and_then(|object| object.get_mut("required")?.as_array_mut()) {
            required.retain(|name| *name != field.name);
        }
    }
    relaxed
}

/// Appends the missing fields to their objects. It edits the text, so that all keys keep their order.
pub(super) fn fill<'a>(fields: &[Filled], state: &'a str) -> Cow<'a, str> {
    fields.iter().fold(Cow::Borrowed(state), |state, field| {
        let mut objects = Vec::new();
        field.gaps(state.trim(), &field.within, &mut objects);
        if objects.is_empty() {
            return state;
        }
        objects.sort_by_key(|object| object.as_ptr());
        let (member, mut filled, mut copied) = (format!("{}:{}", json!(field.name), field.value), String::new(), 0);
        for object in objects {
            let brace = object.as_ptr().addr() - state.as_ptr().addr() + object.len() - 1;
            let comma = if object[1..].trim_start() == "}" { "" } else { "," };
            filled.extend([&state[copied..brace], comma, &member]);
            copied = brace;
        }
        Cow::Owned(filled + &state[copied..])
    })
}

fn requires(object: &Value, name: &str) -> bool {
    Schema::new(object).requires(name)
}

fn is_value(json: &RawValue, value: &Value) -> bool {
    serde_json::from_str::<Value>(json.get()).is_ok_and(|own| own == *value)
}

/// The forms of a union that can have fields, each with its JSON Pointer. There are none unless a value shows which one it has. A
/// schema that is no union is its own only form.
fn forms(schema: &Value) -> Vec<(Turn, String, &Value)> {
    let union = ["anyOf", "oneOf"].into_iter().find_map(|keyword| Some((keyword, schema[keyword].as_array()?)));
    let mut all: Vec<(String, &Value)> = match union {
        Some((keyword, all)) => all.iter().enumerate().map(|(at, form)| (format!("/{keyword}/{at}"), form)).collect(),
        None => vec![(String::new(), schema)],
    };
    all.retain(|(_, form)| form["type"].as_str().is_none_or(|name| name == "object" || name == "array"));
    let tags = |name: &String| {
        let values: Vec<&Value> = all.iter().map(|(_, form)| tag_of(form, name)).collect::<Option<_>>()?;
        let are_distinct = values.iter().enumerate().all(|(at, value)| !values[..at].contains(value));
        are_distinct.then(|| values.into_iter().map(|value| Some((name.clone(), value.clone()))).collect::<Vec<_>>())
    };
    let tags = members(all.first().and_then(|(_, form)| form.get("properties"))).find_map(|(name, _)| tags(name));
    let tags = tags.unwrap_or_else(|| if all.len() == 1 { vec![None] } else { Vec::new() });
    tags.into_iter().zip(all).map(|(tag, (pointer, form))| (Turn::Form { tag }, pointer, form)).collect()
}

/// The only value of a field that every stored object of this form has.
fn tag_of<'a>(form: &'a Value, name: &str) -> Option<&'a Value> {
    let field = &form["properties"][name];
    let [only] = Schema::new(field).listed()? else { return None };
    let is_exact = only.is_string() || only.is_boolean() || only.is_i64();
    (is_exact && requires(form, name) && field.get("default").is_none()).then_some(only)
}

/// The keyword whose schema applies to all elements of an array or a record.
fn elements(schema: &Value) -> Option<&'static str> {
    let has = |keyword: &str| schema.get(keyword).is_some();
    match (schema["items"].is_object(), schema["additionalProperties"].is_object()) {
        (true, false) if !has("prefixItems") && !has("properties") => Some("items"),
        (false, true) if !has("properties") && !has("patternProperties") => Some("additionalProperties"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_fields_are_appended_wherever_their_object_is() {
        let line = json!({ "properties": { "n": { "default": 1 }, "m": { "default": 2 } }, "required": ["n"] });
        let fields =
            json!({ "tag": { "default": "é" }, "list": { "items": line }, "map": { "additionalProperties": line } });
        let schema = json!({ "properties": fields, "required": ["tag", "list"] });
        let all = Filled::all_in(&schema);
        assert_eq!(all.iter().map(Filled::path).collect::<Vec<_>>(), ["state.tag", "state.map[].n", "state.list[].n"]);
        assert_eq!(
            fill(&all, r#"{"map":{"z":{},"\"":{"m":0}},"list":[{"n":5},null,{ }]} "#),
            r#"{"map":{"z":{"n":1},"\"":{"m":0,"n":1}},"list":[{"n":5},null,{ "n":1}],"tag":"é"} "#
        );
        assert!(matches!(fill(&all, r#"{"tag":null,"list":[]}"#), Cow::Borrowed(_)));
        assert_eq!(Filled::all_in(&optional(&schema, &all)), []);
        assert_eq!(
            ["list[].n", "list[].n.a", "list", "n"].map(|field| all[2].covers(&FieldPath::parse(field))),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_field_of_a_union_reaches_only_its_form() {
        let form =
            |tag: Value, n: u8| json!({ "properties": { "is": tag, "n": { "default": n } }, "required": ["is", "n"] });
        let (a, b) = (form(json!({ "const": "a" }), 1), form(json!({ "enum": ["b"] }), 2));
        let fields = json!({
            "tagged": { "items": { "oneOf": [a, { "type": "null" }, b] } },
            "alone": { "anyOf": [form(json!({}), 3), { "type": "null" }] },
            "alike": { "anyOf": [a, form(json!({ "const": "a" }), 4)] },
        });
        let schema = json!({ "properties": fields });
        let all = Filled::all_in(&schema);
        assert_eq!(
            fill(&all, r#"{"tagged":[{"is":"b"},null,{"is":"a"},{"is":"c"}],"alone":{},"alike":{"is":"a"}}"#),
            r#"{"tagged":[{"is":"b","n":2},null,{"is":"a","n":1},{"is":"c"}],"alone":{"n":3},"alike":{"is":"a"}}"#
        );
        assert_eq!(Filled::all_in(&optional(&schema, &all)), []);
        let stored = r#"{"within":["tagged",null,{"tag":["is","a"]}],"name":"n","value":1}"#;
        let read: Filled = serde_json::from_str(stored).unwrap();
        assert!(all.contains(&read) && read.covers(&FieldPath::parse("tagged[].n")));
        assert_eq!(serde_json::to_string(&read).unwrap(), stored);
    }
}
