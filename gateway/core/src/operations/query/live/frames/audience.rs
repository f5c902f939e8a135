//! The end users who may see one version of an entity, and which of its states each of them gets. Nodes have reduced those
//! states, so the gateway only chooses among them. Pure.

use std::collections::BTreeMap;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::{Added, AddingRule, Additions, Readers, User, is_shown};
use berth_shared::protocol::query::FieldPath;
use bytes::Bytes;

use super::Snapshot;

/// It belongs to a snapshot with the fields that every reader sees.
#[derive(Debug)]
pub(super) struct Audience {
    readers: Readers,
    /// The three are as in [`Added`], and empty unless the kind's rules add fields.
    shown: Vec<String>,
    rules: Vec<AddingRule>,
    states: BTreeMap<Additions, Bytes>,
}

impl Audience {
    pub(super) fn new(readers: Readers, Added { shown, rules, states }: Added) -> Self {
        let states = states.into_iter().map(|(additions, state)| (additions, state.into())).collect();
        Self { readers, shown, rules, states }
    }

    /// The additions of a user, or `None` if the user may not read the entity.
    pub(super) fn judge(&self, principal: &Principal, key: &EntityKey) -> Option<Additions> {
        let user = User { principal: &principal.name, claims: &principal.claims };
        let includes = |readers: &Readers| readers.include(user, key.id());
        includes(&self.readers).then(|| self.rules.iter().map(|rule| includes(&rule.readers)).collect())
    }

    /// What a user who was judged so sees of the audience's `snapshot`. `None` if the node has not sent that state.
    pub(super) fn seen(&self, judged: Option<Additions>, snapshot: &Snapshot) -> Option<Snapshot> {
        match (judged, snapshot) {
            (None, _) => Some(Snapshot::Absent),
            (Some(additions), Snapshot::State(tag, _)) if additions != Additions::NONE => {
                self.states.get(&additions).map(|state| Snapshot::State(*tag, state.clone()))
            }
            (Some(_), snapshot) => Some(snapshot.clone()),
        }
    }

    /// True if the kind's rules add fields, and a reader with these additions does not see this one.
    pub(super) fn hides(&self, additions: Additions, field: &FieldPath) -> bool {
        let mut holding = self.rules.iter().enumerate().filter(|(place, _)| additions.has(*place));
        !self.rules.is_empty()
            && !is_shown(field, &self.shown)
            && !holding.any(|(_, rule)| is_shown(field, &rule.fields))
    }
}
