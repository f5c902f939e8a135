//! The state versions that the sums of a script kind come from. They decide which end users get those sums, because a migration
//! may have changed what a field means. Pure.
//!
//! A stored group is the values of its fields, and then the origin: `version` (4, big-endian) and, if `migrate` has supplied a
//! field, `supplier` (4), `supplied` (1) and `new_texts` (1). The groups of a kind in Rust have no origin.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::script::state_version_of;

/// Its JSON is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Origin {
    /// The state version that has written the events.
    version: u32,
    /// The state version whose `migrate` has supplied the grouping fields that the past state lacked.
    supplier: u32,
    /// Those fields, with one bit for each place in `groupBy`.
    supplied: u8,
    /// Those of them with a text that the past state had nowhere.
    new_texts: u8,
}

impl Origin {
    /// The origin of an event with this stored data. `None` unless a script has written it.
    pub fn of_event(data: &[u8]) -> Option<Self> {
        state_version_of(data).map(|version| Self { version, ..Self::default() })
    }

    /// Notes that the state version `supplier` has supplied some grouping fields. Both lists have a flag for each field.
    #[must_use]
    pub fn with_supplied(self, supplier: u32, supplied: &[bool], new_texts: &[bool]) -> Self {
        let bits = |flags: &[bool]| flags.iter().rev().fold(0, |bits: u8, flag| bits << 1 | u8::from(*flag));
        Self { supplier, supplied: bits(supplied), new_texts: bits(new_texts), ..self }
    }

    /// The stored group with these values.
    pub fn group(origin: Option<Self>, values: Bytes) -> Bytes {
        let Some(Self { version, supplier, supplied, new_texts }) = origin else { return values };
        let mut group = [&values[..], &version.to_be_bytes()].concat();
        if supplied != 0 {
            group.extend(supplier.to_be_bytes());
            group.extend([supplied, new_texts]);
        }
        group.into()
    }

    /// Reads the bytes that follow the values of a group.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let (version, rest) = bytes.split_first_chunk()?;
        let origin = Self { version: u32::from_be_bytes(*version), ..Self::default() };
        Some(match rest.split_first_chunk() {
            Some((supplier, &[supplied, new_texts])) if supplied != 0 => {
                Self { supplier: u32::from_be_bytes(*supplier), supplied, new_texts, ..origin }
            }
            _ => origin,
        })
    }

    pub(crate) fn version_of_events(self) -> u32 {
        self.version
    }

    /// The state version that the grouping field at this place has its value from.
    pub(crate) fn version_of_field(self, place: usize) -> u32 {
        if self.supplied >> place & 1 == 1 { self.supplier } else { self.version }
    }

    /// A renamed field keeps its value. Any other text from `migrate` may name a new owner.
    pub(crate) fn has_new_text(self, place: usize) -> bool {
        self.new_texts >> place & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_origins_keep_their_meaning() {
        let plain = Origin { version: 0x0102, ..Origin::default() };
        let supplied = plain.with_supplied(0x0103, &[false, true, true], &[false, false, true]);
        for (origin, stored) in [(plain, &b"\0\0\x01\x02"[..]), (supplied, b"\0\0\x01\x02\0\0\x01\x03\x06\x04")] {
            assert_eq!(Origin::group(Some(origin), Bytes::new()), stored);
            assert_eq!(Origin::read(stored), Some(origin));
        }
        assert_eq!([0, 1].map(|place| supplied.version_of_field(place)), [0x0102, 0x0103]);
        assert_eq!([1, 2].map(|place| supplied.has_new_text(place)), [false, true]);
        assert_eq!(Origin::read(b""), None);
    }
}
