//! Short-lived tokens for the live history of one entity. A browser's `EventSource` cannot send a header, and a credential that
//! lasts must not stand in an address. Every gateway with the same secret accepts them. Pure.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{Grants, Principal, Refusal};
use crate::ids::Version;
use crate::key::EntityKey;

/// Time for which a token may start a live history.
pub const LIFE: Duration = Duration::from_secs(600);
/// Separates this use of a secret from all others.
const CONTEXT: &str = "berth stream token v1";
const MAC_BYTES: usize = 32;
/// Precedes the name of an end user, who would otherwise escape its limits by means of a token.
const END_USER: &str = "user:";

/// Makes and checks tokens: the expiry in seconds since 1970 (8 bytes), a BLAKE3 keyed hash (32 bytes), and the name of the
/// caller that it was made for, together in base64url. A version of the entity and a zero byte may precede the name.
pub(super) struct StreamTokens {
    /// The first one makes tokens. The others are accepted too, while one secret replaces another.
    keys: Vec<[u8; 32]>,
}

impl StreamTokens {
    pub(super) fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Self {
        Self { keys: secrets.into_iter().map(|secret| blake3::derive_key(CONTEXT, secret.as_bytes())).collect() }
    }

    /// Makes a token for the history of `entity`; `None` without a secret.
    pub(super) fn issue(
        &self,
        caller: &Principal,
        entity: &EntityKey,
        version: Option<Version>,
        now_seconds: u64,
    ) -> Option<String> {
        let expires = now_seconds + LIFE.as_secs();
        let binding = version.map_or_default(|version| format!("{version}\0"));
        let name = format!("{binding}{}{}", if caller.is_end_user { END_USER } else { "" }, caller.name);
        let mac = mac(self.keys.first()?, expires, entity, &name);
        let token = [&expires.to_le_bytes()[..], mac.as_bytes(), name.as_bytes()].concat();
        Some(URL_SAFE_NO_PAD.encode(token))
    }

    /// The caller that `token` was made for, with the permission to read `entity` alone. It has a name of its own, so that
    /// browsers do not use up the quota of whoever made their tokens.
    pub(super) fn check(&self, token: &str, entity: &EntityKey, now_seconds: u64) -> Result<Principal, Refusal> {
        let token = URL_SAFE_NO_PAD.decode(token).map_err(|_| Refusal::BadToken)?;
        let (expires, rest) = token.split_first_chunk().ok_or(Refusal::BadToken)?;
        let (said, name) = rest.split_first_chunk::<MAC_BYTES>().ok_or(Refusal::BadToken)?;
        let name = std::str::from_utf8(name).map_err(|_| Refusal::BadToken)?;
        let expires = u64::from_le_bytes(*expires);
        // Hashes of this type are compared in constant time.
        let is_ours = |key| mac(key, expires, entity, name) == blake3::Hash::from_bytes(*said);
        if !self.keys.iter().any(is_ours) {
            return Err(Refusal::BadToken);
        }
        if now_seconds >= expires {
            return Err(Refusal::Expired);
        }

        let bound = name.split_once('\0').and_then(|(version, name)| Some((version.parse::<Version>().ok()?, name)));
        let (version, name) = bound.map_or((None, name), |(version, name)| (Some(version), name));
        let principal = Principal::new(format!("stream:{name}"), Grants::read_one(entity, version));
        Ok(Principal { is_end_user: name.starts_with(END_USER), ..principal })
    }
}

fn mac(key: &[u8; 32], expires: u64, entity: &EntityKey, name: &str) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new_keyed(key);
    hasher.update(&expires.to_le_bytes());
    hasher.update(&(entity.as_str().len() as u64).to_le_bytes()).update(entity.as_str().as_bytes());
    hasher.update(name.as_bytes()).finalize()
}

impl std::fmt::Debug for StreamTokens {
    /// Omits the secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("StreamTokens")
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Role, Target};
    use super::*;

    const NOW: u64 = 1_767_225_600;

    fn entity(id: &str) -> EntityKey {
        EntityKey::new("cart", id).unwrap()
    }

    #[test]
    fn end_users_stay_end_users() {
        let tokens = StreamTokens::new(["secret"]);
        for is_end_user in [true, false] {
            let token = tokens.issue(&Principal { is_end_user, ..caller() }, &entity("a"), Some(7), NOW).unwrap();
            assert_eq!(tokens.check(&token, &entity("a"), NOW).unwrap().is_end_user, is_end_user);
        }
    }

    fn caller() -> Principal {
        Principal::new("key:shop", Grants::all())
    }

    #[test]
    fn a_token_reads_its_entity_until_it_expires() {
        let tokens = StreamTokens::new(["one secret"]);
        let token = tokens.issue(&caller(), &entity("alice"), Some(7), NOW).unwrap();
        let last = NOW + LIFE.as_secs() - 1;
        let principal = tokens.check(&token, &entity("alice"), last).unwrap();
        assert_eq!(&*principal.name, "stream:key:shop");
        assert_eq!(principal.grants.bound_version(), Some(7));
        assert!(principal.grants.allow(Role::Read, Target::Entity(&entity("alice"))));
        assert!(!principal.grants.allow(Role::Write, Target::Entity(&entity("alice"))));
        assert!(!principal.grants.allow(Role::Read, Target::Entity(&entity("alice2"))));
        assert_eq!(tokens.check(&token, &entity("alice"), last + 1), Err(Refusal::Expired));
        assert_eq!(tokens.check(&token, &entity("bob"), NOW), Err(Refusal::BadToken));
        assert_eq!(tokens.check(&token, &entity("alice2"), NOW), Err(Refusal::BadToken));
        assert_eq!(tokens.check(&token, &entity("carol"), NOW), Err(Refusal::BadToken), "an id of the same length");
    }

    #[test]
    fn another_secret_is_accepted_only_while_it_is_configured() {
        let token = StreamTokens::new(["old"]).issue(&caller(), &entity("alice"), None, NOW).unwrap();
        let is_accepted =
            |secrets: &[&str]| StreamTokens::new(secrets.iter().copied()).check(&token, &entity("alice"), NOW).is_ok();
        assert!(is_accepted(&["new", "old"]) && !is_accepted(&["new"]) && !is_accepted(&[]));
        assert_eq!(StreamTokens::new([]).issue(&caller(), &entity("alice"), None, NOW), None);
    }

    #[test]
    fn every_changed_character_is_noticed() {
        let tokens = StreamTokens::new(["one secret"]);
        let token = tokens.issue(&caller(), &entity("alice"), Some(7), NOW).unwrap();
        for place in 0..token.len() {
            let other = if token.as_bytes()[place] == b'A' { "B" } else { "A" };
            let changed = [&token[..place], other, &token[place + 1..]].concat();
            assert!(tokens.check(&changed, &entity("alice"), NOW).is_err(), "{place}");
            assert!(tokens.check(&token[..place], &entity("alice"), NOW).is_err(), "{place} characters");
        }
    }
}
