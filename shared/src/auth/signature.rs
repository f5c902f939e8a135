//! Verifies token signatures with ring. Berth signs nothing. Symmetric keys are refused, because whoever can verify with them can
//! also sign. The token library's own check is not used: it takes one provider for the whole process, which is a user's to choose.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::signature::{self as with, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};

/// True if the last part of `token` is a signature of the parts before it, by this key and algorithm.
pub(super) fn is_valid(token: &[u8], algorithm: Algorithm, key: &DecodingKey) -> bool {
    let Some(dot) = token.iter().rposition(|byte| *byte == b'.') else { return false };
    let (message, Ok(signature)) = (&token[..dot], URL_SAFE_NO_PAD.decode(&token[dot + 1..])) else { return false };
    match key_of(algorithm, key) {
        Some(Key::Rsa(parameters, key)) => key.verify(parameters, message, &signature).is_ok(),
        Some(Key::Other(key)) => key.verify(message, &signature).is_ok(),
        None => false,
    }
}

enum Key {
    Rsa(&'static RsaParameters, RsaPublicKeyComponents<Vec<u8>>),
    Other(UnparsedPublicKey<Vec<u8>>),
}

fn key_of(algorithm: Algorithm, key: &DecodingKey) -> Option<Key> {
    if key.family() != algorithm.family() {
        return None;
    }
    match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            let parameters = match algorithm {
                Algorithm::RS256 => &with::RSA_PKCS1_2048_8192_SHA256,
                Algorithm::RS384 => &with::RSA_PKCS1_2048_8192_SHA384,
                Algorithm::RS512 => &with::RSA_PKCS1_2048_8192_SHA512,
                Algorithm::PS256 => &with::RSA_PSS_2048_8192_SHA256,
                Algorithm::PS384 => &with::RSA_PSS_2048_8192_SHA384,
                Algorithm::PS512 => &with::RSA_PSS_2048_8192_SHA512,
                _ => return None,
            };
            // ring takes numbers without leading zeros, which some issuers write.
            let plain = |number: &[u8]| number.iter().copied().skip_while(|byte| *byte == 0).collect();
            Some(Key::Rsa(parameters, RsaPublicKeyComponents { n: plain(n), e: plain(e) }))
        }
        DecodingKeyKind::SecretOrDer(bytes) => {
            let checked_with: &'static dyn VerificationAlgorithm = match algorithm {
                Algorithm::ES256 => &with::ECDSA_P256_SHA256_FIXED,
                Algorithm::ES384 => &with::ECDSA_P384_SHA384_FIXED,
                Algorithm::EdDSA => &with::ED25519,
                _ => return None,
            };
            Some(Key::Other(UnparsedPublicKey::new(checked_with, bytes.clone())))
        }
    }
}
