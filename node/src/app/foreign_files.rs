//! Refuses a new data directory that has files under names that a node uses, because the node would overwrite or remove them.
//! Files under other names may stay there.

use crate::cluster::identity::{self, Error};
use crate::disk::Disk;
use crate::{journal, kept, store};

/// Segments of the journal that are looked for. They add up to 16 GiB.
const SEGMENTS: u32 = 1024;

/// Fails if the directory has no identity yet, and holds a file under a reserved name.
pub(crate) fn check(disk: &dyn Disk) -> Result<(), Error> {
    if disk.names()?.iter().any(|name| [identity::FILE, identity::COPY].contains(&name.as_str())) {
        return Ok(());
    }
    for name in reserved_names().chain(kept::files(disk)?) {
        if disk.holds(&name)? {
            return Err(Error::Missing { file: disk.describe(&name) });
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
            crate::checks::scrub::FILE,
            crate::checks::comparison::FILE,
            crate::health::journal_marks::FILE,
            crate::cluster::incarnations::FILE,
            crate::repair::history::FILE,
            journal::END_FILE,
            store::ERASURES_FILE,
        ]
        .map(str::to_owned),
    );
    // Each file is written under a temporary name first.
    files.flat_map(|name| [format!("{name}.new"), name])
}
