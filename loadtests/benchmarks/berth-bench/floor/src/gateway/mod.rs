//! The floor's gateway. Like Berth's, it runs hyper on tokio, and its responses have the same JSON and the same headers.

mod link;

use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use self::link::{Answer, Link};
use crate::message::{Command, Message};
use crate::topology::{GATEWAY, NODES, Topology, owner_of};

/// Per request.
const BODY_BYTES_MAX: usize = 4096;
const SESSION: HeaderName = HeaderName::from_static("berth-session");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

struct Gateway {
    topology: Topology,
    links: [Arc<Link>; NODES],
    /// Makes the idempotency keys of this process differ from those of others.
    seed: u64,
    next_request: AtomicU64,
}

/// Serves until a node has ended.
#[tokio::main]
pub(crate) async fn run(topology: Topology, listen: SocketAddr) -> Result<()> {
    let (links, mut tasks): ([Arc<Link>; NODES], _) = (Default::default(), JoinSet::new());
    for (node, link) in links.iter().enumerate() {
        let (reader, writer) = TcpStream::from_std(topology.dial(node, GATEWAY)?)?.into_split();
        tasks.spawn(Arc::clone(link).receive_answers(reader));
        tasks.spawn(Arc::clone(link).send_requests(writer));
    }

    let listener = TcpListener::bind(listen).await.with_context(|| format!("cannot listen at {listen}"))?;
    let seed = RandomState::new().hash_one(listen);
    tasks.spawn(Arc::new(Gateway { topology, links, seed, next_request: AtomicU64::new(0) }).accept(listener));
    tasks.join_next().await.context("the gateway has no task")??
}

impl Gateway {
    async fn accept(self: Arc<Self>, listener: TcpListener) -> Result<()> {
        loop {
            let (stream, gateway) = (listener.accept().await?.0, Arc::clone(&self));
            stream.set_nodelay(true)?;
            tokio::spawn(async move {
                let service = service_fn(|request| gateway.respond(request));
                http1::Builder::new().serve_connection(TokioIo::new(stream), service).await
            });
        }
    }

    /// An error closes the client's connection.
    async fn respond(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        let Some((entity, is_write)) = route(&head.method, head.uri.path()) else {
            return Ok(empty(StatusCode::NOT_FOUND));
        };
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map_err(|error| anyhow!(error))?.to_bytes();

        let (request, shard) = (self.next_request.fetch_add(1, Ordering::Relaxed), self.topology.shard_of(entity));
        let key = is_write.then(|| u128::from(self.seed) << 64 | u128::from(request));
        let message = match key {
            Some(key) => Message::Write { request, shard, command: Command { entity, key, body: &body } },
            None => Message::Read { request, shard, entity },
        };
        let Some(answer) = self.links[owner_of(shard)].call(request, &message)?.await? else {
            return Ok(empty(StatusCode::BAD_REQUEST));
        };

        let response = Response::builder()
            .header(CONTENT_TYPE, HeaderValue::from_static("application/json"))
            .header(ETAG, format!("\"{}\"", answer.version))
            .header(SESSION, format!("{:016x}{shard:04x}{:x}", self.seed, answer.version));
        let response = match key {
            Some(key) => response.header(IDEMPOTENCY_KEY, format!("\"{key:032x}\"")),
            None => response.header(CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        };
        Ok(response.body(json_of(entity, &answer)?.into())?)
    }
}

/// Returns the entity, as `KIND/ID`, and whether the request is a write.
fn route<'a>(method: &Method, path: &'a str) -> Option<(&'a str, bool)> {
    let rest = path.strip_prefix("/v1/entities/")?;
    match *method {
        Method::GET => Some((rest, false)),
        Method::POST => Some((rest.strip_suffix("/add")?, true)),
        _ => None,
    }
}

/// The node's JSON is copied without being parsed.
fn json_of(entity: &str, answer: &Answer) -> Result<Vec<u8>> {
    let (kind, id) = entity.split_once('/').unwrap_or((entity, ""));
    let mut json = Vec::with_capacity(160);
    json.extend_from_slice(br#"{"kind":"#);
    serde_json::to_writer(&mut json, kind)?;
    json.extend_from_slice(br#","id":"#);
    serde_json::to_writer(&mut json, id)?;
    write!(json, r#","version":{}"#, answer.version)?;

    if !answer.reply.is_empty() {
        json.extend_from_slice(br#","reply":"#);
        json.extend_from_slice(&answer.reply);
    }
    json.extend_from_slice(br#","state":"#);
    json.extend_from_slice(&answer.state);
    json.push(b'}');
    Ok(json)
}

fn empty(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}
