//! Makes a request to a program's route safe to repeat. It chooses idempotency keys, and sends nothing.
//!
//! A command's key follows from the request's key and from the command's *position* among those to the same entity. It does not
//! depend on the command's name or body, which the program's next release may change. So a repetition replays the commands that were
//! decided, and runs the rest. If it has another command at a used position, the entity's owner refuses that as a reused key.
//! If it writes to another entity instead, its [`Targets`] refuse that.
//!
//! A gap among the positions would let a repetition run a command anew. So the commands to one entity take turns, and one that is
//! refused without a stored outcome leaves its position to the next.
//!
//! Release 0.5.0 derived a key from the command's path and body. That *earlier key* is sent along, and nodes look up both.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_gateway_core::extension::{BERTH_SESSION, Targets};
use berth_shared::protocol::idempotency_key;
use http::{HeaderValue, Response, StatusCode};
use serde_json::Value;
use tokio::sync::Mutex;

/// The commands that the handler and the layers of one request have sent.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The request's method and path.
    route: String,
    /// The request's key, or one that was made at the first command.
    key: Option<HeaderValue>,
    /// The entities that were written to under that key.
    targets: Option<Arc<Targets>>,
    /// A lock for each target, which a command holds from the choice of its key to its answer.
    turns: BTreeMap<String, Arc<Mutex<()>>>,
    /// The last position that was given out in each series of keys.
    positions: BTreeMap<String, u64>,
    /// The earlier key that goes with each key.
    earlier: BTreeMap<String, String>,
    /// For keys of both sorts, the number of commands that may have stored an outcome under them.
    uses: BTreeMap<String, usize>,
    /// The commands that were sent, without those that have certainly had no effect.
    unrefused: usize,
}

impl Writes {
    pub(super) fn new(route: String) -> Self {
        Self { route, ..Self::default() }
    }

    /// Takes the request's key as the layers so far have left it.
    pub(super) fn adopt(&mut self, key: Option<HeaderValue>) {
        if key.is_some() && key != self.key {
            (self.key, self.targets) = (key, None);
        }
    }

    pub(super) fn targets(&self) -> Option<Arc<Targets>> {
        self.targets.clone()
    }

    pub(super) fn turn(&mut self, target: &str) -> Arc<Mutex<()>> {
        self.turns.entry(target.to_owned()).or_default().clone()
    }

    /// The key for the command whose [turn](Self::turn) it is. `make` gives the request a key if it has none.
    pub(super) fn next_key(&mut self, target: String, content: String, make: impl FnOnce() -> HeaderValue) -> String {
        let own = idempotency_key::read(self.key.get_or_insert_with(make).to_str().unwrap_or_default());
        let request = format!("{} {own}", self.route);

        let (key, earlier) = (self.first_unused(target, &request), self.first_unused(content, &request));
        self.earlier.insert(key.clone(), earlier);
        self.targets.get_or_insert_with(|| Arc::new(Targets::new(request)));
        key
    }

    /// All releases must agree on these keys.
    fn first_unused(&mut self, series: String, request: &str) -> String {
        let mut position = self.positions.get(&series).copied().unwrap_or(1);
        loop {
            let key = blake3::hash(format!("{series} {position} {request}").as_bytes()).to_hex()[..32].to_owned();
            if self.uses.get(&key).is_none_or(|uses| *uses == 0) {
                self.positions.insert(series, position);
                return key;
            }
            position += 1;
        }
    }

    /// Notes that a command is sent with `key`, which may be the handler's own.
    pub(super) fn note_sent(&mut self, key: &str) -> Sent {
        let sent = Sent(self.earlier.get(key).map(|earlier| [key.to_owned(), earlier.clone()]));
        self.unrefused += 1;
        for key in sent.0.iter().flatten() {
            *self.uses.entry(key.clone()).or_default() += 1;
        }
        sent
    }

    /// Takes back what [`Self::note_sent`] has assumed, as far as the response rules it out.
    pub(super) fn note_answer<B>(&mut self, sent: Sent, response: &Response<B>) {
        let status = response.status();
        if status.is_success() || status == StatusCode::GATEWAY_TIMEOUT {
            return;
        }

        // Among the refusals that blame the request, only the entity's decisions have a session token.
        let is_stored = status.is_client_error() && response.headers().contains_key(BERTH_SESSION);
        for key in sent.0.into_iter().flatten().filter(|_| !is_stored) {
            self.uses.entry(key).and_modify(|uses| *uses -= 1);
        }

        // The key is in progress or reused, so an earlier attempt may have had an effect.
        let is_taken = !is_stored && matches!(status, StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY);
        self.unrefused -= usize::from(!is_taken);
    }

    /// True if a command was applied, or may have been.
    pub(super) fn may_have_applied(&self) -> bool {
        self.unrefused > 0
    }

    /// The key with which to repeat the request, if any command depends on it.
    pub(super) fn key(&self) -> Option<HeaderValue> {
        self.key.clone().filter(|_| !self.earlier.is_empty())
    }
}

/// A command that awaits its answer, with its key and its earlier key, unless the handler has chosen one.
#[derive(Debug)]
pub(super) struct Sent(Option<[String; 2]>);

impl Sent {
    pub(super) fn earlier_key(&self) -> Option<String> {
        self.0.as_ref().map(|[_, earlier]| earlier.clone())
    }
}

/// The hash of a command, from which its earlier key follows.
pub(super) fn content(path: &str, body: &[u8]) -> String {
    // The members of a hash map come in another order each time.
    let mut body: Value = serde_json::from_slice(body).unwrap_or_default();
    body.sort_all_objects();
    blake3::hash(format!("{path} {body}").as_bytes()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns both keys of a command that gets this answer.
    fn send(writes: &mut Writes, status: u16, has_session: bool) -> [String; 2] {
        let key = writes.next_key("a".to_owned(), content("a/add", b"{}"), || HeaderValue::from_static("one"));
        let sent = writes.note_sent(&key);
        let keys = sent.0.clone().unwrap();

        let mut response = Response::builder().status(status).body(()).unwrap();
        response.headers_mut().extend(has_session.then(|| (BERTH_SESSION, HeaderValue::from_static("token"))));
        writes.note_answer(sent, &response);
        keys
    }

    #[test]
    fn unstored_refusals_leave_no_gap() {
        for (status, has_session, uses_position, may_have_applied) in [
            (200, true, true, true),
            (504, false, true, true),
            (412, true, true, false),
            (422, true, true, false),
            (422, false, false, true),
            (409, false, false, true),
            (429, false, false, false),
            (503, true, false, false),
        ] {
            let mut writes = Writes::default();
            let first = send(&mut writes, status, has_session);
            assert_eq!(writes.may_have_applied(), may_have_applied, "{status}");
            let second = send(&mut writes, 200, true);
            assert_eq!([first[0] != second[0], first[1] != second[1]], [uses_position; 2], "{status}");
        }
    }
}
