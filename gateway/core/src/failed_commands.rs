//! Keeps the latest failed and rejected commands in memory, for the console. Of a body, it has only the names of invalid fields.

use std::collections::VecDeque;

use parking_lot::Mutex;
use serde::Serialize;

/// The length of each list.
const KEPT_MAX: usize = 100;

/// Both lists have the newest command first. They are separate, so that everyday rejections do not push out a rare failure.
#[derive(Debug, Default)]
pub(crate) struct FailedCommands(Mutex<Lists>);

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Lists {
    failed: VecDeque<FailedCommand>,
    rejected: VecDeque<FailedCommand>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FailedCommand {
    /// Milliseconds since 1970.
    pub(crate) at_millis: u64,
    /// `kind/id`.
    pub(crate) entity: String,
    pub(crate) command: String,
    pub(crate) principal: String,
    /// The code of the problem, or `abandoned`.
    pub(crate) outcome: &'static str,
    /// The kind's own code of a rejection.
    pub(crate) reason: Option<String>,
    /// The first invalid places of the body, as JSON Pointers.
    pub(crate) fields: Vec<String>,
    pub(crate) trace_id: String,
}

impl FailedCommands {
    pub(crate) fn add(&self, command: FailedCommand, is_failure: bool) {
        let mut lists = self.0.lock();
        let list = if is_failure { &mut lists.failed } else { &mut lists.rejected };
        list.truncate(KEPT_MAX - 1);
        list.push_front(command);
    }

    pub(crate) fn lists(&self) -> Lists {
        self.0.lock().clone()
    }
}
