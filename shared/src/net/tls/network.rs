//! Mutual TLS between pods, as a network that wraps the streams of another. Both sides present a certificate of the cluster's
//! authority; `verify` decides what is accepted.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::expiry::{Expiry, Validity};
use super::identity::{self, Identity};
use super::stream::ServerStream;
use super::trusted::{Other, Trusted};
use super::verify::{Clients, Names, Servers};
use super::{invalid, provider, wall};
use crate::process::watched::{self, Watched};
use crate::seam::Seams;
use crate::seam::dns::Resolver;
use crate::seam::network::{Listener, Network, Stream};

/// Files with the certificates of a pod.
#[derive(Clone, Debug)]
pub struct MutualConfig {
    /// Its own certificate and the intermediate ones.
    pub certificate_file: PathBuf,
    pub key_file: PathBuf,
    /// The cluster's authority, or several while one replaces another.
    pub ca_file: PathBuf,
    /// DNS names, one of which a pod's certificate must have. Empty accepts any.
    pub names: Vec<String>,
}

/// Wraps the streams of another network in mutual TLS.
#[derive(Clone)]
pub struct TlsNetwork {
    inner: Arc<dyn Network>,
    configs: Watched<TlsConfigs>,
}

/// TLS configuration of a pod as a client and as a server.
pub(super) struct TlsConfigs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    /// Verifiers of the other side's certificate.
    servers: Arc<Servers>,
    clients: Arc<Clients>,
    clock: Arc<dyn TimeProvider>,
    validity: Option<Validity>,
    chain: Vec<CertificateDer<'static>>,
}

impl TlsNetwork {
    /// Wraps the network of `seams`. The files are read again when they change: new certificates apply to new connections, and
    /// new authorities to all.
    pub async fn start(config: MutualConfig, seams: &Seams) -> Result<Self, watched::Error> {
        let MutualConfig { certificate_file, key_file, ca_file, names } = config;
        let of = seams.clone();
        let parse = move |contents: &[Vec<u8>]| match contents {
            [certificates, key, authorities] => TlsConfigs::new(certificates, key, authorities, &names, &of),
            _ => Err("three files are needed".to_owned()),
        };
        let configs = Watched::start(vec![certificate_file, key_file, ca_file], seams, parse).await?;
        Ok(Self { inner: seams.network.clone(), configs })
    }

    pub fn expiry(&self, seams: &Seams) -> Expiry {
        let configs = self.configs.clone();
        Expiry::new(move || configs.get().validity, seams)
    }

    /// Checks that a pod with the same authorities and names would let this one connect.
    pub(crate) fn check_own(&self) -> Result<(), rustls::Error> {
        let configs = self.configs.get();
        configs.judge(Other::Client, &configs.chain)
    }

    /// Does a client's handshake.
    pub(super) async fn encrypt(&self, stream: Stream) -> io::Result<Stream> {
        // Sent, but not compared with the certificate; see `verify`. A constant, because addresses of pods need not be names.
        let name = ServerName::try_from("berth").map_err(invalid)?;
        let configs = self.configs.get();
        let connected = TlsConnector::from(configs.client.clone()).connect(name, stream).await;
        let connected = connected.map_err(|error| io::Error::new(error.kind(), format!("TLS: {error}")))?;
        Ok(Box::new(Trusted::new(connected, self.configs.clone(), configs)))
    }

    /// Wraps an accepted stream. The handshake runs with its first read or write.
    pub(super) fn accept(&self, stream: Stream) -> Stream {
        let configs = self.configs.get();
        let greeting = TlsAcceptor::from(configs.server.clone()).accept(stream);
        Box::new(Trusted::new(ServerStream::Greeting(Box::new(greeting)), self.configs.clone(), configs))
    }
}

impl TlsConfigs {
    fn new(
        certificates: &[u8],
        key: &[u8],
        authorities: &[u8],
        names: &[String],
        seams: &Seams,
    ) -> Result<Self, String> {
        let Identity { chain, key } = Identity::parse(certificates, key)?;
        let roots = Arc::new(identity::authorities(authorities)?);
        let validity = Validity::of(&chain, &identity::certificates_of(authorities)?);
        let (names, provider) = (Names::parse(names)?, provider());
        let said = |error: rustls::Error| error.to_string();
        // All pods speak the newest version, so no other is allowed.
        let versions = &[&rustls::version::TLS13];
        let servers = Arc::new(Servers { roots: roots.clone(), names: names.clone(), provider: provider.clone() });
        let mut client = ClientConfig::builder_with_details(provider.clone(), wall(seams))
            .with_protocol_versions(versions)
            .map_err(said)?
            .dangerous()
            .with_custom_certificate_verifier(servers.clone())
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(said)?;
        client.resumption = Resumption::disabled();
        let clients = Arc::new(Clients::new(roots, names, provider.clone())?);
        let mut server = ServerConfig::builder_with_details(provider, wall(seams))
            .with_protocol_versions(versions)
            .map_err(said)?
            .with_client_cert_verifier(clients.clone())
            .with_single_cert(chain.clone(), key)
            .map_err(said)?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            servers,
            clients,
            clock: wall(seams),
            validity,
            chain,
        })
    }

    /// Verifies the certificates of a connected peer again, by the present authorities and time.
    pub(super) fn judge(&self, other: Other, certificates: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
        let (end_entity, intermediates) = certificates.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let now = self.clock.current_time().ok_or(rustls::Error::FailedToGetCurrentTime)?;
        match other {
            Other::Client => self.clients.verify_client_cert(end_entity, intermediates, now).map(drop),
            Other::Server => self.servers.judge(end_entity, intermediates, now),
        }
    }
}

impl Network for TlsNetwork {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { self.encrypt(self.inner.connect(address).await?).await })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let inner = self.inner.listen(address).await?;
            Ok(Box::new(TlsListener { inner, tls: self.clone() }) as Box<dyn Listener>)
        })
    }

    fn resolver(&self) -> Option<&dyn Resolver> {
        self.inner.resolver()
    }
}

struct TlsListener {
    inner: Box<dyn Listener>,
    tls: TlsNetwork,
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let (stream, address) = self.inner.accept().await?;
            Ok((self.tls.accept(stream), address))
        })
    }

    fn local_address(&self) -> io::Result<String> {
        self.inner.local_address()
    }
}

impl fmt::Debug for TlsNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsNetwork").field("inner", &self.inner).finish_non_exhaustive()
    }
}
