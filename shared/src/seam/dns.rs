//! DNS seam: resolves host names. The real one does not use `getaddrinfo`, because that needs libraries that static binaries
//! cannot load and does not report how long an answer is valid. Tests use a table in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::system_conf;
use parking_lot::Mutex;
use tokio::runtime;

use super::BootInstant;
use super::clock::system_now;

/// Maximum number of addresses of one name; beyond it, the highest are ignored.
pub const ADDRESSES_MAX: usize = 1024;

/// Time limit for one lookup, with all search domains and retries.
pub(crate) const LOOKUP_MAX: Duration = Duration::from_secs(5);
/// Time limit for one query to a server. The usual value of resolv.conf, 5 s, would leave no time for a second one.
const QUESTION_MAX: Duration = Duration::from_secs(1);
/// Age at which /etc/resolv.conf and /etc/hosts are read again.
const REREAD_AFTER: Duration = Duration::from_secs(60);

pub trait Resolver: Send + Sync + fmt::Debug {
    /// Resolves `host`, which has neither port nor brackets. It is an error if there is no address.
    fn resolve<'a>(&'a self, host: &'a str) -> BoxFuture<'a, io::Result<Resolved>>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// Ascending and without duplicates; at least one, and at most [`ADDRESSES_MAX`].
    pub addresses: Vec<IpAddr>,
    /// Remaining time to live.
    pub valid_for: Duration,
}

impl Resolved {
    fn new(host: &str, mut addresses: Vec<IpAddr>, valid_for: Duration) -> io::Result<Self> {
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(ADDRESSES_MAX);
        if addresses.is_empty() {
            return Err(no_address(host));
        }
        Ok(Self { addresses, valid_for })
    }
}

fn no_address(host: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("DNS knows no address of {host}"))
}

/// Resolves names with /etc/hosts, then with DNS over UDP and TCP. Search domains and `ndots` are those of /etc/resolv.conf,
/// and so are the servers, unless others are given. It has no cache: frequent callers keep answers as long as they are valid.
pub struct Dns {
    servers: Vec<SocketAddr>,
    /// /etc/resolv.conf, except in tests.
    file: PathBuf,
    /// One for each runtime, because a resolver's tasks run on the first that uses it. A node's watchdog must not depend on those
    /// of the node.
    read: Mutex<Vec<(Option<runtime::Id>, Read)>>,
}

/// A resolver with the settings of the files.
#[derive(Clone)]
struct Read {
    at: BootInstant,
    resolver: TokioResolver,
    /// Reason why there is no server to query. /etc/hosts works without one.
    flaw: Option<String>,
}

impl Dns {
    /// Queries `servers`, or those of /etc/resolv.conf if there are none.
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers, file: "/etc/resolv.conf".into(), read: Mutex::default() }
    }

    fn read(&self) -> io::Result<Read> {
        let mut read = self.read.lock();
        let now = system_now();
        let runtime = runtime::Handle::try_current().ok().map(|own| own.id());
        read.retain(|(_, known)| now.since(known.at) < REREAD_AFTER);
        if let Some((_, known)) = read.iter().find(|(user, _)| *user == runtime) {
            return Ok(known.clone());
        }
        let fresh = self.read_files(now).map_err(io::Error::other)?;
        read.push((runtime, fresh.clone()));
        Ok(fresh)
    }

    fn read_files(&self, at: BootInstant) -> Result<Read, NetError> {
        // Two small local files are not worth a blocking task.
        let (config, options, flaw) = match self.read_resolv_conf() {
            Ok((config, options)) => (config, options, None),
            Err(error) => {
                let flaw = self.servers.is_empty().then(|| format!("/etc/resolv.conf: {error}"));
                (ResolverConfig::default(), ResolverOpts::default(), flaw)
            }
        };
        let (domain, search, system_servers) = config.into_parts();
        let servers = if self.servers.is_empty() { system_servers } else { self.servers.iter().map(server).collect() };
        let config = ResolverConfig::from_parts(domain, search, servers);
        let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        *builder.options_mut() = options;
        let options = builder.options_mut();
        options.timeout = options.timeout.min(QUESTION_MAX);
        options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        options.cache_size = 0;
        Ok(Read { at, resolver: builder.build()?, flaw })
    }

    /// Apple's systems keep these settings in a store of their own, and the library parses no file there.
    #[cfg(target_vendor = "apple")]
    fn read_resolv_conf(&self) -> Result<(ResolverConfig, ResolverOpts), NetError> {
        Ok(system_conf::read_system_conf()?)
    }

    #[cfg(not(target_vendor = "apple"))]
    fn read_resolv_conf(&self) -> Result<(ResolverConfig, ResolverOpts), NetError> {
        #[expect(clippy::disallowed_methods, reason = "this is the seam")]
        let mut text = std::fs::read(&self.file)?;
        if !self.servers.is_empty() {
            // The library needs a server to read the rest of the file. The servers of the file are not queried.
            text.extend_from_slice(b"\nnameserver 127.0.0.1\n");
        }
        system_conf::parse_resolv_conf(text)
    }

    async fn look_up(&self, host: &str) -> io::Result<Resolved> {
        let Read { resolver, flaw, .. } = self.read()?;
        #[expect(clippy::disallowed_methods, reason = "this is the seam")]
        let looked_up = tokio::time::timeout(LOOKUP_MAX, resolver.lookup_ip(host)).await;
        match looked_up {
            Ok(Ok(found)) => {
                #[expect(clippy::disallowed_methods, reason = "this is the seam")]
                let now = std::time::Instant::now();
                Resolved::new(host, found.iter().collect(), found.valid_until().saturating_duration_since(now))
            }
            Ok(Err(error)) => Err(match flaw {
                Some(flaw) => io::Error::other(flaw),
                None if error.is_no_records_found() => no_address(host),
                None => io::Error::other(format!("DNS was asked for {host}: {error}")),
            }),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("DNS did not answer for {host} in time"))),
        }
    }
}

fn server(address: &SocketAddr) -> NameServerConfig {
    let mut connections = vec![ConnectionConfig::udp(), ConnectionConfig::tcp()];
    connections.iter_mut().for_each(|connection| connection.port = address.port());
    NameServerConfig::new(address.ip(), true, connections)
}

impl Resolver for Dns {
    fn resolve<'a>(&'a self, host: &'a str) -> BoxFuture<'a, io::Result<Resolved>> {
        Box::pin(self.look_up(host))
    }
}

impl fmt::Debug for Dns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dns").field("servers", &self.servers).finish_non_exhaustive()
    }
}

/// A table of names in memory. Clones share it.
#[derive(Clone, Debug)]
pub struct MemoryResolver {
    names: Arc<Mutex<BTreeMap<String, Vec<IpAddr>>>>,
    /// True while every lookup fails.
    is_down: Arc<Mutex<bool>>,
    valid_for: Duration,
}

impl MemoryResolver {
    /// Starts without names. Answers are valid for `valid_for`.
    pub fn new(valid_for: Duration) -> Self {
        Self { names: Arc::default(), is_down: Arc::default(), valid_for }
    }

    /// Sets the addresses of `host`. Without any, there is no such name.
    pub fn set(&self, host: &str, addresses: impl IntoIterator<Item = IpAddr>) {
        self.names.lock().insert(host.to_owned(), addresses.into_iter().collect());
    }

    /// Makes every lookup fail, or lets them succeed again.
    pub fn set_down(&self, is_down: bool) {
        *self.is_down.lock() = is_down;
    }
}

impl Resolver for MemoryResolver {
    fn resolve<'a>(&'a self, host: &'a str) -> BoxFuture<'a, io::Result<Resolved>> {
        let addresses = self.names.lock().get(host).cloned().unwrap_or_default();
        let answer = if *self.is_down.lock() {
            Err(io::Error::new(io::ErrorKind::TimedOut, "DNS is down"))
        } else {
            Resolved::new(host, addresses, self.valid_for)
        };
        Box::pin(std::future::ready(answer))
    }
}

#[cfg(test)]
mod tests;
