//! Remembers the tokens that a key set has verified, because a signature costs about as much as the rest of a read. It keeps no
//! token, only its hash, and never a refusal, so only an issuer can fill it.

use std::collections::HashMap;
use std::ops::Range;

use parking_lot::RwLock;

use super::Principal;

/// Limit on the total length of the remembered tokens of one key set. A principal takes memory in proportion to its token.
const BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub(super) struct Verified(RwLock<Tokens>);

#[derive(Debug, Default)]
struct Tokens {
    /// Each principal, with the seconds since 1970 in which its token is known to be valid.
    by_hash: HashMap<blake3::Hash, (Principal, Range<f64>)>,
    bytes: usize,
}

impl Verified {
    /// Calls `verify` unless the token is remembered for this resource and time. That also returns the end of the token's validity.
    pub(super) fn get_or_verify<E>(
        &self,
        resource: Option<&str>,
        token: &[u8],
        now: f64,
        verify: impl FnOnce() -> Result<(Principal, f64), E>,
    ) -> Result<Principal, E> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&resource.map_or(u64::MAX, |resource| resource.len() as u64).to_le_bytes());
        let hash = hasher.update(resource.unwrap_or_default().as_bytes()).update(token).finalize();
        if let Some((principal, _)) = self.0.read().by_hash.get(&hash).filter(|(_, valid)| valid.contains(&now)) {
            return Ok(principal.clone());
        }
        let (principal, end) = verify()?;
        let mut tokens = self.0.write();
        // Starting afresh costs each user one more verification, and needs no order of use.
        let forgotten = (tokens.bytes + token.len() > BYTES_MAX).then(|| std::mem::take(&mut *tokens));
        if tokens.by_hash.insert(hash, (principal.clone(), now..end)).is_none() {
            tokens.bytes += token.len();
        }
        // Other requests need not wait until those are freed.
        drop(tokens);
        drop(forgotten);
        Ok(principal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::grants::Grants;

    #[test]
    fn a_token_is_verified_once_until_the_memory_is_full() {
        let verified = Verified::default();
        let is_verified_anew = |token: &[u8]| {
            let mut is_anew = false;
            let verify = || {
                is_anew = true;
                Ok::<_, ()>((Principal::new("jwt:ann", Grants::parse_known([], "ann")), 9.0))
            };
            verified.get_or_verify(None, token, 1.0, verify).unwrap();
            is_anew
        };
        assert_eq!([b"a", b"a", b"b", b"a"].map(|token| is_verified_anew(token)), [true, false, true, false]);
        assert!(is_verified_anew(&vec![0; BYTES_MAX - 1]));
        assert!(is_verified_anew(b"a"));
    }
}
