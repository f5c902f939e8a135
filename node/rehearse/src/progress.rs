//! Counts the work that is done, and shows it in one line of a terminal.

use std::convert::Infallible;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::Error;
use crate::findings::counted;

const INTERVAL: Duration = Duration::from_millis(250);
/// Erases the line from the cursor on.
const ERASE: &str = "\x1b[K";

#[derive(Debug, Default)]
pub(crate) struct Progress {
    folder: PathBuf,
    /// 0 while the data is copied.
    shards: AtomicU64,
    shards_done: AtomicU64,
    entities: AtomicU64,
    events: AtomicU64,
    is_shown: AtomicBool,
    has_ended: AtomicBool,
}

impl Progress {
    /// `folder` receives the copy.
    pub(crate) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), ..Self::default() }
    }

    pub(crate) fn begin_checks(&self, shards: usize) {
        self.shards.store(shards as u64, Relaxed);
    }

    /// Fails once the rehearsal has ended, so that its threads end too.
    pub(crate) fn add(&self, entities: u64, events: u64) -> Result<(), Error> {
        self.entities.fetch_add(entities, Relaxed);
        self.events.fetch_add(events, Relaxed);
        if self.has_ended.load(Relaxed) { Err(Error::Interrupted) } else { Ok(()) }
    }

    pub(crate) fn finish_shard(&self) {
        self.shards_done.fetch_add(1, Relaxed);
    }

    pub(crate) fn totals(&self) -> String {
        let entities = counted(self.entities.load(Relaxed), "entity", "entities");
        format!("{entities} with {}", counted(self.events.load(Relaxed), "event", "events"))
    }

    /// Draws the line until the future is dropped, if standard error is a terminal.
    pub(crate) async fn show(&self, seams: &Seams) -> Infallible {
        if !io::stderr().is_terminal() || std::env::var_os("TERM").is_some_and(|name| name == "dumb") {
            return std::future::pending().await;
        }
        let began = seams.clock.now();
        loop {
            self.is_shown.store(true, Relaxed);
            // The cursor returns to the first column, so that a log line overwrites this one.
            let _ = write!(io::stderr(), "{} ({} s){ERASE}\r", self.line(), seams.clock.now().since(began).as_secs());
            seams.spawner.sleep(INTERVAL).await;
        }
    }

    pub(crate) fn end(&self) {
        self.has_ended.store(true, Relaxed);
        if self.is_shown.load(Relaxed) {
            let _ = write!(io::stderr(), "\r{ERASE}");
        }
    }

    fn line(&self) -> String {
        match self.shards.load(Relaxed) {
            0 => format!("Copying the data: {} MiB", bytes_in(&self.folder) >> 20),
            shards => format!("Checked {} of {shards} shards: {}", self.shards_done.load(Relaxed), self.totals()),
        }
    }
}

fn bytes_in(folder: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_in(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(size).sum()
}
