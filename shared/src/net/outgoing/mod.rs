//! HTTP requests to servers outside the cluster: identity providers, collectors, object storage and endpoints. The client is
//! hyper's, with a pool of connections that are made through our own network seam. The caller limits the time of a request.

mod connector;
mod proxy;
mod usable;

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::rt::TokioTimer;

use crate::net::tls::Trust;
use crate::process::cause::in_one_line;
use crate::seam::{Seams, Spawner};

pub(crate) use connector::Connector;
pub use proxy::{Error as ProxyError, Proxies, is_metadata_service};
pub(crate) use usable::usable;

/// Time that an unused connection is kept. It is short, because servers and firewalls drop idle connections.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// Limit on unused connections, per server.
const IDLE_CONNECTIONS_MAX: usize = 32;
const USER_AGENT: HeaderValue = HeaderValue::from_static(concat!("berth/", env!("CARGO_PKG_VERSION")));

/// An HTTP/1.1 client. Clones share one pool of connections.
#[derive(Clone, Debug)]
pub struct Client {
    pool: legacy::Client<Connector, Full<Bytes>>,
    proxies: Arc<Proxies>,
}

/// Address of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) encrypted: bool,
    /// Without the brackets of an IPv6 address.
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// A request without an answer. Each message includes its causes.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("the address must be http:// or https:// and a host, without a user")]
    Address,
    /// Nothing was sent.
    #[error("cannot connect to {server}: {cause}")]
    Connect { server: String, cause: String },
    /// Nothing was sent, and another attempt would fail in the same way.
    #[error("{server} {cause}")]
    Refused { server: String, cause: String },
    /// The server may have received the request.
    #[error("the connection has failed: {0}")]
    Interrupted(String),
    #[error("the answer is longer than {0} bytes")]
    Long(usize),
}

/// A request without a whole response.
#[derive(Debug)]
pub struct Unfinished {
    pub error: Error,
    /// The status and the headers, if only the body is incomplete.
    pub head: Option<Box<Response<()>>>,
}

impl Client {
    pub fn new(trust: Trust, proxies: Proxies, seams: &Seams) -> Self {
        let proxies = Arc::new(proxies);
        let pool = legacy::Client::builder(Tasks(seams.spawner))
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(Connector::http1(trust, proxies.clone(), seams));
        Self { pool, proxies }
    }

    /// Sends a request to the server that its address names. A response body of more than `bytes_max` is an error.
    ///
    /// The request must be safe to repeat. It is sent once more if the connection ends before an answer begins, because a server
    /// may close an idle connection at the moment when it is used again.
    pub async fn send(&self, request: Request<Bytes>, bytes_max: usize) -> Result<Response<Bytes>, Error> {
        let (head, body) = self.send_bounded(request, bytes_max).await?.into_parts();
        Ok(Response::from_parts(head, body.ok_or(Error::Long(bytes_max))?))
    }

    /// Like [`Self::send`], but returns the status and headers of a longer response, with `None` as its body.
    pub async fn send_bounded(
        &self,
        request: Request<Bytes>,
        bytes_max: usize,
    ) -> Result<Response<Option<Bytes>>, Error> {
        collect(self.begin_twice(request).await?, bytes_max).await
    }

    /// Like [`Self::send`], but a response may take any time while its body keeps arriving. `None` if its head or the next piece of
    /// its body takes longer than `silence_max`.
    pub async fn send_until_silent(
        &self,
        request: Request<Bytes>,
        bytes_max: usize,
        silence_max: Duration,
        spawner: Spawner,
    ) -> Option<Result<Response<Bytes>, Error>> {
        let (head, mut body) = match spawner.timeout(silence_max, self.begin_twice(request)).await? {
            Ok(response) => response.into_parts(),
            Err(error) => return Some(Err(error)),
        };

        let (mut pieces, mut bytes) = (Vec::new(), 0);
        while let Some(frame) = spawner.timeout(silence_max, body.frame()).await? {
            let piece = match frame {
                Ok(frame) => frame.into_data().unwrap_or_default(),
                Err(error) => return Some(Err(Error::Interrupted(in_one_line(&error)))),
            };
            bytes += piece.len();
            if bytes > bytes_max {
                return Some(Err(Error::Long(bytes_max)));
            }
            pieces.push(piece);
        }
        Some(Ok(Response::from_parts(head, pieces.concat().into())))
    }

    async fn begin_twice(&self, request: Request<Bytes>) -> Result<Response<Incoming>, Error> {
        match self.begin(request.clone()).await {
            // The first request may have arrived, so the second one's failure must not say that nothing was sent.
            Err(Error::Interrupted(first)) => self.begin(request).await.map_err(|second| match second {
                Error::Interrupted(_) => second,
                _ => Error::Interrupted(format!("{first}; then {second}")),
            }),
            response => response,
        }
    }

    /// Like [`Self::send_bounded`], but never repeats a request of which anything was sent.
    pub async fn send_once(&self, request: Request<Bytes>, bytes_max: usize) -> Result<Response<Option<Bytes>>, Error> {
        collect(self.begin(request).await?, bytes_max).await
    }

    /// Like [`Self::send_once`], with a time limit. If that passes before there is a connection, the error says that nothing was sent.
    pub async fn send_once_within(
        &self,
        mut request: Request<Bytes>,
        bytes_max: usize,
        time: Duration,
        spawner: Spawner,
    ) -> Result<Response<Option<Bytes>>, Unfinished> {
        let server = Server::of(request.uri()).ok_or(Unfinished { error: Error::Address, head: None })?.authority();
        // The pool sets it before it writes the request.
        let connection = capture_connection(&mut request);
        let mut head = None;
        let exchange = async {
            let (parts, body) = self.begin(request).await?.into_parts();
            head = Some(Box::new(Response::from_parts(parts.clone(), ())));
            collect(Response::from_parts(parts, body), bytes_max).await
        };
        let response = spawner.timeout(time, exchange).await.unwrap_or_else(|| {
            Err(match connection.connection_metadata().is_some() {
                true => Error::Interrupted(format!("no response within {time:?}")),
                false => Error::Connect { server, cause: format!("no answer within {time:?}") },
            })
        });
        response.map_err(|error| Unfinished { error, head })
    }

    /// Sends a request, and waits for the head of its response.
    async fn begin(&self, mut request: Request<Bytes>) -> Result<Response<Incoming>, Error> {
        let server = Server::of(request.uri()).ok_or(Error::Address)?;
        // The credentials for a tunnel go into its CONNECT request, and must not reach the server.
        let proxy = self.proxies.route(request.uri()).filter(|_| !server.encrypted);
        if let Some(credentials) = proxy.and_then(|proxy| proxy.basic_auth().cloned()) {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, credentials);
        }
        request.headers_mut().entry(header::USER_AGENT).or_insert(USER_AGENT);
        self.pool.request(request.map(Full::new)).await.map_err(|error| Error::of_pool(&error))
    }
}

async fn collect(response: Response<Incoming>, bytes_max: usize) -> Result<Response<Option<Bytes>>, Error> {
    let (head, body) = response.into_parts();
    match Limited::new(body, bytes_max).collect().await {
        Ok(body) => Ok(Response::from_parts(head, Some(body.to_bytes()))),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Ok(Response::from_parts(head, None)),
        Err(error) => Err(Error::Interrupted(in_one_line(&*error))),
    }
}

/// The pause that the header `Retry-After` asks for, which has seconds or a date. Some servers add a fraction. The caller must limit it.
pub fn retry_after(headers: &HeaderMap, now_micros: u64) -> Option<Duration> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    let until = || {
        let time = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
        u64::try_from(time.as_microsecond()).ok()?.checked_sub(now_micros).map(Duration::from_micros)
    };
    let fraction = || Duration::try_from_secs_f64(text.parse().ok()?).ok();
    text.parse().ok().map(Duration::from_secs).or_else(fraction).or_else(until)
}

/// True if [`Client`] can send requests to this address.
pub fn is_address(text: &str) -> bool {
    text.parse().is_ok_and(|uri| Server::of(&uri).is_some())
}

impl Server {
    /// Parses an `http://` or `https://` address. `None` for any other one, and for one with a user.
    pub(crate) fn of(uri: &Uri) -> Option<Self> {
        let encrypted = match uri.scheme_str()? {
            "https" => true,
            "http" => false,
            _ => return None,
        };
        let authority = uri.authority()?;
        let port = match authority.as_str().strip_prefix(authority.host())? {
            "" | ":" if encrypted => 443,
            "" | ":" => 80,
            _ => authority.port_u16()?,
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        (!host.is_empty() && !authority.as_str().contains('@')).then_some(Self { encrypted, host, port })
    }

    pub(crate) fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl Error {
    fn of_pool(error: &legacy::Error) -> Self {
        let cause = error.source().unwrap_or(error);
        cause.downcast_ref::<Self>().cloned().unwrap_or_else(|| Self::Interrupted(in_one_line(cause)))
    }

    /// Explains a failed TLS handshake with `server`.
    fn of_handshake(server: String, error: &io::Error) -> Self {
        let cause = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)) => {
                "has a certificate of an unknown authority; name that authority's PEM file in SSL_CERT_FILE, or add it to \
                 the file of authorities that is configured for this server"
                    .to_owned()
            }
            Some(rustls::Error::InvalidCertificate(why)) => format!("has a certificate that is not accepted: {why}"),
            Some(rustls::Error::InvalidMessage(_)) => "does not speak TLS; its address may need http://".to_owned(),
            _ => return Self::Connect { server, cause: in_one_line(error) },
        };
        Self::Refused { server, cause }
    }
}

/// Runs the tasks of the pool and its connections.
#[derive(Clone, Copy)]
struct Tasks(Spawner);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        self.0.spawn(task);
    }
}

#[cfg(test)]
mod tests;
