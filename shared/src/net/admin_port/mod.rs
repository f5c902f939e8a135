//! The part of the admin port that gateways and nodes have in common: the guard in front of all routes, and the routes
//! that both serve. It knows neither program. Each implements [`AdminPort`], and formats its own problem documents.

mod guard;
mod routes;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use axum::{Extension, Router, middleware};
use http::request::Parts;
use http::{StatusCode, header};
use serde::Serialize;

use crate::auth::{Forbidden, Guard};
use crate::problem::Code;
use crate::views::calls_view::{self, CallsView};
use crate::views::cluster_view::{ClusterView, Gathered};
use crate::views::penalty_view;
use crate::views::split_view::{SplitRequest, SplitView};

pub use guard::{NO_PAGES, about, audit, is_admin};
pub use routes::{allowed_methods, refuse_split};

/// A program behind an admin port. The guard has already let in every request that these methods get.
pub trait AdminPort: Send + Sync + Sized + 'static {
    type Problem: Clone + Send + Sync + From<Forbidden> + 'static;

    /// The body of `/livez`.
    const ALIVE: &str;
    /// The detail for a path without a route.
    const UNKNOWN_PATH: &str;
    /// Limit on request bodies, unless a route has its own.
    const BODY_BYTES_MAX: usize;

    /// The routes that only this program has.
    fn own_routes() -> Vec<Route<Self>>;
    fn problem(code: Code, detail: String) -> Self::Problem;
    /// Builds the problem document for a request to `path`.
    fn respond(&self, problem: Self::Problem, path: &str) -> Response;
    fn wrong_method(&self, parts: &Parts) -> Response;

    fn guard(&self) -> &Guard;
    /// True if `/metrics` needs no credential.
    fn is_metrics_open(&self) -> bool;
    /// The refusal of a web page that has pointed its own name at this port (DNS rebinding).
    fn refuse_host(&self, parts: &Parts) -> Option<Self::Problem>;

    /// True while a command does not return.
    fn has_hang(&self) -> bool;
    fn check_ready(&self, query: Option<&str>) -> Result<(), Self::Problem>;
    /// The cluster's founding number of shards.
    fn shards(&self) -> Result<u16, Self::Problem>;
    /// Likewise for the views that list shards. A program may show an empty list instead of a problem.
    fn shards_to_list(&self) -> Result<u16, Self::Problem> {
        self.shards()
    }

    fn metrics(&self) -> impl Future<Output = Result<String, Self::Problem>> + Send;
    /// Collects the reports of all nodes.
    fn gather(&self) -> impl Future<Output = Gathered> + Send;
    fn diagnose(&self, gathered: Gathered) -> ClusterView;
    fn split(&self, ask: SplitRequest, parts: &Parts) -> impl Future<Output = Result<SplitView, Self::Problem>> + Send;
    /// Fails if a change is incomplete. A survey hides what the caller may not see.
    fn calls(
        &self,
        ask: calls_view::Ask,
        parts: &Parts,
    ) -> impl Future<Output = Result<CallsView, Self::Problem>> + Send;
    fn penalties(
        &self,
        ask: penalty_view::Ask,
        parts: &Parts,
    ) -> impl Future<Output = Result<penalty_view::Report, Self::Problem>> + Send;
}

/// A path in axum's syntax, and its handlers.
pub type Route<P> = (&'static str, MethodRouter<Arc<P>>);

/// The result of a handler.
pub type Answer<P> = Result<Response, Refused<<P as AdminPort>::Problem>>;

/// A handler's problem on its way to the guard, which knows the request, and makes the document.
#[derive(Clone, Debug)]
pub struct Refused<T>(T);

impl<T> From<T> for Refused<T> {
    fn from(problem: T) -> Self {
        Self(problem)
    }
}

impl<T: Clone + Send + Sync + 'static> IntoResponse for Refused<T> {
    fn into_response(self) -> Response {
        // The guard replaces this response, so no client sees its status.
        (StatusCode::INTERNAL_SERVER_ERROR, Extension(self)).into_response()
    }
}

/// Puts all routes of a port behind the guard.
pub fn router<P: AdminPort>(port: P) -> Router {
    let port = Arc::new(port);
    let wrong_method = |State(port): State<Arc<P>>, parts: Parts| async move { port.wrong_method(&parts) };

    routes::all::<P>()
        .fold(Router::new(), |router, (path, handlers)| router.route(path, handlers))
        .fallback(|| async { Refused(unknown_path::<P>()) })
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn_with_state(port.clone(), guard::guard::<P>))
        .layer(DefaultBodyLimit::max(P::BODY_BYTES_MAX))
        .with_state(port)
}

/// The paths of all routes that [`router`] serves, so that a test can try each.
pub fn paths<P: AdminPort>() -> Vec<&'static str> {
    routes::all::<P>().map(|(path, _)| path).collect()
}

pub fn unknown_path<P: AdminPort>() -> P::Problem {
    P::problem(Code::NotFound, P::UNKNOWN_PATH.to_owned())
}

pub fn json(view: &impl Serialize) -> Response {
    // Text, numbers and lists always serialize.
    let body = serde_json::to_vec(view).unwrap_or_default();
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}
