//! A node whose only kind runs a command on its child. `test_poison.py` compiles this file with `panic = "abort"`. It borrows the types
//! of `counter`, so that it needs no crate but `berth_node`.

use berth_node::entity::kinds::counter::{Command, Counter, Event, Refusal, State};
use berth_node::entity::{Context, Decision, Entity, Message, Registry};

struct Tally<const IS_CHILD: bool>;

impl<const IS_CHILD: bool> Entity for Tally<IS_CHILD> {
    const KIND: &'static str = if IS_CHILD { "tally.part" } else { "tally" };
    const REJECTIONS: &'static [&'static str] = Counter::REJECTIONS;
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = i64;
    type Rejection = Refusal;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event, i64>, Refusal> {
        if !IS_CHILD && matches!(command, Command::Reset) {
            context.run(Message::new("tally.part", format!("{}/1", context.root()), "add", "{}".parse().unwrap()));
        }
        Counter.decide(state, command, context)
    }

    fn evolve(state: &mut State, event: &Event) {
        Counter::evolve(state, event);
    }
}

fn main() -> std::process::ExitCode {
    berth_node::main_with(|| Registry::new().add(Tally::<false>)?.add(Tally::<true>))
}
