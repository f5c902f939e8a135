//! Signs tokens for whoever asks, with the claims that Keycloak would give them. The user `staff` has the role `staff`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use berth_shared::seam::Seams;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

use super::{Reply, error};

const TOKEN_SECONDS: u64 = 12 * 3600;

pub(super) struct Identity {
    issuer: String,
    /// New at each start, so tokens do not outlive the program.
    key: Ed25519KeyPair,
    seams: Seams,
}

impl Identity {
    pub(super) fn new(issuer: String, seams: &Seams) -> Self {
        let seed = [seams.random.next_u128(), seams.random.next_u128()].map(u128::to_le_bytes);
        let key = Ed25519KeyPair::from_seed_unchecked(seed.as_flattened()).expect("the seed has 32 bytes");
        Self { issuer, key, seams: seams.clone() }
    }

    /// The part of OpenID Connect Discovery that a gateway reads.
    pub(super) fn describe(&self) -> Reply {
        (200, json!({ "issuer": self.issuer, "jwks_uri": format!("{}/keys", self.issuer) }))
    }

    pub(super) fn keys(&self) -> Reply {
        let x = BASE64.encode(self.key.public_key());
        (200, json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": x, "x": x }] }))
    }

    /// `resource` replaces the audience, as an MCP client would ask for it (RFC 8707).
    pub(super) fn sign_in(&self, user: &str, resource: Option<&str>) -> Reply {
        if user.is_empty() || !user.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return error(400, "a user's name consists of letters and digits");
        }
        let header = json!({ "alg": "EdDSA", "typ": "JWT", "kid": BASE64.encode(self.key.public_key()) });
        let claims = json!({
            "iss": self.issuer,
            "aud": resource.unwrap_or("shop"),
            "sub": user,
            "exp": self.seams.clock.wall_micros() / 1_000_000 + TOKEN_SECONDS,
            "realm_access": { "roles": if user == "staff" { vec!["staff"] } else { Vec::new() } },
        });
        let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = BASE64.encode(self.key.sign(signed.as_bytes()));
        (200, json!({ "access_token": format!("{signed}.{signature}") }))
    }
}
