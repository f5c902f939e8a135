//! Makes sure that an outbox has one reader, and that its database has not gone back in time.
//!
//! The outbox's row in `berth_outboxes` names its flow, and has the highest number that was given. A witness in Berth learns each
//! number before its row is sent. A database with a lower one has been restored, and its rows may have been sent under numbers
//! that it has forgotten. Neither ids nor payloads tell which, because new rows may repeat both, so the flow stops. A second row,
//! `OUTBOX..FLOW`, has a name that only this Berth cluster knows. A third has the identity of the outbox's table, under a name
//! with that of `berth_outboxes`, so it only disagrees if the outbox was created again alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::driver::{Context, Error};
use crate::sql::database::{Database, Dialect, Failure, Step};
use crate::sql::table::{Layout, Table, literal};
use crate::witness::{Witness, random_name};

const OUTBOXES: Layout<'_> = Layout {
    table: "berth_outboxes",
    columns: &[
        ("name", "text"),
        ("flow", "text not null"),
        ("sender", "text not null"),
        ("last_number", "bigint not null"),
    ],
    constraints: &["primary key (name)"],
};
const INSERT: &str =
    "insert into berth_outboxes (name, flow, sender, last_number) values ($1, $2, $3, 0) on conflict do nothing";
const LOOK_UP: &str = "select flow, sender, cast(last_number as text) from berth_outboxes where name = $1";
const IS_TRUSTED: &str = "exists (select 1 from berth_outboxes as own where own.name = $1 \
                                     and own.last_number >= cast($5 as bigint)) \
                                     and exists (select 1 from berth_outboxes as owned where owned.name = $6 \
                                     and owned.sender = $7)";
const FOREIGN: &str = "the outbox is read by a flow of this name in another Berth cluster, and each would take rows away from \
                       the other. If that cluster is gone, or either side was restored, `resume` takes the outbox over";

pub(super) struct Registration {
    table: Table,
    labelled: String,
    flow: String,
    /// Shared with the flow's other outboxes.
    senders: Arc<parking_lot::Mutex<BTreeMap<String, String>>>,
    witness: Mutex<Witness<OutboxWitness>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OutboxWitness {
    layout: KnownLayout,
    owner: String,
    /// Of the last row that was handed out.
    number: u64,
    id: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum KnownLayout {
    #[default]
    #[serde(rename = "outbox-1")]
    First,
}

impl Registration {
    pub(super) fn new(table: Table, context: &Context) -> Self {
        let labelled = context.labelled(table.name());
        let witness = Mutex::new(Witness::new(context, "outbox", &labelled));
        Self { table, labelled, flow: context.flow.clone(), senders: context.outbox_senders.clone(), witness }
    }

    /// Returns the sender. Fails if another flow has the outbox, under any spelling of its name.
    pub(super) async fn register(&self, database: &dyn Database) -> Result<String, Failure> {
        let name = self.table.name();
        OUTBOXES.ensure(database).await?;
        // A refused flow must leave no row, which would stop the first one too.
        self.check_spellings(database).await?;
        let sender = format!("outbox-{}", random_name());
        let rows = database.run(&[Step(INSERT, &[name, &self.flow, &sender]), Step(LOOK_UP, &[name])]).await?;
        let [flow, sender, _] = rows.concat().try_into().unwrap_or_default();
        if flow != self.flow {
            return Err(Failure::Statement(format!(
                "{name} is read by the flow {flow}, and a second flow would take rows away from it; if that flow is gone, \
                 change its name in berth_outboxes"
            )));
        }
        // Another flow may have registered at the same time.
        self.check_spellings(database).await?;
        self.check_sender(&sender)?;
        Ok(sender)
    }

    /// Returns the sender, or a gap if the rows must not be sent.
    pub(super) async fn confirm(&self, database: &dyn Database) -> Result<String, Error> {
        let gap = |cause| Error::Gap { cause, resume: Some(String::new()) };
        let mut witness = self.witness.lock().await;
        witness.load().await?;
        // This comes before any write, which could disturb a restore that is under way.
        if let Some(cause) = self.loss(database, witness.known()).await? {
            return Err(gap(cause));
        }
        let sender = self.register(database).await?;
        let (row, table) = self.identities(database.dialect());
        let note = format!(
            "insert into berth_outboxes (name, flow, sender, last_number) values ({row}, $2, {table}, 0) on conflict do nothing"
        );
        let other = format!("select sender from berth_outboxes where name = {row} and sender <> {table}");
        let values = [self.table.name(), &self.flow];
        if !database.run(&[Step(&note, &values), Step(&other, &values)]).await?.is_empty() {
            let cause = "the outbox was created again without berth_outboxes, as by a restore of that table alone";
            return Err(gap(advise(cause, witness.known())));
        }
        if witness.known().owner.is_empty() {
            let known = OutboxWitness { owner: random_name(), ..witness.known().clone() };
            witness.save(known).await?;
        }
        let row = self.owner_row();
        let owner = &witness.known().owner;
        let rows = database.run(&[Step(INSERT, &[&row, &self.flow, owner]), Step(LOOK_UP, &[&row])]).await?;
        if rows.concat().get(1) != Some(owner) {
            return Err(gap(FOREIGN.to_owned()));
        }
        Ok(sender)
    }

    /// Lets the flow go on with the rows that the outbox has now. Returns what had stopped it.
    pub(super) async fn accept(&self, database: &dyn Database) -> Result<Option<String>, Error> {
        let cause = match self.confirm(database).await {
            Ok(_) => None,
            Err(Error::Gap { cause, .. }) => Some(cause),
            Err(error) => return Err(error),
        };
        self.register(database).await?;
        let mut witness = self.witness.lock().await;
        // A cluster that was restored from another one's archive has its name too. Both must not go on under it.
        let known = OutboxWitness { owner: random_name(), ..witness.known().clone() };
        witness.save(known.clone()).await?;
        let raise = "update berth_outboxes set last_number = cast($2 as bigint) \
                     where name = $1 and last_number < cast($2 as bigint)";
        database.run(&[Step(raise, &[self.table.name(), &known.number.to_string()])]).await?;
        let (row, table) = self.identities(database.dialect());
        let adopt = format!("update berth_outboxes set sender = {table} where name = {row}");
        database.run(&[Step(&adopt, &[self.table.name()])]).await?;
        let row = self.owner_row();
        let rename = "update berth_outboxes set sender = $3 where name = $1";
        let values = [&*row, &self.flow, &known.owner];
        database.run(&[Step(INSERT, &values), Step(rename, &values)]).await?;
        Ok(cause)
    }

    /// Must have succeeded before the rows up to this one are sent.
    pub(super) async fn claim(&self, number: u64, id: String) -> Result<(), Error> {
        let mut witness = self.witness.lock().await;
        if number <= witness.known().number {
            return Ok(());
        }
        let known = OutboxWitness { number, id, ..witness.known().clone() };
        witness.save(known).await
    }

    /// SQL that is true if the outbox `$1` may give numbers. `$5` to `$7` are the [`Self::conditions`].
    pub(super) fn is_trusted(&self, dialect: &Dialect) -> String {
        let (row, table) = self.identities(dialect);
        format!(
            "{IS_TRUSTED} and exists (select 1 from berth_outboxes as noted where noted.name = {row} and noted.sender = {table})"
        )
    }

    /// SQL for the name of the third row of the outbox `$1`, and for the identity of its table.
    fn identities(&self, dialect: &Dialect) -> (String, String) {
        let identity = |name: &str, bare_name: &str| match dialect.identity.contains("$1") {
            true => format!("({})", dialect.identity.replace("$1", &literal(name))),
            false => format!("({})", dialect.identity.replace("$2", &literal(bare_name))),
        };
        let row = format!("$1 || '..table.' || {}", identity(OUTBOXES.table, OUTBOXES.table));
        (row, identity(&self.table.to_string(), self.table.bare_name()))
    }

    /// The last parameters of [`Self::is_trusted`].
    pub(super) async fn conditions(&self) -> [String; 3] {
        let witness = self.witness.lock().await;
        [witness.known().number.to_string(), self.owner_row(), witness.known().owner.clone()]
    }

    /// No table has this name.
    fn owner_row(&self) -> String {
        format!("{}..{}", self.table.name(), self.flow)
    }

    async fn loss(&self, database: &dyn Database, known: &OutboxWitness) -> Result<Option<String>, Failure> {
        let row = match database.run(&[Step(LOOK_UP, &[self.table.name()])]).await {
            Err(Failure::MissingTable(_)) => Vec::new(),
            rows => rows?.concat(),
        };
        let number: u64 = row.get(2).and_then(|number| number.parse().ok()).unwrap_or(0);
        let cause = "the outbox's database is older than what the flow has sent, as after a restore or a failover";
        Ok((number < known.number).then(|| advise(cause, known)))
    }

    /// Two sources with one sender would send rows twice, or have their numbers taken for each other's repetitions.
    fn check_sender(&self, sender: &str) -> Result<(), Failure> {
        let (own, mut senders) = (&self.labelled, self.senders.lock());
        if let Some((other, _)) = senders.iter().find(|(name, known)| *name != own && *known == sender) {
            return Err(Failure::Statement(format!(
                "{own} and {other} are the same table, so remove one of the sources. If one database is a copy of the other, run \
                 `delete from berth_outboxes where flow = '{}'` in the copy",
                self.flow
            )));
        }
        senders.insert(own.clone(), sender.to_owned());
        Ok(())
    }

    async fn check_spellings(&self, database: &dyn Database) -> Result<(), Failure> {
        let (own, rows) =
            (self.table.name(), database.run(&[Step("select name, flow from berth_outboxes", &[])]).await?);
        let is_registered = rows.iter().any(|row| row.first().is_some_and(|name| name == own));
        for row in rows {
            let [name, flow] = row.try_into().unwrap_or_default();
            let Ok(other) = Table::try_from(name) else { continue };
            let is_rival = other.name() != own && !(is_registered && flow == self.flow);
            if is_rival && self.table.is_same_as(&other, database).await? {
                return Err(Failure::Statement(format!(
                    "{own} is read by the flow {flow} as {}, and a second reader would take rows away from it; use that \
                     spelling, or if that flow is gone, delete its row in berth_outboxes",
                    other.name()
                )));
            }
        }
        Ok(())
    }
}

fn advise(cause: &str, known: &OutboxWitness) -> String {
    let last = match known.id.as_str() {
        "" => String::new(),
        id => format!(" The last row that was sent had the id {id}, but new rows may have got used ids."),
    };
    format!(
        "{cause}, so its rows may have taken effect already.{last} Delete the rows that were sent; `resume` sends all that \
         remain"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_layout_stays_readable() {
        let known = r#"{"layout":"outbox-1","owner":"ab","number":1700000000000001,"id":"7"}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<OutboxWitness>(known).unwrap()).unwrap(), known);
    }
}
