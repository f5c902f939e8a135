//! Problem codes that gateways and nodes share. The gateway maps each to an HTTP status in one place; nodes know nothing of HTTP.

use serde::{Deserialize, Serialize};

/// The `reason` of an `unavailable` that lasts until somebody repairs an entity or its kind, while other entities work.
pub const NEEDS_REPAIR: &str = "needs-repair";

/// Reason why a request has no result. `as_str` is the `code` of the public problem document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Code {
    InvalidRequest,
    UnknownKind,
    UnknownCommand,
    NotFound,
    Deleted,
    InProgress,
    VersionMismatch,
    TooLarge,
    Rejected,
    KeyReused,
    Overloaded,
    Unavailable,
    UnknownOutcome,
    /// The entity's own code failed. Nothing was written.
    Internal,
    /// A key that a gateway made is too old, or from the future: never executed.
    KeyExpired,
    /// An owner has not finished building the feed or an index. Since protocol version 10, like the next four.
    Building,
    /// A feed cursor is beyond the events that survived a recovery or a restore.
    HistoryChanged,
    /// No index fits a query.
    NoIndex,
    /// Totals would need more groups or rows than allowed.
    TooBroad,
    /// The feed is not switched on for a kind.
    NoFeed,
    /// The sender has already used a higher sequence number at this entity. Since protocol version 12, like the next one.
    Repeated,
    /// The request needs a cluster version that is not committed yet. Unlike `Unavailable`, gateways do not retry it.
    NeedsUpdate,
    /// The kind's access rules do not allow the request. Since protocol version 15.
    Forbidden,
}

/// What a problem tells about a command. `as_str` is the `outcome` of the public problem document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command may have been applied, or may yet be.
    Unknown,
    /// This attempt was not applied. An earlier one with the same idempotency key may have been.
    NotApplied,
    /// No attempt of this request was applied, and none with its idempotency key will be.
    Settled,
}

impl Outcome {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::NotApplied => "not-applied",
            Self::Settled => "settled",
        }
    }
}

impl Code {
    pub const ALL: [Self; 23] = [
        Self::InvalidRequest,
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
        Self::KeyExpired,
        Self::Building,
        Self::HistoryChanged,
        Self::NoIndex,
        Self::TooBroad,
        Self::NoFeed,
        Self::Repeated,
        Self::NeedsUpdate,
        Self::Forbidden,
    ];

    /// True if the same request may succeed later. This is the `retry` of the public problem document.
    pub fn is_retryable(self) -> bool {
        self.advice().0
    }

    pub fn outcome(self) -> Outcome {
        self.advice().1
    }

    fn advice(self) -> (bool, Outcome) {
        match self {
            Self::UnknownOutcome | Self::InProgress => (true, Outcome::Unknown),
            Self::Overloaded | Self::Unavailable | Self::NeedsUpdate | Self::Building => (true, Outcome::NotApplied),
            // These are decided after the check of the key, or follow from the request alone.
            Self::Rejected | Self::VersionMismatch | Self::KeyReused | Self::NotFound | Self::TooLarge => {
                (false, Outcome::Settled)
            }
            // Rights, kinds and their code may have changed since an earlier attempt.
            Self::InvalidRequest
            | Self::UnknownKind
            | Self::UnknownCommand
            | Self::Deleted
            | Self::Internal
            | Self::KeyExpired
            | Self::HistoryChanged
            | Self::NoIndex
            | Self::TooBroad
            | Self::NoFeed
            | Self::Repeated
            | Self::Forbidden => (false, Outcome::NotApplied),
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::InvalidRequest | Self::KeyExpired => "invalid-request",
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
            Self::Unavailable | Self::NeedsUpdate => "unavailable",
            Self::UnknownOutcome => "unknown-outcome",
            Self::Internal => "internal",
            Self::Building => "building",
            Self::HistoryChanged => "history-changed",
            Self::NoIndex => "no-index",
            Self::TooBroad => "too-broad",
            Self::NoFeed => "no-feed",
            Self::Repeated => "repeated",
            Self::Forbidden => "forbidden",
        }
    }
}
