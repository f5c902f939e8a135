//! Reads the file of an import, and turns selected lines into commands. A scan has a thread of its own and stays a little ahead of
//! its consumer, so that parsing and sending overlap.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use anyhow::{Context, bail};
use tokio::sync::mpsc;

use super::digests::digest;
use super::ledger::Key;
use crate::commands::Command;
use crate::files::{self, Format, Options, Place, Row, Rows};
use crate::jq::Jq;

const CHUNK_LINES: usize = 256;
const CHUNK_BYTES: usize = 1 << 20;
/// Enough for the next window.
const CHUNKS_AHEAD: usize = 32;

/// The file stays open, so that all scans see the same one even if it is replaced meanwhile.
pub(super) struct Input {
    pub(super) path: PathBuf,
    file: Arc<File>,
    /// The length and the time of the last change, when the file was opened.
    stamp: (u64, SystemTime),
    options: Options,
    program: Option<(String, Jq)>,
}

/// Single lines, and a range of lines after them.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    pub(super) lines: BTreeSet<u64>,
    pub(super) range: RangeInclusive<u64>,
}

pub(super) struct Line {
    pub(super) number: u64,
    pub(super) place: Place,
    /// The length of the commands' text.
    pub(super) bytes: usize,
    pub(super) commands: Result<Vec<(Key, Command)>, String>,
}

pub(super) struct Scan {
    chunks: mpsc::Receiver<Chunk>,
    chunk: std::vec::IntoIter<Line>,
    /// How many bytes of the file the lines so far have taken, approximately.
    pub(super) offset: u64,
}

enum Chunk {
    Lines(Vec<Line>, u64),
    End(Result<(), files::Error>),
}

/// Reads a file from its beginning, independently of other readers.
struct Cursor {
    file: Arc<File>,
    offset: Arc<AtomicU64>,
}

impl Input {
    pub(super) fn open(path: PathBuf, options: Options, jq: Option<String>) -> anyhow::Result<Self> {
        let compile = |code: String| Jq::compile(&code).map(|jq| (code, jq)).map_err(anyhow::Error::msg);
        let program = jq.map(compile).transpose().context("--jq is wrong")?;
        let cannot_read = || format!("cannot read {}", path.display());
        if path.as_os_str() == "-" || !path.metadata().with_context(cannot_read)?.is_file() {
            bail!("{} is not a regular file; an import reads its file more than once", path.display());
        }
        let file = Arc::new(File::open(&path).with_context(cannot_read)?);
        let stamp = stamp(&file).with_context(cannot_read)?;
        Ok(Self { path, file, stamp, options, program })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.stamp.0
    }

    pub(super) fn has_changed(&self) -> bool {
        stamp(&self.file).ok() != Some(self.stamp)
    }

    /// Fails if the file's layout cannot be recognised. Otherwise returns what the user should know about it.
    pub(super) fn inspect(&self) -> Result<Option<String>, files::Error> {
        Ok(self.rows(Arc::default())?.notice())
    }

    /// Covers everything that decides the commands. While it stays the same, they need not be calculated to compare them.
    pub(super) fn fingerprint(&self) -> io::Result<String> {
        let code = self.program.as_ref().map(|(code, _)| code);
        let settings = (env!("CARGO_PKG_VERSION"), Format::of(&self.path), &self.options, code);
        let mut hasher = blake3::Hasher::new();
        hasher.update(format!("{settings:?}").as_bytes());
        hasher.update_reader(Cursor { file: self.file.clone(), offset: Arc::default() })?;
        Ok(hasher.finalize().to_hex()[..32].to_owned())
    }

    pub(super) fn scan(self: &Arc<Self>, selection: Selection) -> Scan {
        let (input, (sender, chunks)) = (self.clone(), mpsc::channel(CHUNKS_AHEAD));
        std::thread::spawn(move || {
            let (offset, mut lines) = (Arc::default(), Vec::new());
            let end = input.read(&selection, &offset, &mut lines, &sender);
            // The lines before an error are good.
            let _ = sender.blocking_send(Chunk::Lines(lines, offset.load(Ordering::Relaxed)));
            let _ = sender.blocking_send(Chunk::End(end));
        });
        Scan { chunks, chunk: Vec::new().into_iter(), offset: 0 }
    }

    /// Sends full chunks, and leaves the rest in `lines`.
    fn read(
        &self,
        selection: &Selection,
        offset: &Arc<AtomicU64>,
        lines: &mut Vec<Line>,
        sender: &mpsc::Sender<Chunk>,
    ) -> Result<(), files::Error> {
        let (mut rows, mut previous, mut bytes) = (self.rows(offset.clone())?, 0, 0);
        while let Some(first) = selection.first_from(previous + 1)
            && let Some(row) = rows.next(first)?
        {
            previous = row.number;
            if selection.first_from(row.number) != Some(row.number) {
                continue;
            }
            let line = self.convert(row);
            bytes += line.bytes;
            lines.push(line);
            if lines.len() == CHUNK_LINES || bytes >= CHUNK_BYTES {
                bytes = 0;
                if sender.blocking_send(Chunk::Lines(std::mem::take(lines), offset.load(Ordering::Relaxed))).is_err() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn rows(&self, offset: Arc<AtomicU64>) -> Result<Rows, files::Error> {
        Rows::open(Box::new(Cursor { file: self.file.clone(), offset }), &self.path, &self.options)
    }

    fn convert(&self, row: Row) -> Line {
        let (number, place) = (row.number, row.place());
        let outputs = row.value.map_err(|flaw| flaw.cause).and_then(|value| match &self.program {
            Some((_, jq)) => jq.run(&value),
            None => Ok(vec![value]),
        });
        let bytes = outputs.iter().flatten().map(|output| output.get().len()).sum();
        let hint = if self.program.is_none() { "; use --jq to make a command of each record" } else { "" };
        let parse = |output: u16, text: &str| {
            let key = Key { line: number, output, digest: 0 };
            let command = Command::parse(text).map_err(|cause| format!("{cause}{hint}"))?;
            Ok((Key { digest: digest(key.number(), text), ..key }, command))
        };
        let commands = outputs.and_then(|all| (0..).zip(all).map(|(output, json)| parse(output, json.get())).collect());
        Line { number, place, bytes, commands }
    }
}

fn stamp(file: &File) -> io::Result<(u64, SystemTime)> {
    let metadata = file.metadata()?;
    Ok((metadata.len(), metadata.modified()?))
}

impl Selection {
    pub(super) fn all() -> Self {
        Self { lines: BTreeSet::new(), range: 1..=u64::MAX }
    }

    fn first_from(&self, line: u64) -> Option<u64> {
        let in_range = Some(line.max(*self.range.start())).filter(|line| self.range.contains(line));
        self.lines.range(line..).next().copied().or(in_range)
    }
}

impl Scan {
    /// Must not be called again after the end or an error.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Line>> {
        loop {
            if let Some(line) = self.chunk.next() {
                return Ok(Some(line));
            }
            match self.chunks.recv().await.context("the reader of the file has crashed")? {
                Chunk::Lines(lines, offset) => (self.chunk, self.offset) = (lines.into_iter(), offset),
                Chunk::End(end) => return Ok(end.map(|()| None)?),
            }
        }
    }
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset.load(Ordering::Relaxed))?;
        self.offset.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
