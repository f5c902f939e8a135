//! Finds out that a node has started from an older copy of its disk, also after a restart of the whole cluster, when no owner
//! remembers what it had acknowledged. Each node notes in a small file how far the journals of the others have come, and tells them
//! in each [poll](super::poll). It sends nothing itself.
//!
//! A node that learns of a mark beyond its own journal holds its replicas, until [`crate::repair::confirming`] releases them. It
//! stores that fact together with a new *generation* of its journal. Only a new generation replaces the marks of its peers, so a
//! crash in between leads to the same finding again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::planted::{self, Bug};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::cluster::identity::Identity;
use crate::disk::Disk;
use crate::journal::Journal;
use crate::raft::PeerGate;
use crate::transport::poll::Mark;
use crate::transport::wire::JournalProgress;

/// A JSON object with a [`Mark`] for each node id.
pub(crate) const FILE: &str = "journal-marks.json";

/// This node's marks of the other nodes' journals. Bounded by the members of the plan and the connected nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks(BTreeMap<String, Mark>);

impl Marks {
    /// An unreadable file counts as empty. Blocks.
    pub(crate) fn read(disk: &Weak<dyn Disk>) -> Self {
        let bytes = disk.upgrade().and_then(|disk| disk.read_small(FILE).ok().flatten());
        bytes.map_or_default(|bytes| Self::decode(&bytes))
    }

    /// Blocks.
    pub(crate) fn write(&self, disk: &Weak<dyn Disk>) -> io::Result<()> {
        disk.upgrade().map_or(Ok(()), |disk| disk.write_small(FILE, &serde_json::to_vec(&self.0)?))
    }

    pub(crate) fn of(&self, node: NodeId) -> Option<Mark> {
        self.0.get(&node.to_string()).copied()
    }

    /// Notes what a node says of its journal. Returns true if that journal has gone back.
    pub(crate) fn note(&mut self, node: NodeId, progress: JournalProgress, generation: u64) -> bool {
        let JournalProgress { start, reached, .. } = progress;
        let mark = self.0.entry(node.to_string()).or_insert(Mark { start, reached, generation: 0 });

        let has_gone_back = exceeds(*mark, progress, generation);
        if !has_gone_back {
            // A node that has not written since its start reports no count.
            let (generation, reached) = (mark.generation, mark.reached).max((generation, reached));
            *mark = Mark { start, reached, generation };
        }
        has_gone_back
    }

    pub(crate) fn keep_only(&mut self, nodes: impl Iterator<Item = NodeId>) {
        let kept: BTreeSet<String> = nodes.map(|node| node.to_string()).collect();
        self.0.retain(|node, _| kept.contains(node));
    }

    fn decode(bytes: &[u8]) -> Self {
        Self(serde_json::from_slice(bytes).unwrap_or_default())
    }
}

/// True if a journal had come further in an earlier start than it was at this one.
fn exceeds(mark: Mark, progress: JournalProgress, generation: u64) -> bool {
    mark.start != progress.start && (generation, progress.opened) < (mark.generation, mark.reached)
}

/// This node's own journal, as it compares with the marks of its peers.
#[derive(Debug)]
pub(crate) struct OwnJournal {
    journal: Journal,
    /// A random number for this start.
    start: u64,
    /// True if a repair has replaced the journal. Its replicas then have new ids, which have promised nothing.
    is_replaced: bool,
    gate: Arc<PeerGate>,
    generations: Mutex<Generations>,
    /// Notified when a mark has exceeded the journal.
    pub(crate) has_gone_back: Notify,
}

#[derive(Debug)]
struct Generations {
    at_start: u64,
    /// The one that peers are told.
    stored: u64,
    /// Above that of every mark that has exceeded the journal.
    needed: u64,
}

/// What the identity has to say about the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Doubt {
    pub(crate) generation: u64,
    /// `None` if no replica is held.
    pub(crate) confirmed: Option<BTreeSet<ShardId>>,
}

impl OwnJournal {
    /// Closes the gate as far as the `identity` requires, so it must be called before any replica is opened.
    pub(crate) fn new(
        journal: Journal,
        start: u64,
        is_replaced: bool,
        identity: &Identity,
        gate: Arc<PeerGate>,
    ) -> Self {
        // A directory that has never had a replica has nothing to forget.
        if identity.hosted {
            gate.require_admission();
        }
        let confirmed = identity.confirmed_shards.as_ref();
        gate.hold_all_except(confirmed.map(|shards| shards.iter().copied().map(ShardId).collect()));

        let stored = identity.journal_generation;
        let generations = Mutex::new(Generations { at_start: stored, stored, needed: stored });
        Self { journal, start, is_replaced, gate, generations, has_gone_back: Notify::new() }
    }

    pub(crate) fn progress(&self) -> JournalProgress {
        let (opened, reached) = self.journal.progress();
        JournalProgress { start: self.start, opened, reached }
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generations.lock().stored
    }

    /// True if [`Self::compare`] would take this mark as news that the journal has gone back.
    pub(crate) fn is_exceeded_by(&self, mark: Mark) -> bool {
        !planted::is(Bug::VoteOnOlderDisk) && exceeds(mark, self.progress(), self.generations.lock().needed)
    }

    /// Takes in a peer's mark of this journal, and admits that peer to the groups.
    pub(crate) fn compare(&self, peer: NodeId, mark: Option<Mark>) {
        let (progress, mut generations) = (self.progress(), self.generations.lock());
        let mark = mark.filter(|_| !planted::is(Bug::VoteOnOlderDisk));

        if let Some(mark) = mark.filter(|mark| exceeds(*mark, progress, generations.needed)) {
            // What was confirmed after an earlier finding of this start covers this one too.
            if generations.needed == generations.at_start && !self.is_replaced {
                tracing::warn!(
                    %peer,
                    "this node has started from an older copy of its disk; each replica waits until others have confirmed what \
                     it lacks"
                );
                self.gate.hold_all_except(Some(BTreeSet::new()));
            }
            generations.needed = mark.generation.saturating_add(1);
            self.has_gone_back.notify_one();
        }
        self.gate.admit(peer);
    }

    pub(crate) fn doubt(&self) -> Doubt {
        let generations = self.generations.lock();
        Doubt { generation: generations.needed, confirmed: self.gate.confirmed() }
    }

    /// Notes that the identity on disk has this doubt.
    pub(crate) fn note_stored(&self, doubt: &Doubt) {
        self.generations.lock().stored = doubt.generation;
    }

    /// Stops holding replicas, unless another mark has exceeded the journal since `doubt` was read.
    pub(crate) fn end(&self, doubt: &Doubt) {
        let generations = self.generations.lock();
        if generations.needed == doubt.generation {
            self.gate.hold_all_except(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(7);

    fn progress(start: u64, opened: u64, reached: u64) -> JournalProgress {
        JournalProgress { start, opened, reached }
    }

    #[test]
    fn a_mark_stays_until_a_new_generation() {
        let mut marks = Marks::default();
        assert!(!marks.note(NODE, progress(1, 10, 100), 0));
        assert!(!marks.note(NODE, progress(2, 101, 0), 0), "an ordinary restart");

        for reached in [60, 500] {
            assert!(marks.note(NODE, progress(3, 50, reached), 0));
            assert_eq!(marks.of(NODE), Some(Mark { start: 2, reached: 100, generation: 0 }));
        }

        assert!(!marks.note(NODE, progress(3, 50, 60), 1));
        assert!(marks.note(NODE, progress(4, 101, 0), 0), "a copy from before the new generation");
        assert!(!marks.note(NODE, progress(5, 61, 0), 1));
    }

    #[test]
    fn files_of_all_releases_are_read() {
        for (rest, generation) in [("", 0), (r#","generation":2"#, 2)] {
            let file = format!(r#"{{"{NODE}":{{"start":5,"reached":90{rest}}}}}"#);
            assert_eq!(Marks::decode(file.as_bytes()).of(NODE), Some(Mark { start: 5, reached: 90, generation }));
        }
    }
}
