//! The declaration of a field whose values no two entities of a kind share.

/// A field that has each value in at most one entity of its kind; see [`Entity::UNIQUE`](super::Entity::UNIQUE). For a kind
/// with a parent, each family has its own values.
///
/// 1. A command puts the value into a second field, such as `wanted`. Berth then claims it.
/// 2. Berth runs the answer command, whose one field `outcome` is [`Accepted`](super::Outcome::Accepted), or
///    [`Rejected`](super::Outcome::Rejected) with `taken`. It must be [internal](super::Entity::INTERNAL).
/// 3. The answer clears `wanted`. If the claim was accepted, it moves the value into the unique field. Any other command that
///    puts a value there fails.
///
/// A value is released once it is in neither field, also by a deletion or erasure. An answer about a value that is no longer
/// wanted is dropped. Values are compared exactly, so normalize them first. `null` and empty text count as no value.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Unique;
///
/// const UNIQUE: &[Unique] = &[Unique::field("email").claimed_from("wanted").answer("claimed")];
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unique {
    pub(crate) field: &'static str,
    pub(crate) claimed_from: &'static str,
    pub(crate) answer: &'static str,
}

impl Unique {
    /// The unique field, as a dotted path in the state's JSON. Claims are stored under this name, so after a
    /// rename Berth claims all values again.
    pub const fn field(path: &'static str) -> Self {
        Self { field: path, claimed_from: "", answer: "" }
    }

    /// Sets the field that has a value while it is being claimed. Required.
    #[must_use]
    pub const fn claimed_from(self, path: &'static str) -> Self {
        Self { claimed_from: path, ..self }
    }

    /// Sets the command that learns the outcome of a claim. Required.
    #[must_use]
    pub const fn answer(self, command: &'static str) -> Self {
        Self { answer: command, ..self }
    }

    /// The path of the unique field, for rehearsals.
    #[doc(hidden)]
    pub const fn path(&self) -> &'static str {
        self.field
    }
}
