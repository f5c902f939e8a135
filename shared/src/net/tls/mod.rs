//! TLS with rustls and ring, for the public port, between pods and for fetching key sets. PEM files are reloaded when they
//! change. The clock is the seam's. Sessions are never resumed, so that no connection outlives the certificate it was
//! authenticated with.

mod expiry;
mod identity;
mod network;
mod permissive;
mod port;
mod roots;
mod shared_key;
mod stream;
mod trusted;
mod verify;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::process::config::Environment;
use crate::process::watched;
use crate::seam::network::Stream;
use crate::seam::{Clock, Seams};

pub use expiry::{Certificates, Expiring, Expiry};
pub use network::{MutualConfig, TlsNetwork};
pub(crate) use permissive::PermissiveNetwork;
pub use port::{PortConfig, PortTls};
pub(crate) use shared_key::SharedKey;

/// Failure to set up TLS.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    File(#[from] watched::Error),
    #[error("TLS cannot be set up: {0}")]
    Rustls(#[from] rustls::Error),
    #[error("{file}: {why}")]
    Senseless { file: String, why: String },
}

/// Checks that a certificate and a key, both in PEM form, can be read and belong together.
pub fn check_pair(certificates: &[u8], key: &[u8]) -> Result<(), String> {
    certified(certificates, key).map(drop)
}

fn certified(certificates: &[u8], key: &[u8]) -> Result<CertifiedKey, String> {
    let identity::Identity { chain, key } = identity::Identity::parse(certificates, key)?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(|error| error.to_string())
}

#[expect(deprecated, reason = "ring is the only provider; see deny.toml")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The seam's wall clock for TLS.
#[derive(Debug)]
struct Wall(Arc<dyn Clock>);

impl TimeProvider for Wall {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_micros(self.0.wall_micros())))
    }
}

fn wall(seams: &Seams) -> Arc<dyn TimeProvider> {
    Arc::new(Wall(seams.clock.clone()))
}

/// Authorities that are trusted for servers outside the cluster.
#[derive(Clone, Debug)]
pub struct Trust(Arc<ClientConfig>);

impl Trust {
    /// Trusts the authorities of Mozilla's list, of the operating system, and of `SSL_CERT_FILE` and `SSL_CERT_DIR`. `more` are
    /// further variables that may name a PEM file. Blocks while it reads the files.
    pub fn system(environment: &Environment, more: &[&str], seams: &Seams) -> Result<Self, Error> {
        Ok(Self::of(roots::collect(environment, more)?, seams)?)
    }

    /// Trusts only the authorities in `file` if there is one, and otherwise those of [`Self::system`].
    pub async fn file_or_system(file: Option<&Path>, environment: &Environment, seams: &Seams) -> Result<Self, Error> {
        if let Some(file) = file {
            return Self::file(file, seams).await;
        }
        let (environment, of) = (environment.clone(), seams.clone());
        seams.spawner.blocking(move || Self::system(&environment, &[], &of)).await
    }

    /// Trusts the authorities in a PEM file.
    async fn file(file: &Path, seams: &Seams) -> Result<Self, Error> {
        let contents = watched::read_once(file, seams).await?;
        let senseless = |why| Error::Senseless { file: file.display().to_string(), why };
        Ok(Self::of(identity::authorities(&contents).map_err(senseless)?, seams)?)
    }

    /// Also presents this certificate and key, both in PEM form, to servers that ask for one.
    pub fn with_identity(&self, certificates: &[u8], key: &[u8]) -> Result<Self, String> {
        let certified = certified(certificates, key)?;
        let mut config = self.config();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok(Self(Arc::new(config)))
    }

    /// The configuration, for libraries that make their own connections.
    pub fn config(&self) -> ClientConfig {
        ClientConfig::clone(&self.0)
    }

    /// Client configuration that negotiates this protocol, such as `h2`.
    pub(crate) fn client(&self, protocol: &[u8]) -> Arc<ClientConfig> {
        let mut config = ClientConfig::clone(&self.0);
        config.alpn_protocols = vec![protocol.to_vec()];
        Arc::new(config)
    }

    /// Does the TLS handshake with the server `host` over `stream`.
    pub async fn greet(&self, host: &str, stream: Stream) -> io::Result<Stream> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(invalid)?;
        Ok(Box::new(TlsConnector::from(self.client(b"http/1.1")).connect(name, stream).await?))
    }

    fn of(roots: RootCertStore, seams: &Seams) -> Result<Self, rustls::Error> {
        let mut config = ClientConfig::builder_with_details(provider(), wall(seams))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        Ok(Self(Arc::new(config)))
    }
}

/// Wraps an error of TLS for a stream. Its kind distinguishes it from a closed connection.
fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
pub(crate) mod tests;
