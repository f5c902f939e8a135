//! The paths of MCP, and the pages that may call them. Pure.

use std::collections::BTreeSet;

use berth_shared::key::check_kind;
use berth_shared::net::http_port::host::is_of_remote_page;
use berth_shared::net::http_port::origin::ANY_ORIGIN;
use http::header::{HOST, ORIGIN};
use http::request::Parts;

pub(crate) const PATH: &str = "/mcp";
/// The path of the document that names the identity provider (RFC 9728). Clients append the path of the server to it.
pub(super) const METADATA: &str = "/.well-known/oauth-protected-resource";
pub(super) const UNKNOWN: &str =
    "MCP is served at /mcp, and at /mcp/KIND or /mcp/KIND,KIND for any of the gateway's mcp.kinds";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Address<'a> {
    All,
    /// Sorted, and without repetitions.
    Kinds(Vec<&'a str>),
    Metadata,
}

/// True if a request for this path is for MCP.
pub(crate) fn is_asked(path: &str) -> bool {
    path.starts_with(PATH) || path.starts_with(METADATA)
}

impl<'a> Address<'a> {
    pub(super) fn parse(path: &'a str) -> Option<Self> {
        if let Some(rest) = path.strip_prefix(METADATA) {
            return (rest.is_empty() || rest.starts_with('/')).then_some(Self::Metadata);
        }
        let rest = path.strip_prefix(PATH)?;
        match rest.strip_suffix('/').unwrap_or(rest) {
            "" => Some(Self::All),
            rest => {
                // Some clients encode the comma.
                let kinds = rest.strip_prefix('/')?.split(',').flat_map(|part| part.split("%2C"));
                let kinds: BTreeSet<&str> = kinds.flat_map(|part| part.split("%2c")).collect();
                kinds.iter().all(|kind| check_kind(kind).is_ok()).then(|| Self::Kinds(kinds.into_iter().collect()))
            }
        }
    }
}

/// True if a page sends the request, and its origin is not allowed. Unlike in REST, an origin that equals `Host` passes only on
/// loopback, because DNS rebinding makes the two equal.
pub(super) fn is_foreign_page(parts: &Parts, allowed: &[String]) -> bool {
    let Some(origin) = parts.headers.get(ORIGIN) else { return false };
    let origin = origin.to_str().unwrap_or("null");
    let host = parts.uri.authority().map(http::uri::Authority::as_str);
    let host = host.or_else(|| parts.headers.get(HOST)?.to_str().ok());
    let is_own = origin.split_once("://").zip(host).is_some_and(|((_, page), host)| page.eq_ignore_ascii_case(host));
    let is_listed = allowed.iter().any(|allowed| allowed == ANY_ORIGIN || allowed == origin);
    !is_listed && (!is_own || is_of_remote_page(parts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_name_all_kinds_or_some() {
        for (path, address) in [
            ("/mcp", Some(Address::All)),
            ("/mcp/", Some(Address::All)),
            ("/mcp/cart", Some(Address::Kinds(vec!["cart"]))),
            ("/mcp/cart/", Some(Address::Kinds(vec!["cart"]))),
            ("/mcp/order,cart%2Corder", Some(Address::Kinds(vec!["cart", "order"]))),
            ("/mcp/cart,", None),
            ("/.well-known/oauth-protected-resource", Some(Address::Metadata)),
            ("/.well-known/oauth-protected-resource/mcp/cart", Some(Address::Metadata)),
            ("/.well-known/oauth-protected-resources", None),
            ("/mcpcart", None),
            ("/mcp/Cart", None),
            ("/mcp/cart/a", None),
        ] {
            assert!(is_asked(path));
            assert_eq!(Address::parse(path), address, "{path}");
        }
    }

    #[test]
    fn a_rebound_name_is_a_foreign_page() {
        for (host, origin, is_foreign) in [
            ("localhost:8080", "http://localhost:8080", false),
            ("shop.example", "https://page.example", false),
            ("evil.example:8080", "http://evil.example:8080", true),
            ("localhost:8080", "http://localhost:3000", true),
            ("localhost:8080", "null", true),
        ] {
            let request = http::Request::post(PATH).header(HOST, host).header(ORIGIN, origin).body(()).unwrap();
            let parts = request.into_parts().0;
            assert_eq!(is_foreign_page(&parts, &["https://page.example".to_owned()]), is_foreign, "{origin}");
            assert!(!is_foreign_page(&parts, &["*".to_owned()]));
        }
    }
}
