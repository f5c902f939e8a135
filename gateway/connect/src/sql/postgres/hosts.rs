//! Tries the hosts of a URL, and the addresses of each. tokio-postgres would wait for ever at the first one that accepts a connection
//! and then says nothing, so it is given one address at a time. This file reads no settings.

use std::net::IpAddr;
use std::time::Duration;

use berth_shared::seam::Spawner;
use berth_shared::seam::network::staggered;
use rand::seq::SliceRandom;
use tokio_postgres::config::{Host, LoadBalanceHosts};
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;
use tokio_util::task::AbortOnDropHandle;

use super::failure;
use crate::sql::database::Failure;

const DEFAULT_PORT: u16 = 5432;
/// The head start of each host over the next one, unless the URL has `connect_timeout`. It is long, because their order is the
/// user's preference.
const HOST_DELAY: Duration = Duration::from_secs(5);
/// The same for the addresses of one host. A login usually ends within it, so that a healthy server gets only one.
const ADDRESS_DELAY: Duration = Duration::from_secs(1);
/// Time limit of a login at one address.
const LOGIN_MAX: Duration = Duration::from_secs(30);

/// A client, and the task that drives its socket.
pub(super) type Session = (Client, AbortOnDropHandle<()>);

/// Returns one configuration for each host of `all`. `common` has the same settings, but no hosts. The error continues a sentence
/// about the URL.
pub(super) fn split(all: &Config, common: &Config) -> Result<Vec<Config>, &'static str> {
    let (hosts, addresses, ports) = (all.get_hosts(), all.get_hostaddrs(), all.get_ports());
    let count = hosts.len().max(addresses.len());
    if ![0, count].contains(&hosts.len()) || ![0, count].contains(&addresses.len()) {
        return Err("needs one hostaddr for each host, or none");
    }
    if ![0, 1, count].contains(&ports.len()) {
        return Err("needs one port for each host, or one for all");
    }

    let one = |at: usize| {
        let mut config = common.clone();
        match hosts.get(at) {
            Some(Host::Tcp(name)) => _ = config.host(name),
            Some(Host::Unix(folder)) => _ = config.host_path(folder),
            None => {}
        }
        if let Some(address) = addresses.get(at) {
            config.hostaddr(*address);
        }
        config.port(ports.get(at).or(ports.first()).copied().unwrap_or(DEFAULT_PORT));
        config
    };
    Ok((0..count).map(one).collect())
}

/// True if no connection leaves this machine.
pub(super) fn are_local(all: &Config) -> bool {
    let is_local = |host: &Host| match host {
        Host::Tcp(name) => {
            name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
        }
        Host::Unix(_) => true,
    };
    match all.get_hostaddrs() {
        [] => all.get_hosts().iter().all(is_local),
        addresses => addresses.iter().all(IpAddr::is_loopback),
    }
}

/// Logs in at one of the hosts that [`split`] has returned.
pub(super) async fn connect(mut hosts: Vec<Config>, tls: &MakeRustlsConnect) -> Result<Session, Failure> {
    let delay = hosts.first().and_then(Config::get_connect_timeout).copied().unwrap_or(HOST_DELAY);
    balance(&mut hosts);
    let attempts = hosts.into_iter().map(|host| connect_to_host(host, tls)).collect();
    staggered(attempts, delay, Spawner::Threads).await.unwrap_or_else(no_address)
}

async fn connect_to_host(host: Config, tls: &MakeRustlsConnect) -> Result<Session, Failure> {
    let ([Host::Tcp(name)], []) = (host.get_hosts(), host.get_hostaddrs()) else { return log_in(host, tls).await };
    let found = tokio::net::lookup_host((name.as_str(), 0)).await;
    let found = found.map_err(|error| Failure::Outage(format!("PostgreSQL: cannot look up its host: {error}")))?;

    let at = |address: IpAddr| {
        let mut config = host.clone();
        config.hostaddr(address);
        config
    };
    let mut addresses: Vec<Config> = found.map(|address| at(address.ip())).collect();
    balance(&mut addresses);
    let attempts = addresses.into_iter().map(|address| log_in(address, tls)).collect();
    staggered(attempts, ADDRESS_DELAY, Spawner::Threads).await.unwrap_or_else(no_address)
}

async fn log_in(mut config: Config, tls: &MakeRustlsConnect) -> Result<Session, Failure> {
    if config.get_connect_timeout().is_none() {
        config.connect_timeout(HOST_DELAY);
    }
    let connected = tokio::time::timeout(LOGIN_MAX, config.connect(tls.clone())).await;
    let connected = connected.map_err(|_| Failure::Outage("PostgreSQL does not answer a new connection".to_owned()))?;
    let (client, socket) = connected.map_err(|error| failure::of_connection(&error))?;

    // The client's next call reports a lost connection.
    let task = tokio::spawn(async move { drop(socket.await) });
    Ok((client, AbortOnDropHandle::new(task)))
}

/// Shuffles them if the URL has `load_balance_hosts=random`.
fn balance(configs: &mut [Config]) {
    if configs.first().is_some_and(|config| config.get_load_balance_hosts() == LoadBalanceHosts::Random) {
        configs.shuffle(&mut rand::rng());
    }
}

fn no_address() -> Result<Session, Failure> {
    Err(Failure::Outage("PostgreSQL: its host has no address".to_owned()))
}
