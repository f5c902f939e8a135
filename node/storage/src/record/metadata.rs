//! Metadata of a command: a JSON object that its record and its events keep. Readers ignore fields that they do not know.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The cause of a summary that undoes the deletion before it. The id of a message always has a slash, and this has none.
pub const UNDELETED: &str = "undeleted";

/// The cause of a tombstone that an expiry has written.
pub const EXPIRED: &str = "expired";

/// The cause of the summary with which an entity begins above the versions of forgotten ones.
pub const CREATED: &str = "created";

/// The whole metadata of that summary.
pub const OF_CREATION: &str = r#"{"cause":"created"}"#;

/// Fields are empty where there is nothing to say.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fields<'a> {
    /// Name of the credential that sent the command.
    #[serde(borrow, default)]
    pub principal: Cow<'a, str>,
    /// The message that is the command.
    #[serde(borrow, default, skip_serializing_if = "str::is_empty")]
    pub cause: Cow<'a, str>,
    /// The command's span, if it is recorded.
    #[serde(borrow, default, skip_serializing_if = "str::is_empty")]
    pub traceparent: Cow<'a, str>,
}

/// Returns no bytes if all fields are empty.
pub fn encode(fields: &Fields<'_>) -> Bytes {
    if *fields == Fields::default() {
        return Bytes::new();
    }
    // Text always encodes.
    serde_json::to_vec(fields).unwrap_or_default().into()
}

pub fn decode(metadata: &[u8]) -> Fields<'_> {
    serde_json::from_slice(metadata).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_read_and_written_as_each_release_stored_it() {
        for (stored, [principal, cause, traceparent]) in [
            ("", ["", "", ""]),
            (r#"{"principal":"jwt:a\"b\\ü\n"}"#, ["jwt:a\"b\\ü\n", "", ""]),
            (r#"{"principal":"entity:a/b","cause":"a/b@1.0"}"#, ["entity:a/b", "a/b@1.0", ""]),
            (r#"{"principal":"","traceparent":"00-1-2-01"}"#, ["", "", "00-1-2-01"]),
        ] {
            let fields = Fields { principal: principal.into(), cause: cause.into(), traceparent: traceparent.into() };
            assert_eq!(decode(stored.as_bytes()), fields);
            assert_eq!(encode(&fields), stored);
        }
        assert_eq!(decode(br#"{"later":1,"principal":"key:shop"}"#).principal, "key:shop");
    }
}
