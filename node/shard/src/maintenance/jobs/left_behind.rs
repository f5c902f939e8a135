//! Keeps the count of failures in a finished migration pass true, while those entities are deleted, erased, or migrated by a later
//! command. It runs no script.
//!
//! The mark has only the count, so each owner searches the kind once, and then watches the entities that it has found.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_node_storage::store;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use parking_lot::Mutex;

use super::Owner;
use crate::Shard;
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Room, Wait};
use crate::state::agenda::MigrationMark;

/// Entities per step of a search.
const ENTITIES_AT_ONCE: usize = 128;
/// Limit on the watched entities of one kind in one shard.
const WATCHED_MAX: usize = 256;
const LOOK_PAUSE: Duration = Duration::from_secs(2);

/// The results of an owner's searches by kind, each with its mark. They outlast the deployments that leave the kind unchanged.
#[derive(Clone, Default)]
pub(super) struct Found(Arc<Mutex<BTreeMap<String, (MigrationMark, LeftBehind)>>>);

/// Returns once no entity is left behind. `mark` is that of a finished pass.
pub(super) async fn run(owner: &Owner, kind: &str, mark: MigrationMark, found: Found) {
    let known = found.0.lock().get(kind).filter(|(of, _)| *of == mark).map(|(_, left)| left.clone());
    if mark.failed > 0 {
        let left = known.unwrap_or(LeftBehind { watched: Vec::new(), unwatched: mark.failed });
        let job = Watch { owner: owner.clone(), kind: kind.to_owned(), mark, left, found };
        owner.pass(Name::Migrating, kind, job).finish().await;
    }
}

/// The entities of a kind that exist, and lack a state of its present version.
#[derive(Clone, Default)]
struct LeftBehind {
    watched: Vec<(EntityKey, Version)>,
    /// The number of the others at the last search. They are searched again once no watched one is left.
    unwatched: u64,
}

struct Watch {
    owner: Owner,
    kind: String,
    mark: MigrationMark,
    left: LeftBehind,
    found: Found,
}

impl Job for Watch {
    type Cursor = ();

    fn room(&self) -> Room {
        Room::Unchecked
    }

    fn pace(&self) -> Pace {
        Pace::Fixed(LOOK_PAUSE)
    }

    async fn step(&mut self, (): (), _: &AgreedClock) -> Result<Next<()>, Wait> {
        let Self { owner, kind, mark, left, found } = self;
        if has_any_changed(&owner.shard, left.watched.clone()).await? {
            let keys = left.watched.iter().map(|(key, _)| key.clone()).collect();
            left.watched = left_behind_among(&owner.shard, kind, keys).await?;
        }
        if left.watched.is_empty() && left.unwatched > 0 {
            let search = Search { shard: owner.shard.clone(), kind: kind.clone(), found: LeftBehind::default() };
            *left = owner.pass(Name::Migrating, kind, search).finish().await.found;
        }

        let count = left.watched.len() as u64 + left.unwatched;
        if count != mark.failed {
            mark.failed = count;
            owner.commit(Name::Migrating, kind, vec![mark.row(kind)]).await;
        }
        found.0.lock().insert(kind.clone(), (mark.clone(), left.clone()));
        Ok(if count > 0 { Next::At(()) } else { Next::End })
    }
}

struct Search {
    shard: Arc<Shard>,
    kind: String,
    found: LeftBehind,
}

impl Job for Search {
    type Cursor = String;

    fn room(&self) -> Room {
        Room::Unchecked
    }

    fn pace(&self) -> Pace {
        Pace::Brisk
    }

    async fn step(&mut self, after: String, _: &AgreedClock) -> Result<Next<String>, Wait> {
        let Self { shard, kind, found } = self;
        let (keys, more_after) = shard.list_after(kind, after, ENTITIES_AT_ONCE).await?;
        found.watched.extend(left_behind_among(shard, kind, keys).await?);
        found.unwatched += found.watched.len().saturating_sub(WATCHED_MAX) as u64;
        found.watched.truncate(WATCHED_MAX);
        Ok(more_after.into())
    }
}

/// Reads no states.
async fn has_any_changed(shard: &Shard, entities: Vec<(EntityKey, Version)>) -> Result<bool, store::Error> {
    let viewer = shard.viewer();
    let compare = move || -> Result<bool, store::Error> {
        let view = viewer.view()?;
        for (key, known) in &entities {
            if view.store().version(key)?.is_none_or(|(version, _)| version != *known) {
                return Ok(true);
            }
        }
        Ok(false)
    };
    shard.scan(compare).await
}

/// An entity whose history cannot be read counts too, as it does in a pass.
async fn left_behind_among(
    shard: &Shard,
    kind: &str,
    mut keys: Vec<EntityKey>,
) -> Result<Vec<(EntityKey, Version)>, store::Error> {
    let mut left_behind = Vec::new();
    while !keys.is_empty() {
        let loaded = shard.load_some(&mut keys).await?;
        let registry = shard.registry();
        let script = registry.get(kind).and_then(|kind| kind.script());
        left_behind.extend(loaded.into_iter().filter_map(|(key, resident)| {
            let is_current = resident.state.as_ref().zip(script).is_some_and(|(state, it)| !it.is_outdated(state));
            (resident.version > 0 && !resident.deleted && !is_current).then_some((key, resident.version))
        }));
    }
    Ok(left_behind)
}
