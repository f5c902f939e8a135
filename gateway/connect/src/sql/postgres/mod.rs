//! PostgreSQL: the settings of its three roles, and its implementation of [`Database`].

mod address;
mod certificate;
mod failure;
mod hosts;
mod page;
mod pool;
mod verifier;

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use berth_shared::process::config::HumanDuration;
use serde::Deserialize;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::database::{Answer, Applied, Database, Dialect, Failure, Rows, Step, Work};
use super::outbox::Columns;
use super::sink::Statements;
use super::table::Table;
use super::{dead_letters, outbox, sink};
use crate::driver::{Context, DeadLetters, Invalid, SecretRef, Sink, Source, Tls};
use address::Address;
use pool::{Connection, Pool};

/// Behind a pooler, other clients may have left prepared statements under the names that the library counts through.
const NAMES_TRIED_MAX: usize = 32;
const CONNECTIONS_DEFAULT: usize = 4;
const CONNECTIONS_MAX: usize = 64;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

const DIALECT: Dialect = Dialect {
    key: "postgres",
    json: "jsonb",
    time: "timestamptz",
    serial: "bigint generated always as identity primary key",
    record_time: "cast($1->>'time' as timestamptz)",
    // A row's `xmax` is the transaction that is updating it. Every role may end its own sessions.
    evict: Some(
        "select cast(pg_terminate_backend(pid) as text) from pg_stat_activity where usename = current_user \
         and backend_xid = (select xmax from berth_positions where flow = $1 and partition = $2)",
    ),
    object: "json_build_object",
    identity: "select cast(cast(to_regclass($1) as oid) as text)",
    // A partitioned table has no file of its own.
    storage: "(select concat(oid, '/', case when relkind = 'r' then pg_relation_filenode(oid) else \
              (select max(pg_relation_filenode(relid)) from pg_partition_tree(oid)) end) \
              from pg_class where oid = to_regclass($1) and relkind in ('r', 'p'))",
    type_unless_number: "select format_type(atttypid, null) from pg_attribute join pg_type on pg_type.oid = atttypid \
                         where attrelid = to_regclass($1) and cast(attname as text) = $3 and typcategory <> 'N'",
    // A row must pass one permissive policy and all restrictive ones. The role 0 stands for everybody.
    restricted_commands: Some(
        "select command, case when permitting = 0 then 'none' else 'some' end, quote_ident(current_user) \
         from (values ('select', 'r'), ('update', 'w'), ('delete', 'd')) as commands (command, letter), lateral \
         (select count(*) filter (where polpermissive) as permitting, \
         count(*) filter (where polpermissive and pg_get_expr(polqual, polrelid) = 'true') as permitting_all, \
         count(*) filter (where not polpermissive and pg_get_expr(polqual, polrelid) <> 'true') as restricting \
         from pg_policy where polrelid = to_regclass($1) and polqual is not null and cast(polcmd as text) in ('*', letter) \
         and exists (select 1 from unnest(polroles) as named \
         where case when named = 0 then true else pg_has_role(named, 'usage') end)) as policies \
         where row_security_active(cast(to_regclass($1) as oid)) and (permitting_all = 0 or restricting > 0)",
    ),
    find_webhooks: "select id from berth_webhooks where flow = $1 \
                    and id = any(array(select json_array_elements_text(cast($2 as json))))",
    // The order keeps two pages with the same ids from waiting for each other.
    claim_webhooks: "with added as (insert into berth_webhooks (flow, id, received) select $1, id, cast($3 as bigint) \
                     from json_array_elements_text(cast($2 as json)) as page (id) order by id on conflict do nothing returning 1) \
                     select 'all' from added having count(*) = json_array_length(cast($2 as json))",
    order_remedy: "add the column `berth_order bigint generated always as identity` and set columns.order = \"berth_order\"",
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SinkSettings {
    postgres: SecretRef,
    password: Option<SecretRef>,
    #[serde(default)]
    tls: Tls,
    sql: Option<Statements>,
    table: Option<Table>,
    connections: Option<usize>,
    /// For the transaction of one page.
    timeout: Option<HumanDuration>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SourceSettings {
    postgres: SecretRef,
    password: Option<SecretRef>,
    #[serde(default)]
    tls: Tls,
    outbox: Table,
    #[serde(default)]
    columns: Columns,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeadLetterSettings {
    postgres: SecretRef,
    password: Option<SecretRef>,
    #[serde(default)]
    tls: Tls,
    table: Table,
}

pub(crate) async fn postgres_sink(settings: SinkSettings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    let connections = settings.connections.unwrap_or(CONNECTIONS_DEFAULT);
    if !(1..=CONNECTIONS_MAX).contains(&connections) {
        return Err(Invalid::new("connections", format!("must be between 1 and {CONNECTIONS_MAX}")));
    }
    let timeout = settings.timeout.map_or(TIMEOUT_DEFAULT, |timeout| timeout.0);
    if !(1..=3600).contains(&timeout.as_secs()) {
        return Err(Invalid::new("timeout", "must be between 1s and 1h"));
    }
    let address = Address::new(settings.postgres, settings.password, settings.tls, context).await?;
    sink::build(Postgres::boxed(address, connections, timeout), settings.sql, settings.table, context)
}

pub(crate) async fn postgres_source(settings: SourceSettings, context: &Context) -> Result<Box<dyn Source>, Invalid> {
    let address = Address::new(settings.postgres, settings.password, settings.tls, context).await?;
    Ok(outbox::build(Postgres::boxed(address, 2, TIMEOUT_DEFAULT), settings.outbox, settings.columns, context))
}

pub(crate) async fn postgres_dead_letters(
    settings: DeadLetterSettings,
    context: &Context,
) -> Result<Box<dyn DeadLetters>, Invalid> {
    let address = Address::new(settings.postgres, settings.password, settings.tls, context).await?;
    Ok(dead_letters::build(Postgres::boxed(address, 2, TIMEOUT_DEFAULT), &settings.table, context))
}

struct Postgres {
    pool: Pool,
    /// Set if the role lacks the privilege TEMPORARY.
    lacks_functions: AtomicBool,
    /// Set after a deadlock. The statements then change rows that partitions share, so pages take turns.
    takes_turns: AtomicBool,
}

impl Postgres {
    fn boxed(address: Address, connections: usize, timeout: Duration) -> Box<dyn Database> {
        let pool = Pool::new(address, connections, timeout);
        Box::new(Self { pool, lacks_functions: AtomicBool::new(false), takes_turns: AtomicBool::new(false) })
    }

    /// Only planning checks privileges and the target of `on conflict`.
    async fn plan(&self, statement: &str) -> Result<(), Failure> {
        let planned = self.pool.with(move |connection| {
            Box::pin(async move {
                connection.begin().await?;
                page::execute(&connection.client, &format!("explain {statement}"), None).await?;
                connection.client.batch_execute("rollback").await
            })
        });
        match planned.await {
            // The plan is made for null parameters, which the statement need not accept.
            Err(Failure::Value(_)) => Ok(()),
            other => other,
        }
    }
}

impl Database for Postgres {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn run<'a>(&'a self, steps: &'a [Step<'a>]) -> Answer<'a, Rows> {
        Box::pin(self.pool.with(move |connection| {
            Box::pin(async move {
                connection.begin().await?;
                let mut rows = Vec::new();
                for step in steps {
                    rows = connection.client.query_typed(step.0, &pool::texts(step.1)).await?;
                }
                connection.client.batch_execute("commit").await?;
                let text = |row: &tokio_postgres::Row, column| row.try_get::<_, Option<String>>(column);
                let texts = |row| {
                    (0..tokio_postgres::Row::len(row)).map(move |column| Ok(text(row, column)?.unwrap_or_default()))
                };
                rows.iter().map(|row| texts(row).collect()).collect()
            })
        }))
    }

    fn check<'a>(&'a self, statement: &'a str) -> Answer<'a, ()> {
        Box::pin(async move {
            let prepared = self
                .pool
                .with(move |connection| Box::pin(async move { count_parameters(&connection, statement).await }));
            match prepared.await {
                // A call has no plan.
                Ok(2) if statement.trim_start().to_ascii_lowercase().starts_with("call") => Ok(()),
                Ok(2) => self.plan(statement).await,
                Ok(count) => Err(Failure::Statement(format!("there is no parameter ${count}; use $1 and $2"))),
                // A wrong constant would make a dead letter of every record.
                Err(Failure::Value(cause)) => Err(Failure::Statement(cause)),
                Err(failure) => Err(failure),
            }
        })
    }

    fn apply<'a>(&'a self, work: Work<'a>) -> Answer<'a, Applied> {
        Box::pin(self.pool.with(move |connection| Box::pin(self.apply_page(connection, work))))
    }
}

/// The statement is closed within its transaction. Behind a pooler, it would otherwise stay in a session that others get.
async fn count_parameters(connection: &Connection, statement: &str) -> Result<usize, tokio_postgres::Error> {
    let mut tried = 0;
    loop {
        connection.begin().await?;
        let count =
            connection.client.prepare_typed(statement, &[Type::JSONB, Type::TEXT]).await.map(|it| it.params().len());
        connection.client.batch_execute("rollback").await?;
        match count {
            Err(error) if error.code() == Some(&SqlState::DUPLICATE_PSTATEMENT) && tried < NAMES_TRIED_MAX => {
                tried += 1;
            }
            count => return count,
        }
    }
}
