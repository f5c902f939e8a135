//! Takes REST requests out of a socket's messages, and puts their responses into messages. Pure.

use berth_shared::key::{self, EntityKey};
use bytes::{BufMut, Bytes, BytesMut};
use http::{Request, Response};
use http_body_util::Full;

use super::message::{self, Id};
use super::queues::QueueName;
use crate::api::path::{EVENTS, Resource};
use crate::api::{Body, accept, batch, enclosed, query_string, watch};
use crate::operations::problem::Problem;

/// Limit on the queries that one command settles.
const SETTLED_MAX: usize = 16;

/// What a request does, as far as its order is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// A command or a deletion.
    Command(EntityKey),
    /// A command whose entity has no id yet, with its kind, and its family if that has an id.
    Creation(String, Option<EntityKey>),
    Other,
}

impl Effect {
    /// Does not depend on the rest of the request being valid, because a refused command must hold up those behind it.
    pub(super) fn of(request: &message::Request<'_>) -> Self {
        match (request.method.as_str(), Resource::parse(path_of(request))) {
            ("POST", Ok(Resource::Command(key, command))) if command != EVENTS => Self::Command(key),
            ("DELETE", Ok(Resource::Entity(key))) => Self::Command(key),
            ("POST", Ok(Resource::Listing(kind))) => {
                let parameters = request.path.split_once('?').map(|(_, parameters)| parameters);
                let prefix = query_string::creation(parameters).map_or_default(|(_, prefix, _)| prefix);
                let root_id = key::parent_kind(&kind).and(prefix.split_once('/')).map(|(root_id, _)| root_id);
                let family = root_id.and_then(|id| EntityKey::new(key::root_kind(&kind), id).ok());
                Self::Creation(kind.to_string(), family)
            }
            _ => Self::Other,
        }
    }

    /// The root of the family that the request may change.
    pub(super) fn family(&self) -> Option<EntityKey> {
        match self {
            Self::Command(key) => EntityKey::new(key.root().0, key.root().1).ok(),
            Self::Creation(_, family) => family.clone(),
            Self::Other => None,
        }
    }

    /// The queue in which the request waits, if any.
    pub(super) fn queue(&self, is_by_family: bool) -> Option<QueueName> {
        match self {
            Self::Creation(kind, None) if is_by_family => Some(QueueName::Roots(kind.clone())),
            _ if is_by_family => self.family().map(QueueName::Entity),
            Self::Command(key) => Some(QueueName::Entity(key.clone())),
            Self::Creation(..) | Self::Other => None,
        }
    }
}

/// The path without its parameters.
pub(super) fn path_of<'a>(request: &'a message::Request<'_>) -> &'a str {
    request.path.split_once('?').map_or(&request.path, |(path, _)| path)
}

/// The request in a message, still without a credential. `text` is the whole message, whose memory the body shares.
pub(super) fn open(request: &message::Request<'_>, text: &Bytes) -> Result<Request<Full<Bytes>>, Problem> {
    let (method, uri) = enclosed::request_line(&request.method, &request.path)?;
    let headers = request.headers.parse()?;
    if [super::PATH, watch::PATH].contains(&uri.path()) || accept::prefers_stream(&headers)? {
        return Err(Problem::not_acceptable("a socket carries no streams; send a watch, or use long polls"));
    }
    // Its items would escape the order and the limits of the socket.
    if batch::is_asked(uri.path()) {
        return Err(Problem::invalid("a socket carries no batches; send each request in a message of its own"));
    }
    if request.settle.len() > SETTLED_MAX {
        return Err(Problem::invalid(format!("settle may name at most {SETTLED_MAX} watches")));
    }
    let mut opened = Request::new(Full::new(text.slice_ref(request.body.as_bytes())));
    (*opened.method_mut(), *opened.uri_mut(), *opened.headers_mut()) = (method, uri, headers);
    Ok(opened)
}

/// `{"id","status","headers","body"?`, to which [`message::end`] adds the brace.
pub(super) fn answer(id: Id, response: Response<Body>) -> BytesMut {
    let (parts, body) = response.into_parts();
    let mut out = message::begin(id);
    out.put_u8(b',');
    enclosed::put_response(&mut out, &parts, &enclosed::bytes_of(body));
    out
}
