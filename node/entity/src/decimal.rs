//! Exact decimal numbers for kinds in Rust, such as amounts of money. Their text is that of [`berth_types::decimal`].

use std::borrow::Cow;
use std::fmt;
use std::iter::Sum;
use std::ops::{Add, AddAssign, Mul, Neg, Sub, SubAssign};
use std::str::FromStr;

use berth_types::decimal::{self, KEYWORD, SCALE_MAX, UNITS_MAX};
use berth_types::schema::TextType;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use berth_types::decimal::Error;

/// A number with at most 18 digits, of which `SCALE` follow the point. In JSON it is text, such as `"12.50"`. Indexes, conditions
/// and totals treat it as the exact number.
///
/// The operators panic if a result has too many digits, as those of integers do in a debug build. Use the `checked_` methods in
/// `decide` for amounts that come from a client, so that `evolve` never meets such a result.
///
/// A field of a command gets bounds with `#[schemars(extend("x-berth-minimum" = "0.01", "x-berth-maximum" = "500"))]`.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Decimal;
///
/// let price: Decimal<2> = "0.10".parse()?;
/// let total = price * 2 + Decimal::from_units(10);
/// assert_eq!(total.to_string(), "0.30");
/// assert!(total > price);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Decimal<const SCALE: u8>(i64);

const TOO_LARGE: &str = "the decimal has more than 18 digits";

impl<const SCALE: u8> Decimal<SCALE> {
    pub const ZERO: Self = Self(0);
    pub const MAX: Self = Self(UNITS_MAX);
    pub const MIN: Self = Self(-UNITS_MAX);
    /// Every use of the scale goes through this constant, so that a larger one does not compile.
    pub(crate) const CHECKED_SCALE: u8 = {
        assert!(SCALE <= SCALE_MAX, "a Decimal has at most 17 digits after the point");
        SCALE
    };

    /// The number with this many of its smallest steps: 1250 gives 12.50 at the scale 2.
    ///
    /// # Panics
    ///
    /// If `units` has more than 18 digits.
    pub const fn from_units(units: i64) -> Self {
        assert!(-UNITS_MAX <= units && units <= UNITS_MAX, "{}", TOO_LARGE);
        Self(units)
    }

    /// The inverse of [`Self::from_units`].
    pub const fn units(self) -> i64 {
        self.0
    }

    /// `None` if the result has more than 18 digits, as for all these methods.
    pub fn checked_add(self, other: Self) -> Option<Self> {
        Self::fitting(i128::from(self.0) + i128::from(other.0))
    }

    pub fn checked_sub(self, other: Self) -> Option<Self> {
        self.checked_add(-other)
    }

    pub fn checked_mul(self, count: i64) -> Option<Self> {
        Self::fitting(i128::from(self.0) * i128::from(count))
    }

    /// Multiplies by another decimal, such as a tax rate, and rounds to this scale. Halves go away from zero.
    pub fn checked_mul_rounded<const OTHER: u8>(self, factor: Decimal<OTHER>) -> Option<Self> {
        let product = i128::from(self.0) * i128::from(factor.0);
        let step = 10_i128.pow(Decimal::<OTHER>::CHECKED_SCALE.into());
        Self::fitting((product + product.signum() * (step / 2)) / step)
    }

    /// Divides, and rounds to the digits of the result's type. Halves go away from zero. The result is also `None` if
    /// the divisor is zero.
    pub fn checked_div_rounded<const DIGITS: u8, const OTHER: u8>(
        self,
        divisor: Decimal<OTHER>,
    ) -> Option<Decimal<DIGITS>> {
        let shift = Decimal::<DIGITS>::CHECKED_SCALE + Decimal::<OTHER>::CHECKED_SCALE;
        let scaled = |units: i64, digits: u8| i128::from(units.abs()).checked_mul(10_i128.pow(digits.into()));

        // If the numerator overflows, the result has more than 18 digits too.
        let numerator = scaled(self.0, shift.saturating_sub(Self::CHECKED_SCALE))?;
        let denominator = scaled(divisor.0, Self::CHECKED_SCALE.saturating_sub(shift))?;
        let units = numerator.checked_add(denominator / 2)?.checked_div(denominator)?;
        Decimal::fitting(units * i128::from(self.0.signum() * divisor.0.signum()))
    }

    fn fitting(units: i128) -> Option<Self> {
        i64::try_from(units).ok().filter(|units| (-UNITS_MAX..=UNITS_MAX).contains(units)).map(Self)
    }
}

impl<const SCALE: u8> Add for Decimal<SCALE> {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.checked_add(other).expect(TOO_LARGE)
    }
}

impl<const SCALE: u8> Sub for Decimal<SCALE> {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.checked_sub(other).expect(TOO_LARGE)
    }
}

impl<const SCALE: u8> Mul<i64> for Decimal<SCALE> {
    type Output = Self;

    fn mul(self, count: i64) -> Self {
        self.checked_mul(count).expect(TOO_LARGE)
    }
}

impl<const SCALE: u8> Neg for Decimal<SCALE> {
    type Output = Self;

    fn neg(self) -> Self {
        Self(-self.0)
    }
}

impl<const SCALE: u8> AddAssign for Decimal<SCALE> {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl<const SCALE: u8> SubAssign for Decimal<SCALE> {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

impl<const SCALE: u8> Sum for Decimal<SCALE> {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        Self::fitting(all.map(|one| i128::from(one.0)).sum()).expect(TOO_LARGE)
    }
}

/// Writes exactly `SCALE` digits after the point.
impl<const SCALE: u8> fmt::Display for Decimal<SCALE> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad_integral(self.0 >= 0, "", &decimal::format(self.0.abs().into(), Self::CHECKED_SCALE))
    }
}

impl<const SCALE: u8> fmt::Debug for Decimal<SCALE> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Takes fewer digits after the point, or surplus zeros, but never rounds.
impl<const SCALE: u8> FromStr for Decimal<SCALE> {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        decimal::parse_by_value(text, Self::CHECKED_SCALE).map(Self)
    }
}

impl<const SCALE: u8> Serialize for Decimal<SCALE> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&decimal::format(self.0.into(), Self::CHECKED_SCALE))
    }
}

impl<'de, const SCALE: u8> Deserialize<'de> for Decimal<SCALE> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Cow::<'de, str>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl<const SCALE: u8> JsonSchema for Decimal<SCALE> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Decimal{SCALE}").into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let scale = Self::CHECKED_SCALE;
        let (pattern, example) = (decimal::pattern(scale), decimal::example(scale));
        json_schema!({ "type": "string", KEYWORD: scale, "pattern": pattern, "examples": [example] })
    }
}

/// Moves the example of a decimal into the bounds that an attribute has added.
pub(crate) fn fit_example(schema: &mut Schema) {
    let read = berth_types::schema::Schema::new(schema.as_value());
    if let TextType::Decimal { scale } = read.text_type()
        && read.is_out_of_bounds(&read.json()["examples"][0])
        && let Some(units) = decimal::bound(&read.json()["examples"][0], scale)
    {
        let example = decimal::format(decimal::clamp(units, read.json(), scale).into(), scale);
        schema.insert("examples".to_owned(), vec![example].into());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn money(text: &str) -> Decimal<2> {
        text.parse().unwrap()
    }

    #[test]
    fn arithmetic_is_exact() {
        assert_eq!(json!(money("0.1") + money("0.20")), "0.30");
        assert_eq!(json!(money("9007199254740993.01") - money("0.02")), "9007199254740992.99");
        assert_eq!([money("19.99") * 3, -money("60")].into_iter().sum::<Decimal<2>>().to_string(), "-0.03");
        assert!(money("9.5") < money("10") && money("1.5") == money("1.50"));
    }

    #[test]
    fn halves_are_rounded_away_from_zero() {
        let taxed = |net| money(net).checked_mul_rounded("0.075".parse::<Decimal<3>>().unwrap()).unwrap().to_string();
        assert_eq!(["1.00", "-1.00", "0.99", "0.01"].map(taxed), ["0.08", "-0.08", "0.07", "0.00"]);
    }

    #[test]
    fn quotients_have_the_stated_digits() {
        let divided = |(one, other)| money(one).checked_div_rounded::<3, 2>(money(other)).unwrap().to_string();
        let cases = [("100", "1.19"), ("-0.01", "4"), ("-2", "-3"), ("0.01", "-30")];
        assert_eq!(cases.map(divided), ["84.034", "-0.003", "0.667", "0.000"]);

        assert_eq!(money("7.50").checked_div_rounded(Decimal::<0>::from_units(3)), Some(Decimal::<0>::from_units(3)));
        assert_eq!(money("1").checked_div_rounded::<2, 2>(Decimal::ZERO), None);
        assert_eq!(Decimal::<0>::MAX.checked_div_rounded::<17, 17>(Decimal::MAX), None);
    }

    #[test]
    fn results_keep_to_eighteen_digits() {
        let (most, cent) = (Decimal::<2>::MAX, money("0.01"));
        assert_eq!([most.checked_add(cent), (-most).checked_sub(cent), most.checked_mul(i64::MIN)], [None; 3]);
        assert_eq!((most.checked_mul_rounded(most), most.checked_mul_rounded(money("1"))), (None, Some(most)));
    }

    #[test]
    fn commands_are_refused_with_the_cause() {
        #[derive(Deserialize, JsonSchema)]
        struct Pay {
            #[expect(dead_code, reason = "only its schema and its parser matter")]
            amount: Option<Decimal<2>>,
        }
        let stops_at = |body: &serde_json::Value| Pay::deserialize(body).err().map(|_| "/amount".to_owned());
        let schema = crate::violations::BodySchema::new(&crate::describe::signal::<Pay>(), &stops_at).unwrap();
        assert!(!schema.is_stricter_than_types, "a valid body would be checked twice");
        let detail = |body| schema.violations(body).pop().map(|violation| violation.detail);
        assert_eq!(detail(r#"{"amount":12.5}"#), Some(Error::Syntax(2).to_string()));
        assert_eq!(detail(r#"{"amount":"0.125"}"#), Some(Error::TooFine(2).to_string()));
        assert_eq!([detail(r#"{"amount":"12.5"}"#), detail(r#"{"amount":null}"#)], [None, None]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_schema_and_the_type_accept_the_same(text in "[-+ ]?[0-9]{0,18}([.,][0-9]{0,3})?\n?") {
            let schema = schemars::schema_for!(Decimal<2>).to_value();
            let cut = decimal::without_surplus_zeros(&text, 2);
            prop_assert_eq!(jsonschema::is_valid(&schema, &json!(cut)), text.parse::<Decimal<2>>().is_ok());
        }
    }
}
