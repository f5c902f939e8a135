//! The entities of a world, as its invariants read them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::Value;

use crate::system::unique::UniqueValue;
use crate::testing::runner::Runner;
use crate::testing::watch::shown;
use crate::{Entity, EntityKey};

/// All entities of a [`World`](super::World) at one moment, and the commands that clients have had accepted so far.
#[derive(Clone, Default)]
pub struct Entities {
    pub(in crate::testing) runners: BTreeMap<EntityKey, Runner>,
    /// The receiver, name, body and written body of each accepted command of a client, oldest first.
    pub(in crate::testing) accepted: Vec<(EntityKey, String, Value, String)>,
    /// Those that have expired, but are not deleted yet. Invariants still see them, because the messages about their deletion are
    /// not sent yet either.
    pub(in crate::testing) expired: BTreeSet<EntityKey>,
}

impl Entities {
    /// The ids and states of a kind's entities, ordered by id. Deleted ones are left out.
    pub fn all<E: Entity>(&self) -> impl Iterator<Item = (&str, &E::State)> {
        let runners = self.existing().filter(|runner| runner.key.kind() == E::KIND);
        runners.map(|runner| (runner.key.id(), state_of::<E>(runner)))
    }

    /// The state of one entity; `None` if it does not exist.
    pub fn get<E: Entity>(&self, id: &str) -> Option<&E::State> {
        let runner = self.runners.get(&EntityKey::new(E::KIND, id).ok()?).filter(|runner| self.shows(runner))?;
        Some(state_of::<E>(runner))
    }

    /// Like [`all`](Self::all), as JSON, for states whose fields are private.
    pub fn json(&self, kind: &str) -> impl Iterator<Item = (&str, Value)> {
        let runners = self.existing().filter(move |runner| runner.key.kind() == kind);
        runners.filter_map(|runner| Some((runner.key.id(), runner.state_value()?)))
    }

    /// The receiver's id and the body of each such command that a client has had accepted, oldest first. Messages are not
    /// listed, so this tells what has entered the system from outside.
    pub fn accepted(&self, kind: &str, command: &str) -> impl Iterator<Item = (&str, &Value)> {
        let matching = self.accepted.iter().filter(move |(to, name, ..)| to.kind() == kind && name == command);
        matching.map(|(to, _, body, _)| (to.id(), body))
    }

    /// Lists the states, each on a new line.
    pub(super) fn show(&self) -> String {
        let own = self.existing().filter(|runner| runner.key.kind() != UniqueValue::KIND);
        own.filter_map(|runner| Some(format!("\n  {}: {}", runner.key, shown(&runner.state_value()?)))).collect()
    }

    pub(in crate::testing) fn existing(&self) -> impl Iterator<Item = &Runner> {
        self.runners.values().filter(|runner| self.shows(runner))
    }

    fn shows(&self, runner: &Runner) -> bool {
        runner.exists && !self.expired.contains(&runner.key)
    }
}

fn state_of<E: Entity>(runner: &Runner) -> &E::State {
    runner.state.get::<E>().expect("the registry has another type under this kind's name")
}

impl fmt::Debug for Entities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Entities:{}", self.show())
    }
}
