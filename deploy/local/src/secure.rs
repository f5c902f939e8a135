//! The command `secure`: makes an authority, certificates, API keys and configuration files for a cluster on several machines,
//! with one folder for each machine. Only this file touches the disk.

mod certificates;
mod existing;
mod files;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use berth_shared::config;
use berth_shared::private;
use berth_shared::seam::Seams;
use clap::Args;

use certificates::Authority;
use existing::Existing;
use files::{File, Keys};

/// Makes certificates, keys and configuration files for a cluster on several machines, closed to everybody else.
///
/// To add machines later, run it again with the same folder and all addresses, old and new: authority and keys stay the same.
/// Files that you have created or edited are never replaced.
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
    config::address("the address", text, 1).map_err(|error| error.to_string())?;
    let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    if port.is_some_and(|port| port <= PORT_MAX) {
        Ok(text.to_owned())
    } else {
        Err(format!("a port is at most {PORT_MAX}"))
    }
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { folder, nodes, gateways } = arguments;
    let seams = Seams::system();
    let authority = match read(&folder.join(files::AUTHORITY_KEY))? {
        Some(key) => Authority::of_key(&key).context("the authority's key cannot be read")?,
        None => Authority::new()?,
    };
    let keys = match (read(&folder.join(files::APPLICATION_KEY))?, read(&folder.join(files::OPERATOR_KEY))?) {
        (Some(application), Some(operator)) => Keys { application, operator },
        (None, None) => Keys::new(&*seams.random),
        _ => anyhow::bail!("one of the two API keys is missing in {}", folder.display()),
    };
    let files = files::all(&authority, &keys, nodes, gateways)?;
    for file in to_write(folder, &files)? {
        write(folder, file).with_context(|| format!("cannot write {}", folder.join(&file.path).display()))?;
    }
    // A closed pipe is not an error.
    let _ = std::io::stdout().lock().write_all(files::told(folder, nodes, gateways).as_bytes());
    Ok(())
}

/// The files that are missing or out of date. Fails if one of them would replace a file of the user.
fn to_write<'a>(folder: &Path, files: &'a [File]) -> anyhow::Result<Vec<&'a File>> {
    let (mut wanted, mut foreign) = (Vec::new(), Vec::new());
    for file in files {
        let path = folder.join(&file.path);
        let certificate = read(&path.with_file_name(files::POD_CERTIFICATE))?;
        match read(&path)?.map(|found| existing::judge(file, &found, certificate.as_deref())) {
            Some(Existing::Same) => {}
            None | Some(Existing::Earlier) if !path.is_symlink() => wanted.push(file),
            _ => foreign.push(path.display().to_string()),
        }
    }
    anyhow::ensure!(
        foreign.is_empty(),
        "nothing is written, because these files are not as `berth secure` writes them and would be replaced: {}; move them away, \
         run the command again, and repeat your changes in the new files",
        foreign.join(", ")
    );
    Ok(wanted)
}

/// Reads and trims a small text file; `None` if it does not exist.
#[expect(clippy::disallowed_methods, reason = "a tool beside the cluster, which no simulation runs")]
fn read(path: &Path) -> anyhow::Result<Option<String>> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Creates or replaces a file atomically. Only its owner can read it, like every file that `tempfile` creates.
fn write(folder: &Path, file: &File) -> std::io::Result<()> {
    let path = folder.join(&file.path);
    let parent = path.parent().unwrap_or(folder);
    private::make_folder(folder)?;
    private::make_folder(parent)?;
    let mut new = tempfile::NamedTempFile::new_in(parent)?;
    new.write_all(file.text.as_bytes())?;
    new.as_file().sync_all()?;
    new.persist(&path)?;
    Ok(())
}
