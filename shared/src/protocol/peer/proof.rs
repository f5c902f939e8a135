//! Proves that both sides know the same secret without sending it: BLAKE3, keyed with the secret, over both greetings. Each
//! greeting contains a nonce, so a proof is worthless on another connection, and neither side can echo the other's. The client
//! proves itself first, so that merely connecting yields nothing to test guesses against.
//!
//! The same hash gives the key with which both sides authenticate the TLS connection that follows.

/// Size of the nonce that each side sends.
pub(super) const NONCE_BYTES: usize = 32;
pub(super) type Nonce = [u8; NONCE_BYTES];

/// Separates these proofs from any other use of the same secret.
const CONTEXT: &str = "berth peer handshake v1 shared secret";

/// The proofs of both sides for one connection.
pub(super) struct Proofs {
    client: blake3::Hash,
    server: blake3::Hash,
    tls_key: blake3::Hash,
}

impl Proofs {
    /// Computes the proofs from the greetings of client and server, including their prefixes.
    pub(super) fn new(secret: &str, client_greeting: &[u8], server_greeting: &[u8]) -> Self {
        let key = blake3::derive_key(CONTEXT, secret.as_bytes());
        let proof = |side: u8| {
            let mut hasher = blake3::Hasher::new_keyed(&key);
            hasher.update(&[side]);
            for greeting in [client_greeting, server_greeting] {
                hasher.update(&(greeting.len() as u64).to_le_bytes()).update(greeting);
            }
            hasher.finalize()
        };
        Self { client: proof(b'c'), server: proof(b's'), tls_key: proof(b'k') }
    }

    pub(super) fn of_client(&self) -> [u8; 32] {
        *self.client.as_bytes()
    }

    pub(super) fn of_server(&self) -> [u8; 32] {
        *self.server.as_bytes()
    }

    /// Unlike the proofs, it is never sent.
    pub(super) fn tls_key(&self) -> &[u8; 32] {
        self.tls_key.as_bytes()
    }

    pub(super) fn is_of_client(&self, said: &[u8]) -> bool {
        is(self.client, said)
    }

    pub(super) fn is_of_server(&self, said: &[u8]) -> bool {
        is(self.server, said)
    }
}

/// Hashes of this type are compared in constant time.
fn is(expected: blake3::Hash, said: &[u8]) -> bool {
    <[u8; 32]>::try_from(said).is_ok_and(|said| blake3::Hash::from_bytes(said) == expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_of_one_secret_one_side_and_one_connection() {
        let proofs = Proofs::new("secret", b"client", b"server");
        assert!(proofs.is_of_client(&proofs.of_client()) && proofs.is_of_server(&proofs.of_server()));
        assert!(!proofs.is_of_server(&proofs.of_client()) && !proofs.is_of_client(&proofs.of_server()));
        for other in [
            Proofs::new("secreT", b"client", b"server"),
            Proofs::new("secret", b"clienT", b"server"),
            Proofs::new("secret", b"client", b"serveR"),
            Proofs::new("secret", b"clients", b"erver"),
        ] {
            assert!(!proofs.is_of_client(&other.of_client()) && !proofs.is_of_server(&other.of_server()));
            assert_ne!(proofs.tls_key(), other.tls_key());
        }
        assert!(!proofs.is_of_client(b"") && !proofs.is_of_client(&proofs.of_client()[..31]));
    }

    #[test]
    fn proofs_have_these_bytes() {
        let proofs = Proofs::new("secret", b"client", b"server");
        let hex = |bytes: [u8; 32]| blake3::Hash::from_bytes(bytes).to_hex().to_string();
        assert_eq!(hex(proofs.of_client()), "da63febcd8a9770a365275c00a5138983ac60a2df09424da1f0b9040d399991e");
        assert_eq!(hex(*proofs.tls_key()), "f05ae757ac20bbffcbd4b363f48e8826b578993d277e131d9868c5a8c4fa4d90");
        assert_eq!(hex(proofs.of_server()), "6fe6567329cc254ffc97f31ac248ed82d6cf49441c11417943d37429958683fa");
    }
}
