//! SQLite, through one connection per role. Each transaction runs to its end on a blocking thread, so it never waits for the runner
//! while it holds the file's lock.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OpenFlags, Statement, TransactionBehavior};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::database::{Answer, Applied, Database, Dialect, Failure, Rows, Step, Work};
use super::outbox::Columns;
use super::sink::Statements;
use super::table::Table;
use super::{dead_letters, outbox, sink};
use crate::driver::{Context, DeadLetters, Invalid, Sink, Source};

const BUSY_MAX: Duration = Duration::from_secs(10);
/// How often a flow empties the write-ahead log, which has earlier versions of pages, and so the rows that were deleted.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// A checkpoint blocks writers while it waits for readers, so it soon gives up until the next interval.
const CHECKPOINT_BUSY_MAX: Duration = Duration::from_millis(100);

const DIALECT: Dialect = Dialect {
    key: "sqlite",
    json: "text",
    time: "text",
    serial: "integer primary key",
    record_time: "$1->>'time'",
    evict: None,
    object: "json_object",
    identity: "select lower($2)",
    storage: "(select cast(schema_version as text) from pragma_schema_version)",
    type_unless_number: "select type from pragma_table_info($2) where lower(name) = lower($3) \
                         and type <> '' and type not like '%int%' and type not like 'num%'",
    restricted_commands: None,
    find_webhooks: "select id from berth_webhooks where flow = $1 and id in (select value from json_each($2))",
    claim_webhooks: "insert into berth_webhooks (flow, id, received) select $1, value, cast($3 as bigint) from json_each($2) \
                     where not exists (select 1 from berth_webhooks where flow = $1 and id in (select value from json_each($2)))",
    order_remedy: "set columns.order = \"rowid\"",
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SinkSettings {
    sqlite: PathBuf,
    sql: Option<Statements>,
    table: Option<Table>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SourceSettings {
    sqlite: PathBuf,
    outbox: Table,
    #[serde(default)]
    columns: Columns,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeadLetterSettings {
    sqlite: PathBuf,
    table: Table,
}

pub(crate) async fn sqlite_sink(settings: SinkSettings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    let database = Sqlite::boxed(settings.sqlite, settings.table.is_some())?;
    tokio::spawn(keep_log_empty(database.path.clone(), Arc::downgrade(&database.connection)));
    sink::build(database, settings.sql, settings.table, context)
}

pub(crate) async fn sqlite_source(settings: SourceSettings, context: &Context) -> Result<Box<dyn Source>, Invalid> {
    Ok(outbox::build(Sqlite::boxed(settings.sqlite, false)?, settings.outbox, settings.columns, context))
}

pub(crate) async fn sqlite_dead_letters(
    settings: DeadLetterSettings,
    context: &Context,
) -> Result<Box<dyn DeadLetters>, Invalid> {
    let database = Sqlite::boxed(settings.sqlite, true)?;
    tokio::spawn(keep_log_empty(database.path.clone(), Arc::downgrade(&database.connection)));
    Ok(dead_letters::build(database, &settings.table, context))
}

struct Sqlite {
    path: PathBuf,
    /// False where the role needs a table of the user, which a new file would lack.
    may_create: bool,
    connection: Arc<Slot>,
}

/// The open connection, if any, and its file.
type Slot = Mutex<Option<(Connection, FileId)>>;

/// The device and inode that a path leads to, if any.
type FileId = Option<(u64, u64)>;

/// A [`Step`] that can move to another thread.
struct OwnedStep(String, Vec<String>);

impl Sqlite {
    fn boxed(path: PathBuf, may_create: bool) -> Result<Box<Self>, Invalid> {
        // SQLite gives some relative names a special meaning, such as `:memory:`.
        let path = std::path::absolute(path).map_err(|error| Invalid::new("sqlite", error))?;
        Ok(Box::new(Self { path, may_create, connection: Arc::default() }))
    }

    /// Calls `prepare` once the connection is free, and runs its result on a blocking thread. Waiting writers thus copy nothing.
    async fn with<T, F>(&self, prepare: impl FnOnce() -> F) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
    {
        let mut slot = self.connection.clone().lock_owned().await;
        let (path, may_create, work) = (self.path.clone(), self.may_create, prepare());
        let task = tokio::task::spawn_blocking(move || {
            let (mut connection, file) = match slot.take() {
                Some(open) => open,
                None => (open(&path, may_create).map_err(|error| failure(&path, &error))?, file_id(&path)),
            };
            // A commit to a file that has lost its name would vanish, so the name is checked afterwards too.
            let result = (file_id(&path) == file).then(|| work(&mut connection)).filter(|_| file_id(&path) == file);
            if !matches!(result, Some(Err(_))) {
                *slot = Some((connection, file));
            }
            result.ok_or_else(|| replaced(&path))?.map_err(|error| failure(&path, &error))
        });
        task.await.map_err(|error| Failure::Outage(error.to_string()))?
    }
}

impl Database for Sqlite {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn run<'a>(&'a self, steps: &'a [Step<'a>]) -> Answer<'a, Rows> {
        Box::pin(self.with(move || {
            let steps: Vec<OwnedStep> = steps.iter().copied().map(OwnedStep::from).collect();
            move |connection: &mut Connection| {
                // Steps that write begin with a write, so the transaction waits for the lock instead of failing to upgrade it.
                let transaction = connection.transaction()?;
                let mut rows = Rows::new();
                for OwnedStep(sql, values) in &steps {
                    rows = query(&mut transaction.prepare(sql)?, values)?;
                }
                transaction.commit()?;
                Ok(rows)
            }
        }))
    }

    fn check<'a>(&'a self, statement: &'a str) -> Answer<'a, ()> {
        Box::pin(self.with(move || {
            let statement = statement.to_owned();
            move |connection: &mut Connection| bind(&mut connection.prepare(&statement)?, &["null", ""])
        }))
    }

    fn apply<'a>(&'a self, work: Work<'a>) -> Answer<'a, Applied> {
        Box::pin(self.with(move || {
            let (fence, statements) = (work.fence.map(OwnedStep::from), work.statements.to_vec());
            let inputs: Vec<_> = work.inputs.iter().map(|input| [input.value.to_owned(), input.id.clone()]).collect();
            move |connection: &mut Connection| match apply(connection, fence, &statements, &inputs) {
                Err(error) if is_of_foreign_key(&error) && !inputs.is_empty() => {
                    let index = find_orphan(connection, &statements, &inputs)?;
                    Ok(Applied::Refused(vec![(index, format!("SQLite says: {error}"))]))
                }
                result => result,
            }
        }))
    }
}

impl From<Step<'_>> for OwnedStep {
    fn from(Step(sql, values): Step<'_>) -> Self {
        Self(sql.to_owned(), values.iter().map(|value| (*value).to_owned()).collect())
    }
}

fn file_id(path: &Path) -> FileId {
    path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// The new file is not opened, because SQLite would apply the old one's write-ahead log to it.
fn replaced(path: &Path) -> Failure {
    let path = path.display();
    Failure::Replaced(format!(
        "{path} was removed or replaced while the flow had it open. Stop the flow, and delete {path}-wal and {path}-shm if the \
         former file has left them"
    ))
}

fn open(path: &Path, may_create: bool) -> rusqlite::Result<Connection> {
    let is_new = may_create && !path.exists();
    let mut flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    flags.set(OpenFlags::SQLITE_OPEN_CREATE, may_create);
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_MAX)?;
    // With a write-ahead log, readers do not block the flow. The mode of an existing file is its owner's choice.
    if is_new {
        connection.pragma_update(None, "journal_mode", "wal")?;
    }
    connection.execute_batch("pragma synchronous = full; pragma foreign_keys = on; pragma secure_delete = on")?;
    Ok(connection)
}

/// Runs until the database is dropped. It needs no further write, because an erasure may be the last one for a long time.
async fn keep_log_empty(path: PathBuf, slot: Weak<Slot>) {
    loop {
        tokio::time::sleep(CHECKPOINT_INTERVAL).await;
        let Some(slot) = slot.upgrade() else { return };
        let (slot, path) = (slot.lock_owned().await, path.clone());
        let checkpoint = tokio::task::spawn_blocking(move || {
            let open = slot.as_ref().filter(|(_, file)| file_id(&path) == *file);
            open.map_or(Ok(()), |(connection, _)| empty_log(connection)).map_err(|error| failure(&path, &error))
        });
        if let Ok(Err(error)) = checkpoint.await {
            tracing::warn!(%error, "cannot empty SQLite's write-ahead log, so deleted rows stay readable");
        }
    }
}

/// A reader that is in the way is no error. A rollback journal needs no care, because each commit removes it.
fn empty_log(connection: &Connection) -> rusqlite::Result<()> {
    let log = connection.path().and_then(|path| std::fs::metadata(format!("{path}-wal")).ok());
    if log.is_none_or(|log| log.len() == 0) {
        return Ok(());
    }
    connection.busy_timeout(CHECKPOINT_BUSY_MAX)?;
    let result = connection.query_row("pragma wal_checkpoint(truncate)", [], |_| Ok(()));
    connection.busy_timeout(BUSY_MAX).and(result)
}

fn apply(
    connection: &mut Connection,
    fence: Option<OwnedStep>,
    statements: &[String],
    inputs: &[[String; 2]],
) -> rusqlite::Result<Applied> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    // This loads the current schema, so that a statement that no longer fits fails below, and is not blamed on a record.
    transaction.prepare("select 1 from sqlite_schema")?.exists([])?;
    if let Some(OwnedStep(sql, values)) = fence {
        query(&mut transaction.prepare(&sql)?, &values)?;
        if transaction.changes() == 0 {
            return Ok(Applied::Fenced);
        }
    }
    let mut statements = statements.iter().map(|sql| transaction.prepare(sql)).collect::<Result<Vec<_>, _>>()?;
    let mut refused = Vec::new();
    for (index, input) in inputs.iter().enumerate() {
        transaction.prepare_cached("savepoint record")?.execute([])?;
        match statements.iter_mut().try_for_each(|statement| query(statement, input).map(drop)) {
            Ok(()) => {}
            // Once a statement is prepared, the generic code stands for errors such as malformed JSON or an overflow.
            Err(error) if is_of_value(&error) || error.sqlite_error_code() == Some(ErrorCode::Unknown) => {
                refused.push((index, format!("SQLite says: {error}")));
                // `on conflict rollback` has ended the whole transaction.
                if transaction.is_autocommit() {
                    break;
                }
                transaction.execute_batch("rollback to record")?;
            }
            Err(error) => return Err(error),
        }
        transaction.prepare_cached("release record")?.execute([])?;
    }
    drop(statements);
    if !refused.is_empty() {
        return Ok(Applied::Refused(refused));
    }
    transaction.commit()?;
    Ok(Applied::Committed)
}

/// A deferred foreign key fails at the commit, where it names no record. Each check reads whole tables, so this bisects the page.
fn find_orphan(connection: &mut Connection, statements: &[String], inputs: &[[String; 2]]) -> rusqlite::Result<usize> {
    let mut transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let orphans = |connection: &Connection| {
        connection.query_row("select count(*) from pragma_foreign_key_check", [], |row| row.get::<_, i64>(0))
    };
    let (before, mut good, mut bad) = (orphans(&transaction)?, 0, inputs.len());
    while bad - good > 1 {
        let (middle, savepoint) = (usize::midpoint(good, bad), transaction.savepoint()?);
        for input in &inputs[good..middle] {
            statements.iter().try_for_each(|sql| query(&mut *savepoint.prepare_cached(sql)?, input).map(drop))?;
        }
        if orphans(&savepoint)? > before {
            bad = middle;
        } else {
            savepoint.commit()?;
            good = middle;
        }
    }
    Ok(good)
}

/// SQLite takes `$2` for a name, and numbers names in the order of their appearance.
fn bind(statement: &mut Statement<'_>, values: &[impl AsRef<str>]) -> rusqlite::Result<()> {
    for index in 1..=statement.parameter_count() {
        let name = statement.parameter_name(index).unwrap_or("?");
        let number = name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok());
        let value = number.and_then(|number| values.get(number.checked_sub(1)?));
        let value = value.ok_or_else(|| rusqlite::Error::InvalidParameterName(name.to_owned()))?;
        statement.raw_bind_parameter(index, value.as_ref())?;
    }
    Ok(())
}

fn query(statement: &mut Statement<'_>, values: &[String]) -> rusqlite::Result<Rows> {
    bind(statement, values)?;
    let columns = statement.column_count();
    let text = |value: ValueRef<'_>| String::from_utf8_lossy(value.as_bytes().unwrap_or_default()).into_owned();
    statement.raw_query().mapped(|row| (0..columns).map(|column| row.get_ref(column).map(text)).collect()).collect()
}

fn is_of_value(error: &rusqlite::Error) -> bool {
    matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::ConstraintViolation | ErrorCode::TypeMismatch | ErrorCode::TooBig)
    )
}

fn is_of_foreign_key(error: &rusqlite::Error) -> bool {
    error.sqlite_error().is_some_and(|error| error.extended_code.get() == rusqlite::ffi::SQLITE_CONSTRAINT_FOREIGNKEY)
}

fn failure(path: &Path, error: &rusqlite::Error) -> Failure {
    let said = match error {
        rusqlite::Error::SqlInputError { msg, .. } => msg.clone(),
        rusqlite::Error::InvalidParameterName(name) => format!("there is no parameter {name}; use $1 and $2"),
        rusqlite::Error::MultipleStatement => "several statements must be given as an array".to_owned(),
        other => other.to_string(),
    };
    let cause = format!("{}: {said}", path.display());
    match error.sqlite_error_code() {
        _ if is_of_value(error) => Failure::Value(cause),
        // SQLite has no code for this.
        _ if said.starts_with("no such table") => Failure::MissingTable(cause),
        None | Some(ErrorCode::Unknown) => Failure::Statement(cause),
        Some(ErrorCode::CannotOpen | ErrorCode::NotADatabase | ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => {
            Failure::Access(cause)
        }
        Some(_) => Failure::Outage(cause),
    }
}
