//! The order of a shard's replays. A replay waits to begin only for histories of about its own length, which bounds the states in
//! memory. Those that have begun fold one slice at a time between them, to leave the node's workers to commands.

use tokio::sync::{Mutex, MutexGuard};

use berth_shared::ids::Version;

/// Histories whose lengths differ by this factor never wait for each other's end.
const LENGTH_FACTOR: Version = 8;
const LANES: usize = 10;

/// Both locks are fair.
#[derive(Debug, Default)]
pub(in crate::executor) struct ReplayTurns {
    lanes: [Mutex<()>; LANES],
    folding: Mutex<()>,
}

impl ReplayTurns {
    /// To be held for the whole replay of so many events.
    pub(in crate::executor) async fn begin(&self, events: Version) -> MutexGuard<'_, ()> {
        self.lanes[(events.max(1).ilog(LENGTH_FACTOR) as usize).min(LANES - 1)].lock().await
    }

    /// To be held for one slice.
    pub(in crate::executor) async fn fold(&self) -> MutexGuard<'_, ()> {
        self.folding.lock().await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_long_history_holds_up_only_others_of_its_length() {
        let turns = ReplayTurns::default();
        let _long = turns.begin(100_000).now_or_never().unwrap();
        let begins = [0, 1, 12_500, 90_000, Version::MAX].map(|events| turns.begin(events).now_or_never().is_some());
        assert_eq!(begins, [true, true, true, false, true]);
    }
}
