//! Random tests. This file is their interface for kinds in Rust, and `scripted` that for `berth test`. The
//! others work on erased kinds and JSON.
//!
//! A `plan` has the settings. `search` lets a `generator` choose steps for a `subject`, with bodies from `values`. A sequence
//! that fails goes through `shrink` and `print`.

mod copies;
mod generator;
mod plan;
pub(super) mod print;
mod random;
mod scripted;
mod search;
mod shrink;
mod subject;
#[cfg(test)]
mod tests;
mod values;

use std::fmt;
use std::io::{self, Write};
use std::marker::PhantomData;

use serde::Serialize;
use serde_json::Value;

use super::key_order::KeyOrder;
use super::watch::Invariant;
use super::{Entities, Scenario, World, or_panic, start};
use crate::erased::State;
use crate::{CallResult, Entity, Outcome, Registry};
use plan::Plan;
use search::Finding;
use subject::{Inner, Subject};

/// The parts of a search, for `berth test`, `berth k6` and the comparison with the executor.
#[doc(hidden)]
pub mod parts {
    pub use super::generator::Generator;
    pub use super::plan::Plan;
    pub use super::scripted::{Exploration, Judge};
    pub use super::subject::Subject;
    pub use super::values::{generate_body, validator};
    pub use crate::testing::step::{Caller, Done, KeyOrder, Step, Stop};
}

/// A random test. It generates commands from the schemas of kinds, lets time pass, answers messages, ends calls and deletes
/// entities. After every change, the invariants must hold, and replaying the events must give the same state. A failure is
/// shrunk, and printed as steps to paste.
///
/// [`new`](Self::new) tests one entity, and plays all others:
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::kinds::Account;
/// use berth_node::entity::testing::Explore;
///
/// Explore::new(Account).invariant("closed accounts are empty", |account| account.open || account.balance_cents == 0).run();
/// ```
///
/// [`kinds`](Self::kinds) runs several kinds together, in any order that a cluster could produce.
///
/// Methods name a command as `command`, `kind/command` or `kind/*`, and panic if there is none.
#[must_use = "call `run`"]
pub struct Explore<S> {
    plan: Plan,
    subject: PhantomData<fn() -> S>,
}

/// The reason why a random test fails. `Display` gives the whole report.
#[derive(Clone)]
pub struct Failure {
    report: String,
    steps: usize,
}

impl<E: Entity> Explore<E> {
    /// Tests one entity, with the steps of a [`Scenario`]. Panics if a node would refuse the kind. A child needs its
    /// ancestors, so test it with [`kinds`](Explore::kinds).
    #[track_caller]
    pub fn new(entity: E) -> Self {
        Self { plan: or_panic(Plan::new(or_panic(Registry::new().add(entity)), Some(E::KIND))), subject: PhantomData }
    }

    /// Adds a condition that every state of the entity must meet, as long as it exists.
    pub fn invariant(mut self, name: &str, holds: impl Fn(&E::State) -> bool + Send + Sync + 'static) -> Self {
        let check = move |state: &State| state.get::<E>().map(&holds).map_err(|error| error.to_string());
        self.plan.own_invariants.push(Invariant::new(name, check));
        self
    }

    /// Sets the entity's id. The default is the first id in `START`, or the first user's name, or `test`.
    #[track_caller]
    pub fn id(self, id: &str) -> Self {
        self.with(|plan| plan.set_ids(E::KIND, vec![id.to_owned()]))
    }

    /// Adds a message that the entity `from`, written as `kind/id`, sends at any time. It may run an internal command.
    #[track_caller]
    pub fn message(self, from: &str, command: &str, body: Value) -> Self {
        self.with(|plan| plan.add_message(from, command, body))
    }

    /// Adds an outcome for the messages with this answering command. Without any, they are accepted with the reply `null`. Some
    /// are always rejected with `failed`, and some claims of unique values with `taken`.
    #[track_caller]
    pub fn answer(self, command: &str, outcome: Outcome) -> Self {
        self.with(|plan| plan.add_outcome(command, outcome))
    }

    /// Returns a scenario that checks the invariants after every change. A failure is printed as its steps.
    #[track_caller]
    pub fn scenario(self) -> Scenario<E> {
        match or_panic(Subject::new(&self.plan, start())).0 {
            Inner::One(runner) => Scenario::of(*runner),
            Inner::Many(_) => unreachable!("the plan is about one kind"),
        }
    }
}

impl Explore<World> {
    /// Tests the kinds and reactions of a registry together, with the steps of a [`World`]. Replicated kinds get no commands.
    ///
    /// ```
    /// # mod berth_node { pub use berth_node_entity as entity; }
    /// use berth_node::entity::Registry;
    /// use berth_node::entity::kinds::{Account, Transfer};
    /// use berth_node::entity::testing::Explore;
    /// use serde_json::json;
    ///
    /// Explore::kinds(Registry::new().add(Account)?.add(Transfer)?)
    ///     .given("account/a", "open", json!({}))
    ///     .given("account/a", "deposit", json!({ "amountCents": 10 }))
    ///     .without("deposit")
    ///     .without("withdraw")
    ///     .invariant("no money appears", |all| all.all::<Account>().map(|(_, one)| one.balance_cents).sum::<u64>() <= 10)
    ///     .run();
    /// # Ok::<(), berth_node::entity::registry::Error>(())
    /// ```
    #[track_caller]
    pub fn kinds(kinds: Registry) -> Self {
        Self { plan: or_panic(Plan::new(kinds, None)), subject: PhantomData }
    }

    /// Adds a condition that must hold after every decision of any entity.
    pub fn invariant(mut self, name: &str, holds: impl Fn(&Entities) -> bool + Send + Sync + 'static) -> Self {
        self.plan.rules.invariants.push(Invariant::new(name, move |entities| Ok(holds(entities))));
        self
    }

    /// Adds a condition that must hold whenever no message is under way or postponed, and no call waits for its result. Timers
    /// may be set.
    pub fn invariant_at_rest(mut self, name: &str, holds: impl Fn(&Entities) -> bool + Send + Sync + 'static) -> Self {
        self.plan.rules.invariants_at_rest.push(Invariant::new(name, move |entities| Ok(holds(entities))));
        self
    }

    /// Sets the ids of a kind's entities that get commands. The default is those in `START`, the names of the users, and as many
    /// of `a`, `b` and `c` as users are missing to three. Without this, commands that create entities also use `1`, `2` and so on.
    /// The id of a child may be only its last segment.
    #[track_caller]
    pub fn ids<'a>(self, kind: &str, ids: impl IntoIterator<Item = &'a str>) -> Self {
        self.with(|plan| plan.set_ids(kind, ids.into_iter().map(str::to_owned).collect()))
    }

    /// Adds a client's command that runs before every sequence, and must be accepted. The invariants apply once the last of
    /// these has run. If the entity is a parent, and [`ids`](Self::ids) names no others, it and its children get commands.
    #[track_caller]
    pub fn given(self, entity: &str, command: &str, body: Value) -> Self {
        self.with(|plan| plan.add_given(entity, command, body, KeyOrder::default()))
    }

    /// Returns a world that has run the given commands, and checks the invariants. A failure is printed as its steps.
    #[track_caller]
    pub fn world(self) -> World {
        match or_panic(Subject::new(&self.plan, start())).0 {
            Inner::Many(network) => World::of(*network),
            Inner::One(_) => unreachable!("the plan is about several kinds"),
        }
    }
}

impl<S> Explore<S> {
    /// Adds a body for a command, such as one that must match a pattern. Generated bodies reuse its values.
    #[track_caller]
    pub fn example(self, command: &str, body: Value) -> Self {
        self.with(|plan| plan.example(command, &body, &KeyOrder::default()))
    }

    /// Lets the test pass although this command is never accepted, or is rejected with `invalid-message`. It is still sent.
    #[track_caller]
    pub fn exempt(self, command: &str) -> Self {
        self.with(|plan| plan.exempt(command))
    }

    /// Keeps clients from sending this command. Messages still run it.
    #[track_caller]
    pub fn without(self, command: &str) -> Self {
        self.with(|plan| plan.without(command))
    }

    /// Keeps clients from deleting entities.
    pub fn without_deletions(mut self) -> Self {
        self.plan.deletes = false;
        self
    }

    /// Adds a caller with the role `use`, to whom the kinds' [rules](Entity::ACCESS) apply. There is always a caller with the
    /// role `write` and an empty principal.
    #[track_caller]
    pub fn user(self, name: &str) -> Self {
        self.with(|plan| plan.add_user(name))
    }

    /// Gives the last user a claim, such as `claim("roles", ["staff"])`.
    #[track_caller]
    pub fn claim(self, name: &str, value: impl Serialize) -> Self {
        self.with(|plan| plan.add_claim(name, serde_json::to_value(value).map_err(|error| error.to_string())?))
    }

    /// Adds a response for the calls with this answering command. Without any, they get 200 with `{}`, or 400. Some calls always
    /// end as [`Unsent`](CallResult::Unsent) or [`Unknown`](CallResult::Unknown).
    #[track_caller]
    pub fn response(self, command: &str, status: u16, body: Value) -> Self {
        self.with(|plan| plan.add_result(command, CallResult::response(status, body), KeyOrder::default()))
    }

    /// Sets the number of sequences: by default 256 for one entity, and 512 for several kinds.
    pub fn sequences(mut self, count: usize) -> Self {
        self.plan.sequences = count;
        self
    }

    /// Sets the length of the longest sequences: by default 50 steps for one entity, and 150 for several kinds.
    pub fn steps(mut self, count: usize) -> Self {
        self.plan.steps = count;
        self
    }

    /// Sets the seed, which is 0 by default. The variable `BERTH_SEED` replaces it.
    pub fn seed(mut self, seed: u64) -> Self {
        self.plan.seed = seed;
        self
    }

    /// Runs the test. Panics with the report if it fails. If it passes, standard error names the commands that never succeeded.
    #[track_caller]
    pub fn run(self) {
        or_panic(self.try_run());
    }

    /// Runs the test, and returns its failure.
    pub fn try_run(mut self) -> Result<(), Failure> {
        let searched = self.plan.read_seed().map_err(Finding::Mistake).and_then(|()| self.plan.search());
        let unreached = searched.map_err(|finding| Failure {
            report: finding.describe(&self.plan, |run| print::instructions(run, self.plan.alone.is_none())),
            steps: if let Finding::Fault { run, .. } = &finding { run.steps.len() } else { 0 },
        })?;

        if let Some(note) = unreached.describe() {
            // `cargo test` names each thread after its test, and would hide the output of `eprintln!` in one that passes.
            let _ = writeln!(io::stderr(), "note: {}: {note}", std::thread::current().name().unwrap_or("test"));
        }
        Ok(())
    }

    #[track_caller]
    fn with(mut self, change: impl FnOnce(&mut Plan) -> Result<(), String>) -> Self {
        or_panic(change(&mut self.plan));
        self
    }
}

impl<S> fmt::Debug for Explore<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Explore({:?})", self.plan.rules.registry)
    }
}

impl Failure {
    /// The number of steps after shrinking. It is 0 if no sequence has failed, as for a command that was never accepted.
    pub fn steps(&self) -> usize {
        self.steps
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

/// The same as `Display`, so that `unwrap` shows a readable report.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

impl std::error::Error for Failure {}
