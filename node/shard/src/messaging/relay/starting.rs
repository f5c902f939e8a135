//! Creates the entities that kinds list in `START`. Each new owner submits all of its shard's, and the executor runs only those
//! that have never existed, so the start needs no stored row.

use std::time::Duration;

use berth_node_entity::Start;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use futures_util::{StreamExt, stream};

use super::{CALLS_MAX, OutboxRelay, PAUSE_MIN};

/// The longest pause after a start that was not decided, as when the kind's code fails.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

impl OutboxRelay {
    pub(super) async fn start_all(&self, part: Part) {
        let mut starts = Vec::new();
        for kind in self.shard.registry().iter().filter(|_| self.internal.runs_kinds) {
            let keyed =
                kind.start().iter().filter_map(|start| Some((EntityKey::new(kind.name(), start.id).ok()?, *start)));
            starts.extend(keyed.filter(|(key, _)| part.holds(key)));
        }
        if starts.is_empty() {
            return;
        }
        // Until then the update may be reversed, to a release that lacks the kinds.
        self.internal.version.exceeds(ClusterVersion(ClusterVersion::LIFECYCLE.0 - 1)).await;
        // A child needs its parent, whose kind sorts before its own.
        starts.sort_by(|(one, _), (other, _)| (one.root(), one.kind()).cmp(&(other.root(), other.kind())));
        let families: Vec<Vec<_>> =
            starts.chunk_by(|(one, _), (other, _)| one.is_relative_of(other)).map(<[_]>::to_vec).collect();
        stream::iter(families).for_each_concurrent(CALLS_MAX, |family| self.start_family(family)).await;
    }

    async fn start_family(&self, starts: Vec<(EntityKey, Start)>) {
        for (key, start) in starts {
            self.start(key, start).await;
        }
    }

    async fn start(&self, key: EntityKey, start: Start) {
        let mut pause = PAUSE_MIN;
        loop {
            if !self.shard.lacks_room()
                && let Some(done) = self.internal.start(&key, start)
                && done.await == Ok(true)
            {
                return;
            }
            self.seams().spawner.sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }
}
