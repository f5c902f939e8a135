//! One turn of a replica at building and removing its [derived rows](crate::maintenance::derived), which store their own
//! progress.

use std::sync::Arc;
use std::time::Duration;

use berth_node_storage::store::Purpose;

use crate::Shard;
use crate::maintenance::derived::backfill::{backfill, is_adding_rows};
use crate::maintenance::driver::{AgreedClock, Job, Next, Pace, Room, Wait};

/// Entities per step.
const ENTITIES_AT_ONCE: usize = 64;
/// Steps of one replica before the next one is chosen.
const STEPS_PER_TURN: usize = 64;

#[derive(Debug)]
pub struct Backfilling {
    pub shard: Arc<Shard>,
    pub forced_entities: Option<usize>,
    pub forced_pause: Option<Duration>,
}

impl Job for Backfilling {
    /// The steps of this turn so far.
    type Cursor = usize;

    const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);

    fn room(&self) -> Room {
        if is_adding_rows(&self.shard) { Room::Store(Purpose::Growth) } else { Room::Unchecked }
    }

    fn pace(&self) -> Pace {
        self.forced_pause.map_or(Pace::Brisk, Pace::Fixed)
    }

    async fn step(&mut self, steps: usize, _: &AgreedClock) -> Result<Next<usize>, Wait> {
        let has_worked = backfill(&self.shard, self.forced_entities.unwrap_or(ENTITIES_AT_ONCE)).await?;
        Ok(if has_worked && steps + 1 < STEPS_PER_TURN { Next::At(steps + 1) } else { Next::End })
    }
}
