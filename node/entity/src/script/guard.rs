//! The guard of a script kind, which is its function `deletable`.

use super::{Function, ScriptKind};
use crate::erased::{Error, State};

impl ScriptKind {
    /// A removed kind has none.
    pub fn has_guard(&self) -> bool {
        self.definition.functions.contains_key("deletable")
    }

    /// Blocks. Fails if the state cannot be migrated, or does not fit the schema.
    pub(super) fn run_deletable(&self, state: &State) -> Result<bool, Error> {
        if !self.has_guard() {
            return Ok(true);
        }
        let state = if self.is_outdated(state) { self.migrate(state)?.state } else { state.clone() };
        let json = self.prepared(self.stored(&state)?)?;
        self.read("deletable", &self.invoke("deletable", Function::Deletable, &json, "null")?)
    }

    /// The request that removes an entity whose state no script can use.
    pub(super) fn removing_request(&self) -> String {
        let force = if self.has_guard() { "&force=true" } else { "" };
        format!("DELETE /v1/entities/{}/ID?erase=true{force}", self.name)
    }
}
