//! Takes the stored state of a script's entity through a new deployment: its `migrate`, its schema and its `due`. No script folds
//! stored events, so only a migration changes a state.

use std::collections::BTreeSet;

use berth_node_entity::Timestamp;
use berth_node_entity::erased::{Kind, State};
use berth_node_entity::script::ScriptKind;
use berth_node_shard::executor::scripts::migration_step::{SLICE_BYTES, SLICE_EVENTS, Step, replayable};
use berth_shared::key::EntityKey;
use berth_shared::schema::Forms;

use super::states::Before;
use super::{Checks, Plan, Walk};
use crate::Error;
use crate::difference::named;
use crate::findings::{Check, Finding, Level};
use crate::folding::{self, Fault, Folded};
use crate::pointer::without_keys;

impl Walk<'_> {
    /// The state that the new deployment would work with.
    pub(super) fn migrated(
        &self,
        script: &ScriptKind,
        key: &EntityKey,
        stored: State,
    ) -> Result<Result<State, Fault>, Error> {
        self.progress.add(0, 0)?;
        let state = match Step::of(script, &stored) {
            Step::Keep if script.definition().is_removed => Ok(stored),
            Step::Keep => script.check_state(&stored).map(|()| stored),
            Step::Replay => return self.replayed(script, key),
            Step::Convert => script.migrate(&stored).map(|accepted| accepted.state),
        };
        Ok(state.map_err(Fault::from))
    }

    /// What the running deployment makes of the stored state.
    pub(super) fn before_deployment(&self, plan: &Plan, key: &EntityKey, stored: &State) -> Result<Before, Error> {
        let Some(script) = plan.replaced.as_ref().and_then(|kind| kind.script()) else { return Ok(Before::Unknown) };
        let state = self.migrated(script, key, stored.clone())?;
        let folded: Result<Folded, Fault> = state.and_then(|state| folding::finish(script, &state, false));
        Ok(folded.map_or_else(|fault| Before::Failed(Some(fault)), Before::Folded))
    }

    fn replayed(&self, script: &ScriptKind, key: &EntityKey) -> Result<Result<State, Fault>, Error> {
        let (mut state, mut next) = (script.initial(), Some(0));
        while let Some(after) = next
            && let Some(page) = self.shard.store.events(self.shard.id, key, after, SLICE_EVENTS, SLICE_BYTES)?
        {
            self.progress.add(0, 0)?;
            let events = match replayable(script, &page.events) {
                Ok(events) => events,
                Err(error) => return Ok(Err(error.into())),
            };
            for (event, stored) in events.iter().zip(page.events.into_iter().filter(|event| !event.is_creation())) {
                if let Err(error) = script.check_stored_event(event) {
                    return Ok(Err(Fault::of_stored_event(error, stored.event_type, stored.version)));
                }
            }
            (state, next) = match script.replay(&state, &events) {
                Ok(state) => (state, page.next),
                Err(error) => return Ok(Err(error.into())),
            };
        }
        Ok(script.check_state(&state).map(|()| state).map_err(Fault::from))
    }
}

impl Checks {
    /// These are only notes, because such a state stays usable. A library's message may quote data, so it counts as a value.
    pub(super) fn find_broken_refinements(&self, (plan, script): (&Plan, &ScriptKind), key: &EntityKey, state: &State) {
        let note = |text: String| Finding::new(Level::Note, Check::State, text);
        let broken = script.broken_refinements(state, Timestamp::from_micros(self.now_micros));
        let broken = broken.unwrap_or_else(|error| {
            let text = "a refinement throws or passes a limit on the state, so commands that change it may fail";
            self.findings.add(key, note(text.to_owned()).with_values(error.to_string()));
            Vec::new()
        });
        let mut reported = BTreeSet::new();
        for violation in broken {
            let pointer = without_keys(&violation.pointer, Forms::new(plan.outline.state_schema()));
            let text = format!("the state breaks a refinement of its schema at {}", named(&pointer));
            let finding = note(text).at(&pointer);
            if reported.insert(pointer) {
                self.findings
                    .add(key, finding.with_values(format!("{}: {}", named(&violation.pointer), violation.detail)));
            }
        }
    }
}
