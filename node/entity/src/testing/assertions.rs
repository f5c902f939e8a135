//! The `then` methods of a scenario. Values are compared and shown as JSON, so a kind's types need neither `PartialEq` nor `Debug`.
//! The items of a set may come in any order.

use berth_types::event::EventBody;
use berth_types::ids::Version;
use serde::Serialize;
use serde_json::Value;

use super::runner::Refusal;
use super::sets::{description, sorted};
use super::{Scenario, or_panic};
use crate::{Entity, Message, Timestamp, event};

impl<E: Entity> Scenario<E> {
    /// Checks that the step was not refused. All checks other than those for refusals include this one.
    #[track_caller]
    pub fn then_accepted(self) -> Self {
        self.assert_not_refused();
        self
    }

    /// Checks that the step wrote exactly these events, in this order. Pass `[]` for none.
    #[track_caller]
    pub fn then_events(self, expected: impl IntoIterator<Item = E::Event>) -> Self {
        let expected: Result<Vec<_>, _> = expected.into_iter().map(|event| event::encode(&event)).collect();
        let expected = or_panic(expected.map_err(|error| format!("an expected event cannot be stored: {error}")));
        self.compare("events", &self.show_events(&expected), &self.show_events(&self.effects.events));
        self
    }

    /// Checks the reply of the step's last command. Pass the kind's own type, or `json!(…)`.
    #[track_caller]
    pub fn then_reply(self, expected: impl Serialize) -> Self {
        let schema = &description(&*self.runner.kind)["reply"];
        let normalized = |json: &[u8]| normalized(json, schema);
        let actual =
            self.effects.reply.as_deref().map_or_else(|| "none, because no command ran".to_owned(), normalized);
        self.compare("reply", &normalized(&or_panic(serde_json::to_vec(&expected))), &actual);
        self
    }

    /// Checks the whole state. Pass the kind's own type, or `json!(…)`.
    #[track_caller]
    pub fn then_state(self, expected: impl Serialize) -> Self {
        let normalized = |json: &[u8]| normalized(json, self.runner.kind.state_schema());
        let actual = normalized(&or_panic(self.runner.state_json()));
        self.compare("state", &normalized(&or_panic(serde_json::to_vec(&expected))), &actual);
        self
    }

    /// Checks the entity's version, which is the number of its events.
    #[track_caller]
    pub fn then_version(self, expected: Version) -> Self {
        self.compare("version", &expected.to_string(), &self.runner.version.to_string());
        self
    }

    /// Checks that the step sent exactly these messages, in this order. Pass `[]` for none.
    #[track_caller]
    pub fn then_messages(self, expected: impl IntoIterator<Item = Message>) -> Self {
        let expected = list(expected.into_iter().map(|message| self.show_message(&message)));
        self.compare("messages", &expected, &list(self.effects.messages.iter().map(|sent| self.show_message(sent))));
        self
    }

    /// Checks that the timer is set to this time.
    #[track_caller]
    pub fn then_timer_at(self, expected: Timestamp) -> Self {
        self.compare("timer", &show_timer(Some(expected)), &show_timer(self.runner.timer));
        self
    }

    /// Checks that the timer is not set. That is also so after its command was rejected or wrote no event.
    #[track_caller]
    pub fn then_no_timer(self) -> Self {
        self.compare("timer", &show_timer(None), &show_timer(self.runner.timer));
        self
    }

    /// Checks that the step was rejected with this code: one of the kind's own, `too-large`, `not-deletable` or `not-found`. If
    /// several commands were rejected while time passed, each call checks the next one.
    #[track_caller]
    pub fn then_rejected(self, code: &str) -> Self {
        let matches = |refusal: &Refusal| matches!(refusal, Refusal::Rejected { code: actual, .. } if *actual == code);
        self.take_refusal(&format!("rejected with {code}"), matches)
    }

    /// Checks that the body was refused before `decide` ran, with a violation at this JSON Pointer, such as `/quantity`. A missing
    /// field is reported at its parent, which is `""` for the body itself.
    #[track_caller]
    pub fn then_invalid(self, pointer: &str) -> Self {
        self.take_refusal(&format!("invalid body at {pointer:?}"), |refusal| {
            matches!(refusal, Refusal::Invalid { violations, .. } if violations.iter().any(|found| found.pointer == pointer))
        })
    }

    /// Checks that clients cannot run the command, because it is internal or does not exist.
    #[track_caller]
    pub fn then_unknown_command(self) -> Self {
        self.take_refusal("unknown command", |refusal| matches!(refusal, Refusal::Unknown(_)))
    }

    #[track_caller]
    pub(super) fn assert_not_refused(&self) {
        if let Some(refusal) = self.effects.refusals.front() {
            self.fail("outcome", "accepted", &refusal.to_string());
        }
    }

    #[track_caller]
    fn take_refusal(mut self, expected: &str, matches: impl Fn(&Refusal) -> bool) -> Self {
        match self.effects.refusals.pop_front() {
            Some(refusal) if matches(&refusal) => self,
            Some(refusal) => self.fail("outcome", expected, &refusal.to_string()),
            None => {
                let events = self.show_events(&self.effects.events);
                self.fail("outcome", expected, &format!("accepted, with the events {events}"))
            }
        }
    }

    #[track_caller]
    pub(super) fn compare(&self, subject: &str, expected: &str, actual: &str) {
        self.assert_not_refused();
        if expected != actual {
            self.fail(subject, expected, actual);
        }
    }

    #[track_caller]
    fn fail(&self, subject: &str, expected: &str, actual: &str) -> ! {
        let (key, step) = (self.runner.key.as_str(), &self.step);
        panic!("{key}, {step}: unexpected {subject}\n  expected: {expected}\n    actual: {actual}")
    }

    fn show_events(&self, events: &[EventBody]) -> String {
        let schemas = &description(&*self.runner.kind)["events"];
        list(events.iter().map(|event| {
            let event_type = String::from_utf8_lossy(&event.event_type);
            format!("{event_type} {}", normalized(&event.data, &schemas[&*event_type]))
        }))
    }

    fn show_message(&self, message: &Message) -> String {
        let Message { kind, id, command, body, answer, at, if_exists, tag, is_checked, .. } = message;
        let receiver = self.runner.registry.get(kind).or_else(|| self.runner.receivers.as_ref()?.get(kind));
        let schemas = receiver.map_or_default(|receiver| description(&**receiver));

        let mut parts =
            vec![format!("{command} {} to {kind}/{id}", sorted(body.clone(), &schemas["commands"][command]))];
        parts.extend(answer.as_ref().map(|answer| format!("with answer {answer}")));
        parts.extend(tag.as_ref().map(|tag| format!("with tag {}", sorted(tag.clone(), &Value::Null))));
        parts.extend(at.map(|time| format!("at {time}")));
        parts.extend(if_exists.then(|| "if it exists".to_owned()));
        parts.extend((!is_checked).then(|| "unchecked".to_owned()));
        parts.join(" ")
    }
}

/// The same text for all equal values.
fn normalized(json: &[u8], schema: &Value) -> String {
    sorted(or_panic(serde_json::from_slice(json)), schema).to_string()
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

fn show_timer(timer: Option<Timestamp>) -> String {
    timer.map_or_else(|| "not set".to_owned(), |time| time.to_string())
}
