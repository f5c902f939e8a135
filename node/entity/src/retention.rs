//! How long the events of a kind are kept.

use std::time::Duration;

/// How long events are kept. Older ones give way to one event of the type `berth-summary`, whose data is the state after them. That
/// happens in the background, within an hour or a quarter more of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Forever,
    /// Those of this time.
    For(Duration),
    /// The last ones, so many.
    Last(u64),
}
