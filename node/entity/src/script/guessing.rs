//! Lets a worker go on with a decision without waiting for its node. The node tells it how commands have left their entities, and
//! from those [notes](Note) the worker guesses what the node will send next: the answer to `read`, or the invocation for `run`. Pure.
//!
//! Nothing depends on a guess being right. The node still decides the command step by step, and uses a step that the worker has taken
//! ahead only if the guess equals, byte for byte, what it would have sent. So a voided decision, a failover or a repeated version costs
//! only time.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use berth_types::ids::Version;

use super::decision::Asks;
use super::outline::LARGE_BYTES;
use super::running::input;
use super::{Answer, Function, Invocation, Ran, ScriptKind};
use crate::ambient::Ambient;
use crate::erased::State;
use crate::family::{ASKS_MAX, Ask, Run, origin_of_run};
use crate::{Context, EntityKey, Timestamp};

/// Limit on each of the two generations of a worker's states.
const GENERATION_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory of a state besides its key and its text.
const ENTRY_BYTES: usize = 128;
/// After a command has met this many new entities in a row, it is expected to create any entity that the worker does not know.
const CREATIONS_ENOUGH: u32 = 4;
/// A worker guesses only in the first part of a command's time limit, which bounds the work that a wrong guess wastes.
const TIME_DIVISOR: u32 = 20;

/// An entity as a command has left it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Note<'a> {
    code: u128,
    key: &'a str,
    /// The version and the state. `None` if the entity does not exist, or its state is unsuitable for guesses.
    #[serde(borrow)]
    existing: Option<(Version, &'a str)>,
    /// False if the node may change the replies of this kind.
    keeps_reply: bool,
}

/// What a worker expects its node to send next.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Guess {
    /// The innermost paused decision waits for the reply of this one.
    Run(GuessedRun),
    /// The innermost paused decision gets this answer.
    Answer(Answer),
}

/// The invocation of a relative's `decide`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GuessedRun {
    kind: String,
    state: String,
    input: String,
    seed: u128,
}

/// One worker's knowledge of entities, and of the command that it runs.
#[derive(Debug, Default)]
pub struct Guesser {
    /// The id of the code for which all of it holds.
    code: u128,
    /// By key. When `young` is full, it replaces `old`. Each use of an entity brings a new note, so the unused ones go.
    young: HashMap<Box<str>, Known>,
    old: HashMap<Box<str>, Known>,
    young_bytes: usize,
    /// By kind and command, so the deployment bounds them.
    creations: BTreeMap<(String, String), Creations>,
    /// `None` while the worker must not guess.
    command: Option<Progress>,
}

#[derive(Debug)]
struct Known {
    version: Version,
    json: Bytes,
    keeps_reply: bool,
}

/// The last runs of one command on unknown entities, all of which were new.
#[derive(Debug)]
struct Creations {
    count: u32,
    initial: String,
}

#[derive(Debug)]
struct Progress {
    seed: u128,
    now: Timestamp,
    asks: usize,
    /// The processor time after which the worker guesses no more.
    time_left: Duration,
    /// The entities whose decisions have begun and not ended, the innermost last.
    deciding: Vec<EntityKey>,
    /// The command's own entity, and those that it has run, the latest last. Their notes may be out of date. Bounded by the asks.
    touched: Vec<EntityKey>,
    /// The kind and the command of the latest call, if that runs an unknown entity and has had no guess.
    unknown: Option<(String, String)>,
}

impl ScriptKind {
    /// The note about an entity of this kind. `None` if no guess can need it: `is_relative` says that a decision has asked for the
    /// entity, and until one has asked for any of this kind, it gets no notes.
    pub fn note<'a>(
        &self,
        key: &'a EntityKey,
        existing: Option<(Version, &'a State)>,
        is_relative: bool,
    ) -> Option<Note<'a>> {
        if !self.is_asked_for.load(Ordering::Relaxed) {
            // In these cases the node changes what passes between scripts, or repeats each decision anyway.
            let is_plain = || self.code.is_uniform() && self.newer.is_empty();
            if !is_relative || !is_plain() || self.host.as_ref()?.options().is_development {
                return None;
            }
            self.is_asked_for.store(true, Ordering::Relaxed);
        }

        let existing = existing.and_then(|(version, state)| {
            let stored = self.stored(state).ok().filter(|stored| stored.json.len() < LARGE_BYTES)?;
            let is_ready = !self.is_outdated(state) && self.is_prepared(stored);
            Some((version, self.text_of(stored).ok().filter(|_| is_ready)?))
        });
        Some(Note { code: self.code.id, key: key.as_str(), existing, keeps_reply: self.keeps_reply() })
    }
}

impl GuessedRun {
    pub fn invocation(&self) -> Invocation<'_> {
        let Self { kind, state, input, seed } = self;
        Invocation { kind, function: Function::Decide, state, input, seed: *seed }
    }
}

impl Guesser {
    pub fn learn(&mut self, Note { code, key, existing, keeps_reply }: Note<'_>) {
        if code != self.code {
            *self = Self { code, ..Self::default() };
        }
        let Some((version, json)) = existing else {
            self.young.remove(key);
            self.old.remove(key);
            return;
        };

        if self.young_bytes > GENERATION_BYTES_MAX {
            (self.old, self.young_bytes) = (std::mem::take(&mut self.young), 0);
        }
        let known = Known { version, json: Bytes::copy_from_slice(json.as_bytes()), keeps_reply };
        if let Some(earlier) = self.young.get_mut(key) {
            self.young_bytes = self.young_bytes + json.len() - earlier.json.len();
            *earlier = known;
        } else {
            self.young_bytes += ENTRY_BYTES + key.len() + json.len();
            self.young.insert(key.into(), known);
        }
    }

    /// Allows guesses until [`Self::end`], if this invocation is a decision of the known code.
    pub fn begin(&mut self, code: u128, invocation: Invocation<'_>, time_max: Duration) {
        let context = (code == self.code).then(|| context_of(invocation)).flatten();
        self.command = context.map(|(key, now, _)| Progress {
            seed: invocation.seed,
            now,
            asks: 0,
            time_left: time_max / TIME_DIVISOR,
            deciding: vec![key.clone()],
            touched: vec![key],
            unknown: None,
        });
    }

    pub fn end(&mut self) {
        self.command = None;
    }

    /// Is told of every call of the command's decisions. `None` if the worker must wait for its node.
    pub fn guess(&mut self, question: &Ran) -> Option<Guess> {
        let command = self.command.as_mut()?;
        (command.asks, command.unknown) = (command.asks + 1, None);
        command.time_left = command.time_left.saturating_sub(question.processor_time);
        // Only the node enforces the limits of a whole command, so it must get its turn.
        if command.asks > ASKS_MAX || command.time_left.is_zero() {
            self.end();
            return None;
        }

        let ask = serde_json::from_str::<Asks>(question.output.as_ref().ok()?).ok()?.into_ask(&|_, _| None).ok()?;
        let (Ask::Read { kind, id } | Ask::Run(Run { kind, id, .. })) = &ask else { return None };
        // A script must not see another family's state, even in a step that is discarded.
        let key = EntityKey::new(kind, id).ok().filter(|key| key.is_relative_of(&command.touched[0]))?;
        let is_touched = command.touched.contains(&key);
        let known = self.young.get(key.as_str()).or_else(|| self.old.get(key.as_str()));
        let Ask::Run(run) = ask else {
            let json = known.filter(|_| !is_touched)?.json.clone();
            return Some(Guess::Answer(Answer { json, has_newer_fields: false }));
        };

        command.touched.push(key.clone());
        if is_touched || run.is_tried {
            return None;
        }
        if let Some(known) = known {
            let state = std::str::from_utf8(&known.json).ok().filter(|_| known.keeps_reply)?;
            return command.run(&key, &run, known.version, state);
        }
        let name = (run.kind.clone(), run.command.clone());
        match self.creations.get(&name) {
            _ if run.if_exists => None,
            Some(creations) if creations.count >= CREATIONS_ENOUGH => command.run(&key, &run, 0, &creations.initial),
            _ => {
                command.unknown = Some(name);
                None
            }
        }
    }

    /// Is told of each invocation that runs on top of a decision. `is_awaited` is true if the decision gets its reply unchanged.
    pub fn enter(&mut self, invocation: Invocation<'_>, is_awaited: bool) {
        let Some(command) = &mut self.command else { return };
        command.deciding.extend(command.touched.last().cloned());
        let Some(name) = command.unknown.take() else { return };
        if is_awaited && context_of(invocation).is_some_and(|(.., version)| version == 0) {
            let first = || Creations { count: 0, initial: invocation.state.to_owned() };
            self.creations.entry(name).or_insert_with(first).count += 1;
        } else {
            self.creations.remove(&name);
        }
    }

    /// Is told of the result of that invocation.
    pub fn leave(&mut self, ran: &Ran) {
        if let Some(command) = &mut self.command {
            command.deciding.pop();
            command.time_left = command.time_left.saturating_sub(ran.processor_time);
        }
    }

    /// Is told that a guess was wrong. New notes will correct the states, but nothing else would correct the expected creations.
    pub fn doubt(&mut self) {
        self.creations.clear();
    }
}

impl Progress {
    fn run(&self, key: &EntityKey, run: &Run, version: Version, state: &str) -> Option<Guess> {
        let (seed, principal) = origin_of_run(self.seed, self.asks, self.deciding.last()?);
        let context = Context { now: self.now, key, version, principal: &principal };
        let input = input((&run.command, &run.body, true), &context, &Ambient::default(), false);
        Some(Guess::Run(GuessedRun { kind: run.kind.clone(), state: state.to_owned(), input, seed }))
    }
}

/// The entity, the time and the version in the input of a decision.
fn context_of(invocation: Invocation<'_>) -> Option<(EntityKey, Timestamp, Version)> {
    type Any = IgnoredAny;
    type Input = (Any, Any, u64, String, Version, Any, Any, Any, Any, Any, Any);

    let input = (invocation.function == Function::Decide).then_some(invocation.input)?;
    let (_, _, millis, id, version, ..) = serde_json::from_str::<Input>(input).ok()?;
    let now = Timestamp::from_micros(millis.saturating_mul(1000));
    Some((EntityKey::new(invocation.kind, &id).ok()?, now, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note<'a>(key: &'a str, json: &'a str) -> Note<'a> {
        Note { code: 1, key, existing: Some((1, json)), keeps_reply: true }
    }

    /// The guess for a decision of `a.b/x/1` that reads this entity of the kind `a`.
    fn read(guesser: &mut Guesser, code: u128, id: &str) -> Option<Guess> {
        let input = r#"[{},"go",0,"x/1",0,"",null,"","",false,true]"#;
        let invocation = Invocation { kind: "a.b", function: Function::Decide, state: "{}", input, seed: 0 };
        guesser.begin(code, invocation, Duration::MAX);
        guesser.guess(&Ran::new(Ok(format!(r#"{{"kind":"a","id":"{id}"}}"#)), Duration::ZERO))
    }

    #[test]
    fn guesses_stay_within_family_and_code() {
        let mut guesser = Guesser::default();
        guesser.learn(note("a/x", "1"));
        guesser.learn(note("a/y", "2"));

        assert!(matches!(read(&mut guesser, 1, "x"), Some(Guess::Answer(answer)) if answer.json == "1"));
        assert!(read(&mut guesser, 1, "y").is_none());
        assert!(read(&mut guesser, 2, "x").is_none());
    }

    #[test]
    fn unused_states_make_room() {
        let (mut guesser, json) = (Guesser::default(), "1".repeat(4000));
        guesser.learn(note("a/x", "1"));
        for number in 0..3 * GENERATION_BYTES_MAX / json.len() {
            guesser.learn(note(&format!("a/{number}"), &json));
        }

        assert!(read(&mut guesser, 1, "x").is_none());
        assert!((guesser.young.len() + guesser.old.len()) * json.len() <= 2 * GENERATION_BYTES_MAX);
    }
}
