//! Names the damaged files that a repair has set aside. Each is called `damaged.N.` and its former name, where `N` counts the repairs
//! whose files are still there. They stay until other nodes are known to have their content.
//!
//! A file that had taken the place of one in use is set aside as `foreign.…`. Only an operator deletes those.

use std::io;

use crate::disk::Disk;
use crate::journal;

const PREFIX: &str = "damaged.";
pub(crate) const FOREIGN_PREFIX: &str = "foreign.";

/// All kept files, the newest last.
pub fn files(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let mut names = disk.names()?;
    names.retain(|name| is_kept(name));
    names.sort_by_key(|name| number_of(name));
    Ok(names)
}

pub(crate) fn has_foreign_files(disk: &dyn Disk) -> io::Result<bool> {
    Ok(disk.names()?.iter().any(|name| name.starts_with(FOREIGN_PREFIX)))
}

/// What the names of the next repair's files begin with.
pub(crate) fn next_prefix(disk: &dyn Disk) -> io::Result<String> {
    let last = files(disk)?.last().and_then(|name| number_of(name)).unwrap_or(0);
    Ok(format!("{PREFIX}{}.", last.saturating_add(1)))
}

pub(crate) fn is_kept(name: &str) -> bool {
    number_of(name).is_some()
}

/// Only exact names count, so that an operator's copy of a kept file is never deleted.
fn number_of(name: &str) -> Option<u32> {
    let (number, former) = name.strip_prefix(PREFIX)?.split_once('.')?;
    let is_ours = journal::is_file(former) || ["store.redb", "store.redb.sums"].contains(&former);
    number.parse().ok().filter(|_| is_ours)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    #[test]
    fn files_of_others_are_not_listed() {
        let (disk, ours) = (SimulatedDisk::new(), ["damaged.9.store.redb", "damaged.10.log.3"]);
        for name in ["damaged.9.store.redb.copy", "damaged.1.notes", "damaged.store.redb", "log.0"].iter().chain(&ours)
        {
            disk.create_plain(name, b"").unwrap();
        }
        assert_eq!(files(&disk).unwrap(), ours);
        assert_eq!(next_prefix(&disk).unwrap(), "damaged.11.");
    }
}
