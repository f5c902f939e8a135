//! Describes what one replica has stored, so that it can be compared with the others. Each call is one bounded read of the store,
//! which changes nothing and leaves the entities in memory alone.
//!
//! Replicas are never at the same entry for long. So a digest covers a range of an entity's versions, which later entries leave as
//! it is. Only retention, erasure and forgetting remove events, and a replica then says where its history begins.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use berth_node_storage::store::{self, RowError, ShardHead, Span, StoredEvent};
use berth_shared::ids::{LogId, Version};
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};

use crate::Shard;
use crate::maintenance::jobs::trimming::kinds_with_paused_retention;
use crate::state::derived::{IndexKeys, Progress, View, layout};
use crate::state::history::{Past, state_written_by};

/// Entities in one listing.
const LISTED_MAX: usize = 256;
/// Limits on the events of one digest. Replicas must cut a range alike, so a change of these or of a hash needs a cluster version.
const EVENTS_MAX: u64 = 2048;
const EVENT_BYTES_MAX: usize = 256 << 10;
/// A call begins no further range once it has read this much.
const READ_BYTES_MAX: usize = 512 << 10;
/// A state that takes more reads than this to fold is left out.
const FOLD_READS_MAX: u32 = 4;

/// The kind and the id of an entity. Listings are in this order.
pub type Name = (String, String);

/// A point in the history of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    incarnation: u32,
    /// The number of shards as of its last split.
    count: Option<u16>,
    pub applied: Option<LogId>,
}

/// A page of a replica's entities, with the deleted ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    /// Every sound replica that has reached this point has these versions.
    pub point: Point,
    pub entities: Vec<(Name, Version)>,
    /// The next page continues after this name; `None` at the end.
    pub more_after: Option<Name>,
}

/// The events of an entity after one version and up to another, and its state after them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub entity: Name,
    pub after: Version,
    pub until: Version,
}

/// What a replica has of a [`Range`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Digest {
    pub events: Events,
    /// Empty unless `events` reaches the end of the range.
    pub derived: Vec<Derived>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Events {
    /// The hash of the range's events up to version `last`.
    Hash { last: Version, hash: u64 },
    /// Retention or an erasure has removed the events up to this version.
    Removed(Version),
    /// The entity's rows contradict each other.
    Broken,
}

/// The hash of something that a replica has computed from an entity's events.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Derived {
    pub subject: Subject,
    /// Identifies the kind's release or the index. Only hashes with the same definition can be compared.
    pub definition: u64,
    pub hash: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    Events,
    State,
    Index,
}

impl Point {
    pub fn of(head: &ShardHead) -> Self {
        let count = head.part.filter(|part| !part.is_founding()).map(berth_shared::part::Part::count);
        Self { incarnation: head.incarnation, count, applied: head.applied }
    }

    /// True if this is `other` or a later point, with no recovery or split between them.
    pub fn follows(self, other: Self) -> bool {
        (self.incarnation, self.count) == (other.incarnation, other.count) && self.applied >= other.applied
    }
}

/// Lists the entities after a name. `None` unless the store [follows](Point::follows) `point`, and stays in place meanwhile.
pub async fn list_stored(shard: Arc<Shard>, point: Point, after: Name) -> Result<Option<Listing>, store::Error> {
    let scanned = shard.clone();
    shard.scan(move || read_listing(&scanned, point, &after)).await
}

/// Returns the digests of the first ranges, at least one. `None` unless the store [follows](Point::follows) `point`.
pub async fn digest_stored(
    shard: Arc<Shard>,
    point: Point,
    ranges: Vec<Range>,
) -> Result<Option<Vec<Digest>>, store::Error> {
    let scanner = shard.clone();
    let read = move || {
        let mut outdated_kinds = shard.outdated_kinds();
        // After a rollback, only the replicas that have run the newer code have its values in their summaries.
        outdated_kinds.extend(kinds_with_paused_retention(&shard).into_iter().map(str::to_owned));

        let mut reader = Reader { view: shard.viewer().view()?, shard: &shard, outdated_kinds, bytes: 0 };
        if !Point::of(reader.view.head()).follows(point) {
            return Ok(None);
        }
        let digest = |range| (reader.bytes < READ_BYTES_MAX).then(|| reader.digest(range));
        ranges.iter().map_while(digest).collect::<Result<_, _>>().map(Some)
    };
    scanner.scan(read).await
}

fn read_listing(shard: &Shard, point: Point, after: &Name) -> Result<Option<Listing>, store::Error> {
    let view = shard.store.shard_view(shard.id)?;
    let (before, kinds) = (view.head().clone(), view.kinds()?);
    drop(view);
    let (mut entities, mut more_after) = (Vec::new(), None);
    for kind in kinds.into_iter().filter(|kind| *kind >= after.0) {
        let start = (shard.id, if kind == after.0 { after.1.clone() } else { String::new() });
        let span = Span { kind, prefix: String::new() };
        let page = shard.store.list_all(&span, &[start], LISTED_MAX)?.pop().unwrap_or_default();
        entities.extend(page.entities.into_iter().map(|(id, version)| ((span.kind.clone(), id), version)));
        more_after = page.more_after.map(|id| (span.kind, id));
        if entities.len() > LISTED_MAX {
            entities.truncate(LISTED_MAX);
            more_after = entities.last().map(|(name, _)| name.clone());
        }
        if more_after.is_some() {
            break;
        }
    }
    let head = shard.store.shard_head(shard.id).unwrap_or_default();
    let is_steady =
        head.generation == before.generation && [&before, &head].iter().all(|head| Point::of(head).follows(point));
    Ok(is_steady.then(|| Listing { point: Point::of(&head), entities, more_after }))
}

struct Reader<'a> {
    shard: &'a Shard,
    view: View,
    /// Their states and index rows may stem from other code, so only their events are compared.
    outdated_kinds: BTreeSet<String>,
    /// Bytes read so far.
    bytes: usize,
}

impl Reader<'_> {
    fn digest(&mut self, range: &Range) -> Result<Digest, store::Error> {
        let broken = Digest { events: Events::Broken, derived: Vec::new() };
        let Ok(key) = EntityKey::new(&range.entity.0, &range.entity.1) else { return Ok(broken) };
        match self.read(&key, range) {
            Err(store::Error::Damaged { error: RowError::Field(_), .. }) => Ok(broken),
            read => read,
        }
    }

    fn read(&mut self, key: &EntityKey, range: &Range) -> Result<Digest, store::Error> {
        let page = match range.until.saturating_sub(range.after).min(EVENTS_MAX) {
            0 => None,
            limit => self.view.store().events(key, range.after, limit as usize, EVENT_BYTES_MAX)?,
        };
        let may_be_forgotten = || self.shard.floor(key.kind()).is_some_and(|floor| floor.version >= range.until);
        if page.is_none() && may_be_forgotten() {
            return Ok(Digest { events: Events::Removed(range.until), derived: Vec::new() });
        }
        let stored = page.map_or_default(|page| page.events);
        self.bytes += stored.iter().map(|event| event.stored_bytes() as usize).sum::<usize>();
        let (events, mut derived) = (hash_events(range.after, &stored), Vec::new());
        if matches!(events, Events::Hash { last, .. } if last == range.until)
            && !self.outdated_kinds.contains(key.kind())
        {
            derived.extend(self.state(key, range.until)?);
            // Only the newest version has a head and index rows.
            if let Some((_, deleted)) = self.view.store().version(key)?.filter(|(version, _)| *version == range.until) {
                let micros = self.view.store().last_event_micros(key)?.unwrap_or(0);
                derived.push(Derived {
                    subject: Subject::State,
                    definition: 0,
                    hash: chain(micros, &[&[deleted.into()]]),
                });
                derived.extend(self.index_rows(key)?);
            }
        }
        Ok(Digest { events, derived })
    }

    /// `None` if this program cannot fold the state, or not quickly.
    fn state(&mut self, key: &EntityKey, version: Version) -> Result<Option<Derived>, store::Error> {
        let (registry, reads) = (self.shard.registry(), Cell::new(0));
        let Some(kind) = registry.get(key.kind()) else { return Ok(None) };
        let gives_up = || reads.replace(reads.get() + 1) >= FOLD_READS_MAX;
        // Defaults are left out, because the digest is of the stored state.
        let past = state_written_by(
            |kind, state| kind.state_json(state),
            self.view.store(),
            self.shard,
            key,
            version,
            gives_up,
        )?;
        self.bytes += reads.get() as usize * EVENT_BYTES_MAX;
        let Past::State { json, .. } = past else { return Ok(None) };
        self.bytes += json.len();
        let definition = chain(kind.state_version().into(), &[kind.description()]);
        let state = serde_json::from_slice(&json).ok();
        Ok(state.map(|state| Derived { subject: Subject::State, definition, hash: hash_value(&state) }))
    }

    /// One hash for each index that is complete here.
    fn index_rows(&mut self, key: &EntityKey) -> Result<Vec<Derived>, store::Error> {
        let (registry, mut derived) = (self.shard.registry(), Vec::new());
        let Some(indexes) = registry.indexes(key.kind()).filter(|indexes| indexes.iter().len() > 0) else {
            return Ok(derived);
        };
        let keys = self.view.store().derived_row(&layout::keys_key(key))?.and_then(|row| IndexKeys::decode(row).ok());
        // Another release may be able to read the entity.
        if keys.as_ref().is_some_and(IndexKeys::has_unreadable) {
            return Ok(derived);
        }
        // During a rolling update, each shape has its own values in the same index.
        let shape = indexes.shape().map_or(0, |shape| shape.0);
        for index in indexes.iter() {
            if matches!(self.view.index_progress(index.hash)?, Progress::Building { .. }) {
                continue;
            }
            let (prefix, mut hash) = (layout::all_ranges_prefix(index.hash), 0_u64);
            for key in keys.iter().flat_map(IndexKeys::iter).filter(|key| key.starts_with(&prefix)) {
                let row = self.view.store().derived_row(&key)?.unwrap_or_default();
                self.bytes += key.len() + row.len();
                // After a split, each replica moves the row to another prefix in its own time.
                hash = hash.wrapping_add(chain(0, &[&key[layout::INDEX_PREFIX_BYTES..], &row]));
            }
            derived.push(Derived { subject: Subject::Index, definition: index.hash ^ u64::from(shape), hash });
        }
        Ok(derived)
    }
}

/// Hashes the events that the store has returned for the versions after `after`.
fn hash_events(after: Version, events: &[StoredEvent]) -> Events {
    let (mut last, mut hash) = (after, 0);
    for event in events {
        // An erasure is in the log. Any other beginning is this replica's own replacement for that event and all before it.
        if event.is_beginning() && !event.is_erasure() {
            return Events::Removed(event.version);
        }
        if event.version > last + 1 {
            return Events::Removed(event.version - 1);
        }
        last = event.version;
        if !planted::is(Bug::ComparisonIgnoresEvents) {
            hash = chain(hash, &[&event.time_micros.to_le_bytes(), &event.event_type, &event.data, &event.metadata]);
        }
    }
    Events::Hash { last, hash }
}

/// Ignores the order of members and of items, because each process writes a `HashMap` or a `HashSet` in an order of its own.
pub(super) fn hash_value(value: &Value) -> u64 {
    match value {
        Value::Array(items) => chain(items.iter().map(hash_value).fold(0, u64::wrapping_add), &[b"["]),
        Value::Object(members) => {
            let each = members.iter().map(|(name, member)| chain(hash_value(member), &[name.as_bytes()]));
            chain(each.fold(0, u64::wrapping_add), &[b"{"])
        }
        Value::String(text) => chain(1, &[text.as_bytes()]),
        other => xxh3_64(other.to_string().as_bytes()),
    }
}

fn chain(seed: u64, fields: &[&[u8]]) -> u64 {
    fields.iter().fold(seed, |seed, field| xxh3_64_with_seed(field, seed))
}
