//! What a sink remembers of the last message that it has published, by which it notices that its stream was replaced or emptied.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::direct;
use super::server::{Connection, StreamInfo};
use crate::driver::Error;

/// Allows for the difference between our clock and the server's.
const CLOCK_MARGIN: Duration = Duration::from_secs(60);

/// The note about one partition of the flow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trail {
    pub(super) last: Option<Mark>,
    /// The messages up to this one are from before the last reset, and may be purged. Even then, the stream may drop
    /// their records as duplicates.
    pub(super) purged: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) stream: String,
    pub(super) sequence: u64,
    /// Its `Nats-Msg-Id`.
    pub(super) id: String,
    /// Seconds since 1970.
    pub(super) time: i64,
}

impl Mark {
    pub(super) async fn is_stored(&self, connection: &Connection) -> Result<Option<bool>, Error> {
        let found = direct::message(connection, &self.stream, &json!({ "seq": self.sequence })).await?;
        Ok(found.map(|message| message.headers.get("Nats-Msg-Id") == Some(&self.id)))
    }

    /// What has happened to the stream that now stores the subject, if the message is gone. `None` if its settings explain that.
    pub(super) fn loss(&self, stream: &StreamInfo, now: i64) -> Option<&'static str> {
        let StreamInfo { config, state, .. } = stream;
        if config.name != self.stream || state.last_seq < self.sequence {
            return Some(REPLACED);
        }
        let age = Duration::from_secs(u64::try_from(now - self.time).unwrap_or(0)) + CLOCK_MARGIN;
        let has_expired = config.max_age > 0 && age >= Duration::from_nanos(config.max_age.unsigned_abs());
        let is_limited = config.max_msgs > 0 || config.max_bytes > 0 || config.max_msgs_per_subject > 0;
        // A stream that refuses new messages when it is full has to be purged.
        let has_made_room = is_limited && (state.first_seq <= state.last_seq || config.discard == "new");
        let is_usual = config.retention != "limits" || has_expired || has_made_room;
        // Deleting a single message is no reason to write all again.
        (state.first_seq > self.sequence && !is_usual).then_some("was emptied")
    }
}

pub(super) const REPLACED: &str = "was created again or has lost messages";

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::broker::{decode, encode};

    const TRAIL: &str = r#"{"last":{"stream":"S","sequence":7,"id":"ab","time":1000},"purged":3}"#;

    #[test]
    fn stored_trails_keep_their_form() {
        assert_eq!(encode(&decode::<Trail>(TRAIL.as_bytes()).unwrap()), TRAIL);
    }

    #[test]
    fn only_unexplained_removals_are_losses() {
        let mark = decode::<Trail>(TRAIL.as_bytes()).unwrap().last.unwrap();
        let loss = |first: u64, last: u64, mut config: Value| {
            config["name"] = "S".into();
            config.as_object_mut().unwrap().entry("retention").or_insert("limits".into());
            let stream = json!({ "created": "t", "config": config, "state": { "first_seq": first, "last_seq": last } });
            mark.loss(&serde_json::from_value(stream).unwrap(), 2000)
        };
        assert_eq!((loss(1, 6, json!({})), loss(1, 9, json!({}))), (Some(REPLACED), None));
        for config in [json!({}), json!({ "max_msgs": 5 }), json!({ "max_age": 2_000_000_000_000_u64 })] {
            assert_eq!(loss(8, 7, config), Some("was emptied"));
        }
        for config in [json!({ "retention": "interest" }), json!({ "max_msgs": 2 }), json!({ "max_age": 1000 })] {
            assert_eq!(loss(8, 9, config), None);
        }
    }
}
