//! The change feed between gateways and nodes: what a reader selects, where it stands, and the messages that read on from there.
//! Pure. A change of any type here is a change of the wire.
//!
//! Every event has a time that increases within its shard, and every shard is a range of key hashes. A reader's place is
//! therefore a time for each range of hashes, which names no replica and no shard, and survives failovers, moves and splits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, ShardId, Version};
use crate::protocol::shard_map::ShardOwner;
use crate::protocol::tags::History;

/// Maximum number of events that a request may ask for.
pub const LIMIT_MAX: u32 = 1000;
/// Size at which a page is cut, by [`event_bytes`].
pub const PAGE_BYTES_MAX: u32 = 1024 * 1024;
/// Maximum wait of a node for new events. A waiting node does not notice that it has lost its lease, so the wait is short, and
/// the gateway asks again.
pub const WAIT_MILLIS_MAX: u32 = 1000;
/// Estimated size of an event besides its texts and data.
const EVENT_OVERHEAD_BYTES: usize = 96;

/// Reads on from the positions of some ranges, all in shards that the node is expected to own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read<'a> {
    /// The cluster that the gateway is connected to, which the handshake has checked.
    pub cluster: ClusterId,
    pub selection: Selection,
    pub view: View,
    pub horizons: Horizons,
    pub ranges: Vec<Range>,
    /// Limits on the events of all ranges together. Events of one range with equal times are never separated, so the answer may
    /// exceed both.
    pub limit: u32,
    pub bytes_max: u32,
    /// Time that the node may wait if no range has an event.
    pub wait_millis: u32,
    /// As in [`crate::protocol::message::Request::Read`].
    pub traceparent: &'a str,
}

/// The entities whose events a reader gets, as prefixes of their ids. The empty prefix selects all ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub kinds: BTreeMap<String, Vec<String>>,
    /// Set if the reader has named no kinds: the prefixes for every kind that is not in `kinds`.
    pub other_kinds: Option<Vec<String>>,
}

/// What a reader gets for a changed entity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum View {
    #[default]
    Events,
    /// One summary with its current state, or its tombstone.
    States,
    /// Like `States`, but a summary has no data, so no state is computed.
    Keys,
}

/// By kind, the time up to which a reader gets one summary per entity instead of events.
///
/// Replicas remove old events at different times. Without a horizon, a reader could pass removed events at one owner, and then
/// get later events from the next owner without the summary that replaces them. So a reader keeps the latest horizon that any
/// owner has applied to it.
pub type Horizons = BTreeMap<String, u64>;

/// Before the name of a kind that forgets entities, this marks a reader's *exemption* among its [`Horizons`]: a time up to which the
/// reader needs no tombstones, because it holds no entity that was deleted by then. For those entities alone, it acts as a horizon.
///
/// By itself, it tells a node that the reader has read nothing yet. A node that misses an exemption then proposes one in place of
/// reading. The first proposal counts, until the reader resumes after [`RangeAnswer::Missed`].
pub const EXEMPTION: &str = "+";

/// The name under which [`Horizons`] have the time at which the reader got its exemptions. Those do not cover an entity
/// that had returned by then. It is spelled like the exemption of a reserved kind.
pub const EXEMPTED_AT: &str = "+berth-at";

/// The name under which the [`Horizons`] of a reader of states have a digest of the kinds' forms, as its first owner had them. This
/// and the next are spelled like exemptions too, so that all releases pass them on.
const FORMS: &str = "+berth-forms";
/// Among the horizons of a reader of states once any owner has had other forms.
pub const OUTDATED: &str = "+berth-outdated";

/// Some hashes of one shard, and the reader's place in them. If any has left the shard in a split, the result is [`RangeAnswer::NotOwner`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub shard: ShardId,
    pub hashes: Hashes,
    /// `None` asks for the shard's present position, without events.
    pub after: Option<Position>,
}

/// The key hashes from `first` to `last`, including both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hashes {
    pub first: u64,
    pub last: u64,
}

/// A reader's place in a range of hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The history that the times belong to; `None` if the reader has read nothing yet.
    pub origin: Option<Origin>,
    /// The reader has passed all events up to this time, in microseconds since 1970.
    pub time_micros: u64,
    /// Events were skipped because summaries at later events, up to this time, will stand for them. The position is wrong if a
    /// recovery loses those later events.
    pub promised_micros: u64,
}

/// One unbroken history of a shard. A recovery begins another incarnation, and a restore another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    pub cluster: ClusterId,
    pub incarnation: u32,
}

/// The response to [`Read`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Answer<'a> {
    /// One for each range of the request, in the same order.
    #[serde(borrow)]
    pub parts: Vec<RangeAnswer<'a>>,
    /// The horizons that were applied to any of the parts.
    pub horizons: Horizons,
    /// Owners of the shards that have the ranges which this node does not own, as far as it knows them.
    pub owners: Vec<ShardOwner>,
}

/// The result for one range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RangeAnswer<'a> {
    Read {
        /// Ascending by time, and by version within an entity.
        #[serde(borrow)]
        entries: Vec<Entry<'a>>,
        /// The position after all of `entries`.
        position: Position,
        /// True if `position` includes everything that was acknowledged before the request.
        is_caught_up: bool,
    },
    /// The limits of the request were reached before this range was read.
    Unread,
    NotOwner,
    /// The owner is still adding earlier events to its feed. The text tells people how far it is.
    Building(&'a str),
    /// The next entry would be a summary of this entity, whose history the owner cannot read.
    Unreadable {
        kind: &'a str,
        id: &'a str,
    },
    /// A recovery or restore has lost the events after this time, and the position rests on some of them.
    ChangedAfter(u64),
    /// The shard's history does not descend from the position's origin.
    UnknownOrigin,
    /// Sent in place of [`Self::Read`] if there is something to tell about a recovery or restore.
    ReadAfterBreak {
        /// Each with the history in which it was written, unless that is its shard's first.
        #[serde(borrow)]
        entries: Vec<(Entry<'a>, Option<History>)>,
        position: Position,
        is_caught_up: bool,
        /// Set if the request's position was one of an earlier history, whose events after this time may be lost.
        restored_micros: Option<u64>,
    },
    /// Keeps the position of the next variant.
    Retired8,
    /// The reader may hold an entity whose deletion it can no longer get. Has the exemptions that let it go on: one for each kind in
    /// which it may have missed a deletion.
    Missed(Horizons),
}

/// The events of one command, or one summary or tombstone. The fields are as in [`crate::protocol::message::Event`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry<'a> {
    pub kind: &'a str,
    pub id: &'a str,
    pub time_micros: u64,
    pub principal: &'a str,
    pub causation: &'a str,
    pub traceparent: &'a str,
    #[serde(borrow)]
    pub events: Vec<Body<'a>>,
}

/// One event of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Body<'a> {
    pub version: Version,
    pub event_type: &'a str,
    /// JSON.
    #[serde(serialize_with = "serde_bytes::serialize")]
    pub data: &'a [u8],
}

impl Selection {
    /// The selected prefixes of `kind`; empty if none of its entities is selected.
    pub fn prefixes(&self, kind: &str) -> &[String] {
        self.kinds.get(kind).or(self.other_kinds.as_ref()).map_or(&[], Vec::as_slice)
    }

    pub fn contains(&self, kind: &str, id: &str) -> bool {
        self.prefixes(kind).iter().any(|prefix| id.starts_with(prefix))
    }
}

impl Hashes {
    pub const ALL: Self = Self { first: 0, last: u64::MAX };

    /// Number `index`, from 0, of `count` equal parts of all hashes. Splits do not number shards in
    /// this order, so see [`Self::of`] for the hashes of a shard. `index` must be below `count`.
    pub fn part(index: u16, count: u16) -> Self {
        debug_assert!(index < count);
        let start = |index: u128| (index << 64).div_ceil(u128::from(count));
        Self { first: start(index.into()) as u64, last: (start(u128::from(index) + 1) - 1) as u64 }
    }

    pub fn of(part: crate::part::Part) -> Self {
        let (first, last) = part.hashes().into_inner();
        Self { first, last }
    }

    /// True if all of `other` is among these.
    pub fn covers(self, other: Self) -> bool {
        self.intersection(other) == Some(other)
    }

    pub fn contains(self, hash: u64) -> bool {
        (self.first..=self.last).contains(&hash)
    }

    /// The hashes that are in both, if there are any.
    pub fn intersection(self, other: Self) -> Option<Self> {
        let both = Self { first: self.first.max(other.first), last: self.last.min(other.last) };
        (both.first <= both.last).then_some(both)
    }
}

impl Position {
    /// The position at `time_micros` with the same origin. It keeps the promise only if that lies ahead.
    pub fn at(self, time_micros: u64) -> Self {
        let promised_micros = if self.promised_micros > time_micros { self.promised_micros } else { 0 };
        Self { time_micros, promised_micros, ..self }
    }

    /// The position is valid as long as the history up to this time survives.
    pub fn rests_on_micros(self) -> u64 {
        self.time_micros.max(self.promised_micros)
    }
}

/// Approximate size in a page of an event whose names, data and causes have `content_bytes`.
pub fn event_bytes(content_bytes: usize) -> usize {
    content_bytes + EVENT_OVERHEAD_BYTES
}

/// The name under which [`Horizons`] have the [`EXEMPTION`] for a kind.
pub fn exemption_of(kind: &str) -> String {
    format!("{EXEMPTION}{kind}")
}

/// Notes the digest of the forms in which an owner serves states.
pub fn note_forms(horizons: &mut Horizons, digest: u32) {
    if *horizons.entry(FORMS.to_owned()).or_insert(digest.into()) != u64::from(digest) {
        horizons.insert(OUTDATED.to_owned(), 0);
    }
}

/// Adds the horizons and the exemptions of a node's answer to those of its reader.
pub fn merge_horizons(horizons: &mut Horizons, answered: &Horizons) {
    for (name, time_micros) in answered {
        match name.strip_prefix(EXEMPTION) {
            None => raise_horizon(horizons, name, *time_micros),
            // Without a kind, it is the reader's request for exemptions.
            Some("") => {}
            Some(_) => _ = horizons.entry(name.clone()).or_insert(*time_micros),
        }
    }
}

/// Raises the horizon of `kind` to `time_micros`, unless it is later already.
pub fn raise_horizon(horizons: &mut Horizons, kind: &str, time_micros: u64) {
    if horizons.get(kind).is_none_or(|known| *known < time_micros) {
        horizons.insert(kind.to_owned(), time_micros);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::key::shard_of_hash;

    proptest! {
        #[test]
        fn parts_are_the_hashes_of_shards_and_halve_exactly(count in 1_u16..=16_384, pick: u16) {
            let index = pick % count;
            let Hashes { first, last } = Hashes::part(index, count);
            prop_assert_eq!([first, last].map(|hash| shard_of_hash(hash, count)), [ShardId(index); 2]);
            prop_assert_eq!(first.checked_sub(1).map(|hash| shard_of_hash(hash, count).0), index.checked_sub(1));
            prop_assert_eq!(last == u64::MAX, index + 1 == count);
            let [lower, upper] = [0, 1].map(|half| Hashes::part(2 * index + half, 2 * count));
            prop_assert_eq!((lower.first, lower.last + 1, upper.last), (first, upper.first, last));
        }
    }
}
