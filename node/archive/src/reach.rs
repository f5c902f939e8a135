//! Finds the last time that all shards of an archive have reached, and what was archived after it.
//!
//! Shards fit together when they are restored to one time, because a message arrives later than it was sent. They also fit at
//! their ends if no message was sent or received after that time, and then nothing has to be discarded.

use std::collections::BTreeMap;

use futures_util::StreamExt;

use berth_node_shard::messaging::agenda;
use berth_node_storage::journal::Payload;
use berth_node_storage::record::Record;
use berth_shared::ids::ShardId;

use super::Error;
use super::folder::Folder;
use super::objects::read_logs;
use super::positions::Position;

/// A record may be this much later than the name of its log object says, because clocks differ.
const LEAD_MICROS: u64 = 30 * 1_000_000;

/// Times are microseconds since 1970.
#[derive(Debug)]
pub(super) struct Reach {
    /// For each shard that has a base, the time up to which all its records are archived.
    shards: BTreeMap<ShardId, u64>,
    pub(super) last_write_micros: u64,
    /// The time of the last record that may have sent, received or settled a message.
    pub(super) last_message_micros: u64,
    /// The newest log object that cannot be read, with its time.
    unreadable: Option<(u64, Error)>,
}

impl Reach {
    /// Reads the newest logs, back to the time that all shards have reached, or until all are known to have reached `enough`.
    pub(super) async fn read(folder: &Folder, enough_micros: Option<u64>) -> Result<Self, Error> {
        let mut reach = Self::stated(folder);
        let has_enough = |reach: &Self| enough_micros.is_some_and(|enough| reach.common_micros() >= enough);
        let since_micros = reach.common_micros().saturating_sub(LEAD_MICROS);
        let logs = folder.logs.iter().rev().take_while(|(log, _)| log.micros >= since_micros).copied().collect();
        let mut read = read_logs(&folder.location, logs);
        while !has_enough(&reach)
            && let Some((log, content)) = read.next().await
            && log.micros.saturating_add(LEAD_MICROS) >= reach.common_micros()
        {
            let stretches = match content {
                Ok(content) => content.stretches,
                Err(error) if error.is_unreadable() => {
                    reach.unreadable.get_or_insert((log.micros, error));
                    continue;
                }
                Err(error) => return Err(error),
            };
            for (stretch, entries) in stretches {
                let shard = ShardId(stretch.shard);
                let newest = folder.bases.get(&shard).and_then(|bases| bases.first());
                if newest.is_none_or(|(base, _)| base.incarnation != stretch.incarnation) {
                    continue;
                }
                for entry in entries {
                    let Payload::Batch(batch) = entry.payload else { continue };
                    batch.records().iter().for_each(|record| reach.add(shard, record));
                }
            }
        }
        Ok(reach)
    }

    /// The shard that is furthest behind, and its time.
    pub(super) fn hindmost(&self) -> Option<(ShardId, u64)> {
        self.shards.iter().map(|(shard, micros)| (*shard, *micros)).min_by_key(|(_, micros)| *micros)
    }

    /// The error of a log object that cannot be read, and without which some shard only seems to be behind.
    pub(super) fn take_fault(&mut self) -> Option<Error> {
        let common_micros = self.common_micros();
        self.unreadable.take_if(|(micros, _)| *micros > common_micros).map(|(_, error)| error)
    }

    fn common_micros(&self) -> u64 {
        self.hindmost().map_or(u64::MAX, |(_, micros)| micros)
    }

    /// What positions and the names of bases say.
    fn stated(folder: &Folder) -> Self {
        let furthest = folder.positions.furthest();
        let of_shard = |shard: &ShardId| match furthest.get(shard).map(Position::reached) {
            // Programs before release 0.1.0 stored no time.
            Some(0) => folder.last_sign_micros(),
            stated => stated.unwrap_or(0),
        };
        let newest = folder.bases.iter().filter_map(|(shard, bases)| Some((shard, bases.first()?.0)));
        let shards =
            newest.clone().map(|(shard, base)| (*shard, of_shard(shard).max(base.taken_micros).max(base.time_micros)));
        // A base may have records that are in no log, and its name does not tell whether they are messages.
        let last_micros = newest.map(|(_, base)| base.time_micros).max().unwrap_or(0);
        Self {
            shards: shards.collect(),
            last_write_micros: last_micros,
            last_message_micros: last_micros,
            unreadable: None,
        }
    }

    fn add(&mut self, shard: ShardId, record: &Record) {
        let micros = record.time_micros;
        self.shards.entry(shard).and_modify(|reached| *reached = micros.max(*reached));
        self.last_write_micros = self.last_write_micros.max(micros);
        let has_message = record.agenda.as_ref().is_some_and(|changes| {
            changes.received.is_some() || changes.rows.iter().any(|change| agenda::read_sent(&change.key).is_some())
        });
        if has_message {
            self.last_message_micros = self.last_message_micros.max(micros);
        }
    }
}
