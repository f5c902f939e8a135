//! Warns of a message that would bring an expired entity back for ever. It never fails a test.
//!
//! A message without `ifExists` that arrives after its receiver's expiry runs on the initial state. That is intended if the
//! message creates its receiver, and harmless if the receiver rejects it. So the command is tried on an unused id, and the
//! warning is only for one that leaves an entity without an expiry there.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use super::explore::parts::generate_body;
use super::runner::{Effects, Runner};
use super::warnings;
use crate::erased::Kind;
use crate::{EntityKey, Message, Registry, Timestamp, family};

/// The bodies with which a command is tried if the real one is not known.
const SAMPLES: u64 = 8;

/// The receiving kinds and commands that need no further try in this process.
static SETTLED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

/// The warning about a message without `ifExists` in the source of a script, whose body is not known. Tests do not repeat it.
pub fn warning_of_source(kinds: &Registry, kind: &str, command: &str) -> Option<String> {
    let schema = kinds.get(kind)?.script().filter(|it| it.definition().has_expiry())?.command_schema(command)?;
    let samples = (0..SAMPLES).map(|seed| Message::new(kind, "sample", command, generate_body(schema, seed)));
    let tried: Vec<bool> = samples.filter_map(|message| revives(kinds, &message, super::start())).collect();

    // If no sample fits, as with a pattern, nothing shows that the message is harmless.
    if !tried.is_empty() && !tried.contains(&true) {
        return None;
    }
    settle(kind, command);
    Some(sentence(kind, command, true))
}

impl Runner {
    /// Looks at a message that this entity sends. Only a script declares whether its entities expire.
    pub(super) fn warn_of_sent(&self, message: &Message) {
        let Some(kinds) = &self.receivers else { return };
        if kinds.get(&message.kind).and_then(|kind| kind.script()).is_some_and(|it| it.definition().has_expiry()) {
            warn(kinds, &*self.kind, message, self.now);
        }
    }

    /// Looks at a message that this entity gets. It concerns any kind, if the entity has an expiry or has had one.
    pub(super) fn warn_of_received(&self, from: &EntityKey, message: &Message) {
        let last_state = self.last_state.as_ref().filter(|_| !self.exists && !message.if_exists);
        let has_expiry =
            self.expiry.is_some() || last_state.is_some_and(|it| matches!(self.kind.expires_at(it), Ok(Some(_))));
        if has_expiry && let Some(sender) = self.registry.get(from.kind()) {
            warn(&self.registry, &**sender, message, self.now);
        }
    }
}

fn warn(kinds: &Registry, sender: &dyn Kind, message: &Message, now: Timestamp) {
    let Message { kind, command, .. } = message;
    if message.if_exists
        || message.even_if_deleted
        || !settle(kind, command)
        || revives(kinds, message, now) != Some(true)
    {
        return;
    }

    let place = sender.script().and_then(|script| script.place_of(""));
    let place = place.map_or_default(|place| format!("{place}: "));
    let sentence = sentence(kind, command, sender.script().is_some());
    warnings::print_once(&format!("{place}in the kind {}, {sentence}", sender.name()));
}

/// Returns true the first time.
fn settle(kind: &str, command: &str) -> bool {
    SETTLED.lock().unwrap_or_else(PoisonError::into_inner).insert((kind.to_owned(), command.to_owned()))
}

/// True if the message, after its receiver's expiry, would leave an entity that does not expire. `None` if it cannot run.
fn revives(kinds: &Registry, message: &Message, now: Timestamp) -> Option<bool> {
    let kind = kinds.get(&message.kind)?;
    if family::retires_ids(kinds, &**kind) {
        return Some(false);
    }
    kind.decode(&message.command, message.body_json().as_bytes()).ok()?;

    let key = EntityKey::new(&message.kind, &message.id).ok()?;
    let mut unused = Runner::new(kinds.clone(), key.clone(), now);
    unused.receive(&key, message, &mut Effects::default()).ok()?;
    Some(unused.exists && unused.expiry.is_none())
}

fn sentence(kind: &str, command: &str, is_script: bool) -> String {
    let remedy = match is_script {
        true => "add `ifExists: true`, or `ifExists: false` if it is meant to create its receiver",
        false => "send it with `.if_exists()`, or with `.even_if_deleted()` if it is meant to create its receiver",
    };
    format!("the message {command} would bring an expired {kind} back without an expiry; {remedy}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use schemars::JsonSchema;
    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;
    use crate::testing::World;
    use crate::{Context, Decision, Entity, Rejection};

    const MINUTE: Duration = Duration::from_mins(1);

    struct Lease;

    #[derive(Deserialize, JsonSchema)]
    #[serde(rename_all = "kebab-case", deny_unknown_fields)]
    enum Command {
        /// The only one that sets the expiry.
        Open,
        Note,
        Touch,
        Check,
        Send {
            command: String,
            is_guarded: bool,
        },
    }

    #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
    struct State {
        until: Option<Timestamp>,
    }

    #[derive(Serialize, Deserialize, JsonSchema)]
    #[serde(rename_all = "kebab-case")]
    enum Event {
        Set { until: Option<Timestamp> },
    }

    #[derive(Debug, thiserror::Error)]
    #[error("it is not open")]
    struct Closed;

    impl Rejection for Closed {
        fn code(&self) -> &'static str {
            "closed"
        }
    }

    impl Entity for Lease {
        const KIND: &'static str = "late-lease";
        type State = State;
        type Command = Command;
        type Event = Event;
        type Reply = ();
        type Rejection = Closed;

        fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Closed> {
            let kept = Decision::event(Event::Set { until: state.until });
            Ok(match command {
                Command::Open => Decision::event(Event::Set { until: Some(context.now + MINUTE) }),
                Command::Check if state.until.is_none() => return Err(Closed),
                Command::Note | Command::Touch | Command::Check => kept,
                Command::Send { command, is_guarded } => {
                    let message = Message::new(Self::KIND, "receiver", command, json!({}));
                    kept.send(if *is_guarded { message.if_exists() } else { message })
                }
            })
        }

        fn evolve(state: &mut State, Event::Set { until }: &Event) {
            state.until = *until;
        }

        fn expires_at(state: &State) -> Option<Timestamp> {
            state.until
        }
    }

    #[test]
    fn only_lasting_revivals_are_named() {
        let is_named = |command: &str, is_guarded: bool, delay: Duration| {
            let _ = World::new(Registry::new().add(Lease).unwrap())
                .when("late-lease/receiver", "open", json!({}))
                .when_clock_moves(delay)
                .when("late-lease/sender", "send", json!({ "command": command, "is_guarded": is_guarded }))
                .when_all_messages_arrive();
            let expected = format!("in the kind late-lease, the message {command} would bring");
            warnings::PRINTED.lock().unwrap().iter().any(|it| it.starts_with(&expected) && it.contains(".if_exists()"))
        };

        assert!(!is_named("open", false, Duration::ZERO), "it gives its receiver an expiry");
        assert!(!is_named("check", false, Duration::ZERO), "a new entity rejects it");
        assert!(!is_named("note", true, Duration::ZERO));
        assert!(is_named("note", false, Duration::ZERO));
        assert!(is_named("touch", false, 2 * MINUTE), "the receiver has expired already");
    }
}
