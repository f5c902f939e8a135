//! Reduces the JSON Schemas of kinds to the named types that Python and Go need. What such types cannot express is left to the
//! cluster, or becomes [`Shape::Any`]. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::decimal;
use berth_shared::schema::{Forms, Schema, TextType};
use serde_json::{Map, Value};

use super::Kind;
use super::text::type_name;
use super::typescript::{decoded, list, resolve};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Shape {
    Any,
    Null,
    Boolean,
    /// With the schema's format, which may be empty.
    Integer(String),
    Number,
    Text,
    Constant(String),
    List(Box<Shape>),
    Map(Box<Shape>),
    Nullable(Box<Shape>),
    Named(String),
}

#[derive(Debug)]
pub(super) struct Declaration {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) body: Body,
    /// True if it is a command, or part of one.
    pub(super) is_sent: bool,
}

#[derive(Debug)]
pub(super) enum Body {
    Record(Vec<Field>),
    /// One of these texts.
    Choice(Vec<String>),
    Union(Vec<Shape>),
    /// It never refers to itself, except through a record.
    Alias(Shape),
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) shape: Shape,
    pub(super) is_required: bool,
}

/// A kind, with the names of its types.
#[derive(Debug)]
pub(super) struct Typed<'a> {
    pub(super) kind: &'a Kind,
    pub(super) name: String,
    pub(super) state: String,
    pub(super) reply: String,
    pub(super) commands: Vec<(&'a str, String)>,
    pub(super) events: Vec<(&'a str, String)>,
}

/// Gives out names that differ from all earlier ones.
#[derive(Debug, Default)]
pub(super) struct Names(BTreeSet<String>);

impl Names {
    pub(super) fn without(reserved: &[&str]) -> Self {
        Self(reserved.iter().map(|name| (*name).to_owned()).collect())
    }

    /// A name that is taken gets underscores at its end.
    pub(super) fn take(&mut self, mut name: String) -> String {
        while !self.0.insert(name.clone()) {
            name.push('_');
        }
        name
    }
}

/// The types of some kinds. A declaration comes after those that it uses, unless they are recursive.
#[derive(Debug)]
pub(super) struct Types {
    pub(super) names: Names,
    pub(super) declarations: Vec<Declaration>,
}

impl Types {
    pub(super) fn of<'a>(kinds: &'a [Kind], reserved: &[&str]) -> (Self, Vec<Typed<'a>>) {
        let mut types = Self { names: Names::without(reserved), declarations: Vec::new() };
        // These come first, because the kind `org.issue` and the command `issue` of `org` want the same name.
        let names: Vec<String> = kinds.iter().map(|kind| types.name(&kind.name)).collect();
        let typed = kinds.iter().zip(names).map(|(kind, name)| types.kind(kind, name)).collect();
        (types, typed)
    }

    pub(super) fn name(&mut self, words: &str) -> String {
        self.names.take(type_name(words))
    }

    pub(super) fn get(&self, name: &str) -> Option<&Declaration> {
        self.declarations.iter().find(|declaration| declaration.name == name)
    }

    /// The fields of the record with this name.
    pub(super) fn fields(&self, name: &str) -> Option<&[Field]> {
        match &self.get(name)?.body {
            Body::Record(fields) => Some(fields),
            _ => None,
        }
    }

    fn kind<'a>(&mut self, kind: &'a Kind, name: String) -> Typed<'a> {
        let state = self.document(&format!("{name} state"), &kind.state, false);
        let reply = self.document(&format!("{name} reply"), &kind.reply, false);
        let mut all = |schemas: &'a BTreeMap<String, Value>, suffix: &str, is_sent: bool| -> Vec<(&'a str, String)> {
            let named = schemas.iter().map(|(key, schema)| (key.as_str(), format!("{name} {key} {suffix}"), schema));
            named.map(|(key, words, schema)| (key, self.document(&words, schema, is_sent))).collect()
        };
        let (commands, events) = (all(&kind.commands, "", true), all(&kind.events, "data", false));
        Typed { kind, name, state, reply, commands, events }
    }

    /// Declares the type of a whole schema, and returns its name.
    fn document(&mut self, words: &str, document: &Value, is_sent: bool) -> String {
        let name = self.name(words);
        let mut reader = Reader { types: self, document, root: &name, is_sent, entered: BTreeMap::new() };
        reader.enter("#", document, &name);
        name
    }
}

/// Reads one schema, whose references lead into itself.
struct Reader<'a> {
    types: &'a mut Types,
    document: &'a Value,
    root: &'a str,
    is_sent: bool,
    /// The references that were followed. `None` while a cycle would lead through aliases alone, which Go forbids.
    entered: BTreeMap<String, Option<String>>,
}

impl Reader<'_> {
    /// Declares the schema of a reference under this name.
    fn enter(&mut self, reference: &str, schema: &Value, name: &str) {
        let is_record = |schema: &Value| schema["type"] == "object" && schema.get("properties").is_some();
        let forms = schema["oneOf"].as_array().or(schema["anyOf"].as_array());
        let may_recur = forms.map_or(is_record(schema), |forms| forms.iter().all(is_record));
        self.entered.insert(reference.to_owned(), may_recur.then(|| name.to_owned()));
        let body = self.body(schema, name);
        self.declare(name.to_owned(), description(schema), body);
        self.entered.insert(reference.to_owned(), Some(name.to_owned()));
    }

    fn declare(&mut self, name: String, description: String, body: Body) {
        self.types.declarations.push(Declaration { name, description, body, is_sent: self.is_sent });
    }

    /// The shape of a schema. If it needs a declaration, that is named after `words`.
    fn shape(&mut self, schema: &Value, words: &str) -> Shape {
        let body = self.body(schema, words);
        self.named(body, words)
    }

    fn named(&mut self, body: Body, words: &str) -> Shape {
        if let Body::Alias(shape) = body {
            return shape;
        }
        let name = self.types.name(words);
        self.declare(name.clone(), String::new(), body);
        Shape::Named(name)
    }

    fn body(&mut self, schema: &Value, words: &str) -> Body {
        let Some(keywords) = schema.as_object() else { return Body::Alias(Shape::Any) };
        let forms = [list(keywords, "oneOf"), list(keywords, "anyOf")].into_iter().find(|forms| !forms.is_empty());
        let parts = list(keywords, "allOf");
        let reference = keywords.get("$ref").and_then(Value::as_str);
        let sources = [forms.is_some(), reference.is_some(), keywords.contains_key("properties")];
        // Neither language has intersections.
        if sources.into_iter().filter(|is_source| *is_source).count() + parts.len() > 1 {
            return Body::Alias(Shape::Any);
        }
        if let Some(reference) = reference {
            return Body::Alias(self.referenced(reference));
        }
        if let Some(part) = parts.first() {
            return self.body(part, words);
        }
        if let Some(values) = values(schema) {
            return self.listed(&values, words);
        }
        let bodies = match forms {
            Some(forms) => {
                let is_single = forms.iter().filter(|form| form["type"] != "null").count() == 1;
                let named = |(place, form): (usize, &Value)| match is_single {
                    true => words.to_owned(),
                    false => format!("{words} {}", label(form, place)),
                };
                let names: Vec<String> = forms.iter().enumerate().map(named).collect();
                forms.iter().zip(names).map(|(form, words)| (self.body(form, &words), words)).collect()
            }
            None => {
                types(schema).into_iter().map(|name| (self.of_type(name, keywords, words), words.to_owned())).collect()
            }
        };
        self.any_of(bodies, words)
    }

    fn referenced(&mut self, reference: &str) -> Shape {
        if let Some(known) = self.entered.get(reference) {
            return known.clone().map_or(Shape::Any, Shape::Named);
        }
        let Some(schema) = resolve(reference, self.document) else { return Shape::Any };
        let name =
            self.types.name(&format!("{} {}", self.root, decoded(reference.rsplit('/').next().unwrap_or_default())));
        self.enter(reference, schema, &name);
        Shape::Named(name)
    }

    /// The type of a list of values.
    fn listed(&mut self, values: &[&Value], words: &str) -> Body {
        let texts: Vec<String> = values.iter().filter_map(|value| Some(value.as_str()?.to_owned())).collect();
        let mut bodies = match &texts[..] {
            [] => Vec::new(),
            [text] => vec![Body::Alias(Shape::Constant(text.clone()))],
            _ => vec![Body::Choice(texts)],
        };
        bodies.extend(values.iter().filter(|value| !value.is_string()).map(|value| {
            Body::Alias(match value {
                Value::Null => Shape::Null,
                Value::Bool(_) => Shape::Boolean,
                Value::Number(number) if number.is_i64() => Shape::Integer(String::new()),
                Value::Number(_) => Shape::Number,
                _ => Shape::Any,
            })
        }));
        self.any_of(bodies.into_iter().map(|body| (body, words.to_owned())).collect(), words)
    }

    /// Joins alternatives, each of which comes with the words for its name.
    fn any_of(&mut self, mut bodies: Vec<(Body, String)>, words: &str) -> Body {
        if bodies.len() == 1 {
            return bodies.remove(0).0;
        }
        let mut shapes = Vec::new();
        for (body, own_words) in bodies {
            // A document has taken its name already.
            let is_taken = own_words == words && self.types.names.0.contains(&type_name(words));
            let shape = self.named(body, &if is_taken { format!("{words} value") } else { own_words });
            if !shapes.contains(&shape) {
                shapes.push(shape);
            }
        }
        if shapes.is_empty() || shapes.contains(&Shape::Any) {
            return Body::Alias(Shape::Any);
        }
        match &shapes[..] {
            [shape] => Body::Alias(shape.clone()),
            [Shape::Null, shape] | [shape, Shape::Null] => Body::Alias(Shape::Nullable(Box::new(shape.clone()))),
            _ => Body::Union(shapes),
        }
    }

    fn of_type(&mut self, name: &str, keywords: &Map<String, Value>, words: &str) -> Body {
        let format = keywords.get("format").and_then(Value::as_str).unwrap_or_default();
        Body::Alias(match name {
            "null" => Shape::Null,
            "boolean" => Shape::Boolean,
            "integer" => Shape::Integer(format.to_owned()),
            "number" => Shape::Number,
            "string" => Shape::Text,
            "array" => Shape::List(Box::new(match keywords.get("items") {
                Some(items) if !keywords.contains_key("prefixItems") => self.shape(items, &format!("{words} item")),
                _ => Shape::Any,
            })),
            "object" => return self.object(keywords, words),
            _ => Shape::Any,
        })
    }

    fn object(&mut self, keywords: &Map<String, Value>, words: &str) -> Body {
        let members = |keyword: &str| keywords.get(keyword).and_then(Value::as_object).into_iter().flatten();
        let others = members("patternProperties").map(|(_, schema)| schema).chain(keywords.get("additionalProperties"));
        let others: Vec<&Value> = others.filter(|schema| **schema != false).collect();
        let is_closed =
            others.is_empty() && ["additionalProperties", "properties"].iter().any(|key| keywords.contains_key(*key));
        if members("properties").next().is_none() && !is_closed {
            let values =
                if let [schema] = others[..] { self.shape(schema, &format!("{words} value")) } else { Shape::Any };
            return Body::Alias(Shape::Map(Box::new(values)));
        }
        let required = list(keywords, "required");
        let fields = members("properties").map(|(name, schema)| Field {
            name: name.clone(),
            description: description(schema),
            shape: self.shape(schema, &format!("{words} {name}")),
            is_required: required.iter().any(|one| one == name),
        });
        Body::Record(fields.collect())
    }
}

/// All values of a schema that lists them. An enum of Rust with comments is a choice of such lists.
fn values(schema: &Value) -> Option<Vec<&Value>> {
    if let Some(all) = Schema::new(schema).listed() {
        return Some(all.iter().collect());
    }
    let forms = schema["oneOf"].as_array().or(schema["anyOf"].as_array())?;
    Some(forms.iter().map(values).collect::<Option<Vec<_>>>()?.concat())
}

/// The names of a schema's types. One with `properties` is an object even if it does not say so.
pub(super) fn types(schema: &Value) -> Vec<&str> {
    Schema::new(schema).type_names().unwrap_or_else(|| schema.get("properties").map(|_| "object").into_iter().collect())
}

/// Names an alternative after its tag or its only member, or else by its number.
fn label(form: &Value, place: usize) -> String {
    let members = form["properties"].as_object().into_iter().flatten();
    let tag = members.clone().find_map(|(_, member)| match values(member)?[..] {
        [value] => value.as_str(),
        _ => None,
    });
    let only = members.clone().next().filter(|_| members.count() == 1).map(|(name, _)| name.as_str());
    tag.or(only).map_or_else(|| (place + 1).to_string(), str::to_owned)
}

/// The schema's description. A decimal is text in every language, so only this tells it from other texts.
pub(super) fn description(schema: &Value) -> String {
    let of_decimal = Forms::new(schema).iter().find_map(|form| match form.text_type() {
        TextType::Decimal { scale } => Some(decimal::description(scale)),
        _ => None,
    });
    let own = schema["description"].as_str().map(str::to_owned);
    own.into_iter().chain(of_decimal).collect::<Vec<_>>().join("\n")
}
