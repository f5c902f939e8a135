//! Finds single kinds in the array of descriptions that nodes send. The array changes only with a release, so it is parsed only
//! when its bytes are new. Pure.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

/// One array has all kinds, and one has those of end users.
const ARRAYS_MAX: usize = 2;

/// The arrays that were used last, the latest first.
#[derive(Debug, Default)]
pub(crate) struct Cache(Mutex<Vec<Arc<Descriptions>>>);

#[derive(Debug)]
pub(crate) struct Descriptions {
    json: Bytes,
    pub(crate) by_kind: BTreeMap<String, Description>,
}

#[derive(Debug)]
pub(crate) struct Description {
    pub(crate) json: Bytes,
    /// True for a deployed kind that a later deployment has removed.
    pub(crate) is_removed: bool,
    value: OnceLock<Value>,
}

#[derive(Deserialize)]
struct Head {
    kind: String,
    #[serde(default)]
    removed: bool,
}

impl Cache {
    /// `None` unless `json` is an array of descriptions.
    pub(crate) fn parse(&self, json: &[u8]) -> Option<Arc<Descriptions>> {
        let known = self.0.lock().iter().find(|known| known.json == json).cloned();
        let found = known.or_else(|| Descriptions::parse(Bytes::copy_from_slice(json)).map(Arc::new))?;

        let mut arrays = self.0.lock();
        arrays.retain(|other| !Arc::ptr_eq(other, &found));
        arrays.insert(0, found.clone());
        arrays.truncate(ARRAYS_MAX);
        Some(found)
    }
}

impl Descriptions {
    fn parse(json: Bytes) -> Option<Self> {
        let entry = |text: &RawValue| {
            let Head { kind, removed } = serde_json::from_str(text.get()).ok()?;
            let json = json.slice_ref(text.get().as_bytes());
            Some((kind, Description { json, is_removed: removed, value: OnceLock::new() }))
        };
        let texts: Vec<&RawValue> = serde_json::from_slice(&json).ok()?;
        let by_kind = texts.into_iter().map(entry).collect::<Option<_>>()?;
        Some(Self { json, by_kind })
    }
}

impl Description {
    pub(crate) fn value(&self) -> &Value {
        self.value.get_or_init(|| serde_json::from_slice(&self.json).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_bytes_are_parsed() {
        let cache = Cache::default();
        let array = |number: u8| format!(r#"[{{"kind":"a","removed":true}},{{"kind":"b","number":{number}}}]"#);
        let parse = |number| cache.parse(array(number).as_bytes()).unwrap();

        let first = parse(1);
        for number in 2..5 {
            assert_eq!(parse(number).by_kind["b"].value()["number"], number);
            assert!(Arc::ptr_eq(&parse(1), &first));
        }
        assert_eq!(first.by_kind["b"].json, r#"{"kind":"b","number":1}"#);
        assert!(first.by_kind["a"].is_removed && !first.by_kind["b"].is_removed);
        assert_eq!(cache.0.lock().len(), ARRAYS_MAX);
        assert!(cache.parse(b"[7]").is_none());
    }
}
