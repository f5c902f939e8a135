//! Decides what an attempt means for its call: whether it may have had an effect, and whether the call ends. Pure.

use std::time::Duration;

use berth_node_entity::call::{Ending, Received};

use super::{Failure, Refusal, Response, Settings};
use crate::state::agenda::Request;

/// Limit on the part of a retried response that a waiting call keeps in memory.
const KEPT_BYTES_MAX: usize = 4096;

/// What is known about the attempts of a call.
#[derive(Debug)]
pub(super) struct Progress {
    /// True while it is certain that no attempt has had an effect, by any owner.
    pub(super) is_unsent: bool,
    /// The last response to an attempt that may have had an effect.
    last: Option<Received>,
}

impl Response {
    /// True if the endpoint has refused the request for its rate limit.
    pub(super) fn is_limited(&self) -> bool {
        self.received.status == 429 || self.refusal == Some(Refusal::RateLimit)
    }

    /// The pause for the whole endpoint, if it asks for fewer requests. It is zero if it names none.
    pub(super) fn slowdown(&self) -> Option<Duration> {
        let is_asked = self.is_limited() || (self.received.status == 503 && self.retry_after.is_some());
        is_asked.then(|| self.retry_after.unwrap_or_default())
    }

    /// True if another attempt could get another response. `retry_on` replaces the usual statuses.
    pub(super) fn is_retried(&self, retry_on: Option<&[u16]>) -> bool {
        let status = if self.is_limited() { 429 } else { self.received.status };
        match (self.should_retry, retry_on) {
            _ if self.refusal == Some(Refusal::Token) => true,
            (Some(false), _) => false,
            (_, Some(statuses)) => statuses.contains(&status) || statuses.contains(&self.received.status),
            (Some(true), None) => status >= 400,
            (None, None) => matches!(status, 300..=302 | 305..=399 | 401 | 408 | 409 | 429 | 500..),
        }
    }

    /// True if only the provider itself gives this response. Any other refusal may come from a proxy, which knows nothing of
    /// earlier attempts, or concern only the repetition: some providers answer 422 while the first attempt still runs.
    fn is_providers_own(&self) -> bool {
        self.is_replayed || matches!(self.received.status, 200..300 | 303 | 304 | 402)
    }
}

impl Progress {
    pub(super) fn new(is_unsent: bool) -> Self {
        Self { is_unsent, last: None }
    }

    /// Takes the outcome of an attempt. Returns the call's end, or `None` if it is to be repeated.
    pub(super) fn judge(
        &mut self,
        request: &Request,
        sent: Result<Response, Failure>,
        settings: &Settings,
    ) -> Option<Ending> {
        let response = match sent {
            Ok(response) => response,
            Err(failure) => {
                self.is_unsent &= !failure.may_have_arrived;
                if let Some(head) = failure.head {
                    self.last = Some(head.shortened(KEPT_BYTES_MAX));
                }
                return self.forbids(request, settings).then(|| self.give_up());
            }
        };
        let status = response.received.status;
        if response.is_retried(settings.retry_on.as_deref()) {
            // Such a refusal says nothing about the call's effect, so it is no part of the result.
            if response.is_limited() || status == 401 {
                return None;
            }
            self.is_unsent = false;
            if self.forbids(request, settings) {
                return Some(Ending::unknown(Some(response.received)));
            }
            self.last = Some(response.received.shortened(KEPT_BYTES_MAX));
            return None;
        }
        let hides_effect = !self.is_unsent && request.method != "GET" && !response.is_providers_own();
        // The provider, or a proxy before it, may have given up in the middle of the request. `retry_on` does not change that.
        let has_failed = (matches!(status, 408 | 500..) && request.method != "GET")
            || (status >= 500 && response.should_retry == Some(false));
        Some(match hides_effect || has_failed {
            true => Ending::unknown(Some(response.received)),
            false => Ending::response(response.received, !self.is_unsent),
        })
    }

    /// True if the call may have arrived, and nobody has said that it can safely arrive again.
    pub(super) fn forbids(&self, request: &Request, settings: &Settings) -> bool {
        let is_at_most_once = request.at_most_once || (request.unkeyed && !settings.recognizes_keys);
        is_at_most_once && !self.is_unsent
    }

    /// The end of a call that makes no further attempt.
    pub(super) fn give_up(&mut self) -> Ending {
        if self.is_unsent { Ending::Unsent } else { Ending::unknown(self.last.take()) }
    }
}
