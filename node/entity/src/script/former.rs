//! What the earlier state versions of a kind have declared, as far as the sums of its roll-ups need that. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use berth_types::field_path::FieldPath;
use berth_types::index::{self, TypedField};
use berth_types::schema::{Forms, Schema};

use super::Definition;
use super::manifest::Rule;

/// A field at this depth stands for all that are within it.
const DEPTH_MAX: usize = 4;

/// By state version. An entry holds up to the next one, and the last one up to the present version. Release 0.7.0 wrote none, so a
/// version before the first entry counts as having had everything. Its JSON is stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FormerVersions(BTreeMap<u32, Version>);

/// What the last deployment of one state version has declared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Version {
    /// The fields that its states may have, each as names that are joined by dots, with the types of its single values.
    fields: BTreeMap<String, BTreeSet<String>>,
    /// The types of the events that it may have written.
    events: BTreeSet<String>,
    /// The fields that its rules for reading name.
    readers: BTreeSet<String>,
}

impl FormerVersions {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Those of the deployment that follows `before`.
    pub(super) fn after(before: &Definition, next_version: u32) -> Self {
        let mut versions = before.former_versions.0.clone();
        versions.retain(|version, _| *version < next_version);
        if next_version > before.state_version {
            let own = Version::of(before);
            if versions.values().next_back() != Some(&own) {
                versions.insert(before.state_version, own);
            }
        }
        Self(versions)
    }

    /// True if no state of this earlier version can have the field.
    pub(crate) fn lacks_field(&self, version: u32, field: &str) -> bool {
        if index::is_built_in(field) {
            return false;
        }
        let field = FieldPath::literal(field);
        let overlaps = |own: &String| {
            let path = FieldPath::literal(own);
            own.is_empty() || field.is_within(&path) || path.is_within(&field)
        };
        self.at(version).is_some_and(|declared| !declared.fields.keys().any(overlaps))
    }

    /// True if some earlier version lacks the field.
    pub fn has_lacked(&self, field: &str) -> bool {
        self.0.keys().any(|version| self.lacks_field(*version, field))
    }

    pub(crate) fn lacks_event(&self, version: u32, event: &str) -> bool {
        self.at(version).is_some_and(|declared| !declared.events.contains(event))
    }

    /// True if a rule for reading has named the field in this earlier version, and in all that followed it.
    pub(crate) fn has_read_rule_since(&self, version: u32, field: &str) -> bool {
        let later = self.0.range(version..).map(|(_, declared)| declared);
        self.at(version).into_iter().chain(later).all(|declared| declared.readers.contains(field))
    }

    fn at(&self, version: u32) -> Option<&Version> {
        self.0.range(..=version).next_back().map(|(_, declared)| declared)
    }
}

impl Definition {
    /// By state version, whether one of these fields was missing or had another type. An entry holds up to the next one.
    pub fn changes_of(&self, fields: &[&str]) -> BTreeMap<u32, bool> {
        let former = &self.former_versions;
        let differs = |version: u32, declared: &Version, field: &str| {
            let had_other_type = |types: &BTreeSet<String>| !types.is_subset(&types_of(self, field));
            former.lacks_field(version, field) || declared.fields.get(field).is_some_and(had_other_type)
        };
        let earlier = former
            .0
            .iter()
            .map(|(version, declared)| (*version, fields.iter().any(|field| differs(*version, declared, field))));
        earlier.chain([(self.state_version, false)]).collect()
    }
}

impl Version {
    fn of(definition: &Definition) -> Self {
        let schemas = definition.former_state_schemas().iter().chain([&definition.state]);
        let mut fields = BTreeSet::new();
        add_fields(&Forms::of(schemas.map(Schema::new)), &[], &mut fields);

        let reading = definition.access.iter().filter(|rule| matches!(rule, Rule::Read { .. }));
        Self {
            fields: fields.into_iter().map(|field| (field.clone(), types_of(definition, &field))).collect(),
            events: definition.events.keys().chain(definition.lineage.former_events.keys()).cloned().collect(),
            readers: reading.flat_map(|rule| rule.callers().fields()).cloned().collect(),
        }
    }
}

fn types_of(definition: &Definition, field: &str) -> BTreeSet<String> {
    let types = TypedField::new(&definition.state, field).map_or_default(|field| field.types);
    let named = [("boolean", types.boolean), ("number", types.number), ("text", types.text)];
    named.into_iter().filter(|(_, is_held)| *is_held).map(|(name, _)| name.to_owned()).collect()
}

/// Adds the innermost fields of the value at `path`. A map stands for all its members.
fn add_fields(forms: &Forms<'_>, path: &[&str], fields: &mut BTreeSet<String>) {
    let names = forms.fields();
    let is_whole = forms.is_free_form() || !forms.unnamed().is_empty() || path.len() == DEPTH_MAX;
    if is_whole || (names.is_empty() && !path.is_empty()) {
        fields.insert(path.join("."));
        return;
    }
    for name in names {
        add_fields(&forms.member(name), &[path, &[name]].concat(), fields);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn stored_versions_keep_their_meaning() {
        let stored = json!({
            "1": { "fields": { "owner": ["text"], "place.site": ["number"], "tags": [] }, "events": ["set"], "readers": ["owner"] },
            "3": { "fields": { "owner": ["text"] }, "events": [], "readers": [] },
            "4": { "fields": { "": [] }, "events": [], "readers": ["owner"] },
        });
        let versions: FormerVersions = serde_json::from_value(stored.clone()).unwrap();
        assert_eq!(json!(versions), stored);

        let lacking = |field: &str| [0, 1, 2, 3, 4].map(|version| versions.lacks_field(version, field));
        assert_eq!(lacking("owner"), [false; 5]);
        assert_eq!(lacking("place.spot"), [false, true, true, true, false]);
        for field in ["place", "place.site", "tags.any"] {
            assert_eq!(lacking(field), [false, false, false, true, false], "{field}");
        }
        assert_eq!([0, 2, 3].map(|version| versions.lacks_event(version, "set")), [false, false, true]);
        assert_eq!([0, 2, 4].map(|version| versions.has_read_rule_since(version, "owner")), [false, false, true]);
    }
}
