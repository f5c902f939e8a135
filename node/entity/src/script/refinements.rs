//! Asks a script which refinements of its libraries' schemas a stored state breaks. Commands check their own results.

use super::{Function, ScriptKind, libraries};
use crate::Timestamp;
use crate::erased::{Error, State};
use crate::violations::Violation;

impl ScriptKind {
    /// The first few. A refinement may read the clock, which then shows `now`. Blocks.
    pub fn broken_refinements(&self, state: &State, now: Timestamp) -> Result<Vec<Violation>, Error> {
        if !self.code.is_uniform() || self.definition.is_removed || libraries::opened(&self.definition.state).is_none()
        {
            return Ok(Vec::new());
        }
        let (json, millis) = (self.prepared(self.current("state", state)?)?, now.as_micros() / 1000);
        let output = self.invoke("state", Function::Refine, &json, &millis.to_string())?;
        let issues: Vec<(String, String)> = self.read("state", &output)?;
        Ok(issues.into_iter().map(|(pointer, detail)| Violation::new(&pointer, detail)).collect())
    }
}
