//! Limits the memory of unanswered commands over all shards of a node. Mailboxes limit their number, but one command may be a
//! thousand times larger than another.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use berth_node_entity::memory::parsed_bytes_max;

#[derive(Clone, Debug)]
pub struct Backlog {
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// Memory reserved for one command, released on drop.
#[derive(Debug)]
pub struct ReservedMemory {
    backlog: Backlog,
    bytes: usize,
}

/// Memory of a command besides its arguments.
const COMMAND_BYTES: usize = 1024;

impl Backlog {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes: Arc::default(), bytes_max }
    }

    /// Memory reserved at the moment.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Reserves memory for a command with these arguments; `None` if the limit would be exceeded.
    pub fn enter(&self, body: &[u8]) -> Option<ReservedMemory> {
        // With just over half of the limit, any valid command can run, but never two of the largest at once.
        let bytes = (COMMAND_BYTES + parsed_bytes_max(body)).min(self.bytes_max / 2 + 1);
        // Created before the check, so that dropping it releases what does not fit.
        let reserved = ReservedMemory { backlog: self.clone(), bytes };
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        (before + bytes <= self.bytes_max).then_some(reserved)
    }
}

impl Drop for ReservedMemory {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_fit_takes_no_room_and_what_is_answered_gives_it_back() {
        let backlog = Backlog::new(3 * COMMAND_BYTES);
        let first = backlog.enter(b"").unwrap();
        let _second = backlog.enter(b"").unwrap();
        assert!(backlog.enter(&[b' '; COMMAND_BYTES]).is_none());
        let third = backlog.enter(b"").unwrap();
        assert!(backlog.enter(b"").is_none());
        drop((first, third));
        assert!(backlog.enter(br#"{"by":1}"#).is_some());
    }

    #[test]
    fn small_objects_count_with_their_nodes() {
        let backlog = Backlog::new(32 << 20);
        let _room = backlog.enter(r#"{"x":1},"#.repeat(1000).as_bytes()).unwrap();
        assert!(backlog.bytes() > 1000 * 640);
    }

    #[test]
    fn oversized_commands_run_one_at_a_time() {
        let (backlog, body) = (Backlog::new(32 << 20), r#"{"x":1},"#.repeat(100_000));
        let _small = backlog.enter(b"").unwrap();
        let _large = backlog.enter(body.as_bytes()).unwrap();
        assert!(backlog.enter(body.as_bytes()).is_none());
        assert!(backlog.enter(b"").is_some());
    }
}
