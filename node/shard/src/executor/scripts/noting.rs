//! Tells a node's workers how a job's commands leave their entities, so that they can run the relatives of later commands without
//! waiting. It does not learn which results are committed, because the states serve only for guesses.

use std::sync::Arc;

use berth_node_entity::script::Host;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use crate::executor::ahead::Prepared;
use crate::executor::verdict::{Relative, View};

pub(in crate::executor) struct Noter {
    host: Arc<Host>,
    /// As at the start of the job. After a further erasure, the job's states must not be kept.
    erasures: u64,
}

impl Noter {
    pub(super) fn new(host: &Arc<Host>) -> Self {
        Self { host: host.clone(), erasures: host.erasures() }
    }

    /// `view` is the command's own entity after it.
    pub(super) fn note(&self, key: &EntityKey, view: &View, prepared: &Prepared) {
        let (kind, before) = &prepared.basis;
        let mut notes = Vec::new();
        if let Some(script) = kind.script().filter(|_| view.version != before.version) {
            notes.extend(script.note(key, view.exists().then_some((view.version, &view.state)), false));
        }

        let own = prepared.own.as_ref().and_then(|own| own.result.as_ref().ok());
        for Relative { seen, change, .. } in own.iter().flat_map(|own| &own.verdict.relatives) {
            let existing = match change {
                Some(change) if change.deleted => None,
                Some(change) => Some((seen.view.version + change.events.len() as Version, &change.state)),
                None if prepared.has_asked => seen.view.exists().then_some((seen.view.version, &seen.view.state)),
                None => continue,
            };
            notes.extend(seen.kind.script().and_then(|script| script.note(&seen.key, existing, prepared.has_asked)));
        }
        self.host.remember(self.erasures, notes);
    }
}
