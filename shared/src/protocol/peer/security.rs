//! Security between pods: TLS with certificates, TLS with a shared secret, or none. Gateways and nodes share the same table.
//!
//! | | who can connect | what an on-path attacker can do |
//! | --- | --- | --- |
//! | `mtls` | pods with a certificate of the authority, and its key | nothing but cut connections |
//! | `secret` | pods with the secret | read the greetings, and cut connections |
//! | `off` | everybody | read and alter all traffic |
//! | `permissive` | as for `mtls`, and as for `secret` or `off` | as for `secret` or `off`, after making mTLS fail |

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Versions;
use super::handshake::SECRETS_APART;
use crate::net::tls::{Expiry, MutualConfig, PermissiveNetwork, TlsNetwork};
use crate::process::config::{self, Validate, allow};
use crate::process::private;
use crate::process::text;
use crate::process::watched;
use crate::seam::{Network, Seams};

/// Minimum length of a secret, so that it cannot be guessed from a recorded handshake.
const SECRET_BYTES_MIN: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// `mtls` if there are certificates, `secret` if there is one, `permissive` with both, and `off` with neither.
    #[default]
    Auto,
    Off,
    Secret,
    Mtls,
    /// The step on the way to `mtls`: uses it with the pods that have it, and `secret` or `off` with the others.
    Permissive,
}

impl Mode {
    fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Off => "off",
            Self::Secret => "secret",
            Self::Mtls => "mtls",
            Self::Permissive => "permissive",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub security: Mode,
    /// Permits connections between pods on different machines while `security` is off.
    pub allow_insecure: bool,
    /// Secret that all pods of the cluster share.
    pub secret: Option<Secret>,
    /// File with that secret instead; white space around it is ignored.
    pub secret_file: Option<PathBuf>,
    /// Second secret, or a file with it, that is accepted while one replaces the other.
    pub other_secret: Option<Secret>,
    pub other_secret_file: Option<PathBuf>,
    /// PEM file with this pod's certificate and the intermediate ones.
    pub certificate_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// PEM file with the authority that issues the certificates of pods.
    pub ca_file: Option<PathBuf>,
    /// Protocol versions that this pod speaks. Not configurable: tests use it to imitate another release.
    #[serde(skip)]
    pub versions: Versions,
    /// DNS names, one of which a pod's certificate must have. Empty accepts any certificate of the authority.
    pub names: Vec<String>,
}

/// A text that `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("hidden")
    }
}

/// Failure to set up authentication between pods.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("between pods: {0}")]
    File(#[from] watched::Error),
    #[error("between pods: {file} has {found} bytes, and a secret needs {SECRET_BYTES_MIN}")]
    Short { file: String, found: usize },
    #[error("between pods: {file} is not UTF-8")]
    NotUtf8 { file: String },
    #[error("between pods: peer.certificate_file does not fit peer.ca_file and peer.names, so mTLS would fail: {0}")]
    OwnCertificate(rustls::Error),
}

impl Config {
    fn has_secret(&self) -> bool {
        self.secret.is_some() || self.secret_file.is_some()
    }

    fn has_certificate(&self) -> bool {
        self.certificate_file.is_some() || self.key_file.is_some() || self.ca_file.is_some()
    }

    fn uses_secret(&self) -> bool {
        match self.mode() {
            Mode::Permissive => self.has_secret() || !self.allow_insecure,
            mode => mode == Mode::Secret,
        }
    }

    fn uses_certificate(&self) -> bool {
        matches!(self.mode(), Mode::Mtls | Mode::Permissive)
    }

    /// Settings that the mode in effect ignores.
    fn without_effect(&self) -> impl Iterator<Item = &'static str> {
        let other_secret = self.other_secret.is_some() || self.other_secret_file.is_some();
        let settings = [
            (self.has_secret() && !self.uses_secret(), "secret"),
            (other_secret && !self.uses_secret(), "other_secret"),
            (self.has_certificate() && !self.uses_certificate(), "certificate_file"),
            (!self.names.is_empty() && !self.uses_certificate(), "names"),
            (self.allow_insecure && (self.uses_secret() || self.mode() == Mode::Mtls), "allow_insecure"),
        ];
        settings.into_iter().filter(|(is_void, _)| *is_void).map(|(_, setting)| setting)
    }

    /// The mode in effect, never [`Mode::Auto`].
    pub fn mode(&self) -> Mode {
        match self.security {
            Mode::Auto if self.has_certificate() && self.has_secret() => Mode::Permissive,
            Mode::Auto if self.has_certificate() => Mode::Mtls,
            Mode::Auto if self.has_secret() => Mode::Secret,
            Mode::Auto => Mode::Off,
            mode => mode,
        }
    }

    /// In a mode with a secret, the secret that this pod proves, followed by a zero byte and the second secret if there is
    /// one. [`Self::start`] reads them from their files.
    pub fn credential(&self) -> Option<String> {
        let secret = self.secret.as_ref().filter(|_| self.uses_secret())?;
        Some(match &self.other_secret {
            Some(other) => format!("{}{SECRETS_APART}{}", secret.0, other.0),
            None => secret.0.clone(),
        })
    }

    /// Reads secrets and certificates. Returns this configuration with its secrets, the seams whose network connects pods, and
    /// the expiry of its certificate.
    pub async fn start(mut self, seams: &Seams) -> Result<(Self, Seams, Option<Expiry>), Error> {
        let secrets = [&self.secret_file, &self.other_secret_file, &self.key_file];
        private::warn_if_open(secrets.into_iter().flatten().cloned().collect(), seams).await;
        for setting in self.without_effect() {
            tracing::warn!("peer.{setting} has no effect, because peer.security is {:?}", self.mode().name());
        }
        if self.uses_secret() {
            if let Some(file) = &self.secret_file {
                self.secret = Some(read_secret(file, seams).await?);
            }
            if let Some(file) = &self.other_secret_file {
                self.other_secret = Some(read_secret(file, seams).await?);
            }
        }
        if !self.uses_certificate() {
            return Ok((self, seams.clone(), None));
        }
        let tls = TlsNetwork::start(self.mutual(), seams).await?;
        let expiry = tls.expiry(seams);
        let network: Arc<dyn Network> = if self.mode() == Mode::Permissive {
            // Otherwise the fallback would hide a wrong certificate until other pods enforce TLS.
            tls.check_own().map_err(Error::OwnCertificate)?;
            tracing::warn!(
                "peer.security is \"permissive\", so mTLS is not enforced; set \"mtls\" once all pods have certificates"
            );
            Arc::new(PermissiveNetwork { plain: seams.network.clone(), tls })
        } else {
            Arc::new(tls)
        };
        Ok((self, Seams { network, ..seams.clone() }, Some(expiry)))
    }

    /// Refuses an open peer port that other machines can reach, unless `allow_insecure` permits it.
    pub fn check_exposure(&self, listen: &str) -> Result<(), config::Error> {
        let who = "that everybody who reaches the peer port may be a node or a gateway";
        self.check_open(config::is_loopback(listen), &format!("listen ({listen})"), who)
    }

    /// Refuses nodes on other machines that need not authenticate, unless `allow_insecure` permits them.
    pub fn check_reach(&self, key: &str, addresses: &[String]) -> Result<(), config::Error> {
        let elsewhere = addresses.iter().find(|address| !config::is_loopback(address));
        let named = elsewhere.map_or_default(|address| format!("{key} ({address})"));
        self.check_open(elsewhere.is_none(), &named, "that whoever answers there is a node")
    }

    fn check_open(&self, is_local: bool, named: &str, who: &str) -> Result<(), config::Error> {
        let allowed = format!(
            "\"mtls\" and \"secret\" where {named} is not a loopback address, unless peer.allow_insecure = true says {who}"
        );
        let open = self.mode() == Mode::Off && !self.allow_insecure && !is_local;
        allow(!open, "peer.security", "\"off\"", allowed)
    }

    fn mutual(&self) -> MutualConfig {
        // A validated configuration has all of them. An absent one becomes an empty path, which cannot be read.
        let file = |file: &Option<PathBuf>| file.clone().unwrap_or_default();
        MutualConfig {
            certificate_file: file(&self.certificate_file),
            key_file: file(&self.key_file),
            ca_file: file(&self.ca_file),
            names: self.names.clone(),
        }
    }
}

async fn read_secret(file: &Path, seams: &Seams) -> Result<Secret, Error> {
    let name = || file.display().to_string();
    let contents = watched::read_once(file, seams).await?;
    // Pods of earlier releases take a byte-order mark of UTF-8 for a part of the secret, and must still be met.
    let secret = std::str::from_utf8(&contents).map(Into::into).or_else(|_| text::decode(&contents));
    let secret = secret.map_err(|_| Error::NotUtf8 { file: name() })?;
    let secret = secret.trim();
    if secret.starts_with(text::BYTE_ORDER_MARK) {
        tracing::warn!(
            "{} begins with a byte-order mark, which is a part of the secret; all pods need the same file",
            name()
        );
    }
    if secret.len() < SECRET_BYTES_MIN {
        return Err(Error::Short { file: name(), found: secret.len() });
    }
    Ok(Secret(secret.to_owned()))
}

impl Validate for Config {
    fn validate(&self) -> Result<(), config::Error> {
        let because = format!("because security is {:?}", self.mode().name());
        if self.uses_secret() {
            let one = self.secret.is_some() != self.secret_file.is_some();
            allow(one, "secret", "none or two values", format!("texts, or a secret_file, {because}"))?;
            let one = self.other_secret.is_none() || self.other_secret_file.is_none();
            allow(one, "other_secret", "a value beside other_secret_file", "texts where there is no such file")?;
            for (key, secret) in [("secret", &self.secret), ("other_secret", &self.other_secret)] {
                let long = secret.as_ref().is_none_or(|secret| secret.0.len() >= SECRET_BYTES_MIN);
                allow(long, key, "a short value", format!("random texts of {SECRET_BYTES_MIN} bytes or more"))?;
            }
        }
        if self.uses_certificate() {
            let files = [
                ("certificate_file", &self.certificate_file),
                ("key_file", &self.key_file),
                ("ca_file", &self.ca_file),
            ];
            for (key, file) in files {
                allow(file.is_some(), key, "no value", format!("files, {because}"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use berth_testkit_base::Warnings;

    #[tokio::test(start_paused = true)]
    #[expect(clippy::disallowed_methods, reason = "a real file of the test")]
    async fn a_secret_from_windows_is_read_and_a_mark_that_counts_is_named() {
        const SECRET: &str = "0123456789abcdef";
        let (file, warnings) = (tempfile::NamedTempFile::new().unwrap(), Warnings::of("security"));
        for (bytes, mark) in text::tests::from_windows(&format!("{SECRET}\n")).iter().zip(["", "\u{feff}", "", ""]) {
            std::fs::write(file.path(), bytes).unwrap();
            let secret = read_secret(file.path(), &Seams::simulated(1)).await.unwrap();
            assert_eq!(secret.0, format!("{mark}{SECRET}"));
            assert_eq!(warnings.take().is_empty(), mark.is_empty());
        }
    }
}
