//! Follows a path through a JSON Schema, to tell the fields of a type from the keys of a map. Pure.

use serde_json::Value;

/// Limit on the references and alternatives that are followed for one place. Only a circular schema reaches it.
const DEPTH_MAX: usize = 16;
static ANYTHING: Value = Value::Bool(true);

/// The schemas that may apply at one place of a value. There are none if no value can be there.
#[derive(Clone, Debug)]
pub(crate) struct Schema<'a> {
    root: &'a Value,
    forms: Vec<&'a Value>,
}

impl<'a> Schema<'a> {
    /// `Value::Null` stands for a missing schema.
    pub(crate) fn new(root: &'a Value) -> Self {
        Self { root, forms: Vec::new() }.with([root])
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.forms.is_empty()
    }

    /// True if any JSON may be here.
    pub(crate) fn is_free_form(&self) -> bool {
        self.forms.iter().any(|form| is_free_form(form))
    }

    /// True if the order of an array here has no meaning.
    pub(crate) fn is_set(&self) -> bool {
        self.forms.iter().any(|form| form["uniqueItems"] == true)
    }

    /// The names of the declared fields.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &'a str> {
        let fields = self.forms.iter().filter_map(|form| form.get("properties")?.as_object());
        fields.flat_map(|fields| fields.keys().map(String::as_str))
    }

    pub(crate) fn declares(&self, name: &str) -> bool {
        self.forms.iter().any(|form| form["properties"].get(name).is_some())
    }

    /// The schema of an object's member, which is a field or an entry of a map.
    pub(crate) fn member(&self, name: &str) -> Self {
        match self.declares(name) {
            true => self.with(self.forms.iter().filter_map(|form| form.get("properties")?.get(name))),
            false => self.elements(),
        }
    }

    /// The schema of an array's items and of a map's values.
    pub(crate) fn elements(&self) -> Self {
        let of = |form: &&'a Value| {
            let form = *form;
            let single = ["items", "additionalProperties", "unevaluatedProperties"].map(|keyword| form.get(keyword));
            let patterns = form["patternProperties"].as_object().into_iter().flat_map(|patterns| patterns.values());
            let places = form["prefixItems"].as_array().into_iter().flatten();
            single.into_iter().flatten().chain(patterns).chain(places).chain(is_free_form(form).then_some(&ANYTHING))
        };
        self.with(self.forms.iter().flat_map(of))
    }

    /// The same for all visits to one place of a recursive schema.
    pub(crate) fn identity(&self) -> Vec<*const Value> {
        self.forms.iter().copied().map(std::ptr::from_ref).collect()
    }

    fn with(&self, schemas: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut found = Self { root: self.root, forms: Vec::new() };
        let mut seen = Vec::new();
        schemas.into_iter().for_each(|schema| found.add(schema, 0, &mut seen));
        found
    }

    fn add(&mut self, schema: &'a Value, depth: usize, seen: &mut Vec<&'a Value>) {
        let is_schema = schema.is_object() || *schema == true;
        if !is_schema || depth > DEPTH_MAX || seen.iter().any(|known| std::ptr::eq(*known, schema)) {
            return;
        }
        seen.push(schema);
        if schema["type"] != "null" {
            self.forms.push(schema);
        }
        let target = schema["$ref"].as_str().and_then(|target| self.root.pointer(target.strip_prefix('#')?));
        let alternatives = ["anyOf", "oneOf", "allOf"].into_iter().filter_map(|keyword| schema[keyword].as_array());
        alternatives.flatten().chain(target).for_each(|form| self.add(form, depth + 1, seen));
    }
}

/// Appends a segment to a JSON pointer (RFC 6901).
pub(crate) fn below(pointer: &str, name: &str) -> String {
    format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// Replaces the segments of a pointer that are no declared fields by `*`.
pub(crate) fn without_keys(pointer: &str, mut schema: Schema<'_>) -> String {
    let mut masked = String::new();
    for name in pointer.split('/').skip(1).map(|segment| segment.replace("~1", "/").replace("~0", "~")) {
        masked = below(&masked, if schema.declares(&name) { &name } else { "*" });
        schema = schema.member(&name);
    }
    masked
}

fn is_free_form(schema: &Value) -> bool {
    let limits = ["type", "enum", "const", "properties", "$ref", "anyOf", "oneOf", "allOf"];
    limits.into_iter().all(|keyword| schema.get(keyword).is_none())
}
