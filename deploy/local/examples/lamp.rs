//! A lamp that turns itself off, served by a one-process cluster.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Due, Entity, Registry, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

struct Lamp;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct State {
    lit_until: Option<Timestamp>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
enum Command {
    TurnOn {
        #[schemars(range(min = 1, max = 3600))]
        seconds: u64,
    },
    Expire,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
enum Event {
    TurnedOn { until: Timestamp },
    TurnedOff,
}

impl Entity for Lamp {
    const KIND: &'static str = "lamp";
    const INTERNAL: &'static [&'static str] = &["expire"]; // Clients cannot run it.
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    /// Runs only on the node that owns the entity.
    fn decide(&self, _: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        Ok(Decision::event(match command {
            Command::TurnOn { seconds } => Event::TurnedOn { until: context.now + Duration::from_secs(*seconds) },
            Command::Expire => Event::TurnedOff,
        }))
    }

    /// Runs on every replica, and again after a restart.
    fn evolve(state: &mut State, event: &Event) {
        state.lit_until = match event {
            Event::TurnedOn { until } => Some(*until),
            Event::TurnedOff => None,
        };
    }

    /// The timer is computed from the state.
    fn due(state: &State) -> Option<Due<Command>> {
        state.lit_until.map(|time| Due::at(time, Command::Expire))
    }
}

fn main() -> std::process::ExitCode {
    berth_local::main_with(|| Registry::new().add(Lamp))
}

#[test]
fn the_lamp_turns_itself_off() {
    use berth_node::entity::testing::{Scenario, start};
    use serde_json::json;

    let minute = Duration::from_secs(60);
    Scenario::new(Lamp)
        .when("turn-on", json!({ "seconds": 0 }))
        .then_invalid("/seconds")
        .when("turn-on", json!({ "seconds": 60 }))
        .then_events([Event::TurnedOn { until: start() + minute }])
        .when_time_passes(minute)
        .then_events([Event::TurnedOff])
        .then_state(json!({ "litUntil": null }));
}
