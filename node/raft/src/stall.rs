//! Notices that a follower's disk has stalled. The library answers heartbeats without waiting for the disk, so such a follower
//! would look well: its leader could hand the shard to it, or remove a voter that the quorum needs in its place.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::seam::BootInstant;

/// Time without a finished write, while one is pending, after which the disk counts as stalled.
const STALL_MIN: Duration = Duration::from_secs(1);

/// The appends with entries that one replica is writing. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Writes(Arc<Mutex<Pending>>);

#[derive(Debug, Default)]
struct Pending {
    count: usize,
    /// When the last write ended, or the first of the pending ones began.
    since: Option<BootInstant>,
}

impl Writes {
    pub(super) fn begin(&self, now: BootInstant) {
        let mut pending = self.0.lock();
        if pending.count == 0 {
            pending.since = Some(now);
        }
        pending.count += 1;
    }

    pub(super) fn end(&self, now: BootInstant) {
        let mut pending = self.0.lock();
        *pending = Pending { count: pending.count - 1, since: Some(now) };
    }

    pub(super) fn are_stalled(&self, now: BootInstant) -> bool {
        let pending = self.0.lock();
        pending.count > 0 && pending.since.is_some_and(|since| now.since(since) >= STALL_MIN)
    }
}

#[cfg(test)]
mod tests {
    use berth_node_storage::disk::SimulatedDisk;
    use berth_shared::seam::{Seams, Spawner};

    use super::*;
    use crate::message::{Answer, Append, Appended, Entry, Payload, Request};
    use crate::restart_test::{FIRST, Replica, VOTERS, leader};

    #[tokio::test]
    async fn heartbeats_fail_while_the_disk_is_stalled() {
        const SUCCESS: Option<Answer> = Some(Answer::Append(Appended::Success));
        let (seams, disk) = (Seams { spawner: Spawner::Threads, ..Seams::simulated(1) }, SimulatedDisk::new());
        let replica = Replica::start(&seams, &disk, "us:1", &VOTERS).await;
        let append = async |entries| {
            let append = Append { vote: leader(5), previous: FIRST, committed: None, entries, staleness: None };
            replica.ask_within(&Request::Append(append), Duration::from_mins(1)).await
        };
        assert_eq!(append(vec![]).await, SUCCESS);
        let gate = disk.hold_syncs();
        let heartbeats = async {
            while append(vec![]).await == SUCCESS {
                seams.spawner.sleep(STALL_MIN / 10).await;
            }
            let answer = append(vec![]).await;
            drop(gate);
            answer
        };
        let (written, answer) =
            tokio::join!(append(vec![Entry { term: 5, index: 1, payload: Payload::Blank }]), heartbeats);
        assert_eq!(answer, Some(Answer::Failed("the disk of this replica has stalled".to_owned())));
        assert_eq!((written, append(vec![]).await), (SUCCESS, SUCCESS));
        replica.stop().await;
    }

    #[test]
    fn a_disk_that_is_busy_or_idle_has_not_stalled() {
        let (writes, at) = (Writes::default(), |millis: u64| BootInstant(millis * 1_000_000));
        writes.begin(at(5000));
        writes.begin(at(5500));
        assert_eq!([5999, 6000].map(|now| writes.are_stalled(at(now))), [false, true]);
        writes.end(at(6100));
        assert_eq!([7099, 7100].map(|now| writes.are_stalled(at(now))), [false, true]);
        writes.end(at(7200));
        assert!(!writes.are_stalled(at(60_000)));
    }
}
