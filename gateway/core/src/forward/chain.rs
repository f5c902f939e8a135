//! Chains: commands that must run in order, such as those of one entity in a batch, or those of a socket's queue. This has only
//! what each command knows of the one before it. `operations/head_start.rs` sends them.
//!
//! A command has its *turn* once the previous one has passed. Before that, it may only be sent
//! [linked](berth_shared::protocol::link) to an attempt of that one. After a failure, no later command of the chain runs.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::RequestId;
use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The rules of a chain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// True if the chain goes on after a command that its kind or an access rule has rejected.
    pub(crate) rejection_passes: bool,
    /// No command is first sent after this time, and all share a deadline. Without it, each one's deadline begins with its turn.
    pub(crate) last_start: Option<BootInstant>,
}

/// A command's place in its chain. Cheap to clone; clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    own: Arc<watch::Sender<Stage>>,
    previous: Option<watch::Receiver<Stage>>,
    /// The whole chain shares it.
    last_cost: Arc<Mutex<Option<Duration>>>,
    pub(crate) rules: Rules,
}

/// The end of a command, as far as those behind it are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Passed,
    /// No later command has run.
    Failed,
    /// It may have passed at its owner, and so may the later commands that were linked to it.
    Unknown,
}

/// The attempts of the previous command, as they are sent.
pub(crate) struct Attempts {
    stages: watch::Receiver<Stage>,
    family: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unsent,
    /// An attempt of this request has gone to the owner of the family with this hash.
    Sent(RequestId, u64),
    Ended(End),
}

impl Place {
    /// The first place of a new chain.
    pub(crate) fn first(rules: Rules) -> Self {
        Self { own: Arc::new(watch::Sender::new(Stage::Unsent)), previous: None, last_cost: Arc::default(), rules }
    }

    /// The place behind this one.
    pub(crate) fn next(&self) -> Self {
        let own = Arc::new(watch::Sender::new(Stage::Unsent));
        Self { own, previous: Some(self.own.subscribe()), last_cost: self.last_cost.clone(), rules: self.rules }
    }

    /// The time that the chain's last answered command has taken from its shard.
    pub(crate) fn last_cost(&self) -> Option<Duration> {
        *self.last_cost.lock()
    }

    pub(crate) fn note_cost(&self, cost: Duration) {
        *self.last_cost.lock() = Some(cost);
    }

    pub(crate) fn has_turn(&self) -> bool {
        self.previous.as_ref().is_none_or(|previous| *previous.borrow() == Stage::Ended(End::Passed))
    }

    pub(crate) fn is_late(&self, now: BootInstant) -> bool {
        self.rules.last_start.is_some_and(|last_start| now >= last_start)
    }

    /// The time from which the deadline counts for a command that `began` earlier, and has waited for its turn until `now`.
    pub(crate) fn start_of_deadline(&self, began: BootInstant, now: BootInstant) -> BootInstant {
        if self.rules.last_start.is_some() { began } else { now }
    }

    /// Waits until the previous command is on its way, or has ended. False if it has not passed. A command that began sooner could take
    /// the room which that one needs.
    pub(crate) async fn may_begin(&self) -> bool {
        let stage = self.until(|stage| *stage != Stage::Unsent).await;
        matches!(stage, Stage::Sent(..) | Stage::Ended(End::Passed))
    }

    /// Waits for the end of the previous command.
    pub(crate) async fn turn(&self) -> End {
        match self.until(|stage| matches!(stage, Stage::Ended(_))).await {
            Stage::Ended(end) => end,
            Stage::Unsent | Stage::Sent(..) => End::Unknown,
        }
    }

    /// The attempts to which a command for `key` can be linked. `None` for the first of a chain.
    pub(crate) fn attempts_before(&self, key: &EntityKey) -> Option<Attempts> {
        let mut stages = self.previous.clone()?;
        stages.mark_changed();
        Some(Attempts { stages, family: key.hash64() })
    }

    /// Lets the next command be linked to this attempt.
    pub(super) fn note_sent(&self, request: RequestId, key: &EntityKey) {
        self.own.send_replace(Stage::Sent(request, key.hash64()));
    }

    /// Notes that the last attempt has brought no outcome.
    pub(crate) fn note_unsent(&self) {
        self.own.send_replace(Stage::Unsent);
    }

    /// The caller must have awaited the command's [turn](Self::turn), and may say `Passed` only if the previous one has passed.
    pub(crate) fn end(&self, end: End) {
        self.own.send_replace(Stage::Ended(end));
    }

    async fn until(&self, is_reached: impl Fn(&Stage) -> bool) -> Stage {
        let Some(mut previous) = self.previous.clone() else { return Stage::Ended(End::Passed) };
        // A command that was dropped may have been sent.
        previous.wait_for(is_reached).await.map_or(Stage::Ended(End::Unknown), |stage| *stage)
    }
}

impl Attempts {
    /// Waits for an attempt that has not been [taken](Self::take). False once the previous command has ended.
    pub(crate) async fn await_new(&mut self) -> bool {
        while self.stages.changed().await.is_ok() {
            let stage = *self.stages.borrow_and_update();
            match stage {
                Stage::Sent(_, family) if family == self.family => return true,
                Stage::Unsent | Stage::Sent(..) => {}
                Stage::Ended(_) => return false,
            }
        }
        false
    }

    /// The request of the latest attempt, if a command can still be linked to it.
    pub(crate) fn take(&mut self) -> Option<RequestId> {
        let stage = *self.stages.borrow_and_update();
        let Stage::Sent(request, _) = stage else {
            self.stages.mark_changed();
            return None;
        };
        Some(request)
    }
}
