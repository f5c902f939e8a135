//! The health service (`grpc.health.v1`), for the whole gateway and for each service by name. It says what `/readyz` says, and
//! needs no credential. Its streams therefore have their own limit, apart from those of authenticated callers, and end after a
//! while.

use std::pin::Pin;
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::seam::Spawner;
use berth_shared::telemetry::Traceparent;
use futures_util::future::BoxFuture;
use futures_util::stream;
use futures_util::{FutureExt, Stream};
use tonic::{Request, Response, Status};
use tonic_health::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server};

use super::call::Call;
use super::method::SERVICES;
use super::status::Refusal;
use crate::operations::live::LIFE_MAX;
use crate::operations::problem::Problem;
use crate::operations::streams::{StreamPermit, Streams};
use crate::readiness::Readiness;

/// Maximum number of concurrent watches.
const WATCHES_MAX: usize = 256;
/// Interval at which a watch checks whether clients can be authenticated. It hears of the other changes at once.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Health {
    readiness: Readiness,
    watches: Streams,
    spawner: Spawner,
}

/// State of one watch.
struct Watching {
    readiness: Readiness,
    spawner: Spawner,
    is_known: bool,
    told: Option<HealthCheckResponse>,
    /// Fires when the watch has reached its maximum duration.
    old: BoxFuture<'static, ()>,
    traceparent: Traceparent,
    _permit: StreamPermit,
}

impl Health {
    pub(super) fn new(readiness: Readiness, spawner: Spawner) -> Self {
        Self { readiness, watches: Streams::new(WATCHES_MAX), spawner }
    }
}

/// Returns whether `service` is served here. The empty name stands for the whole gateway.
fn is_known(service: &str) -> bool {
    service.is_empty() || SERVICES.contains(&service) || service == health_server::SERVICE_NAME
}

fn answer(readiness: &Readiness) -> HealthCheckResponse {
    let status = if readiness.obstacle().is_none() { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: tonic_health::pb::health_check_response::ServingStatus::from(status).into() }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !is_known(&request.get_ref().service) {
            return Err(Status::not_found("no such service"));
        }
        Ok(Response::new(answer(&self.readiness)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let call = Call::of(&request)?;
        let overloaded =
            || Problem::new(Code::Overloaded, "this gateway has reached its limit of health watchers; try again later");
        let permit = self.watches.enter().ok_or_else(overloaded);
        let permit = permit.map_err(|problem| Refusal::from(problem).into_status(call.traceparent))?;
        let is_known = is_known(&request.get_ref().service);
        let watching = Watching {
            readiness: self.readiness.clone(),
            spawner: self.spawner,
            is_known,
            told: None,
            old: self.spawner.sleep(LIFE_MAX).boxed(),
            traceparent: call.traceparent,
            _permit: permit,
        };
        Ok(Response::new(Box::pin(stream::unfold(Some(watching), next))))
    }
}

/// The next status, once it has changed. Ends when the gateway has ended, or after the error of a watch that is too old.
async fn next(watching: Option<Watching>) -> Option<(Result<HealthCheckResponse, Status>, Option<Watching>)> {
    let mut watching = watching?;
    loop {
        let now = if watching.is_known {
            answer(&watching.readiness)
        } else {
            let unknown = tonic_health::pb::health_check_response::ServingStatus::ServiceUnknown;
            HealthCheckResponse { status: unknown.into() }
        };
        if watching.told.as_ref() != Some(&now) {
            watching.told = Some(now);
            return Some((Ok(now), Some(watching)));
        }
        let changed = tokio::select! {
            biased;
            () = &mut watching.old => {
                let problem = Problem::new(Code::Unavailable, "this watch has reached its maximum duration; start a new one");
                return Some((Err(Refusal::from(problem).into_status(watching.traceparent)), None));
            }
            changed = watching.readiness.changed() => changed,
            () = watching.spawner.sleep(LOOK_INTERVAL) => true,
        };
        if !changed {
            return None;
        }
    }
}
