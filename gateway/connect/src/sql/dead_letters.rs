//! A table of dead letters, which several flows may share. All of a record is stored as text, because PostgreSQL's `jsonb` refuses
//! some JSON, and that may be why the record is here. Receipts are in `berth_receipts`, so that the table has only open letters.

use serde_json::value::RawValue;
use tokio::sync::OnceCell;

use super::database::{Database, Failure, Rows, Step};
use super::row_security::RowSecurity;
use super::table::{Layout, Table};
use crate::driver::{BoxFuture, Context, DeadLetter, DeadLetters, Error, Reply, Stage, Unfit};

const TEXT: &str = "text not null";
const COLUMNS: [(&str, &str); 9] = [
    ("flow", TEXT),
    ("id", TEXT),
    ("time", TEXT),
    ("stage", TEXT),
    ("cause", TEXT),
    ("key", TEXT),
    ("position", TEXT),
    ("replays", "bigint not null"),
    ("record", TEXT),
];
/// The second one gives replays an index in their order.
const CONSTRAINTS: [&str; 2] = ["primary key (flow, id)", "unique (flow, time, id)"];
const RECEIPTS: Layout<'_> = Layout {
    table: "berth_receipts",
    columns: &[("flow", TEXT), ("id", TEXT), ("stage", TEXT)],
    constraints: &["primary key (flow, id, stage)"],
};

struct LetterTable {
    database: Box<dyn Database>,
    table: String,
    flow: String,
    /// Set once the tables have been seen.
    exists: OnceCell<()>,
}

pub(super) fn build(database: Box<dyn Database>, table: &Table, context: &Context) -> Box<dyn DeadLetters> {
    Box::new(LetterTable { database, table: table.to_string(), flow: context.flow.clone(), exists: OnceCell::new() })
}

impl DeadLetters for LetterTable {
    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async {
            let unfit = |failure: Failure| failure.unfit("table", self.database.dialect());
            self.ensure().await.map_err(unfit)?;
            self.check_row_security().await.map_err(unfit)
        })
    }

    fn write<'a>(&'a self, letter: &'a DeadLetter) -> Reply<'a, ()> {
        Box::pin(async move {
            self.ensure().await?;
            let statement = format!(
                "insert into {} (flow, id, time, stage, cause, key, position, replays, record) \
                 values ($1, $2, $3, $4, $5, $6, $7, cast($8 as bigint), $9) on conflict (flow, id) do update set \
                 time = excluded.time, stage = excluded.stage, cause = excluded.cause, replays = excluded.replays, \
                 record = excluded.record",
                self.table
            );
            // PostgreSQL's text cannot hold NUL. In the record, JSON has escaped it already.
            let [cause, key, position] =
                [&letter.cause, &letter.key, &letter.position].map(|text| text.replace('\0', "\\u0000"));
            let (stage, replays, record) = (letter.stage.name(), letter.replays.to_string(), letter.value.get());
            let values = [&*self.flow, &letter.id, &letter.time, stage, &cause, &key, &position, &replays, record];
            self.database.run(&[Step(&statement, &values)]).await?;
            Ok(())
        })
    }

    fn find<'a>(&'a self, ids: &'a [String]) -> Reply<'a, Vec<(String, Stage)>> {
        Box::pin(self.stages(&self.table, ids))
    }

    fn is_empty(&self) -> Reply<'_, bool> {
        Box::pin(async move {
            self.ensure().await?;
            for table in [&*self.table, RECEIPTS.table] {
                let statement = format!("select id from {table} where flow = $1 limit 1");
                if !self.run_on(table, Step(&statement, &[&self.flow])).await?.is_empty() {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    fn list<'a>(&'a self, after: Option<(&'a str, &'a str)>, limit: usize) -> Reply<'a, Vec<DeadLetter>> {
        Box::pin(async move {
            self.ensure().await?;
            if after.is_none() {
                self.check_row_security().await?;
            }
            let statement = format!(
                "select id, time, stage, cause, key, position, cast(replays as text), record from {} \
                 where flow = $1 and (time, id) > ($2, $3) order by time, id limit cast($4 as bigint)",
                self.table
            );
            let (time, id) = after.unwrap_or_default();
            let rows = self.database.run(&[Step(&statement, &[&self.flow, time, id, &limit.to_string()])]).await?;
            rows.into_iter().map(|row| self.letter(row)).collect()
        })
    }

    fn remove<'a>(&'a self, ids: &'a [String]) -> Reply<'a, ()> {
        Box::pin(async move {
            let statement = format!("delete from {} where flow = $1 and id = $2", self.table);
            let values: Vec<[&str; 2]> = ids.iter().map(|id| [&*self.flow, id]).collect();
            let steps: Vec<Step<'_>> = values.iter().map(|values| Step(&statement, values)).collect();
            self.database.run(&steps).await?;
            Ok(())
        })
    }

    fn check_receipts(&self) -> Reply<'_, ()> {
        Box::pin(async move {
            RECEIPTS.ensure(&*self.database).await?;
            let nothing = "insert into berth_receipts (flow, id, stage) select '', '', '' where false";
            self.database.run(&[Step(nothing, &[])]).await?;
            Ok(())
        })
    }

    fn write_receipt<'a>(&'a self, id: &'a str, stage: Stage) -> Reply<'a, ()> {
        Box::pin(async move {
            self.ensure().await?;
            let statement = "insert into berth_receipts (flow, id, stage) values ($1, $2, $3) on conflict do nothing";
            self.database.run(&[Step(statement, &[&self.flow, id, stage.name()])]).await?;
            Ok(())
        })
    }

    fn find_receipts<'a>(&'a self, ids: &'a [String]) -> Reply<'a, Vec<(String, Stage)>> {
        Box::pin(self.stages(RECEIPTS.table, ids))
    }

    fn has_receipts(&self) -> Reply<'_, bool> {
        Box::pin(async move {
            self.ensure().await?;
            let any = "select id from berth_receipts where flow = $1 limit 1";
            Ok(!self.run_on(RECEIPTS.table, Step(any, &[&self.flow])).await?.is_empty())
        })
    }

    fn remove_receipts(&self) -> Reply<'_, ()> {
        Box::pin(async move {
            if self.has_receipts().await? {
                self.database.run(&[Step("delete from berth_receipts where flow = $1", &[&self.flow])]).await?;
            }
            Ok(())
        })
    }
}

impl LetterTable {
    async fn ensure(&self) -> Result<(), Failure> {
        let layout = Layout { table: &self.table, columns: &COLUMNS, constraints: &CONSTRAINTS };
        let both = || async {
            layout.ensure(&*self.database).await?;
            match RECEIPTS.ensure(&*self.database).await {
                Err(Failure::MissingTable(cause) | Failure::Statement(cause)) => {
                    tracing::warn!(flow = self.flow, "dead letters cannot be replayed yet: {cause}");
                    Ok(())
                }
                result => result,
            }
        };
        self.exists.get_or_try_init(both).await.copied()
    }

    /// A hidden letter would be neither replayed nor erased.
    async fn check_row_security(&self) -> Result<(), Failure> {
        RowSecurity::new(&self.flow, &self.table, &["select", "delete"]).require_all_rows(&*self.database).await
    }

    /// Runs a query of `table`. A role that cannot use the table of receipts has replayed nothing, so it finds none.
    async fn run_on(&self, table: &str, query: Step<'_>) -> Result<Rows, Failure> {
        match self.database.run(&[query]).await {
            Err(Failure::MissingTable(_) | Failure::Statement(_)) if table == RECEIPTS.table => Ok(Vec::new()),
            result => result,
        }
    }

    /// The id and stage of the rows of `table` that have one of these ids.
    async fn stages(&self, table: &str, ids: &[String]) -> Result<Vec<(String, Stage)>, Error> {
        const AT_ONCE: usize = 250;
        self.ensure().await?;
        let places = (2..AT_ONCE + 2).map(|number| format!("${number}")).collect::<Vec<_>>().join(", ");
        let statement = format!("select id, stage from {table} where flow = $1 and id in ({places})");
        let mut found = Vec::new();
        for ids in ids.chunks(AT_ONCE) {
            let mut values = vec![&*self.flow];
            values.extend(ids.iter().map(String::as_str).cycle().take(AT_ONCE));
            for row in self.run_on(table, Step(&statement, &values)).await? {
                let [id, stage] = row.try_into().unwrap_or_default();
                found.extend(Stage::from_name(&stage).map(|stage| (id, stage)));
            }
        }
        Ok(found)
    }

    /// Operators may edit a row to repair its record, so nothing in it is trusted.
    fn letter(&self, row: Vec<String>) -> Result<DeadLetter, Error> {
        let [id, time, stage, cause, key, position, replays, record] = row.try_into().unwrap_or_default();
        let damaged = |what: &dyn std::fmt::Display| {
            Error::Fatal(format!("the dead letter {id} in {} {what}; repair or delete its row", self.table))
        };
        let stage = Stage::from_name(&stage).ok_or_else(|| damaged(&"has an unknown stage"))?;
        let replays = replays.parse().map_err(|_| damaged(&"has no number of replays"))?;
        let value = RawValue::from_string(record).map_err(|error| damaged(&format_args!("is not JSON: {error}")))?;
        Ok(DeadLetter { id, flow: self.flow.clone(), time, stage, cause, key, position, replays, value })
    }
}
