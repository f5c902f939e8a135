//! Listings: `GET /v1/entities/{kind}`, page by page in the byte order of ids.

use std::fmt::Write as _;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key;
use http::Response;
use http::header::{HeaderValue, LINK};
use http::request::Parts;

use super::prefer::Preferences;
use super::{Api, Body, accept, answer, cursor, header, query, uncached};
use crate::forward::listing::{Failure, Listing, Page};
use crate::nodes::Nodes;
use crate::operations::header::BERTH_SESSION;
use crate::operations::problem::Problem;

/// Default number of entities on a page.
const LIMIT_DEFAULT: usize = 100;
/// Maximum number of entities on a page.
const LIMIT_MAX: u64 = 1000;

/// Parameters of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Parameters {
    prefix: String,
    limit: usize,
    /// The page starts after this id; empty for the first page.
    after: String,
}

impl<N: Nodes> Api<N> {
    pub(super) async fn listing(
        &self,
        kind: &str,
        parts: &Parts,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let Parameters { prefix, limit, after } = parse(kind, parts.uri.query())?;
        accept::check_json(&parts.headers)?;
        let preferences = Preferences::of(&parts.headers);
        // A listing asks the owners, so it includes everything that the session has seen.
        let session = header::session(&parts.headers)?;
        let _permit = self.operations.admit()?;
        let listing = Listing { kind, prefix: &prefix, after: &after, limit, traceparent };
        let readable = principal.grants.readable(kind, &prefix);
        let page =
            self.list_all(listing, &readable, preferences.deadline()).await.map_err(|failure| match failure {
                Failure::GivenUp(code) => Problem::new(code, given_up(code)),
                Failure::Refused(code, detail) => Problem::new(code, detail),
            })?;
        let session = session.after_all(self.operations.forward.nodes().cluster(), page.seen);
        let next = page.more_after.map(|after| cursor::encode(kind, &prefix, &after));
        let mut response = answer::listing(kind, &page.entities, next.as_deref());
        if let Some(link) = next.and_then(|next| link(kind, &prefix, limit, &next)) {
            response.headers_mut().insert(LINK, link);
        }
        if let Some(session) = session {
            response.headers_mut().insert(BERTH_SESSION, session);
        }
        Ok(uncached(response))
    }

    /// Lists the entities whose ids begin with one of `prefixes`, which are sorted.
    pub(super) async fn list_all(
        &self,
        asked: Listing<'_>,
        prefixes: &[String],
        time: Duration,
    ) -> Result<Page, Failure> {
        let began = self.operations.seams.clock.now();
        let mut found = Page::default();
        for (number, prefix) in prefixes.iter().enumerate() {
            let is_begun = asked.after.starts_with(&**prefix);
            if asked.after > &**prefix && !is_begun {
                // An earlier page has covered it.
                continue;
            }
            let limit = asked.limit - found.entities.len();
            let listing = Listing { prefix, after: if is_begun { asked.after } else { "" }, limit, ..asked };
            let time_left = time.saturating_sub(self.operations.seams.clock.now().since(began));
            let page = match self.operations.forward.list(listing, time_left).await {
                Ok(page) => page,
                // The entities found so far make a shorter page.
                Err(Failure::GivenUp(_)) if !found.entities.is_empty() => {
                    found.more_after = found.entities.last().map(|(id, _)| id.clone());
                    break;
                }
                Err(failure) => return Err(failure),
            };
            found.entities.extend(page.entities);
            found.seen.extend(page.seen);
            found.more_after = page.more_after;
            if found.more_after.is_none() && found.entities.len() >= asked.limit && number + 1 < prefixes.len() {
                found.more_after = found.entities.last().map(|(id, _)| id.clone());
            }
            if found.more_after.is_some() {
                break;
            }
        }
        Ok(found)
    }
}

fn given_up(code: berth_shared::problem::Code) -> &'static str {
    match code {
        berth_shared::problem::Code::Overloaded => "too many listings or requests are in flight; try again later",
        _ => "the owner of some shard did not answer in time",
    }
}

pub(super) fn parse(kind: &str, query: Option<&str>) -> Result<Parameters, Problem> {
    let [prefix, limit, cursor] = query::parameters(query, ["prefix", "limit", "cursor"])?;
    let prefix = prefix.unwrap_or_default();
    key::check_prefix(&prefix)
        .map_err(|_| Problem::invalid("prefix must have at most 512 bytes and no control characters"))?;
    let limit = match limit {
        None => LIMIT_DEFAULT,
        Some(text) => match query::number(&text) {
            Some(limit @ 1..=LIMIT_MAX) => limit as usize,
            _ => return Err(Problem::invalid("limit must be 1 to 1000")),
        },
    };
    let after = match cursor {
        None => String::new(),
        Some(text) => cursor::decode(kind, &prefix, &text).map_err(|error| Problem::invalid(error.to_string()))?,
    };
    Ok(Parameters { prefix, limit, after })
}

/// The link to the next page (RFC 8288), relative to the address that the client uses for this gateway.
fn link(kind: &str, prefix: &str, limit: usize, cursor: &str) -> Option<HeaderValue> {
    let mut link = format!("</v1/entities/{kind}?");
    if !prefix.is_empty() {
        link.push_str("prefix=");
        put_encoded(&mut link, prefix);
        link.push('&');
    }
    // Writing into text does not fail.
    let _ = write!(link, "limit={limit}&cursor={cursor}>; rel=\"next\"");
    HeaderValue::try_from(link).ok()
}

/// Percent-encodes everything but unreserved characters (RFC 3986, 2.3).
fn put_encoded(out: &mut String, text: &str) {
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => out.push(char::from(byte)),
            other => {
                let _ = write!(out, "%{other:02X}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(query: &str) -> Result<Parameters, &'static str> {
        parse("cart", Some(query)).map_err(|problem| problem.code().as_str())
    }

    #[test]
    fn a_listing_has_defaults_and_bounds() {
        let first = Parameters { prefix: String::new(), limit: 100, after: String::new() };
        assert_eq!(parse("cart", None).ok(), Some(first.clone()));
        assert_eq!(parsed("limit=1000"), Ok(Parameters { limit: 1000, ..first.clone() }));
        assert_eq!(parsed("prefix=a%2F%C3%BC"), Ok(Parameters { prefix: "a/ü".to_owned(), ..first.clone() }));
        let cursor = cursor::encode("cart", "a", "ab");
        let next = Parameters { prefix: "a".to_owned(), after: "ab".to_owned(), ..first };
        assert_eq!(parsed(&format!("cursor={cursor}&prefix=a")), Ok(next));
        let long = format!("prefix={}", "x".repeat(513));
        let elsewhere = format!("cursor={cursor}&prefix=b");
        for query in [
            "limit=0",
            "limit=1001",
            "limit=",
            "limit=x",
            "limit=1&limit=1",
            "prefix=%0A",
            "prefix=%ff",
            "cursor=",
            "cursor=x",
            "after=1",
            "consistency=strict",
            &long,
            &elsewhere,
        ] {
            assert_eq!(parsed(query), Err("invalid-request"), "{query}");
        }
    }

    proptest! {
        #[test]
        fn the_link_asks_for_the_next_page(prefix in "\\PC{0,20}", rest in "\\PC{1,9}", limit in 1_usize..=1000) {
            let after = format!("{prefix}{rest}");
            let link = link("cart", &prefix, limit, &cursor::encode("cart", &prefix, &after)).unwrap();
            let link = link.to_str().unwrap();
            let target = link.strip_prefix('<').and_then(|link| link.strip_suffix(">; rel=\"next\"")).unwrap();
            let uri: http::Uri = target.parse().unwrap();
            prop_assert_eq!(uri.path(), "/v1/entities/cart");
            prop_assert_eq!(parse("cart", uri.query()).ok(), Some(Parameters { prefix, limit, after }));
        }
    }
}
