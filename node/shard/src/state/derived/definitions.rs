//! The definitions that a node declares, and the activity around them, shared by all its replicas with the same deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use berth_node_entity::Registry;
use berth_node_entity::indexes::Indexes;
use berth_shared::protocol::replicas::POSITION_KIND;
use berth_shared::protocol::status::Cursors;

use super::relations::Relations;

/// The kind of consumer groups. It is never in the feed, where its commits would wake its own readers.
const CONSUMER_KIND: &str = "berth-consumer";
/// The kind of the ledgers of imports, which are no data of the application either.
const IMPORT_KIND: &str = "berth-import";
/// The kinds that are never in the feed.
const UNLISTED_KINDS: [&str; 3] = [CONSUMER_KIND, IMPORT_KIND, POSITION_KIND];
/// The kind of the claims of unique values. Its events name holders that may have been erased since, so `*` leaves it out.
pub(crate) const UNIQUE_KIND: &str = "berth-unique";
/// Stands for every kind in [`Settings::feed_kinds`].
const ALL_KINDS: &str = "*";

/// The node's settings for the feed and for queries. Indexes come from the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The kinds in the feed, or `*` for all.
    pub feed_kinds: Vec<String>,
    /// Trimming spares younger events of these kinds.
    pub feed_keep: Duration,
    /// Limit on the rows that one request for totals reads on this node.
    pub query_rows_max: u64,
}

/// Reason why the settings do not fit the program's kinds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "feed.kinds names the kind {kind:?}, which this program does not have; use \"*\" or some of these: {known}"
    )]
    UnknownKind { kind: String, known: String },
    #[error("feed.kinds names {CONSUMER_KIND}, but consumer groups are never in the feed; remove it")]
    Consumers,
}

/// The feeds and indexes that a node declares. The default has none.
#[derive(Debug, Default)]
pub struct Definitions {
    settings: Settings,
    has_whole_feed: bool,
    feed_kinds: BTreeSet<String>,
    /// These are in the feed whatever the settings say. Unless they are in `feed_kinds` too, a replica maintains their rows only
    /// from its first entity of the kind on, so a cluster that does not use them stores nothing.
    replicated_kinds: BTreeSet<String>,
    /// Only kinds with at least one index.
    indexes: BTreeMap<String, Arc<Indexes>>,
    pub(crate) relations: Relations,
    /// Shared with the definitions of deployments.
    pub activity: Arc<Activity>,
}

/// The work on derived rows on one node, since its start.
#[derive(Debug, Default)]
pub struct Activity {
    /// Notified when a replica has new work for the backfill.
    pub work: Notify,
    /// The memory of the live totals that replicas follow at present.
    pub followed_bytes: AtomicUsize,
    pub rows_written: AtomicU64,
    pub rows_removed: AtomicU64,
    pub entities_backfilled: AtomicU64,
    /// The positions that trimming waits for; `None` if there can be no consumer groups.
    pub cursors: Mutex<Option<Cursors>>,
    /// The minute since 1970 of the last warning about an entity that queries leave out.
    pub(crate) unreadable_warned_minute: AtomicU64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { feed_kinds: Vec::new(), feed_keep: Duration::from_secs(3600), query_rows_max: 5_000_000 }
    }
}

impl Definitions {
    pub fn new(registry: &Registry, settings: &Settings) -> Result<Arc<Self>, Error> {
        let definitions = Self::awaiting(registry, settings)?;
        if let Some(kind) = definitions.awaited(registry).next() {
            let known = listed(registry).collect::<Vec<_>>().join(", ");
            return Err(Error::UnknownKind { kind: kind.to_owned(), known });
        }
        Ok(definitions)
    }

    /// Like [`Self::new`], and the settings may name kinds that a deployment is to bring.
    pub fn awaiting(registry: &Registry, settings: &Settings) -> Result<Arc<Self>, Error> {
        if settings.feed_kinds.iter().any(|kind| kind == CONSUMER_KIND) {
            return Err(Error::Consumers);
        }
        Ok(Arc::new(Self::of(registry, settings)))
    }

    /// The definitions of the same node for the kinds of a deployment.
    pub(crate) fn of_deployed(&self, registry: &Registry) -> Arc<Self> {
        Arc::new(Self { activity: self.activity.clone(), ..Self::of(registry, &self.settings) })
    }

    /// The kinds that the settings name for the feed, and that `registry` lacks. Naming the kind of imports only
    /// switches the feed on.
    pub fn awaited<'a>(&'a self, registry: &'a Registry) -> impl Iterator<Item = &'a str> {
        let named = self.settings.feed_kinds.iter().map(String::as_str).filter(|kind| *kind != ALL_KINDS);
        named.filter(|kind| *kind != IMPORT_KIND && !listed(registry).any(|known| known == *kind))
    }

    fn of(registry: &Registry, settings: &Settings) -> Self {
        let is_named = |kind: &str| settings.feed_kinds.iter().any(|named| named == kind);
        let has_whole_feed = is_named(ALL_KINDS);
        let is_listed = |kind: &str| is_named(kind) || (has_whole_feed && kind != UNIQUE_KIND);
        let indexes = registry.iter().filter_map(|kind| {
            let indexes = registry.indexes(kind.name()).filter(|indexes| indexes.iter().next().is_some())?;
            Some((kind.name().to_owned(), indexes.clone()))
        });
        let indexes: BTreeMap<_, _> = indexes.collect();
        Self {
            settings: settings.clone(),
            has_whole_feed,
            feed_kinds: listed(registry).filter(|kind| is_listed(kind)).map(str::to_owned).collect(),
            replicated_kinds: registry
                .iter()
                .filter(|kind| kind.is_replicated())
                .map(|kind| kind.name().to_owned())
                .collect(),
            indexes,
            relations: Relations::new(registry),
            activity: Arc::default(),
        }
    }

    /// True if the node declares neither a feed nor an index.
    pub fn is_empty(&self) -> bool {
        !self.has_whole_feed
            && self.feed_kinds.is_empty()
            && self.replicated_kinds.is_empty()
            && self.indexes.is_empty()
    }

    /// The kinds that the settings put into the feed, ascending. The feed may have more; see [`View::feed_kinds`](super::View::feed_kinds).
    pub fn feed_kinds(&self) -> impl Iterator<Item = &str> {
        self.feed_kinds.iter().map(String::as_str)
    }

    /// True if all kinds are in the feed. That includes kinds which only a later program knows, or readers would pass their
    /// events whenever this node owns a shard during a rolling update.
    pub fn has_whole_feed(&self) -> bool {
        self.has_whole_feed
    }

    pub fn is_in_feed(&self, kind: &str) -> bool {
        if self.has_whole_feed && kind != UNIQUE_KIND {
            !UNLISTED_KINDS.contains(&kind)
        } else {
            self.feed_kinds.contains(kind) || self.replicated_kinds.contains(kind)
        }
    }

    /// True if a replica finds out from its entities whether it must maintain the feed of this kind.
    pub(crate) fn is_discovered(&self, kind: &str) -> bool {
        if self.has_whole_feed { self.is_in_feed(kind) } else { self.replicated_kinds.contains(kind) }
    }

    /// True if [`Self::is_discovered`] holds for any kind.
    pub(crate) fn discovers_kinds(&self) -> bool {
        self.has_whole_feed || !self.replicated_kinds.is_empty()
    }

    /// True for a replicated kind that the settings do not put into the feed.
    pub(crate) fn is_on_demand(&self, kind: &str) -> bool {
        self.replicated_kinds.contains(kind) && !self.feed_kinds.contains(kind)
    }

    pub fn feed_keep(&self) -> Duration {
        self.settings.feed_keep
    }

    pub fn query_rows_max(&self) -> u64 {
        self.settings.query_rows_max
    }

    pub(crate) fn has_indexes(&self, kind: &str) -> bool {
        self.indexes.contains_key(kind)
    }

    /// The indexes that replicas maintain, by kind.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = (&str, &Arc<Indexes>)> {
        self.indexes.iter().map(|(kind, indexes)| (kind.as_str(), indexes))
    }
}

/// The kinds that may be in the feed.
fn listed(registry: &Registry) -> impl Iterator<Item = &'static str> {
    registry.iter().map(|kind| kind.name()).filter(|kind| !UNLISTED_KINDS.contains(kind))
}
