//! Pairs what some end users see of a kind before a release with what they see after it. Pure.

use std::sync::LazyLock;

use berth_shared::schema::{Forms, Schema};
use serde_json::{Value, json};

use crate::check::exposure::{covers, who_of};
use crate::outline::Outline;

/// The description of a kind that shows nothing.
static NOTHING: LazyLock<Value> = LazyLock::new(|| json!({ "state": { "type": "object" } }));

/// The parts that all readers see after a release, or those that one read rule adds.
pub(crate) struct View<'a> {
    /// The users of that rule. `None` for all readers.
    users: Option<&'a str>,
    /// The descriptions of all that these users have seen for certain.
    before: Vec<&'a Value>,
    /// A description with `state` and `events`.
    pub(crate) after: &'a Value,
}

impl<'a> View<'a> {
    /// It is empty if `after` has no rules.
    pub(crate) fn all(before: &'a Outline, after: &'a Outline) -> Vec<Self> {
        let of_all =
            (!after.shown.is_null()).then(|| Self { users: None, before: vec![common(before)], after: &after.shown });
        of_all.into_iter().chain(Self::of_rules(before, after)).collect()
    }

    /// Only the views of the read rules that add something.
    pub(crate) fn of_rules(before: &'a Outline, after: &'a Outline) -> impl Iterator<Item = Self> {
        after.additions.iter().map(move |(users, added)| {
            let earlier = before.additions.iter().filter(|(old, _)| covers(old, users, false)).map(|(_, added)| added);
            Self { users: Some(users.as_str()), before: earlier.chain([common(before)]).collect(), after: added }
        })
    }

    pub(crate) fn old_state(&self) -> Forms<'a> {
        Forms::of(self.before.iter().map(|&shown| Schema::new(&shown["state"])))
    }

    pub(crate) fn new_state(&self) -> Forms<'a> {
        Forms::new(&self.after["state"])
    }

    pub(crate) fn old_event(&self, event_type: &str) -> Forms<'a> {
        Forms::of(self.before.iter().map(|&shown| Schema::new(&shown["events"][event_type])))
    }

    /// The name for `--accept` of showing a part, such as `state/card`. Accepting a rule accepts what it adds.
    pub(crate) fn name(&self, part: &str) -> String {
        self.users.map_or_else(|| part.to_owned(), |users| format!("read/{users}/{part}"))
    }

    pub(crate) fn who(&self) -> String {
        self.users.map_or_else(|| "end users".to_owned(), who_of)
    }
}

/// The description of what all readers see.
fn common(outline: &Outline) -> &Value {
    if outline.shown.is_null() { LazyLock::force(&NOTHING) } else { &outline.shown }
}
