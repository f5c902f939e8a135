//! File system access outside the disk seam: makes files and folders with data, keys or secrets private to the user, and reads
//! free disk space.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use crate::process::config;
use crate::seam::Seams;

/// Mode of a file that only its owner can read and write.
pub const FILE_MODE: u32 = 0o600;
const FOLDER_MODE: u32 = 0o700;
/// Permission bit for everybody to read.
const OTHERS_READ: u32 = 0o004;

/// Makes a folder that only its owner can use, unless it exists. Missing folders above it get the usual permissions.
#[expect(clippy::disallowed_methods, reason = "of the real disk's seam")]
pub fn make_folder(path: &Path) -> io::Result<()> {
    let make = || match fs::DirBuilder::new().mode(FOLDER_MODE).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        made => made,
    };
    match (make(), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(parent)?;
            make()
        }
        (made, _) => made,
    }
}

/// Makes a folder, and the files in it that `is_ours` accepts, private to this user. Whatever belongs to another user is left
/// as it is, such as a mounted folder. Permissions that cannot be changed are logged.
pub fn close_folder(path: &Path, is_ours: impl Fn(&str) -> bool) -> io::Result<()> {
    close(path, FOLDER_MODE)?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() && entry.file_name().to_str().is_some_and(&is_ours) {
            close(&entry.path(), FILE_MODE)?;
        }
    }
    Ok(())
}

fn close(path: &Path, mode: u32) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    let is_open = found.permissions().mode() & 0o077 != 0;
    if is_open && !found.is_symlink() && found.uid() == geteuid().as_raw() {
        let closed = fs::set_permissions(path, Permissions::from_mode(mode));
        if let Err(error) = closed {
            tracing::warn!("cannot close {} to other users: {error}", path.display());
        }
    }
    Ok(())
}

/// Bytes that this process may still write to the file system of `folder`, and its size.
pub fn space(folder: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(folder)?;
    Ok((disk.f_bavail.saturating_mul(disk.f_frsize), disk.f_blocks.saturating_mul(disk.f_frsize)))
}

/// Like [`warn_if_open`], for a configuration file that holds a secret itself.
pub async fn warn_if_config_is_open(file: Option<PathBuf>, seams: &Seams) {
    let Some(file) = file else { return };
    let of = file.clone();
    if seams.spawner.blocking(move || config::holds_secret(&of)).await {
        warn_if_open(vec![file], seams).await;
    }
}

/// Logs a warning for each of these files, which hold secrets, that every user of the machine can read.
pub async fn warn_if_open(files: Vec<PathBuf>, seams: &Seams) {
    let is_open = |file: &PathBuf| fs::metadata(file).is_ok_and(|found| found.permissions().mode() & OTHERS_READ != 0);
    let open = seams.spawner.blocking(move || files.into_iter().filter(is_open).collect::<Vec<_>>()).await;
    for file in open {
        tracing::warn!("{} holds a secret, and every user of this machine can read it: chmod o-r", file.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "real files of the test")]
    fn new_and_existing_folders_become_private() {
        let folder = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let (new, old) = (folder.path().join("a/new"), folder.path().join("old"));
        make_folder(&new).unwrap();
        make_folder(&new).unwrap();
        assert_eq!(mode(&new), 0o700);
        fs::create_dir(&old).unwrap();
        fs::write(old.join("file"), "x").unwrap();
        fs::write(old.join("program"), "x").unwrap();
        fs::set_permissions(old.join("program"), Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&old, Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(old.join("file"), Permissions::from_mode(0o644)).unwrap();
        close_folder(&old, |name| name == "file").unwrap();
        assert_eq!((mode(&old), mode(&old.join("file")), mode(&old.join("program"))), (0o700, 0o600, 0o755));
    }
}
