//! Frames: the watched entities, queries and totals of one family, read at one moment.
//!
//! The gateway polls the owner of each watched `family`, which names a view and the changes up to it. A `reading` of one `topic` is
//! made in one view, and holds for later ones until a change touches it. A socket's `framer` waits until one of its readings is
//! touched, takes the newest view, and gets a reading that holds there for each of its watches. Equal watches share their readings.
//!
//! Frames carry only contents. A watch that is refused, slow or out of reach leaves them, and an ordinary stream tells why.

mod change;
mod family;
mod framer;
mod patch;
mod reading;
mod topic;

use berth_shared::key::EntityKey;
use berth_shared::protocol::message::Consistency;

pub(crate) use self::change::Change;
pub(super) use self::family::Families;
pub(crate) use self::framer::{Frame, Framer};

use super::Shareable;
use crate::operations::query::{FoundPage, QueryRequest, Totals, TotalsRequest};
use crate::operations::watch::Snapshot;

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

impl Framed {
    /// The root of the family in whose frames the watch can be, if there is one.
    pub(crate) fn family(&self) -> Option<EntityKey> {
        match self {
            Self::Entity(key) => EntityKey::new(key.root().0, key.root().1).ok(),
            Self::Page(request) => request.family().filter(|_| request.consistency == Consistency::Linearizable),
            Self::Totals(request) => request.family().filter(|_| request.consistency == Consistency::Linearizable),
        }
    }
}
