//! `crdt-set`: a set of strings that all regions change. Each element is a field, so an addition beats a concurrent removal.

use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Change, Context, Fields, Replicated, Retention};

#[derive(Clone, Copy, Debug)]
pub struct CrdtSet;

/// A set that all regions add to and remove from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct View {
    /// In ascending order of their UTF-8 bytes.
    pub elements: Vec<String>,
    pub size: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Adds an element. It is written even if it is there, so that it survives a concurrent removal in another region.
    Add { element: String },
    /// Removes an element, as far as this region has seen it added. If it is not there, nothing changes.
    Remove { element: String },
}

impl Replicated for CrdtSet {
    const KIND: &'static str = "crdt-set";
    const IS_BUILT_IN: bool = true;
    const RETENTION: Retention = Retention::Last(1_000);
    type View = View;
    type Command = Command;
    /// True if the set in this region has gained or lost the element.
    type Reply = bool;
    type Rejection = Infallible;

    fn decide(&self, fields: &Fields, command: &Command, _context: &Context<'_>) -> Result<Change<bool>, Infallible> {
        Ok(match command {
            Command::Add { element } => Change::put(element, true).reply(!fields.contains(element)),
            Command::Remove { element } => Change::remove(element).reply(fields.contains(element)),
        })
    }

    fn view(fields: &Fields) -> View {
        View { elements: fields.names().map(str::to_owned).collect(), size: fields.names().len() as u64 }
    }
}
