//! Refusals, independent of the protocol. Texts are written for clients and contain no addresses or internal errors.

use std::borrow::Cow;
use std::time::Duration;

use berth_shared::auth;
use berth_shared::ids::Version;
use berth_shared::problem::{Code, Outcome};
use berth_shared::protocol::message::Refusal;
use http::HeaderValue;
use schemars::JsonSchema;
use serde::Serialize;

use super::staleness::Lag;
use crate::admission::callers::Exceeded;
use crate::admission::{Admission, LimitReached};
use crate::forward::scatter::Failure;

/// A refusal for the client. Boxed to keep results small, because refusals are rare.
#[derive(Clone, Debug)]
pub struct Problem(Box<Content>);

/// Content of a problem, independent of the protocol.
#[derive(Clone, Debug)]
pub(crate) struct Content {
    pub(crate) code: ProblemCode,
    pub(crate) detail: Cow<'static, str>,
    /// The kind's own code for a rejection.
    pub(crate) reason: Option<Box<str>>,
    pub(crate) current_version: Option<Version>,
    /// Schema violations in a command's body.
    pub(crate) errors: Vec<Violation>,
    /// Set for the stored outcome of an earlier request with the same idempotency key.
    pub(crate) replayed: bool,
    pub(crate) session: Option<HeaderValue>,
    pub(crate) lag: Option<Lag>,
    pub(crate) idempotency_key: Option<HeaderValue>,
    /// With `history-changed`: the time of the last event that survived, in microseconds since 1970.
    pub(crate) survived_micros: Option<u64>,
    /// With `history-changed`: a cursor that continues the feed after that event.
    pub(crate) resume: Option<String>,
    /// With `history-changed`: the kinds in which the reader may have missed deletions.
    pub(crate) forgotten: Vec<String>,
    /// The kind and the name of the command that has this problem, for the log.
    pub(super) command: Option<(Box<str>, Box<str>)>,
    /// Delay before a retry, if it is known more precisely than by `code`.
    retry_in: Option<Duration>,
    /// Set if `code` would promise too much.
    outcome: Option<Outcome>,
}

impl Content {
    pub(crate) fn outcome(&self) -> Outcome {
        self.outcome.unwrap_or_else(|| self.code.outcome())
    }

    /// Delay before a retry, if a retry makes sense.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.retry_in.or_else(|| self.code.retry_after())
    }
}

/// Code of a problem: one that nodes share, or one that only the gateway has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProblemCode {
    Shared(Code),
    MethodNotAllowed {
        allow: &'static str,
    },
    NotAcceptable,
    UnsupportedMediaType,
    HeadersTooLarge,
    RequestTimeout,
    Unauthenticated {
        challenge: &'static str,
    },
    Forbidden {
        challenge: &'static str,
    },
    /// The request comes from a page that may not call.
    CrossOrigin,
    /// In the console, a retry or a drop has left a message parked. In a socket, a token is that of another user.
    NotHandled,
    /// The answer to a query would lack entities that its index cannot hold.
    Incomplete,
    /// In a batch, an earlier command of the same entity has failed. This one is worth another attempt only if that one is.
    FailedDependency {
        is_retryable: bool,
    },
}

/// Default delay before a retry.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The problem for a caller that lacks a role.
impl From<auth::Forbidden> for Problem {
    fn from(forbidden: auth::Forbidden) -> Self {
        let mut problem = Self::of_guard(forbidden.refusal);
        problem.0.detail = forbidden.why.into();
        problem
    }
}

impl Problem {
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        match code {
            Code::Forbidden => {
                Self::of(ProblemCode::Forbidden { challenge: auth::Refusal::Forbidden.challenge() }, detail)
            }
            code => Self::of(ProblemCode::Shared(code), detail),
        }
    }

    pub(crate) fn invalid(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::InvalidRequest, detail)
    }

    /// Another release of the program may have a route at this path, and may have applied an earlier attempt.
    pub(crate) fn unknown_path(detail: String) -> Self {
        let mut problem = Self::new(Code::NotFound, detail);
        problem.0.outcome = Some(Outcome::NotApplied);
        problem
    }

    /// An operator's change was sent to a node, which has not confirmed it.
    pub(crate) fn unconfirmed(detail: impl Into<Cow<'static, str>>) -> Self {
        let mut problem = Self::new(Code::Unavailable, detail);
        problem.0.outcome = Some(Outcome::Unknown);
        problem
    }

    pub(crate) fn method_not_allowed(allow: &'static str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::of(ProblemCode::MethodNotAllowed { allow }, detail)
    }

    pub(crate) fn not_acceptable(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::of(ProblemCode::NotAcceptable, detail)
    }

    pub(crate) fn unsupported_media_type(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::of(ProblemCode::UnsupportedMediaType, detail)
    }

    pub(crate) fn headers_too_large() -> Self {
        Self::of(
            ProblemCode::HeadersTooLarge,
            "the path and query exceed 8 KiB, or the headers 64 KiB, not counting Authorization",
        )
    }

    pub(crate) fn enclosed_headers_too_large() -> Self {
        Self::of(ProblemCode::HeadersTooLarge, "the member `headers` exceeds 16 KiB")
    }

    pub(crate) fn feed_request_too_large() -> Self {
        let detail = "the path and query exceed 8 KiB, or the headers 64 KiB. A cursor grows with the shards: use POST /v1/feed, with \
                      the cursor and the other parameters as a JSON object, or send the cursor in the header Last-Event-ID";
        Self::of(ProblemCode::HeadersTooLarge, detail)
    }

    pub fn request_timeout() -> Self {
        Self::of(ProblemCode::RequestTimeout, "the body did not arrive in time")
    }

    /// The client of a socket has not done in time what `detail` names.
    pub(crate) fn too_slow(detail: &'static str) -> Self {
        Self::of(ProblemCode::RequestTimeout, detail)
    }

    pub(crate) fn cross_origin() -> Self {
        Self::of(
            ProblemCode::CrossOrigin,
            "this origin is not allowed; add it to the gateway's cors_origins, or start berth \
            with --cors-origin. Nothing was applied",
        )
    }

    pub(crate) fn foreign_host() -> Self {
        Self::of(
            ProblemCode::CrossOrigin,
            "browsers may not use this host name; add it to the gateway's allowed_hosts, or start berth with \
            --allowed-host. Nothing was applied",
        )
    }

    pub(crate) fn not_handled(detail: &'static str) -> Self {
        Self::of(ProblemCode::NotHandled, detail)
    }

    pub(crate) fn incomplete() -> Self {
        Self::of(
            ProblemCode::Incomplete,
            "an entity that might match is not in the index, because its state cannot be read or migrated, an indexed array is too \
            large, or an indexed value has the wrong type. `berth status` names it. Repair or delete that entity, or ask for an \
            answer without it, in REST with partial=true",
        )
    }

    /// Refuses a command of a batch, because it must not overtake the request at the place `earlier`.
    pub(crate) fn failed_dependency(earlier: usize, is_retryable: bool) -> Self {
        let detail = format!("this request was not run, because the earlier one at /requests/{earlier} has failed");
        Self::of(ProblemCode::FailedDependency { is_retryable }, detail)
    }

    /// The problem for a command behind a failed one of its chain. The batch or socket tells its client in its own way.
    pub(crate) fn held() -> Self {
        Self::of(ProblemCode::FailedDependency { is_retryable: true }, "an earlier command has failed")
    }

    /// The problem for an item of a batch whose turn has come too late.
    pub(crate) fn too_late() -> Self {
        let detail = "half of the batch's deadline had passed before this request could start, so it was not applied; send it again";
        Self::new(Code::Overloaded, detail)
    }

    /// The problem for a refusal by the port's guard.
    pub fn of_guard(refusal: auth::Refusal) -> Self {
        let challenge = refusal.challenge();
        let code = match refusal {
            auth::Refusal::Forbidden => ProblemCode::Forbidden { challenge },
            _ if refusal.retry_after().is_some() => ProblemCode::Shared(Code::Unavailable),
            _ => ProblemCode::Unauthenticated { challenge },
        };
        let mut problem = Self::of(code, refusal.to_string());
        problem.0.retry_in = refusal.retry_after();
        problem
    }

    /// The problem for a caller whose roles cover only a part of what it asks for.
    pub(crate) fn out_of_scope(why: String) -> Self {
        let mut problem = Self::of_guard(auth::Refusal::Forbidden);
        problem.0.detail = why.into();
        problem
    }

    pub(crate) fn version_mismatch(current: Version) -> Self {
        let detail = if current == 0 { "the entity does not exist" } else { "the entity is at another version" };
        let mut problem = Self::new(Code::VersionMismatch, detail);
        problem.0.current_version = Some(current);
        problem
    }

    /// The problem for a refusal by a node.
    pub(crate) fn refused(refusal: &Refusal<'_>) -> Self {
        let mut problem = Self::new(refusal.code, refusal.detail.to_owned());
        problem.0.reason = refusal.reason.map(Box::from);
        problem.0.current_version = refusal.current_version;
        problem.0.replayed = refusal.replayed;
        let errors = refusal
            .violations
            .iter()
            .map(|violation| Violation { pointer: violation.pointer.to_owned(), detail: violation.detail.to_owned() });
        problem.0.errors = errors.collect();
        problem
    }

    /// The problem for a request that the forwarder has given up.
    pub(crate) fn given_up(code: Code) -> Self {
        let detail = match code {
            Code::Overloaded => {
                "the owner of this entity gets more such requests than it can finish in time; this request was not applied"
            }
            Code::UnknownOutcome => {
                "the command may or may not have been applied; retry with the same Idempotency-Key to get its outcome"
            }
            Code::NeedsUpdate => {
                "the owner of this entity takes such requests only once the cluster has finished its update; this request was not applied"
            }
            _ => "no owner of this entity answered in time; this request was not applied",
        };
        Self::new(code, detail)
    }

    /// Asks an anonymous caller for a credential, if the kind's rules have refused it.
    pub(crate) fn told_to(mut self, principal: &auth::Principal) -> Self {
        if principal.name.is_empty() && self.is_forbidden() {
            self.0.code = ProblemCode::Unauthenticated { challenge: auth::Refusal::Missing.challenge() };
        }
        self
    }

    pub(crate) fn is_forbidden(&self) -> bool {
        matches!(self.0.code, ProblemCode::Forbidden { .. })
    }

    fn of(code: ProblemCode, detail: impl Into<Cow<'static, str>>) -> Self {
        Self(Box::new(Content {
            code,
            detail: detail.into(),
            reason: None,
            current_version: None,
            errors: Vec::new(),
            replayed: false,
            session: None,
            lag: None,
            idempotency_key: None,
            survived_micros: None,
            resume: None,
            forgotten: Vec::new(),
            command: None,
            retry_in: None,
            outcome: None,
        }))
    }

    /// The caller has used up its quota. In `seconds` there is more.
    pub(crate) fn quota_exceeded(seconds: u64) -> Self {
        let mut problem =
            Self::new(Code::Overloaded, "this caller has exceeded its rate limit; this request was not applied");
        problem.0.retry_in = Some(Duration::from_secs(seconds));
        problem
    }

    /// A limit of admission control is reached.
    pub(crate) fn limit_reached(limit: LimitReached) -> Self {
        let detail = match limit {
            LimitReached::Gateway => "this gateway has too many requests in flight; nothing was applied",
            LimitReached::Entity => {
                "too many requests for this entity or its family are in flight; this one was not applied"
            }
            LimitReached::Caller => "this caller has reached one of its limits; this request was not applied",
            LimitReached::Processor => "this gateway lacks processor time for its requests; this one was not applied",
        };
        Self::new(Code::Overloaded, detail)
    }

    /// Names this gateway as the cause of an overload while it is saturated. It is then late to read the answers of nodes, so its
    /// gates fill even if the nodes are idle.
    pub(super) fn or_own_overload(self, admission: &Admission) -> Self {
        if self.0.code == ProblemCode::Shared(Code::Overloaded) && admission.run_queue.is_saturated() {
            return Self::limit_reached(LimitReached::Processor);
        }
        self
    }

    /// The caller has reached one of its own limits.
    pub(crate) fn caller_limit(Exceeded { reason, unit, limit, retry_in }: Exceeded) -> Self {
        let mut problem =
            Self::limit_reached(LimitReached::Caller).with_hint(&format!("caller_limits allows {limit} {unit}"));
        problem.0.reason = Some(reason.into());
        // Rounded up, so that a retry after this time succeeds.
        problem.0.retry_in =
            retry_in.map(|time| Duration::from_secs(time.as_secs() + u64::from(time.subsec_nanos() > 0)));
        problem
    }

    /// Adds the session token that includes what the refusal rests on.
    pub(crate) fn with_session(mut self, session: Option<HeaderValue>) -> Self {
        self.0.session = session;
        self
    }

    /// Appends advice to the detail.
    pub(crate) fn with_hint(mut self, hint: &str) -> Self {
        self.0.detail = format!("{}; {hint}", self.0.detail).into();
        self
    }

    /// Names the part of the body that is at fault, by its JSON Pointer.
    pub(crate) fn within(mut self, pointer: &str) -> Self {
        let detail = self.0.detail.to_string();
        self.0.detail = format!("at {pointer}: {detail}").into();
        self.0.errors.push(Violation { pointer: pointer.to_owned(), detail });
        self
    }

    /// Replaces the detail.
    pub(crate) fn with_detail(mut self, detail: impl Into<Cow<'static, str>>) -> Self {
        self.0.detail = detail.into();
        self
    }

    /// Adds the staleness of the refusal.
    pub(crate) fn with_lag(mut self, lag: Option<Lag>) -> Self {
        self.0.lag = lag;
        self
    }

    /// Adds the idempotency key for a retry.
    pub(crate) fn with_idempotency_key(mut self, key: HeaderValue) -> Self {
        self.0.idempotency_key = Some(key);
        self
    }

    /// Adds to `history-changed` the time of the last event that survived, and the cursor to continue with.
    pub(crate) fn with_resume(mut self, survived_micros: u64, cursor: Option<String>) -> Self {
        (self.0.survived_micros, self.0.resume) = (Some(survived_micros), cursor);
        self
    }

    pub(crate) fn with_forgotten(mut self, kinds: Vec<String>) -> Self {
        self.0.forgotten = kinds;
        self
    }

    pub(super) fn with_command(mut self, kind: &str, name: &str) -> Self {
        self.0.command = Some((kind.into(), name.into()));
        self
    }

    pub(super) fn content(&self) -> &Content {
        &self.0
    }

    pub(crate) fn code(&self) -> ProblemCode {
        self.0.code
    }

    pub(crate) fn current_version(&self) -> Option<Version> {
        self.0.current_version
    }

    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.0.reason.as_deref()
    }

    pub(crate) fn into_content(self) -> Content {
        *self.0
    }

    /// Delay before a retry, if a retry makes sense.
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after()
    }

    /// Returns whether the entity does not exist, but a history read from after this version may still begin.
    pub(crate) fn is_unbegun(&self, after: Version) -> bool {
        after == 0 && self.0.code == ProblemCode::Shared(Code::NotFound)
    }

    /// Returns whether a kind or one of its rules has refused a command, which is then stored under its idempotency key. Only a
    /// decision of a node has a session token.
    pub(crate) fn is_stored(&self) -> bool {
        let is_of_rule = matches!(self.0.code, ProblemCode::Forbidden { .. } | ProblemCode::Unauthenticated { .. });
        self.0.code == ProblemCode::Shared(Code::Rejected) || (is_of_rule && self.0.session.is_some())
    }

    pub(crate) fn is_unknown_outcome(&self) -> bool {
        self.0.code == ProblemCode::Shared(Code::UnknownOutcome)
    }
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(code, detail) => Self::new(code, detail),
            Failure::GivenUp(code @ Code::Overloaded) => {
                Self::new(code, "too many listings or requests are in flight; try again later")
            }
            Failure::GivenUp(code) => Self::new(code, "the owner of some shard did not answer in time"),
        }
    }
}

impl ProblemCode {
    /// Default delay before a retry, if a retry makes sense.
    pub(crate) fn retry_after(self) -> Option<Duration> {
        matches!(self, Self::Shared(Code::Overloaded | Code::Unavailable | Code::Building | Code::NeedsUpdate))
            .then_some(RETRY_AFTER)
    }

    pub(crate) fn is_retryable(self) -> bool {
        match self {
            Self::Shared(code) => code.is_retryable(),
            Self::FailedDependency { is_retryable } => is_retryable,
            code => code == Self::RequestTimeout,
        }
    }

    /// The gateway's own codes come before any check of the idempotency key.
    pub(crate) fn outcome(self) -> Outcome {
        match self {
            Self::Shared(code) => code.outcome(),
            _ => Outcome::NotApplied,
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Shared(code) => code.as_str(),
            Self::MethodNotAllowed { .. } => "method-not-allowed",
            Self::NotAcceptable => "not-acceptable",
            Self::UnsupportedMediaType => "unsupported-media-type",
            Self::HeadersTooLarge => Code::TooLarge.as_str(),
            Self::RequestTimeout => "request-timeout",
            Self::Unauthenticated { .. } => "unauthenticated",
            Self::Forbidden { .. } | Self::CrossOrigin => "forbidden",
            Self::NotHandled => "not-handled",
            Self::Incomplete => "incomplete",
            Self::FailedDependency { .. } => "failed-dependency",
        }
    }
}

/// A violation and its place in the body.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Violation {
    /// A JSON Pointer (RFC 6901); empty for the body itself.
    pub(crate) pointer: String,
    /// For people.
    pub(crate) detail: String,
}
