//! Tells the forms of a union apart, and says what a value lacks for each. Pure.

use serde_json::Value;

use super::repair::{is_absent_marker, is_null};
use super::{Form, Schema, Type, list};

/// Limit on the forms in a hint, and on the faults for each.
const NAMED_MAX: usize = 8;
/// Limit on the characters of a name, or of a list of values.
const TEXT_MAX: usize = 100;

/// Names the forms, each with the faults of an object that has these members.
pub(super) fn for_union<'a>(schema: &Schema<'a>, forms: &[Form<'a>], members: &[(String, &str)]) -> String {
    let text = |form: &Form<'a>| match (form.of, &form.values) {
        (Type::Object, _) => match faults(schema, form, members) {
            faults if faults.is_empty() => "an object".to_owned(),
            faults => format!("an object {}", faults.join(" and ")),
        },
        (Type::Null, _) => "null".to_owned(),
        (_, Some(values)) => short(&list(values)),
        (_, None) => format!("a value of the type {}", form.type_name()),
    };
    let texts: Vec<String> = forms.iter().take(NAMED_MAX).map(text).collect();
    let more = if forms.len() > NAMED_MAX { ", or another form in the tool's schema" } else { "" };
    format!("{}{more}", texts.join(", or "))
}

/// The reasons why an object cannot be of this form: a member that is missing or unknown, or a tag with another value.
pub(super) fn faults<'a>(schema: &Schema<'a>, form: &Form<'a>, members: &[(String, &str)]) -> Vec<String> {
    let quoted = |name: &str| Value::from(short(name));
    let with = |name: &str, forms: &[Form<'a>]| match tags(forms) {
        Some(values) => format!("with {}: {}", quoted(name), short(&list(&values))),
        None => format!("with {}", quoted(name)),
    };
    let missing = form.required().filter(|name| !members.iter().any(|(given, _)| given == name));
    let missing = missing.map(|name| with(name, &schema.forms(&form.member(name))));
    let wrong = members.iter().filter_map(|(name, json)| {
        if form.is_optional(name) && (is_null(json) || is_absent_marker(json)) {
            return None;
        }
        let forms = schema.forms(&form.member(name));
        if forms.is_empty() {
            return Some(format!("without {}", quoted(name)));
        }
        (tags(&forms).is_some() && !forms.iter().any(|form| form.admits(json))).then(|| with(name, &forms))
    });
    missing.chain(wrong).take(NAMED_MAX).collect()
}

/// The only values that the forms allow, if all of them list their values.
fn tags<'a>(forms: &[Form<'a>]) -> Option<Vec<&'a Value>> {
    forms.iter().map(|form| form.values.clone()).collect::<Option<Vec<_>>>().map(|values| values.concat())
}

fn short(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}
