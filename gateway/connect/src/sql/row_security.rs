//! Notices that row-level security keeps the flow's role from rows of a table. PostgreSQL leaves such rows out of a `select`,
//! `update` or `delete` without an error, so the flow would look healthy.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::database::{Database, Failure, Step};
use super::targets::names_after;

const WARNING_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub(super) struct RowSecurity {
    flow: String,
    /// Its name as SQL.
    table: String,
    /// Of `select`, `update` and `delete`, those that must reach every row.
    commands: Vec<&'static str>,
    warned_at: Mutex<Option<Instant>>,
}

/// A policy's condition may well hold for all rows, but only the constant `true` shows that.
struct Restriction {
    is_total: bool,
    description: String,
}

impl RowSecurity {
    pub(super) fn new(flow: &str, table: &str, commands: &[&'static str]) -> Self {
        Self {
            flow: flow.to_owned(),
            table: table.to_owned(),
            commands: commands.to_vec(),
            warned_at: Mutex::default(),
        }
    }

    /// Fails if a command can reach no row, and warns if it may miss some.
    pub(super) async fn check(&self, database: &dyn Database) -> Result<(), Failure> {
        match self.restriction(database).await? {
            Some(Restriction { is_total: true, description }) => return Err(Failure::Statement(description)),
            Some(Restriction { description, .. }) => self.warn(&description),
            None => {}
        }
        Ok(())
    }

    /// Fails if a command may miss a row.
    pub(super) async fn require_all_rows(&self, database: &dyn Database) -> Result<(), Failure> {
        match self.restriction(database).await {
            Ok(Some(restriction)) => Err(Failure::Statement(restriction.description)),
            // A name from a statement may have been in a comment or a text.
            Ok(None) | Err(Failure::Statement(_)) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// Returns the tables that a sink's statements update or delete from. A refused insert is an error by itself, and so is a
    /// hidden row in `on conflict do update set`, or a visible one that `merge` may not change.
    pub(super) fn of_statements(flow: &str, statements: &[String]) -> Vec<Self> {
        let changes: [(&str, &[&'static str]); 3] = [
            (r"update(?:\s+only)?", &["select", "update"]),
            (r"delete\s+from(?:\s+only)?", &["select", "delete"]),
            (r"merge\s+into(?:\s+only)?", &["select"]),
        ];
        let mut found = Vec::new();
        for (words, commands) in changes {
            let names = statements.iter().flat_map(|statement| names_after(words, statement));
            let tables: BTreeSet<_> = names.filter(|name| !name.eq_ignore_ascii_case("set")).collect();
            found.extend(tables.into_iter().map(|table| Self::new(flow, table, commands)));
        }
        found
    }

    async fn restriction(&self, database: &dyn Database) -> Result<Option<Restriction>, Failure> {
        let Some(query) = database.dialect().restricted_commands else { return Ok(None) };
        let rows = database.run(&[Step(query, &[&self.table])]).await?;
        let rows = rows.into_iter().filter_map(|row| <[String; 3]>::try_from(row).ok());
        let needed = rows.filter(|[command, ..]| self.commands.contains(&command.as_str()));
        let Some([command, reach, role]) = needed.min_by_key(|[_, reach, _]| reach != "none") else { return Ok(None) };
        let (table, is_total) = (&self.table, reach == "none");
        let effect = if is_total { "hides all rows" } else { "may hide rows" };
        let description = format!(
            "row-level security {effect} of {table} from `{command}` by the role {role}; run `create policy berth_connect on \
             {table} to {role} using (true)` and exempt the role from restrictive policies, or give it BYPASSRLS"
        );
        Ok(Some(Restriction { is_total, description }))
    }

    fn warn(&self, description: &str) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(flow = self.flow, "{description}");
        }
    }
}
