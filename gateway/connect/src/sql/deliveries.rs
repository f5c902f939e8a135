//! Remembers the incoming webhooks that a flow has written to a database, because senders repeat them and have no positions. Their
//! ids are inserted into `berth_webhooks` in the transaction that writes the records, so a restore takes both back together.

use std::collections::HashSet;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::database::{Database, Failure, Step};
use super::row_security::RowSecurity;
use super::table::Layout;
use crate::driver::Record;

const WEBHOOKS: Layout<'_> = Layout {
    table: "berth_webhooks",
    columns: &[("flow", "text not null"), ("id", "text not null"), ("received", "bigint not null")],
    // The second one is the index for pruning.
    constraints: &["primary key (flow, id)", "unique (flow, received, id)"],
};
/// Senders retry for days, and a few for weeks.
const KEPT_SECONDS: i64 = 30 * 24 * 3600;
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// Ids that are removed before one page, which must not wait long even after a pause of the flow.
const PRUNED_MAX: usize = 10_000;
const PRUNE: &str = "delete from berth_webhooks where flow = $1 and id in \
                     (select id from berth_webhooks where flow = $1 and received < cast($2 as bigint) \
                     limit cast($3 as bigint)) returning id";

pub(super) struct Deliveries {
    flow: String,
    exists: OnceCell<()>,
    /// When no old id was left.
    pruned_at: Mutex<Option<Instant>>,
}

impl Deliveries {
    pub(super) fn new(flow: &str) -> Self {
        Self { flow: flow.to_owned(), exists: OnceCell::new(), pruned_at: Mutex::default() }
    }

    /// Creates the table, and tries the privileges that the flow needs on it.
    pub(super) async fn ensure(&self, database: &dyn Database) -> Result<(), Failure> {
        let check = || async {
            WEBHOOKS.ensure(database).await?;
            // A hidden id could be neither found nor inserted.
            RowSecurity::new(&self.flow, WEBHOOKS.table, &["select", "delete"]).require_all_rows(database).await?;
            let values = self.parameters(&[]);
            let values = values.each_ref().map(String::as_str);
            let nothing = [&*self.flow, "0", "0"];
            let steps = [Step(database.dialect().claim_webhooks, &values), Step(PRUNE, &nothing)];
            database.run(&steps).await.map(drop).map_err(|failure| WEBHOOKS.explain(failure))
        };
        self.exists.get_or_try_init(check).await.copied()
    }

    /// Removes the records that were written before, or that come twice.
    pub(super) async fn keep_new(&self, database: &dyn Database, records: &mut Vec<&Record>) -> Result<(), Failure> {
        self.prune(database).await?;
        let [flow, ids, _] = self.parameters(records);
        let found = database.run(&[Step(database.dialect().find_webhooks, &[&flow, &ids])]).await?;
        let mut known: HashSet<String> = found.into_iter().flatten().collect();
        records.retain(|record| known.insert(record.id(&self.flow)));
        Ok(())
    }

    /// The values of [`super::database::Dialect::claim_webhooks`].
    pub(super) fn parameters(&self, records: &[&Record]) -> [String; 3] {
        let ids: Vec<String> = records.iter().map(|record| record.id(&self.flow)).collect();
        [self.flow.clone(), json!(ids).to_string(), Timestamp::now().as_second().to_string()]
    }

    async fn prune(&self, database: &dyn Database) -> Result<(), Failure> {
        if self.pruned_at.lock().is_some_and(|time| time.elapsed() < PRUNE_INTERVAL) {
            return Ok(());
        }

        let oldest = (Timestamp::now().as_second() - KEPT_SECONDS).to_string();
        if database.run(&[Step(PRUNE, &[&self.flow, &oldest, &PRUNED_MAX.to_string()])]).await?.len() < PRUNED_MAX {
            *self.pruned_at.lock() = Some(Instant::now());
        }
        Ok(())
    }
}
