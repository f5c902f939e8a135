//! Paths and contents of the files that `secure` writes. Pure, except that keys are random.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use berth_shared::seam::Random;

use super::certificates::{Authority, POD_NAME};

pub(super) const AUTHORITY_KEY: &str = "authority.key";
const AUTHORITY: &str = "authority.crt";
pub(super) const APPLICATION_KEY: &str = "application.key";
pub(super) const OPERATOR_KEY: &str = "operator.key";
pub(super) const POD_CERTIFICATE: &str = "pod.crt";
pub(super) const POD_KEY: &str = "pod.key";
/// Offsets from the port of a node and of a gateway to its admin port.
pub(super) const NODE_ADMIN_OFFSET: u16 = 90;
const GATEWAY_ADMIN_OFFSET: u16 = 10;

pub(super) struct File {
    /// Relative to the output folder.
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// API keys in plain text.
pub(super) struct Keys {
    /// May run commands and read.
    pub(super) application: String,
    /// May do everything, on admin ports too.
    pub(super) operator: String,
}

impl Keys {
    pub(super) fn new(random: &dyn Random) -> Self {
        let key = || format!("{:032x}{:016x}", random.next_u128(), random.next_u64());
        Self { application: key(), operator: key() }
    }

    /// Secret of the gateways for the tokens of live histories. It stays the same when files are written for more machines.
    fn stream_secret(&self) -> String {
        let secret = blake3::derive_key("berth secure stream secret v1", self.operator.as_bytes());
        blake3::Hash::from_bytes(secret).to_hex().to_string()
    }

    /// Contents of the keys file for the programs. It has hashes only, which authenticate nobody.
    fn hashed(&self) -> String {
        let key = |name: &str, key: &str, role: &str| {
            let hash = blake3::hash(key.as_bytes()).to_hex();
            format!("[[keys]]\nname = \"{name}\"\nhash = \"blake3:{hash}\"\nroles = [\"{role}\"]\n")
        };
        key("application", &self.application, "write") + &key("operator", &self.operator, "admin")
    }
}

/// All files, with a folder for each machine.
pub(super) fn all(
    authority: &Authority,
    keys: &Keys,
    nodes: &[String],
    gateways: &[String],
) -> anyhow::Result<Vec<File>> {
    let file = |path: &str, text: &str| File { path: path.into(), text: text.to_owned() };
    let mut files = vec![
        file(AUTHORITY_KEY, &authority.key),
        file(AUTHORITY, &authority.certificate),
        file(APPLICATION_KEY, &format!("{}\n", keys.application)),
        file(OPERATOR_KEY, &format!("{}\n", keys.operator)),
    ];
    let hosts: BTreeSet<&str> = nodes.iter().chain(gateways).map(|address| host(address)).collect();
    for host in hosts {
        let own = authority.issue(host.trim_matches(['[', ']']))?;
        let texts = [
            (POD_CERTIFICATE, &own.certificate),
            (POD_KEY, &own.key),
            ("authority.crt", &authority.certificate),
            ("keys.toml", &keys.hashed()),
        ];
        files.extend(texts.map(|(name, text)| File { path: folder(host).join(name), text: text.clone() }));
    }
    let listed = |addresses: &[String]| addresses.iter().map(|a| format!("{a:?}")).collect::<Vec<_>>().join(", ");
    for address in nodes {
        let text = format!(
            "data_dir = \"{}\"\nlisten = \"{}\"\nadvertise = \"{address}\"\nadmin_listen = \"{}\"\n\n[cluster]\nseeds = [{}]\nexpect = {}\n{}",
            name("data", address, nodes).trim_end_matches(".toml"),
            everywhere(address, 0),
            everywhere(address, NODE_ADMIN_OFFSET),
            listed(nodes),
            nodes.len(),
            common(),
        );
        files.push(File { path: folder(host(address)).join(name("node", address, nodes)), text });
    }
    for address in gateways {
        let text = format!(
            "listen = \"{}\"\nadmin_listen = \"{}\"\nnodes = [{}]\nstream_secret = \"{}\"\n\n[auth]\nkeys_file = \"keys.toml\"\n\n[tls]\n{TLS}{}",
            everywhere(address, 0),
            everywhere(address, GATEWAY_ADMIN_OFFSET),
            listed(nodes),
            keys.stream_secret(),
            common(),
        );
        files.push(File { path: folder(host(address)).join(name("gateway", address, gateways)), text });
    }
    Ok(files)
}

const TLS: &str = "certificate_file = \"pod.crt\"\nkey_file = \"pod.key\"\n";

/// Configuration that nodes and gateways share.
fn common() -> String {
    format!(
        "\n[peer]\n{TLS}ca_file = \"authority.crt\"\nnames = [\"{POD_NAME}\"]\n\n[admin_auth]\nkeys_file = \"keys.toml\"\n\n[admin_tls]\n{TLS}"
    )
}

/// The text printed at the end: where each folder goes, and how to start the programs and use the keys.
pub(super) fn told(folder: &Path, nodes: &[String], gateways: &[String]) -> String {
    let mut text = format!("Written to {}. Copy each machine's folder to it, and start there:\n", folder.display());
    let programs = [("berth-node", "node", nodes), ("berth-gateway", "gateway", gateways)];
    for (program, what, addresses) in programs {
        for address in addresses {
            let (folder, name) = (self::folder(host(address)), name(what, address, addresses));
            // Writing to a string cannot fail.
            let _ = writeln!(text, "  {address:<24} cd {} && {program} --config {name}", folder.display());
        }
    }
    let shown = folder.display();
    let _ = writeln!(text, "\nAs a client, with the key of the application:");
    if let Some(gateway) = gateways.first() {
        let _ = writeln!(
            text,
            "  curl --cacert {shown}/{AUTHORITY} -H \"Authorization: Bearer $(cat {shown}/{APPLICATION_KEY})\" https://{gateway}/v1/kinds"
        );
        let admin = reached(gateway, GATEWAY_ADMIN_OFFSET);
        let _ = writeln!(text, "As an operator:");
        let _ = writeln!(
            text,
            "  berth status --address https://{admin} --credential-file {shown}/{OPERATOR_KEY} --ca-file {shown}/{AUTHORITY}"
        );
    }
    let _ = writeln!(text, "\nKeep {AUTHORITY_KEY} off the machines: whoever has it can make pods of this cluster.");
    text
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn port(address: &str) -> u16 {
    address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default()
}

/// The address with a port that is higher by `offset`.
fn reached(address: &str, offset: u16) -> String {
    format!("{}:{}", host(address), port(address).saturating_add(offset))
}

/// The wildcard address with the port of `address`, higher by `offset`.
fn everywhere(address: &str, offset: u16) -> String {
    let all = if address.starts_with('[') { "[::]" } else { "0.0.0.0" };
    reached(&format!("{all}:{}", port(address)), offset)
}

/// Name of a machine's folder, without the brackets and colons of an IPv6 address.
fn folder(host: &str) -> PathBuf {
    host.trim_matches(['[', ']']).replace(':', "-").into()
}

/// File name of a configuration, with the port if the machine has several.
fn name(what: &str, address: &str, all: &[String]) -> String {
    let is_alone = all.iter().filter(|other| host(other) == host(address)).count() == 1;
    if is_alone { format!("{what}.toml") } else { format!("{what}-{}.toml", port(address)) }
}

#[cfg(test)]
mod tests {
    use berth_shared::config::{self, PREFIX};
    use berth_shared::seam::Seams;

    use super::*;

    #[test]
    fn each_machine_has_a_folder_whose_files_the_programs_take() {
        let (authority, keys) = (Authority::new().unwrap(), Keys::new(&*Seams::simulated(1).random));
        let nodes = ["10.0.0.1:7400", "[fd00::2]:7400", "node-3:7400"].map(str::to_owned);
        let gateways = ["10.0.0.1:8080", "node-3:8080", "node-3:8180"].map(str::to_owned);
        let files = all(&authority, &keys, &nodes, &gateways).unwrap();
        let text = |path: &str| &files.iter().find(|file| file.path == Path::new(path)).unwrap().text;
        for path in ["10.0.0.1/node.toml", "fd00--2/node.toml", "node-3/node.toml"] {
            let node: berth_node::config::Config = config::load_from(Some((path, text(path))), PREFIX, []).unwrap();
            assert_eq!(node.cluster.seeds, nodes, "{path}");
        }
        for path in ["10.0.0.1/gateway.toml", "node-3/gateway-8080.toml", "node-3/gateway-8180.toml"] {
            let gateway: berth_gateway::Config = config::load_from(Some((path, text(path))), PREFIX, []).unwrap();
            assert_eq!(gateway.nodes, nodes, "{path}");
        }
        let again = Authority::of_key(&authority.key).unwrap();
        assert!(again.issue("node-4").is_ok() && again.key == authority.key);
        let on_machines = files.iter().filter(|file| file.path.components().count() > 1);
        for file in on_machines {
            for secret in [&keys.application, &keys.operator, &authority.key] {
                assert!(!file.text.contains(&**secret), "{}", file.path.display());
            }
        }
        let told = told(Path::new("out"), &nodes, &gateways);
        assert!(told.contains("cd fd00--2 && berth-node --config node.toml"), "{told}");
        assert!(told.contains("--address https://10.0.0.1:8090"), "{told}");
    }
}
