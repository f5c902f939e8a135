//! Converts [`Timestamp`] and [`Decimal`] to and from the types of other libraries. Pure.
//!
//! A conversion to our types fails for a value outside their range. A time loses its digits below a microsecond, and a decimal is
//! never rounded.

use std::time::{Duration, SystemTime};

use serde_json::Value;

use super::{Decimal, Timestamp, timestamp};

impl From<Timestamp> for Value {
    fn from(time: Timestamp) -> Self {
        time.to_string().into()
    }
}

impl<const SCALE: u8> From<Decimal<SCALE>> for Value {
    fn from(decimal: Decimal<SCALE>) -> Self {
        decimal.to_string().into()
    }
}

impl From<Timestamp> for SystemTime {
    fn from(time: Timestamp) -> Self {
        Self::UNIX_EPOCH + Duration::from_micros(time.as_micros())
    }
}

impl TryFrom<SystemTime> for Timestamp {
    type Error = timestamp::Error;

    fn try_from(time: SystemTime) -> Result<Self, Self::Error> {
        Self::try_from_micros(time.duration_since(SystemTime::UNIX_EPOCH).map_err(|_| timestamp::Error)?.as_micros())
    }
}

#[cfg(any(test, feature = "jiff"))]
impl From<Timestamp> for jiff::Timestamp {
    fn from(time: Timestamp) -> Self {
        Self::from_microsecond(time.as_micros().cast_signed()).expect("a Timestamp ends where those of jiff do")
    }
}

#[cfg(any(test, feature = "jiff"))]
impl TryFrom<jiff::Timestamp> for Timestamp {
    type Error = timestamp::Error;

    fn try_from(time: jiff::Timestamp) -> Result<Self, Self::Error> {
        Self::try_from_micros(time.as_microsecond())
    }
}

#[cfg(any(test, feature = "chrono"))]
impl From<Timestamp> for chrono::DateTime<chrono::Utc> {
    fn from(time: Timestamp) -> Self {
        Self::from_timestamp_micros(time.as_micros().cast_signed()).expect("chrono goes far beyond the year 9999")
    }
}

#[cfg(any(test, feature = "chrono"))]
impl<Zone: chrono::TimeZone> TryFrom<chrono::DateTime<Zone>> for Timestamp {
    type Error = timestamp::Error;

    fn try_from(time: chrono::DateTime<Zone>) -> Result<Self, Self::Error> {
        Self::try_from_micros(time.timestamp_micros())
    }
}

#[cfg(any(test, feature = "rust_decimal"))]
impl<const SCALE: u8> From<Decimal<SCALE>> for rust_decimal::Decimal {
    fn from(decimal: Decimal<SCALE>) -> Self {
        Self::new(decimal.units(), Decimal::<SCALE>::CHECKED_SCALE.into())
    }
}

#[cfg(any(test, feature = "rust_decimal"))]
impl<const SCALE: u8> TryFrom<rust_decimal::Decimal> for Decimal<SCALE> {
    type Error = super::decimal::Error;

    fn try_from(decimal: rust_decimal::Decimal) -> Result<Self, Self::Error> {
        decimal.to_string().parse()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::decimal::Error;

    #[test]
    fn times_survive_each_library() {
        for time in [0, 1_767_225_600_000_001, u64::MAX].map(Timestamp::from_micros) {
            assert_eq!(SystemTime::from(time).try_into(), Ok(time));
            assert_eq!(jiff::Timestamp::from(time).try_into(), Ok(time));
            assert_eq!(chrono::DateTime::<chrono::Utc>::from(time).try_into(), Ok(time));
            assert_eq!(format!("{:.6}", jiff::Timestamp::from(time)), time.to_string());
            assert_eq!(Value::from(time), json!(time));
        }
    }

    #[test]
    fn times_outside_the_range_are_refused() {
        assert!(Timestamp::try_from(SystemTime::UNIX_EPOCH - Duration::from_secs(1)).is_err());
        assert!(Timestamp::try_from(jiff::Timestamp::MIN).is_err());
        assert!(Timestamp::try_from(chrono::DateTime::<chrono::Utc>::MAX_UTC).is_err());
    }

    #[test]
    fn decimals_are_never_rounded() {
        let ours = |units, scale| Decimal::<2>::try_from(rust_decimal::Decimal::new(units, scale));
        assert_eq!([ours(-125, 1), ours(-125_000, 4)], [Ok(Decimal::from_units(-1250)); 2]);
        assert_eq!([ours(125, 3), ours(i64::MAX, 0)], [Err(Error::TooFine(2)), Err(Error::TooLarge(2))]);

        assert_eq!(rust_decimal::Decimal::from(Decimal::<2>::MIN).try_into(), Ok(Decimal::<2>::MIN));
        assert_eq!(Value::from(Decimal::<2>::from_units(1250)), "12.50");
    }
}
