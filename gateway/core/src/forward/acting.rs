//! Decides whether a request names its caller to the node. It follows from the caller's roles alone, so a route that lets an end
//! user in cannot forget to have the rules applied. Pure.

use std::time::Duration;

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::access::{ASKS_FIRST, Caller, FOR_ALL_USERS, WOULD_CREATE};
use berth_shared::protocol::message::{Refusal, Request};
use berth_shared::protocol::{peer, shedding};
use bytes::Bytes;

/// On whose behalf a request is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Acting<'a> {
    /// The caller's roles suffice, or the gateway asks for itself.
    Trusted,
    /// The caller's roles suffice, and the kind may want to know them.
    Naming(Caller<'a>),
    /// The node must check the caller.
    Checked(Caller<'a>),
}

/// What the owner does with a command to an entity that has no events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Creation {
    Allow,
    /// Refuses it without a decision.
    AskFirst,
    /// Decides it, and refuses it if it would write an event.
    Refuse,
}

/// True if an owner has refused a command because of its [`Creation`]. It does so after it has looked up the command's key.
pub(super) fn would_create(refusal: &Refusal<'_>) -> bool {
    refusal.code == Code::NotFound && refusal.detail == WOULD_CREATE
}

impl<'a> Acting<'a> {
    /// For what all users of a kind may know, or what the gateway checks for each of them.
    pub(crate) const ANY_USER: Self = Self::Checked(Caller { principal: "", roles: 0, claims: "", no_creation: false });

    /// For a query whose answer goes to all users of a kind.
    pub(crate) const ALL_USERS: Self =
        Self::Checked(Caller { principal: "", roles: FOR_ALL_USERS, claims: "", no_creation: false });

    /// For a read of one entity.
    pub(crate) fn reading(principal: &'a Principal, key: &EntityKey) -> Self {
        if principal.grants.allow(Role::Read, Target::Entity(key)) { Self::Trusted } else { Self::user(principal) }
    }

    /// For a read to which the kind's rules apply.
    pub(crate) fn user(principal: &'a Principal) -> Self {
        Self::Checked(caller(principal, 0))
    }

    /// For a command or a deletion. It needs no rule if the caller has `role`.
    pub(crate) fn writing(principal: &'a Principal, key: &EntityKey, role: Role, is_forced: bool) -> Self {
        let caller = caller(principal, principal.grants.roles(key).0);
        let suffices = principal.grants.allow(role, Target::Entity(key));
        if suffices && !is_forced { Self::Naming(caller) } else { Self::Checked(caller) }
    }

    pub(super) fn with_creation(mut self, creation: Creation) -> Self {
        if let Self::Naming(caller) | Self::Checked(caller) = &mut self {
            caller.no_creation = creation != Creation::Allow;
            caller.roles |= if creation == Creation::AskFirst { ASKS_FIRST } else { 0 };
        }
        self
    }

    pub(crate) fn is_checked(self) -> bool {
        matches!(self, Self::Checked(_))
    }

    /// Encodes a request with its caller.
    pub(super) fn encode(self, request: &Request<'_>) -> Option<Bytes> {
        self.wrap(peer::encode(request).ok()?)
    }

    /// Adds the caller to an encoded request.
    pub(super) fn wrap(self, request: Bytes) -> Option<Bytes> {
        match self {
            Self::Trusted => Some(request),
            Self::Naming(caller) | Self::Checked(caller) => caller.wrap(&request),
        }
    }

    /// Like [`Self::wrap`], for a command that the node may shed if it would wait longer than `latency_target`.
    pub(super) fn wrap_sheddable(self, request: Bytes, latency_target: Duration) -> Option<Bytes> {
        match self {
            Self::Trusted => Some(request),
            Self::Naming(caller) | Self::Checked(caller) => shedding::wrap(latency_target, caller, &request),
        }
    }
}

fn caller(principal: &Principal, roles: u8) -> Caller<'_> {
    Caller { principal: &principal.name, roles, claims: principal.claims.as_json(), no_creation: false }
}
