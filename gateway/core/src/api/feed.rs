//! The change feed over REST: `GET` and `POST /v1/feed`, as one page or as an event stream of pages.

use std::time::Duration;

use berth_shared::auth::Principal;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::header::HeaderMap;
use http::request::Parts;
use http::{Method, Response};
use schemars::JsonSchema;
use serde::Deserialize;

use super::answer::{json_response, put_causes, put_json, put_number, put_text, put_time};
use super::prefer::Preferences;
use super::query_string::{self, WAIT_SECONDS_MAX};
use super::{Api, Body, accept, header, live, uncached};
use crate::nodes::Nodes;
use crate::operations::body::{BODY_BYTES_MAX, RequestBody};
use crate::operations::feed::parameters::invalid_partition;
use crate::operations::feed::{FeedEvent, Page, Parameters};
use crate::operations::guard::about;
use crate::operations::header::LAST_EVENT_ID;
use crate::operations::parse::parse_upcast;
use crate::operations::problem::Problem;

/// Buffer capacity for a page, besides its events and cursor.
const PAGE_OVERHEAD_BYTES: usize = 64;

/// The parameters of `GET /v1/feed`.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "FeedRequest")]
pub(super) struct Request {
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    view: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    wait: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    upcast: Option<bool>,
}

impl<N: Nodes> Api<N> {
    pub(super) async fn feed(
        &self,
        parts: &Parts,
        body: &mut impl RequestBody,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let request = if parts.method == Method::POST {
            if parts.uri.query().is_some_and(|query| !query.is_empty()) {
                return Err(Problem::invalid("POST /v1/feed takes its parameters in the body, and none in the URL"));
            }
            header::check_content(&parts.headers)?;
            // Before the body is read, so that bodies in memory are bounded too.
            let _permit = self.operations.entrance.admit()?;
            Request::of_body(&self.operations.receive(body, BODY_BYTES_MAX, Duration::MAX).await?)?
        } else {
            Request::of_query(parts.uri.query())?
        };
        self.read_feed(request, parts, principal, traceparent).await
    }

    async fn read_feed(
        &self,
        request: Request,
        parts: &Parts,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let (mut parameters, wait) = request.into_parameters()?;
        if let Some(cursor) = last_event_id(&parts.headers)? {
            cursor.clone_into(&mut parameters.cursor);
        }
        let (preferences, about) = (Preferences::of(&parts.headers), about(parts));
        if !accept::prefers_stream(&parts.headers)? {
            accept::check_json(&parts.headers)?;
            let (wait, time) = preferences.with_wait(wait);
            let page = self.operations.feed.page(parameters, principal, &about, wait, time, traceparent).await?;
            return Ok(uncached(json_response(json(&page))));
        }
        let (first, follower, permit) =
            self.operations.feed.follow(parameters, principal, &about, preferences.deadline(), traceparent).await?;
        self.wait_for_proxy(parts).await;
        let following = (follower, parts.uri.path().to_owned(), traceparent.to_owned());
        let rest = stream::unfold(Some(following), |following| async move {
            let (mut follower, path, traceparent) = following?;
            Some(match follower.next().await {
                Ok(page) => (message(&page), Some((follower, path, traceparent))),
                Err(problem) => (live::problem_message(problem, &path, &traceparent), None),
            })
        });
        Ok(live::response(self.event_stream(parts, principal, permit, &message(&first), rest.boxed()), None, None))
    }
}

impl Request {
    pub(super) fn of_query(query: Option<&str>) -> Result<Self, Problem> {
        let names = ["prefix", "view", "from", "cursor", "limit", "wait", "partition", "upcast"];
        let ([prefix, view, from, cursor, limit, wait, partition, upcast], [kinds]) =
            query_string::with_lists(query, names, ["kind"])?;
        // A text that is no number gets the message for a number that is too large.
        let number = |text: Option<String>| text.map(|text| query_string::number(&text).unwrap_or(u64::MAX));
        let upcast = parse_upcast(upcast.as_deref())?;
        Ok(Self {
            kind: Some(kinds),
            prefix,
            view,
            from,
            cursor,
            limit: number(limit),
            wait: number(wait),
            partition,
            upcast,
        })
    }

    pub(super) fn of_body(body: &[u8]) -> Result<Self, Problem> {
        match body.trim_ascii_start().first() {
            None => Ok(Self::default()),
            // Serde would also take an array for the fields in their order.
            Some(b'{') => serde_json::from_slice(body).map_err(|error| {
                let cause: String = error.to_string().chars().take(200).collect();
                Problem::invalid(format!(
                    "the body is invalid: {cause}; kind is an array of texts, limit and wait are numbers, \
                     upcast is true or false, and the rest are texts"
                ))
            }),
            Some(_) => Err(Problem::invalid("the body must be a JSON object with the parameters of the feed")),
        }
    }

    /// The parameters, and the wait.
    pub(super) fn into_parameters(self) -> Result<(Parameters, Duration), Problem> {
        let wait = self.wait.unwrap_or(0);
        if wait > WAIT_SECONDS_MAX {
            return Err(Problem::invalid("wait must be 0 to 30 seconds"));
        }
        let partition = self.partition.map(|text| {
            let numbers = text
                .split_once('/')
                .and_then(|(index, count)| query_string::number(index).zip(query_string::number(count)));
            numbers.ok_or_else(invalid_partition)
        });
        let parameters = Parameters {
            kinds: self.kind.unwrap_or_default(),
            prefix: self.prefix.unwrap_or_default(),
            view: self.view.unwrap_or_default(),
            from: self.from.unwrap_or_default(),
            cursor: self.cursor.unwrap_or_default(),
            limit: self.limit,
            partition: partition.transpose()?,
            upcasts: self.upcast,
        };
        Ok((parameters, Duration::from_secs(wait)))
    }
}

/// The cursor that a client of an event stream had received before it reconnected.
fn last_event_id(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let mut values = headers.get_all(LAST_EVENT_ID).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let text = value.to_str().ok().filter(|_| values.next().is_none());
    let text = text.ok_or_else(|| Problem::invalid("Last-Event-ID must be one cursor"))?.trim();
    Ok(Some(text).filter(|text| !text.is_empty()))
}

fn message(page: &Page) -> Bytes {
    live::message(&page.cursor, &json(page))
}

/// `{"events":[{"kind","id","version","history"?,"type","time","principal"?,"causation"?,"traceparent"?,"data"}],"cursor",
/// "restoredTo"?,"outdated"?,"caughtUp"}`
fn json(page: &Page) -> Bytes {
    let bytes = page.events.iter().map(FeedEvent::bytes).sum::<usize>();
    let mut out = BytesMut::with_capacity(PAGE_OVERHEAD_BYTES + page.cursor.len() + bytes);
    out.put_slice(b"{\"events\":[");
    for (position, event) in page.events.iter().enumerate() {
        out.put_slice(if position == 0 { b"{\"kind\":\"" } else { b",{\"kind\":\"" });
        out.put_slice(event.key.kind().as_bytes());
        out.put_slice(b"\",\"id\":\"");
        put_text(&mut out, event.key.id());
        put_number(&mut out, "\",\"version\":", event.version);
        if let Some(history) = event.history {
            out.put_slice(format!(",\"history\":\"{history}\"").as_bytes());
        }
        out.put_slice(b",\"type\":\"");
        put_text(&mut out, &event.event_type);
        out.put_slice(b"\",\"time\":\"");
        put_time(&mut out, event.time_micros);
        put_causes(&mut out, &event.event());
        out.put_slice(b"\",\"data\":");
        put_json(&mut out, &event.data);
        out.put_u8(b'}');
    }
    out.put_slice(b"],\"cursor\":\"");
    out.put_slice(page.cursor.as_bytes());
    if let Some(time_micros) = page.restored_micros {
        out.put_slice(b"\",\"restoredTo\":\"");
        put_time(&mut out, time_micros);
    }
    out.put_slice(if page.is_outdated { b"\",\"outdated\":true" } else { b"\"" });
    out.put_slice(if page.is_caught_up { b",\"caughtUp\":true}" } else { b",\"caughtUp\":false}" });
    out.freeze()
}
