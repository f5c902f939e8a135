//! The option `--listen`: the IP address of the gateway's ports and of the page, and what follows from it. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Listen(pub(crate) IpAddr);

impl Listen {
    pub(crate) const LOOPBACK: Self = Self(IpAddr::V4(Ipv4Addr::LOCALHOST));

    /// `host:port`.
    pub(crate) fn at(self, port: u16) -> String {
        SocketAddr::new(self.0, port).to_string()
    }

    /// True if other machines may be able to connect.
    pub(crate) fn is_exposed(self) -> bool {
        !self.0.to_canonical().is_loopback()
    }

    /// The address as a browser names it, if it is a single one beyond loopback. No page can rebind such a name.
    pub(crate) fn host(self) -> Option<String> {
        let host = if self.0.is_ipv6() { format!("[{}]", self.0) } else { self.0.to_string() };
        (self.is_exposed() && !self.0.is_unspecified()).then_some(host)
    }
}

/// The `host:port` under which this machine reaches a port that listens on `address`.
pub(crate) fn reachable(address: &str) -> String {
    match address.parse() {
        Ok(SocketAddr::V4(all)) if all.ip().is_unspecified() => Listen::LOOPBACK.at(all.port()),
        Ok(SocketAddr::V6(all)) if all.ip().is_unspecified() => Listen(Ipv6Addr::LOCALHOST.into()).at(all.port()),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen(address: &str) -> Listen {
        Listen(address.parse().unwrap())
    }

    #[test]
    fn printed_addresses_can_be_called() {
        let printed = ["0.0.0.0", "::", "192.0.2.7"].map(|address| reachable(&listen(address).at(80)));
        assert_eq!(printed, ["127.0.0.1:80", "[::1]:80", "192.0.2.7:80"]);
        let hosts = ["0.0.0.0", "::1", "2001:db8::7"].map(|address| listen(address).host());
        assert_eq!(hosts, [None, None, Some("[2001:db8::7]".to_owned())]);
    }
}
