//! Records that belong to the shard rather than to an entity. They have the layout of any record, with a fixed key, base
//! version 0 and no events, so every release reads and applies them.

use berth_shared::key::EntityKey;
use bytes::Bytes;
use smallvec::SmallVec;

use super::{Outcome, Record, RequestKey, Status};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemRecord {
    /// Changes the shard's agenda.
    Agenda,
    /// Advances the shard's time.
    Time,
}

const KIND: &str = "berth";

impl SystemRecord {
    fn id(self) -> &'static str {
        match self {
            Self::Agenda => "agenda",
            Self::Time => "time",
        }
    }
}

impl Record {
    pub fn of_system(system: SystemRecord, request: RequestKey, time_micros: u64) -> Self {
        Self {
            key: EntityKey::new(KIND, system.id()).expect("the keys of system records are valid"),
            request,
            base_version: 0,
            time_micros,
            outcome: Outcome::done(),
            events: SmallVec::new(),
            metadata: Bytes::new(),
            agenda: None,
            is_joined: false,
        }
    }

    /// Returns `None` for the record of an entity.
    pub fn system(&self) -> Option<SystemRecord> {
        if !self.events.is_empty() || self.base_version != 0 || self.key.kind() != KIND {
            return None;
        }
        [SystemRecord::Agenda, SystemRecord::Time].into_iter().find(|system| system.id() == self.key.id())
    }
}

impl Outcome {
    /// An accepted outcome without a reply.
    pub fn done() -> Self {
        Self { status: Status::Accepted, reply: Bytes::from_static(b"null"), reason: Bytes::new() }
    }
}
