//! Checks a server's certificate as libpq does, where rustls alone would be stricter. `sslmode` can ask for only the authority,
//! or for nothing. The server must still prove that it has the certificate's key, on which SCRAM's channel binding relies.
//!
//! PostgreSQL's manual makes certificates that are their own authority, have version 1, or have the host only as their common
//! name. These count only under the user's own authorities, and only without name constraints, which rustls would not apply.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::certificate::{self, Certificate};

#[derive(Debug)]
struct Verifier {
    /// Empty if nothing is checked.
    trusted: Vec<CertificateDer<'static>>,
    authorities: RootCertStore,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Makes `config` check the server against `ca_file`. Without one, it accepts any certificate.
pub(super) fn install(config: &mut ClientConfig, ca_file: Option<&Path>, checks_name: bool) -> Result<(), String> {
    let trusted = ca_file.map(certificate::read).transpose()?.unwrap_or_default();
    let mut authorities = RootCertStore::empty();
    for certificate in &trusted {
        authorities.add(certificate.clone()).map_err(|error| error.to_string())?;
    }
    let algorithms = config.crypto_provider().signature_verification_algorithms;
    config.dangerous().set_certificate_verifier(Arc::new(Verifier { trusted, authorities, checks_name, algorithms }));
    Ok(())
}

impl Verifier {
    fn is_constrained(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        self.authorities.roots.iter().any(|root| root.name_constraints.is_some())
            || intermediates.iter().any(|other| Certificate::parse(other).is_none_or(|other| other.constrains_names()))
    }

    fn has_signed(&self, certificate: &Certificate) -> bool {
        let mut authorities = self.trusted.iter().filter_map(|authority| Certificate::parse(authority));
        authorities.any(|authority| certificate.is_signed_by(&authority, self.algorithms.all))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.is_empty() {
            return Ok(ServerCertVerified::assertion());
        }
        let plain = Certificate::parse(certificate).filter(|_| !self.is_constrained(intermediates));
        match &plain {
            Some(plain) if self.trusted.iter().any(|trusted| trusted[..] == certificate[..]) => {
                plain.check_time(now)?;
            }
            Some(plain) if plain.is_version_1() && self.has_signed(plain) => plain.check_time(now)?,
            Some(plain) if plain.is_version_1() => return Err(CertificateError::UnknownIssuer.into()),
            _ => {
                let (parsed, algorithms) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
                verify_server_cert_signed_by_trust_anchor(&parsed, &self.authorities, intermediates, now, algorithms)?;
            }
        }
        match plain.filter(|plain| !plain.has_alternative_names()) {
            _ if !self.checks_name => {}
            Some(plain) if plain.has_common_name(&name.to_str()) => {}
            Some(_) => return Err(CertificateError::NotValidForName.into()),
            None => verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(refused) = refused_by_rustls(certificate) else {
            return verify_tls12_signature(message, certificate, signature, &self.algorithms);
        };
        let mut schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        match schemes.any(|(_, algorithms)| refused.has_signed(message, signature.signature(), algorithms)) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match refused_by_rustls(certificate).and_then(|refused| refused.public_key()) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms),
            None => verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn refused_by_rustls(certificate: &CertificateDer<'_>) -> Option<Certificate> {
    ParsedCertificate::try_from(certificate).err().and_then(|_| Certificate::parse(certificate))
}
