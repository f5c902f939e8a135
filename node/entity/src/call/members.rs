//! The members of a JSON object in their order, and their translation into the fields of a form. Pure.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::erased::EVENT_BYTES_MAX;

/// Limit on the levels of a form.
const LEVELS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Members(pub(crate) Vec<(String, Box<RawValue>)>);

/// The fields of a form or a query, while they are collected.
#[derive(Default)]
struct Fields {
    pairs: Vec<(String, String)>,
    /// Counted because each field repeats the names above it.
    bytes: usize,
}

impl Members {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    /// The fields of a form. An array of plain values repeats its name. Objects and deeper arrays give names such as `a[b][0]`,
    /// and `null` is left out.
    pub(crate) fn into_fields(self) -> Result<Vec<(String, String)>, &'static str> {
        let mut fields = Fields::default();
        self.0.iter().try_for_each(|(name, value)| fields.add(name, value.get(), 0))?;
        Ok(fields.pairs)
    }
}

impl Fields {
    fn add(&mut self, name: &str, json: &str, level: usize) -> Result<(), &'static str> {
        self.bytes += name.len();
        if level > LEVELS_MAX || self.bytes > EVENT_BYTES_MAX {
            return Err("the form or query of a call has more than 16 levels or 1 MiB");
        }
        let unreadable = |_| "the form or query of a call is not JSON";
        match json.as_bytes().first() {
            Some(b'{') => {
                for (key, value) in serde_json::from_str::<Members>(json).map_err(unreadable)?.0 {
                    self.add(&format!("{name}[{key}]"), value.get(), level + 1)?;
                }
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(json).map_err(unreadable)?;
                let repeats = level == 0 && !items.iter().any(|item| item.get().starts_with(['{', '[']));
                for (place, item) in items.into_iter().enumerate() {
                    let name = if repeats { name.to_owned() } else { format!("{name}[{place}]") };
                    self.add(&name, item.get(), level + 1)?;
                }
            }
            Some(b'"') => self.pairs.push((name.to_owned(), serde_json::from_str(json).map_err(unreadable)?)),
            Some(b'n') => {}
            _ => self.pairs.push((name.to_owned(), json.to_owned())),
        }
        Ok(())
    }
}

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Members {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
