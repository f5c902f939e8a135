//! `POST /v1/clock`, which moves the wall clock of a cluster for tests. The route exists only if the program that embeds the gateway
//! provides such a clock.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::Method;
use berth_shared::net::admin_port::{Answer, json, unknown_path};
use berth_shared::problem::Code;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::json;

use super::Admin;
use crate::operations::problem::Problem;

pub(super) const PATH: &str = "/v1/clock";

/// The wall clock of a whole cluster.
pub trait MovableClock: Send + Sync + fmt::Debug {
    /// Moves the clock forward. Resolves to its time, in microseconds since 1970, once the shards have followed.
    fn advance(&self, by: Duration) -> BoxFuture<'_, Result<u64, ClockRefusal>>;
}

/// The failure of a step, with a text for the caller.
#[derive(Debug)]
pub enum ClockRefusal {
    /// The clock has not moved.
    TooFar(String),
    /// The clock has moved, but the shards have not followed in time, or a timer has failed.
    NotFollowed(String),
}

/// Empty unless the cluster is for tests.
pub(crate) type Movable = Arc<OnceLock<Arc<dyn MovableClock>>>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Step {
    advance_millis: u64,
}

pub(super) async fn advance(
    State(admin): State<Arc<Admin>>,
    method: Method,
    body: Result<Bytes, BytesRejection>,
) -> Answer<Admin> {
    let clock = admin.clock.get().ok_or_else(unknown_path::<Admin>)?;
    if method != Method::POST {
        return Err(Problem::method_not_allowed("POST", "the clock is moved with POST").into());
    }

    match clock.advance(parse(body)?).await {
        Ok(now_micros) => Ok(json(&json!({ "nowMillis": now_micros / 1000 }))),
        Err(ClockRefusal::TooFar(why)) => Err(Problem::invalid(why).into()),
        // Not `unavailable`, which invites a retry that would move the clock again.
        Err(ClockRefusal::NotFollowed(why)) => Err(Problem::new(Code::Internal, why).into()),
    }
}

fn parse(body: Result<Bytes, BytesRejection>) -> Result<Duration, Problem> {
    let body = body.map_err(|rejection| Problem::invalid(rejection.body_text()))?;
    let step: Step = serde_json::from_slice(&body).map_err(|error| {
        Problem::invalid(format!(
            r#"the body must be like {{"advanceMillis": 1000}}, with a whole number from 0 on: {error}"#
        ))
    })?;
    Ok(Duration::from_millis(step.advance_millis))
}
