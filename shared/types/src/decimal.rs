//! Exact decimal numbers, such as amounts of money. In JSON they are text, because many parsers round numbers. Their *scale* is the
//! number of digits after the point, and their value is a count of *units*: 12.50 has 1250 units at the scale 2. Pure.

/// The keyword that marks a text as a decimal. Its value is the scale.
pub const KEYWORD: &str = "x-berth-decimal";
/// The keywords for the least and the greatest value of a decimal. Their values are decimals too.
pub const MINIMUM: &str = "x-berth-minimum";
pub const MAXIMUM: &str = "x-berth-maximum";
/// Limit on the digits before and after the point together, so that the units fit into 64 bits.
pub const DIGITS_MAX: u8 = 18;
/// Limit on the scale, which leaves one digit before the point.
pub const SCALE_MAX: u8 = DIGITS_MAX - 1;
/// The greatest count of units.
pub const UNITS_MAX: i64 = 10_i64.pow(DIGITS_MAX as u32) - 1;

/// Reasons why a text is no decimal of a scale, which each variant has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("a decimal is text such as \"{}\", without an exponent, blanks or separators", example(*.0))]
    Syntax(u8),
    #[error("the decimal may have at most {0} digits after the point; round it first")]
    TooFine(u8),
    #[error("the decimal may have at most {} digits before the point", DIGITS_MAX.saturating_sub(*.0))]
    TooLarge(u8),
}

/// Returns the units of a text such as `-12.5`. It accepts exactly the texts that [`pattern`] does, and never rounds.
pub fn parse(text: &str, scale: u8) -> Result<i64, Error> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
    let (whole, fraction) = digits.split_once('.').map_or((digits, None), |(whole, rest)| (whole, Some(rest)));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !fraction.is_none_or(is_digits) {
        return Err(Error::Syntax(scale));
    }
    let fraction = fraction.unwrap_or_default();
    let zeros = usize::from(scale).checked_sub(fraction.len()).ok_or(Error::TooFine(scale))?;
    if whole.len() + usize::from(scale) > usize::from(DIGITS_MAX) {
        return Err(Error::TooLarge(scale));
    }
    let digits = whole.bytes().chain(fraction.bytes()).chain(std::iter::repeat_n(b'0', zeros));
    Ok(sign * digits.fold(0, |units, digit| units * 10 + i64::from(digit - b'0')))
}

/// Like [`parse`], but also takes surplus zeros. Stored texts have none, and the rows of indexes rely on that.
pub fn parse_by_value(text: &str, scale: u8) -> Result<i64, Error> {
    parse(without_surplus_zeros(text, scale), scale)
}

/// Cuts the digits beyond the scale if they are all zeros, so that `3.000` becomes `3.00` at the scale 2.
pub fn without_surplus_zeros(text: &str, scale: u8) -> &str {
    let Some(point) = text.find('.') else { return text };
    match text.split_at_checked(point + 1 + usize::from(scale)) {
        Some((kept, surplus)) if !surplus.is_empty() && surplus.bytes().all(|digit| digit == b'0') => {
            if scale == 0 {
                &text[..point]
            } else {
                kept
            }
        }
        _ => text,
    }
}

/// The units of the value of [`MINIMUM`] or [`MAXIMUM`]. `None` if that is missing or does not fit the scale.
pub fn bound(value: &serde_json::Value, scale: u8) -> Option<i64> {
    parse_by_value(value.as_str()?, scale).ok()
}

/// The units nearest to these that lie within the bounds of a decimal's schema.
pub fn clamp(units: i64, schema: &serde_json::Value, scale: u8) -> i64 {
    let least = bound(&schema[MINIMUM], scale).unwrap_or(-UNITS_MAX);
    units.min(bound(&schema[MAXIMUM], scale).unwrap_or(UNITS_MAX)).max(least)
}

/// Writes units with exactly `scale` digits after the point. It also takes sums that have too many digits for a field.
pub fn format(units: i128, scale: u8) -> String {
    let scale = usize::from(scale);
    let digits = format!("{:0width$}", units.unsigned_abs(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    [if units < 0 { "-" } else { "" }, whole, if scale > 0 { "." } else { "" }, fraction].concat()
}

/// The `pattern` in the schema of a decimal. `t.decimal` writes the same.
pub fn pattern(scale: u8) -> String {
    let fraction = if scale > 0 { format!("([.][0-9]{{1,{scale}}})?") } else { String::new() };
    format!("^-?[0-9]{{1,{}}}{fraction}$", DIGITS_MAX.saturating_sub(scale))
}

/// A decimal of this scale, for messages and as a sample value.
pub fn example(scale: u8) -> String {
    let whole = if scale < SCALE_MAX { "12" } else { "1" };
    if scale == 0 { whole.to_owned() } else { format!("{whole}.{:0<width$}", 5, width = usize::from(scale)) }
}

/// A sentence for those who read a schema: people, and language models.
pub fn description(scale: u8) -> String {
    format!("An exact decimal as text, such as \"{}\", with at most {scale} digits after the point.", example(scale))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_spellings_have_the_same_units() {
        for (text, units) in [("12.50", 1250), ("12.5", 1250), ("012", 1200), ("-0.05", -5), ("-0", 0)] {
            assert_eq!(parse(text, 2), Ok(units), "{text}");
        }
        assert_eq!(parse("9999999999999999.99", 2), Ok(UNITS_MAX));
        assert_eq!([format(-5, 2), format(0, 2), format(7, 0)], ["-0.05", "0.00", "7"]);
        assert!((0..=SCALE_MAX).all(|scale| parse(&example(scale), scale).is_ok()));
    }

    #[test]
    fn only_surplus_zeros_are_cut() {
        assert_eq!([2, 0].map(|scale| without_surplus_zeros("-30.000", scale)), ["-30.00", "-30"]);
        for (text, scale) in [("3.0010", 2), ("3.0", 2), ("300", 0), ("3.", 0), ("3.é0", 1)] {
            assert_eq!(without_surplus_zeros(text, scale), text);
        }
    }

    #[test]
    fn refusals_name_their_cause() {
        for text in ["", "-", ".5", "5.", "+1", "1e2", "1,50", " 1", "1.2.3", "١"] {
            assert_eq!(parse(text, 2), Err(Error::Syntax(2)), "{text}");
        }
        assert_eq!((parse("0.125", 2), parse("1.0", 0)), (Err(Error::TooFine(2)), Err(Error::TooFine(0))));
        assert_eq!(parse("10000000000000000", 2), Err(Error::TooLarge(2)));
        assert_eq!(parse("1", u8::MAX), Err(Error::TooLarge(u8::MAX)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn written_units_read_back(units in -UNITS_MAX..=UNITS_MAX, shift in 0..60_u32, scale in 0..=SCALE_MAX) {
            let units: i64 = units >> shift;
            prop_assert_eq!(parse(&format(units.into(), scale), scale), Ok(units));
        }
    }
}
