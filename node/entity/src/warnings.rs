//! Finds the declarations of kinds in Rust that do less than they seem to. Released programs have them, so they are
//! never refused. Scripts get their warnings from a deployment. Pure.

use std::collections::BTreeSet;

use berth_types::field_path::{FieldPath, Step};
use berth_types::index;
use berth_types::schema::{Forms, Schema};

use crate::Registry;

/// The pattern that schemars gives to the texts of `rust_decimal` and `bigdecimal`.
const FOREIGN_DECIMAL: &str = r"^-?\d+(\.\d+)?$";

const COMPARES_AS_TEXT: &str = "is a rust_decimal or a bigdecimal, which queries compare as text, so that 9.50 is \
    greater than 100; use berth_node::entity::Decimal";
const IS_SKIPPED: &str = "may be left out by skip_serializing_if, and queries then see null instead of its value; \
    remove that attribute, and raise STATE_VERSION";
const HAS_FIELDS: &str = "has variants with fields, which queries see as null; index a field that has only the \
    variant's name";

/// The sentences for the author of the kinds.
pub fn of(registry: &Registry) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for kind in registry.iter().filter(|kind| kind.script().is_none()) {
        let (name, state) = (kind.name(), Forms::new(kind.state_schema()));

        let indexes = registry.indexes(name).into_iter().flat_map(|indexes| indexes.iter());
        for field in indexes.flat_map(|index| index.layout.fields()).filter(|it| !index::is_built_in(it.name())) {
            let sentence = |flaw| format!("the indexed field {} of kind {name} {flaw}", field.name());
            warnings.extend(flaws(&state, &field.path).map(sentence));
        }

        warnings.extend(kind.unenforced_formats().into_iter().map(|[command, pointer, format]| {
            format!(
                "the command {command} of kind {name} takes any text at '{pointer}', because its format {format} is \
                 not checked in Rust; add a pattern, or use a type that checks the text"
            )
        }));
    }
    warnings
}

fn flaws(state: &Forms<'_>, path: &FieldPath) -> impl Iterator<Item = &'static str> + use<> {
    let forms = state.at(path);
    let checks = [
        (forms.iter().any(|form| form.json()["pattern"] == FOREIGN_DECIMAL), COMPARES_AS_TEXT),
        (skips_a_value(state, path), IS_SKIPPED),
        (forms.iter().any(|form| form.properties().next().is_some()), HAS_FIELDS),
    ];
    checks.into_iter().filter_map(|(applies, flaw)| applies.then_some(flaw))
}

/// True if the field, or a struct around it, may be missing although it is no `Option`.
fn skips_a_value(state: &Forms<'_>, path: &FieldPath) -> bool {
    let (mut forms, mut is_skipped) = (state.clone(), false);
    for step in path.steps() {
        (is_skipped, forms) = match step {
            Step::Member(name) if forms.declares(name) => {
                let skips = |form: Schema<'_>| !form.requires(name) && form.property(name).is_some_and(is_never_null);
                (is_skipped || forms.iter().any(skips), forms.member(name))
            }
            // A map or a list is skipped when it is empty, and then has nothing to index anyway.
            Step::Member(name) => (false, forms.member(name)),
            Step::Elements => (false, forms.items()),
        };
    }
    is_skipped
}

fn is_never_null(schema: Schema<'_>) -> bool {
    !schema.is_free_form() && !schema.alternatives().chain([schema]).any(|form| form.has_type("null"))
}
