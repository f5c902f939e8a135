//! Checksums of the store file's pages, in a file beside it. Every page that is read from the disk is compared, so damage is
//! found when it matters, and a start need not read everything.
//!
//! The storage engine never changes a page that its last checkpoint needs. So the checksums in the file may lag behind: those of
//! such pages were written with that checkpoint, and after a crash nobody reads the others. Only the first page is written in
//! place. It has checksums of the engine's own.
//!
//! # Layout
//!
//! Numbers are little-endian. The file consists of sectors of 512 bytes, which a power cut leaves as they were or as they were
//! written. Each begins with the CRC32C of the rest (4 bytes).
//!
//! | sector | content |
//! | --- | --- |
//! | first | `BERTHSUM`; layout version, 1 (1 byte); length of the store file's header (4 bytes); xxh3 of that header and of the one before (8 bytes each); 1 if the store is suspect (1 byte); number of sectors that are surely on disk (4 bytes). Earlier releases write zeros for the last two |
//! | others | CRC32C of 127 pages of 4 KiB each (4 bytes); 0 for a page that was never written |
//!
//! The hashes tell whether another program has written the store's file meanwhile, such as an earlier release. If neither fits,
//! or a sector is damaged or missing, the checksums are void: the file is checked wholly, as it is without them, and they are made anew.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::ops::{Bound, Range};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, RwLock};
use redb::{BackendError, StorageBackend};
use xxhash_rust::xxh3::xxh3_64;

use super::config::FatalHandler;
use super::{Error, RowError};
use crate::disk::{Backend, Disk, PlainFile};

const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
const CHECKSUM_BYTES: usize = 4;
const SUMS_PER_SECTOR: usize = (SECTOR_BYTES - CHECKSUM_BYTES) / 4;
const MAGIC: &[u8; 8] = b"BERTHSUM";
const LAYOUT_VERSION: u8 = 1;
/// Bytes read at once while checksums are made anew.
const READ_BYTES: usize = 1 << 20;

/// Name of the file with the checksums of the store `file`.
pub fn name_of(file: &str) -> String {
    format!("{file}.sums")
}

/// True if a read of the store `file` has met damage, and the file has not been verified since.
pub(super) fn is_suspect(disk: &dyn Disk, file: &str) -> bool {
    let header = || {
        let mut sector = [0; SECTOR_BYTES];
        disk.open_plain(&name_of(file)).ok()??.read_at(0, &mut sector).ok()?;
        Header::decode(content(&sector)?)
    };
    header().is_some_and(|header| header.is_suspect)
}

/// A store's file whose pages are compared with their checksums.
#[derive(Debug)]
pub(super) struct Summed {
    backend: Arc<Backend>,
    sums: Arc<Sums>,
}

/// The checksums of an open file.
pub(super) struct Sums {
    disk: Arc<dyn Disk>,
    name: String,
    state: Mutex<State>,
    /// The store's file.
    backend: Weak<Backend>,
    /// Shared by each change of that file, until its checksums are noted.
    changing: RwLock<()>,
    /// Told of a damaged page. Not set while the file is being opened, which reports errors itself.
    damaged: OnceLock<FatalHandler>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until [`Sums::store`] has written all of it.
    file: Option<PlainFile>,
    header: Header,
    /// By page; 0 if it is not known.
    pages: Vec<u32>,
    /// By page: true if this process has read or written it. Of the others, the free ones may have outdated checksums.
    may_be_cached: Vec<bool>,
    /// Sectors that are newer here than in the file.
    dirty: BTreeSet<usize>,
}

/// The first sector.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Header {
    /// Length and hashes of the last two headers of the store's file.
    bytes: u32,
    hashes: [u64; 2],
    /// True once a read has met damage.
    is_suspect: bool,
    sectors: u32,
}

impl Header {
    fn decode(content: &[u8]) -> Option<Self> {
        let word = |at: usize| content[at..].first_chunk().copied().map(u32::from_le_bytes);
        let hash = |at: usize| content[at..].first_chunk().copied().map(u64::from_le_bytes);
        let header =
            Self { bytes: word(9)?, hashes: [hash(13)?, hash(21)?], is_suspect: content[29] == 1, sectors: word(30)? };
        let is_ours = content.starts_with(MAGIC) && content[8] == LAYOUT_VERSION;
        (is_ours && (1..=PAGE_BYTES).contains(&(header.bytes as usize))).then_some(header)
    }
}

impl Summed {
    /// Opens the checksums of `backend`, which is the file `name` on `disk`. If they are void, makes them anew, which reads the
    /// whole file. Returns whether they held: otherwise the file must be checked.
    pub(super) fn open(disk: &dyn Disk, name: &str, backend: Backend) -> io::Result<(Self, bool)> {
        let name = name_of(name);
        // Checksums that cannot be read are void too.
        let stored = disk.open_plain(&name)?.and_then(|file| read(file, &backend).ok().flatten());
        let stored = stored.filter(|stored| !stored.header.is_suspect);
        let holds = stored.is_some();
        let state = match stored {
            Some(state) => state,
            None => State { pages: sum_all(&backend)?, ..State::default() },
        };
        Ok((Self::new(disk, name, backend, state), holds))
    }

    /// Opens a damaged file for reading, with the checksums that it had. `None` if they are void.
    pub(super) fn as_stored(disk: &dyn Disk, name: &str, backend: Backend) -> Option<Self> {
        let name = name_of(name);
        let state = State { file: None, ..read(disk.open_plain(&name).ok()??, &backend).ok()?? };
        Some(Self::new(disk, name, backend, state))
    }

    fn new(disk: &dyn Disk, name: String, backend: Backend, state: State) -> Self {
        let (backend, state) = (Arc::new(backend), Mutex::new(state));
        let (changing, damaged) = (RwLock::default(), OnceLock::new());
        let sums = Sums { disk: disk.share(), name, state, backend: Arc::downgrade(&backend), changing, damaged };
        Self { backend, sums: Arc::new(sums) }
    }

    pub(super) fn sums(&self) -> Arc<Sums> {
        self.sums.clone()
    }
}

impl Sums {
    /// Writes all checksums, once the file is known to be sound. Does nothing if they are stored already.
    pub(super) fn store(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.file.is_none() {
            let sectors = 1 + state.pages.len().div_ceil(SUMS_PER_SECTOR);
            state.header.sectors = sectors as u32;
            let bytes: Vec<u8> = (0..sectors).flat_map(|sector| state.sector(sector)).collect();
            state.file = Some(self.disk.create_plain(&self.name, &bytes)?);
            state.dirty.clear();
        }
        Ok(())
    }

    /// From now on, `damaged` is told of a page that is damaged.
    pub(super) fn report_to(&self, damaged: FatalHandler) {
        // The file is opened once.
        let _ = self.damaged.set(damaged);
    }

    /// Reads those pages in a part of the file that the engine may have in its cache, and reports a damaged one.
    pub(super) fn verify_cached(&self, part: &Range<u64>) -> io::Result<()> {
        self.compare_cached(part)
            .or_else(|_| {
                // A page may have been written meanwhile.
                let _unchanged = self.changing.write();
                self.compare_cached(part)
            })
            .inspect_err(|error| self.report(&format!("the store's file: {error}")))
    }

    fn compare_cached(&self, part: &Range<u64>) -> io::Result<()> {
        let [start, end] = [part.start, part.end].map(|offset| (offset / PAGE_BYTES as u64) as usize);
        let known: Vec<(usize, u32)> = {
            let state = self.state.lock();
            let cached = (start.max(1)..end).filter(|page| state.may_be_cached.get(*page) == Some(&true));
            cached.filter_map(|page| Some((page, *state.pages.get(page).filter(|sum| **sum != 0)?))).collect()
        };
        let (Some(&(first, _)), Some(&(last, _)), Some(backend)) =
            (known.first(), known.last(), self.backend.upgrade())
        else {
            return Ok(());
        };
        let mut bytes = vec![0; (last + 1 - first) * PAGE_BYTES];
        backend.read((first * PAGE_BYTES) as u64, &mut bytes)?;
        let wrong =
            known.into_iter().find(|(page, known)| sum(&bytes[(page - first) * PAGE_BYTES..][..PAGE_BYTES]) != *known);
        wrong.map_or(Ok(()), |(page, _)| Err(damaged_page(page)))
    }

    /// Reports a wrong checksum of a row. Errors of pages are reported where they occur.
    pub(super) fn note(&self, error: &Error) {
        if matches!(error, Error::Damaged { error: RowError::Checksum, .. }) {
            self.report(&error.to_string());
        }
    }

    /// Marks the file as suspect, so that the next start verifies all of it, and tells the handler. Also after a failed read the
    /// process must end, because the engine refuses all further access.
    fn report(&self, what: &str) {
        let mut state = self.state.lock();
        state.header.is_suspect = true;
        if let Some(file) = &state.file
            && let Err(error) = file.write_at(0, &state.sector(0)).and_then(|()| file.sync())
        {
            tracing::error!(%error, "cannot mark the store's file as suspect");
        }
        drop(state);
        if let Some(damaged) = self.damaged.get() {
            damaged(what);
        }
    }

    fn flush(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let Some(file) = state.file.clone().filter(|_| !state.dirty.is_empty()) else { return Ok(()) };
        let mut runs: Vec<(usize, Vec<u8>)> = Vec::new();
        for number in std::mem::take(&mut state.dirty) {
            let sector = state.sector(number);
            match runs.last_mut() {
                Some((first, run)) if *first + run.len() / SECTOR_BYTES == number => run.extend(sector),
                _ => runs.push((number, sector.to_vec())),
            }
        }
        let sectors = 1 + state.pages.len().div_ceil(SUMS_PER_SECTOR);
        drop(state);
        for (first, run) in runs {
            file.write_at((first * SECTOR_BYTES) as u64, &run)?;
        }
        file.sync()?;
        // The second phase of the commit stores this, together with its header.
        self.state.lock().header.sectors = sectors as u32;
        Ok(())
    }

    /// Notes the next header before it is written, so that the file has it whenever the process ends.
    fn expect_header(&self, header: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        state.header =
            Header { bytes: header.len() as u32, hashes: [xxh3_64(header), state.header.hashes[0]], ..state.header };
        state.dirty.insert(0);
        match &state.file {
            Some(file) => file.write_at(0, &state.sector(0)),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Sums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sums").field("name", &self.name).finish_non_exhaustive()
    }
}

impl State {
    fn sector(&self, number: usize) -> [u8; SECTOR_BYTES] {
        let mut sector = [0; SECTOR_BYTES];
        let content = &mut sector[CHECKSUM_BYTES..];
        if number == 0 {
            let Header { bytes, hashes, is_suspect, sectors } = self.header;
            content[..8].copy_from_slice(MAGIC);
            content[8] = LAYOUT_VERSION;
            content[9..13].copy_from_slice(&bytes.to_le_bytes());
            content[13..21].copy_from_slice(&hashes[0].to_le_bytes());
            content[21..29].copy_from_slice(&hashes[1].to_le_bytes());
            content[29] = is_suspect.into();
            content[30..34].copy_from_slice(&sectors.to_le_bytes());
        } else {
            let sums = self.pages.iter().skip((number - 1) * SUMS_PER_SECTOR);
            content.chunks_exact_mut(4).zip(sums).for_each(|(place, sum)| place.copy_from_slice(&sum.to_le_bytes()));
        }
        let checksum = crc32c::crc32c(content).to_le_bytes();
        sector[..CHECKSUM_BYTES].copy_from_slice(&checksum);
        sector
    }

    fn note_cached(&mut self, pages: Range<usize>) {
        self.may_be_cached.resize(self.may_be_cached.len().max(pages.end), false);
        self.may_be_cached[pages].fill(true);
    }

    fn set(&mut self, page: usize, sum: u32) {
        if self.pages.len() <= page {
            // Sectors between are written too, because one that is not there looks damaged.
            self.dirty.extend(1 + self.pages.len() / SUMS_PER_SECTOR..=page / SUMS_PER_SECTOR);
            self.pages.resize(page + 1, 0);
        }
        self.pages[page] = sum;
        self.dirty.insert(1 + page / SUMS_PER_SECTOR);
    }
}

/// Reads stored checksums; `None` if they are void.
fn read(file: PlainFile, backend: &Backend) -> io::Result<Option<State>> {
    let mut bytes = vec![0; file.length()? as usize];
    file.read_at(0, &mut bytes)?;
    let mut pages = Vec::with_capacity(bytes.len() / 4);
    let mut sectors = bytes.chunks(SECTOR_BYTES).map(content);
    let Some(header) = sectors.next().flatten().and_then(Header::decode) else { return Ok(None) };
    for content in sectors {
        let Some(content) = content else { return Ok(None) };
        pages.extend(content.as_chunks().0.iter().copied().map(u32::from_le_bytes));
    }
    if bytes.len() < header.sectors as usize * SECTOR_BYTES {
        return Ok(None);
    }
    let mut now = vec![0; header.bytes as usize];
    if backend.len()? < now.len() as u64 {
        return Ok(None);
    }
    backend.read(0, &mut now)?;
    let is_known = header.hashes.contains(&xxh3_64(&now));
    Ok(is_known.then(|| State { file: Some(file), header, pages, ..State::default() }))
}

/// The content of a sector; `None` if it is damaged.
fn content(sector: &[u8]) -> Option<&[u8]> {
    let (checksum, content) = sector.split_first_chunk::<CHECKSUM_BYTES>()?;
    (sector.len() == SECTOR_BYTES && crc32c::crc32c(content).to_le_bytes() == *checksum).then_some(content)
}

/// Reads the whole file.
fn sum_all(backend: &Backend) -> io::Result<Vec<u32>> {
    let (len, mut pages) = (backend.len()?, Vec::new());
    let mut bytes = vec![0; READ_BYTES];
    let mut offset = 0;
    while offset < len {
        let part = &mut bytes[..(len - offset).min(READ_BYTES as u64) as usize];
        backend.read(offset, part)?;
        pages.extend(part.chunks(PAGE_BYTES).map(sum));
        offset += part.len() as u64;
    }
    Ok(pages)
}

fn damaged_page(page: usize) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("page {page} is damaged: its checksum is wrong"))
}

/// Never 0.
fn sum(page: &[u8]) -> u32 {
    crc32c::crc32c(page).max(1)
}

impl StorageBackend for Summed {
    fn len(&self) -> Result<u64, BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let read = self.backend.read(offset, out).map_err(io::Error::from);
        read.inspect_err(|error| self.sums.report(&format!("the store's file: {error}")))?;
        if !offset.is_multiple_of(PAGE_BYTES as u64) || !out.len().is_multiple_of(PAGE_BYTES) {
            return Ok(());
        }
        let first = (offset / PAGE_BYTES as u64) as usize;
        let known: Vec<u32> = {
            let mut state = self.sums.state.lock();
            state.note_cached(first..first + out.len() / PAGE_BYTES);
            (first..first + out.len() / PAGE_BYTES).map(|page| state.pages.get(page).copied().unwrap_or(0)).collect()
        };
        for ((page, bytes), known) in (first..).zip(out.chunks(PAGE_BYTES)).zip(known) {
            if page > 0 && known != 0 && sum(bytes) != known {
                let error = damaged_page(page);
                self.sums.report(&format!("the store's file: {error}"));
                return Err(error.into());
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let _changing = self.sums.changing.read();
        self.backend.set_len(len)?;
        let mut state = self.sums.state.lock();
        for page in len.div_ceil(PAGE_BYTES as u64) as usize..state.pages.len() {
            state.set(page, 0);
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.sums.flush()?;
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset == 0 {
            self.sums.expect_header(data)?;
            return self.backend.write(offset, data);
        }
        let _changing = self.sums.changing.read();
        self.backend.write(offset, data)?;
        let first = (offset / PAGE_BYTES as u64) as usize;
        let is_aligned = offset.is_multiple_of(PAGE_BYTES as u64) && data.len().is_multiple_of(PAGE_BYTES);
        let mut state = self.sums.state.lock();
        state.note_cached(first..first + data.len() / PAGE_BYTES);
        for (page, bytes) in (first..).zip(data.chunks(PAGE_BYTES)) {
            state.set(page, if is_aligned { sum(bytes) } else { 0 });
        }
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.sums.flush()?;
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}
