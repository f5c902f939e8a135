//! A node with a kind that keeps only its last events: `meter`, whose older readings give way to their sum.
//!
//! `cargo run -p berth-node -F measure --example retention` starts it like `berth-node`. `loadtests/compatibility/stores.py` archives and restores it.

use std::convert::Infallible;
use std::process::ExitCode;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use berth_node::entity::{Context, Decision, Entity, Registry, Retention};

struct Meter;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    total: u64,
}

/// A command, and the event that it becomes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Reading {
    Read { units: u32 },
}

impl Entity for Meter {
    const KIND: &'static str = "meter";
    const RETENTION: Retention = Retention::Last(10);
    type State = State;
    type Command = Reading;
    type Event = Reading;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, reading: &Reading, _: &Context<'_>) -> Result<Decision<Reading>, Infallible> {
        Ok(Decision::event(reading.clone()))
    }

    fn evolve(state: &mut State, Reading::Read { units }: &Reading) {
        state.total = state.total.saturating_add(u64::from(*units));
    }
}

fn main() -> ExitCode {
    berth_node::main_with(|| Registry::built_in().add(Meter))
}
