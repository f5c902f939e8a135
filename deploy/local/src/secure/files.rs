//! Paths and contents of the files that `secure` writes. Pure, except that keys are random.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use berth_shared::seam::Random;

use super::certificates::{Authority, POD_NAME};

pub(super) const AUTHORITY_KEY: &str = "authority.key";
pub(super) const AUTHORITY: &str = "authority.crt";
pub(super) const APPLICATION_KEY: &str = "application.key";
pub(super) const OPERATOR_KEY: &str = "operator.key";
pub(super) const POD_CERTIFICATE: &str = "pod.crt";
pub(super) const POD_KEY: &str = "pod.key";
pub(super) const KEYS: &str = "keys.toml";
/// Offsets from the port of a node and of a gateway to its admin port.
pub(super) const NODE_ADMIN_OFFSET: u16 = 90;
const GATEWAY_ADMIN_OFFSET: u16 = 10;

#[derive(Clone)]
pub(super) struct File {
    /// Relative to the output folder.
    pub(super) path: PathBuf,
    pub(super) text: String,
}

/// A node or a gateway.
pub(super) struct Program {
    pub(super) is_node: bool,
    pub(super) address: String,
    /// Set if the names of its configuration file and data directory have its port, because its machine has several like it.
    pub(super) is_numbered: bool,
}

/// API keys in plain text.
pub(super) struct Keys {
    /// May run commands and read.
    pub(super) application: String,
    /// May do everything, on admin ports too.
    pub(super) operator: String,
}

impl File {
    pub(super) fn is_toml(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "toml")
    }
}

impl Program {
    /// Path of its configuration file.
    pub(super) fn path(&self) -> PathBuf {
        self.path_with(self.is_numbered)
    }

    pub(super) fn path_with(&self, is_numbered: bool) -> PathBuf {
        folder(&self.address).join(self.name(self.role(), is_numbered) + ".toml")
    }

    /// Path of its machine's file of API keys.
    pub(super) fn keys_path(&self) -> PathBuf {
        folder(&self.address).join(KEYS)
    }

    pub(super) fn admin_offset(&self) -> u16 {
        if self.is_node { NODE_ADMIN_OFFSET } else { GATEWAY_ADMIN_OFFSET }
    }

    fn role(&self) -> &'static str {
        if self.is_node { "node" } else { "gateway" }
    }

    fn name(&self, what: &str, is_numbered: bool) -> String {
        if is_numbered { format!("{what}-{}", port(&self.address)) } else { what.to_owned() }
    }
}

impl Keys {
    pub(super) fn new(random: &dyn Random) -> Self {
        Self { application: random_key(random), operator: random_key(random) }
    }

    /// Secret of the gateways for the tokens of live histories. It stays the same when files are written for more machines.
    fn stream_secret(&self) -> String {
        let secret = blake3::derive_key("berth secure stream secret v1", self.operator.as_bytes());
        blake3::Hash::from_bytes(secret).to_hex().to_string()
    }

    /// The name and the hash of each key.
    pub(super) fn hashes(&self) -> [(&'static str, String); 2] {
        let keys = [("application", &self.application), ("operator", &self.operator)];
        keys.map(|(name, key)| (name, hash(key)))
    }

    /// Contents of the keys file for the programs. It has hashes only, which authenticate nobody.
    fn hashed(&self) -> String {
        let keys = self.hashes().into_iter().zip(["write", "admin"]);
        keys.map(|((name, hash), role)| key_entry(name, &hash, role)).collect()
    }
}

pub(crate) fn random_key(random: &dyn Random) -> String {
    format!("{:032x}{:016x}", random.next_u128(), random.next_u64())
}

pub(crate) fn hash(key: &str) -> String {
    format!("blake3:{}", blake3::hash(key.as_bytes()).to_hex())
}

/// One key in a keys file.
pub(super) fn key_entry(name: &str, hash: &str, role: &str) -> String {
    format!("[[keys]]\nname = \"{name}\"\nhash = \"{hash}\"\nroles = [\"{role}\"]\n")
}

/// The programs at these addresses, the nodes first.
pub(super) fn programs(nodes: &[String], gateways: &[String]) -> Vec<Program> {
    let of = |is_node, addresses: &[String]| {
        let shares_machine = |address: &str| addresses.iter().filter(|other| host(other) == host(address)).count() > 1;
        let program =
            |address: &String| Program { is_node, address: address.clone(), is_numbered: shares_machine(address) };
        addresses.iter().map(program).collect::<Vec<_>>()
    };
    of(true, nodes).into_iter().chain(of(false, gateways)).collect()
}

/// All files of a first run, with a folder for each machine.
pub(super) fn all(authority: &Authority, keys: &Keys, programs: &[Program]) -> anyhow::Result<Vec<File>> {
    let (nodes, gateways): (Vec<&Program>, Vec<&Program>) = programs.iter().partition(|program| program.is_node);
    let file = |path: &str, text: &str| File { path: path.into(), text: text.to_owned() };
    let mut files = vec![
        file(AUTHORITY_KEY, &authority.key),
        file(AUTHORITY, &authority.certificate),
        file(APPLICATION_KEY, &format!("{}\n", keys.application)),
        file(OPERATOR_KEY, &format!("{}\n", keys.operator)),
    ];
    let machines: BTreeMap<&str, PathBuf> =
        programs.iter().map(|program| (host(&program.address), folder(&program.address))).collect();
    for (host, folder) in machines {
        let own = authority.issue(host.trim_matches(['[', ']']))?;
        let texts = [
            (POD_CERTIFICATE, &own.certificate),
            (POD_KEY, &own.key),
            (AUTHORITY, &authority.certificate),
            (KEYS, &keys.hashed()),
        ];
        files.extend(texts.map(|(name, text)| File { path: folder.join(name), text: text.clone() }));
    }
    let listed = nodes.iter().map(|node| format!("{:?}", node.address)).collect::<Vec<_>>().join(", ");
    for node @ Program { address, .. } in &nodes {
        let text = format!(
            "data_dir = \"{}\"\nlisten = \"{}\"\nadvertise = \"{address}\"\nadmin_listen = \"{}\"\n\n[cluster]\nseeds = [{listed}]\nexpect = {}\n{FEED}{}",
            node.name("data", node.is_numbered),
            everywhere(address, 0),
            everywhere(address, NODE_ADMIN_OFFSET),
            nodes.len(),
            common(),
        );
        files.push(File { path: node.path(), text });
    }
    for gateway @ Program { address, .. } in gateways {
        let text = format!(
            "listen = \"{}\"\nadmin_listen = \"{}\"\nnodes = [{listed}]\nstream_secret = \"{}\"\n\n[auth]\nkeys_file = \"keys.toml\"\n\n[tls]\n{TLS}{}",
            everywhere(address, 0),
            everywhere(address, GATEWAY_ADMIN_OFFSET),
            keys.stream_secret(),
            common(),
        );
        files.push(File { path: gateway.path(), text });
    }
    Ok(files)
}

/// As in the program `berth`. Indexes are left to the operator, because a node refuses one for a kind that its program lacks.
const FEED: &str = "\n[feed]\nkinds = [\"*\"]\n";
const TLS: &str = "certificate_file = \"pod.crt\"\nkey_file = \"pod.key\"\n";

/// Configuration that nodes and gateways share.
fn common() -> String {
    format!(
        "\n[peer]\n{TLS}ca_file = \"authority.crt\"\nnames = [\"{POD_NAME}\"]\n\n[admin_auth]\nkeys_file = \"keys.toml\"\n\n[admin_tls]\n{TLS}"
    )
}

/// The text printed at the end: where each folder goes, and how to start the programs and use the keys.
pub(super) fn told(folder: &Path, programs: &[Program]) -> String {
    let mut text = format!("Written to {}. Copy each machine's folder to it, and start there:\n", folder.display());
    for program @ Program { address, .. } in programs {
        let (folder, role) = (self::folder(address), program.role());
        let name = program.name(role, program.is_numbered);
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  {address:<24} cd {} && berth-{role} --config {name}.toml", folder.display());
    }
    let shown = folder.display();
    let _ = writeln!(text, "\nAs a client, with the key of the application:");
    if let Some(Program { address: gateway, .. }) = programs.iter().find(|program| !program.is_node) {
        let _ = writeln!(
            text,
            "  curl --cacert {shown}/{AUTHORITY} -H \"Authorization: Bearer $(cat {shown}/{APPLICATION_KEY})\" https://{gateway}/v1/kinds"
        );
        let admin = reached(gateway, GATEWAY_ADMIN_OFFSET);
        let _ = writeln!(text, "As an operator:");
        let _ = writeln!(
            text,
            "  berth status --url https://{admin} --token-file {shown}/{OPERATOR_KEY} --ca-file {shown}/{AUTHORITY}"
        );
    }
    let _ = writeln!(text, "\nA query needs an index: add [[indexes]] to all nodes, as the query's error shows.");
    let _ = writeln!(
        text,
        "\nKeep {AUTHORITY_KEY} off the machines: whoever has it can issue certificates that this cluster \
        trusts."
    );
    text
}

pub(super) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

pub(super) fn port(address: &str) -> u16 {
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

/// Name of the folder of the machine with this address, without the brackets and colons of an IPv6 address.
pub(super) fn folder(address: &str) -> PathBuf {
    host(address).trim_matches(['[', ']']).replace(':', "-").into()
}

#[cfg(test)]
mod tests {
    use berth_shared::process::config::{self, PREFIX};
    use berth_shared::seam::Seams;

    use super::*;

    #[test]
    fn each_machine_has_a_folder_whose_files_the_programs_take() {
        let (authority, keys) = (Authority::new().unwrap(), Keys::new(&*Seams::simulated(1).random));
        let nodes = ["10.0.0.1:7400", "[fd00::2]:7400", "node-3:7400"].map(str::to_owned);
        let gateways = ["10.0.0.1:8080", "node-3:8080", "node-3:8180"].map(str::to_owned);
        let programs = programs(&nodes, &gateways);
        let files = all(&authority, &keys, &programs).unwrap();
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
        let told = told(Path::new("out"), &programs);
        assert!(told.contains("cd fd00--2 && berth-node --config node.toml"), "{told}");
        assert!(told.contains("--url https://10.0.0.1:8090"), "{told}");
    }
}
