//! Opens the journal: the existing log, one converted from an earlier release, or a new one. Blocking.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use berth_shared::seam::Random;

use super::log::{Log, file_name};
use super::recover::{RecoveredLog, recover};
use super::segments::Place;
use super::state::State;
use super::{Config, Error, end, import};
use crate::disk::Disk;

/// File that a disk with a journal must have: the log's first segment, or an earlier release's journal while that exists.
pub fn data_file(disk: &dyn Disk) -> io::Result<String> {
    Ok(if disk.holds(import::FILE)? { import::FILE.to_owned() } else { file_name(&Config::default().name, 0) })
}

pub(super) fn open(disk: &Arc<dyn Disk>, config: &Config, random: &dyn Random) -> Result<RecoveredLog, Error> {
    let failed = |source| Error::Disk { file: disk.describe(&config.name), source };
    // A larger append gets a batch of its own, and a longer segment if necessary.
    let batch_bytes_max = disk.segment_bytes() as usize / 4;
    let is_imported = import::import(disk, config, random)?;
    let found = match recover(&**disk, &config.name, batch_bytes_max)? {
        Some(found) => found,
        None => {
            disk.holds(end::FILE)
                .and_then(|is_left| if is_left { disk.remove(end::FILE) } else { Ok(()) })
                .map_err(failed)?;
            let log = Log::create(disk.clone(), &config.name, random.next_u64(), BTreeMap::new()).map_err(failed)?;
            let last = Place { file: 0, offset: 0, number: 1, first: 1 };
            RecoveredLog { log, state: State::recovered([], 0, [1], 1, batch_bytes_max), last }
        }
    };
    if is_imported {
        import::commit(&**disk)?;
    }
    Ok(found)
}
