//! Refusals by the gateway, parsed from problem documents (RFC 9457). Pure.

use std::fmt;
use std::time::Duration;

use http::{HeaderMap, StatusCode, header};
use serde::Deserialize;

/// Longest `Retry-After` that is believed.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// A refusal. Programs go by `code`, and `reason` where the entity itself said no; the rest is for people.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    pub code: Code,
    pub title: String,
    pub detail: String,
    /// The path of the request.
    pub instance: String,
    /// For a look into the cluster's traces.
    pub trace_id: String,
    /// With [`Code::Rejected`]: the kind's own code, such as `insufficient-funds`. With [`Code::NotFound`] it is `no-parent`
    /// for a command to a child whose parent does not exist.
    pub reason: Option<String>,
    /// With [`Code::VersionMismatch`]: the version that the entity has.
    pub current_version: Option<u64>,
    /// With [`Code::InvalidRequest`]: what in the body breaks the command's schema.
    pub errors: Vec<Violation>,
    /// When a retry is welcome. Only seconds are read, and at most an hour is believed.
    pub retry_after: Option<Duration>,
    /// The stored outcome of an earlier request with the same idempotency key, or any repetition of a sequence number.
    pub replayed: bool,
    /// With [`Code::HistoryChanged`]: what has survived, and how to continue.
    pub history_changed: Option<HistoryChanged>,
    /// The document's `retry` and `outcome`. A proxy sends neither, so the status decides then.
    pub(crate) retry: Option<bool>,
    outcome: Option<Box<str>>,
}

/// A recovery or a restore has lost events that a reader of the feed may have received. New events may reuse their versions. If
/// `resume` is `None`, the cursor comes from an unrelated cluster, and the reader must begin again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryChanged {
    /// Events up to this time (RFC 3339) have survived. Later ones of this cursor come again if they have survived too.
    pub time: Option<String>,
    /// The cursor to continue with.
    pub resume: Option<String>,
    /// If this is not empty, no received event is lost. Instead, the reader may have missed deletions in these kinds, which
    /// are now forgotten. Drop your copies of the entities that no longer exist.
    pub forgotten: Vec<String>,
}

/// A place in a command's body, and what is wrong there.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Violation {
    /// A JSON Pointer (RFC 6901); empty for the body itself.
    #[serde(default)]
    pub pointer: String,
    #[serde(default)]
    pub detail: String,
}

/// Why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Code {
    InvalidRequest,
    Unauthenticated,
    Forbidden,
    UnknownKind,
    UnknownCommand,
    /// The entity has no events.
    NotFound,
    /// The entity is deleted.
    Deleted,
    /// Another request with this idempotency key is still running.
    InProgress,
    VersionMismatch,
    TooLarge,
    /// The entity said no, and [`Problem::reason`] why.
    Rejected,
    /// The idempotency key was used with another request before.
    KeyReused,
    Overloaded,
    Unavailable,
    UnknownOutcome,
    /// The entity's own code failed.
    Internal,
    RequestTimeout,
    /// The feed or the index is still being built.
    Building,
    /// See [`Problem::history_changed`].
    HistoryChanged,
    /// No index fits the query. [`Problem::detail`] has the declaration to add.
    NoIndex,
    /// The totals have too many groups or rows.
    TooBroad,
    /// The index cannot hold an entity that might match the query. See [`Query::partial`](crate::Query::partial).
    Incomplete,
    /// The feed is not switched on for the kind.
    NoFeed,
    /// The sender has already used a higher [sequence number](crate::Execute::sequence) at this entity. The outcome of this
    /// number is no longer known.
    Repeated,
    /// One that this client does not know, or none: then it was no gateway that answered, but something on the way.
    Other(String),
}

/// The members of the document that are read. All of them may be missing.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Document {
    status: u16,
    title: String,
    detail: String,
    instance: String,
    code: String,
    retry: Option<bool>,
    outcome: Option<Box<str>>,
    trace_id: String,
    reason: Option<String>,
    current_version: Option<u64>,
    errors: Vec<Violation>,
    time: Option<String>,
    resume: Option<String>,
    forgotten: Vec<String>,
}

impl Problem {
    pub(crate) fn read(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let content_type = headers.get(header::CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
        let is_problem = content_type.starts_with(b"application/problem+json");
        // What something on the way has answered may be anything.
        let read = if is_problem { serde_json::from_slice(body).ok() } else { None };
        let document: Document = read.unwrap_or_default();
        let seconds = headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
        Self {
            status: status.as_u16(),
            retry_after: seconds.map(|seconds| Duration::from_secs(seconds).min(RETRY_AFTER_MAX)),
            replayed: headers.get("idempotency-replayed").is_some_and(|value| value == "true"),
            ..Self::of(document)
        }
    }

    /// Parses the problem document that ends an event stream.
    pub(crate) fn of_message(data: &str) -> Self {
        Self::of(serde_json::from_str(data).unwrap_or_default())
    }

    fn of(document: Document) -> Self {
        let code = Code::of(&document.code);
        let changed = HistoryChanged { time: document.time, resume: document.resume, forgotten: document.forgotten };
        Self {
            status: document.status,
            history_changed: (code == Code::HistoryChanged).then_some(changed),
            code,
            title: document.title,
            detail: document.detail,
            instance: document.instance,
            trace_id: document.trace_id,
            reason: document.reason,
            current_version: document.current_version,
            errors: document.errors,
            retry: document.retry,
            outcome: document.outcome,
            retry_after: None,
            replayed: false,
        }
    }

    /// True if the same request may well succeed later. The client has done so already until its deadline.
    pub fn is_retryable(&self) -> bool {
        // Proxies have statuses of their own, such as a CDN's 521.
        self.retry.unwrap_or(self.status >= 500 || matches!(self.status, 408 | 425 | 429))
    }

    /// True if a command that is answered so may have been applied by the attempt that is answered.
    pub(crate) fn leaves_unknown(&self) -> bool {
        if let Some(outcome) = self.outcome.as_deref() {
            return !matches!(outcome, "not-applied" | "settled");
        }
        // A proxy that gives up on a gateway says the same 503 as one that never reached it. Only redirects and these refusals
        // come before anything is passed on.
        !matches!(self.status, 301 | 302 | 307 | 308 | 400..=407 | 410..=417 | 421 | 422 | 426 | 431)
    }

    /// True if this settles what became of a command, earlier attempts included: it was decided behind the check of the key.
    /// That a kind or a command is not known, or that code failed, may be so of one node of another version only.
    pub(crate) fn is_settled(&self) -> bool {
        self.outcome.as_deref() == Some("settled")
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.status, self.code.as_str())?;
        if let Some(reason) = &self.reason {
            write!(f, " ({reason})")?;
        }
        if !self.detail.is_empty() {
            write!(f, ": {}", self.detail)?;
        }
        for violation in &self.errors {
            write!(f, "; at {:?}: {}", violation.pointer, violation.detail)?;
        }
        Ok(())
    }
}

impl Code {
    const KNOWN: [Self; 24] = [
        Self::InvalidRequest,
        Self::Unauthenticated,
        Self::Forbidden,
        Self::UnknownKind,
        Self::UnknownCommand,
        Self::NotFound,
        Self::Deleted,
        Self::InProgress,
        Self::VersionMismatch,
        Self::TooLarge,
        Self::Rejected,
        Self::KeyReused,
        Self::Overloaded,
        Self::Unavailable,
        Self::UnknownOutcome,
        Self::Internal,
        Self::RequestTimeout,
        Self::Building,
        Self::HistoryChanged,
        Self::NoIndex,
        Self::TooBroad,
        Self::NoFeed,
        Self::Repeated,
        Self::Incomplete,
    ];

    fn of(text: &str) -> Self {
        Self::KNOWN.into_iter().find(|code| code.as_str() == text).unwrap_or_else(|| Self::Other(text.to_owned()))
    }

    /// As it stands in the document.
    pub fn as_str(&self) -> &str {
        match self {
            Self::InvalidRequest => "invalid-request",
            Self::Unauthenticated => "unauthenticated",
            Self::Forbidden => "forbidden",
            Self::UnknownKind => "unknown-kind",
            Self::UnknownCommand => "unknown-command",
            Self::NotFound => "not-found",
            Self::Deleted => "deleted",
            Self::InProgress => "in-progress",
            Self::VersionMismatch => "version-mismatch",
            Self::TooLarge => "too-large",
            Self::Rejected => "rejected",
            Self::KeyReused => "key-reused",
            Self::Overloaded => "overloaded",
            Self::Unavailable => "unavailable",
            Self::UnknownOutcome => "unknown-outcome",
            Self::Internal => "internal",
            Self::RequestTimeout => "request-timeout",
            Self::Building => "building",
            Self::HistoryChanged => "history-changed",
            Self::NoIndex => "no-index",
            Self::TooBroad => "too-broad",
            Self::NoFeed => "no-feed",
            Self::Repeated => "repeated",
            Self::Incomplete => "incomplete",
            Self::Other(code) => code,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(status: u16, content_type: &'static str, retry_after: &'static str, body: &str) -> Problem {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static(retry_after));
        Problem::read(StatusCode::from_u16(status).unwrap(), &headers, body.as_bytes())
    }

    #[test]
    fn a_problem_document_is_read_whole() {
        let body = r#"{"type":"urn:berth:problem:version-mismatch","title":"Version mismatch","status":412,"detail":"d",
            "instance":"/v1/x","code":"version-mismatch","traceId":"0af7","currentVersion":7,
            "errors":[{"pointer":"/by","detail":"no integer"}],"more":{}}"#;
        let problem = read(412, "application/problem+json", "3", body);
        assert_eq!(problem.code, Code::VersionMismatch);
        assert_eq!((problem.current_version, problem.trace_id.as_str()), (Some(7), "0af7"));
        assert_eq!((problem.errors[0].pointer.as_str(), problem.retry_after), ("/by", Some(Duration::from_secs(3))));
        assert_eq!(problem.to_string(), "412 version-mismatch: d; at \"/by\": no integer");
    }

    #[test]
    fn a_response_without_a_problem_document_leaves_the_outcome_unknown() {
        for (content_type, body) in [
            ("text/html", "<html>Bad gateway</html>"),
            ("application/json", r#"{"code":"unavailable"}"#),
            ("application/problem+json", "{"),
            ("application/problem+json", r#"{"code":7}"#),
        ] {
            let problem = read(503, content_type, "Wed, 21 Oct 2015 07:28:00 GMT", body);
            assert_eq!((&problem.code, problem.retry_after), (&Code::Other(String::new()), None), "{body}");
            assert!(problem.is_retryable() && problem.leaves_unknown() && !problem.is_settled(), "{body}");
        }
        let huge = read(429, "text/plain", "99999999999", "").retry_after;
        assert_eq!(huge, Some(RETRY_AFTER_MAX));
        assert!(!read(404, "text/html", "1", "").is_retryable());
    }

    #[test]
    fn every_code_comes_back_from_its_text() {
        for code in Code::KNOWN {
            assert_eq!(Code::of(code.as_str()), code);
        }
        assert_eq!(Code::of("new"), Code::Other("new".to_owned()));
    }
}
