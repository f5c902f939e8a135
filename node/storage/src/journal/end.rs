//! Records how far the log reaches, in a file of its own. Without that, a log whose end the disk has lost would look like one whose
//! last write was torn, and the node would vote as if it had never acknowledged those entries.
//!
//! The file is rewritten in place, after the batch that it names is durable. So it never claims too much, whenever the power fails.
//! A missing or invalid one claims nothing. Numbers are little-endian.
//!
//! | bytes | field |
//! | --- | --- |
//! | 4 | CRC32C of the rest |
//! | 8 | id of the log |
//! | 8 | number of a batch that is on disk |

use std::io;

use super::layout::{self, HEADER_BYTES};
use super::segments::Place;
use super::{Error, Journal};
use crate::disk::{Disk, PlainFile};

pub const FILE: &str = "journal.end";
const BYTES: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) log: u64,
    pub(super) batch: u64,
}

/// Keeps the record of a journal current, outside its commits.
#[derive(Debug)]
pub struct EndRecorder {
    journal: Journal,
    file: Option<PlainFile>,
    recorded: Option<Place>,
}

impl End {
    pub(super) fn read(disk: &dyn Disk) -> Option<Self> {
        let mut bytes = [0; BYTES];
        disk.open_plain(FILE).ok()??.read_at(0, &mut bytes).ok()?;
        Self::decode(&bytes)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let number = |at: usize| bytes.get(at..)?.first_chunk().copied().map(u64::from_le_bytes);
        Some(Self { log: number(4)?, batch: number(12)? }).filter(|end| end.encode() == bytes)
    }

    fn encode(self) -> Vec<u8> {
        let fields = [self.log.to_le_bytes(), self.batch.to_le_bytes()].concat();
        [&crc32c::crc32c(&fields).to_le_bytes()[..], &fields].concat()
    }
}

impl EndRecorder {
    pub fn new(journal: Journal) -> Self {
        Self { journal, file: None, recorded: None }
    }

    /// Records the last synced batch, if that is a new one. It also works once the journal is closed. Blocks.
    pub fn record(&mut self, disk: &dyn Disk) -> io::Result<()> {
        self.check_recorded();
        let shared = &self.journal.shared;
        let last = *shared.last_synced.lock();
        if self.recorded.is_some_and(|recorded| recorded.number == last.number) {
            return Ok(());
        }
        let bytes = End { log: shared.log_id, batch: last.number }.encode();
        // After an error, the next attempt replaces the file.
        let file = match self.file.take() {
            Some(file) => file.write_at(0, &bytes).and_then(|()| file.sync()).map(|()| file)?,
            None => disk.create_plain(FILE, &bytes)?,
        };
        (self.file, self.recorded) = (Some(file), Some(last));
        Ok(())
    }

    /// Notices a segment that was cut or overwritten while the node runs, which appending to it does not.
    fn check_recorded(&self) {
        let (Some(place), shared) = (self.recorded, &self.journal.shared) else { return };
        let Some(file) = shared.files.lock().get(place.file as usize).cloned() else { return };
        let mut header = [0; HEADER_BYTES];
        let is_there = file.read_at(place.offset, &mut header).is_ok()
            && layout::peek(&header) == Some((shared.log_id, place.number));
        // Checked last, because a segment that the log has left may be reused.
        if !is_there && shared.last_synced.lock().first == place.first {
            self.journal.report_damage(&format!("batch {} can no longer be read", place.number));
        }
    }
}

impl Journal {
    /// Reports damage that was found while the node runs. That ends the process, and the next start verifies the whole journal.
    pub fn report_damage(&self, what: &str) {
        let error = Error::Damaged { file: self.shared.file.clone(), what: what.to_owned() };
        (self.shared.config.fatal)(&error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    const SAMPLE: &[u8] = b"\x0f\x2f\x8b\x9c\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0";

    #[test]
    fn a_damaged_record_claims_nothing() {
        let disk = SimulatedDisk::new();
        disk.create_plain(FILE, SAMPLE).unwrap();
        assert_eq!(End::read(&disk), Some(End { log: 7, batch: 9 }));
        for bit in 0..BYTES * 8 {
            disk.create_plain(FILE, SAMPLE).unwrap();
            disk.flip_bit(FILE, bit);
            assert_eq!(End::read(&disk), None);
        }
    }
}
