//! A live history: event streams one after another, each resuming after the last delivered event.

use std::collections::VecDeque;

use futures_util::Stream;
use http::HeaderValue;
use http::header::{HeaderName, USER_AGENT};
use serde::Deserialize;
use serde_json::Value;

use crate::answer::{self, Event};
use crate::call::Call;
use crate::client::Client;
use crate::error::Error;
use crate::read::Consistency;
use crate::sse::Message;
use crate::status::{Observer, Status};
use crate::subscription::{Received, Subscription};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Follows an entity's history as it is written: every event once and in order, whatever ends the stream in between. What is
/// not read yet waits at the gateway, which ends the stream of a reader that is too slow; the next one goes on from there.
///
/// ```no_run
/// # async fn run(client: berth_client::Client) -> Result<(), berth_client::Error> {
/// let mut visits = client.entity("counter", "visits").follow(0);
/// loop {
///     let event = visits.next().await?;
///     println!("{} {} {}", event.version, event.event_type, event.data);
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Watch {
    subscription: Subscription,
    /// The version of the event that was received last.
    last: u64,
    /// The history of that event, after a restore or a recovery.
    history: Option<String>,
    /// Received and not yet delivered: at most what came in one piece.
    received: VecDeque<Event>,
    /// The problem document that has ended the stream after those events.
    problem: Option<String>,
}

/// What is read of a CloudEvent (CloudEvents 1.0, JSON format).
#[derive(Deserialize)]
struct CloudEvent {
    #[serde(rename = "type")]
    event_type: String,
    #[serde(default)]
    time: String,
    principal: Option<String>,
    causation: Option<String>,
    traceparent: Option<String>,
    #[serde(default)]
    data: Value,
}

impl Watch {
    pub(crate) fn new(client: Client, mut call: Call, after: u64) -> Self {
        call.parameter("after", &after.to_string());
        // Without this header, a gateway of the previous release sends ids without their history.
        call.headers.insert(USER_AGENT, HeaderValue::from_static("berth-client"));
        let subscription = Subscription::new(client, call);
        Self { subscription, last: after, history: None, received: VecDeque::new(), problem: None }
    }

    /// The [history](Event::history) of the event after which this begins. If a restore or a recovery has lost that event or a
    /// later one that was delivered, [`next`](Self::next) fails with [`Code::HistoryChanged`](crate::Code).
    pub fn in_history(mut self, history: Option<&str>) -> Self {
        self.history = history.map(str::to_owned);
        self
    }

    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.subscription.call.consistency = consistency;
        self
    }

    /// Calls `callback` when the stream opens, and at once when it is interrupted, while [`next`](Self::next) keeps trying.
    pub fn on_status(mut self, callback: impl FnMut(&Status) + Send + 'static) -> Self {
        self.subscription.call.observer = Some(Observer::new(callback));
        self
    }

    /// Gives the events as their kind writes them today. That is the default since release 0.8.0.
    pub fn upcast(mut self) -> Self {
        self.subscription.call.replace_parameter("upcast", "true");
        self
    }

    /// Gives the events as they were stored, instead of as their kind writes them today.
    pub fn stored_forms(mut self) -> Self {
        self.subscription.call.replace_parameter("upcast", "false");
        self
    }

    /// The next event, once there is one. A history has no end, so neither has this. It may be dropped while it waits, and
    /// called again, without losing an event.
    ///
    /// An error means that the cluster refused, or that for the client's deadline no stream could be begun; a later call
    /// tries again.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.received.pop_front() {
                return Ok(event);
            }
            if let Some(document) = self.problem.take() {
                self.subscription.end_with(&document)?;
            }
            // As browsers do: the address stays, and the header says where to go on.
            if self.last > 0 {
                let id = HeaderValue::try_from(answer::tag(self.last, self.history.as_deref())?);
                self.subscription
                    .call
                    .headers
                    .insert(LAST_EVENT_ID, id.map_err(|error| Error::Invalid(error.to_string()))?);
            }
            let received = self.subscription.receive().await?;
            if let Err(what) = self.keep(received) {
                self.subscription.doubt(what)?;
            }
        }
    }

    /// The events as a [`Stream`], which goes on after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event, Error>> + Send {
        futures_util::stream::unfold(self, |mut watch| async move { Some((watch.next().await, watch)) })
    }

    /// Keeps the events that come next, and leaves out those that were received before. The error says what is wrong.
    fn keep(&mut self, (messages, parsed): Received) -> Result<(), String> {
        for message in messages {
            if message.event == "problem" {
                self.problem = Some(message.data);
                return Ok(());
            }
            let event = event(&message)?;
            if event.version > self.last + 1 && !begins_history(&event) {
                return Err(format!("event {} came after event {}", event.version, self.last));
            }
            if event.version > self.last {
                self.last = event.version;
                self.history.clone_from(&event.history);
                self.subscription.succeed();
                self.received.push_back(event);
            }
        }
        parsed.map_err(|error| error.to_string())
    }
}

fn event(message: &Message) -> Result<Event, String> {
    let (number, history) =
        message.id.split_once('.').map_or((&*message.id, None), |(number, name)| (number, Some(name.to_owned())));
    let version = number.parse().map_err(|_| format!("{:?} is no version", message.id))?;
    let CloudEvent { event_type, time, principal, causation, traceparent, data } =
        serde_json::from_str(&message.data).map_err(|error| format!("event {version} is no CloudEvent: {error}"))?;
    Ok(Event { version, history, event_type, time, principal, causation, traceparent, data })
}

/// True if earlier events were removed, so that a history may go on with this one after any other.
fn begins_history(event: &Event) -> bool {
    let says = |name: &str| event.data.get(name).is_some_and(|value| value == true);
    match event.event_type.as_str() {
        "berth-summary" => true,
        "berth-deleted" => says("erased") || says("earlierEventsRemoved"),
        _ => false,
    }
}
