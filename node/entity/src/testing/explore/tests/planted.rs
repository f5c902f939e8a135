//! A kind with one planted bug at a time: a seat that a guest holds for a minute, and then pays for.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::kinds::topic::Refusal;
use crate::testing::Explore;
use crate::{Call, CallResult, Context, Decision, Due, Entity, Message, Outcome, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    None,
    /// Forgets that a voucher's value is limited by the price.
    LargeVoucher,
    /// Lets the hold expire during the payment.
    LateResult,
    /// Lets a second guest hold the seat while the first one's ticket is printed.
    EarlyHold,
    /// Fails on an answer that only a failure brings.
    RefusedTicket,
    /// Adds up tips in a way that overflows.
    Overflow,
    /// Keeps a field out of the state's JSON.
    SkippedField,
    /// Accepts the random code of the hold twice.
    ReusedCode,
}

pub(super) struct Seat(pub(super) Bug);

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct State {
    guest: Option<String>,
    code: Option<String>,
    until: Option<Timestamp>,
    payments: u32,
    is_paid: bool,
    is_printing: bool,
    owed: i64,
    tips: u64,
    #[serde(skip)]
    note: String,
    shown_note: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum Command {
    Hold { guest: String },
    Redeem { cents: u16 },
    Tip { cents: u64 },
    Pay { code: String },
    Note { text: String },
    Expire,
    Charged { result: CallResult },
    Printed { outcome: Outcome },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Event {
    Changed(State),
    Noted { text: String },
}

impl Entity for Seat {
    const KIND: &'static str = "seat";
    const INTERNAL: &'static [&'static str] = &["expire", "charged", "printed"];
    const ENDPOINTS: &'static [&'static str] = &["payments"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, seat: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        let (mut next, has) = (seat.clone(), |bug| self.0 == bug);
        match command {
            Command::Hold { guest } if seat.guest.is_none() || (has(Bug::EarlyHold) && seat.is_printing) => {
                (next.guest, next.code, next.owed) = (Some(guest.clone()), Some(context.random_id()), 50);
                next.until = Some(context.now + Duration::from_secs(60));
            }
            Command::Redeem { cents }
                if seat.code.is_some() && (has(Bug::LargeVoucher) || seat.owed >= i64::from(*cents)) =>
            {
                next.owed -= i64::from(*cents);
            }
            Command::Tip { cents } if has(Bug::Overflow) => next.tips = seat.tips.checked_add(*cents).expect("it fits"),
            Command::Tip { cents } => next.tips = seat.tips.saturating_add(*cents),
            Command::Pay { code } if seat.code.as_ref() == Some(code) => {
                next.payments += 1;
                next.code = next.code.filter(|_| has(Bug::ReusedCode));
                next.until = next.until.filter(|_| has(Bug::LateResult));
                let charge = Call::post("payments", "/charges", json!({})).answer("charged", json!({}));
                return Ok(Decision::event(Event::Changed(next)).call(charge));
            }
            Command::Note { text } if has(Bug::SkippedField) => {
                return Ok(Decision::event(Event::Noted { text: text.clone() }));
            }
            Command::Note { text } => next.shown_note.clone_from(text),
            Command::Charged { result: CallResult::Response { status: 200, .. } } => {
                (next.is_paid, next.is_printing, next.until) = (true, true, None);
                let print = Message::new("printer", "main", "print", json!({})).answer("printed");
                return Ok(Decision::event(Event::Changed(next)).send(print));
            }
            Command::Expire | Command::Charged { .. } => next = State::default(),
            Command::Printed { outcome } => {
                assert!(!has(Bug::RefusedTicket) || matches!(outcome, Outcome::Accepted(_)), "printers never fail");
                next.is_printing = false;
            }
            Command::Hold { .. } | Command::Redeem { .. } | Command::Pay { .. } => return Err(Refusal::Full),
        }
        Ok(Decision::event(Event::Changed(next)))
    }

    fn evolve(seat: &mut State, event: &Event) {
        match event {
            Event::Changed(next) => seat.clone_from(next),
            Event::Noted { text } => seat.shown_note = std::mem::replace(&mut seat.note, text.clone()),
        }
    }

    fn due(seat: &State) -> Option<Due<Command>> {
        seat.until.map(|time| Due::at(time, Command::Expire))
    }
}

pub(super) fn seat(bug: Bug) -> Explore<Seat> {
    Explore::new(Seat(bug))
        .invariant("nobody is owed money", |seat| seat.owed >= 0)
        .invariant("a paid seat has a guest", |seat| !seat.is_paid || seat.guest.is_some())
        .invariant("a paid seat does not expire", |seat| !seat.is_paid || seat.until.is_none())
        .invariant("a guest pays once", |seat| seat.payments <= 1)
}
