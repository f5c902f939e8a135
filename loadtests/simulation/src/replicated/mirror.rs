//! A reader that keeps a copy of a region's feed through its recoveries and restores, as the manual says: after `history-changed`,
//! it drops what it has from after `time`, and continues with `resume`.

use std::collections::{BTreeMap, BTreeSet};

use berth_node::entity::Timestamp;
use serde_json::Value;

use super::kinds::{DRAFT, LEDGER};
use super::user::User;
use crate::check::feed::RESUMED;
use crate::history::Violation;

/// Limit on the requests with which a reader catches up.
const REQUESTS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Mirror {
    reads_states: bool,
    cursor: String,
    /// The time of each version of each entity. A reader of states has only the last one.
    rows: BTreeMap<String, BTreeMap<u64, Option<Timestamp>>>,
    /// A reader of events has erased its copies of these, and does not get them back if the erasure is lost.
    erased: BTreeSet<String>,
}

impl Mirror {
    pub(super) fn new(reads_states: bool) -> Self {
        Self { reads_states, ..Self::default() }
    }

    pub(super) async fn catch_up(&mut self, user: &mut User) -> Result<(), Violation> {
        // Two readers of events get different summaries of drafts.
        let view = if self.reads_states { format!("view=states&kind={DRAFT}") } else { "view=events".to_owned() };
        for _ in 0..REQUESTS_MAX {
            let answer = user.page(&format!("{view}&kind={LEDGER}&kind=crdt-counter&cursor={}", self.cursor)).await?;
            if answer["code"] == "history-changed" {
                let survived = time(&answer);
                self.rows.values_mut().for_each(|versions| versions.retain(|_, time| *time <= survived));
                answer["resume"].as_str().unwrap_or_default().clone_into(&mut self.cursor);
                continue;
            }
            answer["events"].as_array().into_iter().flatten().for_each(|event| self.take(event));
            answer["cursor"].as_str().unwrap_or_default().clone_into(&mut self.cursor);
            if answer["caughtUp"] == true {
                return Ok(());
            }
        }
        Err(Violation::new(RESUMED, format!("a reader with {view} never catches up")))
    }

    /// Compares the copy with that of a new reader, in a region that nobody writes to.
    pub(super) async fn compare(&mut self, user: &mut User) -> Result<(), Violation> {
        let mut new = Self::new(self.reads_states);
        self.catch_up(user).await?;
        new.catch_up(user).await?;
        self.rows.retain(|_, versions| !versions.is_empty());
        let keys = self.rows.keys().chain(new.rows.keys());
        let mut keys = keys.filter(|key| !self.erased.contains(*key) && !new.erased.contains(*key));
        let Some(key) = keys.find(|key| self.rows.get(*key) != new.rows.get(*key)) else { return Ok(()) };
        let (view, has, due) =
            (if self.reads_states { "states" } else { "events" }, self.rows.get(key), new.rows.get(key));
        Err(Violation::new(RESUMED, format!("a reader of {view} has {key} as {has:?}, and the cluster as {due:?}")))
    }

    fn take(&mut self, event: &Value) {
        let key = ["kind", "id"].map(|name| event[name].as_str().unwrap_or_default()).join("/");
        if !self.reads_states && event["data"]["erased"] == true {
            self.erased.insert(key.clone());
        }
        let versions = self.rows.entry(key).or_default();
        if self.reads_states {
            versions.clear();
        }
        versions.insert(event["version"].as_u64().unwrap_or_default(), time(event));
    }
}

/// The member `time`. A problem without one is earlier than all events.
fn time(object: &Value) -> Option<Timestamp> {
    object["time"].as_str()?.parse().ok()
}
