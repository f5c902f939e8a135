//! The steps of all tests that take commands and states as a kind's own types. Each passes them on as JSON, like a client.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Explore, Regions, Scenario, World, or_panic};
use crate::any_kind::{name_and_body, read_reply};
use crate::{Entity, Replicated};

impl<E: Entity> Scenario<E> {
    /// Runs a client's command. As on a node, [internal](Entity::INTERNAL) commands are refused.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_command(self, command: E::Command) -> Self
    where
        E::Command: Serialize,
    {
        let (name, body) = name_and_body(&command);
        self.when(&name, body)
    }

    /// Delivers a message from the entity `from`, written as `kind/id`. It may run an internal command.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_command_from(self, from: &str, command: E::Command) -> Self
    where
        E::Command: Serialize,
    {
        let (name, body) = name_and_body(&command);
        self.when_message(from, &name, body)
    }

    /// The reply of the step's last command, for checks of your own.
    #[track_caller]
    pub fn reply(&self) -> E::Reply
    where
        E::Reply: DeserializeOwned,
    {
        self.assert_not_refused();
        let json = or_panic(self.effects.reply.as_ref().ok_or("there is no reply, because the step ran no command"));
        read_reply::<E>(&or_panic(serde_json::from_slice(json)))
    }

    /// Gives the relative with this id a state.
    #[must_use]
    #[track_caller]
    pub fn given_state<K: Entity>(self, id: &str, state: K::State) -> Self {
        self.given_relative(&address::<K>(id), state)
    }

    /// The state of a relative, for checks of your own. `None` if it does not exist.
    #[track_caller]
    pub fn relative<K: Entity>(&self, id: &str) -> Option<K::State> {
        self.assert_not_refused();
        let state = or_panic(self.runner.relative_state(&address::<K>(id)))?;
        Some(or_panic(serde_json::from_value(state)))
    }
}

impl World {
    /// Runs a client's command. A rejection fails the test, unless [`then_rejected`](Self::then_rejected) follows.
    #[track_caller]
    pub fn when_command<E: Entity<Command: Serialize>>(self, id: &str, command: E::Command) -> Self {
        let (name, body) = name_and_body(&command);
        self.when(&address::<E>(id), &name, body)
    }
}

impl Explore<World> {
    /// Like [`given`](Self::given), with a command of the kind `E`.
    #[track_caller]
    pub fn given_command<E: Entity<Command: Serialize>>(self, id: &str, command: E::Command) -> Self {
        let (name, body) = name_and_body(&command);
        self.given(&address::<E>(id), &name, body)
    }
}

impl<S> Explore<S> {
    /// Like [`example`](Self::example), with a command of the kind `E`.
    #[track_caller]
    pub fn example_command<E: Entity<Command: Serialize>>(self, command: E::Command) -> Self {
        let (name, body) = name_and_body(&command);
        self.example(&format!("{}/{name}", E::KIND), body)
    }
}

impl<R: Replicated<Command: Serialize>> Regions<R> {
    /// Runs a client's command in a region. As on a node, [internal](Replicated::INTERNAL) commands are refused.
    #[must_use = "check the result with a `then` method"]
    #[track_caller]
    pub fn when_command(self, region: &str, command: R::Command) -> Self {
        let (name, body) = name_and_body(&command);
        self.when(region, &name, body)
    }
}

fn address<E: Entity>(id: &str) -> String {
    format!("{}/{id}", E::KIND)
}
