//! A schema as a graph, with a node for each subschema and with its references resolved. It knows no values. Pure.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use jsonschema::{Draft, Registry, Validator, uri};
use serde_json::{Map, Value, json};

use super::library::Library;

pub(super) const ROOT: Id = Id(0);
/// The library's address for a schema that has no `$id`.
const BASE_URI: &str = "json-schema:///";
/// The keywords that have no subschemas.
const ASSERTIONS: [&str; 22] = [
    // It gives the bounds their scale, and words the messages of the others.
    berth_types::decimal::KEYWORD,
    berth_types::decimal::MINIMUM,
    berth_types::decimal::MAXIMUM,
    "type",
    "const",
    "enum",
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "multipleOf",
    "minLength",
    "maxLength",
    "pattern",
    "format",
    "minItems",
    "maxItems",
    "uniqueItems",
    "minProperties",
    "maxProperties",
    "required",
    "dependentRequired",
];

/// The index of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(pub(super) usize);

pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    /// False if the schema has older drafts, `$id` or dynamic references. The graph then only approximates it, which is
    /// enough to explain a refusal, but not to decide on one.
    pub(super) is_exact: bool,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) is_false: bool,
    pub(super) assertions: Assertions,
    /// The subschemas of `allOf`, and the targets of references.
    pub(super) all_of: Vec<Id>,
    pub(super) unions: Vec<Union>,
    /// The subschema of `not`, and its text for messages.
    pub(super) not: Option<(Id, String)>,
    pub(super) condition: Option<Id>,
    pub(super) then: Option<Id>,
    pub(super) otherwise: Option<Id>,
    /// Each applies to an object that has the member of that name.
    pub(super) dependent: Vec<(String, Id)>,
    pub(super) properties: BTreeMap<String, Id>,
    pub(super) pattern_properties: Vec<(Assertions, Id)>,
    pub(super) additional_properties: Option<Id>,
    pub(super) unevaluated_properties: Option<Id>,
    pub(super) property_names: Option<Id>,
    pub(super) prefix_items: Vec<Id>,
    pub(super) items: Option<Id>,
    pub(super) unevaluated_items: Option<Id>,
    pub(super) contains: Option<Contains>,
}

pub(super) struct Union {
    /// True for `oneOf`, false for `anyOf`.
    pub(super) is_exclusive: bool,
    pub(super) alternatives: Vec<Id>,
}

pub(super) struct Contains {
    pub(super) schema: Id,
    pub(super) count_min: f64,
    pub(super) count_max: f64,
}

/// Keywords without subschemas, which the library checks.
#[derive(Default)]
pub(super) struct Assertions {
    /// An object, or null if there are none.
    pub(super) keywords: Value,
    /// Compiled on first use.
    validator: OnceLock<Option<Box<Validator>>>,
}

impl Graph {
    /// `None` if a reference cannot be followed. It does not recurse, because a chain of references may be long.
    pub(super) fn new(schema: &Value) -> Option<Self> {
        let draft = Draft::Draft202012;
        let registry = Registry::new().draft(draft).add(BASE_URI, draft.create_resource_ref(schema)).ok()?;
        let registry = registry.prepare().ok()?;
        let root = registry.resolver(uri::from_str(BASE_URI).ok()?);
        let mut found = vec![(schema, root.in_subresource(draft.create_resource_ref(schema)).ok()?)];
        let mut ids = BTreeMap::from([(std::ptr::from_ref(schema), ROOT)]);
        let mut graph = Self { nodes: Vec::new(), is_exact: true };
        while let Some((schema, resolver)) = found.get(graph.nodes.len()).cloned() {
            let mut id_of = |schema, resolver| {
                *ids.entry(std::ptr::from_ref(schema)).or_insert_with(|| {
                    found.push((schema, resolver));
                    Id(found.len() - 1)
                })
            };
            let mut node = Node::new(schema, &mut |inner| {
                let inside = resolver.in_subresource(draft.create_resource_ref(inner));
                id_of(inner, inside.unwrap_or_else(|_| resolver.clone()))
            });
            for reference in ["$ref", "$dynamicRef"].into_iter().filter_map(|keyword| schema[keyword].as_str()) {
                let (target, resolver, _) = resolver.lookup(reference).ok()?.into_inner();
                // The library ignores these two.
                if !reference.is_empty() && !std::ptr::eq(target, schema) {
                    node.all_of.push(id_of(target, resolver));
                }
            }
            graph.nodes.push(node);
        }
        let is_approximated = |name: &str, says: &Value| match name {
            "$schema" => says.as_str().is_some_and(|uri| Draft::from_schema_uri(uri) != draft),
            "$id" | "$dynamicRef" | "$dynamicAnchor" => says.is_string(),
            "items" => says.is_array(),
            _ => false,
        };
        graph.is_exact = !super::has_member(schema, &is_approximated)
            && found.iter().all(|(schema, _)| schema.get("$schema").is_none() || std::ptr::eq(*schema, found[0].0));
        Some(graph)
    }

    pub(super) fn node(&self, id: Id) -> &Node {
        &self.nodes[id.0]
    }
}

impl Node {
    /// Reads everything but references.
    fn new<'s>(schema: &'s Value, id_of: &mut dyn FnMut(&'s Value) -> Id) -> Self {
        let mut node = Self { is_false: schema == false, ..Self::default() };
        let mut assertions = Map::new();
        for (keyword, says) in schema.as_object().into_iter().flatten() {
            let listed = says.as_array().into_iter().flatten();
            let named = says.as_object().into_iter().flatten();
            match keyword.as_str() {
                "allOf" => node.all_of.extend(listed.map(&mut *id_of)),
                "anyOf" | "oneOf" => {
                    let alternatives = listed.map(&mut *id_of).collect();
                    node.unions.push(Union { is_exclusive: keyword == "oneOf", alternatives });
                }
                "not" => node.not = Some((id_of(says), crate::json::shorten(says.to_string(), 200))),
                "if" => node.condition = Some(id_of(says)),
                "then" => node.then = Some(id_of(says)),
                "else" => node.otherwise = Some(id_of(says)),
                "dependentSchemas" | "dependencies" => {
                    node.dependent.extend(named.map(|(name, inner)| (name.clone(), id_of(inner))));
                }
                "properties" => node.properties.extend(named.map(|(name, inner)| (name.clone(), id_of(inner)))),
                "patternProperties" => node.pattern_properties.extend(
                    named.map(|(pattern, inner)| (Assertions::new(json!({ "pattern": pattern })), id_of(inner))),
                ),
                "additionalProperties" => node.additional_properties = Some(id_of(says)),
                "unevaluatedProperties" => node.unevaluated_properties = Some(id_of(says)),
                "propertyNames" => node.property_names = Some(id_of(says)),
                "prefixItems" | "items" if says.is_array() => node.prefix_items.extend(listed.map(&mut *id_of)),
                "items" => node.items = Some(id_of(says)),
                "unevaluatedItems" => node.unevaluated_items = Some(id_of(says)),
                "contains" => {
                    let count_min = schema["minContains"].as_f64().unwrap_or(1.0);
                    let count_max = schema["maxContains"].as_f64().unwrap_or(f64::INFINITY);
                    node.contains = Some(Contains { schema: id_of(says), count_min, count_max });
                }
                known if ASSERTIONS.contains(&known) => drop(assertions.insert(keyword.clone(), says.clone())),
                _ => {}
            }
        }
        // In `dependencies`, a list of names stands for a schema that requires them.
        if schema.is_array() {
            assertions.insert("required".to_owned(), schema.clone());
        }
        if !assertions.is_empty() {
            node.assertions = Assertions::new(assertions.into());
        }
        node
    }

    /// The subschemas that may apply to the same value as this one.
    pub(super) fn in_place(&self) -> impl Iterator<Item = Id> {
        let alternatives = self.unions.iter().flat_map(|union| &union.alternatives);
        let single = [self.not.as_ref().map(|(not, _)| *not), self.condition, self.then, self.otherwise];
        let dependent = self.dependent.iter().map(|(_, schema)| *schema);
        self.all_of.iter().chain(alternatives).copied().chain(single.into_iter().flatten()).chain(dependent)
    }

    /// The subschemas for members and items, of which at most one applies to each.
    pub(super) fn disjoint(&self) -> impl Iterator<Item = Id> {
        let rest = self.additional_properties.iter().chain(&self.items).chain(&self.property_names);
        self.properties.values().chain(&self.prefix_items).chain(rest).copied()
    }

    /// The other subschemas for members and items.
    pub(super) fn overlapping(&self) -> impl Iterator<Item = Id> {
        let patterns = self.pattern_properties.iter().map(|(_, schema)| *schema);
        let contains = self.contains.as_ref().map(|contains| contains.schema);
        patterns.chain(contains).chain(self.unevaluated_properties).chain(self.unevaluated_items)
    }
}

impl Assertions {
    fn new(keywords: Value) -> Self {
        Self { keywords, validator: OnceLock::new() }
    }

    /// `None` if the keywords are not valid in draft 2020-12.
    pub(super) fn validator(&self, library: &Library) -> Option<&Validator> {
        self.validator.get_or_init(|| library.options().build(&self.keywords).ok().map(Box::new)).as_deref()
    }

    pub(super) fn required(&self) -> impl Iterator<Item = &str> {
        self.keywords["required"].as_array().into_iter().flatten().filter_map(Value::as_str)
    }
}
