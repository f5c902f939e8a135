//! The relatives of a scenario's entity. They run only the commands that it asks of them: no timers and no messages.

use berth_types::event::{EventBody, SUMMARY};
use serde::Serialize;
use serde_json::Value;

use super::runner::{Effects, Error, Runner};
use super::sets::sorted;
use super::world::parse_key;
use super::{Scenario, or_panic};
use crate::{Entity, EntityKey, Registry};

impl<E: Entity> Scenario<E> {
    /// Adds the other kinds of the entity's family. A child needs those of its ancestors. Each ancestor exists with its initial
    /// state, unless [`given_relative`](Self::given_relative) gives it another one.
    #[must_use]
    #[track_caller]
    pub fn relatives(mut self, kinds: &Registry) -> Self {
        self.runner.registry = kinds.replacing(&self.runner.registry);
        or_panic(self.runner.registry.check_family(E::KIND));
        self
    }

    /// Gives a relative this state. It is written as `kind/id`.
    #[must_use]
    #[track_caller]
    pub fn given_relative(self, entity: &str, state: impl Serialize) -> Self {
        let json = or_panic(serde_json::to_string(&state));
        self.run(format!("after the given state of {entity}"), |runner, _| runner.give_relative(entity, &json))
    }

    /// Checks the state of a relative. Pass `()` for one that does not exist.
    #[track_caller]
    pub fn then_relative(self, entity: &str, expected: impl Serialize) -> Self {
        let actual = or_panic(self.runner.relative_state(entity)).unwrap_or_default();
        let schema = self.runner.registry.state_schema(or_panic(parse_key(entity)).kind());
        let show = |state| sorted(state, schema.unwrap_or(&Value::Null)).to_string();
        self.compare(&format!("state of {entity}"), &show(or_panic(serde_json::to_value(expected))), &show(actual));
        self
    }

    /// Erases the entity, as a client with the role `erase` would.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_erased(self) -> Self {
        self.run("after the erasure".to_owned(), |runner, effects| runner.remove(EventBody::erasure(), effects))
    }
}

impl Runner {
    /// In a scenario, creates the ancestors that the test has not given, with their initial states.
    pub(super) fn assume_ancestors(&mut self) -> Result<(), Error> {
        if self.is_in_world {
            return Ok(());
        }
        self.assume_ancestors_of(&self.key.clone())
    }

    pub(super) fn give_relative(&mut self, entity: &str, json: &str) -> Result<(), Error> {
        let key = self.relative_key(entity)?;
        self.assume_ancestors_of(&key)?;
        self.runner_of(&key).continue_with(json.as_bytes())
    }

    /// `None` if it does not exist.
    pub(super) fn relative_state(&self, entity: &str) -> Result<Option<Value>, Error> {
        Ok(self.relatives.get(&self.relative_key(entity)?).and_then(Self::state_value))
    }

    fn assume_ancestors_of(&mut self, child: &EntityKey) -> Result<(), Error> {
        for key in child.ancestors() {
            if self.family_member(&key).is_none() {
                let runner = self.runner_of(&self.relative_key(key.as_str())?);
                runner.continue_with(&runner.state_json()?)?;
            }
        }
        Ok(())
    }

    fn relative_key(&self, entity: &str) -> Result<EntityKey, Error> {
        let key = parse_key(entity).map_err(Error::Family)?;
        let cause = match self.registry.get(key.kind()) {
            None => format!("the test does not know the kind {}; in Rust, pass it to `relatives`", key.kind()),
            Some(_) if key == self.key || !key.is_relative_of(&self.key) => {
                format!("{key} is no relative of {}", self.key)
            }
            Some(_) => return Ok(key),
        };
        Err(Error::Family(cause))
    }

    /// Takes a state, as after retention has removed the events.
    fn continue_with(&mut self, json: &[u8]) -> Result<(), Error> {
        let mut state = self.kind.state_from_json(json)?;
        if let Some(script) = self.kind.script() {
            state = script.fitted_state(state)?;
        }
        let json = self.kind.state_json(&state)?;
        let summary = [EventBody { event_type: SUMMARY.into(), data: json.clone() }];
        self.claim_values(self.claims_of(&summary, &state, true)?, &state, &mut Effects::default());
        // A summary cannot be folded again.
        self.watch = None;
        self.commit(&json, &summary)
    }
}
