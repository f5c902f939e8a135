//! Finds the fields of kinds in Rust whose index would give wrong answers. A deployment judges those of scripts. Pure.

use berth_types::field_path::{FieldPath, Step};
use berth_types::schema::{Forms, Schema};

/// The pattern that schemars gives to the texts of `rust_decimal` and `bigdecimal`.
const FOREIGN_DECIMAL: &str = r"^-?\d+(\.\d+)?$";
/// Its formats for the times of chrono and jiff that have no offset, or also have a zone.
const LOCAL_TIMES: [&str; 2] = ["partial-date-time", "zoned-date-time"];

const IS_FOREIGN_DECIMAL: &str = "is a rust_decimal or a bigdecimal, which queries would compare as text, so that 9.50 is \
    greater than 100; use berth_node::entity::Decimal";
const IS_LOCAL_TIME: &str = "is a local time, which queries would compare as text; use berth_node::entity::Timestamp, or a \
    String for a time on a wall clock";
const IS_SKIPPED: &str = "may be left out of the JSON, as by skip_serializing_if, and queries would then see null instead of \
    its value; remove that attribute and raise STATE_VERSION, or make the field an Option";
const HAS_FIELDS: &str = "has variants with fields, which queries would see as null; index a field that has only the \
    variant's name";

/// Continues a sentence that begins with the field.
pub(crate) fn find(state: &Forms<'_>, path: &FieldPath) -> Option<&'static str> {
    let forms = state.at(path);
    let checks = [
        (forms.iter().any(|form| form.json()["pattern"] == FOREIGN_DECIMAL), IS_FOREIGN_DECIMAL),
        (forms.iter().any(|form| LOCAL_TIMES.iter().any(|format| form.json()["format"] == *format)), IS_LOCAL_TIME),
        (skips_a_value(state, path), IS_SKIPPED),
        (forms.iter().any(|form| form.properties().next().is_some()), HAS_FIELDS),
    ];
    checks.into_iter().find_map(|(applies, flaw)| applies.then_some(flaw))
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
