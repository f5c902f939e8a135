//! `transfer`: moves money from one account to another, or leaves both as they were. An example of entities that act together: it
//! sends messages to two accounts and decides on their answers, so that no failure in between loses a cent.

use std::num::NonZeroU64;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::account::{self, Account};
use crate::{Context, Decision, Entity, EntityKey, Message, Outcome, rejection_codes};

/// Pause before money is offered again to a sender whose account takes none at the moment.
const RETURN_PAUSE: Duration = Duration::from_secs(10);

/// Reason of a refused transfer whose money could not be paid back. Somebody has to settle it by hand.
const STILL_OWED: &str = "amount-still-owed";

#[derive(Clone, Copy, Debug)]
pub struct Transfer;

/// Moves money from one account to another, or leaves both as they were.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct State {
    pub phase: Phase,
    /// Account that pays.
    pub from: String,
    /// Account that is paid.
    pub to: String,
    pub amount_cents: u64,
    /// Why the transfer was refused: the account's code, or `amount-still-owed` if the money could not be paid back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    #[default]
    New,
    Withdrawing,
    Depositing,
    /// The money goes back, because the other account did not take it.
    Returning,
    Completed,
    /// Both accounts are as before, unless the reason is `amount-still-owed`.
    Refused,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Command {
    /// Begins the transfer. Its end shows in the state, or as the event `completed` or `refused`.
    Start {
        from: String,
        to: String,
        amount_cents: NonZeroU64,
    },
    Withdrawn {
        outcome: Outcome,
    },
    Deposited {
        outcome: Outcome,
    },
    Returned {
        outcome: Outcome,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Event {
    Started {
        from: String,
        to: String,
        amount_cents: u64,
    },
    Withdrawn,
    /// The receiver did not take the money.
    Returning {
        reason: String,
    },
    /// The sender's account does not take it back at the moment.
    ReturnDelayed {
        reason: String,
    },
    Completed,
    Refused {
        reason: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the transfer was started before, with other accounts or another amount")]
    AlreadyStarted,
    #[error("{0:?} cannot be the id of an account")]
    InvalidAccount(&'static str),
    #[error("an account cannot pay itself")]
    SameAccount,
    #[error("the transfer is not waiting for this answer")]
    Unexpected,
}

impl Entity for Transfer {
    const KIND: &'static str = "transfer";
    const IS_BUILT_IN: bool = true;
    const REJECTIONS: &'static [&'static str] = Refusal::CODES;
    const INTERNAL: &'static [&'static str] = &["withdrawn", "deposited", "returned"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        let deposit = |account: &str| {
            let amount_cents = NonZeroU64::new(state.amount_cents).expect("a started transfer has an amount");
            Message::to::<Account>(account, account::Command::Deposit { amount_cents })
        };
        let pay = || deposit(&state.to).answer_with::<Self>(|outcome| Command::Deposited { outcome });
        let pay_back = || deposit(&state.from).answer_with::<Self>(|outcome| Command::Returned { outcome }).if_exists();
        match (state.phase, command) {
            (Phase::New, Command::Start { from, to, amount_cents }) => {
                for (account, field) in [(from, "from"), (to, "to")] {
                    EntityKey::new(Account::KIND, account).map_err(|_| Refusal::InvalidAccount(field))?;
                }
                if from == to {
                    return Err(Refusal::SameAccount);
                }
                let withdraw = Message::to::<Account>(from, account::Command::Withdraw { amount_cents: *amount_cents });
                let started = Event::Started { from: from.clone(), to: to.clone(), amount_cents: amount_cents.get() };
                Ok(Decision::event(started)
                    .send(withdraw.answer_with::<Self>(|outcome| Command::Withdrawn { outcome })))
            }
            (_, Command::Start { from, to, amount_cents }) => {
                let is_same = (from, to, amount_cents.get()) == (&state.from, &state.to, state.amount_cents);
                if is_same { Ok(Decision::no_change()) } else { Err(Refusal::AlreadyStarted) }
            }
            (Phase::Withdrawing, Command::Withdrawn { outcome }) => Ok(match outcome {
                Outcome::Accepted(_) => Decision::event(Event::Withdrawn).send(pay()),
                Outcome::Rejected(reason) => Decision::event(Event::Refused { reason: reason.clone() }),
            }),
            (Phase::Depositing, Command::Deposited { outcome }) => Ok(match outcome {
                Outcome::Accepted(_) => Decision::event(Event::Completed),
                Outcome::Rejected(reason) => {
                    let returning = Event::Returning { reason: reason.clone() };
                    Decision::event(returning).send(pay_back())
                }
            }),
            (Phase::Returning, Command::Returned { outcome }) => Ok(match outcome {
                Outcome::Accepted(_) => {
                    Decision::event(Event::Refused { reason: state.reason.clone().unwrap_or_default() })
                }
                // The account is gone, or the message was dropped by its erasure or by an operator. Another attempt could pay
                // whoever opens an account with that id next.
                Outcome::Rejected(reason) if matches!(reason.as_str(), "not-found" | "failed") => {
                    Decision::event(Event::Refused { reason: STILL_OWED.to_owned() })
                }
                Outcome::Rejected(reason) => {
                    let delayed = Event::ReturnDelayed { reason: reason.clone() };
                    Decision::event(delayed).send(pay_back().at(context.now + RETURN_PAUSE))
                }
            }),
            _ => Err(Refusal::Unexpected),
        }
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Started { from, to, amount_cents } => {
                let (from, to) = (from.clone(), to.clone());
                *state = State { phase: Phase::Withdrawing, from, to, amount_cents: *amount_cents, reason: None };
            }
            Event::Withdrawn => state.phase = Phase::Depositing,
            Event::Returning { reason } => {
                state.phase = Phase::Returning;
                state.reason = Some(reason.clone());
            }
            Event::ReturnDelayed { .. } => {}
            Event::Completed => state.phase = Phase::Completed,
            Event::Refused { reason } => {
                state.phase = Phase::Refused;
                state.reason = Some(reason.clone());
            }
        }
    }

    /// Money under way would be lost with it.
    fn deletable(state: &State) -> bool {
        matches!(state.phase, Phase::New | Phase::Completed | Phase::Refused)
    }
}

rejection_codes!(Refusal {
    AlreadyStarted => "already-started",
    InvalidAccount => "invalid-account",
    SameAccount => "same-account",
    Unexpected => "unexpected",
});
