//! The declaration of an entity that exists without any client, such as a scheduled job.

use super::erased::Kind;
use super::{EntityKey, describe};

/// An entity that Berth creates by itself, with its first command; see [`Entity::START`](super::Entity::START).
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Start;
///
/// const START: &[Start] = &[Start::new("daily", "schedule"), Start::new("hourly", "schedule").body(r#"{"hours":1}"#)];
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Start {
    #[doc(hidden)]
    pub id: &'static str,
    #[doc(hidden)]
    pub command: &'static str,
    #[doc(hidden)]
    pub body: &'static str,
}

impl Start {
    /// Runs this command, which may be [internal](super::Entity::INTERNAL), on the entity with this id.
    pub const fn new(id: &'static str, command: &'static str) -> Self {
        Self { id, command, body: "{}" }
    }

    /// Sets the command's body, as JSON. The default is `{}`.
    #[must_use]
    pub const fn body(self, json: &'static str) -> Self {
        Self { body: json, ..self }
    }
}

/// Checks that every entry of the kind's `START` can run.
pub(super) fn check(kind: &dyn Kind) -> Result<(), describe::Error> {
    for (place, &Start { id, command, body }) in kind.start().iter().enumerate() {
        let refused = |cause: String| describe::Error::Start { id, cause };
        EntityKey::new(kind.name(), id).map_err(|error| refused(error.to_string()))?;
        kind.decode_new(command, body.as_bytes()).map_err(|error| refused(error.to_string()))?;
        if kind.start()[..place].iter().any(|earlier| earlier.id == id) {
            return Err(refused("the id is listed twice".to_owned()));
        }
    }
    Ok(())
}
