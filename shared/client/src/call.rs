//! Sends a call: its request, and retries until there is an answer.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

use crate::client::Client;
use crate::error::Error;
use crate::problem::Problem;
use crate::queue::Queue;
use crate::read::Consistency;
use crate::retry::{Failure, Next, Retry};
use crate::session::Carried;
use crate::silence::Wait;
use crate::status::{Observer, Status};
use crate::time;
use crate::transport::Body;

const BERTH_SESSION: HeaderName = HeaderName::from_static("berth-session");
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const PREFER: HeaderName = HeaderName::from_static("prefer");
/// Longest deadline that a gateway takes.
const PREFER_SECONDS_MAX: u64 = 30;
/// What an answer may take beyond the deadline that its gateway was told.
const GRACE: Duration = Duration::from_secs(1);
/// Attempts of a call for which neither their number nor a deadline is set.
const ATTEMPTS_DEFAULT: u32 = 16;
/// Longest answer that is taken in.
const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Everything but the unreserved characters (RFC 3986, 2.3).
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// What a call sends, to whichever address.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    /// Percent-encoded.
    pub(crate) path: String,
    /// Percent-encoded, without its question mark.
    query: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The paths of the reads in a batch. They make its body anew for each attempt, because their consistency may change.
    batched: Vec<String>,
    /// What a command can be sent again under.
    pub(crate) idempotency_key: Option<String>,
    /// True for a command with a sequence number, which needs no key.
    pub(crate) is_sequenced: bool,
    pub(crate) consistency: Consistency,
    /// Shorter or longer than the client's usual one.
    pub(crate) deadline: Option<Duration>,
    /// Time limit of one attempt, instead of the client's usual one.
    pub(crate) attempt: Option<Duration>,
    /// How long the gateway waits for something to happen, on top of all deadlines.
    pub(crate) wait: Duration,
    pub(crate) wants_state: bool,
    /// True for a call that renews a lease, and so cannot wait behind others.
    pub(crate) is_urgent: bool,
    /// False if only the caller can tell what may be sent again.
    may_retry: bool,
    /// Hears how each attempt has ended.
    pub(crate) observer: Option<Observer>,
    /// Why the call must not be sent.
    mistake: Option<String>,
}

/// A whole answer that is no refusal.
#[derive(Debug)]
pub(crate) struct Answer {
    /// True for the status 202: the wait for a state has ended without it.
    pub(crate) is_pending: bool,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Call {
    pub(crate) fn new(method: Method, segments: &[&str]) -> Self {
        let mut path = "/v1".to_owned();
        for segment in segments {
            path.push('/');
            path.extend(utf8_percent_encode(segment, RESERVED));
        }
        Self {
            method,
            path,
            query: String::new(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
            batched: Vec::new(),
            idempotency_key: None,
            is_sequenced: false,
            consistency: Consistency::default(),
            deadline: None,
            attempt: None,
            wait: Duration::ZERO,
            wants_state: true,
            is_urgent: false,
            may_retry: true,
            observer: None,
            mistake: None,
        }
    }

    /// A call to an entity, or to `last` below it. A child's id keeps its slashes, because some proxies refuse encoded ones.
    pub(crate) fn to_entity(method: Method, kind: &str, id: &str, last: Option<&str>) -> Self {
        let count = kind.split('.').count();
        let segments: Vec<&str> = ["entities", kind].into_iter().chain(id.splitn(count, '/')).chain(last).collect();
        let is_segment = |segment| !matches!(segment, "" | "." | "..");
        // The path would name something else.
        let is_wrong = count > 1 && (id.split('/').count() != count || !id.split('/').all(is_segment));
        let mistake = is_wrong.then(|| {
            let form = kind.to_ascii_uppercase().replace('.', "/");
            format!(
                "{id:?} is not an id of {kind}; that has {count} segments, as in {form}, and none is empty, '.' or '..'"
            )
        });
        Self { mistake, ..Self::new(method, &segments) }
    }

    /// A batch of these reads of entities.
    pub(crate) fn of_reads<'a>(reads: impl Iterator<Item = &'a Self>) -> Self {
        let mut batch = Self::new(Method::POST, &["batch", "reads"]);
        for read in reads {
            batch.batched.push(read.path.clone());
            batch.mistake = batch.mistake.or_else(|| read.mistake.clone());
        }
        batch
    }

    /// An ordered batch of these commands, which gets a single attempt.
    pub(crate) fn of_commands(commands: &[Self]) -> Self {
        let items: Vec<String> = commands.iter().map(Self::as_item).collect();
        Self {
            body: format!(r#"{{"ordered":true,"requests":[{}]}}"#, items.join(",")).into(),
            // Its outcome can be unknown, although it has no key of its own.
            is_sequenced: true,
            wants_state: commands.iter().any(|command| command.wants_state),
            may_retry: false,
            mistake: commands.iter().find_map(|command| command.mistake.clone()),
            ..Self::new(Method::POST, &["batch", "commands"])
        }
    }

    /// The JSON of a command within a batch. Its body keeps its spelling.
    fn as_item(&self) -> String {
        let headers = self.headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
        let key = self.idempotency_key.as_deref().map(|key| ("idempotency-key", key));
        let headers = json!(headers.chain(key).collect::<BTreeMap<_, _>>());

        let path =
            json!(if self.query.is_empty() { self.path.clone() } else { format!("{}?{}", self.path, self.query) });
        let body = if self.body.is_empty() { "null".into() } else { String::from_utf8_lossy(&self.body) };
        format!(r#"{{"method":"{}","path":{path},"headers":{headers},"body":{body}}}"#, self.method)
    }

    /// The part of the path that names an entity: `/v1/entities/KIND/ID`.
    pub(crate) fn entity(&self) -> String {
        let segments = self.path.split('/').nth(3).map_or(1, |kind| kind.split('.').count());
        self.path.split('/').take(4 + segments).collect::<Vec<_>>().join("/")
    }

    /// Like [`Self::entity`], followed by the prefix of an id that is to be generated. Stored idempotency keys follow from this text.
    pub(crate) fn target(&self) -> String {
        let prefix = self.query.split('&').find_map(|pair| pair.strip_prefix("prefix="));
        format!("{}?{}", self.entity(), prefix.unwrap_or_default())
    }

    /// Tells the observer that an attempt has worked, or how it has failed.
    pub(crate) fn report(&self, failure: Option<&Failure>) {
        if let Some(observer) = &self.observer {
            let cause = failure.cloned().map(Failure::into_error);
            observer.report(&cause.map_or(Status::Connected, Status::Interrupted));
        }
    }

    pub(crate) fn parameter(&mut self, name: &str, value: &str) {
        if !self.query.is_empty() {
            self.query.push('&');
        }
        self.query.push_str(name);
        self.query.push('=');
        self.query.extend(utf8_percent_encode(value, RESERVED));
    }

    /// Adds a value to a parameter that may be repeated, unless it is there.
    pub(crate) fn distinct_parameter(&mut self, name: &str, value: &str) {
        let pair = format!("{name}={}", utf8_percent_encode(value, RESERVED));
        if self.query.split('&').all(|other| other != pair) {
            self.parameter(name, value);
        }
    }

    /// Sets a parameter that may occur only once.
    pub(crate) fn replace_parameter(&mut self, name: &str, value: &str) {
        let others = self.query.split('&').filter(|pair| pair.split('=').next() != Some(name));
        self.query = others.collect::<Vec<_>>().join("&");
        self.parameter(name, value);
    }

    /// Gives each attempt this time, and the call enough for a second one, unless it has a deadline of its own.
    pub(crate) fn wait_for_state(&mut self, time: Duration) {
        let time = time.min(Duration::from_secs(PREFER_SECONDS_MAX));
        self.attempt = Some(time);
        self.deadline.get_or_insert(2 * time + 5 * GRACE);
    }

    fn has_until(&self) -> bool {
        self.query.split('&').any(|pair| pair.starts_with("until="))
    }

    pub(crate) fn set_body(&mut self, body: &impl Serialize) -> Result<(), Error> {
        let json = serde_json::to_vec(body);
        self.body =
            json.map_err(|error| Error::Invalid(format!("the request cannot be written as JSON: {error}")))?.into();
        Ok(())
    }

    /// The request as it goes to `address`; `attempt` is how long its gateway has.
    fn request(
        &self,
        address: &str,
        bearer: Option<&HeaderValue>,
        carried: &Carried,
        attempt: Option<Duration>,
    ) -> Result<Request<Bytes>, Error> {
        if let Some(mistake) = &self.mistake {
            return Err(Error::Invalid(mistake.clone()));
        }
        let consistency = match self.consistency {
            // An owner knows all that this session has seen, and is asked unless something else is said.
            Consistency::Session if !carried.is_whole => Consistency::Linearizable,
            consistency => consistency,
        };
        let mut target = format!("{address}{}", self.path);
        let consistency = consistency.parameter().map_or_default(|value| format!("consistency={value}"));
        let (body, consistency) = match self.batched.is_empty() {
            true => (self.body.clone(), consistency),
            false => (batch_of(&self.batched, &consistency), String::new()),
        };
        let has_body = !body.is_empty();
        for (parameters, is_first) in [(&self.query, true), (&consistency, self.query.is_empty())] {
            if !parameters.is_empty() {
                target.push(if is_first { '?' } else { '&' });
                target.push_str(parameters);
            }
        }
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = target.parse().map_err(|_| Error::Invalid(format!("{target} is too long for a URL")))?;
        *request.headers_mut() = self.headers.clone();
        let headers = request.headers_mut();
        headers.entry(ACCEPT).or_insert(HeaderValue::from_static("application/json"));
        if has_body {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        if let Some(bearer) = bearer {
            headers.insert(AUTHORIZATION, bearer.clone());
        }
        if let Some(token) = &carried.token {
            headers.insert(BERTH_SESSION, token.clone());
        }
        if let Some(key) = &self.idempotency_key {
            let key = HeaderValue::from_str(key)
                .map_err(|_| Error::Invalid(format!("{key:?} is not a valid idempotency key")))?;
            headers.insert(IDEMPOTENCY_KEY, key);
        }
        if let Some(attempt) = attempt {
            let seconds = attempt.as_millis().div_ceil(1000).clamp(1, PREFER_SECONDS_MAX.into());
            let preference = format!("wait={seconds}{}", if self.wants_state { "" } else { ", return=minimal" });
            headers.extend(HeaderValue::from_str(&preference).ok().map(|value| (PREFER, value)));
        }
        Ok(request)
    }
}

impl Client {
    /// Attempts until there is an answer, a refusal that will not change, or no time left.
    pub(crate) async fn call(&self, call: &Call) -> Result<Answer, Error> {
        let shared = &*self.shared;
        let mut deadline = time::now() + call.deadline.unwrap_or(shared.deadline) + call.wait;
        let mut retry = if call.may_retry { self.retry(call.deadline) } else { Retry::new(1, 1) };
        let key = call.idempotency_key.as_deref().or(call.is_sequenced.then_some(""));
        let queue = self.queue_of(call);
        loop {
            let place = match queue {
                Some(queue) => {
                    let full = || Failure::Unreached("the call was still waiting behind others".to_owned());
                    let place = queue.enter(&mut deadline, call.deadline.is_some()).await;
                    Some(place.ok_or_else(|| retry.give_up(full(), key))?)
                }
                None => None,
            };
            let (number, address) = shared.addresses.current();
            let remaining = deadline.saturating_duration_since(time::now());
            let wait = (call.wait.is_zero() && !call.has_until()).then(|| Wait::begin(shared, number));
            let attempted = self.attempt(call, address, remaining).await?;
            if let Some(mut wait) = wait {
                wait.end();
            }
            if let Some(queue) = queue.filter(|_| attempted.as_ref().err().is_none_or(Failure::is_final)) {
                queue.note_answer();
            }
            drop(place);
            call.report(attempted.as_ref().err());
            let failure = match attempted {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            let remaining = deadline.saturating_duration_since(time::now());
            // Also after a call's last attempt, or calls with a short deadline would never leave a silent gateway.
            if failure.suspects_gateway() {
                shared.addresses.avoid(number);
            }
            let pause = match retry.judge(&failure, remaining, shared.transport.random()) {
                Next::After(pause) => pause,
                Next::GiveUp => return Err(retry.give_up(failure, key)),
            };
            if !pause.is_zero() {
                time::sleep(pause).await;
            }
        }
    }

    /// The attempts of a call, which may have a deadline of its own.
    pub(crate) fn retry(&self, deadline: Option<Duration>) -> Retry {
        let attempts_max = self.shared.attempts_max.or(deadline.map(|_| u32::MAX)).unwrap_or(ATTEMPTS_DEFAULT);
        Retry::new(attempts_max, self.shared.addresses.len())
    }

    /// Long polls have no queue, because they would keep their places for ever.
    fn queue_of(&self, call: &Call) -> Option<&Queue> {
        let queues = self.shared.queues.as_ref().filter(|_| call.wait.is_zero() && !call.is_urgent)?;
        Some(if call.has_until() { &queues.waiting } else { &queues.prompt })
    }

    fn after_silence(&self, began: Instant) -> Failure {
        self.shared.transport.renew_connections(began);
        Failure::Lost("no answer in time".to_owned())
    }

    /// One attempt at `address`. The outer error is one of the caller's, for which nothing is sent.
    async fn attempt(&self, call: &Call, address: &str, remaining: Duration) -> Result<Result<Answer, Failure>, Error> {
        let attempt = call.attempt.unwrap_or(self.shared.attempt).min(remaining);
        // A gateway that is told to wait for an event gives itself the usual time for the rest.
        let told = call.wait.is_zero().then_some(attempt);
        let patience = (attempt + GRACE + call.wait).min(remaining);
        let carried = self.session.carry();
        let request = call.request(address, self.shared.bearer.as_ref(), &carried, told)?;
        let exchange = async {
            let (parts, body) = self.shared.transport.send(request).await?.into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|error| Failure::Lost(format!("the answer broke off: {error}")))?.to_bytes();
            self.session.answered(&carried, parts.headers.get(BERTH_SESSION));
            finish(parts.status, parts.headers, body)
        };
        let began = time::now();
        let answered = time::timeout(patience, exchange).await;
        Ok(answered.unwrap_or_else(|| Err(self.after_silence(began))))
    }

    /// Begins a stream at the address in use: its answer before its body.
    pub(crate) async fn open(&self, call: &Call) -> Result<Result<Response<Body>, Failure>, Error> {
        let (number, address) = self.shared.addresses.current();
        let carried = self.session.carry();
        let request = call.request(address, self.shared.bearer.as_ref(), &carried, None)?;
        let opening = async {
            let response = self.shared.transport.send(request).await?;
            self.session.answered(&carried, response.headers().get(BERTH_SESSION));
            if response.status() == StatusCode::OK {
                return Ok(response);
            }
            let (parts, body) = response.into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
            let body = body.map_err(|error| Failure::Lost(format!("the answer broke off: {error}")))?.to_bytes();
            Err(refused(parts.status, &parts.headers, &body))
        };
        let began = time::now();
        let opened = time::timeout(self.shared.attempt + GRACE, opening).await;
        let opened = opened.unwrap_or_else(|| Err(self.after_silence(began)));
        if opened.is_err() {
            self.shared.addresses.avoid(number);
        }
        Ok(opened)
    }
}

/// The body of a batch that reads these paths with these parameters.
fn batch_of(paths: &[String], parameters: &str) -> Bytes {
    let mark = if parameters.is_empty() { "" } else { "?" };
    let read = |path: &String| json!({ "method": "GET", "path": format!("{path}{mark}{parameters}") });
    json!({ "requests": paths.iter().map(read).collect::<Vec<_>>() }).to_string().into()
}

pub(crate) fn finish(status: StatusCode, headers: HeaderMap, body: Bytes) -> Result<Answer, Failure> {
    if status.is_success() {
        Ok(Answer { is_pending: status == StatusCode::ACCEPTED, headers, body })
    } else {
        Err(refused(status, &headers, &body))
    }
}

fn refused(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Failure {
    Failure::Refused(Box::new(Problem::read(status, headers, body)))
}
