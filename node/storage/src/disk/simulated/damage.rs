//! Damages the files of a simulated disk, at rest or while they are open. Damage is durable: it outlasts kills and power cuts,
//! follows a file that is renamed, and ends only where the bytes are written again.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use super::{File, SECTOR_BYTES, SimulatedDisk, is_replaced};

/// A change that no program has made. Any part of it beyond the end of the file is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Bits count from the lowest of the first byte.
    FlippedBit(usize),
    Zeros(Range<usize>),
    /// The file keeps this many bytes.
    Shortened(usize),
    /// Reads of the sectors with these bytes fail. A write makes a sector readable again, as a drive then uses a spare one.
    Unreadable(Range<usize>),
}

/// The sectors of one file that are damaged.
#[derive(Clone, Debug, Default)]
pub(super) struct BadSectors {
    changed: BTreeSet<usize>,
    unreadable: BTreeSet<usize>,
}

impl SimulatedDisk {
    /// Damages a file of any kind. Does nothing if there is none.
    pub fn damage(&self, name: &str, damage: &Damage) {
        let state = &mut *self.shared.state.lock();
        if let Some(file) = state.files.get_mut(name) {
            file.damage(damage);
        } else if let Some(bytes) = state.small_files.get_mut(name) {
            state.bad_small_files.entry(name.to_owned()).or_default().add(damage, bytes.len());
            damage.change(0, bytes);
            bytes.truncate(damage.length_max());
        }
    }

    /// Names of the files with damage that has not been overwritten.
    pub fn damaged_files(&self) -> Vec<String> {
        let state = self.shared.state.lock();
        let all = state.files.iter().map(|(name, file)| (name, &file.bad)).chain(&state.bad_small_files);
        all.filter(|(name, bad)| !is_replaced(name) && !bad.is_empty()).map(|(name, _)| name.clone()).collect()
    }

    /// The small files with their content, whether or not they can be read.
    pub fn small_files(&self) -> Vec<(String, Vec<u8>)> {
        self.shared.state.lock().small_files.clone().into_iter().collect()
    }
}

impl Damage {
    /// The bytes that it touches in a file of this length.
    fn span(&self, length: usize) -> Range<usize> {
        let span = match self {
            Self::FlippedBit(bit) => bit / 8..bit / 8 + 1,
            Self::Zeros(span) | Self::Unreadable(span) => span.clone(),
            Self::Shortened(kept) => *kept..length,
        };
        span.start.min(length)..span.end.min(length)
    }

    fn length_max(&self) -> usize {
        if let Self::Shortened(kept) = self { *kept } else { usize::MAX }
    }

    /// Changes `bytes`, which are at `offset` of the file.
    fn change(&self, offset: usize, bytes: &mut [u8]) {
        let span = self.span(offset + bytes.len());
        let touched = &mut bytes[span.start.saturating_sub(offset)..span.end.saturating_sub(offset)];
        match self {
            Self::FlippedBit(bit) => touched.iter_mut().for_each(|byte| *byte ^= 1 << (bit % 8)),
            Self::Zeros(_) | Self::Shortened(_) => touched.fill(0),
            Self::Unreadable(_) => {}
        }
    }
}

impl File {
    fn damage(&mut self, damage: &Damage) {
        self.bad.add(damage, self.written.len());
        for bytes in [&mut self.written, &mut self.synced] {
            damage.change(0, bytes);
            bytes.truncate(damage.length_max());
        }
        for (sector, versions) in &mut self.unsynced_sectors {
            for version in versions {
                damage.change(sector * SECTOR_BYTES, version);
            }
        }
        for length in &mut self.unsynced_lengths {
            *length = damage.length_max().min(*length);
        }
    }
}

impl BadSectors {
    pub(super) fn check_read(&self, span: Range<usize>) -> io::Result<()> {
        match self.unreadable.range(sectors_of(span)).next() {
            Some(sector) => Err(io::Error::other(format!("injected read error: sector {sector} is unreadable"))),
            None => Ok(()),
        }
    }

    /// Forgets the damage of bytes that were written or cut off.
    pub(super) fn overwrite(&mut self, span: Range<usize>) {
        let whole = span.start.div_ceil(SECTOR_BYTES)..span.end / SECTOR_BYTES;
        self.changed.retain(|sector| !whole.contains(sector));
        let touched = sectors_of(span);
        self.unreadable.retain(|sector| !touched.contains(sector));
    }

    fn add(&mut self, damage: &Damage, length: usize) {
        let sectors = if matches!(damage, Damage::Unreadable(_)) { &mut self.unreadable } else { &mut self.changed };
        sectors.extend(sectors_of(damage.span(length)));
    }

    fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.unreadable.is_empty()
    }
}

fn sectors_of(span: Range<usize>) -> Range<usize> {
    if span.is_empty() { 0..0 } else { span.start / SECTOR_BYTES..span.end.div_ceil(SECTOR_BYTES) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;

    fn read(disk: &SimulatedDisk, name: &str) -> io::Result<Vec<u8>> {
        let file = disk.open_plain(name)?.unwrap();
        let mut bytes = vec![0; file.length()? as usize];
        file.read_at(0, &mut bytes)?;
        Ok(bytes)
    }

    #[test]
    fn damage_outlasts_every_power_cut() {
        let disk = SimulatedDisk::new();
        disk.create_plain("f", &[1; 6]).unwrap().write_at(0, &[1; 8]).unwrap();
        disk.write_small("s", &[1; 8]).unwrap();
        for damage in [Damage::FlippedBit(1), Damage::Zeros(2..4), Damage::Shortened(5), Damage::Zeros(90..99)] {
            disk.damage("f", &damage);
            disk.damage("s", &damage);
        }
        for left in (0..20).map(|seed| disk.power_cut(seed)) {
            assert_eq!(read(&left, "f").unwrap(), [3, 1, 0, 0, 1]);
            assert_eq!(left.read_small("s").unwrap().unwrap(), [3, 1, 0, 0, 1]);
            assert_eq!(left.damaged_files(), ["f", "s"]);
        }
    }

    #[test]
    fn unreadable_sectors_last_until_written() {
        let disk = SimulatedDisk::new();
        disk.create_plain("f", &[1; 1024]).unwrap();
        disk.write_small("s", b"old").unwrap();
        disk.damage("f", &Damage::Unreadable(600..601));
        disk.damage("s", &Damage::Unreadable(0..1));
        disk.rename("f", "g").unwrap();
        let disk = disk.power_cut(1).process_killed();
        read(&disk, "g").unwrap_err();
        disk.read_small("s").unwrap_err();

        let file = disk.open_plain("g").unwrap().unwrap();
        file.read_at(0, &mut [0; 512]).unwrap();
        file.write_at(512, &[1; 512]).unwrap();
        disk.write_small("s", b"new").unwrap();
        assert_eq!(read(&disk, "g").unwrap(), [1; 1024]);
        assert_eq!(disk.read_small("s").unwrap().unwrap(), b"new");
        assert!(disk.damaged_files().is_empty());
    }
}
