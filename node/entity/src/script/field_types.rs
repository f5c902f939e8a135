//! Finds the times and decimals that a kind's indexes and unique fields would compare as plain text. Such a query gives wrong
//! answers without any error, so the developer must learn of it from the deployment. Pure.

use std::collections::BTreeSet;

use berth_types::schema::{Forms, Schema, TextType};

use super::{Change, Definition, Terms};

/// The format that `js/standard.js` gives to a library's time that may lack its offset.
const LOCAL_TIME: &str = "date-time-local";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Meaning {
    Time,
    Decimal,
}

/// Returns the warnings. An index that would compare times as text is refused, except in a rollback. The error
/// continues a sentence that begins with the kind.
pub(super) fn check(
    kind: &str,
    before: Option<&Definition>,
    after: &Definition,
    terms: &Terms,
) -> Result<Vec<Change>, String> {
    if after.is_removed {
        return Ok(Vec::new());
    }
    let mut warnings = Vec::new();
    let indexed_before = before.map_or_default(indexed_fields);
    for field in indexed_fields(after) {
        let now = meaning(after, &field);
        let earlier = before.filter(|_| indexed_before.contains(&field)).and_then(|before| meaning(before, &field));
        let flaw = if now.is_none() { flaw(after, &field) } else { None };
        if let Some((Meaning::Time, cause)) = flaw.filter(|_| !terms.is_rollback) {
            return Err(format!("has an index that would compare the time {field} as text, because {cause}"));
        }
        let keeps_states =
            |before: &&Definition| before.state_version == after.state_version && terms.may_have_entities(kind);
        if now == Some(Meaning::Time) && before.filter(keeps_states).is_some_and(|before| is_plain_text(before, &field))
        {
            warnings.push(format!(
                "the indexed field {field} becomes a time, so queries count entities with other text there as unreadable; convert \
                 such text with a migration"
            ));
        }
        let lost = earlier.filter(|_| now.is_none()).map(|earlier| format!("is no longer {}, and ", earlier.name()));
        if lost.is_some() || flaw.is_some() {
            let cause = flaw.map_or_default(|(_, cause)| format!(", because {cause}"));
            warnings.push(format!("the indexed field {field} {}compares as text{cause}", lost.unwrap_or_default()));
        }
    }
    if let Some(before) = before.filter(|_| terms.may_have_entities(kind)) {
        let kept = after.unique().iter().filter(|it| before.unique().iter().any(|old| old.field == it.field));
        for field in kept.map(|unique| unique.field) {
            if meaning(before, field) != meaning(after, field) {
                warnings.push(format!(
                    "the unique field {field} becomes a time or a decimal, or stops being one, so others can take its stored values \
                     until each entity claims its own again"
                ));
            }
        }
    }
    Ok(warnings.into_iter().map(|text| Change::warning(kind, text)).collect())
}

impl Meaning {
    fn of(text: TextType) -> Option<Self> {
        match text {
            TextType::Plain => None,
            TextType::Time | TextType::Timestamp => Some(Self::Time),
            TextType::Decimal { .. } => Some(Self::Decimal),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Time => "a time",
            Self::Decimal => "a decimal",
        }
    }
}

/// In their canonical spellings.
fn indexed_fields(definition: &Definition) -> BTreeSet<String> {
    let fields = definition.indexes().flat_map(|(_, index)| index.on.into_iter().chain(index.with));
    fields.filter_map(|field| Some(Schema::new(&definition.state).field(&field).ok()?.path.to_string())).collect()
}

/// `None` if the field compares as it is written.
fn meaning(definition: &Definition, field: &str) -> Option<Meaning> {
    let field = Schema::new(&definition.state).field(field).ok()?;
    Meaning::of(field.text_type()?).filter(|meaning| *meaning == Meaning::Time || !field.types.number)
}

fn is_plain_text(definition: &Definition, field: &str) -> bool {
    Schema::new(&definition.state).field(field).is_ok_and(|field| field.text_type() == Some(TextType::Plain))
}

/// For a field without a [`meaning`]: the one that some of its values have, and why it does not count.
fn flaw(definition: &Definition, field: &str) -> Option<(Meaning, &'static str)> {
    let path = Schema::new(&definition.state).field(field).ok()?.path;
    let forms = Forms::new(&definition.state).at(&path);
    if forms.iter().any(|form| form.json()["format"] == LOCAL_TIME) {
        let cause =
            "it may lack an offset, and then is no instant. Require one, or declare a wall-clock time as plain text";
        return Some((Meaning::Time, cause));
    }
    let cause = "its union has other forms too. Use null for a missing value, or a second field";
    forms.iter().find_map(|form| Meaning::of(form.text_type())).map(|meaning| (meaning, cause))
}
