//! Errors of calls.

use crate::problem::{Code, HistoryChanged, Problem};

/// Begins the text of an [`Error::Unavailable`] that no retry mends. A variant of its own would escape the patterns of existing programs.
pub(crate) const UNTRUSTED: &str = "the gateway's certificate is not trusted";

/// Why there is no result. After each of them but [`Error::UnknownOutcome`], the call has written nothing.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster said no.
    #[error("{0}")]
    Refused(Box<Problem>),
    /// No gateway was reached, or none answered a read, until the deadline. If no gateway has a certificate that the client trusts,
    /// it comes at once, and [`is_retryable`](Self::is_retryable) is false.
    #[error("{}{last}", if .last.starts_with(UNTRUSTED) { "" } else { "no gateway answered in time: " })]
    Unavailable {
        /// How the last attempt ended.
        last: String,
    },
    /// The command may or may not have been applied. The same command with this key finds out, or applies it; a stored
    /// outcome is kept for 24 hours.
    #[error("the command may or may not have been applied ({last}); try again with {}", remedy(.idempotency_key))]
    UnknownOutcome {
        /// Empty if the command had only a sequence number, with which it can be sent again.
        idempotency_key: String,
        /// How the last attempt ended.
        last: String,
    },
    /// A write of an [ordered](crate::Builder::ordered) client could not keep its place, and was not sent.
    #[error("the command was not sent: {0}")]
    NotSent(String),
    /// What was asked for cannot be asked; nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The answer to a read is none that this client understands.
    #[error("the response cannot be understood: {0}")]
    Unexpected(String),
}

impl Error {
    /// What the cluster said, where it did.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Refused(problem) => Some(problem),
            _ => None,
        }
    }

    pub fn code(&self) -> Option<&Code> {
        self.problem().map(|problem| &problem.code)
    }

    /// The kind's own code where the entity said no.
    pub fn reason(&self) -> Option<&str> {
        self.problem()?.reason.as_deref()
    }

    /// Set if a recovery or a restore has lost events that the feed's cursor has passed.
    pub fn history_changed(&self) -> Option<&HistoryChanged> {
        self.problem()?.history_changed.as_ref()
    }

    /// True if the same call may well succeed later. The client has tried until its deadline.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused(problem) => problem.is_retryable(),
            Self::Unavailable { last } => !last.starts_with(UNTRUSTED),
            Self::UnknownOutcome { .. } | Self::NotSent(_) => true,
            Self::Invalid(_) | Self::Unexpected(_) => false,
        }
    }

    /// True if a worker that is already running should wait and go on: the error [is retryable](Self::is_retryable), or a gateway's
    /// certificate is not trusted, which its operator can mend.
    pub fn is_outage(&self) -> bool {
        self.is_retryable() || matches!(self, Self::Unavailable { .. })
    }

    /// The key to try a command again with whose outcome is unknown.
    pub fn idempotency_key(&self) -> Option<&str> {
        match self {
            Self::UnknownOutcome { idempotency_key, .. } if !idempotency_key.is_empty() => Some(idempotency_key),
            _ => None,
        }
    }
}

fn remedy(idempotency_key: &str) -> String {
    match idempotency_key {
        "" => "the same sequence number".to_owned(),
        key => format!("the idempotency key {key}"),
    }
}
