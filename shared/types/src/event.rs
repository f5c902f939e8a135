//! Events as they are stored, and the types of events that Berth itself adds to histories. Pure.

use bytes::Bytes;

/// Size limit of a reply, because it is kept for retries. A command with a longer one is refused.
pub const REPLY_BYTES_MAX: usize = 16 * 1024;

/// Event type of a summary, whose data is the state at its version. It stands for all events up to there, which were removed.
pub const SUMMARY: &str = "berth-summary";
/// Event type of a tombstone, which deletes its entity. No kind can define an event of this type.
pub const TOMBSTONE: &str = "berth-deleted";
/// Data of a tombstone that erases: no earlier event is kept.
pub const ERASED: &str = r#"{"erased":true}"#;
/// Data of a tombstone before which old events were removed.
pub const TRIMMED: &str = r#"{"earlierEventsRemoved":true}"#;

/// True if a history may begin with such an event, at any version.
pub fn is_beginning(event_type: &[u8], data: &[u8]) -> bool {
    let has_any = |texts: &[&str]| texts.iter().any(|text| text.as_bytes() == data);
    event_type == SUMMARY.as_bytes() || (event_type == TOMBSTONE.as_bytes() && has_any(&[ERASED, TRIMMED]))
}

/// An event as its kind wrote it. Its version and time follow from its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBody {
    pub event_type: Bytes,
    /// JSON.
    pub data: Bytes,
}

impl EventBody {
    pub fn tombstone() -> Self {
        Self::deletion("{}")
    }

    /// A tombstone with which a history begins whose earlier events were removed.
    pub fn trimmed_tombstone() -> Self {
        Self::deletion(TRIMMED)
    }

    fn deletion(data: &'static str) -> Self {
        Self { event_type: Bytes::from_static(TOMBSTONE.as_bytes()), data: Bytes::from_static(data.as_bytes()) }
    }

    /// A tombstone that erases: all earlier events are removed with it. To an earlier release it is an ordinary one.
    pub fn erasure() -> Self {
        Self::deletion(ERASED)
    }
}

/// True if an event of this type deletes its entity: the state after it is the initial one.
pub fn is_tombstone(event_type: &[u8]) -> bool {
    event_type == TOMBSTONE.as_bytes()
}
