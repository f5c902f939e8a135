//! Opens a node's journal and store with its settings.

use std::time::Duration;

use berth_shared::ids::ClusterId;
use berth_shared::process::memory;
use berth_shared::seam::simulation;

use super::node::Node;
use crate::config::Config;
use crate::error::Error;
use crate::repair::gaps::Repair;
use crate::repair::opening::{Files, Opener};
use crate::store::{self, Holding};
use crate::{journal, kept};

/// A restart replays the held changes, and must serve within 10 s. These are about 120,000 small commands, and a node that gets
/// more than about 120 a second is busy.
const HOLDING: Holding = Holding { interval: Duration::from_secs(60), bytes: 64 << 20, busy_bytes: 64 << 10 };
/// Held changes take at most this fraction of the node's memory.
const HOLDING_SHARE: u64 = 16;
/// A simulation writes little, and must still reach the limit at times.
const SIMULATED_HOLDING_BYTES: usize = 1 << 20;
/// Interval between looks at a disk that lacks the room for a repair.
const ROOM_INTERVAL: Duration = Duration::from_secs(1);

/// Opens journal and store, completes deletions that a crash has interrupted, and repairs damage and gaps between the two.
pub(crate) async fn open(node: &Node, cluster: ClusterId) -> Result<Files, Error> {
    let Node { config, disk, identity, registry, seams, .. } = node;
    let store = store::Config { cluster: Some(cluster), ..store_config(config) };
    let opener = Opener { disk, identity, journal: journal_config(config), store, seams };
    let files = Box::pin(opener.open()).await?;
    // Without damaged files, a replay needs only the room that the node had set aside before it ended.
    let space = disk.space().ok().filter(|_| kept::files(&**disk).is_ok_and(|names| !names.is_empty()));
    let repair = Repair { config, identity, registry, seams };
    let left_out = repair.run(&files.journal, &files.store, space, &files.left_out).await?;
    Ok(Files { left_out, ..files })
}

/// Opens the files again whenever the disk has the room that their repair lacked. `opened` is the result of the first attempt.
pub(crate) async fn when_repair_fits(
    node: &Node,
    cluster: ClusterId,
    mut opened: Result<Files, Error>,
) -> Result<Files, Error> {
    while let Err(error @ Error::NoRoomForRepair { needed_bytes }) = &opened {
        tracing::error!("{error}. The node waits for that");
        while node.disk.space().is_ok_and(|space| space.free < *needed_bytes) {
            if node.shutdown.run_until_cancelled(node.seams.spawner.sleep(ROOM_INTERVAL)).await.is_none() {
                return opened;
            }
        }
        opened = Box::pin(open(node, cluster)).await;
    }
    opened
}

fn journal_config(config: &Config) -> journal::Config {
    let journal = &config.journal;
    journal::Config {
        cache_bytes: journal.cache_size.as_usize(),
        tail_bytes_max: journal.tail_size.as_usize(),
        queue_bytes_max: journal.queue_size.as_usize(),
        size_bytes_max: journal.live_size.0,
        ..journal::Config::default()
    }
}

fn store_config(config: &Config) -> store::Config {
    let store = &config.store;
    let mut usual = store::Config::default();
    if let Some(interval) = store.forced_vacuum_interval {
        (usual.vacuum_interval, usual.vacuum_bytes_min, usual.vacuum_factor) = (interval, 0, 0);
        usual.dropped_rows_wait = Duration::ZERO;
    }
    store::Config {
        cache_bytes: store.cache_size.as_usize(),
        queue_bytes_max: store.queue_size.as_usize(),
        flush_interval: store.flush_interval.map_or(usual.flush_interval, |interval| interval.0),
        checkpoint_interval: store.checkpoint_interval.map_or(usual.checkpoint_interval, |interval| interval.0),
        holding: holding(config),
        tracks_erasures: true,
        reserve_bytes: store.reserve.0,
        ..usual
    }
}

/// An operator who sets one of the store's intervals gets exactly that.
fn holding(config: &Config) -> Option<Holding> {
    let store = &config.store;
    if let Some(interval) = store.forced_hold_interval {
        return Some(Holding { interval, bytes: SIMULATED_HOLDING_BYTES, busy_bytes: 1 });
    }
    // A simulation must not depend on the machine that runs it.
    let share = if simulation::current().is_some() { u64::MAX } else { memory::available() / HOLDING_SHARE };
    let bytes = share.min(HOLDING.bytes as u64) as usize;
    (store.flush_interval.is_none() && store.checkpoint_interval.is_none()).then_some(Holding { bytes, ..HOLDING })
}

#[cfg(test)]
mod tests {
    use berth_shared::process::config::HumanDuration;

    use super::*;

    #[test]
    fn configured_intervals_turn_holding_off() {
        let [usual, mut flushing, mut checkpointing] = [(); 3].map(|()| Config::default());
        flushing.store.flush_interval = Some(HumanDuration::from_secs(1));
        checkpointing.store.checkpoint_interval = Some(HumanDuration::from_secs(5));
        let holds = [usual, flushing, checkpointing].map(|config| store_config(&config).holding.is_some());
        assert_eq!(holds, [true, false, false]);
    }
}
