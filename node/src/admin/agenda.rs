//! Admin calls for messages between entities: those that wait, and those that their receiver cannot handle.

use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use berth_shared::problem::Code;
use futures_util::future::BoxFuture;
use serde::Serialize;

use super::{Admin, json};
use crate::store;

/// Messages and timers of the shards that this node owns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AgendaView {
    /// Pairs of shards whose deliveries have not caught up for 100 ms or more.
    pub waiting: Vec<WaitingView>,
    /// Messages that are set aside. Those behind them, between the same entities, wait.
    pub parked: Vec<ParkedView>,
    /// Number of parked messages; `parked` lists the first ones of each shard.
    pub parked_count: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct WaitingView {
    /// The shard that sends.
    pub shard: u16,
    /// The shard of the receivers.
    pub to: u16,
    /// Age of the oldest message.
    pub seconds: u64,
    pub messages: usize,
    pub bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ParkedView {
    /// For the calls that try it again or drop it.
    pub id: String,
    /// Such as `transfer/17@1.0`: the sender, its version, and the place among the messages of that version.
    pub message: String,
    /// The receiver.
    pub to: String,
    pub command: String,
}

/// Operations behind the admin calls.
pub trait Agendas: Send + Sync {
    fn survey(&self) -> BoxFuture<'static, AgendaView>;

    /// Runs the message again, or drops it, which its sender learns as the rejection `failed`. `None` if this node has no such
    /// message, else whether it is done with.
    fn settle(&self, id: String, is_dropped: bool) -> BoxFuture<'static, Result<Option<bool>, store::Error>>;
}

pub(super) async fn survey(State(admin): State<Admin>) -> Response {
    json(admin.agendas.survey().await)
}

pub(super) async fn retry(State(admin): State<Admin>, Path(id): Path<String>, uri: Uri) -> Response {
    settle(&admin, id, false, &uri).await
}

pub(super) async fn discard(State(admin): State<Admin>, Path(id): Path<String>, uri: Uri) -> Response {
    settle(&admin, id, true, &uri).await
}

async fn settle(admin: &Admin, id: String, is_dropped: bool, uri: &Uri) -> Response {
    match admin.agendas.settle(id, is_dropped).await {
        Ok(Some(true)) => StatusCode::NO_CONTENT.into_response(),
        Ok(Some(false)) => {
            let head = (StatusCode::CONFLICT, "not-handled", "Conflict");
            admin.problem(head, "an earlier message is parked, or the receiver still fails; see the node's log", uri)
        }
        Err(error) => {
            let head = (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable.as_str(), "Service unavailable");
            admin.problem(head, &format!("the node cannot read its store: {error}"), uri)
        }
        Ok(None) => {
            let head = (StatusCode::NOT_FOUND, Code::NotFound.as_str(), "Not found");
            admin.problem(head, "the shards that this node owns have no such message", uri)
        }
    }
}
