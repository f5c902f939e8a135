//! What a node remembers of its repairs, in a small file. A node that has never repaired anything has none.

use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checked_json;
use crate::disk::Disk;

pub(crate) const FILE: &str = "repairs.json";
/// A disk that needs this many repairs within [`WORN_OUT_WITHIN`] should be replaced.
const WORN_OUT_AT: usize = 3;
const WORN_OUT_WITHIN: Duration = Duration::from_hours(24);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The last few repairs, in microseconds since 1970.
    times_micros: Vec<u64>,
    /// A lost journal may have had replicas of the shards below this number. The node must never again act as their founding member,
    /// because it has forgotten that member's votes. It is [`Self::ALL_SHARDS`] until the number of shards is known.
    pub(crate) forgotten_below: u16,
}

impl History {
    pub(crate) const ALL_SHARDS: u16 = u16::MAX;

    /// Assumes a lost journal if the file cannot be read. Blocks.
    pub(crate) fn read(disk: &dyn Disk) -> Self {
        let read = || -> io::Result<Option<Self>> {
            let exists = disk.names()?.iter().any(|name| name == FILE);
            let bytes = if exists { disk.read_small(FILE)? } else { None };
            Ok(bytes.map(|bytes| checked_json::decode(&bytes)).transpose()?)
        };
        match read() {
            Ok(history) => history.unwrap_or_default(),
            Err(error) => {
                tracing::warn!(%error, "cannot read {FILE}");
                Self { forgotten_below: Self::ALL_SHARDS, ..Self::default() }
            }
        }
    }

    /// Blocks.
    pub(crate) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.write_small(FILE, &checked_json::encode(self)?)
    }

    pub(super) fn note_repair(&mut self, now_micros: u64) {
        self.times_micros.insert(0, now_micros);
        self.times_micros.truncate(WORN_OUT_AT);
    }

    pub(crate) fn recent_repairs(&self, now_micros: u64) -> usize {
        self.times_micros
            .iter()
            .filter(|time| Duration::from_micros(now_micros.abs_diff(**time)) < WORN_OUT_WITHIN)
            .count()
    }

    pub(crate) fn is_worn_out(&self, now_micros: u64) -> bool {
        self.recent_repairs(now_micros) >= WORN_OUT_AT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000_000;

    #[test]
    fn a_third_repair_within_a_day_asks_for_a_new_disk() {
        let sample = r#"{"times_micros":[3600000000,0],"forgotten_below":6}"#;
        let mut history: History = checked_json::decode(sample.as_bytes()).unwrap();
        assert!(history.forgotten_below == 6 && !history.is_worn_out(2 * HOUR));
        history.note_repair(23 * HOUR);
        assert!(history.is_worn_out(23 * HOUR) && !history.is_worn_out(25 * HOUR));
    }
}
