//! *Newer fields* are those that a deployment had added to a state before it was rolled back. The serving code sees them, but does
//! not know them. So those of the state itself are put back if its `evolve` has left them out, and all are removed from the copies
//! that it makes for other schemas. Pure.

mod editing;
mod paths;
mod shape;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::Manifest;
use crate::Registry;
use paths::Field;
pub(super) use paths::between;

/// The newer fields of a whole deployment, because a kind also gets the states of its relatives.
#[derive(Debug, Default)]
pub(crate) struct NewerFields {
    names: Names,
    /// The schemas of each kind's commands. Empty if `names` is.
    commands: BTreeMap<String, Value>,
}

/// The names of some newer fields, each as JSON followed by a colon, so that a search of a text finds them.
#[derive(Debug, Default)]
pub(super) struct Names(BTreeSet<String>);

impl NewerFields {
    /// `rust` are the program's own kinds.
    pub(crate) fn of(manifest: &Manifest, rust: &Registry) -> Self {
        let fields = manifest
            .kinds
            .values()
            .flat_map(|kind| kind.lineage.wider.iter().flat_map(|wider| between(wider, &kind.state)));
        let names = Names::of(fields);
        if names.is_empty() {
            return Self::default();
        }
        let of_rust = rust.iter().map(|kind| {
            let mut description: Value = serde_json::from_slice(kind.description()).unwrap_or_default();
            (kind.name().to_owned(), description["commands"].take())
        });
        let of_scripts = manifest.kinds.iter().map(|(name, kind)| (name.clone(), kind.commands.clone().into()));
        Self { names, commands: of_rust.chain(of_scripts).collect() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// The names that occur in these states. A script that writes any other has not copied it, and so has made a mistake.
    pub(super) fn found_in<'a>(&self, states: impl IntoIterator<Item = &'a [u8]>) -> Names {
        let mut found = Names::default();
        for state in states.into_iter().take_while(|_| !self.names.is_empty()) {
            let state = std::str::from_utf8(state).unwrap_or_default();
            found.0.extend(self.names.0.iter().filter(|label| state.contains(*label)).cloned());
        }
        found
    }

    /// The body without those of `names` that the command forbids; `None` if it has none.
    pub(super) fn strip_body(&self, names: &Names, (kind, command): (&str, &str), body: &str) -> Option<String> {
        names.strip(self.commands.get(kind)?.get(command)?, body)
    }
}

impl Names {
    fn of(fields: impl IntoIterator<Item = Field>) -> Self {
        Self(fields.into_iter().map(|field| label(&field.name)).collect())
    }

    pub(super) fn add(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains(&label(name))
    }

    fn occur_in(&self, json: &str) -> bool {
        self.0.iter().any(|label| json.contains(label))
    }
}

fn label(name: &str) -> String {
    format!("{}:", json!(name))
}
