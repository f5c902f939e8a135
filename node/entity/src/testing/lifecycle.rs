//! The steps and checks of a scenario that concern an entity's lifecycle: its start, its deletion, and its unique values.

use berth_types::event::{EventBody, is_tombstone};
use berth_types::ids::Version;
use serde_json::{Value, json};

use super::key_order::KeyOrder;
use super::runner::{Effects, Error, Runner, decode};
use super::{Scenario, or_panic};
use crate::erased::State;
use crate::uniqueness::{Handling, Notice, Transition, ValueHash, WantedChanges, WantedSince};
use crate::{Answer, Entity, EntityKey, Message, Outcome, Start};

pub(super) type Claims = (Vec<Message>, WantedChanges);

/// The scenario's stand-in for the entities of unique values.
#[derive(Clone, Default)]
pub(super) struct ValueClaims {
    since: WantedSince,
    /// Claims that have no outcome yet, oldest first.
    pub(super) unanswered: Vec<Message>,
    /// The notice whose command is running.
    notice: Option<Notice>,
}

impl<E: Entity> Scenario<E> {
    /// Takes this id from [`Entity::START`], and runs its command as a shard's new owner would: only if the entity has never
    /// existed. Panics if the id is not listed.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_started(self, id: &str) -> Self {
        let start = E::START.iter().find(|start| start.id == id);
        let start = *or_panic(start.ok_or(format!("START of the kind {} does not list the id {id:?}", E::KIND)));
        self.id(id).run("after the start".to_owned(), |runner, effects| runner.start(start, effects))
    }

    /// Like [`when_answered`](Self::when_answered) with a rejection, whose text the kind finds in
    /// [`Context::answer`](crate::Context::answer).
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_rejected(self, command: &str, code: &str, detail: &str) -> Self {
        self.run(format!("after the answer {command} with the rejection {code}"), |runner, effects| {
            runner.answer(command, &Outcome::Rejected(code.to_owned()), &KeyOrder::default(), detail, effects)
        })
    }

    /// Adds a reaction to changes of the entity's state, like [`Registry::on_change`](crate::Registry::on_change).
    #[must_use]
    pub fn on_change(
        mut self,
        react: impl Fn(Option<&E::State>, Option<&E::State>, &EntityKey) -> Vec<Message> + Send + Sync + 'static,
    ) -> Self {
        self.runner.registry = std::mem::take(&mut self.runner.registry).on_change::<E>(react);
        self
    }

    /// Checks that the entity is deleted. [`then_events`](Self::then_events) does not list the tombstone.
    #[track_caller]
    pub fn then_deleted(self) -> Self {
        let actual = match (self.runner.exists, self.runner.version) {
            (true, _) => "exists",
            (false, 0) => "has never existed",
            (false, _) => "is deleted",
        };
        self.compare("entity", "is deleted", actual);
        self
    }

    /// Checks that the step claimed exactly these [unique](crate::Unique) values, such as `json!(["a@example.com"])`. Give
    /// each claim its outcome with [`when_answered`](Self::when_answered).
    #[track_caller]
    pub fn then_claimed(self, expected: Value) -> Self {
        self.compare("claims", &expected.to_string(), &json!(self.effects.claimed).to_string());
        self
    }

    /// Checks that the step released exactly these unique values. Pass `json!([])` for none.
    #[track_caller]
    pub fn then_released(self, expected: Value) -> Self {
        self.compare("releases", &expected.to_string(), &json!(self.effects.released).to_string());
        self
    }
}

impl Runner {
    pub(super) fn start(&mut self, start: Start, effects: &mut Effects) -> Result<(), Error> {
        if self.version == 0 {
            let body = serde_json::from_str(start.body).unwrap_or_else(|_| json!({}));
            self.execute(&decode(&*self.kind, start.command, &body)?, "", false, effects)?;
        }
        Ok(())
    }

    /// The reactions to a decision that leads to `state`.
    pub(super) fn reactions(&self, events: &[EventBody], state: &State) -> Result<Vec<Message>, Error> {
        let mut messages = self.registry.react(&self.key, events)?;
        if let Some(transition) = self.transition(events, state) {
            messages.extend(self.registry.react_to_change(transition)?);
        }
        Ok(messages)
    }

    /// The claims and releases of a decision that leads to `state`. Given events may set a unique field directly.
    pub(super) fn claims_of(&self, events: &[EventBody], state: &State, are_given: bool) -> Result<Claims, Error> {
        let fields = self.registry.unique_fields(self.key.kind());
        let Some((fields, change)) = fields.zip(self.transition(events, state)) else { return Ok(Claims::default()) };
        let is_granted = |value| are_given || self.claims.notice.is_some_and(|notice| notice.grants(value));
        Ok(fields.messages(change, is_granted)?)
    }

    /// Sends them, once the decision can no longer be refused.
    pub(super) fn claim_values(&mut self, (messages, wanted): Claims, state: &State, effects: &mut Effects) {
        let Some(fields) = self.registry.unique_fields(self.key.kind()) else { return };
        self.claims.since.note(&self.key, wanted);
        for message in messages {
            let find = |hash| fields.find(&self.key, state, hash).or_else(|| fields.find(&self.key, &self.state, hash));
            let value = ValueHash::of_id(&message.id).and_then(find);
            effects.about_values.push(message.clone());
            if message.command == "claim" {
                effects.claimed.extend(value);
                self.claims.unanswered.push(message);
            } else {
                effects.released.extend(value);
            }
        }
    }

    /// Gives the oldest claim with this answer its outcome. Returns false if there is none.
    pub(super) fn answer_claim(
        &mut self,
        command: &str,
        outcome: &Outcome,
        effects: &mut Effects,
    ) -> Result<bool, Error> {
        let place = self.claims.unanswered.iter().position(|claim| claim.body["answer"] == command);
        let (Some(place), Some(fields)) = (place, self.registry.unique_fields(self.key.kind())) else {
            return Ok(false);
        };
        let claim = self.claims.unanswered.remove(place);
        let (from, body) = (format!("{}/{}", claim.kind, claim.id), json!({ "outcome": outcome }));
        let version = claim.body["version"].to_string();
        let Some(notice) = Notice::read(&from, command, &body.to_string(), Some(&version)) else { return Ok(false) };
        let entity = (&self.key, self.exists.then_some(&self.state), self.version);
        // A scenario forgets no claim, so a later one is already waiting where a node would claim again.
        if fields.handle(notice, entity, &mut self.claims.since)? == Handling::Run {
            self.claims.notice = Some(notice);
            self.execute(&decode(&*self.kind, command, &body)?, &format!("entity:{from}"), false, effects)?;
            self.claims.notice = None;
        }
        Ok(true)
    }

    /// Runs any message of a world, where the entities of unique values are real. `details` are set for an answer.
    pub(super) fn handle(
        &mut self,
        from: &EntityKey,
        message: &Message,
        details: Option<Answer>,
        effects: &mut Effects,
    ) -> Result<Outcome, Error> {
        let tag = message.tag.as_ref().map(Value::to_string);
        let notice = Notice::read(from.as_str(), &message.command, &message.body.to_string(), tag.as_deref());
        if let (Some(notice), Some(fields)) = (notice, self.registry.unique_fields(self.key.kind())) {
            let entity = (&self.key, self.exists.then_some(&self.state), self.version);
            if let Handling::Instead { reply, messages } = fields.handle(notice, entity, &mut self.claims.since)? {
                effects.about_values.extend(messages);
                return Ok(Outcome::Accepted(reply.into()));
            }
        }
        (self.claims.notice, self.answer) = (notice, details.map(Box::new));
        let outcome = self.receive(from, message, effects);
        self.claims.notice = None;
        outcome
    }

    /// `None` without events.
    fn transition<'a>(&'a self, events: &[EventBody], state: &'a State) -> Option<Transition<'a>> {
        Some(Transition {
            key: &self.key,
            before: self.exists.then_some(&self.state),
            after: (!is_tombstone(&events.last()?.event_type)).then_some(state),
            version: self.version + events.len() as Version,
        })
    }
}
