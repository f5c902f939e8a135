//! Describes apart what every reader sees and what each rule adds, so that releases can be compared. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Access, Names, described};

impl Access {
    /// Like [`Self::description`], without the additions of rules. `whole` is the kind's own description.
    pub fn common_description(&self, whole: &Value) -> Value {
        described(whole, &self.names, &[], |command| self.runners.contains_key(command))
    }

    /// The schemas of the `state` and the `events` that rules add, by the [names](super::Audience::names) of their users.
    pub fn added_descriptions(&self, whole: &Value) -> BTreeMap<String, Value> {
        let mut added = BTreeMap::<String, Names>::new();
        for addition in self.additions() {
            let names = added.entry(addition.users.names().concat()).or_default();
            *names = names.with([&addition.names]);
        }

        let describe = |(users, names): (String, Names)| {
            let parts = described(whole, &names, &[], |_| false);
            (users, json!({ "state": parts["state"], "events": parts["events"] }))
        };
        added.into_iter().map(describe).collect()
    }
}
