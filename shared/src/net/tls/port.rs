//! Server TLS of an HTTP port. Clients present no certificate.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsAcceptor;

use super::expiry::{Expiry, Validity};
use super::identity::Identity;
use super::{provider, wall};
use crate::process::config::{self, Validate, allow};
use crate::process::private;
use crate::process::watched::{self, Watched};
use crate::seam::Seams;
use crate::seam::network::Stream;

/// Files with the certificate of a port. Without one, the port speaks plain HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PortConfig {
    /// PEM file with the certificate and the intermediate ones.
    pub certificate_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
}

impl Validate for PortConfig {
    fn validate(&self) -> Result<(), config::Error> {
        let both = self.certificate_file.is_some() == self.key_file.is_some();
        let key = if self.key_file.is_some() { "certificate_file" } else { "key_file" };
        allow(both, key, "no value", "file names, because certificate_file and key_file must be set together")
    }
}

/// Server side of TLS on a port. Cheap to clone.
#[derive(Clone)]
pub struct PortTls(Watched<Loaded>);

struct Loaded {
    config: Arc<ServerConfig>,
    validity: Option<Validity>,
}

impl PortTls {
    /// Reads the certificate; `None` if none is configured. The files are read again when they change, for new connections.
    pub async fn start(config: &PortConfig, seams: &Seams) -> Result<Option<Self>, watched::Error> {
        let (Some(certificate), Some(key)) = (config.certificate_file.clone(), config.key_file.clone()) else {
            return Ok(None);
        };
        private::warn_if_open(vec![key.clone()], seams).await;
        let of = seams.clone();
        let parse = move |contents: &[Vec<u8>]| match contents {
            [certificates, key] => load(certificates, key, &of),
            _ => Err("two files are needed".to_owned()),
        };
        Ok(Some(Self(Watched::start(vec![certificate, key], seams, parse).await?)))
    }

    pub fn expiry(&self, seams: &Seams) -> Expiry {
        let loaded = self.0.clone();
        Expiry::new(move || loaded.get().validity, seams)
    }

    /// Does the handshake with one client. The caller limits the time.
    pub async fn greet(&self, stream: Stream) -> io::Result<Stream> {
        let config = self.0.get().config.clone();
        Ok(Box::new(TlsAcceptor::from(config).accept(stream).await?))
    }
}

fn load(certificates: &[u8], key: &[u8], seams: &Seams) -> Result<Loaded, String> {
    let Identity { chain, key } = Identity::parse(certificates, key)?;
    let validity = Validity::of(&chain, &[]);
    let said = |error: rustls::Error| error.to_string();
    let mut config = ServerConfig::builder_with_details(provider(), wall(seams))
        .with_safe_default_protocol_versions()
        .map_err(said)?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .map_err(said)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Loaded { config: Arc::new(config), validity })
}

impl fmt::Debug for PortTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PortTls").finish_non_exhaustive()
    }
}
