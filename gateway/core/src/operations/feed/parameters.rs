//! The parameters of the feed, which mean the same in REST and gRPC, and their checks. Pure.

use std::collections::BTreeSet;

use berth_shared::key;
use berth_shared::protocol::feed::{Hashes, LIMIT_MAX, View};
use berth_shared::protocol::feed_cursor::{Cursor, Filter};

use crate::forward::feed::Start;
use crate::operations::parse::{check_kind, parse_timestamp};
use crate::operations::problem::Problem;

/// Maximum number of kinds that a reader may name.
pub(crate) const KINDS_MAX: usize = 64;
/// Maximum number of partitions. Each of a shard's partitions scans all of the shard's rows.
pub(crate) const PARTITIONS_MAX: u16 = 1024;
/// Default number of events on a page.
const LIMIT_DEFAULT: u64 = 100;
/// `from` may be this far ahead of the gateway's clock, because clocks differ.
const AHEAD_MICROS_MAX: u64 = 1_000_000;

/// The parameters as a client has given them. An empty text stands for one that is not given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parameters {
    pub(crate) kinds: Vec<String>,
    pub(crate) prefix: String,
    pub(crate) view: String,
    pub(crate) from: String,
    pub(crate) cursor: String,
    pub(crate) limit: Option<u64>,
    /// The number of the partition, from 0, and the number of partitions.
    pub(crate) partition: Option<(u64, u64)>,
    /// True for the events as their kinds write them today. `None` leaves that to the cursor.
    pub(crate) upcasts: Option<bool>,
}

/// Parameters that are valid.
#[derive(Debug)]
pub(crate) struct Checked {
    /// Empty for all kinds.
    pub(super) kinds: BTreeSet<String>,
    pub(super) prefix: String,
    pub(super) view: View,
    pub(super) limit: usize,
    pub(super) filter: Filter,
    pub(super) start: Start,
    /// False for a reader that began before release 0.8.0, and may rely on the stored forms.
    pub(super) upcasts_by_default: bool,
}

impl Parameters {
    pub(crate) fn check(self, now_micros: u64) -> Result<Checked, Problem> {
        let Self { kinds, prefix, view, from, cursor, limit, partition, upcasts: _ } = self;
        if kinds.len() > KINDS_MAX {
            return Err(Problem::invalid(
                "at most 64 kinds may be named; divide them among several readers, or leave out kind if the feed has all kinds",
            ));
        }
        kinds.iter().try_for_each(|kind| check_kind(kind))?;
        key::check_prefix(&prefix)
            .map_err(|_| Problem::invalid("prefix must have at most 512 bytes and no control characters"))?;
        let view = match &*view {
            "" | "events" => View::Events,
            "states" => View::States,
            "keys" => View::Keys,
            _ => return Err(Problem::invalid("view must be events, states or keys")),
        };
        let limit = limit.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX.into()).contains(&limit) {
            return Err(Problem::invalid("limit must be 1 to 1000"));
        }
        let hashes = match partition {
            None => Hashes::ALL,
            Some((index, count)) if index < count && count <= PARTITIONS_MAX.into() => {
                Hashes::part(index as u16, count as u16)
            }
            Some(_) => return Err(invalid_partition()),
        };
        let kinds = BTreeSet::from_iter(kinds);
        let filter = Filter::new(&kinds, &prefix, view);
        // A cursor takes precedence, because a stream reconnects with its first URL.
        let mut start = beginning(&from, hashes, now_micros)?;
        let mut upcasts_by_default = true;
        if !cursor.is_empty() {
            (start, upcasts_by_default) = continuation(&cursor, filter, hashes, view)?;
        }
        Ok(Checked { kinds, prefix, view, limit: limit as usize, filter, start, upcasts_by_default })
    }
}

pub(crate) fn invalid_partition() -> Problem {
    Problem::invalid("partition must be like 3/16: a number from 0, and a greater number of partitions, at most 1024")
}

/// Parses `cursor`, which may be followed by `@` and a time to go back to. Also returns whether it has the upcast mark.
fn continuation(text: &str, filter: Filter, hashes: Hashes, view: View) -> Result<(Start, bool), Problem> {
    let (cursor, time) = text.split_once('@').map_or((text, None), |(cursor, time)| (cursor, Some(time)));
    let cursor = Cursor::decode(cursor, filter).and_then(|cursor| cursor.narrowed(hashes));
    let mut cursor = cursor.map_err(|error| Problem::invalid(error.to_string()))?;
    let is_marked = cursor.take_upcast_mark();
    let Some(time) = time else { return Ok((Start::At(cursor), is_marked)) };
    let time = parse_timestamp(time).ok_or_else(|| {
        Problem::invalid("after @, the cursor needs a time as in RFC 3339, such as 2026-01-31T12:00:00Z")
    })?;
    Ok((Start::Rewound(cursor.rewound(u64::try_from(time.as_microsecond()).unwrap_or(0), view)), is_marked))
}

/// Parses `from`.
fn beginning(from: &str, hashes: Hashes, now_micros: u64) -> Result<Start, Problem> {
    let time_micros = match from {
        "" | "start" => 0,
        "now" => return Ok(Start::Now(hashes)),
        time => {
            let time = parse_timestamp(time).ok_or_else(|| {
                Problem::invalid("from must be start, now, or a time as in RFC 3339, such as 2026-01-31T12:00:00Z")
            })?;
            u64::try_from(time.as_microsecond()).unwrap_or(0)
        }
    };
    if time_micros > now_micros.saturating_add(AHEAD_MICROS_MAX) {
        return Err(Problem::invalid("from must not be in the future; use from=now to read only new events"));
    }
    // Events at exactly this time are included.
    Ok(Start::At(Cursor::after(hashes, time_micros.saturating_sub(1))))
}
