//! Reads the parts of a JSON-RPC message that the gateway needs before or beside the SDK, whose parser rounds long numbers. The SDK
//! decides whether the message is valid. Pure.

use berth_shared::telemetry::TraceContext;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

/// The methods that name a span.
const METHODS: [&str; 6] =
    ["tools/call", "tools/list", "server/discover", "initialize", "notifications/initialized", "ping"];
/// Limit on the characters that are kept of a text for traces and logs.
const TEXT_MAX: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Message {
    /// One of [`METHODS`].
    pub(super) method: Option<&'static str>,
    /// The arguments of a tool, as they were written. `None` if the message cannot be read.
    pub(super) arguments: Option<Box<str>>,
    /// The name that the client gives itself, if any. Nobody has checked it.
    pub(super) client: String,
    traceparent: String,
    tracestate: String,
}

#[derive(Deserialize)]
struct Written<'a> {
    method: String,
    #[serde(borrow)]
    params: Option<Parameters<'a>>,
}

#[derive(Default, Deserialize)]
struct Parameters<'a> {
    #[serde(borrow)]
    arguments: Option<&'a RawValue>,
    #[serde(default, rename = "_meta")]
    meta: Value,
}

impl Message {
    pub(super) fn parse(bytes: &[u8]) -> Self {
        let Ok(Written { method, params }) = serde_json::from_slice(bytes) else { return Self::default() };
        let Parameters { arguments, meta } = params.unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().chars().take(TEXT_MAX).collect();
        Self {
            method: METHODS.into_iter().find(|known| *known == method),
            arguments: Some(arguments.map_or("{}", RawValue::get).into()),
            client: text(&meta["io.modelcontextprotocol/clientInfo"]["name"]),
            traceparent: text(&meta["traceparent"]),
            tracestate: text(&meta["tracestate"]),
        }
    }

    pub(super) fn trace_context(&self) -> Option<TraceContext<'_>> {
        TraceContext::of_headers(&self.traceparent, &self.tracestate)
    }
}

/// The same JSON with sorted members and without blanks. `None` if a number would be written differently.
pub(super) fn canonical(json: &[u8]) -> Option<Bytes> {
    let mut value: Value = serde_json::from_slice(json).ok()?;
    let (mut in_string, mut is_escaped) = (false, false);
    // What lies between these bytes is a number, `true`, `false` or `null`.
    let is_separator = |byte: &u8| {
        let is_quote = *byte == b'"' && !is_escaped;
        is_escaped = in_string && *byte == b'\\' && !is_escaped;
        in_string ^= is_quote;
        in_string || is_quote || byte.is_ascii_whitespace() || b"{}[],:".contains(byte)
    };
    let is_exact =
        |word: &[u8]| serde_json::from_slice::<Value>(word).is_ok_and(|value| value.to_string().as_bytes() == word);
    json.split(is_separator).all(|word| word.is_empty() || is_exact(word)).then(|| {
        value.sort_all_objects();
        value.to_string().into()
    })
}
