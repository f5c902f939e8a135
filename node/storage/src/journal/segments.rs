//! Tracks used and free segments and where the next batch goes. Pure: it handles numbers and lengths, not files.

use std::collections::VecDeque;

use super::layout::SECTOR_BYTES;

/// Position of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) file: u32,
    pub(super) offset: u64,
    pub(super) number: u64,
    /// Number of the segment's first batch, which may be this one.
    pub(super) first: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) file: u32,
    /// Number of its first batch; for a free segment, the one of its last use.
    pub(super) first: u64,
    /// Intended length. Invariant: a multiple of the sector size.
    pub(super) bytes: u64,
    /// Length preallocated so far: all, unless the segment is new.
    pub(super) filled: u64,
}

#[derive(Debug)]
pub(super) struct Segments {
    /// Oldest first; batches go to the last one. Invariant: never empty, and all are fully preallocated.
    used: VecDeque<Segment>,
    /// In order of reuse.
    free: VecDeque<Segment>,
    /// Offset of the next batch in the last used segment.
    position: u64,
    next_number: u64,
}

impl Segment {
    pub(super) fn is_whole(&self) -> bool {
        self.filled >= self.bytes
    }
}

impl Segments {
    /// `used` is ordered by first batch; the next batch goes to `position` in the last segment.
    pub(super) fn new(used: VecDeque<Segment>, free: VecDeque<Segment>, position: u64, next_number: u64) -> Self {
        assert!(!used.is_empty(), "a log has a segment that it is written to");
        Self { used, free, position, next_number }
    }

    /// True if a batch of `bytes` fits into the current segment. One sector stays free for an empty batch, which may have to
    /// be the segment's last.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.end() >= self.position + batch_bytes(bytes)
    }

    pub(super) fn add_free(&mut self, file: u32, bytes: u64) {
        self.free.push_back(Segment { file, first: 0, bytes, filled: 0 });
    }

    /// The segment to use next: the first fully preallocated one, or else the new one. `None` if none is free.
    pub(super) fn next(&mut self) -> Option<&mut Segment> {
        let place = self.free.iter().position(Segment::is_whole).unwrap_or(0);
        self.free.get_mut(place)
    }

    /// Moves to [`Self::next`], which must be fully preallocated.
    pub(super) fn begin_next(&mut self) {
        if let Some(place) = self.free.iter().position(Segment::is_whole)
            && let Some(next) = self.free.remove(place)
        {
            self.used.push_back(Segment { first: self.next_number, ..next });
            self.position = 0;
        }
    }

    /// Position of the next batch, which must fit there.
    pub(super) fn place(&self) -> Place {
        let Segment { file, first, .. } = *self.current();
        Place { file, offset: self.position, number: self.next_number, first }
    }

    /// End of the current segment.
    pub(super) fn end(&self) -> u64 {
        self.current().bytes
    }

    /// Records that a batch of `bytes` was synced at [`Self::place`], which declares batches before `needed` free.
    pub(super) fn written(&mut self, bytes: usize, needed: u64) {
        self.position += round_up(bytes as u64);
        self.next_number += 1;
        while self.used.get(1).is_some_and(|second| second.first <= needed) {
            self.free.extend(self.used.pop_front());
        }
    }

    /// True if some more of a new segment should be preallocated now: ahead of the writer, but at no more than twice its pace, so
    /// that it hardly notices.
    pub(super) fn is_to_fill(&self) -> bool {
        match self.free.front() {
            None => true,
            Some(new) => !self.free.iter().any(Segment::is_whole) && new.filled < 2 * self.position,
        }
    }

    /// The segment to copy live rows out of, so that it becomes free, and the number of the first batch after it. This is the
    /// oldest segment, if the log takes more than four times its live bytes. The current segment and the one before are left
    /// alone, because a small log has nothing to gain. If `is_forced`, only the current one is.
    pub(super) fn to_copy_from(&self, live_bytes: u64, is_forced: bool) -> Option<(Segment, u64)> {
        let used: u64 = self.used.iter().map(|segment| segment.bytes).sum();
        let is_large = self.used.len() > 2 && used > 4 * live_bytes;
        (is_large || (is_forced && self.used.len() > 1)).then(|| (self.used[0], self.used[1].first))
    }

    /// Count and total bytes of the preallocated segments. They are the first files: only the newest one can be unfinished.
    pub(super) fn whole(&self) -> (u32, u64) {
        let whole = self.used.iter().chain(&self.free).filter(|segment| segment.is_whole());
        whole.fold((0, 0), |(count, bytes), segment| (count + 1, bytes + segment.bytes))
    }

    pub(super) fn used(&self) -> impl Iterator<Item = &Segment> {
        self.used.iter()
    }

    /// The free segments, in order of reuse.
    pub(super) fn free(&self) -> impl Iterator<Item = &Segment> {
        self.free.iter()
    }

    fn current(&self) -> &Segment {
        &self.used[self.used.len() - 1]
    }
}

/// Length of a new segment. A log that has begun small for lack of room doubles them, which is the pace at which they are preallocated.
pub(super) fn bytes_after(current_bytes: u64, usual_bytes: u64) -> u64 {
    usual_bytes.min(2 * current_bytes)
}

pub(super) fn round_up(bytes: u64) -> u64 {
    bytes.next_multiple_of(SECTOR_BYTES as u64)
}

/// Bytes that a batch needs in its segment, including the sector that stays free.
pub(super) fn batch_bytes(bytes: usize) -> u64 {
    round_up(bytes as u64) + SECTOR_BYTES as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 4096;

    fn segments() -> Segments {
        let used = VecDeque::from([Segment { file: 0, first: 1, bytes: BYTES, filled: BYTES }]);
        Segments::new(used, VecDeque::new(), 512, 2)
    }

    fn add_whole(segments: &mut Segments, file: u32) {
        segments.add_free(file, BYTES);
        segments.free.back_mut().unwrap().filled = BYTES;
    }

    fn write(segments: &mut Segments, bytes: usize, needed: u64) -> Place {
        if !segments.has_room(bytes) {
            segments.begin_next();
        }
        let place = segments.place();
        segments.written(bytes, needed);
        place
    }

    #[test]
    fn batches_follow_each_other_at_sectors_and_leave_one_at_the_end() {
        let mut segments = segments();
        add_whole(&mut segments, 1);
        let places = [600, 2000, 100, 3584].map(|bytes| write(&mut segments, bytes, 1));
        let place = |file, offset, number, first| Place { file, offset, number, first };
        assert_eq!(places, [place(0, 512, 2, 1), place(0, 1536, 3, 1), place(1, 0, 4, 4), place(1, 512, 5, 4)]);
    }

    #[test]
    fn freed_segments_are_reused_oldest_first() {
        let mut segments = segments();
        add_whole(&mut segments, 1);
        add_whole(&mut segments, 2);
        write(&mut segments, 3584, 1);
        write(&mut segments, 3584, 1);
        assert!(segments.next().is_none(), "the first segment has batch 1, which is needed");
        add_whole(&mut segments, 3);
        write(&mut segments, 3584, 3);
        let order: Vec<u32> = segments.free.iter().map(|segment| segment.file).collect();
        assert_eq!(order, [0, 1]);
        assert_eq!(write(&mut segments, 3584, 3).file, 0);
    }

    #[test]
    fn a_new_segment_is_filled_at_twice_the_writers_pace_unless_a_whole_one_is_free() {
        let mut segments = segments();
        assert!(segments.is_to_fill(), "there is none");
        segments.add_free(1, BYTES);
        for _ in 0..3 {
            while segments.is_to_fill() {
                segments.next().unwrap().filled += 512;
            }
            assert_eq!(segments.free[0].filled, 2 * segments.position);
            assert_eq!(segments.whole(), (1, BYTES));
            write(&mut segments, 512, 1);
        }
        add_whole(&mut segments, 2);
        assert!(!segments.is_to_fill());
        assert_eq!(segments.next().unwrap().file, 2);
    }

    #[test]
    fn rows_are_copied_out_of_the_oldest_segment_only_where_little_of_a_large_log_is_live() {
        let mut segments = segments();
        add_whole(&mut segments, 1);
        add_whole(&mut segments, 2);
        write(&mut segments, 3584, 1);
        assert_eq!(segments.to_copy_from(0, false), None, "two segments are the least");
        write(&mut segments, 3584, 1);
        assert_eq!(segments.to_copy_from(3 * 1024, false), None);
        assert_eq!(segments.to_copy_from(3 * 1024 - 1, false).map(|(segment, end)| (segment.file, end)), Some((0, 2)));
    }
}
