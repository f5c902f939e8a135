//! Kinds that are written in TypeScript or JavaScript. Scripts run only on the owner, in an [`Engine`] that another crate
//! provides. Each event carries the change of state as a delta, so replicas and readers need only the [`Manifest`].

mod decision;
mod delta;
mod deployment;
mod evolution;
mod failure;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod host;
mod interned;
mod kind;
mod manifest;
mod penalties;
mod progress;
mod running;
mod schemas;
#[cfg(test)]
mod tests;

pub use delta::{shown, shown_slice, state_version_of};
pub use deployment::{Deployment, Modules, Unreadable};
pub use failure::{Cause, Failure, Place};
pub use host::{Code, Engine, Function, Host, Incident, Invocation, Options};
pub(crate) use kind::Stored;
pub use kind::{ScriptCommand, ScriptKind};
pub use manifest::{Definition, Manifest, Migrate};
pub use penalties::{Attempt, Penalty};
pub use progress::Progress;

/// Type of the event that gives an entity the state of a higher version. Its data is `{"from":0,"to":1}`.
pub const MIGRATED: &str = "berth-migrated";
