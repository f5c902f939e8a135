//! `ticket` and `gauge`: the kinds of the simulation whose feed and indexes are checked. They differ only in that a gauge keeps
//! its events for a fraction of a second. Every event moves its entity within the indexes.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Entity, Retention};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const TICKET: &str = "ticket";
pub const GAUGE: &str = "gauge";
/// The indexes of both kinds, as their fields `on` and `with`.
pub const INDEXES: [(&[&str], &[&str]); 3] =
    [(&["team", "rank"], &["weight"]), (&["rank"], &["team", "weight"]), (&["@updated"], &["team", "rank"])];
pub const TEAMS: u64 = 3;
/// Few, so that entities share a rank and their ids decide the order.
pub const RANKS: u64 = 8;
/// Most entities of a kind, so that the sum of their weights is exact in any JSON parser.
pub const PLACES: u32 = 24;
/// Events from this number on belong to a history that a recovery loses.
pub const LOST_NUMBERS: u64 = 1 << 40;

#[derive(Clone, Copy, Debug)]
pub struct Kind<const IS_TRIMMED: bool>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub team: String,
    pub rank: u64,
    /// See [`weight`].
    pub weight: u64,
    /// Events since the entity was created.
    pub events: u64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Makes one event per number, all with the same time.
    Assign { numbers: Vec<u64>, weight: u64 },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Assigned { number: u64, weight: u64 },
}

/// The id of the entity at a place. Half of the ids begin with `a`, for readers of a prefix.
pub fn id(place: u32) -> String {
    format!("{}{place}", if place.is_multiple_of(2) { 'a' } else { 'b' })
}

/// The weight of the entity at a place. Each entity has two bits of its own, so a sum of weights shows how often it counts each.
pub const fn weight(place: u32) -> u64 {
    1 << (2 * place)
}

pub fn team(number: u64) -> String {
    format!("team-{}", number % TEAMS)
}

impl State {
    pub fn apply(&mut self, Event::Assigned { number, weight }: Event) {
        *self = Self { team: team(number), rank: number / TEAMS % RANKS, weight, events: self.events + 1 };
    }
}

impl<const IS_TRIMMED: bool> Entity for Kind<IS_TRIMMED> {
    const KIND: &'static str = if IS_TRIMMED { GAUGE } else { TICKET };
    const RETENTION: Retention =
        if IS_TRIMMED { Retention::For(Duration::from_millis(300)) } else { Retention::Forever };
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _state: &State, command: &Command, _context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let Command::Assign { numbers, weight } = command;
        Ok(Decision::events(numbers.iter().map(|number| Event::Assigned { number: *number, weight: *weight })))
    }

    fn evolve(state: &mut State, event: &Event) {
        state.apply(*event);
    }
}
