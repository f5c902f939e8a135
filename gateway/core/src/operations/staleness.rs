//! Reads that any replica may answer: requested staleness, and the staleness reported in responses.

use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::protocol::message::{Consistency, Response as Reply};
use berth_shared::protocol::peer;
use berth_shared::protocol::session::Requirement;
use http::HeaderValue;

use super::session::Session;
use crate::nodes::Nodes;

/// Upper bound of a stale read's staleness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lag {
    Milliseconds(u64),
    /// The replica has not heard from an owner since its start.
    Unknown,
}

impl Lag {
    /// The response misses nothing.
    pub(crate) const NONE: Self = Self::Milliseconds(0);

    /// Rounds a node's bound up to milliseconds.
    pub(crate) fn of(micros: Option<u64>) -> Self {
        micros.map_or(Self::Unknown, |micros| Self::Milliseconds(micros.div_ceil(1000)))
    }

    /// Value of `Berth-Lag`.
    pub(crate) fn header_value(self) -> HeaderValue {
        match self {
            Self::Milliseconds(milliseconds) => HeaderValue::from(milliseconds),
            Self::Unknown => HeaderValue::from_static("unknown"),
        }
    }
}

/// The consistency to ask nodes for. If only the owner can satisfy the client's session token, the owner is asked.
pub(super) fn of_key(nodes: &impl Nodes, key: &EntityKey, wanted: Consistency, session: &Session) -> Consistency {
    if !matches!(wanted, Consistency::Session { .. }) {
        return wanted;
    }
    nodes.table().part_of(key).map_or(Consistency::Linearizable, |part| of_part(nodes, part, wanted, session))
}

/// Like [`of_key`], for a read of a whole part.
pub(super) fn of_part(nodes: &impl Nodes, part: Part, wanted: Consistency, session: &Session) -> Consistency {
    if !matches!(wanted, Consistency::Session { .. }) {
        return wanted;
    }
    // Former members that return may have this shard from a split that the recovery has lost, without the client's writes.
    let is_recovered = || nodes.table().map().is_some_and(|map| map.descends_from_recovered(part.shard()));
    if session.knows_later_ancestor(part) && is_recovered() {
        return Consistency::Linearizable;
    }
    match session.requirement(nodes.cluster(), part) {
        Requirement::Nothing => Consistency::Session { at_least: None },
        Requirement::AtLeast(seen) => Consistency::Session { at_least: Some(seen) },
        Requirement::Owner => Consistency::Linearizable,
    }
}

/// Unwraps the response to a stale read, with its staleness. Others are returned unchanged.
pub(super) fn unwrapped(reply: Reply<'_>) -> (Reply<'_>, Option<Lag>) {
    let Reply::Stale { lag_micros, answer } = reply else { return (reply, None) };
    let lag = Lag::of(lag_micros);
    // The forwarder has already decoded it. This placeholder fits no request.
    let inner = peer::decode(answer).unwrap_or(Reply::WrongOwner { owner: None });
    (inner, Some(lag))
}
