//! Compares what two releases declare about a kind. It needs no data.

use berth_node_entity::script::ignored_fields;
use berth_shared::protocol::query::{Definition, Layout, TypedField};
use berth_shared::views::release_view::for_shell;

use super::{Plan, exposure, losses};
use crate::Arguments;
use crate::findings::{Check, Finding, Findings, Level};
use crate::outline::{Outline, names};

impl Plan {
    pub(super) fn compare_declarations(&mut self, arguments: &Arguments, findings: &Findings) {
        let (kind, nothing) = (self.kind.name(), Outline::default());
        for text in self.before.iter().flat_map(|before| notes(before, &self.outline, self.kind.script().is_some())) {
            findings.add_to_kind(kind, Finding::new(Level::Note, Check::Declaration, text));
        }
        if let Some(text) = self.before.as_ref().and_then(|before| shorter_retention(before, &self.outline)) {
            let finding = to_review(Check::History, &text, &format!("{kind}/retention"), arguments);
            findings.add_to_kind(kind, finding.clone());
            self.trimming = Some(finding);
        }
        if let Some(text) = self.before.as_ref().and_then(|before| earlier_forgetting(before, &self.outline)) {
            findings.add_to_kind(kind, to_review(Check::History, &text, &format!("{kind}/forget"), arguments));
        }
        for exposure in exposure::between(self.before.as_ref().unwrap_or(&nothing), &self.outline) {
            let mut finding = to_review(Check::Access, &exposure.text, &format!("{kind}/{}", exposure.name), arguments);
            finding.pointer = exposure.pointer();
            findings.add_to_kind(kind, finding.clone());
            self.exposures.push((exposure, finding));
        }
    }
}

/// The finding for a change that `--accept` knows by this name.
pub(super) fn to_review(check: Check, text: &str, name: &str, arguments: &Arguments) -> Finding {
    if arguments.accepts(name) {
        return Finding::new(Level::Note, check, format!("{text}, which is accepted"));
    }
    Finding::new(Level::Review, check, format!("{text}; if that is intended, pass --accept {}", for_shell(name)))
}

fn notes(before: &Outline, after: &Outline, is_script: bool) -> Vec<String> {
    let only_in = |one: &Outline, other: &Outline, part: &str| -> Vec<String> {
        let all = names(&one.description[part]);
        all.filter(|name| other.description[part].get(name).is_none()).map(str::to_owned).collect()
    };
    let mut notes = losses::of_end_users(before, after);
    // Replicas need no script to apply its events.
    for name in only_in(after, before, "events").into_iter().filter(|_| !is_script) {
        notes.push(format!(
            "the previous release cannot read the new event {name:?}; deploy twice, and write it only the second time"
        ));
    }
    for name in only_in(before, after, "commands") {
        notes.push(format!("clients can no longer run the command {name:?}"));
    }
    for name in names(&before.description["commands"]) {
        for field in ignored_fields(&before.description["commands"][name], &after.description["commands"][name]) {
            notes.push(match is_script {
                true => format!("the command {name:?} now ignores the field {field:?}"),
                false => format!("the command {name:?} now refuses the field {field:?}, unless that is an alias"),
            });
        }
    }
    for name in only_in(after, before, "commands") {
        notes.push(format!("clients with the role write can newly run the command {name:?}"));
    }
    if before.description.get("presence").is_some() && after.description.get("presence").is_none() {
        notes.push("clients can no longer set a presence".to_owned());
    }
    for name in only_in(before, after, "broadcasts") {
        notes.push(format!("clients can no longer send the broadcast {name:?}"));
    }
    for index in before.indexes.iter().filter(|index| !after.indexes.contains(index)) {
        notes.push(format!("the index {index} is dropped, so queries that need it fail"));
    }
    for field in
        before.unique.iter().flatten().filter(|field| !after.unique.iter().flatten().any(|kept| kept == *field))
    {
        notes.push(format!("the field {field:?} is no longer unique"));
    }
    let is_rebuilt = |index: &&Definition| {
        before.state_version != after.state_version
            || !before.indexes.contains(index)
            || stored_fields(before, index) != stored_fields(after, index)
    };
    for index in after.indexes.iter().filter(is_rebuilt) {
        notes.push(format!("the index {index} is built in the background, and cannot be queried until then"));
    }
    for name in before.named_indexes.keys().filter(|name| !after.named_indexes.contains_key(*name)) {
        notes.push(format!("no index is named {name:?} any more, so commands that query it fail"));
    }
    for (name, _) in after.named_indexes.iter().filter(|(_, index)| is_rebuilt(index)) {
        notes.push(format!("commands that query the index {name:?} wait until it is built for their family"));
    }
    notes
}

/// They change when a text becomes a time, which needs no new state version.
fn stored_fields(outline: &Outline, index: &Definition) -> Option<Definition> {
    let layout = Layout::new(index, &|field| TypedField::new(&outline.description["state"], field));
    layout.ok().map(|layout| layout.stored().clone())
}

fn earlier_forgetting(before: &Outline, after: &Outline) -> Option<String> {
    let seconds =
        after.forgets_after_seconds.filter(|new| before.forgets_after_seconds.is_none_or(|old| *new < old))?;
    Some(format!(
        "entities are forgotten {seconds} s after their deletion, for good, also those that are deleted already"
    ))
}

fn shorter_retention(before: &Outline, after: &Outline) -> Option<String> {
    let is_shorter = |old: Option<u64>, new: &u64| old.is_none_or(|old| *new < old);
    let by_age = after.keeps_seconds.filter(|new| is_shorter(before.keeps_seconds, new)).map(|seconds| match seconds {
        0 => "events within a second".to_owned(),
        _ => format!("events after {seconds} s"),
    });
    let by_number = after.keeps_events.filter(|new| is_shorter(before.keeps_events, new));
    let removed = by_age.or(by_number.map(|events| format!("all but the last {events} events")))?;
    Some(format!("the new retention removes {removed}, for good"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_text_that_becomes_a_time_rebuilds_its_index() {
        let index = Definition::new(&["@tenant", "start"], &[]);
        let outline = |start: Value| Outline {
            description: json!({ "state": { "type": "object", "properties": { "start": start } } }),
            indexes: vec![index.clone()],
            named_indexes: [("start".to_owned(), index.clone())].into(),
            ..Outline::default()
        };
        let text = outline(json!({ "type": "string" }));
        let time = outline(json!({ "type": "string", "format": "date-time" }));
        assert_eq!(notes(&time, &time, true), [""; 0]);
        let notes = notes(&text, &time, true).join("\n");
        assert!(notes.contains("built in the background") && notes.contains("wait until it is built"), "{notes}");
    }
}
