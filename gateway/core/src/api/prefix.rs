//! The path under which clients reach the public port, such as `/berth`. It is removed from requests before they are routed, and
//! added to the links in their responses, so the rest of the API knows only paths from the root. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{HeaderMap, HeaderName, HeaderValue, LINK, LOCATION};
use http::{Request, Uri};
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

/// The header in which a proxy names the prefix that it has removed.
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const BYTES_MAX: usize = 128;
/// The first segments of the gateway's own paths.
const OWN_SEGMENTS: [&str; 6] = ["v1", "docs", "openapi.json", "mcp", "readyz", ".well-known"];

/// Invariant: one or more segments, each after a slash, that need no escaping in a URL, a header or JSON. So a link that
/// begins with it cannot lead to another host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Prefix(Arc<str>);

impl Prefix {
    /// Describes the values that [`Self::of_setting`] accepts.
    pub(crate) const SETTINGS: &str = "\"\" and paths such as \"/berth\", of at most 128 letters, digits, slashes and \
        characters of \"-._~\", whose first segment is none of v1, docs, openapi.json, mcp, readyz and .well-known";

    /// A final slash is optional. `None` for the root, and for anything but a plain path.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let path = text.strip_suffix('/').unwrap_or(text);
        let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        let is_plain = |segment: &str| !matches!(segment, "" | "." | "..") && segment.bytes().all(is_unreserved);
        (path.len() <= BYTES_MAX && path.strip_prefix('/')?.split('/').all(is_plain)).then(|| Self(path.into()))
    }

    /// Like [`Self::parse`], but the prefix must not hide any path at the root, because the gateway serves both.
    pub(crate) fn of_setting(text: &str) -> Option<Self> {
        Self::parse(text)
            .filter(|prefix| prefix.0.split('/').nth(1).is_some_and(|first| !OWN_SEGMENTS.contains(&first)))
    }

    /// Removes the `configured` prefix from the request's path, if it is there. Returns the prefix for links, and puts it
    /// into the request's extensions: the configured one, or else the one that a proxy names.
    pub(crate) fn take<B>(configured: Option<&Self>, request: &mut Request<B>) -> Option<Self> {
        if let Some(uri) = configured.and_then(|prefix| prefix.strip(request.uri())) {
            *request.uri_mut() = uri;
        }

        let forwarded = || Self::parse(request.headers().get(FORWARDED_PREFIX)?.to_str().ok()?);
        let prefix = configured.cloned().or_else(forwarded)?;
        request.extensions_mut().insert(prefix.clone());
        Some(prefix)
    }

    /// Puts the prefix before the paths in `Location` and `Link`.
    pub(crate) fn add_to_links(&self, headers: &mut HeaderMap) {
        self.add_where(headers, |_| true);
    }

    /// The same for the responses of a program's routes and layers, whose links may also be relative, or lead to other hosts.
    pub(crate) fn add_to_absolute_paths(&self, headers: &mut HeaderMap) {
        self.add_where(headers, |link| link.starts_with('/') && !link.starts_with("//"));
    }

    fn add_where(&self, headers: &mut HeaderMap, applies: impl Fn(&str) -> bool) {
        for (name, opening) in [(LOCATION, ""), (LINK, "<")] {
            let Some(value) = headers.get_mut(name) else { continue };
            let Some(path) = value.to_str().ok().and_then(|text| text.strip_prefix(opening)) else { continue };
            if !applies(path) {
                continue;
            }

            // Berth's only relative link is the redirect of the root, which a client may have asked for without a final slash.
            let path = path.strip_prefix('/').unwrap_or(path);
            if let Ok(prefixed) = HeaderValue::try_from(format!("{opening}{}/{path}", self.0)) {
                *value = prefixed;
            }
        }
    }

    /// Makes the prefix the server of an OpenAPI document.
    pub(super) fn add_to_document(&self, document: &[u8]) -> serde_json::Result<Bytes> {
        let servers = to_raw_value(&json!([{ "url": &*self.0 }]))?;
        let mut members: BTreeMap<&str, &RawValue> = serde_json::from_slice(document)?;
        members.insert("servers", &servers);
        serde_json::to_vec(&members).map(Bytes::from)
    }

    /// The rest of a path that begins with the prefix.
    pub(super) fn rest_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        path.strip_prefix(&*self.0)
    }

    /// `None` unless the path begins with all segments of the prefix.
    fn strip(&self, uri: &Uri) -> Option<Uri> {
        let rest = self.rest_of(uri.path_and_query()?.as_str())?;
        let path_and_query = match rest.bytes().next() {
            Some(b'/') => rest.parse(),
            Some(b'?') | None => format!("/{rest}").parse(),
            Some(_) => return None,
        };

        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(path_and_query.ok()?);
        Uri::from_parts(parts).ok()
    }
}
