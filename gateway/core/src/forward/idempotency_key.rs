//! Idempotency keys that the gateway generates for commands without one (rule G1): `gw-<created>-<random>`, in hexadecimal. The
//! creation time lets every node tell an expired key from a new one. Pure.

use berth_shared::protocol::message::KeyOrigin;
use bytes::Bytes;
use http::HeaderValue;

const PREFIX: &str = "gw-";
const CREATED_DIGITS: usize = 16;
const RANDOM_DIGITS: usize = 32;
const KEY_BYTES: usize = PREFIX.len() + CREATED_DIGITS + 1 + RANDOM_DIGITS;

/// Creates a key from its creation time (microseconds since 1970) and 128 random bits.
pub(crate) fn make(created_micros: u64, random: u128) -> HeaderValue {
    let mut key = vec![b'-'; KEY_BYTES];
    let (prefix, rest) = key.split_at_mut(PREFIX.len());
    prefix.copy_from_slice(PREFIX.as_bytes());
    put_hex(&mut rest[..CREATED_DIGITS], &created_micros.to_be_bytes());
    put_hex(&mut rest[CREATED_DIGITS + 1..], &random.to_be_bytes());
    visible(key.into())
}

/// The origin of a key. A client may send back one that a gateway has made.
pub(crate) fn origin(key: &str) -> KeyOrigin {
    match created_micros(key) {
        Some(created_micros) => KeyOrigin::Gateway { created_micros },
        None => KeyOrigin::Client,
    }
}

fn created_micros(key: &str) -> Option<u64> {
    let (created, rest) = key.strip_prefix(PREFIX)?.split_at_checked(CREATED_DIGITS)?;
    let random: &[u8; RANDOM_DIGITS] = rest.strip_prefix('-')?.as_bytes().try_into().ok()?;
    // Without an early exit, the compiler checks many digits at once.
    let hexadecimal = |text: &[u8]| text.iter().fold(true, |all, byte| all & matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if hexadecimal(created.as_bytes()) && hexadecimal(random) { u64::from_str_radix(created, 16).ok() } else { None }
}

fn put_hex(out: &mut [u8], bytes: &[u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for (pair, byte) in out.as_chunks_mut().0.iter_mut().zip(bytes) {
        *pair = [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 0xf)]];
    }
}

fn visible(key: Bytes) -> HeaderValue {
    HeaderValue::from_maybe_shared(key).unwrap_or_else(|_| unreachable!("hexadecimal digits and hyphens are visible"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_made_key_says_when_it_was_made(created_micros: u64, random: u128) {
            let key = make(created_micros, random);
            prop_assert_eq!(origin(key.to_str().unwrap()), KeyOrigin::Gateway { created_micros });
        }

        #[test]
        fn any_other_key_is_the_clients(key in "[!-~]{1,60}") {
            prop_assert_eq!(origin(&key), KeyOrigin::Client);
        }
    }

    #[test]
    fn only_the_exact_shape_is_a_gateways() {
        let key = make(1_767_225_600_000_000, 7);
        assert_eq!(key, "gw-0006474846204000-00000000000000000000000000000007");
        for other in [
            "gw-",
            "gw-0006474846204000-7",
            "GW-0006474846204000-00000000000000000000000000000007",
            "gw-000647484620400A-00000000000000000000000000000007",
        ] {
            assert_eq!(origin(other), KeyOrigin::Client, "{other}");
        }
    }
}
