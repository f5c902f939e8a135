//! The engine of watches: the watched entities, queries and totals of one family, read at one moment. The README has the design.
//!
//! The gateway polls the owner of each watched `family`, which names a view and the changes up to it. A `reading` of one `topic` is
//! made in one view, and holds for later ones until a change touches it. A `framer` waits until one of its readings is touched,
//! takes the newest view, and yields a `change` for each watch that differs there. A socket has a framer for each family, and a
//! `lone` watch has one for its entity.

mod audience;
mod change;
mod entities;
mod family;
mod framer;
mod lone;
mod patch;
mod reading;
mod topic;

use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::tags::Tag;
use bytes::Bytes;

pub(crate) use self::change::Change;
pub(super) use self::entities::Entities;
pub(super) use self::family::Families;
pub(crate) use self::framer::{Frame, Framer};
pub(crate) use self::lone::{Update, Watches};

use super::Shareable;
use crate::operations::query::{FoundPage, QueryRequest, Totals, TotalsRequest};

/// A watch that its caller's roles allow.
#[derive(Clone, Debug)]
pub(crate) enum Framed {
    Entity(EntityKey),
    Page(QueryRequest),
    Totals(TotalsRequest),
}

/// What a watch shows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Entity(EntityKey, Snapshot),
    /// With its kind.
    Page(String, FoundPage),
    Totals(Totals),
}

/// What an entity is at one moment. A frame has only the first three.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Snapshot {
    /// The entity has no event yet.
    Absent,
    /// The state is JSON.
    State(Tag, Bytes),
    Deleted(Tag),
    /// The entity cannot be read, and a retry makes no sense.
    Refused(Code, String),
    /// The owner has not answered for a while, so the last snapshot may be out of date. Another follows when it answers.
    Stale,
}

impl Framed {
    /// The root of the family in whose frames the watch can be, if there is one.
    pub(crate) fn family(&self) -> Option<EntityKey> {
        match self {
            Self::Entity(key) => Some(root_of(key)),
            Self::Page(request) => request.family().filter(|_| request.consistency == Consistency::Linearizable),
            Self::Totals(request) => request.family().filter(|_| request.consistency == Consistency::Linearizable),
        }
    }
}

fn root_of(key: &EntityKey) -> EntityKey {
    key.ancestors().last().unwrap_or_else(|| key.clone())
}
