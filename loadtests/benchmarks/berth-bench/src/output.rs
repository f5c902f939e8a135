//! The output folder, which may hold the user's own files. A run works in a new folder inside it, and replaces no file but the
//! report of an earlier run.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// Part of every report.
const REPORT_MARK: &str = "| connections | case | requests/s |";

#[derive(Debug)]
pub(crate) struct Output {
    /// Absolute path of a folder that this run has created, for data, scripts and logs.
    pub(crate) work: PathBuf,
    pub(crate) report: PathBuf,
}

impl Output {
    pub(crate) fn prepare(out: &Path) -> Result<Self> {
        fs::create_dir_all(out).with_context(|| format!("cannot make {}", out.display()))?;
        let out = out.canonicalize().with_context(|| format!("cannot find {}", out.display()))?;
        let report = out.join("report.md");
        ensure!(
            !report.exists() || fs::read_to_string(&report).is_ok_and(|text| text.contains(REPORT_MARK)),
            "{} is not a report of this benchmark; move it away, or name another folder with --out",
            report.display()
        );
        let mut number = 1;
        loop {
            let work = out.join(format!("run-{number}"));
            match fs::create_dir(&work) {
                Ok(()) => return Ok(Self { work, report }),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error).with_context(|| format!("cannot make {}", work.display())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_leaves_the_users_files_alone() {
        let out = tempfile::tempdir().unwrap();
        let (first, second) = (Output::prepare(out.path()).unwrap(), Output::prepare(out.path()).unwrap());
        assert!(first.work.ends_with("run-1") && second.work.ends_with("run-2"));
        fs::write(&first.report, format!("a machine\n\n{REPORT_MARK} min – max |\n")).unwrap();
        Output::prepare(out.path()).unwrap();
        fs::write(&first.report, "my own report").unwrap();
        assert!(Output::prepare(out.path()).unwrap_err().to_string().contains("is not a report of this benchmark"));
    }
}
