//! Reads the change feed, one page per request. The cursor is the only state, so any request can be repeated at any gateway.

use std::time::Duration;

use futures_util::Stream;
use http::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::call::{Answer, Call};
use crate::client::Client;
use crate::error::Error;
use crate::status::{Observer, Status};
use crate::{answer, time};

const WAIT_DEFAULT: Duration = Duration::from_secs(20);
/// Pause after a request that made no progress, so that a reader does not spin.
const STALL_PAUSE: Duration = Duration::from_millis(100);

/// A reader of the change feed. Each entity's events arrive once and in version order. To process every event exactly once,
/// store each page's cursor together with your results, and pass it to [`cursor`](Self::cursor) after a restart.
///
/// ```no_run
/// # async fn run(client: berth_client::Client) -> Result<(), berth_client::Error> {
/// let mut feed = client.feed().kind("cart");
/// loop {
///     let page = feed.next().await?;
///     for event in &page.events {
///         println!("{}/{} {} {}", event.kind, event.id, event.version, event.event_type);
///     }
///     if page.caught_up {
///         return Ok(());
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is read until `next` is called"]
pub struct Feed {
    pub(crate) client: Client,
    pub(crate) parameters: Parameters,
    pub(crate) wait: Duration,
    /// The wait of a reader that has not caught up.
    pub(crate) wait_behind: Duration,
    deadline: Option<Duration>,
    pub(crate) pace: Pace,
    pub(crate) observer: Option<Observer>,
}

/// How the next request is made, which follows from the previous page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// The reader has not caught up. This includes the first request: if a long poll from `now` were lost, its retry would begin
    /// at a later time and miss events.
    Behind,
    LongPoll,
    /// After a pause and without a wait, because a gateway with too many long polls still serves such requests.
    Stalled,
}

/// The body of `POST /v1/feed`, which has room for the cursors of any number of shards.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Parameters {
    #[serde(rename = "kind", skip_serializing_if = "Vec::is_empty")]
    pub(crate) kinds: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) prefix: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) view: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cursor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) partition: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wait: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upcast: Option<bool>,
}

/// A page of the feed. It may be empty.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct FeedPage {
    pub events: Vec<FeedEvent>,
    /// The position after this page. Store it even if the page is empty.
    pub cursor: String,
    /// True if the reader now has everything that was acknowledged before its request.
    pub caught_up: bool,
    /// Set if the cursor has passed a restore or a recovery, which may have lost events after this time (RFC 3339). If you have
    /// processed later events than those before your cursor, read their entities again.
    pub restored_to: Option<String>,
    /// True if a release may have changed [states](Feed::states) that you have read. Begin again at the start to get them anew.
    #[serde(default)]
    pub outdated: bool,
}

/// A page whose events are still JSON text, for readers that pass them on.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RawFeedPage {
    pub events: Vec<Box<RawValue>>,
    pub cursor: String,
    pub caught_up: bool,
    pub restored_to: Option<String>,
    #[serde(default)]
    pub outdated: bool,
}

/// An event in the feed.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct FeedEvent {
    pub kind: String,
    pub id: String,
    pub version: u64,
    /// Set if the event was written after a restore or a recovery. With kind, id and version, it identifies the event.
    pub history: Option<String>,
    /// One of the kind's types, `berth-summary` with the entity's state as its data, or `berth-deleted`.
    #[serde(rename = "type")]
    pub event_type: String,
    /// RFC 3339, in UTC.
    pub time: String,
    /// The credential that caused the event. This field and the next two need the role `audit`.
    pub principal: Option<String>,
    /// The message that caused the event.
    pub causation: Option<String>,
    /// The span of the event's command, if that was recorded.
    pub traceparent: Option<String>,
    #[serde(default)]
    pub data: Value,
}

impl Feed {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            parameters: Parameters::default(),
            wait: WAIT_DEFAULT,
            wait_behind: Duration::ZERO,
            deadline: None,
            pace: Pace::Behind,
            observer: None,
        }
    }

    /// Selects a kind. Call it again for further kinds. Without it, all kinds are read.
    pub fn kind(mut self, kind: impl Into<String>) -> Self {
        self.parameters.kinds.push(kind.into());
        self
    }

    /// Selects the ids that begin with `prefix`.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.parameters.prefix = prefix.into();
        self
    }

    /// Reads each changed entity's current state or deletion, instead of its events.
    pub fn states(mut self) -> Self {
        self.parameters.view = Some("states");
        self
    }

    /// Gives the events as their kind writes them today. That is the default, except after a cursor from before release 0.8.0.
    pub fn upcast(mut self) -> Self {
        self.parameters.upcast = Some(true);
        self
    }

    /// Gives the events as they were stored, instead of as their kind writes them today.
    pub fn stored_forms(mut self) -> Self {
        self.parameters.upcast = Some(false);
        self
    }

    /// Like [`states`](Self::states), but with `null` for each state, which is cheaper.
    pub fn keys(mut self) -> Self {
        self.parameters.view = Some("keys");
        self
    }

    /// Begins at the start of the feed. That is the default, except for a new [consumer group](Self::group).
    pub fn from_start(self) -> Self {
        self.from_time("start")
    }

    /// Begins at the time of the first request, instead of the start of the feed. A cursor takes precedence.
    pub fn from_now(self) -> Self {
        self.from_time("now")
    }

    /// Begins at a past time in RFC 3339. A cursor takes precedence.
    pub fn from_time(mut self, time: impl Into<String>) -> Self {
        self.parameters.from = Some(time.into());
        self
    }

    /// Continues after an earlier page, which must have had the same kinds, prefix and view.
    pub fn cursor(mut self, cursor: impl Into<String>) -> Self {
        self.parameters.cursor = Some(cursor.into());
        self.pace = Pace::Behind;
        self
    }

    /// Sets the number of events per page, from 1 to 1000. The events of one command stay together, and may exceed it.
    pub fn limit(mut self, limit: u32) -> Self {
        self.parameters.limit = Some(limit);
        self
    }

    /// Reads one of `count` equal parts of all entities. `index` counts from 0.
    pub fn partition(mut self, index: u16, count: u16) -> Self {
        self.parameters.partition = Some(format!("{index}/{count}"));
        self
    }

    /// Sets how long a reader that has caught up waits for events: up to 30 whole seconds, and 20 by default.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets how long a page may take with all its attempts, besides the wait, instead of the client's usual deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Calls `callback` at once when a request fails, and when one is answered again, which may take a whole [`wait`](Self::wait).
    /// It also applies to the members of this reader's [`group`](Self::group).
    pub fn on_status(mut self, callback: impl FnMut(&Status) + Send + 'static) -> Self {
        self.observer = Some(Observer::new(callback));
        self
    }

    /// Returns the next page. Once the reader has caught up, it waits for events, and returns an empty page if none comes in time.
    ///
    /// An error or a dropped future leaves the position as it was, so a later call tries again. After
    /// [`Error::history_changed`], continue with its `resume` as the [`cursor`](Self::cursor).
    pub async fn next(&mut self) -> Result<FeedPage, Error> {
        let page: FeedPage = answer::json(&self.fetch().await?)?;
        self.log_restore(page.restored_to.as_deref());
        self.advance(&page.cursor, page.caught_up)?;
        Ok(page)
    }

    /// Like [`next`](Self::next), but leaves the events as text, which is faster and keeps every digit of their numbers.
    pub async fn next_raw(&mut self) -> Result<RawFeedPage, Error> {
        let page: RawFeedPage = answer::json(&self.fetch().await?)?;
        self.log_restore(page.restored_to.as_deref());
        self.advance(&page.cursor, page.caught_up)?;
        Ok(page)
    }

    fn log_restore(&self, restored_to: Option<&str>) {
        if let Some(time) = restored_to {
            let partition = self.parameters.partition.as_deref();
            tracing::warn!(partition, "Berth was restored or recovered, and may have lost events after {time}");
        }
    }

    pub(crate) async fn fetch(&mut self) -> Result<Answer, Error> {
        if self.pace == Pace::Stalled {
            time::sleep(STALL_PAUSE).await;
        }
        let answer = self.client.call(&self.call()?).await;
        answer.inspect_err(|_| self.pace = Pace::Stalled)
    }

    pub(crate) fn advance(&mut self, cursor: &str, is_caught_up: bool) -> Result<(), Error> {
        if cursor.is_empty() {
            return Err(Error::Unexpected("a page of the feed has no cursor".to_owned()));
        }
        let has_moved = self.parameters.cursor.as_deref() != Some(cursor);
        self.pace = match is_caught_up {
            true => Pace::LongPoll,
            false if has_moved => Pace::Behind,
            false => Pace::Stalled,
        };
        self.parameters.cursor = Some(cursor.to_owned());
        self.parameters.from = None;
        Ok(())
    }

    /// The pages as a [`Stream`], which never ends. After an error it tries again from the same position.
    pub fn into_stream(self) -> impl Stream<Item = Result<FeedPage, Error>> + Send {
        futures_util::stream::unfold(self, |mut feed| async move { Some((feed.next().await, feed)) })
    }

    fn call(&self) -> Result<Call, Error> {
        let wait = match self.pace {
            Pace::Behind => self.wait_behind,
            Pace::LongPoll => self.wait,
            Pace::Stalled => Duration::ZERO,
        };
        let wait = Some(wait.as_secs()).filter(|seconds| *seconds > 0);
        let mut call = Call::new(Method::POST, &["feed"]);
        call.set_body(&Parameters { wait, ..self.parameters.clone() })?;
        // The gateway refuses longer waits at once, and they could overflow the deadline.
        call.wait = Duration::from_secs(wait.unwrap_or(0).min(30));
        call.deadline = self.deadline;
        call.observer.clone_from(&self.observer);
        Ok(call)
    }
}

impl FeedEvent {
    /// The data as a type of your own.
    pub fn data_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        T::deserialize(&self.data)
    }

    /// True if the entity was erased. Erase your copies of its data too.
    pub fn is_erasure(&self) -> bool {
        self.event_type == "berth-deleted" && self.data.get("erased").is_some_and(|erased| erased == true)
    }
}
