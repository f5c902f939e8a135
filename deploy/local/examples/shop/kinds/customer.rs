//! A customer with a verified, unique e-mail address. The id is the subject of the customer's token.

use super::*;

pub(crate) struct Customer;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    status: String,
    email: Option<String>,
    wanted: Option<String>,
    unverified: Option<String>,
    code: Option<String>,
    mailed: Timestamp,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    /// Registers an address, and mails a code to it. The id of a customer is the name of the user.
    Register {
        email: Email,
    },
    /// Confirms the address with the code from the mail. Only then can the customer order.
    Verify {
        code: String,
    },
    Claimed {
        outcome: Outcome,
    },
    Confirm,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Email(#[schemars(length(max = 254), pattern(r"^[!-?A-~]+@[A-Za-z0-9.-]+$"))] String);

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Mailed { email: String, code: String, at: Timestamp },
    Verified,
    Registered,
    Refused,
}

impl Entity for Customer {
    const KIND: &'static str = "customer";
    const ACCESS: &'static [Allow] = &[Allow::run(&["register", "verify"], Id), Allow::read(Id), Allow::read(STAFF)];
    const SHOWN_STATE: &'static [&'static str] = &["status", "email"];
    const UNIQUE: &'static [Unique] = &[Unique::field("email").claimed_from("wanted").answer("claimed")];
    const INTERNAL: &'static [&'static str] = &["claimed", "confirm"];
    const ENDPOINTS: &'static [&'static str] = &["mail"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, customer: &State, command: &Command, context: &Context<'_>) -> Decided<Event> {
        let is_within = |minutes: u64| context.now < customer.mailed + Duration::from_secs(60 * minutes);
        let is_right = |code| customer.code.as_ref() == Some(code) && is_within(60);
        match command {
            Command::Register { .. } if is_within(1) => Err(Refusal("too-soon", "wait a minute for another code")),
            Command::Register { email } => {
                let (email, code) = (email.0.to_lowercase(), context.random_id());
                let call = mail(&email, "Your verification code", &code);
                Ok(Decision::event(Event::Mailed { email, code, at: context.now }).call(call))
            }
            Command::Verify { code } if is_right(code) => Ok(Decision::event(Event::Verified)),
            Command::Verify { .. } => Err(Refusal("wrong-code", "the code is wrong or has expired")),
            Command::Claimed { outcome: Outcome::Accepted(_) } => Ok(Decision::event(Event::Registered)),
            Command::Claimed { outcome: Outcome::Rejected(_) } => Ok(Decision::event(Event::Refused)),
            Command::Confirm if customer.email.is_some() => Ok(Decision::no_change()),
            Command::Confirm => Err(Refusal("not-verified", "verify an e-mail address first")),
        }
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Mailed { email, code, at } => {
                (state.unverified, state.code) = (Some(email.clone()), Some(code.clone()));
                (state.status, state.mailed) = ("pending".into(), *at);
            }
            Event::Verified => (state.wanted, state.code) = (state.unverified.take(), None),
            Event::Registered => (state.status, state.email) = ("active".into(), state.wanted.take()),
            Event::Refused => (state.status, state.wanted) = ("taken".into(), None),
        }
    }
}
