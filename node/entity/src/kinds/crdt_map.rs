//! `crdt-map`: JSON values by key, which all regions change. Of concurrent values the latest one shows, and the others are listed
//! as a conflict until the key is written again.

use std::collections::BTreeMap;
use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Change, Context, Fields, Replicated, Retention};

#[derive(Clone, Copy, Debug)]
pub struct CrdtMap;

/// A map that all regions write.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct View {
    /// The latest value of each key, by the clocks of the regions that wrote it.
    pub entries: BTreeMap<String, Value>,
    /// For each key to which regions wrote different values concurrently, those that `entries` does not show, the latest first.
    pub conflicts: BTreeMap<String, Vec<Value>>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Sets a key, and replaces all its values that this region has seen.
    Put { key: String, value: Value },
    /// Removes a key. A concurrent `put` in another region survives. If the key is not there, nothing changes.
    Remove { key: String },
}

impl Replicated for CrdtMap {
    const KIND: &'static str = "crdt-map";
    const IS_BUILT_IN: bool = true;
    const RETENTION: Retention = Retention::Last(1_000);
    type View = View;
    type Command = Command;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _fields: &Fields, command: &Command, _context: &Context<'_>) -> Result<Change, Infallible> {
        Ok(match command {
            Command::Put { key, value } => Change::put(key, value),
            Command::Remove { key } => Change::remove(key),
        })
    }

    fn view(fields: &Fields) -> View {
        let mut view = View::default();
        for key in fields.names() {
            let mut values = fields.concurrent::<Value>(key).into_iter();
            let Some(latest) = values.next() else { continue };
            let others: Vec<_> = values.filter(|value| *value != latest).collect();
            view.conflicts.extend((!others.is_empty()).then(|| (key.to_owned(), others)));
            view.entries.insert(key.to_owned(), latest);
        }
        view
    }
}
