//! Follows a value through a schema, with all references and unions resolved at each place. Pure.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Schema;
use crate::field_path::{FieldPath, Step};

static ANYTHING: Value = Value::Bool(true);

/// The subschemas that may apply at one place of a value, each once. That of null is left out.
#[derive(Clone, Debug)]
pub struct Forms<'a>(Vec<Schema<'a>>);

impl<'a> Forms<'a> {
    /// The forms of a whole value. `Value::Null` stands for a missing schema.
    pub fn new(root: &'a Value) -> Self {
        Self::of([Schema::new(root)])
    }

    /// These subschemas, and all to which their references and unions lead.
    pub fn of(schemas: impl IntoIterator<Item = Schema<'a>>) -> Self {
        let (mut waiting, mut seen, mut forms) = (Vec::from_iter(schemas), BTreeSet::new(), Vec::new());
        while let Some(schema) = waiting.pop() {
            let json = schema.json();
            if (json.is_object() || *json == true) && json["type"] != "null" && seen.insert(std::ptr::from_ref(json)) {
                forms.push(schema);
                waiting.extend(schema.alternatives());
            }
        }
        Self(forms)
    }

    pub fn iter(&self) -> impl Iterator<Item = Schema<'a>> {
        self.0.iter().copied()
    }

    /// True if only null can be here.
    pub fn is_empty(&self) -> bool {
        let only_leads_on = |form: Schema<'_>| {
            form.alternatives().next().is_some() && form.stated_types().is_none() && form.properties().next().is_none()
        };
        self.iter().all(only_leads_on)
    }

    /// True if any JSON may be here.
    pub fn is_free_form(&self) -> bool {
        self.iter().any(Schema::is_free_form)
    }

    /// True if the order of an array here has no meaning.
    pub fn is_set(&self) -> bool {
        self.iter().any(|form| form.json()["uniqueItems"] == true)
    }

    /// The names of the declared fields.
    pub fn fields(&self) -> BTreeSet<&'a str> {
        self.iter().flat_map(Schema::properties).map(|(name, _)| name).collect()
    }

    pub fn declares(&self, name: &str) -> bool {
        self.iter().any(|form| form.property(name).is_some())
    }

    /// The forms of an object's member, which is a field or an entry of a map.
    #[must_use]
    pub fn member(&self, name: &str) -> Self {
        match self.declares(name) {
            true => Self::of(self.iter().filter_map(|form| form.property(name))),
            false => self.inside(Schema::entries),
        }
    }

    /// The forms of an array's elements.
    #[must_use]
    pub fn items(&self) -> Self {
        self.inside(Schema::items)
    }

    /// The forms of all that has no declared name: an array's elements, and a map's values.
    #[must_use]
    pub fn unnamed(&self) -> Self {
        self.inside(|form| form.items().chain(form.entries()))
    }

    /// The forms of the values at a path.
    #[must_use]
    pub fn at(&self, path: &FieldPath) -> Self {
        path.steps().fold(self.clone(), |forms, step| match step {
            Step::Member(name) => forms.member(name),
            Step::Elements => forms.items(),
        })
    }

    /// Reads a path, and adds the `[]` that it leaves out between two names: `lines.sku` becomes `lines[].sku`.
    pub fn complete(&self, spelling: &str) -> FieldPath {
        let (path, mut forms) = (FieldPath::parse(spelling), self.clone());
        let following = path.names().skip(1).map(Some).chain([None]);
        FieldPath::of(path.segments().zip(following).map(|((name, is_marked), next)| {
            forms = forms.member(name);
            let is_only_in_items = |next| forms.member(next).is_empty() && !forms.items().member(next).is_empty();
            let is_array = is_marked || next.is_some_and(is_only_in_items);
            if is_array {
                forms = forms.items();
            }
            (name, is_array)
        }))
    }

    /// The same for all visits to one place of a recursive schema.
    pub fn identity(&self) -> BTreeSet<*const Value> {
        self.iter().map(|form| std::ptr::from_ref(form.json())).collect()
    }

    fn inside<I: Iterator<Item = Schema<'a>>>(&self, inner: impl Fn(Schema<'a>) -> I) -> Self {
        Self::of(self.iter().flat_map(|form| inner(form).chain(form.is_free_form().then(|| form.with(&ANYTHING)))))
    }
}
