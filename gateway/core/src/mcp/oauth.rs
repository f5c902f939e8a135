//! Tells clients where to sign in, and which scopes to ask for (RFC 9728 and RFC 6750). Tokens are checked by the guard.

use berth_shared::auth::{self, Principal};
use bytes::Bytes;
use http::header::{HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use serde_json::json;

use super::address::METADATA;

/// The claims in which identity providers list the scopes of a token.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];

#[derive(Debug)]
pub(super) struct OAuth {
    document: Bytes,
    document_url: String,
    /// The scopes for signing in, separated by blanks.
    scopes: String,
    are_scopes_roles: bool,
}

impl OAuth {
    /// `None` if the port takes no tokens.
    pub(super) fn new(auth: &auth::Config, url: &str, scopes: &[String]) -> Option<Self> {
        if !auth.takes_tokens() {
            return None;
        }
        let each = || auth.jwt.each_issuer().map(|(_, jwt)| jwt);
        let issuers: Vec<_> = each().filter_map(auth::JwtConfig::issuer_address).collect();
        let mut document =
            json!({ "resource": url, "authorization_servers": issuers, "bearer_methods_supported": ["header"] });
        if !scopes.is_empty() {
            document["scopes_supported"] = json!(scopes);
        }
        let are_scopes_roles =
            each().all(|jwt| jwt.granting_claim().is_some_and(|claim| SCOPE_CLAIMS.contains(&claim)));
        if are_scopes_roles && scopes.is_empty() && each().any(|jwt| jwt.default_roles.is_empty()) {
            tracing::warn!(
                "MCP clients will sign in without a role, and see no commands; list the roles to ask for in mcp.scopes"
            );
        }
        // The well-known path goes between the host and the path of the resource.
        let (origin, path) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(place, _)| place));
        Some(Self {
            document: document.to_string().into(),
            document_url: format!("{origin}{METADATA}{path}"),
            scopes: scopes.join(" "),
            are_scopes_roles,
        })
    }

    pub(super) fn document(&self) -> Bytes {
        self.document.clone()
    }

    /// True if the caller's roles are the scopes of its token.
    pub(super) fn has_roles_of(&self, principal: &Principal) -> bool {
        self.are_scopes_roles && principal.name.starts_with("jwt:")
    }

    /// Adds the document and the scopes to the challenge of a response, if it has one. `missing` is the scope that the caller
    /// lacks.
    pub(super) fn complete_challenge(&self, headers: &mut HeaderMap, missing: Option<&str>) {
        let Some(challenge) = headers.get(WWW_AUTHENTICATE).and_then(|value| value.to_str().ok()) else { return };
        let comma = if challenge.contains('=') { "," } else { "" };
        let scope = match missing.unwrap_or(&self.scopes) {
            "" => String::new(),
            scope => format!(", scope=\"{scope}\""),
        };
        let challenge = format!("{challenge}{comma} resource_metadata=\"{}\"{scope}", self.document_url);
        if let Ok(challenge) = HeaderValue::try_from(challenge) {
            headers.insert(WWW_AUTHENTICATE, challenge);
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::auth::Refusal;

    use super::*;

    #[test]
    fn the_document_names_every_issuer() {
        let mut auth = auth::Config::default();
        for (name, issuer) in [("a", "https://a"), ("b", "https://b/{tenantid}/v2.0")] {
            auth.jwt.issuers.entry(name.to_owned()).or_default().issuer = Some(issuer.to_owned());
        }
        let document = OAuth::new(&auth, "https://shop.example/mcp", &[]).unwrap().document();
        let document: serde_json::Value = serde_json::from_slice(&document).unwrap();
        assert_eq!(document["authorization_servers"], json!(["https://a", "https://b/common/v2.0"]));
    }

    #[test]
    fn challenges_name_the_document_and_the_scopes() {
        let mut auth = auth::Config::default();
        assert!(OAuth::new(&auth, "https://shop.example/mcp", &[]).is_none());
        auth.jwt.issuer = Some("https://id".to_owned());
        let oauth = OAuth::new(&auth, "https://shop.example/eu/mcp", &["use".to_owned(), "read".to_owned()]).unwrap();
        let document = r#"resource_metadata="https://shop.example/.well-known/oauth-protected-resource/eu/mcp""#;
        for (refusal, missing, expected) in [
            (Refusal::Missing, None, format!(r#"Bearer {document}, scope="use read""#)),
            (
                Refusal::Forbidden,
                Some("write:cart"),
                format!(r#"Bearer error="insufficient_scope", {document}, scope="write:cart""#),
            ),
        ] {
            let mut headers = HeaderMap::from_iter([(WWW_AUTHENTICATE, HeaderValue::from_static(refusal.challenge()))]);
            oauth.complete_challenge(&mut headers, missing);
            assert_eq!(headers[WWW_AUTHENTICATE], expected);
        }
    }
}
