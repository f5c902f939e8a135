//! The cluster's own certificate authority, which issues the certificates of its pods.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};

/// DNS name in the certificate of every pod, beside the name or address of its machine. Pods expect it of each other.
pub(super) const POD_NAME: &str = "berth-pod";

pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its common name.
    name: String,
    /// PEM
    pub(super) certificate: String,
    pub(super) key: String,
}

/// PEM
pub(super) struct Certificate {
    pub(super) certificate: String,
    pub(super) key: String,
}

impl Authority {
    pub(super) fn new() -> anyhow::Result<Self> {
        Self::of(KeyPair::generate()?)
    }

    /// Restores an authority from its key. Certificates that it has issued stay valid, because its name derives from the key.
    pub(super) fn of_key(pem: &str) -> anyhow::Result<Self> {
        Self::of(KeyPair::from_pem(pem)?)
    }

    fn of(key: KeyPair) -> anyhow::Result<Self> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // Two authorities with the same name would be taken for one that has changed its key.
        let id = blake3::hash(key.public_key_raw()).to_hex();
        let name = format!("Berth {}", &id[..16]);
        params.distinguished_name.push(DnType::CommonName, &name);
        let (certificate, pem) = (params.self_signed(&key)?.pem(), key.serialize_pem());
        Ok(Self { issuer: Issuer::new(params, key), name, certificate, key: pem })
    }

    /// True if a certificate in a PEM file has this authority's name, as its own does and those that it has issued.
    pub(super) fn is_named_in(&self, pem: &str) -> bool {
        let mut sections =
            pem.split("-----").filter_map(|part| STANDARD.decode(part.split_whitespace().collect::<String>()).ok());
        sections.any(|der| der.windows(self.name.len()).any(|window| window == self.name.as_bytes()))
    }

    /// Issues a certificate for the pods of one machine. It is for clients and servers, because pods are both.
    pub(super) fn issue(&self, host: &str) -> anyhow::Result<Certificate> {
        let mut params = CertificateParams::new(vec![host.to_owned(), POD_NAME.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, host);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&params)
    }

    /// Issues a certificate for an HTTPS port with these names or addresses. Its holder cannot pass for a pod.
    pub(super) fn issue_to_server(&self, hosts: &[&str]) -> anyhow::Result<Certificate> {
        let mut params = CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>())?;
        params.distinguished_name.push(DnType::CommonName, "Berth");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        self.sign(&params)
    }

    fn sign(&self, params: &CertificateParams) -> anyhow::Result<Certificate> {
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Certificate { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}
