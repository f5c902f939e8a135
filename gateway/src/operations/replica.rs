//! Reads that any replica may answer: requested staleness, and the staleness reported in responses.

use berth_shared::key::EntityKey;
use berth_shared::message::{Consistency, Response as Reply};
use berth_shared::peer;
use berth_shared::session::Requirement;
use http::HeaderValue;

use super::Operations;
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

    /// Value of `Berth-Lag`.
    pub(crate) fn header_value(self) -> HeaderValue {
        match self {
            Self::Milliseconds(milliseconds) => HeaderValue::from(milliseconds),
            Self::Unknown => HeaderValue::from_static("unknown"),
        }
    }
}

impl<N: Nodes> Operations<N> {
    /// The consistency to ask nodes for. If only the owner can satisfy the client's session token, the owner is asked.
    pub(super) fn consistency(&self, key: &EntityKey, wanted: Consistency, session: &Session) -> Consistency {
        if !matches!(wanted, Consistency::Session { .. }) {
            return wanted;
        }
        let nodes = self.forward.nodes();
        let shard = nodes.table().place(key).map(|(shard, _)| shard);
        match shard.map(|shard| session.requirement(nodes.cluster(), shard)) {
            Some(Requirement::Nothing) => Consistency::Session { at_least: None },
            Some(Requirement::AtLeast(seen)) => Consistency::Session { at_least: Some(seen) },
            Some(Requirement::Owner) | None => Consistency::Linearizable,
        }
    }
}

/// Unwraps the response to a stale read, with its staleness rounded up to milliseconds. Others are returned unchanged.
pub(super) fn unwrapped(reply: Reply<'_>) -> (Reply<'_>, Option<Lag>) {
    let Reply::Stale { lag_micros, answer } = reply else { return (reply, None) };
    let lag = lag_micros.map_or(Lag::Unknown, |micros| Lag::Milliseconds(micros.div_ceil(1000)));
    // The forwarder has already decoded it. This placeholder fits no request.
    let inner = peer::decode(answer).unwrap_or(Reply::WrongOwner { owner: None });
    (inner, Some(lag))
}
