//! The API key that closes the ports of a one-process cluster if other machines can reach them, and its settings name no
//! credentials.
#![expect(clippy::disallowed_methods, reason = "the user's files and variables are in no simulation")]

use std::io::{self, Write};
use std::path::Path;
use std::{env, fmt, fs};

use anyhow::{Context, ensure};
use berth_shared::auth::{ApiKey, Mode};
use berth_shared::protocol::peer::security::Secret;
use berth_shared::seam::Seams;

use crate::listen::Listen;
use crate::secure::files;

/// Lets a user choose the key, as tests in containers must.
const VARIABLE: &str = "BERTH_TOKEN";
/// Keeps a generated key in the data folder, so that it outlasts a restart.
const FILE: &str = ".berth-key";

#[derive(Clone)]
pub(crate) struct AccessKey {
    text: String,
    /// False if the user has chosen it. It may then be valid elsewhere too, so it is neither printed nor stored.
    is_generated: bool,
    /// False if only the admin port needs it.
    pub(crate) closes_public_port: bool,
}

impl AccessKey {
    /// Adds a key with the role `admin` to each port that would be open to other machines, unless its settings allow that.
    pub(crate) fn require(
        listen: Listen,
        gateway: &mut berth_gateway::Config,
        data: &Path,
    ) -> anyhow::Result<Option<Self>> {
        let mut ports = [("gateway.auth", &mut gateway.auth), ("gateway.admin_auth", &mut gateway.admin_auth)];
        let needs = ports.each_ref().map(|(_, auth)| listen.is_exposed() && auth.is_open() && !auth.allow_anonymous);
        if !needs.contains(&true) {
            return Ok(None);
        }

        let key = Self::find(data, needs[0])?;
        for ((table, auth), _) in ports.iter_mut().zip(needs).filter(|(_, is_needed)| *is_needed) {
            ensure!(
                auth.mode != Mode::Off,
                "{table}.mode is \"off\", but other machines can reach --listen {}. Remove the mode to get a key, or set \
                 {table}.allow_anonymous = true",
                listen.0
            );
            let roles = vec!["admin".to_owned()];
            auth.keys.push(ApiKey {
                name: "local".to_owned(),
                hash: files::hash(&key.text),
                roles,
                ..ApiKey::default()
            });
        }

        // Only an open port makes up a secret for stream tokens itself.
        if key.closes_public_port {
            gateway.stream_secret.get_or_insert_with(|| Secret(random_text()));
        }
        Ok(Some(key))
    }

    fn find(data: &Path, closes_public_port: bool) -> anyhow::Result<Self> {
        let chosen = env::var(VARIABLE).ok().filter(|text| !text.is_empty());
        let is_generated = chosen.is_none();
        let path = data.join(FILE);
        let text = match chosen.map_or_else(|| fs::read_to_string(&path), Ok) {
            Ok(text) => text.trim().to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => random_text(),
            Err(error) => return Err(error).with_context(|| format!("cannot read the key in {}", path.display())),
        };

        let is_word = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        let source = if is_generated { path.display().to_string() } else { VARIABLE.to_owned() };
        ensure!(is_word, "{source} must hold a key of visible ASCII characters; remove it to get a new key");
        Ok(Self { text, is_generated, closes_public_port })
    }

    /// Stores a generated key in a file that only this user can read.
    pub(crate) fn save(&self, data: &Path) -> io::Result<()> {
        let Some(text) = self.shown() else { return Ok(()) };
        let mut file = tempfile::NamedTempFile::new_in(data)?;
        writeln!(file, "{text}")?;
        file.as_file().sync_all()?;
        file.persist(data.join(FILE))?;
        Ok(())
    }

    /// The key, unless the user has chosen it.
    pub(crate) fn shown(&self) -> Option<&str> {
        self.is_generated.then_some(&self.text)
    }

    /// The key as a user writes it in a shell.
    pub(crate) fn in_shell(&self) -> String {
        self.shown().map_or_else(|| format!("${VARIABLE}"), str::to_owned)
    }

    /// The greeting's lines about the key.
    pub(crate) fn describe(&self, data: &Path) -> String {
        let ports = if self.closes_public_port { "the ports" } else { "the admin port" };
        let file = if self.is_generated {
            format!("\n            Commands take it with --token-file {}", data.join(FILE).display())
        } else {
            String::new()
        };
        format!(
            "\n  key       {}\n            It is required because other machines can reach {ports}.{file}",
            self.in_shell()
        )
    }
}

fn random_text() -> String {
    files::random_key(&*Seams::system().random)
}

impl fmt::Debug for AccessKey {
    /// Omits the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_addresses() -> Listen {
        Listen("::".parse().unwrap())
    }

    #[test]
    fn only_open_and_exposed_ports_get_the_key() {
        let data = tempfile::tempdir().unwrap();
        let keys = |listen, change: fn(&mut berth_gateway::Config)| {
            let mut gateway = berth_gateway::Config::default();
            change(&mut gateway);
            AccessKey::require(listen, &mut gateway, data.path())
                .map(|_| [gateway.auth.keys.len(), gateway.admin_auth.keys.len()])
        };

        assert_eq!(keys(Listen::LOOPBACK, |_| {}).unwrap(), [0, 0]);
        assert_eq!(keys(all_addresses(), |_| {}).unwrap(), [1, 1]);
        assert_eq!(keys(all_addresses(), |it| it.auth.keys_file = Some("keys".into())).unwrap(), [0, 1]);
        assert_eq!(keys(all_addresses(), |it| it.admin_auth.allow_anonymous = true).unwrap(), [1, 0]);
        let error = keys(all_addresses(), |it| it.auth.mode = Mode::Off).unwrap_err().to_string();
        assert!(error.contains("gateway.auth.allow_anonymous"), "{error}");
    }

    #[test]
    fn a_saved_key_outlasts_a_restart() {
        let data = tempfile::tempdir().unwrap();
        let start = || {
            AccessKey::require(all_addresses(), &mut berth_gateway::Config::default(), data.path()).unwrap().unwrap()
        };

        let first = start();
        first.save(data.path()).unwrap();
        assert_eq!(start().text, first.text);
    }
}
