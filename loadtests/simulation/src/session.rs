//! The kinds of the simulation that forget their deleted entities, and the promises about them. `session` stands alone,
//! and `site.session` is the same as a child.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Entity, Message};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub const KIND: &str = "session";
pub const CHILD_KIND: &str = "site.session";

pub(crate) const STAYS: &str = "no live entity is forgotten";
pub(crate) const GOES: &str = "deleted entities are forgotten";
pub(crate) const NEW_VERSIONS: &str = "no version of an id repeats";
pub(crate) const MIRRORED: &str = "a mirror is right or gets 410";
pub(crate) const EXPORTED: &str = "the feed has all events of living entities";
pub(crate) const RESTORED: &str = "a restore keeps floors and erasures";

/// Its state has the tokens of all commands since it began. It replies with the version that `decide` has seen.
#[derive(Clone, Copy, Debug)]
pub struct Session<const IS_CHILD: bool>;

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

impl<const IS_CHILD: bool> Entity for Session<IS_CHILD> {
    const KIND: &'static str = if IS_CHILD { CHILD_KIND } else { KIND };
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

/// The parent of sessions. It touches one in the same commit, passes on its reply, and counts those commands.
#[derive(Clone, Copy, Debug)]
pub struct Site;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum SiteCommand {
    Touch { id: String, token: u64 },
}

impl Entity for Site {
    const KIND: &'static str = "site";

    type State = u64;
    type Command = SiteCommand;
    type Event = Event;
    type Reply = u64;
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &u64,
        command: &SiteCommand,
        context: &Context<'_>,
    ) -> Result<Decision<Event, u64>, Infallible> {
        let SiteCommand::Touch { id, token } = command;
        let seen = context.run(Message::new(CHILD_KIND, id.clone(), "touch", json!({ "token": token })));
        Ok(Decision::event(Event::Touched { token: *token }).reply(seen.as_u64().unwrap_or(u64::MAX)))
    }

    fn evolve(count: &mut u64, _: &Event) {
        *count += 1;
    }
}
