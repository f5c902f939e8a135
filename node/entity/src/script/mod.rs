//! Kinds that are written in TypeScript or JavaScript. Scripts run only on the owner, in an [`Engine`] that another crate
//! provides. Each event carries the change of state as a delta, so replicas and readers need only the [`Manifest`].

mod bodies;
mod changes;
mod decision;
mod defaults;
mod delta;
mod deployment;
mod doubles;
mod edits;
mod engine;
mod evolution;
mod excerpt;
mod expiry;
mod failure;
mod field_types;
mod former;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod guard;
mod history;
mod host;
pub(crate) mod interned;
mod kind;
mod libraries;
mod losses;
mod manifest;
mod newer;
mod note;
mod origins;
pub mod outline;
pub mod patch;
mod penalties;
mod pending;
pub mod places;
mod plain;
mod plain_call;
mod refinements;
mod request;
mod running;
mod sameness;
mod schemas;
mod splice;
mod states;
#[cfg(test)]
mod tests;
mod trip;
mod usage;
mod widening;

pub use bodies::ignored_fields;
pub use changes::Change;
pub use delta::{is_splice, shown, shown_slice, state_version_of};
pub use deployment::{Deployment, Modules, Unreadable};
pub use engine::{
    Activity, Answer, BATCH_TIME_MAX, Code, CommandContext, Engine, Function, Invocation, Options, Pace, Paused,
    RUNTIME, Ran, STRICT_RUNTIME,
};
pub use evolution::Terms;
pub use expiry::Expiry;
pub use failure::{Cause, Failure, Place};
pub use former::FormerVersions;
pub use history::{Entry, History};
pub use host::{Attempt, Host, Incident};
pub(crate) use kind::Stored;
pub use kind::{ScriptCommand, ScriptKind};
pub use losses::{Loss, Losses};
pub use manifest::{Definition, Manifest, Migrate};
pub(crate) use newer::NewerFields;
pub use note::Note;
pub use origins::{Imports, Origin, Origins};
pub use plain_call::{PlainCall, PlainRun};
pub use request::Request;
pub(crate) use running::Waiting;
pub use sameness::Stamp;
pub use trip::{Basis, Trip};
pub use usage::{BusyEntity, CommandTotals};

/// Type of the event that gives an entity the state of a higher version. Its data is `{"from":0,"to":1}`.
pub const MIGRATED: &str = "berth-migrated";

/// A deployment that has a module of this name is *strict*: what its modules hold is frozen, and ambiguous bounds are refused.
/// `berth` adds the module to every deployment; in release 0.7.0, a project could choose. The mark is a module, so that it is
/// compared, kept and rolled back with the code.
pub const STRICT_MODULE: &str = "berth.strict.js";

/// Begins [`STRICT_MODULE`] if the code also guards closures and private fields, which that of release 0.7.0 does not. It is
/// stored, so it never changes.
pub const GUARDED_SOURCE: &str = "import \"berth/strict\"; // With all guards.\n";

/// True if `berth` has added all guards to these modules.
pub fn is_guarded(modules: &Modules) -> bool {
    modules.get(STRICT_MODULE).is_some_and(|source| source.starts_with(GUARDED_SOURCE))
}

/// A hash of 128 bits for stored JSON.
fn short_hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_hex()[..32].to_owned()
}
