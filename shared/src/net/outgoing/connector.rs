//! Makes the connections of outgoing requests: through the network seam, by way of a proxy if one applies, and with TLS if the
//! address asks for it.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tower::{Service, ServiceExt, service_fn};

use super::{Error, Proxies, Server};
use crate::net::tls::Trust;
use crate::process::cause::in_one_line;
use crate::seam::Seams;
use crate::seam::network::Stream;

/// Time limit for making a connection, including its tunnel and TLS handshake.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// ALPN names of the protocols.
const HTTP_1: &[u8] = b"http/1.1";
const HTTP_2: &[u8] = b"h2";

#[derive(Clone, Debug)]
pub(crate) struct Connector {
    protocol: &'static [u8],
    trust: Trust,
    proxies: Arc<Proxies>,
    seams: Seams,
}

/// A connection in the form that hyper takes.
pub(crate) struct Link {
    stream: TokioIo<Stream>,
    /// Set if the other end is a proxy that forwards requests, which must then name their whole address.
    is_forwarded: bool,
}

impl Connector {
    pub(super) fn http1(trust: Trust, proxies: Arc<Proxies>, seams: &Seams) -> Self {
        Self { protocol: HTTP_1, trust, proxies, seams: seams.clone() }
    }

    /// A connector for gRPC. It passes a proxy in a tunnel even without TLS, because proxies forward HTTP/1.1 only.
    pub(crate) fn http2(trust: Trust, proxies: Proxies, seams: &Seams) -> Self {
        Self { protocol: HTTP_2, trust, proxies: Arc::new(proxies), seams: seams.clone() }
    }

    async fn connect(self, uri: Uri) -> Result<Link, Error> {
        let server = Server::of(&uri).ok_or(Error::Address)?;
        let proxy = self.proxies.route(&uri);
        let connected = self.seams.spawner.timeout(CONNECT_MAX, self.connect_by(&server, proxy.as_ref())).await;
        connected.unwrap_or_else(|| {
            let way = proxy.map_or_default(|proxy| format!(" through the proxy {}", proxy.uri()));
            let cause = format!("no answer{way} within {} s", CONNECT_MAX.as_secs());
            Err(Error::Connect { server: server.authority(), cause })
        })
    }

    async fn connect_by(&self, server: &Server, proxy: Option<&Intercept>) -> Result<Link, Error> {
        let is_forwarded = proxy.is_some() && !server.encrypted && self.protocol == HTTP_1;
        let stream = match proxy {
            None => self.open(server, server.authority(), self.protocol).await?,
            Some(proxy) => {
                let address = Server::of(proxy.uri()).ok_or(Error::Address)?;
                let stream = self.open(&address, format!("the proxy {}", address.authority()), HTTP_1).await?;
                if is_forwarded {
                    stream
                } else {
                    let stream = tunnel(stream, proxy, server).await?;
                    self.encrypt(stream, server, server.authority(), self.protocol).await?
                }
            }
        };
        Ok(Link { stream: TokioIo::new(stream), is_forwarded })
    }

    /// Connects to `server` directly. `name` stands for it in errors.
    async fn open(&self, server: &Server, name: String, protocol: &[u8]) -> Result<Stream, Error> {
        match self.seams.network.connect(&server.authority()).await {
            Ok(stream) => self.encrypt(stream, server, name, protocol).await,
            Err(error) => Err(Error::Connect { server: name, cause: in_one_line(&error) }),
        }
    }

    /// Does the TLS handshake, if the address of `server` asks for it.
    async fn encrypt(&self, stream: Stream, server: &Server, name: String, protocol: &[u8]) -> Result<Stream, Error> {
        if !server.encrypted {
            return Ok(stream);
        }
        let host = ServerName::try_from(server.host.clone()).map_err(|_| Error::Address)?;
        let encrypted = TlsConnector::from(self.trust.client(protocol)).connect(host, stream).await;
        Ok(Box::new(encrypted.map_err(|error| Error::of_handshake(name, &error))?))
    }
}

/// Asks the proxy at the other end of `stream` for a tunnel to `server`.
async fn tunnel(stream: Stream, proxy: &Intercept, server: &Server) -> Result<Stream, Error> {
    let mut stream = Some(Link { stream: TokioIo::new(stream), is_forwarded: false });
    let open =
        service_fn(move |_: Uri| std::future::ready(stream.take().ok_or(io::Error::from(io::ErrorKind::NotConnected))));
    let mut tunnel = Tunnel::new(proxy.uri().clone(), open);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    // The port is always named, because the library assumes 443 without one.
    let target: Uri = server.authority().parse().map_err(|_| Error::Address)?;
    tunnel.oneshot(target).await.map(|link| link.stream.into_inner()).map_err(|error| Error::Connect {
        server: server.authority(),
        cause: format!("the proxy {} opens no tunnel: {}", proxy.uri(), in_one_line(&error)),
    })
}

impl Service<Uri> for Connector {
    type Response = Link;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Link, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl Read for Link {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, to: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, to)
    }
}

impl Write for Link {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
