//! Joins pages of the feed, so that a database commits whole commands. Only a page that has caught up is sure to end between
//! commands, so the records before it wait in memory. Knows nothing of steps or dead letters.
//!
//! If they are too many, the partition is *incomplete*, and commits page by page until it has caught up. The sink says so under
//! `PARTITION#commands`, from before the first such commit until after the last, so a report can check that in its own transaction.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::Runtime;
use super::position::{self, PARTITIONS_FIRST};
use super::status::Status;
use crate::driver::{Error, Record, Source, Writer};
use crate::feed::parse_partition;

/// Once the waiting records of a process exceed this, each partition with more than an equal share commits. So they take at most
/// twice as much, besides the last pages.
const BYTES_MAX: usize = 16 << 20;
/// After so many failures in a row, a transaction counts as too large for the database's time limit.
const FAILED_WRITES_MAX: u32 = 3;
/// Users' queries look for these texts.
const INCOMPLETE: &str = "!incomplete";
const WHOLE: &str = "!whole";

static BYTES: AtomicUsize = AtomicUsize::new(0);
static JOINERS: AtomicUsize = AtomicUsize::new(0);

/// The results of one page or of several.
#[derive(Default)]
pub(super) struct Results {
    pub(super) outputs: Vec<Record>,
    /// The number of the source's records that they come from.
    pub(super) read: usize,
}

/// The waiting records of one partition.
pub(super) struct Joiner<'a> {
    runtime: &'a Runtime,
    source: &'a dyn Source,
    partition: String,
    status: Status,
    waiting: Results,
    /// Of `waiting`, as counted in [`BYTES`].
    bytes: usize,
    /// Writes of several pages that were begun since the partition last caught up.
    writes: u32,
    /// Open while the partition is incomplete. The next holder fences it, so a former one cannot remove the mark.
    mark: Option<Box<dyn Writer>>,
}

impl<'a> Joiner<'a> {
    /// `None` if each page can be written by itself.
    pub(super) fn new(runtime: &'a Runtime, source: &'a dyn Source, partition: &str, status: &Status) -> Option<Self> {
        (source.splits_commands() && runtime.flow.sink.is_database()).then(|| {
            JOINERS.fetch_add(1, Ordering::Relaxed);
            let (partition, status) = (partition.to_owned(), status.clone());
            Self { runtime, source, partition, status, waiting: Results::default(), bytes: 0, writes: 0, mark: None }
        })
    }

    /// Begins at the position that the sink has stored.
    pub(super) async fn open(&mut self) -> Result<(), Error> {
        let (runtime, source) = (self.runtime, self.source);
        self.take();
        inherit_marks(runtime, source, &self.partition).await?;
        let mark = match is_marked(runtime, source, &self.partition).await? {
            true => Some(store_mark(runtime, source, &self.partition, INCOMPLETE).await?),
            false => None,
        };
        self.set_mark(mark);
        Ok(())
    }

    /// Adds a page, and returns the results that are to be committed with its position, unless they wait for the next page.
    pub(super) async fn add(&mut self, mut page: Results, caught_up: bool) -> Result<Option<Results>, Error> {
        let is_alone = self.waiting.outputs.is_empty();
        if self.mark.is_some() || (is_alone && (caught_up || page.outputs.is_empty())) {
            return Ok(Some(page));
        }
        let bytes: usize = page.outputs.iter().map(Record::size).sum();
        let all_bytes = BYTES.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.bytes += bytes;
        self.waiting.read += page.read;
        self.waiting.outputs.append(&mut page.outputs);
        if !caught_up {
            let cause = if self.writes >= FAILED_WRITES_MAX {
                "the database has repeatedly failed to commit its backlog in one transaction"
            } else if all_bytes > BYTES_MAX && self.bytes > BYTES_MAX / JOINERS.load(Ordering::Relaxed) {
                "its backlog is too large for one transaction"
            } else {
                return Ok(None);
            };
            let mark = store_mark(self.runtime, self.source, &self.partition, INCOMPLETE).await?;
            self.set_mark(Some(mark));
            let (flow, partition) = (&self.runtime.flow.name, position::name(self.source, &self.partition));
            tracing::warn!(
                flow,
                partition,
                "the mirror is incomplete, and may hold a part of a command until the partition catches up: {cause}"
            );
        }
        self.writes += 1;
        Ok(Some(self.take()))
    }

    /// Notes that the sink has committed a page which had caught up.
    pub(super) async fn caught_up(&mut self) -> Result<(), Error> {
        self.writes = 0;
        if let Some(mark) = &mut self.mark {
            position::store(self.runtime, &mut **mark, WHOLE).await?;
            self.set_mark(None);
            let (flow, partition) = (&self.runtime.flow.name, position::name(self.source, &self.partition));
            tracing::info!(flow, partition, "the partition has caught up, and its commands are whole again");
        }
        Ok(())
    }

    fn set_mark(&mut self, mark: Option<Box<dyn Writer>>) {
        self.status.lock().is_incomplete = mark.is_some();
        self.mark = mark;
    }

    fn take(&mut self) -> Results {
        BYTES.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
        std::mem::take(&mut self.waiting)
    }
}

impl Drop for Joiner<'_> {
    fn drop(&mut self) {
        self.take();
        JOINERS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// After the group was doubled, passes the mark of an incomplete partition on to its parts.
async fn inherit_marks(runtime: &Runtime, source: &dyn Source, partition: &str) -> Result<(), Error> {
    let Some((index, count)) = parse_partition(partition) else { return Ok(()) };
    for factor in [2, 4].into_iter().filter(|factor| count / factor >= PARTITIONS_FIRST) {
        let former = format!("{}/{}", index / factor, count / factor);
        if is_marked(runtime, source, &former).await? {
            let first = index - index % factor;
            for part in first..first + factor {
                store_mark(runtime, source, &format!("{part}/{count}"), INCOMPLETE).await?;
            }
            store_mark(runtime, source, &former, WHOLE).await?;
        }
    }
    Ok(())
}

async fn is_marked(runtime: &Runtime, source: &dyn Source, partition: &str) -> Result<bool, Error> {
    Ok(runtime.flow.sink.position(&mark_name(source, partition)).await?.as_deref() == Some(INCOMPLETE))
}

async fn store_mark(
    runtime: &Runtime,
    source: &dyn Source,
    partition: &str,
    text: &str,
) -> Result<Box<dyn Writer>, Error> {
    let mut writer = runtime.flow.sink.open(&mark_name(source, partition)).await?.writer;
    position::store(runtime, &mut *writer, text).await?;
    Ok(writer)
}

fn mark_name(source: &dyn Source, partition: &str) -> String {
    position::name(source, partition) + "#commands"
}
