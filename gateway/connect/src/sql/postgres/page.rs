//! Writes a page to PostgreSQL.
//!
//! A message per record costs several times as much as the record's insert. So the user's statements become a temporary function,
//! and one query calls it for all records. If that fails, the records go one by one, each under a savepoint, which shows the bad ones.

use std::sync::atomic::Ordering;

use bytes::BytesMut;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Error};

use super::pool::{self, Connection, Loan};
use super::{Postgres, failure};
use crate::sql::database::{Applied, Failure, Input, Step, Work};

const TAKE_TURN: &str = "select pg_advisory_xact_lock(hashtext('berth-connect'))";
const BEGIN_RECORD: &str = "set constraints all deferred; savepoint record";

impl Postgres {
    pub(super) async fn apply_page(&self, mut connection: Loan<'_, '_>, work: Work<'_>) -> Result<Applied, Error> {
        let result = self.apply_either_way(&mut connection, work).await;
        if result.as_ref().is_err_and(|error| error.code() == Some(&SqlState::T_R_DEADLOCK_DETECTED)) {
            self.takes_turns.store(true, Ordering::Relaxed);
        }
        result
    }

    async fn apply_either_way(&self, connection: &mut Connection, work: Work<'_>) -> Result<Applied, Error> {
        if !self.lacks_functions.load(Ordering::Relaxed) {
            let error = match self.apply_at_once(connection, work).await {
                Ok(applied) => return Ok(applied),
                Err(error) => error,
            };
            match failure::of_statement(&error) {
                Failure::Value(_) => {}
                // Behind a pooler, this may be another session than the one that has the function.
                Failure::Statement(_) | Failure::MissingTable(_) => connection.has_function = false,
                // The commit's outcome may be unknown.
                Failure::Access(_) | Failure::Replaced(_) | Failure::Outage(_) => return Err(error),
            }
            connection.client.batch_execute("rollback").await?;
        }
        self.apply_one_by_one(connection, work).await
    }

    async fn apply_at_once(&self, connection: &mut Connection, work: Work<'_>) -> Result<Applied, Error> {
        let body = work.statements.join("\n;\n");
        // Behind a pooler, flows share sessions.
        let function = format!("pg_temp.berth_{}", &blake3::hash(body.as_bytes()).to_hex()[..16]);
        if !connection.has_function {
            self.create_function(connection, &function, &body).await?;
        }
        if !self.begin(connection, work.fence).await? {
            return Ok(Applied::Fenced);
        }
        if !work.inputs.is_empty() {
            let values: Vec<&str> = work.inputs.iter().map(|input| input.value).collect();
            let ids: Vec<&str> = work.inputs.iter().map(|input| &*input.id).collect();
            let call =
                format!("select count({function}(cast(value as jsonb), id)) from unnest($1, $2) as page (value, id)");
            connection.client.execute_typed(&call, &[(&values, Type::TEXT_ARRAY), (&ids, Type::TEXT_ARRAY)]).await?;
        }
        connection.client.batch_execute("commit").await?;
        Ok(Applied::Committed)
    }

    async fn create_function(&self, connection: &mut Connection, function: &str, body: &str) -> Result<(), Error> {
        connection.begin().await?;
        let privilege = "select has_database_privilege(current_database(), 'temporary')";
        let is_allowed: bool = connection.client.query_typed_one(privilege, &[]).await?.try_get(0)?;
        if !is_allowed && !self.lacks_functions.swap(true, Ordering::Relaxed) {
            tracing::warn!("records go to PostgreSQL one by one, because the role lacks the privilege TEMPORARY");
        }
        let body = body.replace('\\', "\\\\").replace('\'', "''");
        let creation =
            format!("create or replace function {function}(jsonb, text) returns void language sql as E'{body}'");
        connection.client.execute_typed(&creation, &[]).await?;
        connection.client.batch_execute("commit").await?;
        connection.has_function = true;
        Ok(())
    }

    async fn apply_one_by_one(&self, connection: &Connection, work: Work<'_>) -> Result<Applied, Error> {
        if !self.begin(connection, work.fence).await? {
            return Ok(Applied::Fenced);
        }
        let client = &connection.client;
        client.batch_execute(BEGIN_RECORD).await?;
        // A deferred constraint would fail at the commit, where it names no record. So it is checked after each record, but not
        // between the statements of one.
        let next_record = format!("set constraints all immediate; release record; {BEGIN_RECORD}");
        let mut refused = Vec::new();
        for (index, input) in work.inputs.iter().enumerate() {
            let applied = async {
                for statement in work.statements {
                    execute(client, statement, Some(input)).await?;
                }
                client.batch_execute(&next_record).await
            };
            if let Err(error) = applied.await {
                let Failure::Value(cause) = failure::of_statement(&error) else { return Err(error) };
                refused.push((index, cause));
                client.batch_execute("rollback to record").await?;
            }
        }
        if !refused.is_empty() {
            client.batch_execute("rollback").await?;
            return Ok(Applied::Refused(refused));
        }
        client.batch_execute("commit").await?;
        Ok(Applied::Committed)
    }

    /// Begins the transaction, unless the fence forbids it.
    async fn begin(&self, connection: &Connection, fence: Option<Step<'_>>) -> Result<bool, Error> {
        connection.begin().await?;
        if let Some(Step(statement, values)) = fence
            && connection.client.execute_typed(statement, &pool::texts(values)).await? == 0
        {
            connection.client.batch_execute("rollback").await?;
            return Ok(false);
        }
        if self.takes_turns.load(Ordering::Relaxed) {
            connection.client.batch_execute(TAKE_TURN).await?;
        }
        Ok(true)
    }
}

/// Runs a user's statement, with null parameters if there is no input.
pub(super) async fn execute(client: &Client, statement: &str, input: Option<&Input<'_>>) -> Result<u64, Error> {
    let (value, id) = (input.map(|input| JsonText(input.value)), input.map(|input| &*input.id));
    client.execute_typed(statement, &[(&value, Type::JSONB), (&id, Type::TEXT)]).await
}

/// A `jsonb` parameter that the server parses.
#[derive(Debug)]
struct JsonText<'a>(&'a str);

impl ToSql for JsonText<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(kind: &Type) -> bool {
        *kind == Type::JSONB
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}
