//! REST requests and responses in the form of JSON objects, as sockets and batches carry them. Pure.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::response::Parts;
use http::{Method, Uri};
use http_body_util::{BodyExt, Collected};

use super::Body;
use super::answer::{put_number, put_text};
use crate::operations::problem::Problem;

/// Limit on the JSON of the headers, which bounds their number too.
const HEADERS_BYTES_MAX: usize = 16 * 1024;
/// Limit on the part of a parser's error that is repeated, since it may quote the input.
const ERROR_CHARS_MAX: usize = 300;
/// These headers belong to the carrier's own connection, as do all that begin with `sec-`.
const RESERVED_HEADERS: [&str; 8] =
    ["authorization", "host", "origin", "content-length", "transfer-encoding", "connection", "upgrade", "expect"];
/// Without one of these, a request has another effect, so a misspelling must not pass as an unknown header.
const GUARDING_HEADERS: [&str; 5] = ["If-Match", "If-None-Match", "Idempotency-Key", "Berth-Sequence", "Berth-Session"];

/// Parses the members `method` and `path`.
pub(super) fn request_line(method: &str, path: &str) -> Result<(Method, Uri), Problem> {
    if !path.starts_with("/v1/") {
        return Err(Problem::invalid("path must begin with /v1/"));
    }

    // The parser would drop a fragment, and the request would then be another than its queue has assumed.
    let uri = Uri::try_from(path).ok().filter(|_| !path.contains('#')).ok_or_else(|| {
        Problem::invalid("path has a character that a URL must not have, such as a space or '#'; percent-encode the id")
    })?;
    let method = Method::from_bytes(method.as_bytes());
    Ok((method.map_err(|_| Problem::invalid("method must be one of HTTP, such as GET or POST"))?, uri))
}

/// Parses the member `headers`. `reserved` words the refusal of a header that only the carrier may have.
pub(super) fn headers(json: Option<&str>, reserved: fn(&HeaderName) -> Problem) -> Result<HeaderMap, Problem> {
    let mut headers = HeaderMap::new();
    let Some(json) = json else { return Ok(headers) };
    if json.len() > HEADERS_BYTES_MAX {
        return Err(Problem::enclosed_headers_too_large());
    }

    let texts: BTreeMap<String, String> =
        serde_json::from_str(json).map_err(|error| malformed("headers, an object of strings,", &error))?;
    for (name, value) in texts {
        let invalid = || Problem::invalid(format!("the header {name:?} has an invalid name or value"));
        let parsed = HeaderName::try_from(&name).map_err(|_| invalid())?;
        if RESERVED_HEADERS.contains(&parsed.as_str()) || parsed.as_str().starts_with("sec-") {
            return Err(reserved(&parsed));
        }
        if let Some(meant) = GUARDING_HEADERS.into_iter().find(|known| is_misspelling(&name, known)) {
            return Err(Problem::invalid(format!("the header {name:?} would have no effect; write it as {meant}")));
        }
        headers.append(parsed, HeaderValue::try_from(value.into_bytes()).map_err(|_| invalid())?);
    }
    Ok(headers)
}

/// True if two names differ, but only in what separates their words.
fn is_misspelling(name: &str, known: &str) -> bool {
    let [written, meant] =
        [name, known].map(|text| text.bytes().filter(u8::is_ascii_alphanumeric).map(|byte| byte.to_ascii_lowercase()));
    written.eq(meant) && !name.eq_ignore_ascii_case(known)
}

pub(super) fn malformed(what: &str, error: &serde_json::Error) -> Problem {
    let error: String = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
    Problem::invalid(format!("{what} cannot be read: {error}"))
}

/// The bytes of a response. Only event streams have bodies that are not complete.
pub(super) fn bytes_of(body: Body) -> Bytes {
    body.collect().now_or_never().and_then(Result::ok).map_or_default(Collected::to_bytes)
}

/// Writes the members `status`, `headers` and, unless it is empty, `body`. All bodies below `/v1/` are JSON.
pub(super) fn put_response(out: &mut BytesMut, parts: &Parts, body: &[u8]) {
    out.reserve(body.len() + 256);
    put_number(out, "\"status\":", parts.status.as_u16().into());

    out.put_slice(b",\"headers\":{");
    for (place, name) in parts.headers.keys().enumerate() {
        out.put_slice(if place == 0 { b"\"" } else { b",\"" });
        out.put_slice(name.as_str().as_bytes());
        out.put_slice(b"\":\"");
        for (line, value) in parts.headers.get_all(name).iter().enumerate() {
            out.put_slice(if line == 0 { b"" } else { b", " });
            put_text(out, &String::from_utf8_lossy(value.as_bytes()));
        }
        out.put_u8(b'"');
    }
    out.put_u8(b'}');

    if !body.is_empty() {
        out.put_slice(b",\"body\":");
        out.put_slice(body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_guards_are_refused() {
        let is_taken =
            |name: &str| headers(Some(&format!(r#"{{"{name}":"1"}}"#)), |_| Problem::invalid("reserved")).is_ok();
        assert_eq!(["ifMatch", "idempotencyKey", "if_none_match", "BerthSequence"].map(is_taken), [false; 4]);
        assert_eq!(["if-match", "IDEMPOTENCY-KEY", "If-None-Match", "myOwnHeader"].map(is_taken), [true; 4]);
    }
}
