//! TLS 1.3 between two sides that already share a key, without certificates. rustls takes no pre-shared keys, so both sides
//! use theirs as an Ed25519 key, and accept only its public key from the other side (RFC 7250). Nothing here expires, so the
//! time that rustls reads has no effect.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::sign::any_eddsa_type;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, ServerConfig,
    SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{invalid, provider};
use crate::seam::network::Stream;

/// The bytes before an Ed25519 key in PKCS #8 (RFC 8410, section 10.3).
const PKCS8_PREFIX: [u8; 16] = *b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The key with which both sides of one connection sign their handshake.
pub(crate) struct SharedKey {
    own: Arc<CertifiedKey>,
    verifier: Arc<Verifier>,
}

/// Accepts only the holder of one key.
#[derive(Debug)]
struct Verifier {
    public_key: SubjectPublicKeyInfoDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SharedKey {
    pub(crate) fn new(key: &[u8; 32]) -> io::Result<Self> {
        let signer = any_eddsa_type(&PrivatePkcs8KeyDer::from([&PKCS8_PREFIX[..], key].concat())).map_err(invalid)?;
        let public_key = signer.public_key().ok_or_else(|| invalid("the key of TLS has no public key"))?.to_vec();

        let own = CertifiedKey::new(vec![CertificateDer::from(public_key.clone())], signer);
        let algorithms = provider().signature_verification_algorithms;
        Ok(Self { own: Arc::new(own), verifier: Arc::new(Verifier { public_key: public_key.into(), algorithms }) })
    }

    /// Does a client's handshake.
    pub(crate) async fn connect(self, stream: Stream) -> io::Result<Stream> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(invalid)?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(self.own)));
        config.resumption = Resumption::disabled();

        let name = ServerName::try_from("berth").map_err(invalid)?;
        // Boxed, because TLS has much state.
        Ok(Box::new(Box::pin(TlsConnector::from(Arc::new(config)).connect(name, stream)).await?))
    }

    /// Does a server's handshake.
    pub(crate) async fn accept(self, stream: Stream) -> io::Result<Stream> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(invalid)?
            .with_client_cert_verifier(self.verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(self.own)));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;

        Ok(Box::new(Box::pin(TlsAcceptor::from(Arc::new(config)).accept(stream)).await?))
    }
}

impl Verifier {
    fn check_key(&self, presented: &[u8]) -> Result<(), Error> {
        let is_ours = presented == &self.public_key[..];
        if is_ours { Ok(()) } else { Err(CertificateError::ApplicationVerificationFailure.into()) }
    }

    fn check_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.public_key, signed, &self.algorithms)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(end_entity).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(end_entity).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A side that has the key `own`, and accepts `accepted`.
    fn side(own: u8, accepted: u8) -> SharedKey {
        let [own, accepted] = [own, accepted].map(|byte| SharedKey::new(&[byte; 32]).unwrap());
        SharedKey { own: own.own, verifier: accepted.verifier }
    }

    /// A side that presents the public key of 1, and signs with 2.
    fn impostor() -> SharedKey {
        let genuine = side(1, 1);
        let own = CertifiedKey::new(genuine.own.cert.clone(), side(2, 2).own.key.clone());
        SharedKey { own: Arc::new(own), ..genuine }
    }

    /// Whether the client has accepted the server, and the server the client.
    async fn meet(client: SharedKey, server: SharedKey) -> (bool, bool) {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let (connected, accepted) = tokio::join!(client.connect(Box::new(near)), server.accept(Box::new(far)));
        (connected.is_ok(), accepted.is_ok())
    }

    #[tokio::test]
    async fn both_sides_must_hold_the_key() {
        assert_eq!(meet(side(1, 1), side(1, 1)).await, (true, true));
        for stranger in [|| side(2, 1), impostor] {
            assert!(!meet(side(1, 1), stranger()).await.0);
            assert!(!meet(stranger(), side(1, 1)).await.1);
        }
    }
}
