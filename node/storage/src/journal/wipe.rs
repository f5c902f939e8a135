//! Overwrites purged and truncated rows, which otherwise stay in a segment until it is reused, and in its end for longer.
//!
//! A *wipe* fills every segment with zeros once, while it is free. To free the used ones, the log moves on to another segment, and the
//! live rows are copied as in any compaction. The writer takes one short step at a time, between two batches. Nothing is written that
//! recovery has to know of: it never needs a free segment's content.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use tokio::sync::oneshot;

use super::Journal;
use super::copier::Copier;
use super::log::{FILLED_BYTES, Log, write_zeros};
use super::segments::Segment;

/// A step is followed by a pause as long as it took, and at least this long.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// A wipe that is under way.
#[derive(Debug, Default)]
pub(super) struct Wipe {
    /// The bytes at the start of each file that are still to be overwritten; `None` before the first step. If the log reuses a segment
    /// meanwhile, the rest stays done, because it gets only rows that were live after the wipe began.
    left: Option<BTreeMap<u32, u64>>,
}

/// Asks the writer for one step. It gives the wipe back unless that is done.
pub(super) struct Request {
    pub(super) wipe: Wipe,
    pub(super) answer: oneshot::Sender<Option<Wipe>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Continues,
    /// The step takes effect with the next batch, which may be empty.
    NeedsBatch,
    Done,
}

impl Journal {
    /// Returns when no file has an entry that was removed before the call. The files may grow by two segments.
    pub async fn wipe(&self) -> io::Result<()> {
        self.flushed().await?;
        let (shared, ended) = (&self.shared, || io::Error::other("the journal's writer has ended"));
        let mut next = Some(Wipe::default());
        while let Some(wipe) = next {
            let ((answer, answered), began) = (oneshot::channel(), shared.seams.clock.now());
            shared.wipes.send(Request { wipe, answer }).await.map_err(|_| ended())?;
            shared.wake.notify_one();
            next = answered.await.map_err(|_| ended())?;
            shared.seams.spawner.sleep(shared.seams.clock.now().since(began).max(PAUSE_MIN)).await;
        }
        Ok(())
    }
}

impl Wipe {
    /// Blocks.
    pub(super) fn step(&mut self, log: &mut Log, copier: &mut Copier) -> io::Result<Progress> {
        let segments = log.segments();
        let all = || segments.used().chain(segments.free()).map(|segment| (segment.file, segment.filled)).collect();
        let left = self.left.get_or_insert_with(all);
        left.retain(|_, bytes| *bytes > 0);
        if left.is_empty() {
            return Ok(Progress::Done);
        }
        if let Some((file, end)) = segments.free().find_map(|free| Some((free.file, *left.get(&free.file)?))) {
            let start = end.saturating_sub(FILLED_BYTES);
            write_zeros(&log.files()[file as usize], start..end)?;
            left.insert(file, start);
            return Ok(Progress::Continues);
        }
        if !left.contains_key(&segments.place().file) {
            copier.force();
        } else if segments.free().any(Segment::is_whole) {
            log.leave_segment();
        } else {
            log.prepare()?;
            return Ok(Progress::Continues);
        }
        Ok(Progress::NeedsBatch)
    }
}
