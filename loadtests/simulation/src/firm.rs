//! `firm`, `firm.bill` and `firm.ledger`: a family whose entities have calls, timers and guards. A bill charges at the
//! [`provider`](crate::provider), and posts the result to the ledger, which rejects that while it is locked. The `notary` is outside
//! the family, so its receipts outlast an erasure. All four kinds have the same commands.

use std::fmt;
use std::time::Duration;

use berth_node::entity::{
    Allow, Call, CallResult, Context, Decision, Due, Entity, Message, Registry, Rejection, Timestamp, Who, registry,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::ANN;
use crate::payer::{Charge, Fate, Order};
use crate::provider::ENDPOINT;

pub const FIRM: &str = "firm";
pub const BILL: &str = "firm.bill";
pub const LEDGER: &str = "firm.ledger";
pub const NOTARY: &str = "notary";
/// A firm's id is a number from here on, which is also that of its order at the provider. Payers have lower ones.
pub const FIRST_NUMBER: u64 = 1_000_000;
/// Longer than any run.
const CALL_MILLIS: u64 = 600_000;

#[derive(Clone, Copy, Debug)]
struct Kind<const PLACE: usize>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub owner: String,
    pub is_locked: bool,
    pub charges_at: Option<Timestamp>,
    pub calls: u64,
    /// The results of a bill, and the `post` commands of any other entity.
    pub postings: u64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    /// A firm opens its bill and its ledger too.
    Open,
    Lock,
    Unlock,
    Post,
    /// Sets a timer that charges. The client gives the time, because the shard's stays ahead after a step of the clocks.
    Schedule {
        at: Timestamp,
    },
    Charge,
    Charged {
        #[expect(dead_code, reason = "every result is posted")]
        result: CallResult,
    },
    /// Deletes the entity.
    Quit,
    /// Only erases it.
    Close,
    /// Erases it, and tells the provider and the notary.
    Purge,
    /// Sends commands to the firm's entity of this kind, or runs one on it.
    Send {
        kind: String,
        commands: Vec<String>,
    },
    Run {
        kind: String,
        command: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Changed(State),
}

#[derive(Clone, Copy, Debug)]
struct Locked;

/// Adds the four kinds.
pub fn add(kinds: Registry) -> Result<Registry, registry::Error> {
    kinds.add(Kind::<0>)?.add(Kind::<1>)?.add(Kind::<2>)?.add(Kind::<3>)
}

/// The id of a firm's only entity of this kind.
pub fn id(kind: &str, number: u64) -> String {
    if kind.contains('.') { format!("{number}/main") } else { number.to_string() }
}

impl<const PLACE: usize> Entity for Kind<PLACE> {
    const KIND: &'static str = [FIRM, BILL, LEDGER, NOTARY][PLACE];
    const ACCESS: &'static [Allow] = &[Allow::run(&["close"], Who::In("owner"))];
    const ENDPOINTS: &'static [&'static str] = &[ENDPOINT];
    const INTERNAL: &'static [&'static str] = &["charged"];
    const ERASING: &'static [&'static str] = &["close", "purge"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Locked;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Locked> {
        let number = context.key.root().1.parse().unwrap_or_default();
        let message = |kind: &str, command: &str| Message::new(kind, id(kind, number), command, json!({}));
        let call = || {
            let order = Order { number, within_millis: CALL_MILLIS, fate: Fate::Answered };
            let body = json!(Charge { order, decided: context.now });
            Call::post(ENDPOINT, "/charges", body).within(Duration::from_millis(CALL_MILLIS))
        };
        let (change, state) = (|state| Decision::event(Event::Changed(state)), state.clone());
        Ok(match command {
            Command::Open => {
                if Self::KIND == FIRM {
                    context.run(message(BILL, "open"));
                    context.run(message(LEDGER, "open"));
                }
                change(State { owner: ANN.principal.to_owned(), ..state })
            }
            Command::Lock => change(State { is_locked: true, ..state }),
            Command::Unlock => change(State { is_locked: false, ..state }),
            Command::Post if state.is_locked => return Err(Locked),
            Command::Post => change(State { postings: state.postings + 1, ..state }),
            Command::Schedule { at } => change(State { charges_at: Some(*at), ..state }),
            Command::Charge => change(State { charges_at: None, calls: state.calls + 1, ..state })
                .call(call().answer("charged", json!({}))),
            Command::Charged { .. } => {
                context.run(message(LEDGER, "post"));
                change(State { postings: state.postings + 1, ..state }).send(message(NOTARY, "post"))
            }
            Command::Quit => Decision::no_change().delete(),
            Command::Close => Decision::no_change().erase(),
            Command::Purge => Decision::no_change().erase().call(call()).send(message(NOTARY, "post")),
            Command::Send { kind, commands } => {
                commands.iter().map(|command| message(kind, command)).fold(change(state), Decision::send)
            }
            Command::Run { kind, command } => {
                context.run(message(kind, command).even_if_deleted());
                change(state)
            }
        })
    }

    fn evolve(state: &mut State, Event::Changed(changed): &Event) {
        state.clone_from(changed);
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.charges_at.map(|time| Due::at(time, Command::Charge))
    }

    fn deletable(state: &State) -> bool {
        state.postings >= state.calls
    }
}

impl Rejection for Locked {
    fn code(&self) -> &'static str {
        "locked"
    }
}

impl fmt::Display for Locked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the ledger is locked")
    }
}
