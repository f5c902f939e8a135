//! The value of an indexed field, in an encoding whose byte order is the order of the values: null, booleans, numbers, text. No
//! encoding is the beginning of another, so values can be joined into keys. Rows and cursors keep these bytes, so they never change
//! their meaning.
//!
//! | value | bytes |
//! | --- | --- |
//! | null, false, true | 1, 2, 3 |
//! | negative number | 4, then its magnitude with all bits inverted |
//! | zero | 5 |
//! | positive number | 6, then its magnitude |
//! | text | 7, each byte of its UTF-8 plus 2, then 0 |
//! | text beyond 256 bytes | 7, each of its first 256 bytes plus 2, then 1 and the first 16 bytes of its BLAKE3 hash |
//! | list, for an array field in `with` | 8, its distinct elements in ascending order, then 0 |
//!
//! A magnitude is 1.f × 2^e. It is written as e + 1074 in two bytes, big-endian so that they sort, and then f in groups of seven
//! bits without trailing groups of zeros. The lowest bit of each byte says whether another follows. Integers of 64 bits and doubles
//! share this form, so they compare exactly, and 1.0 is the same value as 1.
//!
//! UTF-8 has no byte above 0xF4, so adding 2 frees two bytes to end a text without escapes.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::field_path::FieldPath;

/// Longer text is cut to this length, and followed by its hash. It still compares exactly for equality, and with any shorter text.
pub const TEXT_BYTES_MAX: usize = 256;

const NULL: u8 = 1;
const FALSE: u8 = 2;
const TRUE: u8 = 3;
const NEGATIVE: u8 = 4;
const ZERO: u8 = 5;
const POSITIVE: u8 = 6;
const TEXT: u8 = 7;
const LIST: u8 = 8;

const LIST_END: u8 = 0;
const TEXT_END: u8 = 0;
const TEXT_CUT: u8 = 1;
const TEXT_SHIFT: u8 = 2;
const HASH_BYTES: usize = 16;

/// The smallest double is 2 to the power of minus this.
const EXPONENT_BIAS: i32 = 1074;
/// Groups of seven bits in the 63 bits of a fraction.
const GROUPS_MAX: usize = 9;

/// An encoded value. Its order is that of the index. It is serialized as the bytes of its encoding; [`Self::scalar`] gives the form for JSON.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(Vec<u8>);

/// A decoded value. It is serialized as the plain JSON value.
#[derive(Clone, Debug, PartialEq)]
pub enum Scalar<'a> {
    Null,
    Boolean(bool),
    Number(Number),
    /// Text that was cut is decoded as its beginning and `…`.
    Text(Cow<'a, str>),
}

/// A number. It is serialized as the plain JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// In a [`Value`], an integer is exact if its magnitude fits into 64 bits, and otherwise the nearest double.
    Integer(i128),
    /// In a [`Value`], a double that is not finite is null, as in JSON.
    Float(f64),
}

impl Value {
    pub fn new(scalar: &Scalar<'_>) -> Self {
        let mut bytes = Vec::new();
        scalar.encode(&mut bytes);
        Self(bytes)
    }

    pub fn null() -> Self {
        Self::new(&Scalar::Null)
    }

    pub fn boolean(boolean: bool) -> Self {
        Self::new(&Scalar::Boolean(boolean))
    }

    pub fn integer(integer: impl Into<i128>) -> Self {
        Self::new(&Scalar::Number(Number::Integer(integer.into())))
    }

    pub fn float(float: f64) -> Self {
        Self::new(&Scalar::Number(Number::Float(float)))
    }

    pub fn text(text: &str) -> Self {
        Self::new(&Scalar::Text(text.into()))
    }

    /// Joins encoded values, none of which is a list.
    pub fn list(elements: &[&[u8]]) -> Self {
        Self([&[LIST][..], &elements.concat(), &[LIST_END]].concat())
    }

    /// Arrays and objects count as null.
    pub fn from_json(json: &serde_json::Value) -> Self {
        match json {
            serde_json::Value::Bool(boolean) => Self::boolean(*boolean),
            serde_json::Value::Number(number) => match (number.as_i128(), number.as_f64()) {
                (Some(integer), _) => Self::integer(integer),
                (None, float) => float.map_or_else(Self::null, Self::float),
            },
            serde_json::Value::String(text) => Self::text(text),
            _ => Self::null(),
        }
    }

    /// The value of a field in a state. That of an array field is the list of its elements, as the state has them.
    pub fn in_state(path: &FieldPath, state: &serde_json::Value) -> Self {
        let mut all: Vec<_> = path.values(state).into_iter().map(Self::from_json).collect();
        match path.is_array() {
            true => Self::list(&all.iter().map(Self::as_bytes).collect::<Vec<_>>()),
            false => all.pop().unwrap_or_else(Self::null),
        }
    }

    /// Takes bytes that [`Self::split`] has returned, without a further check.
    pub(super) fn from_valid_bytes(bytes: &[u8]) -> Self {
        Self(bytes.to_vec())
    }

    /// `None` unless the bytes are exactly the encoding of one value.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (_, []) = Self::split(bytes)? else { return None };
        is_valid(bytes).then(|| Self(bytes.to_vec()))
    }

    /// Splits the encoding of the first value from the bytes after it. It checks only the length.
    #[inline]
    pub fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let length = match *bytes.first()? {
            NULL | FALSE | TRUE | ZERO => 1,
            tag @ (NEGATIVE | POSITIVE) => {
                let last = u8::from(tag == NEGATIVE);
                4 + bytes.get(3..)?.iter().take(GROUPS_MAX).position(|group| group & 1 == last)?
            }
            TEXT => {
                let end = bytes.iter().position(|byte| *byte < TEXT_SHIFT)?;
                end + 1 + if bytes[end] == TEXT_CUT { HASH_BYTES } else { 0 }
            }
            LIST => list_length(bytes)?,
            _ => return None,
        };
        bytes.split_at_checked(length)
    }

    /// The elements of an encoded list. Any other value is its own only element.
    #[inline]
    pub fn elements(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
        let mut rest = bytes.strip_prefix(&[LIST]).unwrap_or(bytes);
        std::iter::from_fn(move || {
            let element;
            (element, rest) = Self::split(rest)?;
            Some(element)
        })
    }

    /// True if the encoded value passes `test`, or for a list, if one of its elements does.
    #[inline]
    pub fn any(bytes: &[u8], mut test: impl FnMut(&[u8]) -> bool) -> bool {
        if bytes.first() == Some(&LIST) { Self::elements(bytes).any(test) } else { test(bytes) }
    }

    /// Decodes an encoded text into `buffer`, as far as the index keeps it. `None` for other types.
    #[inline]
    pub fn text_into<'a>(bytes: &[u8], buffer: &'a mut [u8; TEXT_BYTES_MAX]) -> Option<&'a mut str> {
        let [TEXT, shifted @ .., _] = bytes else { return None };
        let text = &mut buffer[..shifted.len().min(TEXT_BYTES_MAX)];
        text.iter_mut().zip(shifted).for_each(|(byte, shifted)| *byte = shifted.wrapping_sub(TEXT_SHIFT));
        // The cut may have divided a character.
        let length = std::str::from_utf8(text).map_or_else(|error| error.valid_up_to(), str::len);
        std::str::from_utf8_mut(&mut text[..length]).ok()
    }

    /// `None` for other types, and for text that was cut.
    pub fn whole_text(&self) -> Option<String> {
        String::from_utf8(self.text_bytes().filter(|_| !self.is_cut())?).ok()
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// A list counts as null.
    pub fn scalar(&self) -> Scalar<'static> {
        match self.0.first() {
            Some(&FALSE) => Scalar::Boolean(false),
            Some(&TRUE) => Scalar::Boolean(true),
            Some(&TEXT) => {
                let mut text = String::from_utf8(self.text_bytes().unwrap_or_default()).unwrap_or_else(|error| {
                    // The cut has divided a character.
                    error.as_bytes().utf8_chunks().next().map_or_default(|chunk| chunk.valid().to_owned())
                });
                if self.is_cut() {
                    text.push('…');
                }
                Scalar::Text(text.into())
            }
            _ => Number::decode(&self.0).map_or(Scalar::Null, Scalar::Number),
        }
    }

    pub fn to_json(&self) -> serde_json::Value {
        if self.is_list() {
            return Self::elements(&self.0).map(|element| Self(element.to_vec()).to_json()).collect();
        }
        match self.scalar() {
            Scalar::Null => serde_json::Value::Null,
            Scalar::Boolean(boolean) => boolean.into(),
            Scalar::Number(Number::Integer(integer)) => {
                serde_json::Number::from_i128(integer).map_or_else(|| (integer as f64).into(), Into::into)
            }
            Scalar::Number(Number::Float(float)) => float.into(),
            Scalar::Text(text) => text.into_owned().into(),
        }
    }

    pub fn is_null(&self) -> bool {
        Self::is_encoded_null(&self.0)
    }

    #[inline]
    pub fn is_encoded_null(bytes: &[u8]) -> bool {
        bytes == [NULL]
    }

    pub fn is_list(&self) -> bool {
        self.0.first() == Some(&LIST)
    }

    /// True for text that was longer than [`TEXT_BYTES_MAX`].
    pub fn is_cut(&self) -> bool {
        Self::is_cut_text(&self.0)
    }

    /// Likewise for an encoded value.
    #[inline]
    pub fn is_cut_text(bytes: &[u8]) -> bool {
        bytes.len() > TEXT_BYTES_MAX + 2 && bytes[0] == TEXT
    }

    /// The first byte of all values of this one's type, and the byte after their last.
    pub fn type_bounds(&self) -> (u8, u8) {
        match self.0.first() {
            Some(&(FALSE | TRUE)) => (FALSE, NEGATIVE),
            Some(&(NEGATIVE | ZERO | POSITIVE)) => (NEGATIVE, TEXT),
            Some(&TEXT) => (TEXT, TEXT + 1),
            _ => (NULL, FALSE),
        }
    }

    /// The bytes with which all texts begin that have this text as a prefix. `None` for other types, and for text that was cut.
    pub fn as_prefix(&self) -> Option<&[u8]> {
        self.0.strip_suffix(&[TEXT_END]).filter(|start| start.first() == Some(&TEXT) && !self.is_cut())
    }

    fn text_bytes(&self) -> Option<Vec<u8>> {
        self.0.starts_with(&[TEXT]).then(|| shifted_text(&self.0).iter().map(|byte| byte - TEXT_SHIFT).collect())
    }
}

/// The length of the list with which `bytes` begin. Lists do not nest.
fn list_length(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes.get(1..)?;
    loop {
        match *rest.first()? {
            LIST_END => return Some(bytes.len() - rest.len() + 1),
            LIST => return None,
            _ => rest = Value::split(rest)?.1,
        }
    }
}

/// True if bytes that [`Value::split`] has returned are those that encoding their value would give.
fn is_valid(bytes: &[u8]) -> bool {
    match bytes[0] {
        NEGATIVE | POSITIVE => is_valid_number(bytes),
        TEXT => is_valid_text(bytes),
        LIST => Value::elements(bytes).all(is_valid),
        _ => true,
    }
}

fn is_valid_number(bytes: &[u8]) -> bool {
    let Some((exponent, mantissa)) = magnitude(bytes) else { return false };
    let fraction_bits = 63 - mantissa.trailing_zeros().cast_signed();

    let is_integer = (fraction_bits..64).contains(&exponent);
    let is_double = exponent <= 1023 && fraction_bits <= (exponent + EXPONENT_BIAS).min(52);
    // The tag and the exponent take three bytes.
    let is_shortest = bytes.len() == 3 + fraction_bits.unsigned_abs().div_ceil(7).max(1) as usize;
    (is_integer || is_double) && is_shortest
}

fn is_valid_text(bytes: &[u8]) -> bool {
    let shifted = shifted_text(bytes);
    let is_cut = bytes[1 + shifted.len()] == TEXT_CUT;
    if shifted.len() > TEXT_BYTES_MAX || (is_cut && shifted.len() < TEXT_BYTES_MAX) {
        return false;
    }

    let mut buffer = [0; TEXT_BYTES_MAX];
    buffer.iter_mut().zip(shifted).for_each(|(byte, shifted)| *byte = shifted - TEXT_SHIFT);
    // The cut may have divided a character.
    std::str::from_utf8(&buffer[..shifted.len()]).err().is_none_or(|error| is_cut && error.error_len().is_none())
}

/// The bytes of an encoded text between its tag and its end.
fn shifted_text(bytes: &[u8]) -> &[u8] {
    &bytes[1..bytes.iter().position(|byte| *byte < TEXT_SHIFT).unwrap_or(bytes.len())]
}

/// The exponent of an encoded number other than zero, and its digits from the highest bit on. `None` for other types.
#[inline]
fn magnitude(bytes: &[u8]) -> Option<(i32, u64)> {
    let [tag @ (NEGATIVE | POSITIVE), high, low, groups @ ..] = bytes else { return None };
    let mask = if *tag == NEGATIVE { 0xFF } else { 0 };

    let mut mantissa = 1_u64 << 63;
    for (place, group) in groups.iter().take(GROUPS_MAX).enumerate() {
        mantissa |= u64::from((group ^ mask) >> 1) << (56 - 7 * place);
    }
    Some((i32::from(u16::from_be_bytes([high ^ mask, low ^ mask])) - EXPONENT_BIAS, mantissa))
}

impl Scalar<'_> {
    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(NULL),
            Self::Boolean(boolean) => out.push(if *boolean { TRUE } else { FALSE }),
            Self::Number(number) => number.encode(out),
            Self::Text(text) => {
                out.push(TEXT);
                out.extend(text.bytes().take(TEXT_BYTES_MAX).map(|byte| byte + TEXT_SHIFT));
                if text.len() <= TEXT_BYTES_MAX {
                    out.push(TEXT_END);
                } else {
                    // A cryptographic hash, because users choose the text, and equality keeps tenants apart.
                    out.push(TEXT_CUT);
                    out.extend(&blake3::hash(text.as_bytes()).as_bytes()[..HASH_BYTES]);
                }
            }
        }
    }
}

impl Number {
    /// Decodes a value that [`Value::split`] has returned. `None` if it is not a number. Whole numbers whose magnitude fits into 64
    /// bits are integers.
    #[inline]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let sign = match *bytes.first()? {
            ZERO => return Some(Self::Integer(0)),
            NEGATIVE => -1_i8,
            _ => 1,
        };
        let (exponent, mantissa) = magnitude(bytes)?;
        if let Ok(exponent @ 0..64) = u32::try_from(exponent)
            && mantissa.trailing_zeros() >= 63 - exponent
        {
            return Some(Self::Integer(i128::from(sign) * i128::from(mantissa >> (63 - exponent))));
        }
        let bits = match u64::try_from(exponent + 1023) {
            Ok(biased @ 1..2047) => biased << 52 | mantissa << 1 >> 12,
            Ok(2047..) => return None,
            // A subnormal double.
            _ => mantissa >> (63 - (exponent + EXPONENT_BIAS)),
        };
        Some(Self::Float(f64::from(sign) * f64::from_bits(bits)))
    }

    fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(integer) => match u64::try_from(integer.unsigned_abs()) {
                Ok(magnitude) => encode_number(integer < 0, magnitude, 0, out),
                Err(_) => Self::Float(integer as f64).encode(out),
            },
            Self::Float(float) if !float.is_finite() => out.push(NULL),
            Self::Float(float) => {
                let (biased, fraction) = ((float.to_bits() >> 52 & 0x7FF) as i32, float.to_bits() & ((1 << 52) - 1));
                let (digits, scale) = if biased == 0 { (fraction, 1) } else { (fraction | 1 << 52, biased) };
                encode_number(float < 0.0, digits, scale - 1075, out);
            }
        }
    }
}

/// Appends the number `digits` × 2^`scale`.
fn encode_number(is_negative: bool, digits: u64, scale: i32, out: &mut Vec<u8>) {
    if digits == 0 {
        return out.push(ZERO);
    }
    let (tag, mask) = if is_negative { (NEGATIVE, 0xFF) } else { (POSITIVE, 0) };
    let [.., high, low] = (digits.ilog2().cast_signed() + scale + EXPONENT_BIAS).to_be_bytes();
    out.extend([tag, high ^ mask, low ^ mask]);
    let mut fraction = digits << digits.leading_zeros() << 1;
    loop {
        let group = (fraction >> 57) as u8;
        fraction <<= 7;
        out.push((group << 1 | u8::from(fraction != 0)) ^ mask);
        if fraction == 0 {
            return;
        }
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.to_json())
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Encoding)
    }
}

/// Reads a value from bytes, or from the array of numbers that stands for them in JSON.
struct Encoding;

impl<'de> de::Visitor<'de> for Encoding {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an encoded value")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Value, E> {
        Value::from_bytes(bytes).ok_or_else(|| E::custom("the bytes are not an encoded value"))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, numbers: A) -> Result<Value, A::Error> {
        self.visit_bytes(&Vec::<u8>::deserialize(de::value::SeqAccessDeserializer::new(numbers))?)
    }
}

impl Serialize for Scalar<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Boolean(boolean) => serializer.serialize_bool(*boolean),
            Self::Number(number) => number.serialize(serializer),
            Self::Text(text) => serializer.serialize_str(text),
        }
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            Self::Integer(integer) => serializer.serialize_i128(integer),
            Self::Float(float) => serializer.serialize_f64(float),
        }
    }
}
