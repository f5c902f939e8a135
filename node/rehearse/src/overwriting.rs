//! Tells a conversion from an accident, if a function `migrate` gives a place another value. The function runs again on states in which
//! the old value is [varied](Variation). If the result is always the same, that value is overwritten. Scripts block.

use berth_node_entity::erased::{Error, State};
use berth_node_entity::script::ScriptKind;
use berth_shared::schema::Forms;
use serde_json::Value;

use crate::pointer::segments;
use crate::variation::Variation;

/// One entity that a function `migrate` converts.
pub(crate) struct Migration<'a> {
    pub(crate) script: &'a ScriptKind,
    pub(crate) stored: &'a State,
    /// The entity's state, before and after.
    pub(crate) states: [&'a Value; 2],
    /// The schema of the old state.
    pub(crate) forms: Forms<'a>,
}

impl Migration<'_> {
    /// True if the result owes nothing to the old value at this exact pointer. It fails only if no script can run now.
    pub(crate) fn ignores(&self, pointer: &str) -> Result<bool, Error> {
        let [old, new] = self.states;
        // The key of a map has no pointer.
        let Some((value, forms)) = self.value_at(pointer) else { return Ok(false) };

        for variation in [Variation::Similar].into_iter().chain(Variation::EXTREMES) {
            let mut other = old.clone();
            if let Some(place) = other.pointer_mut(pointer) {
                *place = variation.apply(value, &Forms::new(&Value::Null), &forms);
            }
            match self.script.migrate_in_place_of(self.stored, other.to_string()) {
                Ok(json) if serde_json::from_str::<Value>(&json).is_ok_and(|result| result == *new) => {}
                Err(error) if error.is_passing() => return Err(error),
                // A function that fails for another value has read it too.
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    fn value_at(&self, pointer: &str) -> Option<(&Value, Forms<'_>)> {
        segments(pointer).try_fold((self.states[0], self.forms.clone()), |(value, forms), name| match value {
            Value::Array(items) => Some((items.get(name.parse::<usize>().ok()?)?, forms.items())),
            _ => Some((value.get(&name)?, forms.member(&name))),
        })
    }
}
