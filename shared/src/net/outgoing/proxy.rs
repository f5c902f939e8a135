//! Decides which requests go through a proxy, by `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` or their lower-case forms. This
//! machine itself and the metadata services of clouds are always reached directly. Pure.

use std::net::{IpAddr, Ipv6Addr};

use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use super::Server;
use crate::process::config::{self, Environment};

/// The proxies of a process. The default has none.
#[derive(Debug, Default)]
pub struct Proxies(Option<Matcher>);

/// A variable that names no usable proxy. The message omits the value, which may hold a password.
#[derive(Debug, thiserror::Error)]
#[error(
    "{variable} must be http://HOST:PORT or https://HOST:PORT, optionally with a percent-encoded USER:PASSWORD@ before the \
     host; SOCKS is not supported"
)]
pub struct Error {
    variable: String,
}

impl Proxies {
    pub fn of(environment: &Environment) -> Result<Self, Error> {
        let find = |name: &str| {
            let mut names = [name.to_owned(), name.to_ascii_lowercase()].into_iter();
            names.find_map(|name| environment.get(&name).map(|value| (name, value)))
        };
        let exceptions = find("NO_PROXY").map_or("", |(_, list)| list);
        let exceptions: Vec<&str> = exceptions.split([',', ' ']).map(exception).collect();
        // The library applies `*` to names only, and not to IP addresses.
        if exceptions.contains(&"*") {
            return Ok(Self::default());
        }
        let proxy = |name| match find(name) {
            Some((variable, address)) if !is_proxy(address) => Err(Error { variable }),
            found => Ok(found.map_or("", |(_, address)| address)),
        };
        let matcher = Matcher::builder().https(proxy("HTTPS_PROXY")?).http(proxy("HTTP_PROXY")?);
        Ok(Self(Some(matcher.no(exceptions.join(",")).build_lossy())))
    }

    /// The proxy for a request to `uri`; `None` if it goes directly.
    pub(super) fn route(&self, uri: &Uri) -> Option<Intercept> {
        let is_direct = config::is_loopback(&Server::of(uri)?.authority()) || is_metadata_service(uri);
        if is_direct { None } else { self.0.as_ref()?.intercept(uri) }
    }
}

/// True for the addresses at which clouds give a machine or a pod its credentials. A proxy would ask for its own.
pub fn is_metadata_service(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_of_aws = |ip: Ipv6Addr| ip.segments().starts_with(&[0xfd00, 0xec2]);
    match host.parse() {
        Ok(IpAddr::V4(ip)) => ip.is_link_local(),
        Ok(IpAddr::V6(ip)) => ip.is_unicast_link_local() || is_of_aws(ip),
        Err(_) => host.trim_end_matches('.').eq_ignore_ascii_case("metadata.google.internal"),
    }
}

/// The library ignores an address that it cannot parse, so that requests would bypass the proxy without a word.
fn is_proxy(address: &str) -> bool {
    let parsed = Matcher::builder().http(address).build_lossy().intercept(&Uri::from_static("http://server"));
    parsed.is_some_and(|proxy| Server::of(proxy.uri()).is_some())
}

/// Rewrites an entry of `NO_PROXY` in a form of other tools, which the library would never match: `*.example.com`, or one with a
/// port. The exception then applies to all ports of the host.
fn exception(entry: &str) -> &str {
    let entry = entry.strip_prefix("*.").unwrap_or(entry);
    let host = entry.rsplit_once(':').map(|(host, _)| host).filter(|host| host.ends_with(']') || !host.contains(':'));
    host.unwrap_or(entry).trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(variables: &[(&str, &str)], address: &str) -> Option<String> {
        let proxies = Proxies::of(&variables.iter().copied().collect()).unwrap();
        proxies.route(&address.parse().unwrap()).map(|proxy| proxy.uri().to_string())
    }

    #[test]
    fn each_scheme_has_its_own_variable_in_either_case() {
        let variables = [("HTTPS_PROXY", ""), ("https_proxy", "secure:3128\n"), ("HTTP_PROXY", "http://u:p@plain:80")];
        assert_eq!(route(&variables, "https://s3.test").unwrap(), "http://secure:3128/");
        assert_eq!(route(&variables, "http://s3.test").unwrap(), "http://plain:80/");
        assert_eq!(route(&variables[..2], "http://s3.test"), None);
    }

    #[test]
    fn exceptions_match_in_the_forms_that_people_write() {
        for (list, host, is_direct) in [
            ("a.test, .svc", "minio.svc", true),
            ("*.corp.test", "s3.corp.test", true),
            ("a.test minio:9000", "minio:9000", true),
            ("10.0.0.0/8", "10.1.2.3", true),
            ("fd12::/16", "[fd12::1]", true),
            ("[fd12::1]:9000", "[fd12::1]:9000", true),
            ("*", "10.1.2.3", true),
            ("corp.test", "othercorp.test", false),
            ("10.0.0.0/8", "192.0.2.1", false),
        ] {
            let proxy = route(&[("HTTPS_PROXY", "proxy:1"), ("no_proxy", list)], &format!("https://{host}"));
            assert_eq!(proxy.is_none(), is_direct, "{host} with {list}");
        }
    }

    #[test]
    fn this_machine_and_metadata_services_are_never_proxied() {
        let local = ["localhost", "127.0.0.1:9000", "[::1]"];
        let clouds = ["169.254.169.254", "169.254.170.23", "[fd00:ec2::23]", "metadata.google.internal"];
        for host in local.into_iter().chain(clouds) {
            assert_eq!(route(&[("HTTP_PROXY", "proxy:1")], &format!("http://{host}/")), None, "{host}");
        }
    }

    #[test]
    fn an_unusable_proxy_is_refused_without_its_password() {
        for address in ["socks5://u:hunter2@proxy:1", "http://u:hunter2@x@proxy:1", "http://proxy:99999", "a b"] {
            let error = Proxies::of(&[("https_proxy", address)].into_iter().collect()).unwrap_err().to_string();
            assert!(error.starts_with("https_proxy must be") && !error.contains("hunter2"), "{address}: {error}");
        }
    }
}
