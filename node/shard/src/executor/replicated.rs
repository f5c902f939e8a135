//! Decides merges, deletions and erasures of replicated kinds. None of them runs a kind's code, so no kind can hold them up.

use std::sync::Arc;

use bytes::Bytes;

use berth_node_entity::erased::{self, State};
use berth_node_entity::uniqueness::WantedChanges;
use berth_node_storage::record::{EventBody, Fingerprint, KeyOrigin, Outcome, RequestKey, Scope};
use berth_node_storage::store;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use berth_shared::protocol::message::Precondition;
use berth_shared::replicated::{self, MERGED, Origin, Step};

use super::batching::Undecided;
use super::{Executor, Loaded};
use crate::executor::command::{Action, Ahead, Answer, Command};
use crate::executor::decide::{Verdict, View};
use crate::executor::queued::Queued;

impl Executor {
    /// Reads the shard's origin once per term, if one of the next `count` commands needs it.
    pub(super) async fn load_origin(&mut self, count: usize) -> Result<(), store::Error> {
        let is_replicated = |command: &Command| command.kind.is_replicated();
        if self.origin.is_none() && self.queue.upcoming(count).filter_map(Queued::command).any(is_replicated) {
            self.origin = Some(Origin(self.shard.origin(self.config.cluster).await?));
        }
        Ok(())
    }

    /// The origin for a command of a replicated kind; `None` for other kinds.
    pub(super) fn origin_for(&self, command: &Command) -> Result<Option<Origin>, Undecided> {
        if !command.kind.is_replicated() {
            return Ok(None);
        }
        // Replicas of an earlier release would not see that a tombstone with a generation erases.
        if !self.config.version.allows(ClusterVersion::REPLICATED_KINDS) {
            let detail = "replicated kinds work once all nodes and gateways run a release that has them";
            return Err(Undecided::Failed(Code::Unavailable, detail));
        }
        // A command that was queued during the load is decided with the next batch.
        self.origin.map(Some).ok_or(Undecided::Later)
    }

    /// If a merge brings an erasure and later writes, returns a merge of the erasure alone, to be decided just before it. The store,
    /// the feed and the archive all expect an erasure to be the last event of its record.
    pub(super) fn erasure_before(&self, command: &Command, loaded: &Loaded) -> Option<Command> {
        let Action::Merge(theirs) = &command.action else { return None };
        let ours = self.view(command, loaded)?.ok()?.state.replicated()?.generation();
        if theirs.is_empty() || theirs.generation().erasures <= ours.erasures {
            return None;
        }
        let number = self.seams.random.next_u128().to_le_bytes();
        Some(Command {
            key: command.key.clone(),
            kind: command.kind.clone(),
            action: Action::Merge(Arc::new(replicated::State::empty(theirs.generation()))),
            precondition: Precondition::None,
            principal: command.principal.clone(),
            request: RequestKey { scope: Scope(number), fingerprint: Fingerprint(number), origin: KeyOrigin::Internal },
            client: None,
            ahead: Ahead::default(),
            other_scope: None,
            other_fingerprint: None,
            request_id: command.request_id,
            attempt: 1,
            wants_state: false,
            deadline: command.deadline,
            answer: Answer::new(|_| {}),
            internal: None,
            sequence: None,
        })
    }
}

/// Merges another region's state. The reply is `{"changed":true,"diverged":false}`.
pub(super) fn merge(view: &View, command: &Command, theirs: &replicated::State) -> Result<Verdict, erased::Error> {
    let ours = view.state.replicated().ok_or(erased::Error::Foreign(command.kind.name()))?;
    let mut step =
        if planted::is(Bug::MergeIgnoresVectors) { ours.merge_ignoring_vectors(theirs) } else { ours.merge(theirs) }?;
    if planted::is(Bug::MergeAlwaysWrites) && step.is_none() && !ours.is_empty() {
        step = Some(Step {
            events: vec![EventBody { event_type: MERGED.into(), data: "{}".into() }],
            state: ours.clone(),
        });
    }
    let reply = format!(r#"{{"changed":{},"diverged":{}}}"#, step.is_some(), ours.has_diverged_from(theirs));
    let outcome = Outcome { reply: Bytes::from(reply), ..Outcome::done() };
    Ok(match step {
        Some(step) => Verdict { outcome, ..verdict_of(step) },
        None => Verdict::without_events(view, outcome),
    })
}

/// The verdict of a merge, a deletion or an erasure. It has no view, because making one would run the kind's code.
pub(super) fn verdict_of(Step { events, state }: Step) -> Verdict {
    let (deleted, state) = (state.is_empty(), State::of_replicated(state));
    Verdict {
        outcome: Outcome::done(),
        events: events.into(),
        state,
        deleted,
        json: None,
        calls: Vec::new(),
        messages: Vec::new(),
        wanted: WantedChanges::default(),
        relatives: Vec::new(),
        refuser: None,
        guard_failure: None,
        overfills_entity: false,
    }
}
