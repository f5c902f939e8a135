//! A disk in memory with the failure modes of real ones. In a power cut, each sector of 512 bytes independently keeps its
//! synced content or any version written since, and a file's length likewise. All randomness is seeded, so a failure replays.

mod damage;
mod file;
mod plain;
mod small;
mod watch;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use redb::{BackendError, StorageBackend};

use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;

use super::{Backend, Disk, PlainFile, Space, check_name, initialise, name_of_new};
use damage::BadSectors;
pub use damage::Damage;
use file::File;
pub use watch::{Operation, Watcher};

const SECTOR_BYTES: usize = 512;
/// In the name of a file that another has replaced, and that may still be open.
const REPLACED: char = '#';

/// Clones share the disk.
#[derive(Clone, Debug, Default)]
pub struct SimulatedDisk {
    shared: Arc<Shared>,
}

/// Errors that a disk returns from now on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    pub read: Option<io::ErrorKind>,
    /// For writes and changes of length.
    pub write: Option<io::ErrorKind>,
    /// For writes of small files only.
    pub write_small: Option<io::ErrorKind>,
    /// For removals of small files only.
    pub remove_small: Option<io::ErrorKind>,
    pub sync: Option<io::ErrorKind>,
    /// Syncs report success and persist nothing. Shows that a checker notices lost writes.
    pub sync_lies: bool,
}

/// Blocks all syncs until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct SyncGate {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    gate_opened: Condvar,
    sync_arrived: Condvar,
}

#[derive(Debug, Default)]
struct State {
    bytes_read: u64,
    files: BTreeMap<String, File>,
    small_files: BTreeMap<String, Vec<u8>>,
    bad_small_files: BTreeMap<String, BadSectors>,
    /// Replacement of a small file during the power cut, or its removal, which is `None`. It may survive or not.
    small_unfinished: Option<(String, Option<Vec<u8>>)>,
    /// The same for files that were created, renamed, or removed, which is `None`. All of it survives, or nothing.
    unfinished: Vec<(String, Option<File>)>,
    /// Names of the open files, which follow when one is renamed.
    open: Vec<Weak<Mutex<String>>>,
    faults: Faults,
    gates: usize,
    syncs_waiting: usize,
    /// Changes of files and syncs so far.
    operations: u64,
    power_cut_at: Option<u64>,
    power_is_off: bool,
    segment_bytes: Option<u64>,
    /// `None` for as much as is ever needed.
    free: Option<u64>,
    /// Limit on the bytes of all databases and plain files.
    capacity: Option<u64>,
    is_sparse: bool,
    has_run_full: bool,
    watcher: Option<Arc<dyn Watcher>>,
}

impl SimulatedDisk {
    pub fn new() -> Self {
        Self::default()
    }

    /// A disk with another size of journal segments than usual.
    pub fn with_segments(bytes: u64) -> Self {
        Self::with(State { segment_bytes: Some(bytes), ..State::default() })
    }

    /// A possible state of the disk after a power cut now. This disk does not change; a simulation drops its users.
    pub fn power_cut(&self, seed: u64) -> Self {
        let random = SeededRandom::new(seed);
        let state = self.shared.state.lock();
        let (mut small_files, mut bad_small_files) = (state.small_files.clone(), state.bad_small_files.clone());
        if let Some((name, bytes)) = &state.small_unfinished
            && one_of(&random, 2) == 0
        {
            match bytes {
                Some(bytes) => small_files.insert(name.clone(), bytes.clone()),
                None => small_files.remove(name),
            };
            bad_small_files.remove(name);
        }
        let named = state.files.iter().filter(|(name, _)| !is_replaced(name));
        let mut files: BTreeMap<_, _> = named.map(|(name, file)| (name.clone(), file.survivor(&random))).collect();
        if !state.unfinished.is_empty() && one_of(&random, 2) == 0 {
            for (name, outcome) in &state.unfinished {
                match outcome {
                    Some(file) => files.insert(name.clone(), file.survivor(&random)),
                    None => files.remove(name),
                };
            }
        }
        Self::with(State {
            files,
            small_files,
            bad_small_files,
            segment_bytes: state.segment_bytes,
            ..State::default()
        })
    }

    /// The disk as the next process finds it when this one is killed: all writes stay, synced or not.
    pub fn process_killed(&self) -> Self {
        let state = self.shared.state.lock();
        Self::with(State {
            files: state.files.clone().into_iter().filter(|(name, _)| !is_replaced(name)).collect(),
            small_files: state.small_files.clone(),
            bad_small_files: state.bad_small_files.clone(),
            faults: state.faults,
            segment_bytes: state.segment_bytes,
            ..State::default()
        })
    }

    /// Creates an empty file, or empties an existing one.
    fn create(&self, name: &str) -> OpenFile {
        self.shared.state.lock().files.insert(name.to_owned(), File::default());
        self.handle(name)
    }

    fn handle(&self, name: &str) -> OpenFile {
        let name = Arc::new(Mutex::new(name.to_owned()));
        let mut state = self.shared.state.lock();
        state.open.retain(|name| name.strong_count() > 0);
        state.open.push(Arc::downgrade(&name));
        OpenFile { name, disk: self.clone() }
    }

    fn with(state: State) -> Self {
        Self { shared: Arc::new(Shared { state: Mutex::new(state), ..Shared::default() }) }
    }

    /// Cuts the power during the operation that comes after the next `operations` ones. Any change of a file counts, and any
    /// sync. Everything fails from then on; [`Self::power_cut`] returns what is left.
    pub fn cut_power_after(&self, operations: u64) {
        let mut state = self.shared.state.lock();
        state.power_cut_at = Some(state.operations + operations);
    }

    /// True if no other handle to the disk, or to a file of it, is left.
    pub fn is_free(&self) -> bool {
        Arc::strong_count(&self.shared) == 1
    }

    pub fn power_is_off(&self) -> bool {
        self.shared.state.lock().power_is_off
    }

    /// Changes of files and syncs so far.
    pub fn operations(&self) -> u64 {
        self.shared.state.lock().operations
    }

    /// The bytes that were read from databases.
    pub fn bytes_read(&self) -> u64 {
        self.shared.state.lock().bytes_read
    }

    pub fn set_faults(&self, faults: Faults) {
        self.shared.state.lock().faults = faults;
    }

    /// Sets the free space that the disk reports. It stays writable.
    pub fn set_free(&self, bytes: Option<u64>) {
        self.shared.state.lock().free = bytes;
    }

    /// Limits the bytes of all files. The disk reports the rest as free, and a file that would grow beyond it gets an error.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.shared.state.lock().capacity = bytes;
    }

    /// Lets a database take space only where it was written, as on most file systems, and not for its whole length.
    pub fn make_sparse(&self) {
        self.shared.state.lock().is_sparse = true;
    }

    /// Bytes of all databases and plain files.
    pub fn used_bytes(&self) -> u64 {
        self.shared.state.lock().used_bytes()
    }

    /// True if an operation has failed because of [`Self::set_capacity`].
    pub fn has_run_full(&self) -> bool {
        self.shared.state.lock().has_run_full
    }

    /// Blocks all syncs while the gate lives. A sync blocks its thread, so blocking work must not run inline.
    pub fn hold_syncs(&self) -> SyncGate {
        self.shared.state.lock().gates += 1;
        SyncGate { shared: self.shared.clone() }
    }

    /// Blocks until a sync waits at a gate. False if none does within `patience`.
    pub fn wait_for_sync(&self, patience: Duration) -> bool {
        let mut state = self.shared.state.lock();
        !self.shared.sync_arrived.wait_while_for(&mut state, |state| state.syncs_waiting == 0, patience).timed_out()
    }

    /// Size of a database or a plain file as reads see it; 0 if there is none.
    pub fn file_bytes(&self, name: &str) -> usize {
        self.shared.state.lock().files.get(name).map_or(0, |file| file.written.len())
    }

    /// Simulates bit rot: flips some bits of one database or plain file at rest. Spares the last writes to plain files: in a
    /// log that was not closed, a damaged last write looks like one torn by the power cut.
    pub fn rot(&self, bits: usize, seed: u64) {
        let random = SeededRandom::new(seed);
        let names: Vec<String> = self.shared.state.lock().files.keys().cloned().collect();
        if names.is_empty() {
            return;
        }
        let name = &names[one_of(&random, names.len())];
        let length = 8 * self.file_bytes(name).max(1);
        for bit in (0..bits).map(|_| one_of(&random, length)) {
            if !self.is_newest(name, bit / 8 / SECTOR_BYTES) {
                self.flip_bit(name, bit);
            }
        }
    }

    /// Flips one bit of a database or a plain file at rest. Bits count from the lowest of the first byte; one past the end is
    /// ignored.
    pub fn flip_bit(&self, name: &str, bit: usize) {
        let mut state = self.shared.state.lock();
        if let Some(file) = state.files.get_mut(name) {
            for bytes in [&mut file.written, &mut file.synced] {
                if let Some(byte) = bytes.get_mut(bit / 8) {
                    *byte ^= 1 << (bit % 8);
                }
            }
        }
    }
}

impl Disk for SimulatedDisk {
    fn space(&self) -> io::Result<Space> {
        let state = self.shared.state.lock();
        let free = state.free.or_else(|| state.room()).unwrap_or(u64::MAX);
        Ok(Space { free, total: u64::MAX })
    }

    fn open(&self, name: &str) -> io::Result<Backend> {
        check_name(name)?;
        let exists = {
            let state = self.shared.state.lock();
            state.check_power()?;
            state.files.contains_key(name)
        };
        if !exists {
            let new = name_of_new(name);
            initialise(self.create(&new))?;
            let mut state = self.shared.state.lock();
            if let Some(file) = state.files.remove(&new) {
                state.files.insert(name.to_owned(), file);
            }
        }
        Backend::new(self.handle(name))
    }

    fn read_small(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        small::read(self, name)
    }

    fn write_small(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        small::change(self, name, Some(bytes))
    }

    fn open_plain(&self, name: &str) -> io::Result<Option<PlainFile>> {
        plain::open(self, name)
    }

    fn create_plain(&self, name: &str, bytes: &[u8]) -> io::Result<PlainFile> {
        plain::create(self, name, bytes)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let is_small = self.shared.state.lock().small_files.contains_key(name);
        if is_small { small::change(self, name, None) } else { plain::remove(self, name) }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_name(from)?;
        check_name(to)?;
        self.watched(to, Operation::Replace, || {
            let mut state = self.shared.state.lock();
            state.check_power()?;
            fail_if(state.faults.write, "write")?;
            let file = state.files.get(from).cloned().ok_or(io::ErrorKind::NotFound)?;
            if state.count_operation().is_err() {
                state.unfinished = vec![(from.to_owned(), None), (to.to_owned(), Some(file))];
                return state.check_power();
            }
            state.files.remove(from);
            let replaced = format!("{to}{REPLACED}{}", state.operations);
            if let Some(before) = state.files.insert(to.to_owned(), file) {
                state.files.insert(replaced.clone(), before);
            }
            for name in state.open.iter().filter_map(Weak::upgrade) {
                let mut name = name.lock();
                if *name == to {
                    name.clone_from(&replaced);
                } else if *name == from {
                    to.clone_into(&mut name);
                }
            }
            Ok(())
        })
    }

    fn share(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    fn segment_bytes(&self) -> u64 {
        self.shared.state.lock().segment_bytes.unwrap_or(plain::SEGMENT_BYTES)
    }

    fn holds(&self, name: &str) -> io::Result<bool> {
        check_name(name)?;
        let state = self.shared.state.lock();
        state.check_power()?;
        Ok(state.files.contains_key(name))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let state = self.shared.state.lock();
        state.check_power()?;
        let names = state.files.keys().chain(state.small_files.keys()).filter(|name| !is_replaced(name));
        let mut names: Vec<String> = names.cloned().collect();
        names.sort();
        Ok(names)
    }

    fn allocated(&self, name: &str) -> io::Result<u64> {
        let state = self.shared.state.lock();
        Ok(state.files.get(name).ok_or(io::ErrorKind::NotFound)?.space_with(0..0, state.is_sparse) as u64)
    }

    fn describe(&self, name: &str) -> String {
        format!("{name} in memory")
    }
}

impl Drop for SyncGate {
    fn drop(&mut self) {
        self.shared.state.lock().gates -= 1;
        self.shared.gate_opened.notify_all();
    }
}

impl State {
    fn check_power(&self) -> io::Result<()> {
        if self.power_is_off { Err(io::Error::other("the power is off")) } else { Ok(()) }
    }

    fn used_bytes(&self) -> u64 {
        let named = self.files.iter().filter(|(name, _)| !is_replaced(name));
        named.map(|(_, file)| file.space_with(0..0, self.is_sparse) as u64).sum()
    }

    /// Free bytes, if the capacity is limited.
    fn room(&self) -> Option<u64> {
        self.capacity.map(|capacity| capacity.saturating_sub(self.used_bytes()))
    }

    /// Fails if the file `name` has no room for the bytes of `span`.
    fn check_room(&mut self, name: &str, span: Range<usize>) -> io::Result<()> {
        let growth = match self.files.get(name) {
            Some(file) => file.space_with(span, self.is_sparse) - file.space_with(0..0, self.is_sparse),
            None => span.end,
        };
        if growth > 0 && self.room().is_some_and(|room| room < growth as u64) {
            self.has_run_full = true;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Counts an operation. Fails if the power goes during it.
    fn count_operation(&mut self) -> io::Result<()> {
        self.power_is_off |= self.power_cut_at == Some(self.operations);
        self.operations += 1;
        self.check_power()
    }
}

/// An open database or plain file.
#[derive(Debug)]
struct OpenFile {
    /// The state is never locked while this is.
    name: Arc<Mutex<String>>,
    disk: SimulatedDisk,
}

impl OpenFile {
    fn file<'a>(&self, state: &'a mut State) -> io::Result<&'a mut File> {
        Ok(state.files.get_mut(&*self.name.lock()).ok_or(io::ErrorKind::NotFound)?)
    }

    /// Performs `operation`, for which the file needs the bytes of `span`.
    fn change(&self, operation: Operation<'_>, span: Range<usize>, change: impl FnOnce(&mut File)) -> io::Result<()> {
        let name = self.name.lock().clone();
        self.disk.watched(&name, operation, || {
            let mut state = self.disk.shared.state.lock();
            state.check_power()?;
            fail_if(state.faults.write, "write")?;
            state.check_room(&name, span)?;
            // A write during the power cut may survive too.
            change(self.file(&mut state)?);
            state.count_operation()
        })
    }

    fn wait_at_gate(&self, state: &mut MutexGuard<'_, State>) {
        state.syncs_waiting += 1;
        self.disk.shared.sync_arrived.notify_all();
        while state.gates > 0 {
            self.disk.shared.gate_opened.wait(state);
        }
        state.syncs_waiting -= 1;
    }
}

impl StorageBackend for OpenFile {
    fn len(&self) -> Result<u64, BackendError> {
        let mut state = self.disk.shared.state.lock();
        state.check_power()?;
        Ok(self.file(&mut state)?.written.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut state = self.disk.shared.state.lock();
        state.check_power()?;
        fail_if(state.faults.read, "read")?;
        state.bytes_read += out.len() as u64;
        let span = span(offset, out.len())?;
        let file = self.file(&mut state)?;
        file.bad.check_read(span.clone())?;
        out.copy_from_slice(file.written.get(span).ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let operation = Operation::Resize { bytes: len };
        let len = usize::try_from(len).map_err(io::Error::other)?;
        Ok(self.change(operation, len..len, |file| file.set_len(len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let name = self.name.lock().clone();
        let synced = self.disk.watched(&name, Operation::Sync, || {
            let mut state = self.disk.shared.state.lock();
            state.check_power()?;
            if state.gates > 0 {
                self.wait_at_gate(&mut state);
            }
            state.count_operation()?;
            fail_if(state.faults.sync, "sync")?;
            if state.faults.sync_lies {
                return Ok(());
            }
            self.file(&mut state)?.sync();
            Ok(())
        });
        Ok(synced?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let span = span(offset, data.len())?;
        Ok(self.change(Operation::Write { offset, bytes: data }, span.clone(), |file| file.write(span, data))?)
    }
}

fn is_replaced(name: &str) -> bool {
    name.contains(REPLACED)
}

fn one_of(random: &SeededRandom, choices: usize) -> usize {
    (random.next_u64() % choices as u64) as usize
}

fn span(offset: u64, len: usize) -> io::Result<Range<usize>> {
    let start = usize::try_from(offset).map_err(io::Error::other)?;
    let end = start.checked_add(len).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(start..end)
}

fn fail_if(fault: Option<io::ErrorKind>, what: &str) -> io::Result<()> {
    match fault {
        None => Ok(()),
        Some(kind) => Err(io::Error::new(kind, format!("injected {what} error: {kind}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn contents(disk: &SimulatedDisk) -> Vec<u8> {
        let file = disk.open("f").unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read(0, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn synced_bytes_survive_every_power_cut_and_unsynced_sectors_each_by_themselves() {
        let disk = SimulatedDisk::new();
        let file = disk.create("f");
        file.set_len(4 * 512).unwrap();
        file.write(0, &[1; 4 * 512]).unwrap();
        file.sync_data().unwrap();
        file.write(512, &[2; 2 * 512]).unwrap();
        file.write(1024, &[3; 512]).unwrap();
        let mut seen = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let bytes = contents(&disk.power_cut(seed));
            assert_eq!(bytes.len(), 4 * 512);
            assert!(bytes.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])), "sectors are whole");
            assert_eq!((bytes[0], bytes[3 * 512]), (1, 1), "synced and untouched");
            seen.insert((bytes[512], bytes[1024]));
        }
        assert_eq!(seen.into_iter().collect::<Vec<_>>(), [(1, 1), (1, 2), (1, 3), (2, 1), (2, 2), (2, 3)]);
        assert_eq!(contents(&disk.process_killed())[1024], 3, "a killed process loses nothing");
    }

    #[test]
    fn unsynced_lengths_may_survive_or_not() {
        let disk = SimulatedDisk::new();
        let file = disk.create("f");
        file.write(0, &[1; 1024]).unwrap();
        file.sync_data().unwrap();
        file.set_len(100).unwrap();
        file.set_len(2000).unwrap();
        let lengths: std::collections::BTreeSet<usize> =
            (0..100).map(|seed| contents(&disk.power_cut(seed)).len()).collect();
        assert_eq!(lengths.into_iter().collect::<Vec<_>>(), [100, 1024, 2000]);
        assert_eq!(contents(&disk)[100], 0, "bytes cut off come back as zeros");
        file.sync_data().unwrap();
        assert_eq!(contents(&disk.power_cut(1)), contents(&disk));
    }

    #[test]
    fn after_the_power_went_everything_fails_and_the_last_operation_is_in_doubt() {
        let disk = SimulatedDisk::new();
        let file = disk.create("f");
        file.write(0, &[1; 512]).unwrap();
        disk.cut_power_after(1);
        file.sync_data().unwrap();
        assert!(!disk.power_is_off());
        file.write(0, &[2; 512]).unwrap_err();
        assert!(disk.power_is_off());
        file.sync_data().unwrap_err();
        disk.write_small("s", b"x").unwrap_err();
        disk.open("f").unwrap_err();
        let survivors: std::collections::BTreeSet<u8> =
            (0..50).map(|seed| contents(&disk.power_cut(seed))[0]).collect();
        assert_eq!(survivors.into_iter().collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn what_rots_is_a_few_bits_of_one_file() {
        let disk = SimulatedDisk::new();
        let file = disk.create("f");
        file.write(0, &[0; 512]).unwrap();
        file.sync_data().unwrap();
        disk.rot(3, 1);
        let flipped: u32 = contents(&disk).iter().map(|byte| byte.count_ones()).sum();
        assert!([1, 3].contains(&flipped), "a bit that flips twice is as before: {flipped}");
        assert_eq!(contents(&disk.power_cut(1)), contents(&disk), "it was synced like that");
        SimulatedDisk::new().rot(3, 1);
    }

    #[test]
    fn a_small_file_is_replaced_whole_or_not_at_all() {
        let disk = SimulatedDisk::new();
        disk.write_small("s", b"old").unwrap();
        disk.cut_power_after(0);
        disk.write_small("s", b"new").unwrap_err();
        let survivors: std::collections::BTreeSet<Vec<u8>> =
            (0..50).map(|seed| disk.power_cut(seed).read_small("s").unwrap().unwrap()).collect();
        assert_eq!(survivors.into_iter().collect::<Vec<_>>(), [b"new".to_vec(), b"old".to_vec()]);
    }

    #[test]
    fn an_open_file_stays_what_it_was_when_another_takes_its_name() {
        let disk = SimulatedDisk::new();
        let files = ["f", "next"].map(|name| disk.create(name));
        for (file, byte) in files.iter().zip([1, 2]) {
            file.write(0, &[byte; 512]).unwrap();
            file.sync_data().unwrap();
        }
        disk.rename("next", "f").unwrap();
        let first_bytes = files.each_ref().map(|file| {
            let mut byte = [0];
            file.read(0, &mut byte).unwrap();
            byte[0]
        });
        assert_eq!((first_bytes, contents(&disk)[0], disk.holds("next").unwrap()), ([1, 2], 2, false));
        assert_eq!(contents(&disk.power_cut(1))[0], 2);
        files[1].write(0, &[3; 512]).unwrap();
        assert_eq!(contents(&disk)[0], 3);

        disk.create("next").write(0, &[4; 512]).unwrap();
        files[1].sync_data().unwrap();
        disk.cut_power_after(0);
        disk.rename("next", "f").unwrap_err();
        let survivors: BTreeSet<(usize, bool)> = (0..100)
            .map(|seed| disk.power_cut(seed))
            .map(|disk| {
                (disk.file_bytes("f") / 512 * usize::from(contents(&disk) == [3; 512]), disk.holds("next").unwrap())
            })
            .collect();
        assert_eq!(survivors, BTreeSet::from([(1, true), (0, false)]), "both names or none");
    }

    #[test]
    fn files_cannot_grow_beyond_the_capacity() {
        let disk = SimulatedDisk::new();
        disk.set_capacity(Some(1000));
        let file = disk.create("f");
        file.write(0, &[1; 600]).unwrap();
        file.write(0, &[2; 600]).unwrap();
        assert_eq!((disk.space().unwrap().free, disk.has_run_full()), (400, false));
        assert_eq!(io::Error::from(file.set_len(1001).unwrap_err()).kind(), io::ErrorKind::StorageFull);
        disk.create_plain("other", &[0; 401]).unwrap_err();
        assert_eq!((disk.used_bytes(), disk.has_run_full()), (600, true));
        file.set_len(500).unwrap();
        disk.create_plain("other", &[0; 401]).unwrap();
    }

    #[test]
    fn faults_are_returned_until_they_are_lifted() {
        let disk = SimulatedDisk::new();
        let file = disk.create("f");
        disk.set_faults(Faults { write: Some(io::ErrorKind::StorageFull), ..Faults::default() });
        assert_eq!(io::Error::from(file.write(0, b"x").unwrap_err()).kind(), io::ErrorKind::StorageFull);
        disk.set_faults(Faults::default());
        file.write(0, b"x").unwrap();
        assert_eq!(contents(&disk), b"x");
    }
}
