//! Berth's feed as a source. Its partitions are named `INDEX/COUNT`. A position is a cursor, or `@` and the time to begin at. The
//! runner keeps the cursors in a consumer group, so pages need no acknowledgement.

use std::borrow::Cow;
use std::time::Duration;

use berth_client::{Code, Feed};
use serde::Deserialize;

use crate::driver::{BoxFuture, Context, Error, Invalid, Json, Page, Reader, Record, Reply, Source, Unfit};

const CHECK_DEADLINE: Duration = Duration::from_secs(3);
/// Bounds the time until an outage is logged and counted. The runner then tries again.
const READ_DEADLINE: Duration = Duration::from_secs(10);
const LIMIT_MAX: usize = 1000;

/// One kind per source, because a changed filter starts from the beginning: adding a kind to a list would repeat the others.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    feed: String,
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    view: View,
    from: Option<String>,
    #[serde(default)]
    upcast: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum View {
    #[default]
    Events,
    States,
}

struct FeedSource {
    name: String,
    feed: Feed,
}

struct FeedReader(Feed);

/// The fields of an event that identify it.
#[derive(Deserialize)]
struct Head<'a> {
    kind: Cow<'a, str>,
    id: Cow<'a, str>,
    version: u64,
    time: Cow<'a, str>,
    traceparent: Option<String>,
}

pub(crate) async fn source(settings: Settings, context: &Context) -> Result<Box<dyn Source>, Invalid> {
    let Settings { feed: kind, prefix, view, from, upcast } = settings;
    let mut feed = match kind.as_str() {
        "*" => context.client.feed(),
        kind if kind.is_empty() || kind.contains([',', ' ', '/']) => {
            return Err(Invalid::new("feed", "must be one kind, or \"*\" for all; add a source for each further kind"));
        }
        kind => context.client.feed().kind(kind),
    };
    let mut name = format!("feed:{kind}");
    if view == View::States {
        (feed, name) = (feed.states(), format!("states:{kind}"));
    }
    if upcast {
        feed = feed.upcast();
    }
    if !prefix.is_empty() {
        (name, feed) = (format!("{name}/{prefix}"), feed.prefix(prefix));
    }
    match from.as_deref() {
        None | Some("start") => {}
        // A preview that began now would show nothing.
        Some("now") if context.is_preview => {}
        Some("now") => feed = feed.from_now(),
        Some(time) if time.parse().is_ok_and(|time: jiff::Timestamp| time <= jiff::Timestamp::now()) => {
            feed = feed.from_time(time);
        }
        Some(_) => {
            let allowed = "must be \"start\", \"now\" or a past time such as \"2026-01-31T12:00:00Z\"";
            return Err(Invalid::new("from", allowed));
        }
    }
    Ok(Box::new(FeedSource { name, feed }))
}

/// Classifies Berth's answer to a check of the setting `key`.
pub(crate) fn unfit(key: &str, error: &berth_client::Error) -> Unfit {
    match error.code() {
        _ if error.is_retryable() => Unfit::Outage(format!("Berth: {error}")),
        Some(Code::Unauthenticated) => Invalid::new(key, format!("Berth needs a valid `token`: {error}")).into(),
        _ => Invalid::new(key, format!("Berth refuses it: {error}")).into(),
    }
}

impl Source for FeedSource {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        let mut probe = self.feed.clone().from_now().limit(1).deadline(CHECK_DEADLINE);
        Box::pin(async move { probe.next_raw().await.map(drop).map_err(|error| unfit("feed", &error)) })
    }

    fn partitions(&self) -> Reply<'_, Vec<String>> {
        Box::pin(async { Ok(vec!["0/1".to_owned()]) })
    }

    fn open<'a>(&'a self, partition: &'a str, position: Option<&'a str>) -> Reply<'a, Box<dyn Reader>> {
        Box::pin(async move {
            let (index, count) = parse_partition(partition)
                .ok_or_else(|| Error::Fatal(format!("the feed has no partition {partition}")))?;
            let feed = self.feed.clone().partition(index, count).deadline(READ_DEADLINE);
            let feed = match position.map(|position| position.strip_prefix('@').ok_or(position)) {
                Some(Ok(time)) => feed.from_time(time),
                Some(Err(cursor)) => feed.cursor(cursor),
                None => feed,
            };
            Ok(Box::new(FeedReader(feed)) as Box<dyn Reader>)
        })
    }

    fn feed(&self) -> Option<Feed> {
        Some(self.feed.clone())
    }
}

pub(crate) fn parse_partition(name: &str) -> Option<(u16, u16)> {
    let (index, count) = name.split_once('/')?;
    Some((index.parse().ok()?, count.parse().ok()?))
}

impl Reader for FeedReader {
    fn pull(&mut self, limit: usize) -> Reply<'_, Page> {
        Box::pin(async move {
            self.0 = self.0.clone().limit(limit.clamp(1, LIMIT_MAX) as u32);
            let page = self.0.next_raw().await.map_err(|error| classify(&error))?;
            let records = page.events.into_iter().map(record).collect::<Result<_, _>>()?;
            Ok(Page { records, position: Some(page.cursor), caught_up: page.caught_up, ..Page::default() })
        })
    }
}

fn record(event: Json) -> Result<Record, Error> {
    let Head { kind, id, version, time, traceparent } = serde_json::from_str(event.get())
        .map_err(|error| Error::Fatal(format!("the feed has returned something that is not an event: {error}")))?;
    let key = format!("{kind}/{id}");
    // The time is needed because versions repeat after a recovery.
    let position = format!("{key} version {version} at {time}");
    Ok(Record { traceparent, ..Record::new(event, key, position) })
}

fn classify(error: &berth_client::Error) -> Error {
    if let Some(changed) = error.history_changed() {
        let cause = match &changed.time {
            Some(time) => format!("history-changed: Berth has lost events after {time}, which the sink may have"),
            None => "history-changed: the position belongs to another cluster, or to a discarded history".to_owned(),
        };
        return Error::Gap { cause, resume: changed.resume.clone() };
    }
    let cause = format!("the feed cannot be read: {error}");
    // Roles, kinds and feed settings can be repaired while we wait, but a damaged cursor cannot.
    if error.code() == Some(&Code::InvalidRequest) { Error::Fatal(cause) } else { Error::Outage(cause) }
}
