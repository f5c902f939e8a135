//! Requests and results with the types of a kind in Rust. It only converts; the requests are the same as with names and JSON.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;

use berth_node_entity::{AnyKind, Entity as EntityKind, event_from_parts, split_command};
use http::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::{Client, Entity, Event, Execute, FeedEvent, Get, GetMany, Matches, Outcome, Query, State};

/// One entity of the kind `K`, from [`Client::of`]. It also has the methods of [`Entity`], such as `delete` and `follow`.
pub type EntityOf<K> = Typed<K, Entity>;

/// A `T` that belongs to the kind `K`. It has all fields and methods of `T`, and methods with the types of `K`.
///
/// Replies and states are converted only when you ask for them, so that a command which has been applied never looks as if it had
/// failed. The conversion fails if the cluster runs a release with other types, or if it hides fields from the caller that the
/// type requires.
pub struct Typed<K, T> {
    untyped: T,
    kind: PhantomData<fn() -> K>,
}

impl Client {
    /// One entity of a kind in Rust.
    ///
    /// ```no_run
    /// # mod berth_node { pub use berth_node_entity as entity; }
    /// # async fn run(client: berth_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use berth_node::entity::kinds::counter::{Command, Counter};
    ///
    /// let outcome = client.of::<Counter>("visits").send(Command::Add { by: 2 }).await?;
    /// println!("version {}, value {}", outcome.version, outcome.state()?.value);
    /// # Ok(())
    /// # }
    /// ```
    pub fn of<K: AnyKind>(&self, id: impl Into<String>) -> EntityOf<K> {
        self.entity(K::kind_name(), id).into()
    }

    /// Like [`create`](Self::create), with a command of the kind `K`.
    pub fn create_of<K: AnyKind<Command: Serialize>>(&self, command: K::Command) -> Execute<Typed<K, Outcome>> {
        execute(self, &command, |name, body| self.create(K::kind_name(), name, body))
    }

    /// Like [`get_many`](Self::get_many), with the states of the kind `K`.
    pub fn get_many_of<K: AnyKind>(&self, ids: impl IntoIterator<Item: AsRef<str>>) -> GetMany<Typed<K, State>> {
        GetMany::new(self.clone(), K::kind_name(), ids)
    }

    /// Like [`query`](Self::query), and includes the states.
    pub fn query_of<K: AnyKind>(&self) -> Query<Typed<K, Matches>> {
        Query::new(self.clone(), K::kind_name()).with_states()
    }
}

impl<K: AnyKind> EntityOf<K> {
    /// Runs a command when it is awaited.
    pub fn send(&self, command: K::Command) -> Execute<Typed<K, Outcome>>
    where
        K::Command: Serialize,
    {
        execute(&self.client, &command, |name, body| self.execute(name, body))
    }

    /// Reads the state when it is awaited: that of now, or an earlier one.
    pub fn get(&self) -> Get<Typed<K, State>> {
        Get::new(self.client.clone(), self.call(Method::GET, None))
    }
}

impl<K: AnyKind> Typed<K, Outcome> {
    /// The reply. An outcome that is replayed for a [sequence number](Execute::sequence) has `null`.
    pub fn reply(&self) -> serde_json::Result<K::Reply>
    where
        K::Reply: DeserializeOwned,
    {
        self.reply_as()
    }

    /// The state after the command. It fails if the outcome has none, as after [`without_state`](Execute::without_state).
    pub fn state(&self) -> serde_json::Result<K::State>
    where
        K::State: DeserializeOwned,
    {
        self.state_as().map_err(|error| match self.state {
            Some(_) => error,
            None => serde::de::Error::custom("the outcome has no state"),
        })
    }
}

impl<K: AnyKind<State: DeserializeOwned>> Typed<K, State> {
    pub fn state(&self) -> serde_json::Result<K::State> {
        self.state_as()
    }
}

impl<K: AnyKind<State: DeserializeOwned>> Typed<K, Matches> {
    /// The id and the state of each entity of this page, in the query's order.
    pub fn states(&self) -> serde_json::Result<Vec<(&str, K::State)>> {
        self.entities.iter().map(|found| Ok((found.id.as_str(), found.state_as()?))).collect()
    }
}

impl Event {
    /// The event as the type of its kind `E`, converted by its `upcast` if necessary. `None` for an event that Berth itself has
    /// written, such as a deletion or a summary.
    pub fn of<E: EntityKind>(&self) -> serde_json::Result<Option<E::Event>> {
        event::<E>(&self.event_type, &self.data)
    }
}

impl FeedEvent {
    /// Like [`Event::of`]. It is also `None` for the events of other kinds.
    pub fn of<E: EntityKind>(&self) -> serde_json::Result<Option<E::Event>> {
        if self.kind == E::KIND { event::<E>(&self.event_type, &self.data) } else { Ok(None) }
    }
}

fn execute<T>(client: &Client, command: &impl Serialize, named: impl FnOnce(&str, Value) -> Execute) -> Execute<T> {
    match split_command(command) {
        Ok((name, body)) => named(&name, body).typed(),
        Err(cause) => Execute::invalid(client.clone(), cause),
    }
}

fn event<E: EntityKind>(event_type: &str, data: &Value) -> serde_json::Result<Option<E::Event>> {
    if event_type.starts_with("berth-") {
        return Ok(None);
    }
    event_from_parts(event_type, data).or_else(|error| E::upcast(event_type, data).ok_or(error)).map(Some)
}

impl<K, T> Typed<K, T> {
    /// Gives up the types, so that fields can be moved out.
    pub fn into_inner(self) -> T {
        self.untyped
    }
}

impl<K, T> From<T> for Typed<K, T> {
    fn from(untyped: T) -> Self {
        Self { untyped, kind: PhantomData }
    }
}

impl<K, T> Deref for Typed<K, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.untyped
    }
}

// Derived implementations would demand the same traits of `K`.

impl<K, T: Clone> Clone for Typed<K, T> {
    fn clone(&self) -> Self {
        Self::from(self.untyped.clone())
    }
}

impl<K, T: fmt::Debug> fmt::Debug for Typed<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.untyped.fmt(f)
    }
}

impl<'de, K, T: Deserialize<'de>> Deserialize<'de> for Typed<K, T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Self::from)
    }
}
