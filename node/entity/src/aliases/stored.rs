//! Compares a stored event or state with what its type makes of it today. Pure.

use serde_json::Value;

use berth_types::schema::Schema;

use super::survey::{Survey, is_declared};
use crate::json::has_same_content;

/// Reads a text with the type, and writes the result. `None` if the type refuses the text.
pub(crate) type RoundTrip<'a> = &'a dyn Fn(&str) -> Option<Value>;

/// The path of the first field whose stored value the type drops.
pub(crate) fn unread_field(schema: &Value, json: &str, round_trip: RoundTrip<'_>) -> Option<String> {
    if is_declared(Schema::new(schema), &serde_json::from_str(json).ok()?) {
        return None;
    }

    let reads = |json: &str| round_trip(json).is_some();
    let whole = round_trip(json)?;
    let survey = Survey::new(schema, json, &reads, usize::MAX)?;

    // A parser that is not derived may use a member although it accepts it twice. That shows in its result, unless a
    // default makes each result another one.
    let is_same = |json: &str| round_trip(json).is_some_and(|other| has_same_content(&whole, &other));
    let unread = survey.unknown_members().find(|(_, hidden)| is_same(hidden) || !is_same(json));
    unread.map(|(path, _)| path.to_owned())
}

/// True if a text that the type reads has a field or a variant under an alias.
pub(crate) fn has_aliases(schema: &Value, json: &str, round_trip: RoundTrip<'_>) -> bool {
    let reads = |json: &str| round_trip(json).is_some();
    let Some(survey) = Survey::new(schema, json, &reads, usize::MAX) else { return false };

    // A map accepts a key twice, as if it were unknown. If its keys are variants, it refuses one that really is unknown.
    survey.has_aliases() || survey.unknown_members().any(|(_, hidden)| !reads(&hidden))
}
