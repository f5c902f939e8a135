//! The table of current states, which a sink maintains in place of a user's statement.

use std::borrow::Cow;

use berth_client::{Client, Code};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::database::{Database, Dialect, Failure, Step};
use super::table::{Layout, Table};
use crate::driver::{Error, Record};

const SUMMARY: &str = "berth-summary";
const DELETED: &str = "berth-deleted";
/// Makes the partitions whose names begin with `$1` start again, and fences their writers.
const REWIND: &str = "update berth_positions set position = '' where substr(partition, 1, length($1)) = $1";

pub(super) struct States {
    pub table: Table,
    pub client: Client,
}

pub(super) enum Verdict {
    Apply,
    /// The entity has changed since, and the flow delivers that change.
    Superseded,
    Unfit(String),
}

/// An item of the feed's view of states.
#[derive(Deserialize)]
struct Change<'a> {
    #[serde(borrow)]
    kind: Cow<'a, str>,
    #[serde(borrow)]
    id: Cow<'a, str>,
    version: u64,
    #[serde(borrow, rename = "type")]
    event_type: Cow<'a, str>,
    #[serde(rename = "data")]
    _data: &'a RawValue,
}

impl States {
    /// The start of the partitions' names in `berth_positions`. Positions belong to the table, so that another one is filled too.
    pub(super) fn prefix(&self) -> String {
        format!("{}/", self.table.name())
    }

    /// A table that has been dropped is filled again.
    pub(super) async fn ensure(&self, database: &dyn Database) -> Result<(), Failure> {
        let Dialect { json, time, .. } = database.dialect();
        let columns = [("kind", "text"), ("id", "text"), ("version", "bigint"), ("updated", *time), ("state", *json)];
        Layout { table: &self.table.to_string(), columns: &columns, constraints: &["primary key (kind, id)"] }
            .ensure_with(database, &[Step(REWIND, &[&self.prefix()])])
            .await
    }

    /// A deletion and an erasure both remove the row. Versions are not compared, because they may fall after a recovery.
    pub(super) fn statements(&self, dialect: &Dialect) -> Vec<String> {
        let (table, time) = (&self.table, dialect.record_time);
        vec![
            format!("delete from {table} where $1->>'type' = '{DELETED}' and kind = $1->>'kind' and id = $1->>'id'"),
            format!(
                "insert into {table} (kind, id, version, updated, state) \
                 select $1->>'kind', $1->>'id', cast($1->>'version' as bigint), {time}, $1->'data' \
                 where $1->>'type' = '{SUMMARY}' on conflict (kind, id) \
                 do update set version = excluded.version, updated = excluded.updated, state = excluded.state"
            ),
        ]
    }

    pub(super) async fn judge(&self, record: &Record) -> Result<Verdict, Error> {
        let unfit = |cause: &dyn std::fmt::Display| {
            Verdict::Unfit(format!("a table of states needs the feed's kind, id, version, type and data: {cause}"))
        };
        let change: Change<'_> = match serde_json::from_str(record.value.get()) {
            Ok(change) => change,
            Err(error) => return Ok(unfit(&error)),
        };
        if ![SUMMARY, DELETED].contains(&&*change.event_type) {
            return Ok(unfit(&format_args!("the type must be {SUMMARY} or {DELETED}")));
        }
        // A replayed dead letter must neither overwrite a newer state nor bring back an erased one.
        if !record.is_replay() {
            return Ok(Verdict::Apply);
        }
        let is_current = match self.client.entity(&*change.kind, &*change.id).get().await {
            Ok(state) => state.version == change.version,
            Err(error) if matches!(error.code(), Some(Code::Deleted | Code::NotFound)) => change.event_type == DELETED,
            Err(error) if error.is_retryable() => return Err(Error::Outage(error.to_string())),
            Err(error) => return Ok(Verdict::Unfit(format!("the entity's version cannot be read: {error}"))),
        };
        Ok(if is_current { Verdict::Apply } else { Verdict::Superseded })
    }
}
