//! The table of current states, which a sink maintains in place of a user's statement.
//!
//! A table that has lost its rows is filled again. To notice that, each partition keeps the key of one row that it has written in
//! `berth_positions`, under `PARTITION#row`. Only that partition removes the row, and its pages commit only while the row exists.

use std::borrow::Cow;

use berth_client::{Client, Code};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::database::{Database, Dialect, Failure, Step};
use super::table::{Layout, Table};
use crate::driver::{Error, Record};
use crate::feed;
use crate::mirror::{DELETED, DROPPED, Mirror};

const SUMMARY: &str = "berth-summary";
/// Makes the partitions whose names begin with `$1` start again, and fences their writers.
const REWIND: &str = "update berth_positions set position = '' where substr(partition, 1, length($1)) = $1";

pub(super) struct States {
    pub table: Table,
    pub client: Client,
    pub mirror: Mirror,
}

/// The row by which a partition notices that the table was emptied.
pub(super) struct Sample {
    flow: String,
    /// Its name in `berth_positions`, where `holder` has the row's kind and `position` its id.
    name: String,
    key: Option<[String; 2]>,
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
    #[serde(borrow)]
    data: &'a RawValue,
}

impl States {
    /// The start of the partitions' names in `berth_positions`. Positions belong to the table, so that another one is filled too.
    pub(super) fn prefix(&self) -> String {
        format!("{}/", self.table.name())
    }

    /// A table that has been dropped or is empty is filled again.
    pub(super) async fn ensure(&self, database: &dyn Database) -> Result<(), Failure> {
        let Dialect { json, time, .. } = database.dialect();
        let columns = [("kind", "text"), ("id", "text"), ("version", "bigint"), ("updated", *time), ("state", *json)];
        Layout { table: &self.table.to_string(), columns: &columns, constraints: &["primary key (kind, id)"] }
            .ensure_with(database, &[Step(REWIND, &[&self.prefix()])])
            .await?;
        let rewind = format!("{REWIND} and position <> '' and not exists (select 1 from {})", self.table);
        database.run(&[Step(&rewind, &[&self.prefix()])]).await.map(drop)
    }

    /// Empties the table, because the feed cannot name the entities that Berth has forgotten or lost. A table that another flow has
    /// written to is left as it is, since that flow may never write its rows again. Returns a line for the operator.
    pub(super) async fn clear(&self, database: &dyn Database, flow: &str) -> Result<String, Failure> {
        let (prefix, name) = (self.prefix(), self.table.name());
        let others = "select flow from berth_positions where substr(partition, 1, length($1)) = $1 and flow <> $2 \
                      order by flow limit 1";
        if let Some(other) = database.run(&[Step(others, &[&prefix, flow])]).await?.concat().first() {
            return Ok(format!(
                "the table {name} is not emptied, because the flow {other} has written to it too; remove this flow's rows before \
                 you start it, or those of entities that no longer exist may stay"
            ));
        }

        let delete = format!("delete from {}", self.table);
        database.run(&[Step(REWIND, &[&prefix]), Step(&delete, &[])]).await?;
        Ok(format!("the table {name} is emptied, and the flow fills it again"))
    }

    /// Selects a row if the sample of flow `$1` and partition `$2` has vanished from the table.
    pub(super) fn lost_sample(&self) -> String {
        format!(
            "select 'x' from berth_positions as sample where sample.flow = $1 and sample.partition = $2 || '#row' \
             and sample.position <> '' and not exists \
             (select 1 from {} as kept where kept.kind = sample.holder and kept.id = sample.position)",
            self.table
        )
    }

    /// Returns a partition's sample. If that has vanished, all partitions start again.
    pub(super) async fn open(&self, database: &dyn Database, flow: &str, partition: &str) -> Result<Sample, Failure> {
        if !database.run(&[Step(&self.lost_sample(), &[flow, partition])]).await?.is_empty() {
            tracing::warn!(flow, table = self.table.name(), "the table has lost rows, and is filled again");
            database.run(&[Step(REWIND, &[&self.prefix()])]).await?;
        }
        let name = format!("{partition}#row");
        let find = "select holder, position from berth_positions where flow = $1 and partition = $2 and position <> ''";
        let key = database.run(&[Step(find, &[flow, &name])]).await?.concat().try_into().ok();
        Ok(Sample { flow: flow.to_owned(), name, key })
    }

    /// Fails if another flow writes some of a partition's entities to the table, because the states that this flow drops would
    /// delete the other's rows.
    pub(super) async fn check_alone(&self, database: &dyn Database, flow: &str, partition: &str) -> Result<(), Error> {
        let prefix = self.prefix();
        let source = |partition: &str| {
            let (source, number) = partition.strip_prefix(&prefix)?.rsplit_once('#')?;
            feed::parse_partition(number).map(|_| source.to_owned())
        };
        let Some(own) = source(partition) else { return Ok(()) };

        let others =
            "select flow, partition from berth_positions where substr(partition, 1, length($1)) = $1 and flow <> $2";
        for row in database.run(&[Step(others, &[&prefix, flow])]).await? {
            let [other, partition] = row.try_into().unwrap_or_default();
            if source(&partition).is_some_and(|theirs| feed::states_overlap(&own, &theirs)) {
                return Err(Error::Fatal(format!(
                    "the flow {other} writes the same entities to the table {}, so the states that this flow drops would \
                     delete its rows. Give each flow a table, or join their filters in one flow. If {other} no longer exists, \
                     run `delete from berth_positions where flow = '{other}'`",
                    self.table.name()
                )));
            }
        }
        Ok(())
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
        if self.mirror == Mirror::Yes && record.key.split_once('/') != Some((&*change.kind, &*change.id)) {
            return Err(Error::Fatal(format!(
                "{}: the steps have changed its `kind` or `id`, so its deletion would miss the row. Let them change only `data`",
                record.position
            )));
        }
        // A replayed dead letter must neither overwrite a newer state nor bring back an erased one.
        if !record.is_replay() {
            return Ok(Verdict::Apply);
        }
        let is_current = match self.client.entity(&*change.kind, &*change.id).get().await {
            Ok(state) => state.version == change.version,
            Err(error) if matches!(error.code(), Some(Code::Deleted | Code::NotFound)) => change.event_type == DELETED,
            Err(error) if error.is_outage() => return Err(Error::Outage(error.to_string())),
            Err(error) => return Ok(Verdict::Unfit(format!("the entity's version cannot be read: {error}"))),
        };
        Ok(if is_current { Verdict::Apply } else { Verdict::Superseded })
    }
}

impl Sample {
    /// Gives the row up if the page is about to delete it.
    pub(super) async fn prepare(&mut self, database: &dyn Database, records: &[&Record]) -> Result<(), Failure> {
        let mut likely = records.iter().filter(|record| record.value.get().contains(DELETED));
        if self.key.is_some() && likely.any(|record| key_of(record, DELETED) == self.key) {
            let clear = "update berth_positions set position = '' where flow = $1 and partition = $2";
            database.run(&[Step(clear, &[&self.flow, &self.name])]).await?;
            self.key = None;
        }
        Ok(())
    }

    /// Takes a row of a committed page, unless there is a sample. A trigger may have kept the row out of the table.
    pub(super) async fn choose(
        &mut self,
        database: &dyn Database,
        table: &Table,
        records: &[&Record],
    ) -> Result<(), Failure> {
        if self.key.is_some() {
            return Ok(());
        }
        // The rows of replays belong to other partitions.
        let mut own = records.iter().rev().filter(|record| !record.is_replay());
        let Some([kind, id]) = own.find_map(|record| key_of(record, SUMMARY)) else { return Ok(()) };
        let store = format!(
            "insert into berth_positions (flow, partition, holder, position) select $1, $2, kind, id from {table} \
             where kind = $3 and id = $4 on conflict (flow, partition) \
             do update set holder = excluded.holder, position = excluded.position returning holder, position"
        );
        self.key = database.run(&[Step(&store, &[&self.flow, &self.name, &kind, &id])]).await?.concat().try_into().ok();
        Ok(())
    }
}

/// True for the deletion that stands for a state that the steps have dropped.
pub(super) fn is_dropped(record: &Record) -> bool {
    let is_marked = |change: Change<'_>| change.event_type == DELETED && change.data.get() == DROPPED;
    record.value.get().contains(DROPPED) && serde_json::from_str(record.value.get()).is_ok_and(is_marked)
}

/// The kind and id of a record, if it has this type.
fn key_of(record: &Record, event_type: &str) -> Option<[String; 2]> {
    let change: Change<'_> = serde_json::from_str(record.value.get()).ok()?;
    (change.event_type == event_type).then(|| [change.kind.into_owned(), change.id.into_owned()])
}
