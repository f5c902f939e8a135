//! Admin calls for shards that have lost their quorum: listing them, and recovering one.

use std::fmt;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{Path, State};
use berth_shared::ids::ShardId;
use berth_shared::net::admin_port::{Answer, json};
use berth_shared::problem::Code;
use berth_shared::views::recovery_view::{Confirmation, RecoveredView, RecoveryView};
use futures_util::future::BoxFuture;

use super::{Admin, Problem};
use crate::recovery::request::SYSTEM;
pub use crate::recovery::request::{Refusal, path_name};
use crate::shard::SYSTEM_SHARD;

/// Recovery operations behind the admin calls.
pub trait Recovery: Send + Sync {
    /// `None` while the node has no cluster.
    fn survey(&self) -> BoxFuture<'static, Option<RecoveryView>>;

    fn recover(&self, shard: ShardId, confirm: String) -> BoxFuture<'static, Result<RecoveredView, Refusal>>;
}

fn named(text: &str) -> Option<ShardId> {
    if text == SYSTEM {
        return Some(SYSTEM_SHARD);
    }
    text.parse().ok().map(ShardId).filter(|shard| *shard != SYSTEM_SHARD)
}

pub(super) async fn survey(State(admin): State<Arc<Admin>>) -> Answer<Admin> {
    Ok(json(&admin.recovery.survey().await.ok_or_else(Problem::no_cluster)?))
}

pub(super) async fn recover(
    State(admin): State<Arc<Admin>>,
    Path(shard): Path<String>,
    body: Result<Bytes, BytesRejection>,
) -> Answer<Admin> {
    let shard = named(&shard).ok_or_else(|| refused(Refusal::NotHosted))?;
    let why = r#"the body must be {"confirm": "…"}, with the words that GET /v1/recovery gives for the shard"#;
    let confirmation = body.ok().and_then(|body| serde_json::from_slice::<Confirmation>(&body).ok());
    let Confirmation { confirm } = confirmation.ok_or_else(|| Problem::new(Code::InvalidRequest, why))?;

    // A task of its own, so that a recovery completes even if the client disconnects.
    let recovering = admin.seams.spawner.spawn(admin.recovery.recover(shard, confirm));
    let recovered = recovering.await.unwrap_or_else(|error| Err(Refusal::Failed(error.to_string())));
    Ok(json(&recovered.map_err(refused)?))
}

fn refused(refusal: Refusal) -> Problem {
    let detail = refusal.to_string();
    match refusal {
        Refusal::NotHosted => Problem::new(Code::NotFound, detail),
        Refusal::Obstacle(_) => Problem::conflict("not-recoverable", detail),
        Refusal::Confirm(words) => Problem::unconfirmed(detail, words),
        Refusal::Busy => Problem::conflict("in-progress", detail),
        Refusal::Failed(_) => Problem::new(Code::Internal, detail),
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotHosted => f.write_str("this node has no replica of this shard"),
            Self::Obstacle(why) => write!(f, "the shard is not recovered here: {why}"),
            Self::Confirm(words) => write!(f, "to recover the shard, confirm with the words: {words}"),
            Self::Busy => f.write_str("the replica is being opened, recovered or deleted; try again"),
            Self::Failed(why) => write!(f, "whether the shard was recovered is not known: {why}"),
        }
    }
}
