//! Keeps [linked commands](berth_shared::protocol::link) in their order (rule W6). It decides nothing, and knows no entity.
//!
//! A linked command is decided only if the previous one has passed: either that one is applied, or its record is in the batch that is
//! being filled. Such a batch is *ordered*, so replicas never apply the later record without the earlier one. Until then, the
//! command waits among the [`Followers`]. Only its scripts may run sooner, because a result counts only for the state that it has seen.
//!
//! If the previous command fails, is dropped or is not known here, the command is returned to its gateway without an effect.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use berth_node_storage::record::Status;
use berth_shared::ids::RequestId;
use berth_shared::protocol::link;

use super::command::Command;
use super::queued::Queued;
use super::speculation::BatchNumber;

/// Limit on the commands that a shard remembers. An answered one is kept too, because the next may have crossed its answer.
const REMEMBERED_MAX: usize = 1024;

/// The latest linked commands of a shard.
#[derive(Debug, Default)]
pub struct Links {
    remembered: Mutex<Remembered>,
    ended: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Remembered {
    by_request: HashMap<RequestId, Arc<Progress>>,
    /// The oldest is first.
    order: VecDeque<RequestId>,
}

/// One command's place in its chain. It belongs into the command's answer, and fails if it is dropped before it has passed.
#[derive(Debug)]
pub struct Link {
    own: Arc<Progress>,
    previous: Option<Arc<Progress>>,
    rejection_passes: bool,
    ended: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Progress(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    stage: Stage,
    is_followed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Undecided,
    /// It is among the [`Followers`].
    Parked,
    /// It has left them, and is in the executor's queue.
    Resumed,
    /// This batch has a record of it that passes.
    Recorded(BatchNumber),
    /// Its outcome is applied, and so are those of all earlier commands. This and the next stage are final.
    Passed,
    Failed,
}

/// The commands that wait for the previous ones of their chains. The node's limit on unanswered commands bounds them.
#[derive(Default)]
pub(super) struct Followers {
    /// In the order in which they came.
    parked: Vec<Command>,
}

impl Links {
    /// Notes a command that has arrived. It takes the place of earlier attempts of its request.
    pub fn enter(&self, request: RequestId, link::Link { after, rejection_passes }: link::Link) -> Link {
        let remembered = &mut *self.remembered.lock();
        let unknown = || Arc::new(Progress(Mutex::new(State { stage: Stage::Failed, is_followed: false })));
        let previous = after.map(|after| remembered.by_request.get(&after).map_or_else(unknown, Arc::clone));
        if let Some(previous) = &previous {
            previous.0.lock().is_followed = true;
        }

        let own = Arc::<Progress>::default();
        if remembered.by_request.insert(request, own.clone()).is_none() {
            remembered.order.push_back(request);
        }
        if remembered.order.len() > REMEMBERED_MAX
            && let Some(oldest) = remembered.order.pop_front()
        {
            remembered.by_request.remove(&oldest);
        }
        Link { own, previous, rejection_passes, ended: self.ended.clone() }
    }

    /// Returns once a command with a follower has passed or failed since the last call. It is safe to cancel.
    pub(super) async fn next_end(&self) {
        self.ended.notified().await;
    }
}

impl Link {
    /// True if another command has been linked to this one.
    pub(super) fn is_followed(&self) -> bool {
        self.own.0.lock().is_followed
    }

    /// True if the previous command has its record in `batch`.
    pub(super) fn follows_within(&self, batch: BatchNumber) -> bool {
        self.previous_stage() == Stage::Recorded(batch)
    }

    /// Lets the next command share `batch`, if an outcome with this status passes.
    pub(super) fn note_record(&self, batch: BatchNumber, status: Status) {
        if self.passes(status) {
            self.set(Stage::Recorded(batch));
        }
    }

    /// True if the previous command has passed.
    pub(super) fn has_turn(&self) -> bool {
        self.previous_stage() == Stage::Passed
    }

    /// Notes an outcome that is applied.
    pub(super) fn note_outcome(&self, status: Status) {
        let has_passed = self.passes(status) && self.has_turn();
        self.set(if has_passed { Stage::Passed } else { Stage::Failed });
    }

    /// Lets no command follow this attempt.
    pub(super) fn fail(&self) {
        self.set(Stage::Failed);
    }

    fn passes(&self, status: Status) -> bool {
        status == Status::Accepted || (status == Status::Rejected && self.rejection_passes)
    }

    fn previous_stage(&self) -> Stage {
        self.previous.as_ref().map_or(Stage::Passed, |previous| previous.0.lock().stage)
    }

    fn set(&self, stage: Stage) {
        let mut own = self.own.0.lock();
        if matches!(own.stage, Stage::Passed | Stage::Failed) {
            return;
        }

        own.stage = stage;
        if own.is_followed && matches!(stage, Stage::Passed | Stage::Failed) {
            self.ended.notify_one();
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.fail();
    }
}

impl Followers {
    pub(super) fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    /// Returns the command if it may go on towards its scripts. `has_turn` says that some of its family wait for theirs, as the previous
    /// command then usually does.
    pub(super) fn let_prepare(&mut self, command: Command, has_turn: impl FnOnce(&Command) -> bool) -> Option<Command> {
        let Some(link) = command.answer.link() else { return Some(command) };
        link.set(Stage::Undecided);

        match link.previous_stage() {
            Stage::Passed | Stage::Recorded(_) => Some(command),
            Stage::Undecided if has_turn(&command) => Some(command),
            stage => self.hold_back(command, stage),
        }
    }

    /// Returns the command if it may be decided for `batch`.
    pub(super) fn let_decide(&mut self, command: Command, batch: BatchNumber) -> Option<Command> {
        match command.answer.link().map_or(Stage::Passed, Link::previous_stage) {
            Stage::Passed => Some(command),
            Stage::Recorded(recorded) if recorded == batch => Some(command),
            stage => self.hold_back(command, stage),
        }
    }

    /// Removes the commands whose previous ones have ended, together with those behind them.
    pub(super) fn take_ready(&mut self) -> Vec<Queued> {
        let resumes = |command: &mut Command| {
            command.answer.link().is_none_or(|link| {
                let is_ready = matches!(link.previous_stage(), Stage::Passed | Stage::Failed | Stage::Resumed);
                if is_ready {
                    link.set(Stage::Resumed);
                }
                is_ready
            })
        };
        self.parked.extract_if(.., resumes).map(Queued::from).collect()
    }

    /// Always returns `None`.
    fn hold_back(&mut self, command: Command, previous: Stage) -> Option<Command> {
        if previous == Stage::Failed {
            command.answer.give_back();
        } else {
            if let Some(link) = command.answer.link() {
                link.set(Stage::Parked);
            }
            self.parked.push(command);
        }
        None
    }
}
