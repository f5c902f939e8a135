//! Tests of several entities, in which the test decides when each message arrives, each timer rings and each call ends.

mod entities;
pub(super) mod network;

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use super::step::{Caller, KeyOrder, Step};
use super::{or_panic, start};
use crate::{CallResult, EntityKey, Registry, Timestamp};
use network::{Network, Rules};

pub use entities::Entities;

/// A test of several entities. Nothing happens by itself: messages, timers and calls wait until a step names them, so a test
/// can repeat a race. [`Explore::kinds`](super::Explore::kinds) searches for such races, and prints them as these steps.
///
/// Entities are written as `kind/id`. A step that no cluster could take panics, and so does any fault of a kind for which a
/// node would return 500 or park a message. Each decision takes one microsecond.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Registry;
/// use berth_node::entity::kinds::Account;
/// use berth_node::entity::testing::World;
/// use serde_json::json;
///
/// let world = World::new(Registry::shipped())
///     .when("account/a", "open", json!({}))
///     .when("account/a", "deposit", json!({ "amountCents": 5 }))
///     .when("transfer/1", "start", json!({ "from": "a", "to": "b", "amountCents": 5 }))
///     .when_message_arrives("transfer/1", "account/a", "withdraw")
///     .when("account/b", "open", json!({}))
///     .when_all_messages_arrive();
/// assert_eq!(world.entities().get::<Account>("b").unwrap().balance_cents, 5);
/// ```
pub struct World {
    network: Network,
    caller: Caller,
    skipped: usize,
    /// Description of the last step, for failure messages.
    step: String,
    /// The code with which the last step was rejected, until the test has checked it.
    rejection: Option<String>,
}

impl World {
    /// Starts without entities, at the time [`start`].
    #[track_caller]
    pub fn new(kinds: Registry) -> Self {
        or_panic(kinds.check_complete());
        Self::of(Network::new(Rules::new(kinds), start()))
    }

    pub(super) fn of(network: Network) -> Self {
        Self { network, caller: Caller::trusted(""), skipped: 0, step: "at the start".to_owned(), rejection: None }
    }

    /// Like [`Scenario::principal`](super::Scenario::principal).
    #[must_use]
    pub fn principal(mut self, principal: &str) -> Self {
        self.caller = Caller::trusted(principal);
        self
    }

    /// Like [`Scenario::as_user`](super::Scenario::as_user).
    #[must_use]
    pub fn as_user(mut self, name: &str) -> Self {
        self.caller = Caller::named(name);
        self
    }

    /// Like [`Scenario::claim`](super::Scenario::claim).
    #[must_use]
    #[track_caller]
    pub fn claim(mut self, name: &str, value: impl Serialize) -> Self {
        or_panic(self.caller.add_claim(name, value));
        self
    }

    /// Like [`when_command`](Self::when_command), with the name and the body of a request.
    #[track_caller]
    pub fn when(self, entity: &str, command: &str, body: Value) -> Self {
        let (to, caller) = (key(entity), self.caller.clone());
        self.run(&Step::Command {
            to,
            caller,
            name: command.to_owned(),
            body,
            order: KeyOrder::default(),
            copies: Vec::new(),
        })
    }

    /// Deletes an entity, as a client would.
    #[track_caller]
    pub fn when_deleted(self, entity: &str) -> Self {
        let caller = self.caller.clone();
        self.run(&Step::Delete { to: key(entity), caller })
    }

    /// Erases an entity and its descendants, as a client with the role `erase` would.
    #[track_caller]
    pub fn when_erased(self, entity: &str) -> Self {
        self.run(&Step::Erase(key(entity)))
    }

    /// Runs an entry of [`START`](crate::Entity::START).
    #[track_caller]
    pub fn when_started(self, entity: &str) -> Self {
        self.run(&Step::Start(key(entity)))
    }

    /// Delivers the oldest such message or answer. Panics if it would overtake another one between the two entities. For a
    /// postponed message, the clock moves to its time.
    #[track_caller]
    pub fn when_message_arrives(self, from: &str, to: &str, command: &str) -> Self {
        let step = Step::Deliver { from: key(from), to: key(to), command: command.to_owned(), skipped: self.skipped };
        self.run(&step)
    }

    /// Runs the remaining entries of `START`. Then delivers messages in the order of their sending, including those that they
    /// cause, until only postponed ones are left.
    #[track_caller]
    pub fn when_all_messages_arrive(self) -> Self {
        self.run(&Step::DeliverAll)
    }

    /// Runs the command of an entity's timer. The clock moves to its time, if that is later.
    #[track_caller]
    pub fn when_timer_rings(self, entity: &str) -> Self {
        self.run(&Step::Ring(key(entity)))
    }

    /// Ends the entity's oldest call with this answering command, which is `""` for a call without one. For a result other than
    /// a response, the clock moves to the call's deadline.
    #[track_caller]
    pub fn when_call_ends(self, entity: &str, command: &str, result: CallResult) -> Self {
        let step = Step::EndCall {
            of: key(entity),
            answer: command.to_owned(),
            result,
            order: KeyOrder::default(),
            skipped: self.skipped,
        };
        self.run(&step)
    }

    /// Lets the next step pass over this many older calls or postponed messages that also match it.
    #[must_use]
    pub fn skipping(mut self, count: usize) -> Self {
        self.skipped = count;
        self
    }

    /// Advances the clock, and runs nothing. Whatever falls due meanwhile is late, as it can be in a cluster.
    #[track_caller]
    pub fn when_clock_moves(self, duration: Duration) -> Self {
        self.run(&Step::Wait(duration))
    }

    /// Checks that the last command or deletion of a client was not rejected.
    #[track_caller]
    pub fn then_accepted(self) -> Self {
        self.expect(None);
        self
    }

    /// Checks that the last command or deletion of a client was rejected with this code.
    #[track_caller]
    pub fn then_rejected(mut self, code: &str) -> Self {
        self.expect(Some(code));
        self.rejection = None;
        self
    }

    /// The present states, for checks of your own.
    #[track_caller]
    pub fn entities(&self) -> &Entities {
        self.expect(None);
        &self.network.entities
    }

    /// The time on the world's clock.
    pub fn now(&self) -> Timestamp {
        self.network.now
    }

    #[track_caller]
    fn run(mut self, step: &Step) -> Self {
        self.expect(None);
        (self.step, self.skipped) = (format!("after {}", super::explore::print::world_step(step)), 0);
        match self.network.take(step) {
            Ok(mut done) => self.rejection = done.rejections.pop(),
            Err(stop) => panic!("{}: {stop}", self.step),
        }
        self
    }

    #[track_caller]
    fn expect(&self, rejection: Option<&str>) {
        let show = |code: Option<&str>| code.map_or("accepted".to_owned(), |code| format!("rejected with {code}"));
        let (step, expected, actual) = (&self.step, show(rejection), show(self.rejection.as_deref()));
        assert!(expected == actual, "{step}: unexpected outcome\n  expected: {expected}\n    actual: {actual}");
    }
}

/// Fails a test whose last step has a rejection that it did not check.
impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.expect(None);
        }
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "World({})", self.step)
    }
}

#[track_caller]
pub(super) fn key(entity: &str) -> EntityKey {
    or_panic(parse_key(entity))
}

/// Reads `kind/id`.
pub(super) fn parse_key(entity: &str) -> Result<EntityKey, String> {
    let (kind, id) = entity.split_once('/').ok_or(format!("the entity {entity:?} is not written as kind/id"))?;
    EntityKey::new(kind, id).map_err(|error| format!("{entity:?} is no entity: {error}"))
}
