//! Finds the values that stored states lose to another schema of the same state version, although nothing migrates them. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde_json::Value;

use berth_types::schema::Forms;

use super::defaults::{self, Filled};
use super::places::{Path, values_at};
use super::{Definition, newer};

/// The places at which a deployment puts values at risk. Only the states can tell whether they have any there.
#[derive(Clone, Debug, Default)]
pub struct Losses {
    /// The fields that become optional, so that their default is no longer filled in.
    unfilled: Vec<Filled>,
    /// The [newer fields](newer) that Berth cannot put back if `evolve` leaves them out, each with its defaults.
    forgettable: Vec<(Path, Vec<Value>)>,
}

/// The way in which a state loses a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// At once, because the value was a default.
    Unfilled,
    /// When `evolve` builds its object anew.
    Forgettable,
}

impl Losses {
    pub fn between(before: &Definition, after: &Definition) -> Self {
        if before.state_version != after.state_version || before.state == after.state {
            return Self::default();
        }

        let mut unfilled = before.defaults(before.state_version);
        unfilled.retain(|field| field.schema_in(&after.state).is_some() && !field.is_required_by(&after.state));

        let newer = newer::between(&before.state, &after.state).into_iter();
        let forgettable = newer.filter(|field| field.is_nested || field.is_in_union).map(|field| {
            let defaults = defaults_at(&before.state, &field.place);
            (field.place, defaults)
        });
        Self { unfilled, forgettable: forgettable.collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.unfilled.is_empty() && self.forgettable.is_empty()
    }

    /// The places at which this stored state has such values. A newer field that equals its default gets that again later.
    pub fn of(&self, state: &[u8]) -> BTreeSet<(Loss, Path)> {
        if self.is_empty() {
            return BTreeSet::new();
        }

        let text = String::from_utf8_lossy(state);
        let is_lacking = |field: &&Filled| matches!(defaults::fill(std::slice::from_ref(*field), &text), Cow::Owned(_));
        let unfilled = self.unfilled.iter().filter(is_lacking).map(|field| (Loss::Unfilled, field.place()));

        let state: Value = serde_json::from_str(&text).unwrap_or_default();
        let forgettable = self.forgettable.iter().filter(|(place, defaults)| {
            values_at(&state, place).into_iter().any(|value| !value.is_null() && !defaults.contains(value))
        });
        unfilled.chain(forgettable.map(|(place, _)| (Loss::Forgettable, place.clone()))).collect()
    }
}

fn defaults_at(schema: &Value, place: &Path) -> Vec<Value> {
    let forms = place.iter().fold(Forms::new(schema), |forms, name| match name {
        Some(name) => forms.member(name),
        None => forms.unnamed(),
    });
    forms.iter().filter_map(|form| form.json().get("default").cloned()).collect()
}
