//! Collects the responses to the items of a batch, and makes one response of them. Pure.

use bytes::{BufMut, Bytes, BytesMut};
use http::Response;

use crate::api::prefix::Prefix;
use crate::api::{Body, answer, enclosed};
use crate::operations::header::BERTH_SESSION;
use crate::operations::session::Session;

/// Once the bodies of a batch's responses have this many bytes, those of further successes are left out.
const BODIES_BYTES_MAX: usize = 8 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Answers<'a> {
    /// The members of each response, by the place of its item.
    members: Vec<BytesMut>,
    bodies_bytes: usize,
    /// All that the items have seen. The token of each includes that of the request.
    session: Session,
    prefix: Option<&'a Prefix>,
}

impl<'a> Answers<'a> {
    pub(super) fn new(count: usize, prefix: Option<&'a Prefix>) -> Self {
        Self { members: vec![BytesMut::new(); count], bodies_bytes: 0, session: Session::none(), prefix }
    }

    /// Returns the response's body.
    pub(super) fn add(&mut self, place: usize, response: Response<Body>) -> Bytes {
        let (mut parts, body) = response.into_parts();
        self.session.include(Session::of_response(parts.headers.remove(BERTH_SESSION).as_ref()));
        if let Some(prefix) = self.prefix {
            prefix.add_to_links(&mut parts.headers);
        }

        // A problem document is short, and only it says whether to try again.
        let (body, out) = (enclosed::bytes_of(body), &mut self.members[place]);
        if self.bodies_bytes >= BODIES_BYTES_MAX && parts.status.is_success() && !body.is_empty() {
            enclosed::put_response(out, &parts, &[]);
            out.put_slice(b",\"omitted\":true");
        } else {
            enclosed::put_response(out, &parts, &body);
            self.bodies_bytes += body.len();
        }
        body
    }

    /// `{"responses":[{"status","headers","body"?,"omitted"?}]}`
    pub(super) fn into_response(self) -> Response<Body> {
        let mut out = BytesMut::with_capacity(self.members.iter().map(|members| members.len() + 3).sum::<usize>() + 16);
        out.put_slice(b"{\"responses\":[");
        for (place, members) in self.members.into_iter().enumerate() {
            out.put_slice(if place == 0 { b"{" } else { b",{" });
            out.put_slice(&members);
            out.put_u8(b'}');
        }
        out.put_slice(b"]}");

        let mut response = answer::json_response(out.freeze());
        if let Some(token) = self.session.token() {
            response.headers_mut().insert(BERTH_SESSION, token);
        }
        response
    }
}
