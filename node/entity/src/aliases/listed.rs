//! Asks a type for the names of its fields and variants, which include their aliases. Pure.
//!
//! A [`Probe`] is a deserializer that leads the parser along one path, and ends it there with an error that carries the
//! names. So no value is ever completed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess};
use serde::de::{VariantAccess, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::Value;

use berth_types::schema::{Forms, Schema};

use crate::erased::contain;

/// A text that most types of keys accept.
const FILLER_TEXT: &str = "00000000-0000-0000-0000-000000000000";

type Names = &'static [&'static str];

#[derive(Clone, Copy)]
enum Step<'a> {
    /// A field or a variant.
    Name(&'a str),
    /// The item at this position, or any value of a map.
    Item(usize),
    /// Ends with the identity of this variant.
    Identify(&'a str),
}

/// The end of a probe.
#[derive(Debug, Default, PartialEq, thiserror::Error)]
#[error("the probe has ended")]
enum Found {
    Names(Names),
    /// A number that is the same for all names of one variant.
    Variant(u64),
    #[default]
    Nothing,
}

/// Has the rest of its path.
#[derive(Clone, Copy)]
struct Probe<'a>(&'a [Step<'a>]);

/// An object, array or variant that has the probe's next value.
struct Container<'a> {
    step: Step<'a>,
    rest: Probe<'a>,
}

/// Stands in for the key of a map, and for the items of a tuple before the wanted one.
struct Filler;

/// The paths of the names that `T` reads, and that its schema lacks.
pub(crate) fn paths<T: DeserializeOwned>(schema: &Value) -> BTreeSet<String> {
    undeclared_paths(schema, probe::<T>)
}

/// The aliases of the variants of the enum `T`, each with its name among `declared`.
pub(crate) fn variants<T: DeserializeOwned>(declared: &[&'static str]) -> BTreeMap<&'static str, &'static str> {
    let Found::Names(names) = probe::<T>(&[]) else { return BTreeMap::new() };
    let identify = |name: &str| probe::<T>(&[Step::Identify(name)]);

    let mut aliases = BTreeMap::new();
    for alias in names.iter().filter(|name| !declared.contains(name)) {
        let identity = identify(alias);
        let same: Vec<_> = declared.iter().filter(|name| identify(name) == identity).collect();
        if let (Found::Variant(_), [name]) = (identity, &same[..]) {
            aliases.insert(*alias, **name);
        }
    }
    aliases
}

fn probe<T: DeserializeOwned>(path: &[Step<'_>]) -> Found {
    contain("", "listing names", || T::deserialize(Probe(path)).err()).ok().flatten().unwrap_or_default()
}

fn undeclared_paths(schema: &Value, probe: fn(&[Step<'_>]) -> Found) -> BTreeSet<String> {
    let (mut found, mut seen) = (BTreeSet::new(), BTreeSet::new());
    let mut waiting = VecDeque::from([(Vec::<Step<'_>>::new(), String::new(), Forms::new(schema))]);

    while let Some((steps, path, forms)) = waiting.pop_front() {
        if forms.is_empty() || !seen.insert(forms.identity()) {
            continue;
        }
        if let Found::Names(names) = probe(&steps) {
            let is_listed = |name: &str| forms.iter().filter_map(Schema::listed).flatten().any(|value| value == name);
            let undeclared = names.iter().filter(|name| !forms.declares(name) && !is_listed(name));
            found.extend(undeclared.map(|name| format!("{path}/{name}")));
        }

        for name in forms.fields() {
            waiting.push_back((
                [&steps[..], &[Step::Name(name)]].concat(),
                format!("{path}/{name}"),
                forms.member(name),
            ));
        }
        for (position, inner) in forms.iter().flat_map(|form| form.items().chain(form.entries()).enumerate()) {
            let steps = [&steps[..], &[Step::Item(position)]].concat();
            waiting.push_back((steps, format!("{path}/{position}"), Forms::of([inner])));
        }
    }
    found
}

impl<'a> Probe<'a> {
    /// Fails with `names` at the end of the path.
    fn enter(self, names: Names) -> Result<Container<'a>, Found> {
        let (step, rest) = self.0.split_first().ok_or(Found::Names(names))?;
        Ok(Container { step: *step, rest: Probe(rest) })
    }
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Found;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Found> {
        Err(Found::Nothing)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_seq(self.enter(&[])?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Found> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Found> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_map(self.enter(&[])?)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &'static str, names: Names, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_map(self.enter(names)?)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &'static str, names: Names, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_enum(self.enter(names)?)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        identifier ignored_any
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = Found;

    fn unit_variant(self) -> Result<(), Found> {
        Err(Found::Nothing)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Found> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Found> {
        self.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_map(self.enter(names)?)
    }
}

impl<'de> MapAccess<'de> for Container<'_> {
    type Error = Found;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Found> {
        match self.step {
            Step::Name(name) => seed.deserialize(StrDeserializer::new(name)).map(Some),
            _ => seed.deserialize(Filler).map(Some),
        }
    }

    /// It fails even if the value's parser swallows errors, because the container would otherwise never end.
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Found> {
        seed.deserialize(self.rest).and(Err(Found::Nothing))
    }
}

impl<'de> SeqAccess<'de> for Container<'_> {
    type Error = Found;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Found> {
        let Step::Item(position @ 1..) = self.step else { return self.next_value_seed(seed).map(Some) };
        self.step = Step::Item(position - 1);
        seed.deserialize(Filler).map(Some)
    }
}

impl<'de, 'a> EnumAccess<'de> for Container<'a> {
    type Error = Found;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Probe<'a>), Found> {
        let (Step::Name(name) | Step::Identify(name)) = self.step else { return Err(Found::Nothing) };
        let variant = seed.deserialize(StrDeserializer::<Found>::new(name))?;
        if matches!(self.step, Step::Name(_)) {
            return Ok((variant, self.rest));
        }

        // The derived parser reads a name into an enum of its own, which has one variant for each of the type's.
        let mut hasher = DefaultHasher::new();
        std::mem::discriminant(&variant).hash(&mut hasher);
        Err(Found::Variant(hasher.finish()))
    }
}

impl<'de> Deserializer<'de> for Filler {
    type Error = Found;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_u64(1)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_str(FILLER_TEXT)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_str(FILLER_TEXT)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Found> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf option unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

impl de::Error for Found {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self::Nothing
    }
}
