//! Compares the numeric limits of a form with those of a new schema.

use serde_json::{Map, Value};

use berth_types::decimal::{self, KEYWORD, MAXIMUM, MINIMUM, UNITS_MAX};

use super::forms::{Form, Type};
use crate::script::schemas::SAFE_MAX;

/// Returns a keyword of `new` that may refuse a value of the form.
pub(super) fn narrowed(form: &Form<'_>, new: &Map<String, Value>) -> Option<&'static str> {
    let old = |keyword: &str| form.get(keyword).and_then(Value::as_f64);
    let now = |keyword: &str| new.get(keyword).and_then(Value::as_f64);
    let size = |[min, max]: [&'static str; 2]| {
        let raised = now(min).filter(|limit| *limit > old(min).unwrap_or(0.0)).map(|_| min);
        raised.or(now(max).filter(|limit| *limit < old(max).unwrap_or(f64::INFINITY)).map(|_| max))
    };
    match form.type_ {
        Type::String => size(["minLength", "maxLength"]).or_else(|| narrowed_decimal(form, new)),
        Type::Object => size(["minProperties", "maxProperties"]),
        Type::Array => {
            let is_set = |says: Option<&Value>| says.is_some_and(|says| says == true);
            let is_new_set = is_set(new.get("uniqueItems")) && !is_set(form.get("uniqueItems"));
            size(["minItems", "maxItems"]).or(is_new_set.then_some("uniqueItems"))
        }
        Type::Integer | Type::Fraction => {
            let is_integer = form.type_ == Type::Integer;
            let bounds = [(1.0, ["maximum", "exclusiveMaximum"]), (-1.0, ["minimum", "exclusiveMinimum"])];
            let bound = bounds.into_iter().find_map(|(sign, keywords)| {
                let [old, now] = [keywords.map(old), keywords.map(now)].map(|limits| limits.map(|it| Some(it? * sign)));
                lowered(old, now, is_integer).map(|place| keywords[place])
            });
            let mut steps = old("multipleOf").into_iter().chain(is_integer.then_some(1.0));
            let is_coarser = now("multipleOf").is_some_and(|step| !steps.any(|old| old % step == 0.0));
            bound.or(is_coarser.then_some("multipleOf"))
        }
        Type::Null | Type::Boolean => None,
    }
}

/// The caller has checked that both have the same scale.
fn narrowed_decimal(form: &Form<'_>, new: &Map<String, Value>) -> Option<&'static str> {
    let scale = u8::try_from(new.get(KEYWORD)?.as_u64()?).ok()?;
    [(MINIMUM, -1), (MAXIMUM, 1)].into_iter().find_map(|(keyword, sign)| {
        let reach = |says: Option<&Value>| {
            says.and_then(|it| decimal::bound(it, scale)).map_or(UNITS_MAX, |units| units * sign)
        };
        (reach(new.get(keyword)) < reach(form.get(keyword))).then_some(keyword)
    })
}

/// Each side has an inclusive and an exclusive upper limit. Returns the place of a new one that is lower.
fn lowered(old: [Option<f64>; 2], new: [Option<f64>; 2], is_integer: bool) -> Option<usize> {
    let [mut highest, above] = old.map(|limit| limit.unwrap_or(f64::INFINITY));
    if is_integer {
        // No script can write a larger one.
        highest = highest.floor().min(above.ceil() - 1.0).min(SAFE_MAX);
    }
    let is_lower = [
        new[0].is_some_and(|limit| limit < highest && limit < above),
        new[1].is_some_and(|limit| limit <= highest && limit < above),
    ];
    is_lower.iter().position(|is_lower| *is_lower)
}
