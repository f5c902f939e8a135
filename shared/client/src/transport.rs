//! Sends single HTTP requests through hyper's connection pool. Tests replace it with a script.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::error::UNTRUSTED;
use crate::network::KeyTurn;
use crate::resolver::Resolver;
use crate::retry::Failure;
use crate::time;

/// How long it may take to connect to an address.
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Gateways keep idle connections for longer, so that a connection is rarely lost just when it is used again.
const IDLE_MAX: Duration = Duration::from_secs(20);
/// Idle connections kept for each address.
const IDLE_CONNECTIONS_MAX: usize = 256;

pub(crate) type Body = BoxBody<Bytes, Broken>;
pub(crate) type Sent = Pin<Box<dyn Future<Output = Result<Response<Body>, Failure>> + Send>>;

/// Why the rest of a body did not come.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Broken(pub(crate) String);

pub(crate) trait Transport: Send + Sync + fmt::Debug {
    fn send(&self, request: Request<Bytes>) -> Sent;

    /// Makes later requests use new connections, after a request that `began` then has had no answer. A NAT or load balancer that has
    /// forgotten one connection has usually forgotten the idle ones too.
    fn renew_connections(&self, _began: Instant) {}

    /// The idempotency key for a command that has none, if it is not to be a random one.
    fn key_for(&self, _target: &str, _path: &str, _body: &[u8]) -> Option<KeyTurn> {
        None
    }

    /// Determines the pause before the next attempt.
    fn random(&self) -> u64 {
        crate::time::random()
    }
}

#[derive(Debug)]
struct Pool<C> {
    builder: legacy::Builder,
    connector: C,
    /// The one that `connector` uses.
    resolver: Resolver,
    client: RwLock<legacy::Client<C, Full<Bytes>>>,
    renewed_at: Mutex<Option<Instant>>,
}

impl<C> Transport for Pool<C>
where
    C: Connect + Clone + Send + Sync + fmt::Debug + 'static,
{
    fn send(&self, request: Request<Bytes>) -> Sent {
        let sent = self.client.read().request(request.map(Full::new));
        Box::pin(async move {
            match sent.await {
                Ok(response) => Ok(response.map(|body| body.map_err(|error| Broken(causes(&error))).boxed())),
                Err(error) if error.is_connect() && is_untrusted(&error) => {
                    Err(Failure::Untrusted(format!("{UNTRUSTED}: {}", causes(&error))))
                }
                Err(error) if error.is_connect() => Err(Failure::Unreached(causes(&error))),
                Err(error) => Err(Failure::Lost(causes(&error))),
            }
        })
    }

    fn renew_connections(&self, began: Instant) {
        let mut renewed_at = self.renewed_at.lock();
        // Requests that have waited together count once. Otherwise they could rotate back to the silent address.
        if renewed_at.is_none_or(|at| at <= began) {
            self.resolver.rotate();
            *self.client.write() = self.builder.build(self.connector.clone());
            *renewed_at = Some(time::now());
        }
    }
}

/// For `http://` addresses alone.
pub(crate) fn plain() -> Box<dyn Transport> {
    let resolver = Resolver::default();
    pool(connector(&resolver), resolver)
}

/// The same with each mark that begins or ends a certificate on a line of its own, as where files were joined without a line end
/// between them or begin with a byte-order mark: the library does not see others, and would leave certificates out.
#[cfg(feature = "tls")]
fn own_lines(pem: &[u8]) -> Vec<u8> {
    let mut lines = Vec::with_capacity(pem.len() + 64);
    for (at, byte) in pem.iter().enumerate() {
        if pem[at..].starts_with(b"-----BEGIN ") || pem[at..].starts_with(b"-----END ") {
            lines.push(b'\n');
        }
        lines.push(*byte);
    }
    lines
}

/// For `https://` addresses too. Servers must have a certificate from one of the authorities in `roots` (PEM), or where there
/// is nothing in it, from one that the system trusts, or else from one of Mozilla's list.
#[cfg(feature = "tls")]
pub(crate) fn with_tls(roots: &[u8]) -> Result<Box<dyn Transport>, String> {
    use hyper_rustls::ConfigBuilderExt;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    #[expect(deprecated, reason = "ring is the only provider; see deny.toml")]
    let provider = std::sync::Arc::new(rustls::crypto::ring::default_provider());
    let tls = rustls::ClientConfig::builder_with_provider(provider);
    let tls = tls.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let tls = if roots.is_empty() {
        // Whoever names the authorities in a variable must not get others because of a mistake in it.
        let are_named = ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().any(|name| std::env::var_os(name).is_some());
        match tls.clone().with_native_roots() {
            Ok(tls) => tls,
            Err(error) if are_named => return Err(format!("the system's certificates cannot be read: {error}")),
            Err(_) => {
                tls.with_root_certificates(rustls::RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() })
            }
        }
    } else {
        let malformed = |error: &dyn fmt::Display| format!("the root certificates are not PEM: {error}");
        let mut store = rustls::RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(&own_lines(roots)) {
            let certificate = certificate.map_err(|error| malformed(&error))?;
            store.add(certificate).map_err(|error| malformed(&error))?;
        }
        if store.is_empty() {
            return Err("there is no certificate among the root certificates".to_owned());
        }
        tls.with_root_certificates(store)
    };
    let resolver = Resolver::default();
    let mut connector = connector(&resolver);
    connector.enforce_http(false);
    let builder = hyper_rustls::HttpsConnectorBuilder::new().with_tls_config(tls.with_no_client_auth());
    Ok(pool(builder.https_or_http().enable_http1().wrap_connector(connector), resolver))
}

/// It divides [`CONNECT_MAX`] among the addresses of a name, so a dead one cannot use it up.
fn connector(resolver: &Resolver) -> HttpConnector<Resolver> {
    let mut connector = HttpConnector::new_with_resolver(resolver.clone());
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(CONNECT_MAX));
    connector
}

fn pool<C>(connector: C, resolver: Resolver) -> Box<dyn Transport>
where
    C: Connect + Clone + Send + Sync + fmt::Debug + 'static,
{
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_MAX).pool_max_idle_per_host(IDLE_CONNECTIONS_MAX);
    let client = RwLock::new(builder.build(connector.clone()));
    Box::new(Pool { builder, connector, resolver, client, renewed_at: Mutex::default() })
}

fn is_untrusted(error: &(dyn std::error::Error + 'static)) -> bool {
    #[cfg(feature = "tls")]
    if let Some(rustls::Error::InvalidCertificate(_)) = error.downcast_ref() {
        return true;
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        Some(inner) => is_untrusted(inner),
        None => error.source().is_some_and(is_untrusted),
    }
}

/// An error and what it came from, in one line.
fn causes(error: &dyn std::error::Error) -> String {
    let mut line = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        line = format!("{line}: {error}");
        cause = error.source();
    }
    line
}
