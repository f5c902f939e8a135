//! The names of tables, which are always quoted, and the creation of the tables that connect maintains.

use std::fmt;

use serde::Deserialize;

use super::database::{Database, Failure, Step};

/// PostgreSQL would cut longer names.
const NAME_BYTES_MAX: usize = 63;

/// `TABLE` or `SCHEMA.TABLE`, in exactly this spelling. It is displayed as SQL.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Table(String);

impl Table {
    /// The name as it was configured.
    pub(super) fn name(&self) -> &str {
        &self.0
    }

    /// The name without its schema.
    pub(super) fn bare_name(&self) -> &str {
        self.0.split_once('.').map_or(&self.0, |(_, name)| name)
    }

    pub(super) async fn is_same_as(&self, other: &Self, database: &dyn Database) -> Result<bool, Failure> {
        if !self.bare_name().eq_ignore_ascii_case(other.bare_name()) {
            return Ok(false);
        }
        let identity = database.dialect().identity;
        let own = database.run(&[Step(identity, &[&self.to_string(), self.bare_name()])]).await?;
        match database.run(&[Step(identity, &[&other.to_string(), other.bare_name()])]).await {
            // The role may not look into that schema, so it is another one.
            Err(Failure::Statement(_)) => Ok(false),
            found => Ok(found? == own),
        }
    }
}

impl TryFrom<String> for Table {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let is_part = |part: &str| (1..=NAME_BYTES_MAX).contains(&part.len()) && !part.contains(char::is_control);
        if name.split('.').count() > 2 || !name.split('.').all(is_part) {
            return Err(format!("{name:?} must be TABLE or SCHEMA.TABLE, with 1 to {NAME_BYTES_MAX} bytes in each"));
        }
        Ok(Self(name))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.replace('"', "\"\"").replace('.', "\".\""))
    }
}

/// A text as SQL, for names that are needed within a larger statement.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The columns that a table must have.
pub(super) struct Layout<'a> {
    /// The table's name as SQL.
    pub table: &'a str,
    /// Names and types.
    pub columns: &'a [(&'a str, &'a str)],
    pub constraints: &'a [&'a str],
}

impl Layout<'_> {
    /// Creates the table if it is missing. Looking comes first, so that a role may lack the privilege to create tables.
    pub(super) async fn ensure(&self, database: &dyn Database) -> Result<(), Failure> {
        self.ensure_with(database, &[]).await
    }

    /// Also runs the steps in the transaction that creates the table.
    pub(super) async fn ensure_with(&self, database: &dyn Database, steps: &[Step<'_>]) -> Result<(), Failure> {
        match self.require(database).await {
            Err(Failure::MissingTable(_)) => {}
            found => return found,
        }
        let creation = self.creation();
        let steps = [&[Step(&creation, &[])], steps].concat();
        // This can fail because another process creates the table at the same time.
        let Err(failure) = database.run(&steps).await else { return Ok(()) };
        match self.require(database).await {
            Err(Failure::MissingTable(_)) => Err(self.explain(failure)),
            found => found,
        }
    }

    pub(super) async fn require(&self, database: &dyn Database) -> Result<(), Failure> {
        let names: Vec<&str> = self.columns.iter().map(|(name, _)| *name).collect();
        let probe = format!("select 'x' from (select {} from {}) as probe limit 0", names.join(", "), self.table);
        database.run(&[Step(&probe, &[])]).await.map(drop).map_err(|failure| self.explain(failure))
    }

    fn creation(&self) -> String {
        let mut parts: Vec<String> = self.columns.iter().map(|(name, kind)| format!("{name} {kind}")).collect();
        parts.extend(self.constraints.iter().map(|constraint| (*constraint).to_owned()));
        format!("create table {} ({})", self.table, parts.join(", "))
    }

    pub(super) fn explain(&self, failure: Failure) -> Failure {
        let explained = format!("{failure}; the flow needs this table: {}", self.creation());
        match failure {
            Failure::MissingTable(_) => Failure::MissingTable(explained),
            Failure::Statement(_) | Failure::Value(_) => Failure::Statement(explained),
            other => other,
        }
    }
}
