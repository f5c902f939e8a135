//! The command `secure`: makes an authority, certificates, API keys and configuration files for a cluster on several machines,
//! with one folder for each machine. Only this file touches the disk.

mod certificates;
mod edit;
mod existing;
pub(crate) mod files;
pub(crate) mod kubernetes;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use berth_shared::process::{config, private, text};
use berth_shared::seam::{Random, Seams};
use clap::Args;

use certificates::Authority;
use existing::{Plan, Read};
use files::{File, Keys, Program};

/// Makes certificates, keys and configuration files for a cluster on several machines, with TLS and authentication.
///
/// To add machines later, run it again with the same folder and all addresses, old and new: the CA and the keys stay the same.
/// Your edits are kept, and new machines get the settings and API keys that all others have.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// Folder to write to. Only you can read the secrets in it.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Comma-separated peer addresses of all nodes, such as 10.0.0.1:7400,10.0.0.2:7400. Their admin ports are 90 higher.
    #[arg(long, value_name = "ADDRESSES", required = true, value_delimiter = ',', value_parser = address)]
    nodes: Vec<String>,
    /// Comma-separated addresses of all gateways for clients, such as 10.0.0.1:8080. Their admin ports are 10 higher.
    #[arg(long, value_name = "ADDRESSES", required = true, value_delimiter = ',', value_parser = address)]
    gateways: Vec<String>,
}

/// The highest port that leaves room for the admin port.
const PORT_MAX: u16 = u16::MAX - files::NODE_ADMIN_OFFSET;

fn address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u64>().ok());
    if port.is_some_and(|port| !(1..=u64::from(PORT_MAX)).contains(&port)) {
        return Err(format!("the port must be from 1 to {PORT_MAX}, which leaves room for the admin port above it"));
    }
    config::address("the address", text, 1).map_err(|error| error.to_string())?;
    if text.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified()) {
        return Err("it must be the address at which other machines reach this one".to_owned());
    }
    Ok(text.to_owned())
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { folder, nodes, gateways } = arguments;
    let mut programs = files::programs(nodes, gateways);
    let plan = check_nodes(folder, nodes)
        .and_then(|()| prepare(&mut programs, &|path| read(&folder.join(path)), &*Seams::system().random));
    let Plan { writes, notes } = plan.with_context(|| format!("nothing is written to {}", folder.display()))?;
    if let Some(link) = writes.iter().map(|file| folder.join(&file.path)).find(|path| path.is_symlink()) {
        anyhow::bail!(
            "nothing is written, because {} must change but is a symbolic link; put a file there",
            link.display()
        );
    }
    for file in &writes {
        write(folder, file).with_context(|| format!("cannot write {}", folder.join(&file.path).display()))?;
    }
    let notes: String = notes.iter().map(|note| format!("{note}\n")).collect();
    let gap = if notes.is_empty() { "" } else { "\n" };
    crate::output::write(&format!("{notes}{gap}{}", files::told(folder, &programs)))
        .context("the files are written")?;
    Ok(())
}

/// Decides what to write, with the authority and the API keys of the folder or with new ones.
fn prepare(programs: &mut [Program], read: Read<'_>, random: &dyn Random) -> anyhow::Result<Plan> {
    check_ports(programs)?;
    let key = |name: &str| anyhow::Ok(read(Path::new(name))?.map(|text| text.trim().to_owned()));
    let authority = match key(files::AUTHORITY_KEY)? {
        Some(key) => Authority::of_key(&key).context("the authority's key cannot be read")?,
        None => Authority::new()?,
    };
    let keys = match (key(files::APPLICATION_KEY)?, key(files::OPERATOR_KEY)?) {
        (Some(application), Some(operator)) => Keys { application, operator },
        (None, None) => Keys::new(random),
        _ => anyhow::bail!("one of {} and {} is missing; put it back", files::APPLICATION_KEY, files::OPERATOR_KEY),
    };
    existing::locate(programs, read)?;
    existing::plan(&authority, &keys, programs, read)
}

/// Refuses a list with none of the machines that have a node in `folder`, because its nodes would found a second cluster.
fn check_nodes(folder: &Path, nodes: &[String]) -> anyhow::Result<()> {
    let inside = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_node = |file: PathBuf| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("node") && file.extension().is_some_and(|extension| extension == "toml")
    };
    let has_node = |machine: &PathBuf| machine.join(files::POD_CERTIFICATE).exists() && inside(machine).any(is_node);
    let mut machines: Vec<PathBuf> = inside(folder).filter(has_node).collect();
    machines.sort();
    let Some(first) = machines.first() else { return Ok(()) };
    anyhow::ensure!(
        nodes.iter().any(|node| machines.contains(&folder.join(files::folder(node)))),
        "--nodes names none of the nodes that the folder has, such as the one in {}, so a second cluster would begin. Give all \
         addresses, the old and the new. If the old machines are gone, move their folders away",
        first.display()
    );
    Ok(())
}

/// Refuses programs that would need the same port of a machine.
fn check_ports(programs: &[Program]) -> anyhow::Result<()> {
    let mut users = BTreeMap::new();
    for program @ Program { address, .. } in programs {
        for port in [files::port(address), files::port(address).saturating_add(program.admin_offset())] {
            if let Some(other) = users.insert((files::host(address), port), address) {
                anyhow::bail!("{other} and {address} both need the port {port}, as their own or as their admin port");
            }
        }
    }
    Ok(())
}

/// Reads a small text file; `None` if it does not exist.
#[expect(clippy::disallowed_methods, reason = "a tool beside the cluster, which no simulation runs")]
fn read(path: &Path) -> anyhow::Result<Option<String>> {
    let unreadable = || format!("cannot read {}", path.display());
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(text::decode(&bytes).with_context(unreadable)?.into_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(unreadable),
    }
}

/// Creates or replaces a file atomically. Only its owner can read a new one, like every file that `tempfile` creates.
fn write(folder: &Path, file: &File) -> std::io::Result<()> {
    let path = folder.join(&file.path);
    let parent = path.parent().unwrap_or(folder);
    private::make_folder(folder)?;
    private::make_folder(parent)?;
    let mut new = tempfile::NamedTempFile::new_in(parent)?;
    new.write_all(file.text.as_bytes())?;
    if let Ok(old) = path.metadata() {
        new.as_file().set_permissions(old.permissions())?;
    }
    new.as_file().sync_all()?;
    new.persist(&path)?;
    Ok(())
}
