//! Copies the running program out of its container image, for a rehearsal in the next release's image.
//!
//! An image may have no shell, and its program may be older than `rehearse`. So the command is `PROGRAM --version --export-to DIR`:
//! an older program prints its version, succeeds, and leaves the folder empty.
#![expect(clippy::disallowed_methods, reason = "the program's own file, which no simulation has")]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use berth_shared::process::private::FILE_MODE;

use crate::{Error, Verdict};

const PROGRAM: &str = "program";
/// The program's environment, as a JSON object. It may refuse the settings of the next release.
const VARIABLES: &str = "variables.json";

pub(super) struct Export {
    pub(super) program: PathBuf,
    pub(super) variables: BTreeMap<String, String>,
}

/// Returns `None` unless the command line ends with `--version --export-to DIR`.
pub fn export_if_asked() -> Option<ExitCode> {
    let words: Vec<OsString> = std::env::args_os().collect();
    let [.., version, option, folder] = &words[..] else { return None };
    (version == "--version" && option == "--export-to").then(|| match write(Path::new(folder)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => Verdict::cannot_start(&error).into(),
    })
}

fn write(folder: &Path) -> Result<(), Error> {
    let text = |(name, value): (OsString, OsString)| Some((name.into_string().ok()?, value.into_string().ok()?));
    let variables: BTreeMap<String, String> = std::env::vars_os().filter_map(text).collect();
    let write = || -> io::Result<()> {
        fs::create_dir_all(folder)?;
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(FILE_MODE).open(folder.join(VARIABLES))?;
        serde_json::to_writer(file, &variables)?;
        fs::copy(std::env::current_exe()?, folder.join(PROGRAM)).map(drop)
    };
    write().map_err(Error::file("export the program to", folder))
}

/// `None` if the folder has no program.
pub(super) fn read(folder: &Path) -> Result<Option<Export>, Error> {
    fs::read_dir(folder).map_err(Error::file("read", folder))?;
    let (program, file) = (folder.join(PROGRAM), folder.join(VARIABLES));
    if !program.exists() {
        return Ok(None);
    }
    let variables = fs::read(&file).and_then(|json| Ok(serde_json::from_slice(&json)?));
    Ok(Some(Export { program, variables: variables.map_err(Error::file("read", &file))? }))
}
