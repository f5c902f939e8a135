//! Finds numbers in valid JSON text that would change when stored, because no 64-bit integer or double represents them. Pure.

use serde_json::Value;

use berth_types::schema::Forms;

use super::json::push_segment;

/// A step on the path to a value.
enum Step<'a> {
    /// The name with its quotes; empty before the first member.
    Member(&'a str),
    Item(usize),
}

/// Returns a JSON Pointer (RFC 6901) to the first such number, except where the schema has a type, which defines its own range.
pub(super) fn altered(json: &str, schema: &Value) -> Option<String> {
    let mut way: Vec<Step<'_>> = Vec::new();
    let mut is_name = false;
    let mut at = 0;
    while let Some(sign) = json.as_bytes().get(at) {
        let start = at;
        at += 1;
        match sign {
            b'{' => way.push(Step::Member("")),
            b'[' => way.push(Step::Item(0)),
            b'}' | b']' => drop(way.pop()),
            b',' => {
                if let Some(Step::Item(index)) = way.last_mut() {
                    *index += 1;
                }
            }
            b'"' => {
                at = end_of_string(json, at);
                if let Some(Step::Member(name)) = way.last_mut().filter(|_| is_name) {
                    *name = &json[start..at];
                }
            }
            b'-' | b'0'..=b'9' => {
                let rest = &json[start..];
                let length = rest.find(|sign| !matches!(sign, '0'..='9' | '.' | 'e' | 'E' | '+' | '-'));
                at = start + length.unwrap_or(rest.len());
                if !is_kept(&json[start..at]) && !is_typed(schema, &way) {
                    return Some(pointer(&way));
                }
            }
            _ => {}
        }
        // In an object, a string after one of these is a member's name.
        match sign {
            b'{' | b',' => is_name = true,
            b' ' | b'\t' | b'\n' | b'\r' => {}
            _ => is_name = false,
        }
    }
    None
}

/// Returns the position after the closing quote of a string that begins before `at`.
fn end_of_string(json: &str, mut at: usize) -> usize {
    while let Some(sign) = json.as_bytes().get(at) {
        at += if *sign == b'\\' { 2 } else { 1 };
        if *sign == b'"' {
            break;
        }
    }
    at.min(json.len())
}

fn is_typed(schema: &Value, way: &[Step<'_>]) -> bool {
    let forms = way.iter().fold(Forms::new(schema), |forms, step| match step {
        Step::Member(name) => forms.member(&serde_json::from_str::<String>(name).unwrap_or_default()),
        Step::Item(_) => forms.items(),
    });
    !forms.is_empty() && !forms.is_free_form()
}

fn pointer(way: &[Step<'_>]) -> String {
    let mut pointer = String::new();
    for step in way {
        match step {
            Step::Member(name) => push_segment(&mut pointer, &serde_json::from_str::<String>(name).unwrap_or_default()),
            Step::Item(index) => push_segment(&mut pointer, &index.to_string()),
        }
    }
    pointer
}

/// True if a number is stored as it was written, as a 64-bit integer or a double. A double may be written with the fewest
/// digits that identify it, or with 17 as by many programs: both denote the same double.
fn is_kept(number: &str) -> bool {
    // A double holds any 15 digits exactly, but not any exponent.
    if number.len() <= 15 && !number.contains(['e', 'E']) {
        return true;
    }
    if number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok() {
        return true;
    }
    // As it is returned. Rust's own formatter picks other digits where two texts are equally short and near.
    let stored = number.parse().ok().and_then(serde_json::Number::from_f64);
    let Some((stored, shortest)) = stored.and_then(|stored| Some((stored.as_f64()?, stored.to_string()))) else {
        return false;
    };
    let written = Decimal::parse(number);
    written == Decimal::parse(&shortest) || written == Decimal::parse(&format!("{stored:.16e}"))
}

/// True if two JSON numbers have exactly the same magnitude, whatever their notation.
pub(super) fn is_same_magnitude(one: &str, other: &str) -> bool {
    Decimal::parse(one) == Decimal::parse(other)
}

/// The value of a number: `digits` × 10^`exponent`, without zeros at either end of the digits. It has no sign, because storing
/// never changes that.
#[derive(Debug, PartialEq, Eq)]
struct Decimal {
    digits: String,
    exponent: i64,
}

impl Decimal {
    fn parse(number: &str) -> Self {
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole.trim_start_matches('-'), fraction].concat();
        let digits = all.trim_end_matches('0');
        if digits.is_empty() {
            return Self { digits: String::new(), exponent: 0 };
        }
        // An exponent that does not fit is far beyond that of any double.
        let exponent = exponent.parse::<i64>().unwrap_or(i64::MAX / 2);
        let moved = all.len().cast_signed() as i64 - (digits.len() + fraction.len()).cast_signed() as i64;
        Self { digits: digits.trim_start_matches('0').to_owned(), exponent: exponent.saturating_add(moved) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers_that_a_double_does_not_hold_are_found() {
        for kept in [
            "0",
            "-0",
            "-0.0",
            "1.50",
            "1e3",
            "1E+3",
            "0.1",
            "9223372036854775807",
            "-9223372036854775808",
            "18446744073709551615",
            "1e23",
            "0.30000000000000004",
            "1.7976931348623157e308",
            "563000000000000.2",
            "5e-324",
            // As printed by C's %.17g, and by JavaScript for 2 ** 64.
            "0.10000000000000001",
            "18446744073709552000",
            "100000000000000000000000",
            "0.00000000000000000000",
        ] {
            assert!(is_kept(kept), "{kept}");
        }
        for altered in [
            "1234567890123456.78",
            "12345678901234567890123",
            "18446744073709551616",
            "-9223372036854775809",
            "0.1234567890123456789",
            "1e-400",
            "12345678901234.567",
            "563000000000000.3",
            "1.00000000000000000001",
            "0.1e-99999999999999999999",
        ] {
            assert!(!is_kept(altered), "{altered}");
        }
    }

    #[test]
    fn the_first_one_is_pointed_to() {
        const LONG: &str = "1234567890123456.78";
        for (json, place) in [
            (format!("{{\"value\":{LONG}}}"), "/value"),
            (format!("{{\"a\":[1,{{\"b/c\" : [\"x,{LONG}\\\"\",[],{LONG}]}}]}}"), "/a/1/b~1c/2"),
            (format!("{{\"a\":{{\"b\":1}}, \"\\u00fc\":{LONG}}}"), "/ü"),
            (format!("[{{}},\"a\",{LONG}]"), "/2"),
            (LONG.to_owned(), ""),
        ] {
            assert_eq!(altered(&json, &true.into()).as_deref(), Some(place), "{json}");
        }
        assert_eq!(altered(&format!("{{\"{LONG}\":\"{LONG}\",\"b\":[1.5,-2]}}"), &true.into()), None);
    }

    proptest! {
        #[test]
        fn every_double_and_every_integer_is_kept(double: f64, integer: i64) {
            prop_assume!(double.is_finite());
            prop_assert!(is_kept(&serde_json::to_string(&double).unwrap()));
            let long = format!("{double:.16e}");
            prop_assert!(is_kept(&long) && is_kept(&integer.to_string()));
        }

        #[test]
        fn a_number_is_kept_only_if_it_survives_a_round_trip(number in "-?[1-9][0-9]{0,24}(\\.[0-9]{1,20})?") {
            let read: serde_json::Value = serde_json::from_str(&number).unwrap();
            let written = read.to_string();
            let is_same = Decimal::parse(&written) == Decimal::parse(&number);
            // Where the digits differ, they are the 17 digits of the same double.
            let long = format!("{:.16e}", read.as_f64().unwrap());
            let is_long = Decimal::parse(&long) == Decimal::parse(&number);
            prop_assert_eq!(is_kept(&number), is_same || is_long);
        }
    }
}
