//! `session`: the kind of the simulation that forgets its deleted entities, and the promises about it.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Entity};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const KIND: &str = "session";

pub(crate) const STAYS: &str = "no live entity is forgotten";
pub(crate) const GOES: &str = "deleted entities are forgotten";
pub(crate) const NEW_VERSIONS: &str = "no version of an id repeats";
pub(crate) const MIRRORED: &str = "a mirror is right or gets 410";
pub(crate) const RESTORED: &str = "a restore keeps floors and erasures";

/// Its state has the tokens of all commands since it began. It replies with the version that `decide` has seen.
#[derive(Clone, Copy, Debug)]
pub struct Session;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Touch { token: u64 },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Touched { token: u64 },
}

impl Entity for Session {
    const KIND: &'static str = KIND;
    const FORGET_AFTER: Option<Duration> = Some(Duration::from_secs(1));

    type State = Vec<u64>;
    type Command = Command;
    type Event = Event;
    type Reply = u64;
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &Vec<u64>,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, u64>, Infallible> {
        let Command::Touch { token } = *command;
        Ok(Decision::event(Event::Touched { token }).reply(context.version))
    }

    fn evolve(tokens: &mut Vec<u64>, Event::Touched { token }: &Event) {
        tokens.push(*token);
    }
}
