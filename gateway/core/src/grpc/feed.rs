//! The service `Feed`: streams the pages that REST returns one by one (`operations::feed`).

use std::time::Duration;

use berth_shared::problem::Code;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tonic::{Request, Response, Status};

use super::call::Call;
use super::histories::timestamp;
use super::protobuf::feed::feed_request::End;
use super::protobuf::feed::feed_server::Feed;
use super::protobuf::feed::{FeedEvent, FeedPage, FeedRequest, FeedView, HistoryChange};
use super::service::{self, Service};
use super::status::Refusal;
use super::stream::Source;
use crate::nodes::Nodes;
use crate::operations::DEADLINE_SECONDS_MAX;
use crate::operations::credential::unless_lapsed;
use crate::operations::feed::{self, Follower, Page, Parameters};
use crate::operations::problem::{Problem, ProblemCode};

type Pages = BoxStream<'static, Result<FeedPage, Status>>;

/// How long a call reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// One page, after waiting at most this long for an event.
    Page(Duration),
    UntilCaughtUp,
    Endless,
}

#[tonic::async_trait]
impl<N: Nodes> Feed for Service<N> {
    type ReadStream = Pages;

    async fn read(&self, request: Request<FeedRequest>) -> Result<Response<Pages>, Status> {
        let call = Call::of(&request)?;
        let begun = self.begin_feed(request.into_inner(), &call).await;
        self.finish(begun.map(Response::new), &call).await
    }
}

impl<N: Nodes> Service<N> {
    /// Responds once the first page is read, so that the request can still be refused.
    async fn begin_feed(&self, asked: FeedRequest, call: &Call) -> Result<Pages, Refusal> {
        let (parameters, extent) = parse(asked)?;
        let cursor = parameters.cursor.clone();
        let pages = self.pages(Parameters { upcasts: call.upcasts, ..parameters }, extent, call).await;
        pages.or_else(|problem| match last_page(problem, cursor) {
            (None, problem) => Err(problem.into()),
            (Some(page), problem) => {
                Ok(stream::iter([Ok(page), Err(Refusal::from(problem).into_status(call.traceparent))]).boxed())
            }
        })
    }

    async fn pages(&self, parameters: Parameters, extent: Extent, call: &Call) -> Result<Pages, Problem> {
        let (principal, about, traceparent) = (&call.principal, &call.details(), &call.passed_on);
        if let Extent::Page(wait) = extent {
            let (wait, time) = call.with_wait(wait, self.operations.seams.clock.now());
            let page = Box::pin(self.operations.feed.page(parameters, principal, about, wait, time, traceparent));
            let page = unless_lapsed(call.lapse(self.operations.seams.spawner), page).await?;
            return Ok(stream::iter([Ok(message(page))]).boxed());
        }
        let (first, follower, permit) =
            self.operations.feed.follow(parameters, principal, about, self.left(call), traceparent).await?;
        let rest = following(follower, &first, extent);
        let source = Source { first: vec![message(first)], rest, remedy: "continue with the last cursor received" };
        Ok(self.stream(source, permit, call).boxed())
    }
}

/// The pages after `first`.
fn following<N: Nodes>(
    follower: Follower<N>,
    first: &Page,
    extent: Extent,
) -> BoxStream<'static, Result<Vec<FeedPage>, Problem>> {
    let onwards = move |follower, page: &Page| {
        let is_last = extent == Extent::UntilCaughtUp && page.is_caught_up;
        (!is_last).then(|| (follower, page.cursor.clone()))
    };
    let steps = stream::unfold(onwards(follower, first), move |state| async move {
        let (mut follower, cursor): (Follower<N>, String) = state?;
        Some(match follower.next().await {
            Ok(page) => {
                let state = onwards(follower, &page);
                (vec![Ok(vec![message(page)])], state)
            }
            Err(problem) => {
                let (page, problem) = last_page(problem, cursor);
                (vec![Ok(Vec::from_iter(page)), Err(problem)], None)
            }
        })
    });
    steps.flat_map(stream::iter).boxed()
}

/// Moves the `resume` of `history-changed` into a page, because a long cursor does not fit into a status. The page repeats the
/// reader's `cursor`, so a reader that stores the cursor of every page neither rewinds nor skips the error.
fn last_page(problem: Problem, cursor: String) -> (Option<FeedPage>, Problem) {
    if problem.code() != ProblemCode::Shared(Code::HistoryChanged) {
        return (None, problem);
    }
    let content = problem.into_content();
    let page = content.survived_micros.zip(content.resume).map(|(micros, resume)| FeedPage {
        cursor,
        history_change: Some(HistoryChange { time: Some(timestamp(micros)), resume }),
        ..FeedPage::default()
    });
    (page, Problem::new(Code::HistoryChanged, content.detail).with_forgotten(content.forgotten))
}

/// Checks the fields that REST writes differently. The operation checks the others.
pub(super) fn parse(asked: FeedRequest) -> Result<(Parameters, Extent), Refusal> {
    let view = match FeedView::try_from(asked.view) {
        Ok(FeedView::Unspecified | FeedView::Events) => "events",
        Ok(FeedView::States) => "states",
        Err(_) => return Err(Refusal::at("view")(Problem::invalid("view must be EVENTS or STATES"))),
    };
    let extent = match asked.end {
        None | Some(End::UntilCaughtUp(false)) => Extent::Endless,
        Some(End::UntilCaughtUp(true)) => Extent::UntilCaughtUp,
        Some(End::WaitSeconds(seconds)) if u64::from(seconds) <= DEADLINE_SECONDS_MAX => {
            Extent::Page(Duration::from_secs(seconds.into()))
        }
        Some(End::WaitSeconds(_)) => {
            return Err(Refusal::at("wait_seconds")(Problem::invalid("wait_seconds must be 0 to 30")));
        }
    };
    let parameters = Parameters {
        kinds: asked.kinds,
        prefix: asked.prefix,
        view: view.to_owned(),
        from: asked.from,
        cursor: asked.cursor,
        limit: (asked.limit != 0).then_some(asked.limit.into()),
        partition: asked.partition.map(|partition| (partition.index.into(), partition.count.into())),
        upcasts: None,
    };
    Ok((parameters, extent))
}

fn message(page: Page) -> FeedPage {
    let event = |event: feed::FeedEvent| FeedEvent {
        kind: event.key.kind().to_owned(),
        id: event.key.id().to_owned(),
        version: event.version,
        r#type: event.event_type,
        time: Some(timestamp(event.time_micros)),
        data: service::json(&event.data),
        principal: event.principal,
        causation: event.causation,
        traceparent: event.traceparent,
        history: event.history.map_or_default(|history| history.to_string()),
    };
    let events = page.events.into_iter().map(event).collect();
    FeedPage {
        events,
        cursor: page.cursor,
        caught_up: page.is_caught_up,
        history_change: None,
        restored_to: page.restored_micros.map(timestamp),
    }
}
