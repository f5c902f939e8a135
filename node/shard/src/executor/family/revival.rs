//! The executor's part in an undeletion: the state with which one entity returns, and the decision that appends it as a summary. The
//! state is loaded beforehand, because that may take a fold of the whole history.

use std::sync::Arc;

use bytes::Bytes;
use smallvec::smallvec;

use berth_node_entity::Message;
use berth_node_entity::erased::{self, Kind, STATE_BYTES_MAX, State};
use berth_node_entity::family::{LastState, Life};
use berth_node_entity::reclaiming::reclaim;
use berth_node_storage::record::{EventBody, Outcome, SUMMARY, Status};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::views::undeletion_view::Reason;

use super::kin::{Kin, Stop};
use super::last_states;
use crate::Shard;
use crate::executor::Executor;
use crate::executor::batching::Undecided;
use crate::executor::command::Command;
use crate::executor::decide::{Verdict, View};
use crate::executor::scripts::replay_turns::ReplayTurns;
use crate::state::agenda::Undeletion;
use crate::state::summary::Undeleted;

/// The return of one entity: of the one that an operator has named, or of a descendant.
#[derive(Debug)]
pub struct Revival {
    undeletion: Undeletion,
    /// The version of the entity's own tombstone.
    tombstone: Version,
    /// The code for which the state was migrated.
    pub(in crate::executor) kind: Arc<dyn Kind>,
    state: State,
    json: Bytes,
    pub(in crate::executor) metadata: Bytes,
}

/// Why there is no revival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Lasting(Reason),
    /// Another attempt may succeed.
    Passing,
}

/// Loads the revivals of one undeletion.
pub(crate) struct Reviver<'a> {
    shard: &'a Shard,
    undeletion: &'a Undeletion,
    turns: ReplayTurns,
}

impl<'a> Reviver<'a> {
    pub(crate) fn new(shard: &'a Shard, undeletion: &'a Undeletion) -> Self {
        Self { shard, undeletion, turns: ReplayTurns::default() }
    }

    pub(crate) async fn load(&self, key: &EntityKey, tombstone: Version) -> Result<Revival, Obstacle> {
        let (registry, seams) = (self.shard.registry(), self.shard.seams());
        let kind = registry.get(key.kind()).cloned().ok_or(Obstacle::Lasting(Reason::UnknownKind))?;

        let before = tombstone.saturating_sub(1);
        let last = last_states::load(self.shard, seams, &self.turns, key.clone(), kind.clone(), before).await;
        let state = match last.map_err(Obstacle::of)? {
            Some(LastState::Known(state)) => state,
            Some(_) => return Err(Obstacle::Lasting(Reason::Unreadable)),
            None => return Err(Obstacle::Passing),
        };

        let (key, undeletion) = (key.clone(), self.undeletion.clone());
        let prepare = move || {
            let held = registry.unique_fields(key.kind()).map(|fields| fields.held(&key, &state)).transpose()?;
            let reclaimed: Vec<_> = held.into_iter().flatten().map(|(field, _)| field.to_owned()).collect();
            let mut state = reclaim(&*kind, state, &reclaimed)?;
            let json = kind.state_json(&state)?;

            // The decision would fail too, but only after the descendants have returned.
            if let Some(script) = kind.script().filter(|_| !reclaimed.is_empty()) {
                script.check_state(&state)?;
            }
            kind.due(&state)?;

            kind.weigh(&mut state, Some(json.len()));
            let metadata = Undeleted::new(&*kind, &undeletion.principal, reclaimed).encode();
            Ok::<_, erased::Error>(Revival { undeletion, tombstone, kind, state, json, metadata })
        };
        let revival = seams.spawner.blocking(prepare).await.map_err(Obstacle::of)?;
        if revival.json.len() > STATE_BYTES_MAX { Err(Obstacle::Lasting(Reason::Unreadable)) } else { Ok(revival) }
    }
}

impl Obstacle {
    /// The error itself is dropped, because it may quote the entity's data.
    fn of(error: erased::Error) -> Self {
        if error.is_passing() { Self::Passing } else { Self::Lasting(Reason::Unreadable) }
    }
}

impl Revival {
    /// True for a message to an entity that returns with this one. Such a reaction to the deletion was rejected, so the state of its
    /// receiver still counts the sender.
    pub(in crate::executor) fn covers(&self, message: &Message) -> bool {
        let receiver = EntityKey::new(&message.kind, &message.id);
        receiver.is_ok_and(|receiver| receiver.lineage().any(|key| key == self.undeletion.entity))
    }
}

impl Kin<'_> {
    /// Changes nothing if the entity has returned already, if its parent has not, or if the undeletion no longer counts. So a step
    /// can be repeated.
    pub(in crate::executor) fn revive(
        &mut self,
        view: &View,
        command: &Command,
        revival: &Revival,
    ) -> Result<Verdict, Stop> {
        let Undeletion { entity, version, .. } = &revival.undeletion;
        let mut is_due = view.deleted && view.version == revival.tombstone;
        for key in command.key.ancestors() {
            let ancestor = &self.see(&key)?.view;
            is_due &= if key == *entity { ancestor.version == *version } else { ancestor.life == Life::Exists };
        }

        let unchanged = Verdict::without_events(view, Outcome::done());
        if !is_due {
            return Ok(unchanged);
        }
        if !Arc::ptr_eq(&revival.kind, &command.kind) {
            return Ok(Verdict::refused(view, Status::VersionMismatch, "the kind's code was replaced", ""));
        }

        let events = smallvec![EventBody { event_type: SUMMARY.into(), data: revival.json.clone() }];
        let (state, json) = (revival.state.clone(), Some(revival.json.clone()));
        Ok(Verdict { events, state, json, deleted: false, ..unchanged })
    }
}

impl Executor {
    /// Keeps the timers and messages of an entity that has returned, until its ancestors have too.
    pub(in crate::executor) fn check_undeletion(
        &self,
        view: &View,
        command: &Command,
        verdict: &Verdict,
    ) -> Result<(), Undecided> {
        let is_orphan = verdict.outcome.status == Status::NotFound && view.exists();
        if is_orphan && command.internal.is_some() && self.shard.machine().agenda.is_undeleting_above(&command.key) {
            return Err(Undecided::Delayed("an ancestor is being undeleted"));
        }
        Ok(())
    }
}
