//! Extracts indexed fields from a typed state, with a serializer that descends only along their paths. It sees the state as
//! `serde_json` would write it, and never visits the values of other fields.

use std::ops::Range;

use serde::Serialize;
use serde::ser::{self, Serializer};
use serde_json::Error;
use smallvec::SmallVec;

use berth_types::field_path::Step;
use berth_types::index::{Number, Scalar};

use crate::json::RAW_VALUE;

/// The place of null in the buffer of [`Fields`].
const NULL: Range<usize> = 0..1;

/// A tree of the paths to extract.
#[derive(Clone, Debug, Default)]
pub struct Paths {
    /// Set if a path ends here.
    slot: Option<usize>,
    children: Vec<(String, Paths)>,
    /// Set if a path leads into the array that is here.
    array: Option<Box<ArrayPaths>>,
}

/// The paths into each element of an array.
#[derive(Clone, Debug, Default)]
struct ArrayPaths {
    element: Paths,
    /// The slots that get a value from each element: those of the paths that enter no further array.
    slots: Vec<usize>,
}

/// Encoded values by slot, in one buffer. A slot is null until it is set.
#[derive(Debug)]
pub struct Fields {
    bytes: Vec<u8>,
    slots: SmallVec<Range<usize>, 8>,
    /// The values of array fields, each with its slot.
    elements: Vec<(usize, Range<usize>)>,
}

impl Paths {
    pub(super) fn add(&mut self, path: &[Step<'_>], slot: usize) {
        match path {
            [] => self.slot = Some(slot),
            [Step::Member(name), rest @ ..] => {
                let place = self.children.iter().position(|(known, _)| known == name).unwrap_or_else(|| {
                    self.children.push(((*name).to_owned(), Self::default()));
                    self.children.len() - 1
                });
                self.children[place].1.add(rest, slot);
            }
            [Step::Elements, rest @ ..] => {
                let array = self.array.get_or_insert_default();
                array.slots.extend((!rest.contains(&Step::Elements)).then_some(slot));
                array.element.add(rest, slot);
            }
        }
    }

    /// Sets the slots of the paths at which `state` has a boolean, a number or text.
    pub(super) fn extract(&self, state: &impl Serialize, fields: &mut Fields) -> Result<(), Error> {
        state.serialize(Picker::Value(self, fields))
    }

    /// The members of an object into which paths lead.
    pub(super) fn children(&self) -> impl Iterator<Item = (&str, &Self)> {
        self.children.iter().map(|(name, child)| (name.as_str(), child))
    }

    fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|(known, _)| known == name).map(|(_, child)| child)
    }
}

impl Fields {
    pub(super) fn new(slots: usize) -> Self {
        let mut bytes = Vec::with_capacity(16 * slots);
        Scalar::Null.encode(&mut bytes);
        Self { slots: std::iter::repeat_n(NULL, slots).collect(), bytes, elements: Vec::new() }
    }

    pub(super) fn set(&mut self, slot: usize, scalar: &Scalar<'_>) {
        let start = self.bytes.len();
        scalar.encode(&mut self.bytes);
        self.slots[slot] = start..self.bytes.len();
    }

    pub(super) fn get(&self, slot: usize) -> &[u8] {
        &self.bytes[self.slots[slot].clone()]
    }

    /// The distinct values of an array field, ascending.
    pub(super) fn elements(&self, slot: usize) -> Vec<&[u8]> {
        let own = self.elements.iter().filter(|(of, _)| *of == slot);
        let mut values: Vec<_> = own.map(|(_, value)| &self.bytes[value.clone()]).collect();
        values.sort_unstable();
        values.dedup();
        values
    }
}

/// The serializer of one value.
enum Picker<'p, 'f> {
    /// The value at this node of the paths.
    Value(&'p Paths, &'f mut Fields),
    /// A key of the map at this node. It yields the child that it names.
    Key(&'p Paths, &'f mut Option<&'p Paths>),
}

/// The serializer of an object's members.
struct Members<'p, 'f> {
    /// `None` if no path leads into the object.
    wanted: Option<(&'p Paths, &'f mut Fields)>,
    /// The child that the last key has named.
    next: Option<&'p Paths>,
}

/// The serializer of an array's elements. It has `None` if no path leads into the array.
struct Elements<'p, 'f>(Option<(&'p ArrayPaths, &'f mut Fields)>);

impl<'p, 'f> Picker<'p, 'f> {
    #[expect(clippy::unnecessary_wraps, reason = "it is the result of the serializer's methods")]
    fn put(self, scalar: &Scalar<'_>) -> Result<(), Error> {
        match (self, scalar) {
            (Self::Value(Paths { slot: Some(slot), .. }, fields), _) => fields.set(*slot, scalar),
            (Self::Value(..), _) => {}
            (Self::Key(paths, named), Scalar::Text(name)) => *named = paths.child(name),
            // JSON has the text of a number or boolean as its key.
            (Self::Key(paths, named), _) => {
                *named = serde_json::to_string(scalar).ok().and_then(|name| paths.child(&name));
            }
        }
        Ok(())
    }

    fn members(self) -> Members<'p, 'f> {
        let wanted = match self {
            Self::Value(paths, fields) if !paths.children.is_empty() => Some((paths, fields)),
            _ => None,
        };
        Members { wanted, next: None }
    }

    fn elements(self) -> Elements<'p, 'f> {
        Elements(match self {
            Self::Value(paths, fields) => paths.array.as_deref().map(|array| (array, fields)),
            Self::Key(..) => None,
        })
    }
}

impl Elements<'_, '_> {
    fn pick(&mut self, element: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let Some((array, fields)) = &mut self.0 else { return Ok(()) };
        element.serialize(Picker::Value(&array.element, fields))?;
        for slot in &array.slots {
            let value = std::mem::replace(&mut fields.slots[*slot], NULL);
            fields.elements.push((*slot, value));
        }
        Ok(())
    }
}

impl Members<'_, '_> {
    fn pick(&mut self, child: Option<&Paths>, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        match (child, &mut self.wanted) {
            (Some(child), Some((_, fields))) => value.serialize(Picker::Value(child, fields)),
            _ => Ok(()),
        }
    }

    fn member(&mut self, name: &str, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let Some((paths, fields)) = &mut self.wanted else { return Ok(()) };
        if name == RAW_VALUE {
            return pick_raw(paths, fields, &serde_json::to_value(value)?);
        }
        paths.child(name).map_or(Ok(()), |child| value.serialize(Picker::Value(child, fields)))
    }
}

/// Extracts from the JSON text of a `RawValue`.
fn pick_raw(paths: &Paths, fields: &mut Fields, text: &serde_json::Value) -> Result<(), Error> {
    let value: serde_json::Value = serde_json::from_str(text.as_str().unwrap_or_default())?;
    paths.extract(&value, fields)
}

macro_rules! integers {
    ($($method:ident: $integer:ty),*) => {$(
        fn $method(self, integer: $integer) -> Result<(), Error> {
            self.put(&Scalar::Number(Number::Integer(integer.into())))
        }
    )*};
}

impl<'p, 'f> Serializer for Picker<'p, 'f> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Elements<'p, 'f>;
    type SerializeTuple = Elements<'p, 'f>;
    type SerializeTupleStruct = Elements<'p, 'f>;
    type SerializeTupleVariant = Elements<'p, 'f>;
    type SerializeMap = Members<'p, 'f>;
    type SerializeStruct = Members<'p, 'f>;
    type SerializeStructVariant = Members<'p, 'f>;

    integers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128);
    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);

    fn serialize_u128(self, integer: u128) -> Result<(), Error> {
        self.put(&Scalar::Number(i128::try_from(integer).map_or(Number::Float(integer as f64), Number::Integer)))
    }

    fn serialize_bool(self, boolean: bool) -> Result<(), Error> {
        self.put(&Scalar::Boolean(boolean))
    }

    /// JSON has the shortest digits that identify the `f32`, and clients compare with those: 0.1, not 0.10000000149.
    fn serialize_f32(self, float: f32) -> Result<(), Error> {
        self.serialize_f64(serde_json::to_string(&float)?.parse().unwrap_or(f64::NAN))
    }

    fn serialize_f64(self, float: f64) -> Result<(), Error> {
        self.put(&Scalar::Number(Number::Float(float)))
    }

    fn serialize_char(self, character: char) -> Result<(), Error> {
        self.serialize_str(character.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, text: &str) -> Result<(), Error> {
        self.put(&Scalar::Text(text.into()))
    }

    /// JSON has bytes as an array of numbers.
    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.collect_seq(bytes)
    }

    fn serialize_none(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.members().member(variant, value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Elements<'p, 'f>, Error> {
        Ok(self.elements())
    }

    fn serialize_tuple(self, _: usize) -> Result<Elements<'p, 'f>, Error> {
        Ok(self.elements())
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Elements<'p, 'f>, Error> {
        Ok(self.elements())
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Elements<'p, 'f>, Error> {
        let wanted = self.members().wanted;
        Ok(Elements(wanted.and_then(|(paths, fields)| Some((paths.child(variant)?.array.as_deref()?, fields)))))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Members<'p, 'f>, Error> {
        Ok(self.members())
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Members<'p, 'f>, Error> {
        Ok(match self {
            Self::Value(paths, fields) if name == RAW_VALUE => Members { wanted: Some((paths, fields)), next: None },
            _ => self.members(),
        })
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Members<'p, 'f>, Error> {
        let wanted = self.members().wanted.and_then(|(paths, fields)| Some((paths.child(variant)?, fields)));
        Ok(Members { wanted, next: None })
    }
}

impl ser::SerializeMap for Members<'_, '_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        match self.wanted {
            Some((paths, _)) => key.serialize(Picker::Key(paths, &mut self.next)),
            None => Ok(()),
        }
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let child = self.next.take();
        self.pick(child, value)
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

macro_rules! structs {
    ($($form:ident),*) => {$(
        impl ser::$form for Members<'_, '_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
                self.member(name, value)
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);

macro_rules! arrays {
    ($($form:ident::$method:ident),*) => {$(
        impl ser::$form for Elements<'_, '_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), Error> {
                self.pick(element)
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

arrays!(SerializeSeq::serialize_element, SerializeTuple::serialize_element);
arrays!(SerializeTupleStruct::serialize_field, SerializeTupleVariant::serialize_field);
