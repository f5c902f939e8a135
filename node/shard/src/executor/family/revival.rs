//! The executor's part in an undeletion: the state with which one entity returns, and the decision that appends it as a summary. The
//! state is loaded beforehand, because that may take a fold of the whole history.

use std::sync::Arc;

use smallvec::SmallVec;

use berth_node_entity::Message;
use berth_node_entity::erased::{self, STATE_BYTES_MAX};
use berth_node_entity::family::{LastState, Life};
use berth_node_entity::reclaiming::reclaim;
use berth_node_storage::record::{EventBody, Outcome, SUMMARY, Status};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::FORBIDDEN;
use berth_shared::views::undeletion_view::Reason;

use crate::Shard;
use crate::executor::ahead::Revival;
use crate::executor::command::{Action, Command};
use crate::executor::family::kin::Kin;
use crate::executor::family::last_states;
use crate::executor::scripts::replay_turns::ReplayTurns;
use crate::executor::undecided::{Stop, Undecided};
use crate::executor::verdict::{Verdict, View};
use crate::state::agenda::{Envelope, Undeletion};
use crate::state::summary::Undeleted;

const UNDELETING: &str = "the entity or a relative is being undeleted, and nothing was written; try again";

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
            let expiry = kind.expires_at(&state)?;

            kind.weigh(&mut state, Some(json.len()));
            let metadata = Undeleted::new(&*kind, &undeletion.principal, reclaimed).encode();
            Ok::<_, erased::Error>(Revival { undeletion, tombstone, kind, state, json, expiry, metadata })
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

        let events = SmallVec::from([EventBody { event_type: SUMMARY.into(), data: revival.json.clone() }]);
        let (state, json) = (revival.state.clone(), Some(revival.json.clone()));
        Ok(Verdict { events, state, json, deleted: false, ..unchanged })
    }
}

impl Command {
    /// Holds up a command whose outcome rests on a deletion that is being undone. A refusal would be stored for its retries, a
    /// deletion would be acknowledged and then overridden, and a new entity would take the id for good.
    ///
    /// Erasures and the deletions of ancestors go on, and end the undeletion.
    pub(in crate::executor) fn check_undeletion(
        &self,
        view: &View,
        verdict: &Verdict,
        shard: &Shard,
    ) -> Result<(), Undecided> {
        // An expired descendant stays until its ancestor is back, which would otherwise reject the reactions to its deletion.
        let is_returning = |key: EntityKey| {
            let tombstone = shard.resident(&key).filter(|it| it.deleted).map(|it| it.version);
            tombstone.is_some_and(|version| shard.machine().agenda.is_undeleting(&key, version))
        };
        if matches!(self.action, Action::Expire) && self.key.ancestors().any(is_returning) {
            return Err(Undecided::Delayed(UNDELETING));
        }

        let may_wait = matches!(self.action, Action::Run(_) | Action::Delete) && self.sweep().is_none();
        // A stranger learns nothing about the entity.
        if !may_wait || verdict.erases() || verdict.outcome.reason == FORBIDDEN {
            return Ok(());
        }

        // The command's entity comes first, and then its ancestors.
        let relatives = verdict.relatives.iter().map(|relative| (&relative.seen.key, &relative.seen.view));
        let mut seen = [(&self.key, view)].into_iter().chain(relatives);
        let found = seen.find(|(key, it)| it.deleted && shard.machine().agenda.is_undeleting(key, it.version));
        let Some((returning, _)) = found else { return Ok(()) };

        let is_within = |key: &EntityKey| key.lineage().any(|it| it == *returning);
        let is_refused = verdict.outcome.status != Status::Accepted;
        if self.internal.is_none() {
            return if is_refused || is_within(&self.key) { Err(Undecided::Penalized(UNDELETING)) } else { Ok(()) };
        }

        // It may be a reaction to the deletion, which must stay rejected, as `Revival::covers` assumes.
        let sender = self.envelope().and_then(Envelope::sender);
        let may_be_reaction = view.deleted && sender.is_some_and(|sender| is_within(&sender));
        let creates = view.deleted && !verdict.events.is_empty();
        if creates || (is_refused && !may_be_reaction) { Err(Undecided::Delayed(UNDELETING)) } else { Ok(()) }
    }
}
