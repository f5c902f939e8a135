//! Cursors of the feed: a reader's position in each range of key hashes, encoded for URLs. Pure.
//!
//! Cursors never expire, so every layout must stay readable. To clients a cursor is opaque. It is base64url without padding
//! (RFC 4648) of the bytes below. Fixed-size numbers are little-endian, and "var" is unsigned LEB128.
//!
//! | bytes | field |
//! | --- | --- |
//! | 1 | layout version, 1 |
//! | 4 | CRC32C of all later bytes |
//! | 4 | [`Filter`] |
//! | var | number of horizons; for each, the kind's length (var), the kind, and the time (var); an exemption has `+` before its kind |
//! | var | number of origins; for each, the cluster (16) and the incarnation (var) |
//! | 8 | first hash of the first range |
//! | var | base time: the earliest of all ranges |
//! | rest | ranges without gaps, ascending; for each, the last hash (8), a tag (var), the time after the base time (var), and, if the tag is odd, the promise after the range's time (var) |
//!
//! Half the tag is the number of the range's origin, counted from 1, or 0 without an origin. The checksum detects mistakes. It does
//! not prevent forgery, which gains nothing, because the caller's roles select the events and the cursor does not.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::ids::ClusterId;
use crate::key;
use crate::protocol::feed::{EXEMPTED_AT, EXEMPTION, Hashes, Horizons, Origin, Position, View};

const LAYOUT_VERSION: u8 = 1;
/// Bytes before those that the checksum covers.
const HEAD_BYTES: usize = 5;
/// Twice the maximum number of shards, because after a restore the ranges of two clusters cut each other.
const RANGES_MAX: usize = 2 * 16_384;
/// Far more than a program has kinds.
const HORIZONS_MAX: usize = 4096;

/// Among the horizons, this marks the cursor of a reader that gets upcast events by default. It is spelled like the exemption of a
/// reserved kind, which gateways of release 0.7.0 pass on.
const UPCAST_MARK: &str = "+berth-upcast";

/// A reader's place in the feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// Invariant: not empty, ascending, and without gaps.
    pub ranges: Vec<(Hashes, Position)>,
    pub horizons: Horizons,
}

/// A checksum of the parameters that must stay the same while a cursor is used. With other ones, the reader would silently miss
/// the events that the cursor has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filter(u32);

/// Reason to refuse a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the cursor is damaged, or is not a cursor of the feed; pass the value of cursor from a page, unchanged")]
    Damaged,
    #[error("this gateway does not know the cursor's format; it may come from a later release")]
    LayoutVersion,
    #[error(
        "the cursor belongs to a feed with another kind, prefix or view; use the same ones, or begin without a cursor"
    )]
    Filter,
    #[error("the cursor belongs to another partition; use the same partition, or one that lies inside it")]
    Partition,
}

impl Filter {
    pub fn new(kinds: &BTreeSet<String>, prefix: &str, view: View) -> Self {
        let view = match view {
            View::Events => "events",
            View::States => "states",
            View::Keys => "keys",
        };
        // None of these texts contains a zero byte.
        let texts = [view, prefix].into_iter().chain(kinds.iter().map(String::as_str));
        Self(texts.flat_map(|text| [text.as_bytes(), &[0]]).fold(0, crc32c::crc32c_append))
    }
}

impl Cursor {
    /// The cursor of a reader that begins with the events after `time_micros`.
    pub fn after(hashes: Hashes, time_micros: u64) -> Self {
        Self { ranges: vec![(hashes, Position::default().at(time_micros))], horizons: Horizons::new() }
    }

    /// The part of the cursor for `hashes`, all of which it must cover.
    pub fn narrowed(mut self, hashes: Hashes) -> Result<Self, Error> {
        let covers = |hash| self.ranges.iter().any(|(range, _)| range.contains(hash));
        if !covers(hashes.first) || !covers(hashes.last) {
            return Err(Error::Partition);
        }
        let narrow = |(range, position): (Hashes, Position)| Some((range.intersection(hashes)?, position));
        self.ranges = self.ranges.into_iter().filter_map(narrow).collect();
        Ok(self)
    }

    /// Goes back to `time_micros` in every range that is later, so that all later events come again.
    pub fn rewound(mut self, time_micros: u64, view: View) -> Self {
        for (_, position) in &mut self.ranges {
            *position = rewound(*position, time_micros, &self.horizons, view);
        }
        self
    }

    pub fn with_upcast_mark(mut self) -> Self {
        self.horizons.insert(UPCAST_MARK.to_owned(), 0);
        self
    }

    /// Removes the mark, and returns whether the cursor had it. That of a reader which began before release 0.8.0 has none.
    pub fn take_upcast_mark(&mut self) -> bool {
        self.horizons.remove(UPCAST_MARK).is_some()
    }

    /// No event that the reader has passed is later than this.
    pub fn latest_micros(&self) -> u64 {
        self.ranges.iter().map(|(_, position)| position.time_micros).max().unwrap_or(0)
    }

    pub fn encode(&self, filter: Filter) -> String {
        let mut out = Vec::with_capacity(64 + 16 * self.ranges.len());
        out.extend([LAYOUT_VERSION, 0, 0, 0, 0]);
        out.extend(filter.0.to_le_bytes());
        put_var(&mut out, self.horizons.len() as u64);
        for (kind, time_micros) in &self.horizons {
            put_var(&mut out, kind.len() as u64);
            out.extend(kind.as_bytes());
            put_var(&mut out, *time_micros);
        }
        let positions = || self.ranges.iter().map(|(_, position)| position);
        let origins = Vec::from_iter(positions().filter_map(|position| position.origin).collect::<BTreeSet<_>>());
        put_var(&mut out, origins.len() as u64);
        for origin in &origins {
            out.extend(origin.cluster.0.to_le_bytes());
            put_var(&mut out, origin.incarnation.into());
        }
        out.extend(self.ranges.first().map_or(0, |(hashes, _)| hashes.first).to_le_bytes());
        let base_micros = positions().map(|position| position.time_micros).min().unwrap_or(0);
        put_var(&mut out, base_micros);
        for (hashes, position) in &self.ranges {
            let origin = position.origin.map_or(0, |origin| origins.partition_point(|known| *known <= origin));
            let promise = position.promised_micros.saturating_sub(position.time_micros);
            out.extend(hashes.last.to_le_bytes());
            put_var(&mut out, 2 * origin as u64 + u64::from(promise > 0));
            put_var(&mut out, position.time_micros - base_micros);
            if promise > 0 {
                put_var(&mut out, promise);
            }
        }
        seal(out)
    }

    pub fn decode(text: &str, filter: Filter) -> Result<Self, Error> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| Error::Damaged)?;
        let ([version, sum @ ..], rest) = bytes.split_first_chunk::<HEAD_BYTES>().ok_or(Error::Damaged)?;
        if crc32c::crc32c(rest).to_le_bytes() != *sum {
            return Err(Error::Damaged);
        }
        if *version != LAYOUT_VERSION {
            return Err(Error::LayoutVersion);
        }
        let mut input = Input(rest);
        let given = input.fixed().map(u32::from_le_bytes).ok_or(Error::Damaged)?;
        let cursor = input.cursor().ok_or(Error::Damaged)?;
        if Filter(given) == filter { Ok(cursor) } else { Err(Error::Filter) }
    }
}

/// The position of a reader that forgets what it has from after `time_micros`.
///
/// It may forget summaries, for which it has skipped earlier events. So the position rests on those summaries again, and is refused
/// if they turn out to be lost. The origin stays for the same reason.
pub fn rewound(position: Position, time_micros: u64, horizons: &Horizons, view: View) -> Position {
    let summarized_micros = match (position.origin, view) {
        (None, _) => 0,
        (Some(_), View::Events) => {
            horizons.iter().filter(|(name, _)| *name != EXEMPTED_AT).map(|(_, time)| *time).max().unwrap_or(0)
        }
        (Some(_), View::States | View::Keys) => u64::MAX,
    };
    let promised_micros = position.promised_micros.max(position.time_micros.min(summarized_micros));
    Position { promised_micros, ..position }.at(position.time_micros.min(time_micros))
}

/// Fills in the checksum, and encodes the bytes as text.
fn seal(mut bytes: Vec<u8>) -> String {
    if let Some(([_, sum @ ..], rest)) = bytes.split_first_chunk_mut::<HEAD_BYTES>() {
        *sum = crc32c::crc32c(rest).to_le_bytes();
    }
    URL_SAFE_NO_PAD.encode(bytes)
}

fn put_var(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// The bytes that are not decoded yet. Every method returns `None` if they are malformed.
struct Input<'a>(&'a [u8]);

impl Input<'_> {
    fn cursor(&mut self) -> Option<Cursor> {
        let horizons = (0..self.count(HORIZONS_MAX)?).map(|_| self.horizon()).collect::<Option<_>>()?;
        let origins: Vec<_> = (0..self.count(RANGES_MAX)?).map(|_| self.origin()).collect::<Option<_>>()?;
        let mut next = Some(u64::from_le_bytes(self.fixed()?));
        let base_micros = self.var()?;
        let mut ranges = Vec::new();
        while ranges.is_empty() || !self.0.is_empty() {
            let hashes = Hashes { first: next?, last: u64::from_le_bytes(self.fixed()?) };
            if hashes.last < hashes.first || ranges.len() == RANGES_MAX {
                return None;
            }
            ranges.push((hashes, self.position(&origins, base_micros)?));
            next = hashes.last.checked_add(1);
        }
        Some(Cursor { ranges, horizons })
    }

    fn horizon(&mut self) -> Option<(String, u64)> {
        let length = self.count(EXEMPTION.len() + key::KIND_BYTES_MAX)?;
        let (kind, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        let is_valid = |name: &&str| key::check_kind(name.strip_prefix(EXEMPTION).unwrap_or(name)).is_ok();
        let kind = std::str::from_utf8(kind).ok().filter(is_valid)?;
        Some((kind.to_owned(), self.var()?))
    }

    fn origin(&mut self) -> Option<Origin> {
        let cluster = ClusterId(u128::from_le_bytes(self.fixed()?));
        Some(Origin { cluster, incarnation: self.var()?.try_into().ok()? })
    }

    fn position(&mut self, origins: &[Origin], base_micros: u64) -> Option<Position> {
        let tag = self.count(usize::MAX)?;
        let origin = match (tag / 2).checked_sub(1) {
            Some(number) => Some(*origins.get(number)?),
            None => None,
        };
        let time_micros = base_micros.checked_add(self.var()?)?;
        let promised_micros = if tag % 2 == 1 { time_micros.checked_add(self.var()?)? } else { 0 };
        Some(Position { origin, time_micros, promised_micros }.at(time_micros))
    }

    fn count(&mut self, most: usize) -> Option<usize> {
        usize::try_from(self.var()?).ok().filter(|count| *count <= most)
    }

    fn var(&mut self) -> Option<u64> {
        let mut number = 0_u128;
        for shift in (0..64).step_by(7) {
            let [byte] = self.fixed()?;
            number |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return number.try_into().ok();
            }
        }
        None
    }

    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }
}

/// Decodes `data` as a cursor's text, and as its bytes with a valid checksum. Panics if a decoded cursor violates its invariant,
/// or changes when it is encoded and decoded again.
#[cfg(any(test, fuzzing))]
pub fn fuzz(data: &[u8]) {
    let filter = Filter::new(&BTreeSet::new(), "", View::Events);
    let sealed = seal([&[LAYOUT_VERSION, 0, 0, 0, 0], &filter.0.to_le_bytes()[..], data].concat());
    for text in [&*String::from_utf8_lossy(data), &sealed] {
        let Ok(cursor) = Cursor::decode(text, filter) else { continue };
        assert!(!cursor.ranges.is_empty() && cursor.ranges.iter().all(|(hashes, _)| hashes.first <= hashes.last));
        assert!(cursor.ranges.windows(2).all(|pair| pair[0].0.last + 1 == pair[1].0.first));
        assert_eq!(Cursor::decode(&cursor.encode(filter), filter).as_ref(), Ok(&cursor));
        let _ = cursor.narrowed(Hashes::part(3, 16));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW_MICROS: u64 = 1_767_225_600_000_000;

    fn filter(kinds: &[&str], prefix: &str, view: View) -> Filter {
        Filter::new(&kinds.iter().map(|kind| (*kind).to_owned()).collect(), prefix, view)
    }

    fn carts() -> Filter {
        filter(&["cart"], "a/", View::Events)
    }

    fn position(cluster: u128, incarnation: u32, time_micros: u64, promised_micros: u64) -> Position {
        Position { origin: Some(Origin { cluster: ClusterId(cluster), incarnation }), time_micros, promised_micros }
    }

    fn sample() -> Cursor {
        let positions = [
            position(0x0123_4567_89ab_cdef_0011_2233_4455_6677, 0, NOW_MICROS + 5, 0),
            position(7, 300, NOW_MICROS + 1_000_000, NOW_MICROS + 2_000_000),
            Position::default().at(NOW_MICROS),
        ];
        let ranges = (3..).zip(positions).map(|(index, position)| (Hashes::part(index, 12), position)).collect();
        Cursor { ranges, horizons: Horizons::from([("cart".to_owned(), NOW_MICROS + 3_000_000)]) }
    }

    /// Readers store cursors for ever, so this text must always mean the same.
    #[test]
    fn a_cursor_of_layout_1_stays_readable() {
        let text = "Aa642iUstokZAQRjYXJ0wI24soTpkQMCBwAAAAAAAAAAAAAAAAAAAKwCd2ZVRDMiEQDvzauJZ0UjAQAAAAAAAAAAQICAgbGE6ZEDVVVVVVVVVVUEBaqqqqqqqqpqA8CEPcCEPf________9_AAA";
        assert_eq!(Cursor::decode(text, carts()), Ok(sample()));
        assert_eq!(sample().encode(carts()), text);
    }

    #[test]
    fn the_upcast_mark_keeps_its_spelling() {
        let text = sample().with_upcast_mark().encode(carts());
        let mut cursor = Cursor::decode(&text, carts()).unwrap();
        assert_eq!(cursor.horizons.get("+berth-upcast"), Some(&0));
        assert!(cursor.take_upcast_mark() && !sample().take_upcast_mark());
        assert_eq!(cursor, sample());
    }

    #[test]
    fn every_changed_or_missing_character_is_noticed() {
        let text = sample().encode(carts());
        for place in 0..text.len() {
            let other = if &text[place..=place] == "A" { "B" } else { "A" };
            let changed = format!("{}{other}{}", &text[..place], &text[place + 1..]);
            assert!(Cursor::decode(&changed, carts()).is_err(), "{changed}");
            assert_eq!(Cursor::decode(&text[..place], carts()), Err(Error::Damaged));
        }
    }

    #[test]
    fn a_cursor_is_refused_for_another_filter() {
        let text = sample().encode(carts());
        for other in [
            filter(&[], "a/", View::Events),
            filter(&["cart", "account"], "a/", View::Events),
            filter(&["cart"], "", View::Events),
            filter(&["cart"], "a/", View::States),
        ] {
            assert_eq!(Cursor::decode(&text, other), Err(Error::Filter));
        }
    }

    #[test]
    fn a_cursor_serves_the_partitions_inside_its_own() {
        let own = || sample().narrowed(Hashes::part(5, 16)).unwrap();
        let [lower, upper] = [10, 11].map(|index| own().narrowed(Hashes::part(index, 32)).unwrap());
        let positions = |cursor: &Cursor| cursor.ranges.iter().map(|(_, position)| *position).collect::<Vec<_>>();
        assert_eq!(positions(&lower), positions(&sample())[..2]);
        assert_eq!(upper.ranges, [(Hashes::part(11, 32), sample().ranges[1].1)]);
        assert_eq!(upper.horizons, sample().horizons);
        for outside in [Hashes::part(9, 32), Hashes::part(12, 32), Hashes::part(2, 8), Hashes::ALL] {
            assert_eq!(own().narrowed(outside), Err(Error::Partition));
        }
    }

    /// The manual promises that such a cursor fits into a URL.
    #[test]
    fn a_cursor_has_about_20_characters_per_shard() {
        let day_apart = |index: u16| position(1, 0, NOW_MICROS + u64::from(index % 2) * 86_400_000_000, 0);
        let ranges = (0..256).map(|index| (Hashes::part(index, 256), day_apart(index))).collect();
        let length = Cursor { ranges, horizons: Horizons::new() }.encode(carts()).len();
        assert!(length <= 20 * 256, "{length}");
    }

    proptest! {
        #[test]
        fn cursors_come_back_unchanged(
            first in 0..u64::MAX / 2,
            ranges in prop::collection::vec((0..1_u64 << 56, prop::option::of((0..3_u128, any::<u32>())), any::<u64>(), any::<u64>()), 1..9),
            horizons in prop::collection::btree_map("[a-z]{1,64}", any::<u64>(), 0..3),
        ) {
            let mut next = first;
            let ranges = ranges.into_iter().map(|(width, origin, time_micros, promised_micros)| {
                let hashes = Hashes { first: next, last: next + width };
                next = hashes.last + 1;
                let origin = origin.map(|(cluster, incarnation)| Origin { cluster: ClusterId(cluster), incarnation });
                (hashes, Position { origin, time_micros, promised_micros }.at(time_micros))
            });
            let cursor = Cursor { ranges: ranges.collect(), horizons };
            prop_assert_eq!(Cursor::decode(&cursor.encode(carts()), carts()), Ok(cursor));
        }

        #[test]
        fn changed_bytes_with_a_valid_checksum_do_no_harm(changes in prop::collection::vec(any::<(usize, u8)>(), 0..4)) {
            let mut bytes = URL_SAFE_NO_PAD.decode(sample().encode(carts())).unwrap().split_off(HEAD_BYTES + 4);
            for (place, byte) in changes {
                let place = place % bytes.len();
                bytes[place] = byte;
            }
            fuzz(&bytes);
        }
    }
}
