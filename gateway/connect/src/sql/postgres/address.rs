//! Connects to the server that a URL names. The TLS parameters mean what they mean in libpq; tokio-postgres knows only some of them.
//! Unlike libpq, it verifies a server on another machine by default.
//!
//! Secrets and certificates are read for each connection, so they can be rotated.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use tokio::sync::OnceCell;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::hosts::{self, Session};
use super::{certificate, verifier};
use crate::driver::{Context, Invalid, Secret, SecretRef, Tls};
use crate::sql::database::Failure;

const FORM: &str = "postgres://USER:PASSWORD@HOST:PORT/DATABASE, with special characters percent-encoded";
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

pub(super) struct Address {
    url: SecretRef,
    password: Option<SecretRef>,
    tls: Tls,
    context: Context,
    /// The configuration without any files of the user. Reading the system's authorities takes longer than connecting.
    default_tls: OnceCell<ClientConfig>,
}

/// How much of the server's certificate is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    Nothing,
    Authority,
    Full,
}

impl Address {
    pub(super) async fn new(
        url: SecretRef,
        password: Option<SecretRef>,
        tls: Tls,
        context: &Context,
    ) -> Result<Self, Invalid> {
        let address = Self { url, password, tls, context: context.clone(), default_tls: OnceCell::new() };
        address.read().await?;
        Ok(address)
    }

    pub(super) async fn connect(&self) -> Result<Session, Failure> {
        let (configs, tls) = self.read().await.map_err(|invalid| Failure::Access(invalid.to_string()))?;
        hosts::connect(configs, &tls).await
    }

    /// Returns one configuration for each host.
    async fn read(&self) -> Result<(Vec<Config>, MakeRustlsConnect), Invalid> {
        let environment = &self.context.environment;
        let url = self.url.read("postgres", environment)?;
        let invalid = |cause| Invalid::new("postgres", format!("{} {cause}", self.url));
        let (mut configs, mut tls, check) = parse(url.expose().trim(), self.tls.clone()).map_err(invalid)?;
        let password = self.password.as_ref().map(|password| password.read("password", environment)).transpose()?;
        for config in &mut configs {
            if let Some(password) = &password {
                config.password(password.expose());
            }
            if config.get_application_name().is_none() {
                config.application_name(format!("berth-connect {}", self.context.flow));
            }
            config.keepalives_idle(config.get_keepalives_idle().min(KEEPALIVE_IDLE));
        }

        let own = tls.certificate_file.as_deref().and_then(certificate::chain_of_version_1).zip(tls.key_file.clone());
        if own.is_some() {
            (tls.certificate_file, tls.key_file) = (None, None);
        }
        let mut client = match tls == Tls::default() {
            true => self.default_tls.get_or_try_init(|| tls.client_config(&self.context)).await?.clone(),
            false => tls.client_config(&self.context).await?,
        };
        // Required by `sslnegotiation=direct`, and ignored by servers that lack it.
        client.alpn_protocols = vec![b"postgresql".to_vec()];
        if let Some((chain, key_file)) = own {
            certificate::present(&mut client, chain, &key_file).map_err(|cause| Invalid::new("tls.key_file", cause))?;
        }
        if check != Check::Full || tls.ca_file.is_some() {
            let installed = verifier::install(&mut client, tls.ca_file.as_deref(), check == Check::Full);
            installed.map_err(|cause| Invalid::new("tls.ca_file", cause))?;
        }
        Ok((configs, MakeRustlsConnect::new(client)))
    }
}

/// Returns one configuration for each host. The error continues a sentence about the URL, and quotes no credentials.
fn parse(url: &str, mut tls: Tls) -> Result<(Vec<Config>, Tls, Check), String> {
    // With a second `@`, a part of the password would be taken for the host or a parameter, and could appear in a message.
    if !(url.starts_with("postgres://") || url.starts_with("postgresql://")) || url.matches('@').count() > 1 {
        return Err(format!("must be {FORM}"));
    }
    let (credentials, rest) = url.split_at(url.find('@').unwrap_or(0));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (mut mode, mut others, mut trusts_system) = (None, Vec::new(), false);
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
        match name {
            "sslmode" => mode = Some(value),
            "sslrootcert" if value == "system" => trusts_system = true,
            "sslrootcert" => _ = tls.ca_file.get_or_insert(value.into()),
            "sslcert" => _ = tls.certificate_file.get_or_insert(value.into()),
            "sslkey" => _ = tls.key_file.get_or_insert(value.into()),
            _ => others.push(parameter),
        }
    }
    let config = config_of(&format!("{credentials}{place}"), &others)?;
    if config.get_hosts().is_empty() && config.get_hostaddrs().is_empty() {
        return Err(format!("names no host; it must be {FORM}"));
    }
    if let Some(password) = config.get_password() {
        Secret::new(String::from_utf8_lossy(password));
    }
    let has_authority = tls.ca_file.is_some();
    let partly = if has_authority { Check::Authority } else { Check::Nothing };
    // Whoever names an authority expects it to be used, even on this machine.
    let default = if has_authority || trusts_system || !hosts::are_local(&config) { "verify-full" } else { "prefer" };
    let (mode, check) = match mode.as_deref().unwrap_or(default) {
        "verify-full" => (SslMode::Require, Check::Full),
        _ if trusts_system => return Err("has sslrootcert=system, which needs sslmode=verify-full".to_owned()),
        "disable" => (SslMode::Disable, Check::Nothing),
        "allow" | "prefer" => (SslMode::Prefer, partly),
        "require" => (SslMode::Require, partly),
        "verify-ca" if has_authority => (SslMode::Require, Check::Authority),
        "verify-ca" => return Err("has sslmode=verify-ca, which needs tls.ca_file".to_owned()),
        _ => {
            return Err(
                "has an sslmode other than disable, allow, prefer, require, verify-ca and verify-full".to_owned()
            );
        }
    };

    // The library cannot remove hosts from a configuration, so the URL is parsed once more without them.
    let mark = if credentials.is_empty() { "://" } else { "@" };
    let (scheme, hosts_and_database) = place.split_once(mark).unwrap_or_default();
    let database = hosts_and_database.find('/').map_or("", |at| &hosts_and_database[at..]);
    others.retain(|parameter| !matches!(parameter.split('=').next(), Some("host" | "hostaddr" | "port")));
    let mut common = config_of(&format!("{credentials}{scheme}{mark}{database}"), &others)?;
    common.ssl_mode(mode);
    Ok((hosts::split(&config, &common)?, tls, check))
}

fn config_of(url: &str, parameters: &[&str]) -> Result<Config, String> {
    let config = format!("{url}?{}", parameters.join("&")).parse::<Config>();
    config.map_err(|error| format!("must be {FORM}: {}", berth_shared::process::cause::in_one_line(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_parameters_mean_the_same_as_in_libpq() {
        for (query, expected) in [
            ("?sslmode=prefer", (SslMode::Prefer, Check::Nothing)),
            ("?sslmode=disable", (SslMode::Disable, Check::Nothing)),
            ("?application_name=a&sslmode=require", (SslMode::Require, Check::Nothing)),
            ("?sslmode=require&sslrootcert=ca.pem", (SslMode::Require, Check::Authority)),
            ("?sslmode=verify-full&connect_timeout=3", (SslMode::Require, Check::Full)),
            ("?sslrootcert=ca.pem", (SslMode::Require, Check::Full)),
            ("?sslrootcert=system", (SslMode::Require, Check::Full)),
        ] {
            let (configs, _, check) =
                parse(&format!("postgres://me:a?b%40@one,two:1/shop{query}"), Tls::default()).unwrap();
            let config = &configs[1];
            assert_eq!((config.get_ssl_mode(), check), expected, "{query}");
            assert_eq!((config.get_password(), config.get_dbname()), (Some(&b"a?b@"[..]), Some("shop")));
        }
    }

    #[test]
    fn only_local_servers_go_unverified_by_default() {
        for (place, is_local) in [
            ("localhost", true),
            ("127.0.0.2:1,[::1]/shop", true),
            ("/shop?host=/run/postgresql", true),
            ("db?hostaddr=127.0.0.1", true),
            ("db", false),
            ("192.0.2.1", false),
            ("localhost.example.com", false),
            ("localhost,db", false),
            ("localhost?host=db", false),
            ("localhost?hostaddr=192.0.2.1", false),
        ] {
            let (configs, _, check) = parse(&format!("postgres://me@{place}"), Tls::default()).unwrap();
            let expected = if is_local { (SslMode::Prefer, Check::Nothing) } else { (SslMode::Require, Check::Full) };
            assert!(configs.iter().all(|config| (config.get_ssl_mode(), check) == expected), "{place}");
        }
    }

    #[test]
    fn each_host_gets_its_own_configuration() {
        for (url, hosts) in [
            ("postgres://me:a/b@one,[::1]:2/shop", &["me:a/b@one:5432/shop", "me:a/b@[::1]:2/shop"][..]),
            ("postgresql://one:1/shop?user=me", &["me@one:1/shop"]),
            ("postgres://one", &["one:5432"]),
            ("postgres:///shop?host=one&host=/run/pg&port=7", &["one:7/shop", "%2Frun%2Fpg:7/shop"]),
            ("postgres://a,b?hostaddr=::1,::2", &["a:5432?hostaddr=::1", "b:5432?hostaddr=::2"]),
            ("postgres://?hostaddr=::1&connect_timeout=3", &["?hostaddr=::1&port=5432&connect_timeout=3"]),
        ] {
            let expected: Vec<Config> =
                hosts.iter().map(|host| format!("postgres://{host}").parse().unwrap()).collect();
            let url = format!("{url}{}sslmode=prefer", if url.contains('?') { '&' } else { '?' });
            assert_eq!(parse(&url, Tls::default()).unwrap().0, expected, "{url}");
        }
    }

    #[test]
    fn a_wrong_url_is_refused_without_its_password() {
        for url in [
            "host=db password=hunter2",
            "postgres://me:x@y?hunter2=z@db/shop",
            "postgres://me:hunter2@db:port/shop",
            "postgres://me:hunter2@/shop",
            "postgres://me:hunter2@one,two/shop?hostaddr=::1",
            "postgres://me:hunter2@one,two/shop?port=1",
            "postgres://me:hunter2@db/shop?sslmode=verify",
            "postgres://me:hunter2@db/shop?sslmode=verify-ca",
            "postgres://me:hunter2@db/shop?sslmod=require",
        ] {
            assert!(!parse(url, Tls::default()).unwrap_err().contains("hunter2"), "{url}");
        }
    }
}
