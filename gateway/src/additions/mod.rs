//! The routes and layers that a user's program adds to the public port. A gateway without them runs none of this code. It knows
//! Berth's protocols only as one service.
//!
//! A request passes the `front`, which refuses foreign hosts and pages, and then the program's layers, which may name a `user`. Then
//! `paths` decides between Berth's protocols and the program's routes. There, a `caller` sends REST requests to the core without a
//! socket, so each of them is authorized, charged and admitted exactly like one from outside. `writes` makes them safe to repeat,
//! and a `refusal` passes their errors on.

mod caller;
mod front;
mod invitation;
mod paths;
mod refusal;
mod user;
mod writes;

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use berth_gateway_core::extension::Extension;
use berth_gateway_core::{Config, Handle};
use berth_shared::auth::{self, ApiKey, Mode};
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Metrics, Tracing};
use futures_util::future::BoxFuture;
use tower::util::BoxCloneSyncService;
use tower::{Layer, Service, ServiceExt};

pub use self::caller::Caller;
use self::front::Front;
pub use self::refusal::Refusal;
pub use self::user::User;

/// The service that a layer of [`Additions`] wraps.
pub type Next = BoxCloneSyncService<Request, Response, Infallible>;

/// A program's own routes and layers, for a gateway or a local cluster. Clones share the state of the routes.
///
/// ```
/// use axum::Router;
/// use axum::routing::get;
/// use berth_gateway::{Additions, Caller, Refusal};
///
/// async fn visits(caller: Caller) -> Result<String, Refusal> {
///     Ok(caller.entity("counter", "visits").get().await?.state["value"].to_string())
/// }
///
/// let additions = Additions::new(Router::new().route("/visits", get(visits)));
/// ```
#[derive(Clone)]
#[must_use]
pub struct Additions {
    routes: Router,
    /// From the innermost to the outermost.
    layers: Vec<Arc<dyn Fn(Next) -> Next + Send + Sync>>,
}

impl Additions {
    /// Serves `routes`, including gRPC services, on all paths but Berth's: its resources in `/v1`, such as `/v1/entities`, and `/docs`,
    /// `/openapi.json`, `/mcp`, `/readyz` and `/.well-known/oauth-protected-resource`, each with all paths below it. A gateway refuses
    /// to start with a route that names one of those.
    ///
    /// The routes get Berth's checks of `Host` and `Origin`, and their own CORS layer may allow further origins. axum's
    /// `DefaultBodyLimit` is 1 MiB unless they set another. They need no credential unless their handler takes a [`Caller`].
    ///
    /// A gateway with additions is not open to everybody, even if its table `auth` is empty: a request without a [`User`] or a
    /// credential gets 401 from Berth's API and from a `Caller`. `auth.anonymous_roles` gives such requests some rights.
    pub fn new(routes: Router) -> Self {
        Self { routes, layers: Vec::new() }
    }

    /// Puts a layer around the routes, around Berth's own API except `/readyz`, and around the layers that were added before. It may
    /// insert a [`User`] into the request's extensions, or set the header `Authorization`.
    pub fn layer<L>(mut self, layer: L) -> Self
    where
        L: Layer<Next> + Send + Sync + 'static,
        L::Service: Service<Request, Error = Infallible> + Clone + Send + Sync + 'static,
        <L::Service as Service<Request>>::Response: IntoResponse + 'static,
        <L::Service as Service<Request>>::Future: Send + 'static,
    {
        self.layers.push(Arc::new(move |next| Next::new(layer.layer(next).map_response(IntoResponse::into_response))));
        self
    }

    /// Refuses several additions, because it would be unclear whose layers wrap whose routes.
    #[doc(hidden)]
    pub fn at_most_one(mut all: Vec<Self>) -> Result<Option<Self>, &'static str> {
        let last = all.pop();
        let remedy = "additions was called twice; merge the routers, and add all layers to one Additions";
        if all.is_empty() { Ok(last) } else { Err(remedy) }
    }

    /// True if these settings would let everybody do everything, although nobody has asked for that. Beside a program's own sign-in,
    /// a visitor would gain all rights by leaving out the cookie.
    #[doc(hidden)]
    pub fn must_close(auth: &auth::Config) -> bool {
        auth.is_open() && auth.mode == Mode::Auto
    }

    /// Closes such a port with an API key that nobody has.
    fn close(auth: &mut auth::Config, seams: &Seams) {
        if Self::must_close(auth) {
            let hash = format!("blake3:{:032x}{:032x}", seams.random.next_u128(), seams.random.next_u128());
            let (name, roles) = ("nobody".to_owned(), vec!["read".to_owned()]);
            auth.keys.push(ApiKey { name, hash, roles, claims: serde_json::Map::new() });
            auth.allow_anonymous = false;
        }
    }
}

impl fmt::Debug for Additions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Additions").field("layers", &self.layers.len()).finish_non_exhaustive()
    }
}

/// Like [`start`](crate::start), with a program's own routes and layers, if it has any.
pub fn start_with(
    mut config: Config,
    additions: Option<Additions>,
    seams: Seams,
    tracing: Tracing,
    metrics: Metrics,
) -> BoxFuture<'static, anyhow::Result<Handle>> {
    Box::pin(async move {
        if let Some(additions) = &additions {
            paths::check(&additions.routes, &config.path_prefix)?;
            Additions::close(&mut config.auth, &seams);
        }

        let extension = additions.map(|additions| -> Extension {
            Box::new(|own, core, config| Front::new(additions, own, core, config).into_service())
        });
        Ok(berth_gateway_core::start_with(config, extension, seams, tracing, metrics).await?)
    })
}
