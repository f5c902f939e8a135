//! Verifies tokens (JWT, RFC 7519) of external issuers: issuer, audience, expiry and the roles they grant. Only the listed
//! public-key algorithms are accepted, and keys come from one key set, never from the token's own header.

use std::collections::BTreeMap;
use std::time::Duration;

use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, decode_header, jwk::Jwk};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use self::shown::Tenant;
use self::verified::Verified;
use super::grants::Grants;
use super::{Error, JwtConfig, Principal, Refusal, signature};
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

/// The claims that a token must not state twice, because readers would disagree on which value counts.
#[derive(Deserialize)]
#[expect(dead_code, reason = "reading it is the check")]
struct Unrepeated {
    exp: Option<IgnoredAny>,
    nbf: Option<IgnoredAny>,
    sub: Option<IgnoredAny>,
    iss: Option<IgnoredAny>,
    aud: Option<IgnoredAny>,
}
/// Stands for the claim `tid` in an issuer. Entra ID names the issuers of all its organizations, or tenants, in this way.
pub(super) const TENANT: &str = "{tenantid}";
/// Follows the issuer's name and the tenant in a user's name. Neither can contain it, so no two users get the same name. It
/// needs no escaping in URLs, and leaves the slash to roles such as `write:cart:{name}/`.
const NAME_SEPARATOR: &str = "~";
/// The claims that may name the application. Only the first one that a token has counts.
const AUDIENCE_CLAIMS: [&str; 3] = ["aud", "client_id", "azp"];

/// The public keys of an issuer, and the tokens that they have verified, so that new keys know no token. Invariant: it is used with
/// the [`Rules`] of one issuer.
#[derive(Debug, Default)]
pub(super) struct KeySet(Vec<Key>, Verified);

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that the key is for, if the set names one.
    algorithm: Option<Algorithm>,
    /// The only issuer that the key may sign for, if the set names one.
    issuer: Option<String>,
    public: DecodingKey,
}

/// Requirements that tokens must meet.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    /// Begins the names of the issuer's users. Only the single issuer of a port has none.
    pub(super) name: Option<String>,
    /// May contain [`TENANT`].
    pub(super) issuer: String,
    pub(super) audiences: Vec<String>,
    pub(super) algorithms: Vec<Algorithm>,
    pub(super) leeway: Duration,
    pub(super) roles_claim: String,
    /// The tenants whose tokens may grant roles and state any claim, if the issuer has tenants.
    pub(super) trusted_tenants: Vec<String>,
    pub(super) default_roles: Vec<String>,
    /// Paths of the claims that kinds may see, by the names under which they see them.
    pub(super) claims: BTreeMap<String, String>,
}

type Claims = serde_json::Map<String, Value>;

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
        Ok(Self(keys, Verified::default()))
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
        let issuer = value.get("issuer").and_then(Value::as_str).map(str::to_owned);
        let jwk: Jwk = serde_json::from_value(value).ok()?;
        let public = DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
        let algorithm = match jwk.common.key_algorithm {
            None => None,
            Some(named) => Some(named.to_string().parse().ok()?),
        };
        Some(Self { id: jwk.common.key_id, algorithm, issuer, public })
    }
}

impl Rules {
    pub(super) fn new(name: Option<&str>, config: &JwtConfig) -> Result<Self, Error> {
        let listed =
            |name: &String| ALGORITHMS.iter().find(|(known, _)| known == name).map(|(_, algorithm)| *algorithm);
        let issuer = config.issuer.clone().ok_or(Error::Missing("issuer"))?;
        let audience = config.audience.as_ref().ok_or(Error::Missing("audience"))?;
        Ok(Self {
            name: name.map(str::to_owned),
            issuer,
            audiences: std::iter::once(audience).chain(&config.other_audiences).cloned().collect(),
            algorithms: config.algorithms.iter().filter_map(listed).collect(),
            leeway: config.leeway.0,
            roles_claim: config.roles_claim.clone(),
            trusted_tenants: config.trusted_tenants.clone(),
            default_roles: config.default_roles.clone(),
            claims: config.claims.clone(),
        })
    }

    /// True if the issuer stands for those of all organizations of a provider.
    pub(super) fn has_tenants(&self) -> bool {
        self.issuer.contains(TENANT)
    }

    /// Like [`Self::check_for`], for the configured audiences, and without remembering the token.
    #[cfg(any(test, fuzzing))]
    pub(super) fn check(&self, token: &[u8], keys: &KeySet, now: f64) -> Result<Principal, Refusal> {
        self.verify(None, token, keys, now).map(|(principal, _)| principal)
    }

    /// Verifies a token and identifies its user. A `resource` replaces the configured audiences. `now` is in seconds since 1970.
    pub(super) fn check_for(
        &self,
        resource: Option<&str>,
        token: &[u8],
        keys: &KeySet,
        now: f64,
    ) -> Result<Principal, Refusal> {
        keys.1.get_or_verify(resource, token, now, || self.verify(resource, token, keys, now))
    }

    /// Also returns the time from which the token is refused.
    fn verify(
        &self,
        resource: Option<&str>,
        token: &[u8],
        keys: &KeySet,
        now: f64,
    ) -> Result<(Principal, f64), Refusal> {
        let header = decode_header(token).map_err(|_| Refusal::BadToken)?;
        // Critical extensions must be understood, and none is.
        if header.crit.is_some() {
            return Err(Refusal::BadToken);
        }
        if !self.algorithms.contains(&header.alg) {
            return Err(Refusal::WrongAlgorithm);
        }
        let mut refusal = Refusal::UnknownSigner;
        for key in keys.candidates(header.kid.as_deref(), header.alg) {
            if signature::is_valid(token, header.alg, &key.public) {
                insecure_decode_claims::<Unrepeated>(token).map_err(|_| Refusal::BadToken)?;
                let claims: Claims = insecure_decode_claims(token).map_err(|_| Refusal::BadToken)?;
                let principal = self.check_claims(&claims, key.issuer.as_deref(), resource, now)?;
                return Ok((principal, self.end_of(&claims)?));
            }
            refusal = Refusal::WrongSignature;
        }
        Err(refusal)
    }

    /// Checks claims whose signature is valid. `key_issuer` is [`Key::issuer`] of the key that made it.
    fn check_claims(
        &self,
        claims: &Claims,
        key_issuer: Option<&str>,
        resource: Option<&str>,
        now: f64,
    ) -> Result<Principal, Refusal> {
        let tenant = self.check_issuer(claims)?;
        // The key set of all organizations has keys that may sign only for one of them.
        if let Some((tenant, only)) = tenant.zip(key_issuer)
            && only.replace(TENANT, tenant) != self.issuer.replace(TENANT, tenant)
        {
            return Err(Refusal::ForeignSigner);
        }
        self.check_audience(claims, resource)?;
        self.check_times(claims, now)?;
        let subject = text(claims, "sub").filter(|subject| (1..=SUBJECT_BYTES_MAX).contains(&subject.len()));
        let parts = [self.name.as_deref(), tenant, Some(subject.ok_or(Refusal::BadClaim("sub"))?)];
        let name = parts.into_iter().flatten().collect::<Vec<_>>().join(NAME_SEPARATOR);
        let is_trusted = |tenant: &str| self.trusted_tenants.iter().any(|trusted| trusted.eq_ignore_ascii_case(tenant));
        let tenant = tenant.map(|id| Tenant { id, is_trusted: is_trusted(id) });
        let listed: Vec<&str> = match claim(claims, &self.roles_claim) {
            // Anybody can found an organization, and assign roles to its users.
            _ if tenant.is_some_and(|tenant| !tenant.is_trusted) => Vec::new(),
            Some(Value::Array(entries)) => entries.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(entries)) => entries.split_whitespace().collect(),
            _ => Vec::new(),
        };
        let mut grants = Grants::parse_known(listed, &name);
        let is_end_user = grants.has_only_use();
        grants.add_common(self.default_roles.iter().map(String::as_str), &name);
        let principal = Principal::new(format!("jwt:{name}"), grants);
        Ok(Principal { claims: self.shown_claims(claims, tenant)?, is_end_user, ..principal })
    }

    /// Returns the token's tenant, if the issuer has tenants.
    fn check_issuer<'a>(&self, claims: &'a Claims) -> Result<Option<&'a str>, Refusal> {
        let issuer = text(claims, "iss").ok_or(Refusal::BadClaim("iss"))?;
        if !self.has_tenants() {
            return if issuer == self.issuer { Ok(None) } else { Err(Refusal::WrongIssuer) };
        }
        let tenant = text(claims, "tid").filter(|tenant| is_guid(tenant));
        tenant.filter(|tenant| issuer == self.issuer.replace(TENANT, tenant)).map(Some).ok_or(Refusal::WrongIssuer)
    }

    fn check_audience(&self, claims: &Claims, resource: Option<&str>) -> Result<(), Refusal> {
        // A resource is no client, so only `aud` can name it (RFC 8707).
        let names = if resource.is_some() { &AUDIENCE_CLAIMS[..1] } else { &AUDIENCE_CLAIMS[..] };
        let (name, value) =
            names.iter().find_map(|name| Some((*name, claims.get(*name)?))).ok_or(Refusal::BadClaim("aud"))?;
        let is_ours = |named: &str| match resource {
            Some(resource) => named == resource,
            None => self.audiences.iter().any(|audience| audience == named),
        };
        let is_for_us = match value {
            Value::String(one) => is_ours(one),
            Value::Array(several) => several.iter().filter_map(Value::as_str).any(is_ours),
            _ => return Err(Refusal::BadClaim(name)),
        };
        if is_for_us { Ok(()) } else { Err(Refusal::WrongAudience) }
    }

    /// The claims have seconds since 1970, maybe with a fraction.
    fn check_times(&self, claims: &Claims, now: f64) -> Result<(), Refusal> {
        let leeway = self.leeway.as_secs_f64();
        if self.end_of(claims)? <= now {
            return Err(Refusal::Expired);
        }
        match claims.get("nbf").filter(|begin| !begin.is_null()).map(Value::as_f64) {
            Some(None) => Err(Refusal::BadClaim("nbf")),
            Some(Some(begin)) if now + leeway < begin => Err(Refusal::Early),
            _ => Ok(()),
        }
    }

    fn end_of(&self, claims: &Claims) -> Result<f64, Refusal> {
        Ok(claims.get("exp").and_then(Value::as_f64).ok_or(Refusal::BadClaim("exp"))? + self.leeway.as_secs_f64())
    }

    /// Refuses a token with too many, because a kind could take a missing claim for a permission.
    fn shown_claims(&self, claims: &Claims, tenant: Option<Tenant<'_>>) -> Result<caller::Claims, Refusal> {
        let found =
            self.claims.iter().filter_map(|(name, path)| Some((name.clone(), shown::find(claims, path, tenant)?)));
        caller::Claims::new(found.collect()).map_err(|_| Refusal::LargeClaims)
    }
}

/// Returns the place of the first rules whose issuer the token names. It verifies nothing.
pub(super) fn choose<'a>(mut all: impl Iterator<Item = &'a Rules>, token: &[u8]) -> Result<usize, Refusal> {
    let claims: Claims = insecure_decode_claims(token).map_err(|_| Refusal::BadToken)?;
    all.position(|rules| rules.check_issuer(&claims).is_ok()).ok_or(Refusal::WrongIssuer)
}

/// Describes a refusal for the log, with the claims that an operator must compare with the settings. They are no secrets, but
/// anybody can make them up, so they are quoted and cut.
pub(super) fn explain(refusal: Refusal, token: &[u8]) -> String {
    let names: &[&str] = match refusal {
        Refusal::WrongIssuer | Refusal::ForeignSigner | Refusal::UnknownSigner => &["iss", "tid"],
        Refusal::WrongAudience => &AUDIENCE_CLAIMS,
        _ => return refusal.to_string(),
    };
    let claims: Claims = insecure_decode_claims(token).unwrap_or_default();
    let stated = names.iter().filter_map(|name| Some(format!("{name} {:.200}", claims.get(*name)?.to_string())));
    match stated.collect::<Vec<_>>().join(", ") {
        stated if stated.is_empty() => refusal.to_string(),
        stated => format!("{refusal}; it has {stated}"),
    }
}

fn text<'a>(claims: &'a Claims, name: &str) -> Option<&'a str> {
    claims.get(name)?.as_str()
}

pub(super) fn is_guid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// The claim of this name, or the nested one that it is the path of, as in `realm_access.roles`.
fn claim<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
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
pub(super) mod shown;
#[cfg(test)]
mod tests;
mod verified;
