//! The part of the document for one kind: schemas of its state, commands and results, and an operation per command. Only the
//! names of these schemas contain a dot: `cart.State`, `cart.add-item`, `org.issue.edit`. The kind ends at the last dot, so no two
//! names are the same. Pure.

use std::collections::BTreeMap;

use schemars::Schema;
use schemars::transform::{RecursiveTransform, ReplaceBoolSchemas, Transform};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use utoipa::openapi::path::{HttpMethod, PathItem};

use super::document::Paths;
use super::operation::{command, delete, state};
use super::schema::IndexDescription;
use super::{example, parameter};

/// The extension by which `/docs` sorts the operations of a kind.
pub(super) const ORDER: &str = "x-berth-order";

/// A kind as nodes describe it.
#[derive(Deserialize)]
pub(super) struct Description {
    pub(super) kind: String,
    state: Value,
    commands: BTreeMap<String, Value>,
    reply: Value,
    #[serde(default)]
    pub(super) events: BTreeMap<String, Value>,
    #[serde(default)]
    pub(super) indexes: Vec<IndexDescription>,
    #[serde(default, rename = "commandOrder")]
    command_order: Vec<String>,
    pub(super) language: Option<String>,
}

impl Description {
    /// True for the kinds that every node adds, such as `berth-consumer`.
    pub(super) fn is_system(&self) -> bool {
        self.kind.starts_with("berth-")
    }

    /// The first paragraph of the description of its state, which describes the kind in MCP too.
    pub(super) fn about(&self) -> Option<&str> {
        self.state.get("description")?.as_str()?.trim().split("\n\n").next()
    }

    pub(super) fn entity_path(&self) -> String {
        format!("/v1/entities/{}/{}", self.kind, parameter::id_template(&self.kind))
    }

    /// The commands, beginning with one that a new entity is likely to accept.
    pub(super) fn ordered_commands(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.commands.keys().map(String::as_str).collect();
        names.sort_by_key(|name| self.command_order.iter().position(|listed| listed == name));
        names
    }

    /// A valid body for the first of [`Self::ordered_commands`], if one can be made.
    pub(super) fn first_body_example(&self) -> Option<Value> {
        example::of(self.commands.get(*self.ordered_commands().first()?)?)
    }

    pub(super) fn number_commands(&self, document: &mut Value) {
        for (place, name) in self.ordered_commands().into_iter().enumerate() {
            document["paths"][format!("{}/{name}", self.entity_path())]["post"][ORDER] = json!(place);
        }
    }

    pub(super) fn add_paths(&self, paths: Paths) -> Paths {
        let kind = &self.kind;
        let entity = self.entity_path();
        let mut item = PathItem::new(HttpMethod::Get, state::of_kind(kind, &self.named("Entity")));
        item.delete = Some(delete::of_kind(kind));
        self.commands.iter().fold(paths.path(&entity, item), |paths, (name, schema)| {
            let description = schema.get("description").and_then(Value::as_str);
            let needs_body = refuses_empty(schema, schema, &mut BTreeMap::new());
            let arguments = self.named(name);
            let outcome = self.named("Outcome");
            let operation = command::of_kind(kind, name, description, &arguments, needs_body, &outcome);
            paths.path(format!("{entity}/{name}"), PathItem::new(HttpMethod::Post, operation))
        })
    }

    pub(super) fn add_schemas(&self, schemas: &mut Map<String, Value>) {
        for (name, schema) in [("State", &self.state), ("Reply", &self.reply)] {
            schemas.insert(self.named(name), self.component(name, schema));
        }
        for (name, schema) in &self.commands {
            schemas.insert(self.named(name), self.component(name, schema));
        }
        // The schemas of responses for any kind, specialized for this one.
        for name in ["Entity", "Outcome"] {
            let mut schema = schemas.get(name).cloned().unwrap_or_else(|| json!({}));
            for (member, known) in [("kind", None), ("state", Some("State")), ("reply", Some("Reply"))] {
                if let Some(described) = schema.pointer_mut(&format!("/properties/{member}")) {
                    *described = match known {
                        None => json!({ "type": "string", "const": self.kind }),
                        // The generators for TypeScript and Go write invalid code for a member whose only type is null.
                        Some("Reply") if self.reply["type"] == "null" => json!({ "description": "Always null." }),
                        Some("Reply") => json!({
                            "description": "Null in the replay of a command with `Berth-Sequence`.",
                            "anyOf": [self.reference("Reply"), { "type": "null" }],
                        }),
                        Some(known) => self.reference(known),
                    };
                }
            }
            schemas.insert(self.named(name), schema);
        }
    }

    pub(super) fn reference(&self, name: &str) -> Value {
        json!({ "$ref": format!("#/components/schemas/{}", self.named(name)) })
    }

    pub(super) fn named(&self, name: &str) -> String {
        format!("{}.{name}", self.kind)
    }

    /// Copies a schema into the components. Its references to parts of itself become references from the document's root.
    pub(super) fn component(&self, name: &str, schema: &Value) -> Value {
        let mut schema = schema.clone();
        move_references(&mut schema, &format!("#/components/schemas/{}", self.named(name)));
        if let Ok(schema) = <&mut Schema>::try_from(&mut schema) {
            RecursiveTransform(replace_boolean_subschemas).transform(schema);
        }
        schema
    }
}

/// True if the schema refuses `{}`, which a missing body stands for. `known` has the answers for references.
fn refuses_empty<'a>(schema: &'a Value, root: &'a Value, known: &mut BTreeMap<&'a str, bool>) -> bool {
    let list = |keyword: &str| schema.get(keyword).and_then(Value::as_array);
    let (empty, object) = (json!({}), json!("object"));
    let refuses_itself = schema == false
        || list("required").is_some_and(|names| !names.is_empty())
        || schema["minProperties"].as_u64().is_some_and(|least| least > 0)
        || schema["type"].as_str().is_some_and(|name| name != "object")
        || list("type").is_some_and(|names| !names.contains(&object))
        || list("enum").is_some_and(|values| !values.contains(&empty))
        || schema.get("const").is_some_and(|value| *value != empty);
    let reference = schema["$ref"].as_str();
    if let Some(reference) = reference.filter(|reference| !known.contains_key(reference)) {
        // This ends a circle.
        known.insert(reference, false);
        let target = berth_shared::schema::Schema::new(root).resolve(reference);
        let refuses = target.is_some_and(|target| refuses_empty(target.json(), root, known));
        known.insert(reference, refuses);
    }
    let target_refuses = reference.is_some_and(|reference| known[reference]);
    let mut refuses = |part: &'a Value| refuses_empty(part, root, known);
    refuses_itself
        || target_refuses
        || list("allOf").is_some_and(|parts| parts.iter().any(&mut refuses))
        || ["anyOf", "oneOf"].into_iter().filter_map(list).any(|forms| forms.iter().all(&mut refuses))
}

/// Client generators accept `true` as a schema only for `additionalProperties`. Nodes leave it within the values of maps too.
fn replace_boolean_subschemas(schema: &mut Schema) {
    if schema.as_object().is_some() {
        let mut objects = ReplaceBoolSchemas::default();
        objects.skip_additional_properties = true;
        objects.transform(schema);
    }
}

fn move_references(schema: &mut Value, root: &str) {
    match schema {
        Value::Object(members) => {
            for (name, member) in members {
                match member {
                    Value::String(reference) if name == "$ref" => {
                        if let Some(inside) = reference.strip_prefix('#') {
                            *reference = format!("{root}{inside}");
                        }
                    }
                    member => move_references(member, root),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| move_references(item, root)),
        _ => {}
    }
}

#[test]
fn a_body_is_optional_only_if_an_empty_one_fits() {
    let (needs, takes) = (json!({ "required": ["a"] }), json!({ "type": "object" }));
    for (schema, expected) in [
        (json!({ "oneOf": [needs, needs] }), true),
        (json!({ "anyOf": [needs, { "type": "null" }] }), true),
        (json!({ "anyOf": [needs, takes] }), false),
        (json!({ "allOf": [takes, needs] }), true),
        (json!({ "minProperties": 1 }), true),
        (json!({ "$ref": "#/$defs/a", "$defs": { "a": needs } }), true),
        (json!({ "$ref": "#" }), false),
        (json!({ "type": ["object", "null"], "required": [] }), false),
    ] {
        assert_eq!(refuses_empty(&schema, &schema, &mut BTreeMap::new()), expected, "{schema}");
    }
}
