//! The setting `columns`, which maps an application's outbox to what the source needs, and the check of that table.

use std::fmt;

use serde::Deserialize;

use crate::sql::database::{Database, Dialect, Failure, Step};
use crate::sql::table::{Layout, Table};

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::sql) struct Columns {
    /// Unique among the rows that wait.
    pub(super) id: Column,
    pub(super) key: Column,
    pub(super) payload: Column,
    /// Increases from row to row. Without it, that is the id, which must then be a number.
    order: Option<Column>,
    /// If there are any, a record is an object of these columns and `payload`.
    with: Vec<Column>,
}

/// It is displayed as SQL for the alias `outbox`, without which SQLite would take a misspelt name for a text.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Column(String);

impl Default for Columns {
    fn default() -> Self {
        let [id, key, payload] = ["id", "key", "payload"].map(|name| Column(name.to_owned()));
        Self { id, key, payload, order: None, with: Vec::new() }
    }
}

impl Columns {
    pub(super) fn order(&self) -> &Column {
        self.order.as_ref().unwrap_or(&self.id)
    }

    /// SQL for the columns in `with` as the text of a JSON object, or for the empty text.
    pub(super) fn others(&self, dialect: &Dialect) -> String {
        if self.with.is_empty() {
            return "''".to_owned();
        }
        let members: Vec<_> =
            self.with.iter().map(|column| format!("'{}', {column}", column.0.replace('\'', "''"))).collect();
        format!("cast({}({}) as text)", dialect.object, members.join(", "))
    }

    /// The outbox is never created, because a misspelt name would then pass as an empty outbox.
    pub(super) async fn check(&self, database: &dyn Database, table: &Table) -> Result<(), Failure> {
        let (dialect, quoted) = (database.dialect(), table.to_string());
        let Self { id, key, payload, .. } = self;
        let probe = format!(
            "select 'x' from (select {id} as a, {key} as b, {payload} as c, {} as d, {} as e, outbox.berth_number \
             from {table} as outbox) as probe limit 0",
            self.order(),
            self.others(dialect)
        );
        let usual =
            [("id", dialect.serial), ("key", "text"), ("payload", dialect.json), ("berth_number", "bigint unique")];
        database.run(&[Step(&probe, &[])]).await.map_err(|failure| {
            match (Layout { table: &quoted, columns: &usual, constraints: &[] }).explain(failure) {
                Failure::Statement(cause) => Failure::Statement(format!(
                    "{cause}. For another layout, add berth_number, and name the others in `columns`"
                )),
                other => other,
            }
        })?;
        if self.order.is_some() {
            return Ok(());
        }
        let types = database.run(&[Step(dialect.type_unless_number, &[&quoted, table.bare_name(), &id.0])]).await?;
        match types.concat().first() {
            None => Ok(()),
            Some(kind) => Err(Failure::Statement(format!(
                "the column {} of {} has the type {kind}, so it may not tell the order of the rows; {}, or name another \
                 column that increases from row to row",
                id.0,
                table.name(),
                dialect.order_remedy
            ))),
        }
    }
}

impl TryFrom<String> for Column {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        if name.is_empty() || name.contains(|letter: char| letter.is_control() || letter == '\\') {
            return Err(format!("{name:?} must be a column's name, without backslashes and control characters"));
        }
        Ok(Self(name))
    }
}

impl fmt::Display for Column {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "outbox.\"{}\"", self.0.replace('"', "\"\""))
    }
}
