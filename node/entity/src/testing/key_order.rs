//! The order in which a script has written the keys of a value, which a [`Value`] forgets. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use serde_json::value::RawValue;

use crate::CallResult;
use crate::call::Members;

/// The JSON of a value as it was written. It gives only the order, so it still applies after shrinking has changed the value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyOrder(Option<Arc<str>>);

impl KeyOrder {
    pub(super) fn of(json: Option<&str>) -> Self {
        Self(json.map(Arc::from))
    }

    /// The order of `{"outcome": …}`, if this is that of the reply in it.
    pub(super) fn of_answer(&self) -> Self {
        Self(self.0.as_ref().map(|reply| format!(r#"{{"outcome":{{"accepted":{reply}}}}}"#).into()))
    }

    /// The JSON of `value`. Keys without a known place come last.
    pub(super) fn write(&self, value: &Value) -> String {
        arranged(value, self.0.as_deref())
    }

    /// The JSON of a result as a node writes it, if this is the order of the body in it.
    pub(super) fn write_result(&self, result: &CallResult) -> String {
        let body = self.0.as_deref().unwrap_or("0");
        let response = format!(r#"{{"status":0,"body":{body},"tooLarge":0,"headers":0}}"#);
        let model = format!(r#"{{"response":{response},"unknown":{{"lastStatus":0,"lastBody":{body}}}}}"#);
        arranged(&serde_json::json!(result), Some(&model))
    }
}

fn arranged(value: &Value, model: Option<&str>) -> String {
    match (value, model) {
        (Value::Array(items), Some(model)) => {
            let models: Vec<&RawValue> = serde_json::from_str(model).unwrap_or_default();
            let item = |(place, item)| arranged(item, models.get(place).map(|model: &&RawValue| model.get()));
            format!("[{}]", items.iter().enumerate().map(item).collect::<Vec<_>>().join(","))
        }
        (Value::Object(members), Some(model)) => {
            let models: Members = serde_json::from_str(model).unwrap_or_default();
            let mut left: BTreeMap<&String, &Value> = members.iter().collect();
            let write = |name: &str, member, model| format!("{}:{}", Value::from(name), arranged(member, model));
            let placed =
                models.0.iter().filter_map(|(name, model)| Some(write(name, left.remove(name)?, Some(model.get()))));
            let mut parts: Vec<String> = placed.collect();
            parts.extend(left.into_iter().map(|(name, member)| write(name, member, None)));
            format!("{{{}}}", parts.join(","))
        }
        _ => value.to_string(),
    }
}
