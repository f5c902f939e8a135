//! The declaration of a kind's access rules. They are plain data, so replicas apply them without running the kind's code.

/// A rule that allows something to callers with the role `use`; see [`Entity::ACCESS`](super::Entity::ACCESS). One matching rule
/// is enough, and whatever no rule allows is refused.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Allow;
/// use berth_node::entity::Who::{Claim, In, New};
///
/// const ACCESS: &[Allow] = &[
///     Allow::run(&["open"], New),
///     Allow::run(&["invite", "say"], In("members")),
///     Allow::read(In("members")),
///     Allow::read(Claim("roles", "moderator")).shows_state(&["reports"]).shows_events(&["reported"]),
///     Allow::delete(In("owner")),
///     Allow::delete(Claim("roles", "moderator")),
/// ];
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allow {
    pub(super) action: Action,
    pub(super) who: Who,
    /// The fields and the event types that the rule shows besides those of the kind.
    pub(super) state: &'static [&'static str],
    pub(super) events: &'static [&'static str],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Run(&'static [&'static str]),
    Read,
    Delete,
    Signal,
}

/// The callers to whom a rule applies. Anonymous callers match only [`Anyone`](Self::Anyone).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Who {
    /// Every caller with the role `use`.
    Anyone,
    /// Every caller with a credential, as long as the entity has never existed. Only for commands. Together with
    /// [`Id`](Self::Id) or a condition on an ancestor, it also holds for an erased entity. Only a rule with it can create a child.
    New,
    /// The caller whose name is the entity's id, or its last segment for a child. The [name](super::name_of) is the subject of a token, or the name of an API key.
    Id,
    /// The callers whose [principal](super::Context::principal), such as `jwt:alice`, is in this field of the state. The field
    /// is a dotted path to a text, an array of texts, or a map with principals as its keys. A field of an ancestor is written
    /// with `@` and its kind, as in `@org.members`.
    In(&'static str),
    /// The callers whose claim with this name has this value, or is an array that contains it.
    Claim(&'static str, &'static str),
    /// The callers whose claim with this name is in this field, as in `ClaimIn("email", "invited")`. The field is as for
    /// [`In`](Self::In). Of a claim that is an array, one element is enough.
    ClaimIn(&'static str, &'static str),
    /// The callers who meet all of these conditions, as in `All(&[New, In("@org.members")])`.
    All(&'static [Who]),
}

impl Allow {
    /// Allows running these commands, named as in URLs. The rule is checked against the state that `decide` would see.
    pub const fn run(commands: &'static [&'static str], who: Who) -> Self {
        Self::new(Action::Run(commands), who)
    }

    /// Allows reading and watching the [shown fields](super::Entity::SHOWN_STATE) and the
    /// [shown events](super::Entity::SHOWN_EVENTS). The present state decides, also for the history. To everybody else, the
    /// entity looks absent.
    ///
    /// With [`Who::In`], the id of a deleted entity cannot be used again until it is erased, because its new readers would see the old history.
    pub const fn read(who: Who) -> Self {
        Self::new(Action::Read, who)
    }

    /// Allows deleting the entity, if [`deletable`](super::Entity::deletable) agrees.
    pub const fn delete(who: Who) -> Self {
        Self::new(Action::Delete, who)
    }

    /// Allows setting a [presence](super::Entity::PRESENCE) and sending [broadcasts](super::Entity::BROADCASTS), to callers who may
    /// also read the entity. Every reader receives them, with the sender's principal.
    pub const fn signal(who: Who) -> Self {
        Self::new(Action::Signal, who)
    }

    /// Makes a rule for [reading](Self::read) show these fields too, written as in [`SHOWN_STATE`](super::Entity::SHOWN_STATE). A
    /// user sees the additions of every rule that holds for them now.
    #[must_use]
    pub const fn shows_state(self, fields: &'static [&'static str]) -> Self {
        Self { state: fields, ..self }
    }

    /// Like [`Self::shows_state`], for event types besides [`SHOWN_EVENTS`](super::Entity::SHOWN_EVENTS).
    #[must_use]
    pub const fn shows_events(self, event_types: &'static [&'static str]) -> Self {
        Self { events: event_types, ..self }
    }

    pub(super) const fn has_additions(&self) -> bool {
        !self.state.is_empty() || !self.events.is_empty()
    }

    const fn new(action: Action, who: Who) -> Self {
        Self { action, who, state: &[], events: &[] }
    }
}
