//! Gives calls what they need of the commands' schemas: the body that a model meant, and the command behind a shortened name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;
use serde_json::Value;

use super::call::Command;
use super::exchange::Exchange;
use super::schema::repair::{self, Repaired};
use super::tools;
use crate::forward::Acting;
use crate::forward::descriptions::Descriptions;
use crate::operations::problem::{Problem, ProblemCode};

/// Time for which a deployment can go unnoticed. Meanwhile, a value in quotes may be refused instead of repaired.
const AGE_MAX: Duration = Duration::from_secs(5);

type Kinds = Arc<Descriptions>;

/// The kinds as a call last fetched them, and the time of its request.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Option<(BootInstant, Kinds)>>);

/// See [`Repaired::hints`].
#[derive(Default)]
pub(super) struct Hints(BTreeMap<String, String>);

impl Exchange {
    /// Repairs the body of a call. A cached schema may only find that there is nothing to do, because a change by an outdated one
    /// could lose a field.
    pub(super) async fn repair(&self, call: &mut Command<'_>) -> Result<Hints, Problem> {
        let _permit = self.operations().entrance.admit()?;
        let (spawner, body) = (self.operations().seams.spawner, call.body.clone());
        let json = String::from_utf8_lossy(&body);
        let by = |kinds: &Kinds| {
            let schema: &Value = kinds.by_kind.get(call.kind)?.value()["commands"].get(call.name)?;
            Some(spawner.in_place(json.len(), || repair::body(schema, &json)))
        };
        let cached = self.cached_kinds().filter(|_| !repair::has_marker(&json) && !json.contains("null"));
        let repaired = match cached.as_ref().and_then(by) {
            Some(Ok(unchanged @ Repaired { json: None, .. })) => unchanged,
            // Nodes refuse an unknown command.
            _ => by(&self.fetch_kinds().await?).transpose()?.unwrap_or_default(),
        };
        if let Some(json) = &repaired.json {
            call.set_body(json)?;
        }
        Ok(Hints(repaired.hints))
    }

    /// `KIND_COMMAND` for a name that was shortened, or that has lost the dots of its kind. `None` for any other.
    pub(super) async fn full_name(&self, name: &str) -> Result<Option<String>, Problem> {
        if !name.contains(tools::SHORTENED) {
            return Ok(tools::with_dots(name));
        }
        let find = |kinds: Kinds| {
            let mut commands = kinds.by_kind.iter().flat_map(|(kind, description)| {
                let schemas = description.value()["commands"].as_object().into_iter().flatten();
                schemas.map(move |(command, _)| (kind, command))
            });
            let (kind, command) = commands.find(|(kind, command)| tools::name(kind, command) == name)?;
            Some(format!("{kind}_{command}"))
        };
        match self.cached_kinds().and_then(find) {
            None => Ok(find(self.fetch_kinds().await?)),
            found => Ok(found),
        }
    }

    fn cached_kinds(&self) -> Option<Kinds> {
        let (requested, kinds) = self.mcp.kinds.0.lock().clone()?;
        (self.operations().seams.clock.now().since(requested) < AGE_MAX).then_some(kinds)
    }

    async fn fetch_kinds(&self) -> Result<Kinds, Problem> {
        let requested = self.operations().seams.clock.now();
        let kinds = self.descriptions(Acting::Trusted).await?;
        *self.mcp.kinds.0.lock() = Some((requested, kinds.clone()));
        Ok(kinds)
    }
}

impl Hints {
    /// Adds the hints for the places that a node has refused.
    pub(super) fn add_to(mut self, problem: Problem) -> Problem {
        if problem.code() != ProblemCode::Shared(Code::InvalidRequest) {
            return problem;
        }
        let errors = problem.clone().into_content().errors;
        let hints = errors.iter().filter_map(|error| self.0.remove_entry(&error.pointer));
        hints
            .fold(problem, |problem, (pointer, hint)| problem.with_hint(&format!("/arguments{pointer} must be {hint}")))
    }
}
