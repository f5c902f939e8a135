//! Deserializes an enum whose variant name and content arrive separately: commands from URL and body, events from type and
//! data. The content is parsed directly from its text.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::StrDeserializer;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IgnoredAny, VariantAccess, Visitor,
};
use serde::{Deserialize, forward_to_deserialize_any};
use serde_path_to_error::Segment;

use super::json;

/// Reasons why name and content do not form a value of the enum.
#[derive(Debug)]
pub(super) enum Error {
    /// The enum has no such variant.
    UnknownVariant,
    /// The type is not an enum, or not in serde's external form.
    NotAnEnum,
    Content(serde_json::Error),
    Message(String),
}

/// Accepted content of a variant without fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnitContent {
    /// Only `{}`, for commands: callers should learn of arguments that have no effect.
    Empty,
    /// Any JSON, for events: an event type may have lost its fields since the event was written.
    Any,
}

pub(super) fn read<T: DeserializeOwned>(name: &str, content: &str, unit: UnitContent) -> Result<T, Error> {
    T::deserialize(Variant::<'_, false> { name, content, unit, stopped_at: &Cell::new(None) })
}

/// Returns where parsing of `content` fails, as a JSON Pointer (RFC 6901), and why. `None` if it succeeds. Slower than
/// [`read`].
pub(super) fn stop<T: DeserializeOwned>(name: &str, content: &str, unit: UnitContent) -> Option<(String, Error)> {
    let stopped_at = Cell::new(None);
    let error = T::deserialize(Variant::<'_, true> { name, content, unit, stopped_at: &stopped_at }).err()?;
    Some((stopped_at.take().unwrap_or_default(), error))
}

/// With `TRACKED`, `stopped_at` receives the path to the value that cannot be parsed.
#[derive(Clone, Copy)]
struct Variant<'a, const TRACKED: bool> {
    name: &'a str,
    content: &'a str,
    unit: UnitContent,
    stopped_at: &'a Cell<Option<String>>,
}

/// Deserializes a value from the content, through any deserializer.
trait Reader<'de> {
    type Value;

    fn read<D: Deserializer<'de>>(self, json: D) -> Result<Self::Value, D::Error>;
}

impl<'de, const TRACKED: bool> Variant<'de, TRACKED> {
    /// Parses all of the content. Trailing text is an error.
    fn parse<R: Reader<'de>>(self, reader: R) -> Result<R::Value, Error> {
        let mut json = serde_json::Deserializer::from_str(self.content);
        let value = if TRACKED {
            let mut track = serde_path_to_error::Track::new();
            let value = reader.read(serde_path_to_error::Deserializer::new(&mut json, &mut track));
            value.inspect_err(|_| self.stopped_at.set(Some(pointer(&track.path()))))
        } else {
            reader.read(&mut json)
        };
        let value = value.map_err(Error::Content)?;
        json.end().map_err(Error::Content)?;
        Ok(value)
    }
}

/// Converts a path to a JSON Pointer. It ends before the first enum variant or unknown segment, because that may not exist in
/// the JSON.
fn pointer(path: &serde_path_to_error::Path) -> String {
    let mut pointer = String::new();
    for segment in path {
        match segment {
            Segment::Seq { index } => json::push_segment(&mut pointer, &index.to_string()),
            Segment::Map { key } => json::push_segment(&mut pointer, key),
            Segment::Enum { .. } | Segment::Unknown => break,
        }
    }
    pointer
}

impl<'de, const TRACKED: bool> Deserializer<'de> for Variant<'de, TRACKED> {
    type Error = Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::NotAnEnum)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'de, const TRACKED: bool> EnumAccess<'de> for Variant<'de, TRACKED> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::new(self.name))?, self))
    }
}

impl<'de, const TRACKED: bool> VariantAccess<'de> for Variant<'de, TRACKED> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        match self.unit {
            UnitContent::Empty => self.parse(Of::<Nothing>(PhantomData)).map(|Nothing {}| ()),
            UnitContent::Any => self.parse(Of::<IgnoredAny>(PhantomData)).map(|_| ()),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.parse(Seeded(seed))
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.parse(Tuple(len, visitor))
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.parse(Fields(visitor))
    }
}

struct Of<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Reader<'de> for Of<T> {
    type Value = T;

    fn read<D: Deserializer<'de>>(self, json: D) -> Result<T, D::Error> {
        T::deserialize(json)
    }
}

struct Seeded<S>(S);

impl<'de, S: DeserializeSeed<'de>> Reader<'de> for Seeded<S> {
    type Value = S::Value;

    fn read<D: Deserializer<'de>>(self, json: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(json)
    }
}

struct Tuple<V>(usize, V);

impl<'de, V: Visitor<'de>> Reader<'de> for Tuple<V> {
    type Value = V::Value;

    fn read<D: Deserializer<'de>>(self, json: D) -> Result<V::Value, D::Error> {
        json.deserialize_tuple(self.0, self.1)
    }
}

struct Fields<V>(V);

impl<'de, V: Visitor<'de>> Reader<'de> for Fields<V> {
    type Value = V::Value;

    fn read<D: Deserializer<'de>>(self, json: D) -> Result<V::Value, D::Error> {
        // As a map, because serde_json would also read a struct from an array.
        json.deserialize_map(self.0)
    }
}

/// An object without members.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Nothing {}

impl de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::Message(message.to_string())
    }

    fn unknown_variant(_variant: &str, _expected: &'static [&'static str]) -> Self {
        Self::UnknownVariant
    }
}

impl std::error::Error for Error {}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownVariant => f.write_str("there is no variant of this name"),
            Self::NotAnEnum => f.write_str("the type is not an externally tagged enum"),
            Self::Content(error) => error.fmt(f),
            Self::Message(message) => f.write_str(message),
        }
    }
}
