//! `Prefer` (RFC 7240): the client's deadline, and responses without the state. Preferences are never errors: an unsupported
//! one is met as closely as possible, and the response names what was applied. Pure.

use std::time::Duration;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;

use crate::operations::{DEADLINE_DEFAULT, DEADLINE_SECONDS_MAX};

pub(crate) const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
pub(super) const PREFER: HeaderName = HeaderName::from_static("prefer");

/// The supported preferences of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Preferences {
    /// `return=minimal`: a response without the state.
    pub(crate) minimal: bool,
    wait: Option<Wait>,
    left: Option<TimeLeft>,
}

/// An extension of a request in a batch: the time from its start until the batch's deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeLeft(pub(super) Duration);

/// `wait=S`: the deadline that the client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wait {
    seconds: u64,
    /// Set if the client asked for exactly this.
    is_exact: bool,
}

impl Preferences {
    /// The first of several equal preferences counts, and unknown ones are ignored, as RFC 7240 asks.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let (mut minimal, mut wait) = (None, None);
        for line in headers.get_all(PREFER) {
            for preference in line.to_str().unwrap_or_default().split(',') {
                let (name, value) = preference.split(';').next().and_then(|p| p.split_once('=')).unwrap_or(("", ""));
                let (name, value) = (name.trim(), value.trim().trim_matches('"'));
                if name.eq_ignore_ascii_case("return") {
                    minimal = minimal.or(Some(value == "minimal"));
                } else if name.eq_ignore_ascii_case("wait") {
                    wait = wait.or_else(|| Wait::parse(value));
                }
            }
        }
        Self { minimal: minimal.unwrap_or(false), wait, left: None }
    }

    /// Like [`Self::of`], for a request that may be in a batch.
    pub(super) fn of_request(parts: &Parts) -> Self {
        Self { left: parts.extensions.get().copied(), ..Self::of(&parts.headers) }
    }

    /// The deadline, from the beginning of the request.
    pub(crate) fn deadline(&self) -> Duration {
        let asked = self.wait.map(|wait| Duration::from_secs(wait.seconds));
        match self.left {
            None => asked.unwrap_or(DEADLINE_DEFAULT),
            Some(TimeLeft(left)) => asked.map_or(left, |asked| asked.min(left)),
        }
    }

    /// The wait and the total time of a long poll that asks for `wait`. A deadline that the client has set limits both. Otherwise
    /// the wait is added to the default deadline.
    pub(crate) fn with_wait(&self, wait: Duration) -> (Duration, Duration) {
        let deadline = self.deadline();
        match self.wait {
            Some(_) => (wait.min(deadline * 3 / 4), deadline),
            None => (wait, wait + deadline),
        }
    }

    /// Adds the applied deadline to `Preference-Applied`, if it is not the requested one.
    pub(crate) fn tell_applied(&self, headers: &mut HeaderMap) {
        let Some(Wait { seconds, is_exact: false }) = self.wait else { return };
        let others = headers.get(PREFERENCE_APPLIED).and_then(|others| others.to_str().ok());
        let applied = others.map_or_else(|| format!("wait={seconds}"), |others| format!("{others}, wait={seconds}"));
        if let Ok(applied) = HeaderValue::try_from(applied) {
            headers.insert(PREFERENCE_APPLIED, applied);
        }
    }
}

impl Wait {
    /// Rounds to the nearest whole second in the allowed range, and halves down, so that the request does not outlast the client.
    fn parse(text: &str) -> Option<Self> {
        let asked: f64 = text.parse().ok().filter(|seconds: &f64| !seconds.is_nan())?;
        let served = (asked - 0.5).ceil().clamp(1.0, DEADLINE_SECONDS_MAX as f64);
        #[expect(clippy::cast_sign_loss, reason = "it is one at least")]
        let seconds = served as u64;
        Some(Self { seconds, is_exact: served - asked == 0.0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(lines: &[&str]) -> Preferences {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(PREFER, HeaderValue::from_bytes(line.as_bytes()).unwrap());
        }
        Preferences::of(&headers)
    }

    #[test]
    fn preferences_are_read_from_all_lines() {
        for (lines, minimal, seconds) in [
            (&[][..], false, 5),
            (&["return=minimal"], true, 5),
            (&["Return = \"minimal\" ; x=y , WAIT=30"], true, 30),
            (&["wait=1", "return=minimal"], true, 1),
            (&["return=representation, return=minimal"], false, 5),
            (&["respond-async, handling=lenient,,"], false, 5),
            (&["ü, wait=7", "return=minimal"], true, 5),
        ] {
            let preferences = of(lines);
            assert_eq!((preferences.minimal, preferences.deadline().as_secs()), (minimal, seconds), "{lines:?}");
        }
    }

    #[test]
    fn the_nearest_deadline_that_is_served_is_named() {
        for (wait, seconds, applied) in [
            ("wait=10", 10, None),
            ("wait=30", 30, None),
            ("wait=60", 30, Some("wait=30")),
            ("wait=2.5", 2, Some("wait=2")),
            ("wait=2.6", 3, Some("wait=3")),
            ("wait=0", 1, Some("wait=1")),
            ("wait=-1", 1, Some("wait=1")),
            ("wait=99999999999999999999", 30, Some("wait=30")),
            // Not a time.
            ("wait=", 5, None),
            ("wait=soon", 5, None),
            ("wait=nan", 5, None),
        ] {
            let (preferences, mut headers) = (of(&[wait]), HeaderMap::new());
            assert_eq!(preferences.deadline().as_secs(), seconds, "{wait}");
            preferences.tell_applied(&mut headers);
            assert_eq!(headers.get(PREFERENCE_APPLIED).map(|value| value.to_str().unwrap()), applied, "{wait}");
        }
    }
}
