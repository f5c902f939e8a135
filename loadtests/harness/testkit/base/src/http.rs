//! A bare HTTP client on any network of the seams. It never retries, so tests see each response as it was sent.

use berth_shared::seam::Seams;
use berth_shared::seam::network::Duplex;
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use tower::ServiceExt;
use tower::util::BoxCloneService;

use crate::TIMEOUT;

type Headers<'a> = &'a [(&'a str, &'a str)];

/// What a generated gRPC client takes in `with_origin`.
pub type Channel = BoxCloneService<Request<tonic::body::Body>, Response<Incoming>, hyper::Error>;

/// An HTTP/1.1 connection, for one request at a time.
#[derive(Debug)]
pub struct Connection {
    seams: Seams,
    sender: http1::SendRequest<Full<Bytes>>,
    /// Sent with each request that has no header of that name.
    defaults: Vec<(&'static str, String)>,
}

/// A complete response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Connection {
    /// Connects to `host:port` or `http://host:port`.
    pub async fn open(seams: &Seams, address: &str) -> Self {
        let address = address.trim_start_matches("http://");
        Self::over(seams, address, seams.network.connect(address).await.unwrap()).await
    }

    /// Speaks HTTP on a stream that is already open, such as one with TLS.
    pub async fn over(seams: &Seams, host: &str, stream: impl Duplex + 'static) -> Self {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
        seams.spawner.spawn(connection);
        Self { seams: seams.clone(), sender, defaults: vec![("host", host.to_owned())] }
    }

    /// Asks a gateway for the longest deadline, because the default may pass on a busy machine.
    pub fn patient(mut self) -> Self {
        self.defaults.push(("prefer", "wait=30".to_owned()));
        self
    }

    /// Returns as soon as the head of the response has arrived, for streams.
    pub async fn begin(
        &mut self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: &str,
    ) -> hyper::Result<Response<Incoming>> {
        let mut request = request(method, path, headers, body);
        for (name, value) in &self.defaults {
            request.headers_mut().entry(*name).or_insert(value.parse().unwrap());
        }
        let answered = async {
            self.sender.ready().await?;
            self.sender.send_request(request).await
        };
        self.seams.spawner.timeout(TIMEOUT, answered).await.expect("no response")
    }

    /// Fails if the server is gone before it has answered.
    pub async fn try_send(
        &mut self,
        method: &str,
        path: &str,
        headers: Headers<'_>,
        body: &str,
    ) -> hyper::Result<Answer> {
        let response = self.begin(method, path, headers, body).await?;
        self.seams.spawner.timeout(TIMEOUT, Answer::read(response)).await.expect("the response does not end")
    }

    pub async fn send(&mut self, method: &str, path: &str, headers: Headers<'_>, body: &str) -> Answer {
        self.try_send(method, path, headers, body).await.unwrap()
    }

    pub async fn get(&mut self, path: &str) -> Answer {
        self.send("GET", path, &[], "").await
    }

    pub async fn post(&mut self, path: &str, headers: Headers<'_>, body: &str) -> Answer {
        self.send("POST", path, headers, body).await
    }
}

impl Answer {
    async fn read(response: Response<Incoming>) -> hyper::Result<Self> {
        let (parts, body) = response.into_parts();
        Ok(Self { status: parts.status.as_u16(), headers: parts.headers, body: body.collect().await?.to_bytes() })
    }

    /// The value of a header; empty if it is absent.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The code of a problem.
    pub fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_else(|| panic!("no problem: {self:?}")).to_owned()
    }
}

/// Sends a request on a connection of its own.
pub async fn ask(seams: &Seams, method: &str, address: &str, path: &str, headers: Headers<'_>, body: &str) -> Answer {
    Connection::open(seams, address).await.send(method, path, headers, body).await
}

pub async fn get(seams: &Seams, address: &str, path: &str) -> Answer {
    ask(seams, "GET", address, path, &[], "").await
}

pub fn request(method: &str, uri: &str, headers: Headers<'_>, body: &str) -> Request<Full<Bytes>> {
    let request = Request::builder().method(method).uri(uri);
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    request.body(Full::new(Bytes::copy_from_slice(body.as_bytes()))).unwrap()
}

/// Reads the rest of a response.
pub async fn finish(response: Response<Incoming>) -> Answer {
    Answer::read(response).await.unwrap()
}

/// Speaks HTTP/2 on an open stream.
pub async fn http2<B>(seams: &Seams, stream: impl Duplex + 'static) -> http2::SendRequest<B>
where
    B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + Unpin + 'static,
{
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    seams.spawner.spawn(connection);
    sender
}

/// Connects to `host:port` or `http://host:port` for gRPC.
pub async fn channel(seams: &Seams, address: &str) -> Channel {
    channel_over(seams, seams.network.connect(address.trim_start_matches("http://")).await.unwrap()).await
}

pub async fn channel_over(seams: &Seams, stream: impl Duplex + 'static) -> Channel {
    let sender = http2(seams, stream).await;
    tower::service_fn(move |request| sender.clone().send_request(request)).boxed_clone()
}
