//! Decides which parked and postponed messages an erasure drops. Pure.

use berth_node_storage::record::MessageNumber;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use super::envelope::Envelope;

/// The last erasure of an entity.
#[derive(Clone, Debug)]
pub(crate) struct Erasure {
    pub(crate) entity: EntityKey,
    pub(crate) time_micros: u64,
    /// The version of its tombstone; 0 if that was not read.
    pub(crate) version: Version,
    /// The [id](Envelope::id) of the message that has caused it; empty if none has.
    pub(crate) cause: String,
}

impl Erasure {
    /// True if it drops this stored message, whose receiver is the entity or a descendant.
    ///
    /// The erasing message may have been parked itself. Those that waited behind it stay, because without that delay they would
    /// have arrived after the erasure.
    pub(crate) fn drops(&self, envelope: &Envelope, number: MessageNumber) -> bool {
        envelope.stored_micros(number) <= self.time_micros && !envelope.follows_removal(&self.cause, &self.entity)
    }
}
