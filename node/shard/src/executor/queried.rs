//! The families whose commands may query, as far as a job or a batch is under way for them. Pure; owned by the executor's task.
//!
//! A query also rests on the entities that it has not found, so checking the versions of those that it returns is not enough. It
//! rests on all earlier changes of its family instead:
//!
//! 1. A job lays the changes in flight, and then its own, over the stored rows. A result that has queried counts only if the
//!    executor has recorded exactly those changes since the job began.
//! 2. Its group gets a read record for one changed entity of each earlier command in flight, a *witness*. If that command is
//!    dropped, the witness has another version, and the group is dropped too. So a command that has both queried and written is a
//!    witness for all before it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use hashbrown::HashMap;

use berth_node_entity::family::{Changed, LastState, Member};
use berth_shared::entity_permits::root_of;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};

use super::ahead::Place;
use super::verdict::View;

/// By their roots. Bounded by the commands in jobs and in flight.
#[derive(Debug, Default)]
pub(super) struct Queried(HashMap<EntityKey, Family>);

#[derive(Debug)]
struct Family {
    /// Dangles once the family has had a change that its latest job has not foreseen.
    job: Weak<()>,
    /// The number of that job's changes that are recorded.
    changes: usize,
    witnesses: Vec<EntityKey>,
    /// The entities that were in flight when that job began. They keep their rows for the next one.
    in_flight: BTreeMap<EntityKey, Arc<Changed>>,
}

/// The entities of one family that are ahead of the store, as a job sees them.
pub(super) struct Overlay {
    entities: BTreeMap<EntityKey, Arc<Changed>>,
    next: Place,
}

impl Queried {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Voids the queries of all jobs that have begun.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Begins a job for a family with these entities in flight. It voids the queries of the family's earlier jobs.
    pub(super) fn begin_job(&mut self, root: EntityKey, ahead: &[(&EntityKey, &View)]) -> Overlay {
        let (known, job) = (self.0.remove(&root), Arc::new(()));
        let changed = |key: &EntityKey, view: &View| {
            let cached = known.as_ref().and_then(|family| family.in_flight.get(key));
            cached.filter(|it| it.member.version == view.version).cloned().unwrap_or_else(|| changed_of(key, view))
        };
        let in_flight: BTreeMap<_, _> = ahead.iter().map(|(key, view)| ((*key).clone(), changed(key, view))).collect();
        // Nobody has noted which of them belong to one command.
        let witnesses = known.map_or_else(|| in_flight.keys().cloned().collect(), |family| family.witnesses);
        let entities = if planted::is(Bug::QuerySkipsSpeculation) { BTreeMap::new() } else { in_flight.clone() };
        self.0.insert(root, Family { job: Arc::downgrade(&job), changes: 0, witnesses, in_flight });
        Overlay { entities, next: Place { job, changes: 0 } }
    }

    /// True if a query at this place has seen the entity's family as it is now.
    pub(super) fn is_current(&self, key: &EntityKey, place: &Place) -> bool {
        self.0.get(&root_of(key)).is_some_and(|family| family.is_at(place)) || planted::is(Bug::KeepStaleJob)
    }

    /// The witnesses for the next query in the entity's family. Those that are no longer in flight do not count.
    pub(super) fn witnesses(&self, key: &EntityKey) -> &[EntityKey] {
        self.0.get(&root_of(key)).map_or(&[], |family| &family.witnesses)
    }

    /// Notes a decision that changes this entity, and perhaps relatives. `place` is set if a job has made it.
    pub(super) fn note_change(&mut self, key: &EntityKey, place: Option<&Place>, has_queried: bool) {
        let Some(family) = self.0.get_mut(&root_of(key)) else { return };
        if place.is_some_and(|place| family.is_at(place)) {
            family.changes += 1;
        } else {
            family.job = Weak::new();
        }
        if has_queried {
            family.witnesses.clear();
        }
        if !family.witnesses.contains(key) {
            family.witnesses.push(key.clone());
        }
    }

    /// Forgets the families for which nothing is under way any more.
    pub(super) fn prune(&mut self, is_in_flight: impl Fn(&EntityKey) -> bool) {
        self.0.retain(|_, family| {
            family.witnesses.retain(&is_in_flight);
            family.job.strong_count() > 0 || !family.witnesses.is_empty()
        });
    }
}

impl Family {
    fn is_at(&self, place: &Place) -> bool {
        self.job.as_ptr() == Arc::as_ptr(&place.job) && self.changes == place.changes
    }
}

impl Overlay {
    pub(super) fn get(&self, key: &EntityKey) -> Option<&Changed> {
        self.entities.get(key).map(|changed| &**changed)
    }

    pub(super) fn of_kind(&self, kind: &str) -> Vec<Arc<Changed>> {
        self.entities.values().filter(|changed| changed.key.kind() == kind).cloned().collect()
    }

    /// Returns the place of the job's next decision, and moves past it if it has changes.
    pub(super) fn advance(&mut self, has_changes: bool) -> Place {
        let place = self.next.clone();
        self.next.changes += usize::from(has_changes);
        place
    }

    /// Lets later queries of the job see the entity like this.
    pub(super) fn change(&mut self, key: &EntityKey, view: &View) {
        self.entities.insert(key.clone(), changed_of(key, view));
    }
}

fn changed_of(key: &EntityKey, view: &View) -> Arc<Changed> {
    let member =
        Member { version: view.version, life: view.life, state: view.state.clone(), last: LastState::NotLoaded };
    Arc::new(Changed::new(key.clone(), member))
}
