//! Verifies tokens (JWT, RFC 7519) of external issuers: issuer, audience, expiry and the roles they grant. Only the listed
//! public-key algorithms are accepted, and keys come from one key set, never from the token's own header.

use std::collections::BTreeMap;
use std::time::Duration;

use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation, decode, decode_header, jwk::Jwk};
use serde::Deserialize;
use serde_json::Value;

use super::grants::Grants;
use super::{Principal, Refusal};
use crate::caller;

/// Algorithms that a configuration may list.
pub(super) const ALGORITHMS: [(&str, Algorithm); 9] = [
    ("RS256", Algorithm::RS256),
    ("RS384", Algorithm::RS384),
    ("RS512", Algorithm::RS512),
    ("PS256", Algorithm::PS256),
    ("PS384", Algorithm::PS384),
    ("PS512", Algorithm::PS512),
    ("ES256", Algorithm::ES256),
    ("ES384", Algorithm::ES384),
    ("EdDSA", Algorithm::EdDSA),
];
/// Maximum number of keys in a set; further ones are ignored.
const KEYS_MAX: usize = 100;
/// Maximum number of keys that one token is tried with.
const TRIES_MAX: usize = 4;
/// Maximum length of a subject.
const SUBJECT_BYTES_MAX: usize = 255;

/// The public keys of an issuer.
#[derive(Debug, Default)]
pub(super) struct KeySet(Vec<Key>);

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that the key is for, if the set names one.
    algorithm: Option<Algorithm>,
    public: DecodingKey,
}

/// Requirements that tokens must meet.
#[derive(Debug)]
pub(super) struct Rules {
    pub(super) issuer: String,
    pub(super) audience: String,
    pub(super) algorithms: Vec<Algorithm>,
    pub(super) leeway: Duration,
    pub(super) roles_claim: String,
    pub(super) default_roles: Vec<String>,
    /// Paths of the claims that kinds may see, by the names under which they see them.
    pub(super) claims: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    aud: Audience,
    /// Seconds since 1970, maybe with a fraction.
    exp: f64,
    nbf: Option<f64>,
    #[serde(flatten)]
    others: serde_json::Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

impl KeySet {
    /// Parses a key set (RFC 7517). An empty one is valid, and revokes all that its issuer has signed. Symmetric keys, keys of
    /// unknown types and keys for other purposes than signatures are ignored, because a set may hold keys for others.
    pub(super) fn parse(document: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Document {
            keys: Vec<Value>,
        }
        let no_key_set = |error: &dyn std::error::Error| format!("this is no key set (RFC 7517): {error}");
        let document = crate::process::text::decode(document).map_err(|error| no_key_set(&error))?;
        let document: Document = serde_json::from_str(&document).map_err(|error| no_key_set(&error))?;
        let is_empty = document.keys.is_empty();
        let mut keys: Vec<Key> = document.keys.into_iter().filter_map(Key::parse).take(KEYS_MAX + 1).collect();
        if keys.is_empty() && !is_empty {
            tracing::warn!(
                "no token is accepted, because the key set has no public RSA, EC or Ed25519 key for signatures"
            );
        } else if keys.len() > KEYS_MAX {
            tracing::warn!("only the first {KEYS_MAX} keys of the key set are used");
            keys.truncate(KEYS_MAX);
        }
        Ok(Self(keys))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Keys that may have signed with this algorithm, limited to `id` if there is one.
    fn candidates<'a>(&'a self, id: Option<&'a str>, algorithm: Algorithm) -> impl Iterator<Item = &'a Key> {
        let fits = move |key: &&Key| {
            key.public.family() == algorithm.family()
                && key.algorithm.is_none_or(|only| only == algorithm)
                && id.is_none_or(|id| key.id.as_deref() == Some(id))
        };
        self.0.iter().filter(fits).take(TRIES_MAX)
    }
}

impl Key {
    fn parse(value: Value) -> Option<Self> {
        let purpose = value.get("use").and_then(Value::as_str);
        if purpose.is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let jwk: Jwk = serde_json::from_value(value).ok()?;
        let public = DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
        let algorithm = match jwk.common.key_algorithm {
            None => None,
            Some(named) => Some(named.to_string().parse().ok()?),
        };
        Some(Self { id: jwk.common.key_id, algorithm, public })
    }
}

impl Rules {
    /// Like [`Self::check_for`], for the configured audience.
    #[cfg(any(test, fuzzing))]
    pub(super) fn check(&self, token: &[u8], keys: &KeySet, now: f64) -> Result<Principal, Refusal> {
        self.check_for(&self.audience, token, keys, now)
    }

    /// Verifies a token for `audience` and identifies its subject. `now` is in seconds since 1970.
    pub(super) fn check_for(
        &self,
        audience: &str,
        token: &[u8],
        keys: &KeySet,
        now: f64,
    ) -> Result<Principal, Refusal> {
        let header = decode_header(token).map_err(|_| Refusal::BadToken)?;
        // Critical extensions must be understood, and none is.
        if header.crit.is_some() {
            return Err(Refusal::BadToken);
        }
        if !self.algorithms.contains(&header.alg) {
            return Err(Refusal::WrongAlgorithm);
        }
        let mut validation = Validation::new(header.alg);
        // `check_claims` checks these claims, because the library reads a clock of its own and is less strict.
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
        let mut refusal = Refusal::UnknownSigner;
        for key in keys.candidates(header.kid.as_deref(), header.alg) {
            match decode::<Claims>(token, &key.public, &validation) {
                Ok(data) => return self.check_claims(data.claims, audience, now),
                Err(error) if matches!(error.kind(), jsonwebtoken::errors::ErrorKind::Json(_)) => {
                    return Err(Refusal::BadToken);
                }
                Err(_) => refusal = Refusal::WrongSignature,
            }
        }
        Err(refusal)
    }

    fn check_claims(&self, claims: Claims, audience: &str, now: f64) -> Result<Principal, Refusal> {
        let leeway = self.leeway.as_secs_f64();
        let for_us = match &claims.aud {
            Audience::One(one) => one == audience,
            Audience::Several(audiences) => audiences.iter().any(|one| one == audience),
        };
        if claims.iss != self.issuer {
            return Err(Refusal::WrongIssuer);
        }
        if !for_us {
            return Err(Refusal::WrongAudience);
        }
        if claims.exp + leeway <= now {
            return Err(Refusal::Expired);
        }
        if claims.nbf.is_some_and(|begin| now + leeway < begin) {
            return Err(Refusal::Early);
        }
        if claims.sub.is_empty() || claims.sub.len() > SUBJECT_BYTES_MAX {
            return Err(Refusal::BadToken);
        }
        let listed: Vec<&str> = match claim(&claims.others, &self.roles_claim) {
            Some(Value::Array(entries)) => entries.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(entries)) => entries.split_whitespace().collect(),
            _ => Vec::new(),
        };
        let mut grants = Grants::parse_known(listed, &claims.sub);
        let is_end_user = grants.has_only_use();
        grants.add_known(self.default_roles.iter().map(String::as_str), &claims.sub);
        let principal = Principal::new(format!("jwt:{}", claims.sub), grants);
        Ok(Principal { claims: self.shown_claims(&claims)?, is_end_user, ..principal })
    }

    /// Refuses a token with too many, because a kind could take a missing claim for a permission.
    fn shown_claims(&self, claims: &Claims) -> Result<caller::Claims, Refusal> {
        let find = |path: &str| match path {
            "iss" => Some(claims.iss.as_str().into()),
            "sub" => Some(claims.sub.as_str().into()),
            "exp" => Some(claims.exp.into()),
            _ => claim(&claims.others, path).cloned(),
        };
        let shown = self.claims.iter().filter_map(|(name, path)| Some((name.clone(), find(path)?)));
        caller::Claims::new(shown.collect()).map_err(|_| Refusal::LargeClaims)
    }
}

/// The claim of this name, or the nested one that it is the path of, as in `realm_access.roles`.
fn claim<'a>(claims: &'a serde_json::Map<String, Value>, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        let (first, rest) = name.split_once('.')?;
        claim(claims.get(first)?.as_object()?, rest)
    })
}

/// Identifies the signer of a refused token if newer keys could change the verdict: by the key id, or by the token itself if it
/// names no key. As a hash, because anybody can make up long ones.
pub(super) fn sought(token: &[u8], refusal: Refusal) -> Option<blake3::Hash> {
    let named = || decode_header(token).ok().map(|header| header.kid);
    match refusal {
        Refusal::UnknownSigner => named().map(|id| blake3::hash(id.as_deref().map_or(token, str::as_bytes))),
        Refusal::WrongSignature => named()?.is_none().then(|| blake3::hash(token)),
        _ => None,
    }
}

#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod providers;
#[cfg(test)]
mod tests;
