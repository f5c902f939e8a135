//! The table `mcp` of the gateway's configuration.

use berth_shared::auth;
use berth_shared::key::check_kind;
use berth_shared::process::config::{self, Validate, allow, is_loopback};
use http::Uri;
use serde::{Deserialize, Serialize};

/// Stands for all kinds.
const ALL: &str = "*";
/// Begins the names of Berth's own kinds, which are never served.
const RESERVED: &str = "berth-";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The kinds whose commands are tools, or `*`. Without any, MCP is off.
    pub kinds: Vec<String>,
    /// The kinds whose commands take an idempotency key in place of a version.
    pub busy_kinds: Vec<String>,
    /// The address under which clients reach `/mcp`, and the audience of their tokens.
    pub url: Option<String>,
    /// The scopes that clients ask for when they sign in.
    pub scopes: Vec<String>,
}

impl Config {
    pub(crate) fn is_on(&self) -> bool {
        !self.kinds.is_empty()
    }

    pub(super) fn serves(&self, kind: &str) -> bool {
        !kind.starts_with(RESERVED) && check_kind(kind).is_ok() && has(&self.kinds, kind)
    }

    pub(super) fn is_busy(&self, kind: &str) -> bool {
        has(&self.busy_kinds, kind)
    }

    /// The kinds that the settings name one by one.
    pub(super) fn named_kinds(&self) -> impl Iterator<Item = &String> {
        self.kinds.iter().chain(&self.busy_kinds).filter(|kind| *kind != ALL)
    }

    /// Demands `url` where tokens need an audience. On loopback, that is the address of the port.
    pub(crate) fn check_url(&self, auth: &auth::Config, listen: &str) -> Result<(), config::Error> {
        let is_missing = self.is_on() && auth.takes_tokens() && self.url.is_none() && !is_loopback(listen);
        let allowed = "the address under which clients reach /mcp, such as \"https://shop.example/mcp\", because tokens must \
                       have it as their audience";
        allow(!is_missing, "mcp.url", "no value", allowed)
    }
}

fn has(kinds: &[String], kind: &str) -> bool {
    kinds.iter().any(|listed| listed == ALL || listed == kind)
}

impl Validate for Config {
    fn validate(&self) -> Result<(), config::Error> {
        for kind in &self.kinds {
            let allowed = "\"*\" and names of kinds that do not begin with \"berth-\"";
            allow(kind == ALL || self.serves(kind), "kinds", format!("{kind:?}"), allowed)?;
        }
        for kind in &self.busy_kinds {
            let allowed = "\"*\" and kinds that mcp.kinds includes";
            // The program `berth` fills in the kinds after it has read its file.
            let is_served = if self.is_on() { self.serves(kind) } else { check_kind(kind).is_ok() };
            allow(kind == ALL || is_served, "busy_kinds", format!("{kind:?}"), allowed)?;
        }
        for scope in &self.scopes {
            allow(is_quotable(scope), "scopes", format!("{scope:?}"), "single scopes, such as \"write:cart\"")?;
        }
        let Some(url) = &self.url else { return Ok(()) };
        let shown = if url.contains('@') { "an address with a user".to_owned() } else { format!("{url:?}") };
        let allowed = "http:// and https:// addresses with a host in lower case, and without a user, a query or a final slash, \
                       such as \"https://shop.example/mcp\"";
        allow(is_url(url), "url", shown, allowed)
    }
}

/// True for one word that a challenge can have in quotes (RFC 6749, 3.3).
fn is_quotable(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"' && byte != b'\\')
}

/// Audiences are compared as text, so only the form that clients send is accepted.
fn is_url(url: &str) -> bool {
    let has_host = |uri: Uri| uri.host().is_some_and(|host| !host.is_empty() && host == host.to_ascii_lowercase());
    (url.starts_with("https://") || url.starts_with("http://"))
        && is_quotable(url)
        && !url.contains(['@', '?', '#'])
        && !url.ends_with('/')
        && url.parse().is_ok_and(has_host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<crate::Config, String> {
        config::load_from(Some(("g.toml", text)), config::PREFIX, []).map_err(|error| error.to_string())
    }

    #[test]
    fn mistakes_name_their_key() {
        let exposed = "listen = '0.0.0.0:80'\nauth.jwt = { issuer = 'https://id', audience = 'a' }\nmcp.kinds = ['*']";
        for (text, key) in [
            ("mcp.kinds = ['Cart']", "mcp.kinds"),
            ("mcp.kinds = ['berth-consumer']", "mcp.kinds"),
            ("mcp = { kinds = ['cart'], busy_kinds = ['counter'] }", "mcp.busy_kinds"),
            ("mcp.scopes = ['read write']", "mcp.scopes"),
            ("mcp.url = 'shop.example/mcp'", "mcp.url"),
            ("mcp.url = 'https://shop.example/mcp/'", "mcp.url"),
            ("mcp.url = 'https://Shop.example/mcp'", "mcp.url"),
            ("mcp.url = 'https://u:hunter2@shop.example/mcp'", "mcp.url"),
            (exposed, "mcp.url"),
        ] {
            let error = load(text).unwrap_err();
            assert!(error.starts_with(key) && !error.contains("hunter2"), "{text}: {error}");
        }
        load(&format!("{exposed}\nmcp.url = 'https://shop.example/mcp'")).unwrap();
        load(&exposed.replace("0.0.0.0", "127.0.0.1")).unwrap();
    }
}
