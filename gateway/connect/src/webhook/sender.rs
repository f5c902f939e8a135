//! Checks that a request comes from a source's sender, and makes a record with an id of it. Pure.

use std::time::Duration;

use http::header::AUTHORIZATION;
use http::request::Parts;

use super::described::{Hmac, unbase64};
use super::payload::{Payload, Pointer};
use super::signature::{Claim, KeyParser, Keys, Scheme, checked_id};
use super::template::Template;
use crate::driver::{Json, Secret};

const PASSWORD_BYTES_MIN: usize = 16;

pub(super) enum Sender {
    BuiltIn { scheme: Scheme, tolerance: Duration },
    Basic(Layout),
    Hmac(Box<Hmac>, Layout),
}

/// Says where a request has its record and its id.
#[derive(Default)]
pub(super) struct Layout {
    pub record: Pointer,
    pub id: Option<Template>,
}

#[derive(Debug)]
pub(super) enum Fault {
    Unauthorized(String),
    Malformed(String),
}

/// The rest of the check of a request whose headers have passed.
pub(super) enum Admitted<'a> {
    BuiltIn(Claim<'a>),
    Basic(&'a Layout),
    Hmac(&'a Hmac, &'a Layout),
}

impl Sender {
    pub(super) fn key_parser(&self) -> KeyParser {
        match self {
            Self::BuiltIn { scheme, .. } => scheme.key_parser(),
            Self::Basic(_) => parse_credentials,
            Self::Hmac(hmac, _) => hmac.key_parser(),
        }
    }

    /// Checks as much as it can before the body is read. `now` is in seconds since 1970.
    pub(super) fn admit<'a>(&'a self, keys: &Keys, head: &'a Parts, now: i64) -> Result<Admitted<'a>, Fault> {
        let admitted = match self {
            Self::BuiltIn { scheme, tolerance } => {
                Claim::parse(*scheme, &head.headers, now, *tolerance).map(Admitted::BuiltIn)
            }
            Self::Basic(layout) => match credentials(head) {
                Some(given) if keys.contains(&given) => Ok(Admitted::Basic(layout)),
                Some(_) => Err("the user or the password is wrong".to_owned()),
                None => Err("this address needs Basic authentication".to_owned()),
            },
            Self::Hmac(hmac, layout) => Ok(Admitted::Hmac(hmac, layout)),
        };
        admitted.map_err(Fault::Unauthorized)
    }
}

impl Admitted<'_> {
    /// Returns the id and the record.
    pub(super) fn record(self, keys: &Keys, head: &Parts, body: &[u8]) -> Result<(String, Json), Fault> {
        let read = |layout: &Layout| Payload::read(head, body, &layout.record).map_err(Fault::Malformed);
        let record = match self {
            Self::BuiltIn(claim) => {
                if !keys.verify(&claim, body) {
                    return Err(Fault::Unauthorized("no signature matches a key of this endpoint".to_owned()));
                }
                let value = serde_json::from_slice(body).map_err(|error| format!("the body is not JSON: {error}"));
                value.and_then(|value| claim.record(value))
            }
            Self::Basic(layout) => layout.identify(read(layout)?, &Template::path_and_body()),
            Self::Hmac(hmac, layout) => {
                let payload = read(layout)?;
                hmac.verify(keys, &payload).map_err(Fault::Unauthorized)?;
                // A signed header is usually a time, which changes with each attempt.
                layout.identify(payload, &hmac.signed.without_headers())
            }
        };
        record.map_err(Fault::Malformed)
    }
}

impl Layout {
    /// Without a template for the id, it is a hash of `content`. Ids become idempotency keys, so that must never change.
    fn identify(&self, payload: Payload<'_>, content: &Template) -> Result<(String, Json), String> {
        let id = match &self.id {
            Some(id) => {
                id.require_values(&payload).map_err(|cause| format!("{cause}, which the source's `id` needs"))?;
                String::from_utf8(id.fill(&payload)?).map_err(|_| "the webhook's id is not UTF-8")?
            }
            None => blake3::hash(&content.fill(&payload)?).to_hex()[..32].to_owned(),
        };
        checked_id(&id)?;
        Ok((id, payload.record))
    }
}

fn credentials(head: &Parts) -> Option<Vec<u8>> {
    let (scheme, encoded) = head.headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    unbase64(encoded.trim()).filter(|_| scheme.eq_ignore_ascii_case("basic"))
}

fn parse_credentials(text: &str) -> Result<Keys, &'static str> {
    let keys = Keys::of_lines(text, |line| {
        let password = Secret::new(line.split_once(':')?.1);
        (password.expose().len() >= PASSWORD_BYTES_MIN).then(|| line.into())
    });
    keys.ok_or("must have one to four lines of USER:PASSWORD, each with a password of at least 16 characters")
}
