//! Refuses a data directory that has foreign files under names that a node uses, because the node would overwrite or remove them.
//! Files under other names may stay there.

use berth_node_storage::checked_json;

use crate::cluster::identity::{self, Error};
use crate::disk::Disk;
use crate::{journal, kept, store};

/// Segments of the journal that are looked for. They add up to 16 GiB.
const SEGMENTS: u32 = 1024;

/// Names that were free up to release 0.3.0. These files have checksums.
const LATER_NAMES: [&str; 4] =
    [crate::checks::scrub::FILE, crate::checks::comparison::FILE, crate::repair::history::FILE, store::ERASURES_FILE];

/// Fails if the directory holds a file under a reserved name that no node can have written.
pub(crate) fn check(disk: &dyn Disk) -> Result<(), Error> {
    let names = disk.names()?;
    if names.iter().any(|name| name == identity::COPY) {
        return Ok(());
    }
    if names.iter().any(|name| name == identity::FILE) {
        return check_upgraded(disk);
    }
    for name in reserved_names().chain(kept::files(disk)?) {
        if disk.holds(&name)? {
            return Err(Error::Missing { file: disk.describe(&name) });
        }
    }
    Ok(())
}

fn check_upgraded(disk: &dyn Disk) -> Result<(), Error> {
    let lacks_checksum =
        |name| disk.read_small(name).map(|file| file.is_some_and(|bytes| !checked_json::has_checksum(&bytes)));
    if lacks_checksum(identity::FILE)? {
        for name in LATER_NAMES {
            if lacks_checksum(name)? {
                return Err(Error::NameTaken { file: disk.describe(name) });
            }
        }
    }
    Ok(())
}

/// Names that a node uses once it has stored its identity.
fn reserved_names() -> impl Iterator<Item = String> {
    let (log, store) = (journal::Config::default().name, store::Config::default().file_name);
    let databases = [format!("next.{store}"), store, crate::backup::restore::WHOLE.to_owned()];
    let databases = databases.into_iter().flat_map(|name| [store::name_of_sums(&name), name]);
    let segments = (0..SEGMENTS).map(move |number| format!("{log}.{number}"));
    let files = segments.chain(databases).chain(
        [
            crate::maintenance::renewal::FILE,
            crate::health::journal_marks::FILE,
            crate::penalties::keeper::FILE,
            crate::cluster::incarnations::FILE,
            journal::END_FILE,
        ]
        .into_iter()
        .chain(LATER_NAMES)
        .map(str::to_owned),
    );
    // Each file is written under a temporary name first.
    files.flat_map(|name| [format!("{name}.new"), name])
}
