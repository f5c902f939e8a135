//! Reads the states for a page of a listing or query. Entities that are not in memory are not loaded into it, so paging through a
//! kind does not displace those that get commands.
//!
//! The store has only an entity's newest snapshot, so an earlier version may cost a replay of its whole history. Every state is
//! therefore the newest one of some view: a query keeps the view in which it has found the row, and a listing takes a new one.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;

use berth_node_entity::erased;
use berth_node_entity::script::{Host, Pace};
use berth_node_storage::store;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::running;
use berth_shared::seam::BootInstant;

use crate::reads::end_user::EndUser;
use crate::reads::presence::Presence;
use crate::reads::reader::{Reader, Warrant};
use crate::state::derived::View;
use crate::state::history::{Past, state_in};

/// States that are read at the same time.
const STATES_AT_ONCE: usize = 8;

/// A view that the reads of one page share. It is locked only on threads that may block.
pub(crate) type SharedView = Arc<Mutex<View>>;

/// An entity of a page.
pub(crate) struct PageEntity<'a> {
    pub(crate) reader: &'a Reader,
    pub(crate) warrant: Warrant,
    pub(crate) key: EntityKey,
    pub(crate) version: Version,
    /// The view in which the entity has `version`. Without one, the state may be of a later version.
    pub(crate) view: Option<SharedView>,
    /// If it is set, a state of an earlier version is returned as its migration will leave it.
    pub(crate) state_version: Option<u32>,
}

/// Returns the first states as JSON with their versions, and `None` for one that cannot be read. The page must end where they do:
/// at `bytes_max`, which only the first may exceed, at `until`, or before an entity that was deleted meanwhile. The next page then
/// finds that entity as it is now. A `user`, who is known to be a reader of all of them, gets only the shown fields.
pub(crate) async fn read(
    wanted: &[PageEntity<'_>],
    user: Option<&EndUser>,
    bytes_max: usize,
    until: BootInstant,
) -> Result<Vec<(Version, Option<String>)>, store::Error> {
    let (mut states, mut bytes) = (Vec::with_capacity(wanted.len()), 0);
    for wanted in wanted.chunks(STATES_AT_ONCE) {
        let read = try_join_all(wanted.iter().map(|wanted| wanted.read(until))).await?;
        for (wanted, past) in wanted.iter().zip(read) {
            let (version, state) = match past {
                Past::State { version, json, state_version } => {
                    let json = match user {
                        Some(user) => user.reduce(wanted.reader, &wanted.key, &json, state_version).await,
                        None => Some(json),
                    };
                    (version, json.and_then(|json| String::from_utf8(json.into()).ok()))
                }
                Past::Unreadable | Past::NoView => (wanted.version, None),
                Past::Deleted | Past::NotYet | Past::Removed(..) | Past::Late => return Ok(states),
            };
            bytes += state.as_ref().map_or(0, String::len);
            if bytes > bytes_max && !states.is_empty() {
                return Ok(states);
            }
            states.push((version, state));
        }
        if wanted[0].reader.shard.seams.clock.now() >= until {
            break;
        }
    }
    Ok(states)
}

impl PageEntity<'_> {
    async fn read(&self, until: BootInstant) -> Result<Past, store::Error> {
        let Self { reader, warrant, key, version, .. } = self;
        let resident =
            reader.shard.machine().entities.peek(key).filter(|resident| resident.version == *version).cloned();
        let past = match resident {
            Some(resident) => {
                let state_version = resident.script_version();
                let json = reader.shard.registry().get(key.kind()).and_then(|kind| resident.served_json(&**kind));
                json.map_or(Past::Unreadable, |json| Past::State { version: *version, json, state_version })
            }
            None => self.read_stored(until).await?,
        };
        let past = match past {
            Past::State { version, json, state_version: Some(stored) } if Some(stored) < self.state_version => {
                Box::pin(self.converted(version, json, stored)).await
            }
            past => past,
        };
        // A replica that was replaced meanwhile may have another history under the same versions.
        Ok(if reader.confirm_key(*warrant, key).await.is_ok() { past } else { Past::Late })
    }

    /// Runs the kind's `migrate`, and writes nothing. It counts as slow work, so it leaves a worker to commands.
    async fn converted(&self, version: Version, json: Bytes, stored: u32) -> Past {
        let shard = &self.reader.shard;
        let kind = shard.newest_registry().get(self.key.kind()).cloned();
        let Some(kind) = kind.filter(|kind| Some(kind.state_version()) == self.state_version) else {
            return Past::Late;
        };
        if self.reader.owned_in().is_none() {
            return Past::Unreadable;
        }

        let key = self.key.clone();
        let convert = move || -> Result<Bytes, erased::Error> {
            let script = kind.script().ok_or(erased::Error::Foreign(kind.name()))?;
            let state = kind.upcast_state(stored, &json)?;
            kind.state_json(&running::within(&key, || script.migrate(&state))?.state)
        };
        match shard.seams.spawner.blocking(move || Host::measure(Pace::Slow, convert).0).await {
            Ok(json) => Past::State { version, json, state_version: self.state_version },
            Err(error) if error.is_passing() => Past::Late,
            Err(_) => Past::Unreadable,
        }
    }

    async fn read_stored(&self, until: BootInstant) -> Result<Past, store::Error> {
        let shard = &self.reader.shard;
        let (clock, presence) = (shard.seams.clock.clone(), Presence::default());
        let turn = shard.seams.spawner.timeout(until.since(clock.now()), shard.state.residency.folds.acquire());
        let Some(_turn) = turn.await else { return Ok(Past::Late) };
        let (of, key, caller) = (self.reader.shard.clone(), self.key.clone(), presence.caller());
        let newest = move |view: &View| match view.store().version(&key)? {
            Some((version, false)) => {
                state_in(view.store(), &of, &key, version, || caller.has_left() || clock.now() >= until)
            }
            _ => Ok(Past::Deleted),
        };
        let (kept, viewer) = (self.view.clone(), shard.viewer());
        let read = move || match kept {
            Some(view) => newest(&view.lock()),
            None => newest(&viewer.view()?),
        };
        shard.scan(read).await
    }
}
