//! The framed protocol between pods. A [`Client`] sends requests to a server started with [`serve`], many at once on one
//! connection. Payloads are opaque; [`crate::protocol::message`] defines them. Streams come from [`crate::seam::Network`] and time from
//! [`crate::seam::Clock`].
//!
//! # Bytes
//!
//! All numbers are little-endian. Each side begins with one greeting, the client first. Its prefix is the same in every
//! protocol version, so that incompatible programs can still refuse each other with a reason:
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | `BRTH` |
//! | 2 | protocol version: in a welcome the one that this connection speaks, in a refusal the newest one of the side that refuses |
//! | 1 | 0 welcome (a client always sends 0); otherwise a refusal, see [`RefusalCode`] |
//! | 2 + n | body, n ≤ 4096: in a welcome the identity (postcard, in this protocol version), in a refusal one line of UTF-8 |
//!
//! A client greets in its newest version. A server that speaks it answers in it. Otherwise the server refuses, and the client
//! greets again in the server's newest version, if it speaks that. Nodes refuse a peer whose version is lower than the one
//! that their cluster has committed, and close its connections ([`crate::cluster_version`]).
//!
//! A welcome ends with 0, or with 1 and a nonce of 32 bytes if its sender has a shared secret. If both sides have one,
//! each then proves it, the client first: it sends the same prefix again, with 0 and a body of 32 bytes (`proof.rs`). A server
//! answers a wrong proof with a refusal. A nonce is 24 random bytes and `BRTH-TLS`. If both nonces end that way, the client begins
//! TLS 1.3 after the proofs, with a key that comes from the secret and both greetings. The nonces of release 0.7.0 are all random,
//! so its connections stay plain.
//!
//! Frames follow, in both directions:
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | length of everything after this field |
//! | 1 | kind of frame |
//! | … | by kind: |
//!
//! | kind | from | fields after the kind |
//! | --- | --- | --- |
//! | 1 request | client | 8 correlation id, 4 time left until the deadline in microseconds (all ones: that or more), payload |
//! | 2 reply | server | 8 correlation id, payload |
//! | 3 abandoned | server | 8 correlation id. Given up without an answer: the outcome is unknown |
//! | 4 declined | server | 8 correlation id, 1 why: 1 too many in flight, 2 shutting down. Surely not executed |
//! | 5 push | server | payload |
//! | 6 ping | both | none; answered with a pong |
//! | 7 pong | both | none |
//! | 8 goodbye | server | none. Last frame of a server that shuts down: it has not started any request that it has not answered |
//! | 9 given up | client | 8 correlation id. The client no longer waits for this answer, so the server need not produce it |
//!
//! The client chooses correlation ids, and the server repeats them. Deadlines are sent as remaining time, because the clocks of
//! two machines differ. Time on the wire is not counted, so the server's deadline is never the earlier one. Any violation of
//! these tables closes the connection.
//!
//! # Payloads without copies
//!
//! [`encode`] writes a message once. A payload above 16 KiB is written to the socket without a copy; a smaller one is copied
//! once, into the buffer that coalesces it with its neighbours. A received payload is a slice of the buffer it was read into:
//! [`decode`] borrows text and bodies from it, and `payload.slice_ref(part)` keeps a part of it. A small part that is kept for
//! long is better copied, because a slice keeps the whole buffer (64 KiB or more) alive.
//!
//! # TLS
//!
//! mTLS is a `Network` that wraps another one, and the streams that its `connect` and its listeners' `accept` return. `accept`
//! returns at once, and the TLS handshake runs at the first read or write. So this protocol's handshake time-out covers it, and
//! a slow peer delays nobody else. This module does not change with it.

mod calls;
pub mod client;
mod connection;
mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod handshake;
mod outbox;
mod proof;
mod reconnecting;
pub mod security;
pub mod server;
#[cfg(test)]
mod tests;
mod version;

use std::convert::Infallible;
use std::fmt;

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, NodeId};

pub use client::{CallError, Client, NotSent, Pushed};
pub use handshake::{Refusal, RefusalCode};
pub use server::{Handler, Incoming, PushSender, Reply, serve, serve_on};
pub use version::{PROTOCOL_VERSION, Versions};

/// Number of nodes at which a cluster takes no more. Gossip and connections per node grow with the nodes.
pub const NODES_MAX: usize = 500;

/// Role of a program in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Role {
    Gateway,
    Node,
}

/// Traffic class of a connection. Each class has connections of its own, so that a snapshot never delays a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Class {
    /// Votes, heartbeats, membership.
    Control,
    /// Requests of clients and replication.
    Data,
    /// Snapshots.
    Bulk,
}

/// Identity of a program, which both sides send in the handshake.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub role: Role,
    /// `None` for a gateway.
    pub node: Option<NodeId>,
    /// `None` until the program knows its cluster. Members of different clusters refuse each other.
    pub cluster: Option<ClusterId>,
    /// Name and version of the program, for logs.
    pub software: String,
    /// Secret that all pods of a cluster share. A side that has one requires it of the other. It is proven, never sent: the
    /// identity of a peer has `None`.
    #[serde(skip)]
    pub credential: Option<String>,
    /// Protocol versions that the program speaks. The identity of a peer has the one of its connection only.
    #[serde(skip)]
    pub versions: Versions,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity")
            .field("role", &self.role)
            .field("node", &self.node)
            .field("cluster", &self.cluster)
            .field("software", &self.software)
            .field("credential", &self.credential.as_ref().map(|_| "hidden"))
            .field("versions", &self.versions)
            .finish()
    }
}

/// Round trips of a handshake: two for the greeting, and two for TLS or for the proxies of a service mesh.
const HANDSHAKE_TRIPS: u32 = 4;

/// Initial capacity for a message. Most fit; for larger ones the buffer grows.
const MESSAGE_BYTES_TYPICAL: usize = 256;

pub type EncodeError = postcard::SerializerError<Infallible, Infallible>;
pub type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

/// Encodes a message with postcard, as the payload of a call, a reply or a push.
pub fn encode<T: Serialize + ?Sized>(message: &T) -> Result<Bytes, EncodeError> {
    encode_with_capacity(message, MESSAGE_BYTES_TYPICAL)
}

/// Like [`encode`], for a message whose approximate size is known, such as one with a large body.
pub fn encode_with_capacity<T: Serialize + ?Sized>(message: &T, capacity: usize) -> Result<Bytes, EncodeError> {
    postcard::serialize_with_flavor(message, Growing(BytesMut::with_capacity(capacity)))
}

/// Decodes a whole payload. Text and byte slices of the message borrow from it.
pub fn decode<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<T, DecodeError> {
    postcard::from_bytes_exact(payload)
}

/// Output of postcard. Takes whole slices at once, and becomes `Bytes` without a copy.
struct Growing(BytesMut);

impl postcard::ser_flavors::Flavor for Growing {
    type Output = Bytes;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, data: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(data);
        Ok(())
    }

    fn try_push(&mut self, data: u8) -> Result<(), Infallible> {
        self.0.extend_from_slice(&[data]);
        Ok(())
    }

    fn finalize(self) -> Result<Bytes, Infallible> {
        Ok(self.0.freeze())
    }
}
