//! Bugs that tests switch on, to show that they detect a wrong history. They need several clusters that share an
//! archive, which the simulation and its [`berth_shared::planted`] bugs lack. A release build has none of them.

use std::cell::Cell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A shard that lacks archived entries does not give up its timeline.
    KeepRolledBackTimeline,
    /// A running cluster does not object to its clones.
    IgnoreClones,
    /// A restore leaves out the erasures of later clusters.
    IgnoreLaterErasures,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Switches a bug on for this thread, in place of any other.
pub fn plant(bug: Bug) {
    PLANTED.set(Some(bug));
}

pub(crate) fn is(bug: Bug) -> bool {
    cfg!(debug_assertions) && PLANTED.get() == Some(bug)
}
