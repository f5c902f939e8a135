//! Makes and verifies the signatures of Standard Webhooks: HMAC-SHA256 of `ID.TIMESTAMP.BODY`. Pure.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use http::HeaderMap;
use ring::hmac;

use crate::driver::Secret;

pub(super) const ID: &str = "webhook-id";
pub(super) const TIMESTAMP: &str = "webhook-timestamp";
pub(super) const SIGNATURE: &str = "webhook-signature";

const KEY_BYTES_MIN: usize = 24;
/// With these limits, a request that nobody has signed causes little work.
const KEYS_MAX: usize = 4;
const SIGNATURES_MAX: usize = 4;
const ID_BYTES_MAX: usize = 256;

/// The current key, and others during a rotation. A request is signed with all of them, and accepted with any.
pub(super) struct Keys(Vec<hmac::Key>);

/// What the headers of a request claim.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    pub id: &'a str,
    timestamp: &'a str,
    signatures: Vec<Vec<u8>>,
}

impl Keys {
    /// Parses keys that are separated by spaces or lines.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let key = |word: &str| {
            let encoded = Secret::new(word.strip_prefix("whsec_")?);
            let bytes = STANDARD_NO_PAD.decode(encoded.expose().trim_end_matches('=')).ok()?;
            (bytes.len() >= KEY_BYTES_MIN).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
        };
        let keys: Option<Vec<_>> = text.split_whitespace().map(key).collect();
        keys.filter(|keys| (1..=KEYS_MAX).contains(&keys.len())).map(Self).ok_or(
            "must have one to four keys, each `whsec_` and at least 24 bytes in base64; make one with \
             `echo whsec_$(openssl rand -base64 32)`",
        )
    }

    /// The value of the header [`SIGNATURE`].
    pub(super) fn sign(&self, id: &str, timestamp: &str, body: &[u8]) -> String {
        let content = content(id, timestamp, body);
        let signature = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, &content)));
        self.0.iter().map(signature).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn verify(&self, claim: &Claim<'_>, body: &[u8]) -> bool {
        let content = content(claim.id, claim.timestamp, body);
        let is_valid = |signature: &Vec<u8>| self.0.iter().any(|key| hmac::verify(key, &content, signature).is_ok());
        claim.signatures.iter().any(is_valid)
    }
}

impl<'a> Claim<'a> {
    /// Reads the headers, and checks their time against `now`, in seconds since 1970.
    pub(super) fn parse(headers: &'a HeaderMap, now: i64, tolerance: Duration) -> Result<Self, String> {
        let header = |name: &str| {
            let value = headers.get(name).and_then(|value| value.to_str().ok()).filter(|value| !value.is_empty());
            value.ok_or_else(|| format!("the header {name} is missing; sign the request as in Standard Webhooks"))
        };
        let (id, timestamp) = (header(ID)?, header(TIMESTAMP)?);
        if id.len() > ID_BYTES_MAX {
            return Err(format!("{ID} is longer than {ID_BYTES_MAX} bytes"));
        }
        let seconds: i64 = timestamp.parse().map_err(|_| format!("{TIMESTAMP} must be whole seconds since 1970"))?;
        if seconds.abs_diff(now) > tolerance.as_secs() {
            let limit = tolerance.as_secs();
            return Err(format!(
                "{TIMESTAMP} is more than {limit} s from this server's time, {now}; sign each attempt anew"
            ));
        }
        // Other versions, such as the asymmetric `v1a`, may stand beside ours.
        let decode = |word: &str| STANDARD.decode(word.strip_prefix("v1,")?).ok();
        let signatures = header(SIGNATURE)?.split(' ').filter_map(decode).take(SIGNATURES_MAX).collect();
        Ok(Self { id, timestamp, signatures })
    }
}

fn content(id: &str, timestamp: &str, body: &[u8]) -> Vec<u8> {
    [id.as_bytes(), timestamp.as_bytes(), body].join(&b'.')
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    const NEW: &str = "whsec_AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

    fn signed(keys: &str, timestamp: &str) -> HeaderMap {
        let signature = format!("v1a,AAAA {}", Keys::parse(keys).unwrap().sign("one", timestamp, b"{}"));
        let headers = [(ID, "one"), (TIMESTAMP, timestamp), (SIGNATURE, &signature)];
        headers.into_iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    fn accepts(keys: &str, headers: &HeaderMap, body: &[u8]) -> bool {
        let claim = Claim::parse(headers, 1000, Duration::from_secs(300));
        claim.is_ok_and(|claim| Keys::parse(keys).unwrap().verify(&claim, body))
    }

    #[test]
    fn either_side_may_rotate_its_keys_first() {
        let both = format!("{NEW}\n{OLD}");
        for (sender, receiver, expected) in
            [(&*both, OLD, true), (&both, NEW, true), (OLD, &both, true), (OLD, NEW, false)]
        {
            assert_eq!(accepts(receiver, &signed(sender, "1000"), b"{}"), expected);
        }
    }

    #[test]
    fn id_time_and_body_are_all_signed() {
        assert!(!accepts(NEW, &signed(NEW, "1000"), b"{} "));
        for (name, value) in [(ID, "two"), (TIMESTAMP, "1001")] {
            let mut headers = signed(NEW, "1000");
            headers.insert(name, value.parse().unwrap());
            assert!(!accepts(NEW, &headers, b"{}"), "{name}");
        }
    }

    #[test]
    fn the_tolerance_holds_in_both_directions() {
        for (timestamp, expected) in [("699", false), ("700", true), ("1300", true), ("1301", false), ("1e3", false)] {
            assert_eq!(accepts(NEW, &signed(NEW, timestamp), b"{}"), expected, "{timestamp}");
        }
    }

    #[test]
    fn short_and_malformed_keys_are_refused() {
        for text in ["", "whsec_AAAA", &OLD[6..], &format!("{OLD} whsec_!"), &[OLD; 5].join(" ")] {
            assert!(Keys::parse(text).is_err(), "{text}");
        }
    }
}
