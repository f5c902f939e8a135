//! Tells what the texts of a schema stand for: times, decimals, or the choices of an enum. Pure.

use serde::{Deserialize, Serialize};

use super::Schema;
use crate::decimal;

/// The `pattern` of a `Timestamp` as kinds write it. Such texts sort like their times.
pub const TIME_PATTERN: &str = "^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}[.][0-9]{6}Z$";

/// Limit on the subschemas visited for one value. References may form cycles.
const VISITS_MAX: usize = 256;

/// The declared meaning of texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TextType {
    Plain,
    /// It has the format `date-time`, and any spelling of RFC 3339.
    Time,
    /// A time with the one spelling of [`TIME_PATTERN`].
    Timestamp,
    /// See [`decimal`].
    Decimal {
        scale: u8,
    },
}

impl TextType {
    /// The type of texts that may have either.
    #[must_use]
    pub fn common(self, other: Self) -> Self {
        match (self, other) {
            _ if self == other => self,
            (Self::Time | Self::Timestamp, Self::Time | Self::Timestamp) => Self::Time,
            _ => Self::Plain,
        }
    }
}

impl Schema<'_> {
    /// The type that this subschema's own keywords give to a text.
    pub fn text_type(self) -> TextType {
        let scale = self.json[decimal::KEYWORD].as_u64().and_then(|scale| u8::try_from(scale).ok());
        match scale.filter(|scale| *scale <= decimal::SCALE_MAX) {
            Some(scale) => TextType::Decimal { scale },
            None if self.json["pattern"] == TIME_PATTERN => TextType::Timestamp,
            None if self.json["format"] == "date-time" => TextType::Time,
            None => TextType::Plain,
        }
    }

    /// True if this is the schema of a decimal, and the value is a decimal outside its bounds.
    pub fn is_out_of_bounds(self, value: &serde_json::Value) -> bool {
        let TextType::Decimal { scale } = self.text_type() else { return false };
        decimal::bound(value, scale).is_some_and(|units| decimal::clamp(units, self.json, scale) != units)
    }

    /// The results of `tell` for subschemas that together cover all texts of this one. `None` if it says nothing of some text.
    pub(super) fn of_all_texts<T>(self, tell: &impl Fn(Self) -> Option<T>) -> Option<Vec<T>> {
        self.of_texts(tell, &mut 0)
    }

    fn of_texts<T>(self, tell: &impl Fn(Self) -> Option<T>, visits: &mut usize) -> Option<Vec<T>> {
        *visits += 1;
        if *visits > VISITS_MAX {
            return None;
        }
        if *self.json == false || self.stated_types().is_some_and(|names| !names.contains(&"string")) {
            return Some(Vec::new());
        }
        if let Some(told) = tell(self).map(|own| vec![own]) {
            return Some(told);
        }
        // All parts apply, so one that tells is enough. Of a union, each choice must tell.
        self.parts().map(|part| vec![part]).chain(self.unions()).find_map(|choices| {
            let each = choices.into_iter().map(|choice| choice.of_texts(tell, visits));
            Some(each.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
        })
    }
}
