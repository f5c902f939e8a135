//! The report of a decision that has ended. It borrows its texts, because most reports are only counted.

use berth_shared::key::EntityKey;
use berth_shared::kind_log::Line;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::Traceparent;
use berth_shared::views::activity_view::{Cause, Failure, Outcome, Times};

use crate::Shard;
use crate::state::derived::UNIQUE_KIND;

#[derive(Clone, Copy)]
pub(super) struct Closed<'a> {
    pub(super) shard: &'a Shard,
    pub(super) key: &'a EntityKey,
    /// This and `command` are declared names, or one of a few in parentheses, so they may be labels.
    pub(super) kind: &'static str,
    pub(super) command: &'static str,
    pub(super) cause: Cause,
    pub(super) sender: Option<&'a str>,
    pub(super) deployment: Option<u64>,
    pub(super) trace: Option<Traceparent>,
    pub(super) outcome: Outcome,
    pub(super) reason: Option<&'a str>,
    pub(super) failure: Option<&'a Failure>,
    pub(super) began: BootInstant,
    pub(super) ended: BootInstant,
    pub(super) times: Times,
    pub(super) lines: &'a [Line],
}

impl Closed<'_> {
    pub(super) fn is_error(&self) -> bool {
        matches!(self.outcome, Outcome::Failed | Outcome::Parked | Outcome::Unknown)
    }
}

/// False for a claim of a unique value. Its id is a hash, against which a reader could test guessed values.
pub(crate) fn is_id_exported(kind: &str) -> bool {
    kind != UNIQUE_KIND
}

/// The root of an entity's family, as `kind/id`.
pub(super) fn root_text(key: &EntityKey) -> String {
    let (kind, id) = key.root();
    format!("{kind}/{id}")
}
