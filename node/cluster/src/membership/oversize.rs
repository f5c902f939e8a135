//! Keeps gossip working when its digest outgrows a datagram, as when many nodes of a large cluster restart. Pure.
//!
//! The library answers a `Syn` with a `SynAck`: its own digest, and as much news as then fits into 65,507 bytes. With a digest near
//! that size, news finds no room, and then the library panics. But it answers a `SynAck` with an `Ack` that has only news, whatever
//! the digests' sizes, and Berth's transport takes larger messages. So a `Syn` that could overflow is passed on as a `SynAck`
//! without news, and the library's `Ack` goes back as a `SynAck` with the last digest that it has sent. That digest is at most
//! one round old. The other node sees the usual exchange, so it may be of any release.

use chitchat::{ChitchatMessage, Deserializable, Serializable};

/// Maximum size of a digest that the library may put beside its news. It leaves them 16 KiB.
const DIGEST_BYTES_MAX: usize = 48 * 1024;

/// Sees all messages of one start of the library, which answers each message before it takes the next.
#[derive(Debug)]
pub(super) struct Oversize {
    cluster: String,
    /// The last digest that the library has sent, encoded; empty before the first.
    digest: Vec<u8>,
    /// Total size of the digests received since. The library's next digest grows by no more.
    received_bytes: usize,
    /// True if the library is answering a `Syn` that it takes for a `SynAck`.
    owes_digest: bool,
}

#[expect(clippy::default_trait_access, reason = "the library does not export the types of digests and deltas")]
impl Oversize {
    pub(super) fn new(cluster: String) -> Self {
        Self { cluster, digest: Vec::new(), received_bytes: 0, owes_digest: false }
    }

    /// The message that the library gets in place of a received one.
    pub(super) fn incoming(&mut self, message: ChitchatMessage) -> ChitchatMessage {
        self.owes_digest = false;
        if let ChitchatMessage::Syn { digest, .. } | ChitchatMessage::SynAck { digest, .. } = &message {
            self.received_bytes += digest.serialized_len();
        }
        let may_overflow = self.digest.len() + self.received_bytes > DIGEST_BYTES_MAX;
        match message {
            ChitchatMessage::Syn { cluster_id, digest } if may_overflow && cluster_id == self.cluster => {
                self.owes_digest = true;
                ChitchatMessage::SynAck { digest, delta: Default::default() }
            }
            message => message,
        }
    }

    /// The message that is sent in place of the library's.
    pub(super) fn outgoing(&mut self, message: ChitchatMessage) -> ChitchatMessage {
        if let ChitchatMessage::Syn { digest, .. } | ChitchatMessage::SynAck { digest, .. } = &message {
            (self.digest, self.received_bytes) = (digest.serialize_to_vec(), 0);
        }
        match (std::mem::take(&mut self.owes_digest), message) {
            (true, ChitchatMessage::Ack { delta }) => {
                // An empty digest asks for all news.
                let digest = Deserializable::deserialize(&mut &self.digest[..]).unwrap_or_else(|_| Default::default());
                ChitchatMessage::SynAck { digest, delta }
            }
            (_, message) => message,
        }
    }
}
