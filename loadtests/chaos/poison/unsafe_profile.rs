//! A node with a kind of its own, which `test_poison.py` compiles with settings that a node refuses. It borrows the types of `counter`,
//! so that it needs no crate but `berth_node`.

use berth_node::entity::kinds::counter::{Command, Counter, Event, Refusal, State};
use berth_node::entity::{Context, Decision, Entity, Registry};

struct Tally;

impl Entity for Tally {
    const KIND: &'static str = "tally";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = i64;
    type Rejection = Refusal;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event, i64>, Refusal> {
        Counter.decide(state, command, context)
    }

    fn evolve(state: &mut State, event: &Event) {
        Counter::evolve(state, event);
    }
}

fn main() -> std::process::ExitCode {
    berth_node::main_with(|| Registry::all_examples().add(Tally))
}
