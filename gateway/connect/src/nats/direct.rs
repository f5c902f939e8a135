//! Reads single messages through the JetStream API. That is slower than a consumer, but works for any message, because the server
//! wraps it in JSON.

use std::collections::BTreeMap;

use async_nats::jetstream::ErrorCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use super::server::{Connection, nanoseconds};
use crate::driver::Error;

/// A message of a stream.
pub(super) struct Message {
    pub(super) subject: String,
    pub(super) sequence: u64,
    /// Nanoseconds since 1970.
    pub(super) time: i64,
    /// Of a repeated header, the last value.
    pub(super) headers: BTreeMap<String, String>,
    pub(super) data: Bytes,
    /// What is wrong with the subject or the headers.
    pub(super) flaw: Option<String>,
}

#[derive(Deserialize)]
struct Answer {
    message: Wrapped,
}

#[derive(Deserialize)]
struct Wrapped {
    subject: String,
    seq: u64,
    time: String,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

/// The message of a stream that `selector` names, if both exist.
pub(super) async fn message(connection: &Connection, stream: &str, selector: &Value) -> Result<Option<Message>, Error> {
    let what = || format!("cannot read from the stream {stream}");
    let Wrapped { subject, seq, time, hdrs, data } =
        match connection.ask::<Answer>(&format!("STREAM.MSG.GET.{stream}"), selector).await? {
            Ok(answer) => answer.message,
            Err(error) if [ErrorCode::NO_MESSAGE_FOUND, ErrorCode::STREAM_NOT_FOUND].contains(&error.error_code()) => {
                return Ok(None);
            }
            Err(error) => return Err(connection.outage(&what(), error)),
        };
    let decoded = |text: &str| STANDARD.decode(text).map_err(|error| connection.outage(&what(), error));
    let (headers, flaw) = super::headers::parse(&decoded(&hdrs)?);
    // The server has replaced the bytes.
    let flaw = flaw.or_else(|| subject.contains('\u{fffd}').then(|| "the subject is not UTF-8".to_owned()));
    let (time, data) = (nanoseconds(&time).unwrap_or_default(), decoded(&data)?.into());
    Ok(Some(Message { subject, sequence: seq, time, headers, data, flaw }))
}
