//! Checks the calls of a decision. A mistake in the kind's code fails the command. Text that would change the meaning of a request
//! rejects it, because that text may come from the caller.

use percent_encoding::percent_decode;

use super::{Call, CallResult, Deadline, RESULT, WITHIN_MAX};
use crate::erased::{Accepted, DETAIL_BYTES_MAX, EVENT_BYTES_MAX, Error, Kind, MESSAGES_MAX, Rejected, check_size};
use crate::json::shorten;

/// Limit on a path with its query, and on the value of a header. Common servers refuse longer ones.
const LINE_BYTES_MAX: usize = 8 * 1024;
const HEADERS_MAX: usize = 32;
const RESPONSE_HEADERS_MAX: usize = 16;
const KEY_BYTES_MAX: usize = 255;
/// Limit on how often a path may be percent-encoded.
const ENCODINGS_MAX: usize = 3;
/// Headers that choose the server, or delimit the request.
const RESERVED_HEADERS: [&str; 9] =
    ["connection", "content-length", "expect", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// Finds the mistakes of a kind, and applies the limits that calls share with messages.
pub(crate) fn check_calls(kind: &dyn Kind, accepted: &Accepted) -> Result<(), Error> {
    let Accepted { events, messages, calls, .. } = accepted;
    let mistake = |message| Error::Call { kind: kind.name(), message: shorten(message, DETAIL_BYTES_MAX) };
    if events.is_empty() {
        return Err(mistake("a decision that makes calls must also write an event".to_owned()));
    }
    check_size(kind.name(), "the messages and calls", messages.len() + calls.len(), MESSAGES_MAX)?;
    let bytes = messages.iter().map(|message| message.body.to_string().len()).chain(calls.iter().map(bytes_of)).sum();
    check_size(kind.name(), "the bodies of the messages and calls", bytes, EVENT_BYTES_MAX)?;
    calls.iter().try_for_each(|call| check_code(kind, call)).map_err(mistake)
}

/// The rejection for a command that makes these calls, if one has an invalid path, header value or key. It never quotes them.
pub fn refuse_invalid(calls: &[Call]) -> Option<Rejected> {
    calls.iter().find_map(|call| {
        let detail = format!("the command would call the endpoint {}, but {}", call.endpoint, check_texts(call).err()?);
        Some(Rejected { reason: "invalid-call", detail })
    })
}

/// Checks that a path with its query stays below any URL that it is appended to, however a server or proxy normalizes it.
pub fn check_target(target: &str) -> Result<(), &'static str> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%".contains(&byte);
    if target.len() > LINE_BYTES_MAX {
        return Err("the path and query have more than 8 KiB");
    }
    if !(path.is_empty() || path.starts_with('/')) || path.contains("//") {
        return Err("the path does not start with '/', or has an empty segment");
    }
    let is_escape =
        |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
    if !path.bytes().chain(query.bytes()).all(is_allowed) || !target.split('%').skip(1).all(is_escape) {
        return Err("the path has a character that must be escaped; use `segment` or `query`");
    }
    let mut path = path.as_bytes().to_vec();
    for _ in 0..=ENCODINGS_MAX {
        let decoded: Vec<u8> = percent_decode(&path).collect();
        if decoded == path {
            let has_dots = path.split(|byte| b"/\\".contains(byte)).any(is_dot_segment);
            return if has_dots {
                Err("the path has a segment of dots, which could leave the endpoint")
            } else {
                Ok(())
            };
        }
        path = decoded;
    }
    Err("the path is percent-encoded too often")
}

/// Checks the name of a header, in lower case.
pub fn check_header_name(name: &str) -> Result<(), &'static str> {
    if !is_header_name(name) {
        return Err("is not made of letters, digits, '-', '_' and '.'");
    }
    if RESERVED_HEADERS.contains(&name) || name.starts_with("proxy-") {
        Err("is set by the node alone")
    } else {
        Ok(())
    }
}

fn is_header_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    (1..=KEY_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Some servers end a segment at one of these characters, or trim it.
fn is_dot_segment(segment: &[u8]) -> bool {
    let name = segment.split(|byte| b";?#\0".contains(byte)).next().unwrap_or_default();
    name.contains(&b'.') && name.iter().all(|byte| *byte == b'.' || *byte <= b' ')
}

fn check_code(kind: &dyn Kind, call: &Call) -> Result<(), String> {
    if !kind.endpoints().contains(&call.endpoint.as_str()) {
        return Err(format!("the endpoint '{}' is not in its ENDPOINTS", call.endpoint));
    }
    if matches!(call.deadline, Deadline::Within(time) if time > WITHIN_MAX) {
        return Err("the deadline is more than 23 hours away".to_owned());
    }
    if call.headers.len() > HEADERS_MAX {
        return Err(format!("it has more than {HEADERS_MAX} headers"));
    }
    if let Some(error) = &call.body_error {
        return Err(format!("its body cannot be written as JSON: {error}"));
    }
    if call.response_headers.len() > RESPONSE_HEADERS_MAX {
        return Err(format!("it names more than {RESPONSE_HEADERS_MAX} headers of the response"));
    }
    if let Some(name) = call.response_headers.iter().find(|name| !is_header_name(name)) {
        return Err(format!("{name:?} is not the name of a header"));
    }
    for (name, _) in &call.headers {
        check_header_name(name).map_err(|cause| format!("the header {name:?} {cause}"))?;
        if name == "idempotency-key" {
            return Err("the header \"idempotency-key\" is set by `key`".to_owned());
        }
    }
    let Some((command, fields)) = &call.answer else { return Ok(()) };
    if !kind.is_internal(command) {
        return Err(format!(
            "the answering command '{command}' is not in its INTERNAL, so clients could forge a result"
        ));
    }
    if fields.as_object().is_none_or(|members| members.contains_key(RESULT)) {
        return Err(format!("the fields for '{command}' must be a JSON object without the member '{RESULT}'"));
    }
    // Tried now, so that the mistake does not show only after the endpoint has acted.
    let decoded = kind.decode(command, CallResult::Unsent.added_to(fields).to_string().as_bytes());
    decoded
        .map(drop)
        .map_err(|error| format!("'{command}' does not accept its fields and `result: CallResult`: {error}"))
}

fn check_texts(call: &Call) -> Result<(), &'static str> {
    let is_printable = |text: &str| text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    if call.has_empty_segment {
        return Err("the path has an empty segment");
    }
    if call.path.contains('?') {
        return Err("the path has a '?'; use `segment` or `query`");
    }
    check_target(&call.target())?;
    if !call.headers.iter().all(|(_, value)| value.len() <= LINE_BYTES_MAX && is_printable(value)) {
        return Err("the value of a header is not printable ASCII of at most 8 KiB");
    }
    // Servers trim the values of headers, which would make two keys one.
    let is_key = |key: &String| (1..=KEY_BYTES_MAX).contains(&key.len()) && is_printable(key) && key.trim() == key;
    if call.key.as_ref().is_none_or(is_key) {
        Ok(())
    } else {
        Err("the idempotency key is not 1 to 255 printable ASCII characters without spaces around them")
    }
}

pub(crate) fn bytes_of(call: &Call) -> usize {
    let headers: usize = call.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let fields = call.answer.as_ref().map_or(0, |(_, fields)| fields.to_string().len());
    let named: usize = call.response_headers.iter().map(String::len).sum();
    call.path.len() + call.query.len() + headers + named + call.body.len() + fields
}
