//! The sink that writes each page and its position in one transaction.
//!
//! A partition has a row in `berth_positions`. Opening it stores a random holder there, which waits for any transaction of an earlier
//! holder, and returns the position. A page's transaction begins by updating the row where it still has that holder and the previous
//! position. So a former holder commits nothing, and neither does anyone after the database has lost commits in a failover.
//! Incoming webhooks have no position, so their ids take its place (`deliveries.rs`).

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::database::{Applied, Database, Failure, Input, Step, Work};
use super::deliveries::Deliveries;
use super::row_security::RowSecurity;
use super::states::{self, Sample, States, Verdict};
use super::table::{Layout, Table};
use super::targets::Targets;
use crate::driver::{
    Batch, BoxFuture, Context, Error, Incidents, Invalid, Opened, Receipts, Record, Reply, Sink, Unfit, Writer,
};
use crate::mirror::DELETED;
use crate::witness::random_name;

const POSITIONS: Layout<'_> = Layout {
    table: "berth_positions",
    columns: &[("flow", "text"), ("partition", "text"), ("holder", "text not null"), ("position", "text not null")],
    constraints: &["primary key (flow, partition)"],
};
const TAKE_OVER: &str = "insert into berth_positions (flow, partition, holder, position) values ($1, $2, $3, '') \
                         on conflict (flow, partition) do update set holder = excluded.holder returning position";
const ADVANCE: &str =
    "update berth_positions set position = $5 where flow = $1 and partition = $2 and holder = $3 and position = $4";
const LOOK_UP: &str = "select position from berth_positions where flow = $1 and partition = $2";
/// How often an idle partition looks whether the database still has its position.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The setting `sql`.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected a statement as text, or an array of statements")]
pub(super) enum Statements {
    One(String),
    Several(Vec<String>),
}

#[derive(Clone)]
struct SqlSink(Arc<Shared>);

struct Shared {
    database: Box<dyn Database>,
    flow: String,
    statements: Vec<String>,
    uses_id: bool,
    states: Option<States>,
    deliveries: Option<Deliveries>,
    /// The tables whose rows the statements update or delete.
    changed_tables: Vec<RowSecurity>,
    incidents: Incidents,
    targets: OnceCell<Targets>,
    is_checked: OnceCell<()>,
    /// A process creates the table only once. If it vanishes later, a restore may be under way, which a new table would spoil.
    has_positions: OnceCell<()>,
}

struct PartitionWriter {
    sink: Arc<Shared>,
    partition: String,
    holder: String,
    /// The statement that begins a page's transaction.
    advance: String,
    /// Empty before the first commit.
    position: String,
    sample: Option<Sample>,
    /// Set once no other flow was seen to write this partition's entities to the table of states.
    is_alone: bool,
    /// When the database was last seen with that position.
    checked_at: Instant,
    /// When the tables of the statements were last looked at.
    watched_at: Instant,
}

pub(super) fn build(
    database: Box<dyn Database>,
    sql: Option<Statements>,
    table: Option<Table>,
    context: &Context,
) -> Result<Box<dyn Sink>, Invalid> {
    let states = table.map(|table| States { table, client: context.client.clone(), mirror: context.mirror });
    let statements = match (sql, &states) {
        (Some(Statements::One(statement)), None) => vec![statement],
        (Some(Statements::Several(statements)), None) => statements,
        (None, Some(states)) if context.reads_states => states.statements(database.dialect()),
        (None, Some(_)) => {
            let cause = "a table holds current states, so every source must be a feed with view = \"states\"";
            return Err(Invalid::new("table", cause));
        }
        _ => return Err(Invalid::new("sql", "give either `sql`, which runs for each record, or a `table` of states")),
    };
    if !statements.iter().any(|statement| statement.contains("$1")) {
        return Err(Invalid::new("sql", "must use $1, which is the record as JSON"));
    }
    let uses_id = states.is_none() && statements.iter().any(|statement| statement.contains("$2"));
    let (incidents, targets) = (context.incidents.clone(), OnceCell::new());
    let (flow, is_checked, has_positions) = (context.flow.clone(), OnceCell::new(), OnceCell::new());
    let changed_tables = RowSecurity::of_statements(&flow, &statements);
    let shared = Shared {
        database,
        flow,
        statements,
        uses_id,
        states,
        deliveries: context.receives_webhooks.then(|| Deliveries::new(&context.flow)),
        changed_tables,
        incidents,
        targets,
        is_checked,
        has_positions,
    };
    Ok(Box::new(SqlSink(Arc::new(shared))))
}

impl Sink for SqlSink {
    fn is_database(&self) -> bool {
        true
    }

    fn stores_positions(&self) -> bool {
        true
    }

    fn receipts(&self) -> Receipts {
        if self.0.states.is_some() { Receipts::Needless } else { Receipts::UntilReset }
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async {
            let dialect = self.0.database.dialect();
            let key = if self.0.states.is_some() { "table" } else { "sql" };
            self.0
                .is_checked
                .get_or_try_init(|| self.0.check_statements())
                .await
                .map_err(|failure| failure.unfit(key, dialect))?;
            self.0.ensure_positions().await.map_err(|failure| failure.unfit(dialect.key, dialect))
        })
    }

    fn accept_loss<'a>(&'a self, _partition: &'a str, is_reset: bool) -> Reply<'a, Option<String>> {
        Box::pin(async move {
            let sink = &self.0;
            sink.is_checked.get_or_try_init(|| sink.check_statements()).await?;
            sink.ensure_positions().await?;
            Ok(sink.targets().await?.accept(&*sink.database, is_reset).await.map_err(explain)?)
        })
    }

    fn clear(&self) -> Reply<'_, Option<String>> {
        Box::pin(async move {
            let sink = &self.0;
            let Some(states) = &sink.states else { return Ok(None) };
            sink.is_checked.get_or_try_init(|| sink.check_statements()).await?;
            Ok(Some(states.clear(&*sink.database, &sink.flow).await.map_err(explain)?))
        })
    }

    fn open<'a>(&'a self, partition: &'a str) -> Reply<'a, Opened> {
        Box::pin(async move {
            let (sink, holder) = (&self.0, random_name());
            let database = &*sink.database;
            let partition = sink.stored_name(partition);
            // The check at the start is skipped if the server is down then. A database that fails it is left as it is.
            if sink.states.is_none() {
                sink.is_checked.get_or_try_init(|| sink.check_statements()).await?;
            }
            sink.ensure_positions().await?;
            // A frozen holder may have the row locked.
            if let Some(evict) = database.dialect().evict {
                database.run(&[Step(evict, &[&sink.flow, &partition])]).await.map_err(explain)?;
            }
            sink.is_checked.get_or_try_init(|| sink.check_statements()).await?;
            let sample = match &sink.states {
                Some(states) => Some(states.open(database, &sink.flow, &partition).await.map_err(explain)?),
                None => None,
            };
            let rows = database.run(&[Step(TAKE_OVER, &[&sink.flow, &partition, &holder])]).await.map_err(explain)?;
            let position = rows.into_iter().flatten().next().unwrap_or_default();
            let stored = (!position.is_empty()).then(|| position.clone());
            // This comes after the take-over, which needs the primary key that pg_restore adds only after all rows.
            let targets = sink.targets().await?;
            targets.watch(database, stored.is_some()).await?;
            let advance = match &sink.states {
                Some(states) => format!("{ADVANCE} and not exists ({})", states.lost_sample()),
                None => targets.guard(ADVANCE),
            };
            let (sink, checked_at, watched_at) = (sink.clone(), Instant::now(), Instant::now());
            let writer = PartitionWriter {
                sink,
                partition,
                holder,
                advance,
                position,
                sample,
                is_alone: false,
                checked_at,
                watched_at,
            };
            Ok(Opened { writer: Box::new(writer), position: stored })
        })
    }

    fn position<'a>(&'a self, partition: &'a str) -> Reply<'a, Option<String>> {
        Box::pin(async move {
            let sink = &self.0;
            sink.ensure_positions().await?;
            let rows = sink.database.run(&[Step(LOOK_UP, &[&sink.flow, &sink.stored_name(partition)])]).await;
            Ok(rows.map_err(explain)?.into_iter().flatten().find(|position| !position.is_empty()))
        })
    }
}

/// Says what to do about a table of connect that has vanished.
fn explain(failure: Failure) -> Failure {
    match failure {
        Failure::MissingTable(cause) => Failure::MissingTable(format!(
            "{cause}. The flow waits for a restore of the table. If none comes, restart the flow; it then fills a table of \
             states again, and otherwise stops for `berth-connect resume` or `reset`"
        )),
        other => other,
    }
}

impl Shared {
    fn stored_name(&self, partition: &str) -> String {
        self.states.as_ref().map_or_default(States::prefix) + partition
    }

    async fn ensure_positions(&self) -> Result<(), Failure> {
        self.has_positions.get_or_try_init(|| POSITIONS.ensure(&*self.database)).await.copied()
    }

    /// A table of states is filled again, and needs no watch.
    async fn targets(&self) -> Result<&Targets, Failure> {
        let statements = if self.states.is_some() { &[] } else { &self.statements[..] };
        self.targets.get_or_try_init(|| Targets::find(&*self.database, statements, &self.flow, &self.incidents)).await
    }

    async fn check_statements(&self) -> Result<(), Failure> {
        if let Some(states) = &self.states {
            self.ensure_positions().await?;
            states.ensure(&*self.database).await?;
        }
        for statement in &self.statements {
            self.database.check(statement).await?;
        }
        if let Some(deliveries) = &self.deliveries {
            deliveries.ensure(&*self.database).await?;
        }
        self.check_row_security().await
    }

    async fn check_row_security(&self) -> Result<(), Failure> {
        for table in &self.changed_tables {
            table.require_all_rows(&*self.database).await?;
        }
        Ok(())
    }

    /// The records that go to the database.
    async fn admit<'a>(&self, batch: Batch<'a>) -> Result<Vec<&'a Record>, Error> {
        let Some(states) = &self.states else { return Ok(batch.records.iter().collect()) };
        let mut admitted = Vec::with_capacity(batch.records.len());
        for record in batch.records {
            match states.judge(record).await? {
                Verdict::Apply => admitted.push(record),
                Verdict::Superseded => {}
                Verdict::Unfit(cause) => batch.delivery.reject(record, &cause).await?,
            }
        }
        Ok(admitted)
    }

    /// Commits the records that the database accepts, and leaves those in `records`.
    async fn commit(
        &self,
        records: &mut Vec<&Record>,
        advance: Option<Step<'_>>,
        batch: Batch<'_>,
    ) -> Result<(), Error> {
        let deliveries = self.deliveries.as_ref().filter(|_| advance.is_none());
        // Each round removes at least one record. Dead letters are written between transactions, because they may need the same
        // locks.
        loop {
            if let Some(deliveries) = deliveries {
                deliveries.keep_new(&*self.database, records).await?;
                if records.is_empty() {
                    return Ok(());
                }
            }
            let ids = deliveries.map(|deliveries| deliveries.parameters(records));
            let ids = ids.as_ref().map(|values| values.each_ref().map(String::as_str));
            let claim = ids.as_ref().map(|values| Step(self.database.dialect().claim_webhooks, values));

            let inputs: Vec<Input<'_>> = records.iter().map(|record| self.input(record)).collect();
            let work = Work { fence: advance.or(claim), statements: &self.statements, inputs: &inputs };
            let refused = match self.database.apply(work).await? {
                Applied::Committed => return Ok(()),
                // Another process has just written one of these webhooks.
                Applied::Fenced if claim.is_some() => continue,
                Applied::Fenced => return Err(Error::Fenced),
                Applied::Refused(refused) => refused,
            };

            for (index, cause) in &refused {
                batch.delivery.reject(records[*index], cause).await?;
            }
            for (index, _) in refused.iter().rev() {
                records.remove(*index);
            }
        }
    }

    fn input<'a>(&self, record: &'a Record) -> Input<'a> {
        Input { value: record.value.get(), id: if self.uses_id { record.id(&self.flow) } else { String::new() } }
    }
}

impl Writer for PartitionWriter {
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(async move {
            let sink = &*self.sink;
            let mut records = sink.admit(batch).await?;
            if let Some(states) = &sink.states
                && !self.is_alone
                && records.iter().any(|record| states::is_dropped(record))
            {
                states.check_alone(&*sink.database, &sink.flow, &self.partition).await?;
                self.is_alone = true;
            }
            // Policies may have changed since the start, and a deletion that misses its row never comes again.
            if records.iter().any(|record| sink.states.is_none() || record.value.get().contains(DELETED)) {
                sink.check_row_security().await?;
            }
            let next = batch.position.unwrap_or_default();
            let parameters = [&*sink.flow, &self.partition, &self.holder, &self.position, next];
            let fence = batch.position.map(|_| Step(&self.advance, &parameters));
            if let Some(sample) = &mut self.sample {
                sample.prepare(&*sink.database, &records).await?;
            }
            sink.commit(&mut records, fence, batch).await?;
            if let Some(position) = batch.position {
                position.clone_into(&mut self.position);
                self.checked_at = Instant::now();
            }
            if let (Some(sample), Some(states)) = (&mut self.sample, &sink.states) {
                sample.choose(&*sink.database, &states.table, &records).await?;
            }
            self.watch(!records.is_empty()).await
        })
    }

    fn idle(&mut self) -> Reply<'_, ()> {
        Box::pin(async {
            if self.position.is_empty() || self.checked_at.elapsed() < CHECK_INTERVAL {
                return Ok(());
            }
            let sink = &*self.sink;
            let rows = sink.database.run(&[Step(LOOK_UP, &[&sink.flow, &self.partition])]).await.map_err(explain)?;
            self.checked_at = Instant::now();
            if rows.concat().first() == Some(&self.position) {
                return self.watch(false).await;
            }
            Err(Error::Outage("the sink's position has changed, as after a restore".to_owned()))
        })
    }
}

impl PartitionWriter {
    /// Looks at the tables from time to time, and after each page until they have rows.
    async fn watch(&mut self, has_written: bool) -> Result<(), Error> {
        let targets = self.sink.targets().await?;
        let is_due = self.watched_at.elapsed() >= CHECK_INTERVAL || (has_written && targets.awaits_rows());
        if self.position.is_empty() || !is_due {
            return Ok(());
        }
        self.watched_at = Instant::now();
        match targets.watch(&*self.sink.database, true).await {
            // A restore may be under way. Opening the partition again tells that.
            Err(Error::Gap { cause, .. }) => Err(Error::Outage(cause)),
            result => result,
        }
    }
}
