//! Admin calls for messages between entities: pending, parked and postponed ones.

use std::sync::Arc;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use berth_shared::key::EntityKey;
use berth_shared::net::admin_port::{self, json};
use berth_shared::problem::Code;
use berth_shared::views::agenda_view::{Answer, Ask, EntityAgenda, NOT_HANDLED, PARKED_SENT_MAX, Settled};
use berth_shared::views::calls_view::{self, CallsReport, CallsView, EndpointView};
use futures_util::future::BoxFuture;

use super::{Admin, Problem};
use crate::store;

pub use berth_shared::views::agenda_view::{AgendaView, CauseView, ParkedView, WaitingView};

/// Why a shard holds a message that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Held {
    Parked,
    Postponed,
}

/// The result of dropping the messages of one cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DroppedCause {
    pub dropped: usize,
    pub is_any_left: bool,
}

/// Operations behind the admin calls.
pub trait Agendas: Send + Sync {
    fn survey(&self) -> BoxFuture<'static, AgendaView>;

    fn of_entity(&self, entity: EntityKey) -> BoxFuture<'static, EntityAgenda>;

    /// Runs the message again, or drops it, which its sender learns as the rejection `failed`. `None` if this node has no such
    /// message, else whether it is done with.
    fn settle(&self, id: String, is_dropped: bool) -> BoxFuture<'static, Result<Option<bool>, store::Error>>;

    /// Drops all messages of a cause; `None` if this node has none.
    fn drop_cause(&self, held: Held, cause: String) -> BoxFuture<'static, Option<DroppedCause>>;

    /// Carries out a request about the calls of the shards that this node owns.
    fn calls(&self, ask: calls_view::Ask) -> BoxFuture<'static, CallsReport>;

    /// The same on all nodes.
    fn calls_in_cluster(&self, ask: calls_view::Ask) -> BoxFuture<'static, CallsView>;
}

/// The body of `GET /v1/agenda`.
#[derive(serde::Serialize)]
struct Survey {
    #[serde(flatten)]
    messages: AgendaView,
    endpoints: Vec<EndpointView>,
}

/// Answers a gateway, which shows the messages of all nodes in its console.
pub(crate) async fn answer(agendas: impl Agendas, ask: Ask) -> Answer {
    match ask {
        Ask::Survey => {
            let mut view = agendas.survey().await;
            view.parked.truncate(PARKED_SENT_MAX);
            Answer::Survey(view)
        }
        Ask::Calls(ask) => Answer::Calls(agendas.calls(ask).await),
        Ask::Entity { kind, id } => Answer::Entity(match EntityKey::new(&kind, &id) {
            Ok(entity) => agendas.of_entity(entity).await,
            Err(_) => EntityAgenda::default(),
        }),
        Ask::Settle { id, is_dropped } => Answer::Settled(match agendas.settle(id, is_dropped).await {
            Ok(Some(true)) => Settled::Done,
            Ok(Some(false)) => Settled::NotHandled,
            Ok(None) => Settled::NotFound,
            Err(error) => {
                tracing::error!(%error, "cannot read a parked message");
                Settled::Unreadable
            }
        }),
    }
}

/// Only administrators see parked messages, and texts that may quote data.
pub(super) async fn survey(State(admin): State<Arc<Admin>>, parts: Parts) -> Response {
    let mut endpoints = admin.agendas.calls(calls_view::Ask::Survey).await.endpoints;
    let mut messages = admin.agendas.survey().await;
    if !admin_port::is_admin(&parts) {
        endpoints.iter_mut().for_each(EndpointView::hide_quote);
        messages.parked.clear();
    }
    json(&Survey { messages, endpoints })
}

/// A `POST` runs the message again, and a `DELETE` drops it.
pub(super) async fn settle(
    State(admin): State<Arc<Admin>>,
    Path(id): Path<String>,
    method: Method,
) -> admin_port::Answer<Admin> {
    let unknown = "the shards that this node owns have no parked message with this id; GET /v1/agenda lists the ids, and \
                   DELETE /v1/agenda/parked/{cause} drops all messages of a cause";
    let problem = match admin.agendas.settle(id, method == Method::DELETE).await {
        Ok(Some(true)) => return Ok(StatusCode::NO_CONTENT.into_response()),
        Ok(Some(false)) => Problem::conflict("not-handled", NOT_HANDLED),
        Ok(None) => Problem::new(Code::NotFound, unknown),
        Err(error) => Problem::service_unavailable(format!("the node cannot read its store: {error}")),
    };
    Err(problem.into())
}

/// The cause in a path, or why it cannot be decoded.
type Cause = Result<Path<String>, PathRejection>;

pub(super) async fn drop_parked(State(admin): State<Arc<Admin>>, cause: Cause) -> admin_port::Answer<Admin> {
    drop_cause(&admin, Held::Parked, cause).await
}

pub(super) async fn drop_postponed(State(admin): State<Arc<Admin>>, cause: Cause) -> admin_port::Answer<Admin> {
    drop_cause(&admin, Held::Postponed, cause).await
}

async fn drop_cause(admin: &Admin, held: Held, cause: Cause) -> admin_port::Answer<Admin> {
    let invalid = "the cause is not valid UTF-8; copy it from GET /v1/agenda";
    let Path(cause) = cause.map_err(|_| Problem::new(Code::InvalidRequest, invalid))?;
    let word = match held {
        Held::Parked => "parked",
        Held::Postponed => "postponed",
    };

    match admin.agendas.drop_cause(held, cause.clone()).await {
        Some(DroppedCause { dropped, is_any_left: false }) => {
            Ok(json(&serde_json::json!({ "cause": cause, "dropped": dropped })))
        }
        Some(DroppedCause { dropped, is_any_left: true }) => {
            let detail = format!(
                "{dropped} messages were dropped, but some may remain, because more have arrived or a shard was unavailable; \
                 repeat the call on each node that lists the cause"
            );
            Err(Problem::conflict("not-handled", detail).into())
        }
        None => {
            let detail = format!(
                "the shards that this node owns have no {word} message with the cause {cause:?}; GET /v1/agenda lists their \
                 causes under {word}Causes"
            );
            Err(Problem::new(Code::NotFound, detail).into())
        }
    }
}
