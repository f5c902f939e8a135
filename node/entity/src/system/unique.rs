//! `berth-unique`: one entity per claimed [unique value](crate::Unique), whose id is a hash of kind, field and value. It knows
//! the value's holder, and never the value.
//!
//! Before it refuses a claim, it asks the holder whether that still has the value. So a claim whose release was never sent, as
//! after the erasure of an unreadable entity or a restore to a time before an erasure, keeps nobody out.
//!
//! Entities may have shared a value before it became unique. Those whose claims lose stay in the queue, so that the value passes
//! to one of them if the holder gives it up.

use std::convert::Infallible;
use std::time::Duration;

use berth_types::ids::Version;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::uniqueness::UNASKED;
use crate::{Context, Decision, Entity, Message, Outcome, Retention};

/// The command that asks a holder whether it has the value. The holder's executor replies, without running its kind.
pub const CHECK: &str = "berth-check";
/// Limit on the claims that wait for the holder's reply. One more refuses them all.
const WAITING_MAX: usize = 64;
/// Limit on the duplicates that stay in the queue. Their shards repeat the claims of any others.
const DUPLICATES_MAX: usize = 8;

/// The kind. A registry adds it with the first kind that has a unique field.
#[derive(Clone, Copy, Debug)]
pub struct UniqueValue;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct State {
    /// The entity that has the value, as `kind/id`.
    pub holder: Option<String>,
    /// Claims of other entities that wait for the holder's reply or share its value, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<Claim>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Claim {
    /// As `kind/id`.
    pub claimant: String,
    /// The claimant's command that learns the outcome.
    pub answer: String,
    /// The claimant's version when it sent the claim.
    pub version: Version,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Command {
    /// Asks for the value. The sender is told the outcome in a message of its own.
    Claim { answer: String, version: Version },
    /// Gives up the value, or the claim that waits for it.
    Release,
    /// The holder's reply to whether it has the value.
    Checked { outcome: Outcome },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// This entity has the value, and all waiting claims are answered.
    Held {
        holder: String,
    },
    Queued(Claim),
    Withdrawn {
        claimant: String,
    },
}

impl Entity for UniqueValue {
    const KIND: &'static str = "berth-unique";
    const IS_BUILT_IN: bool = true;
    // Events name entities that may have been erased since.
    const RETENTION: Retention = Retention::For(Duration::from_secs(3_600));
    // A released value must not outlast a holder that is forgotten.
    const FORGET_AFTER: Option<Duration> = Some(Duration::from_secs(60));
    const INTERNAL: &'static [&'static str] = &["claim", "release", "checked"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let sender = context.principal.strip_prefix("entity:").unwrap_or_default();
        let (is_holder, waiting) = (state.holder.as_deref() == Some(sender), state.waiting.as_slice());
        Ok(match command {
            Command::Claim { answer, version } => {
                let claim = Claim { claimant: sender.to_owned(), answer: answer.clone(), version: *version };
                match &state.holder {
                    Some(holder) if !is_holder && waiting.len() < WAITING_MAX => {
                        Decision::event(Event::Queued(claim)).send(message(holder, CHECK, json!({})).answer("checked"))
                    }
                    holder => settle(holder.as_deref().unwrap_or(sender), waiting.iter().chain([&claim])),
                }
            }
            Command::Release | Command::Checked { outcome: Outcome::Accepted(Value::Bool(false)) } if is_holder => {
                waiting.first().map_or_else(|| Decision::no_change().delete(), |next| settle(&next.claimant, waiting))
            }
            Command::Release if waiting.iter().any(|claim| claim.claimant == sender) => {
                Decision::event(Event::Withdrawn { claimant: sender.to_owned() })
            }
            // A holder that could not reply keeps the value too.
            Command::Checked { .. } if is_holder && !waiting.is_empty() => settle(sender, waiting),
            Command::Release | Command::Checked { .. } => Decision::no_change(),
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Held { holder } => *state = State { holder: Some(holder.clone()), waiting: Vec::new() },
            Event::Queued(claim) => match state.waiting.iter_mut().find(|known| known.claimant == claim.claimant) {
                Some(known) => known.clone_from(claim),
                None => state.waiting.push(claim.clone()),
            },
            Event::Withdrawn { claimant } => state.waiting.retain(|claim| claim.claimant != *claimant),
        }
    }

    fn deletable(state: &State) -> bool {
        state.holder.is_none()
    }
}

/// Gives the value to `holder`, and tells each claimant its outcome. Duplicates stay in the queue.
fn settle<'a>(holder: &str, claims: impl IntoIterator<Item = &'a Claim> + Clone) -> Decision<Event> {
    let duplicates = claims.clone().into_iter().filter(|claim| claim.version == UNASKED && claim.claimant != holder);
    let queued = duplicates.take(DUPLICATES_MAX).cloned().map(Event::Queued);
    let events = [Event::Held { holder: holder.to_owned() }].into_iter().chain(queued);

    claims.into_iter().fold(Decision::events(events), |decision, claim| {
        let outcome = match claim.claimant == holder {
            true => Outcome::Accepted(Value::Null),
            false => Outcome::Rejected("taken".to_owned()),
        };
        decision.send(message(&claim.claimant, &claim.answer, json!({ "outcome": outcome })).tag(claim.version))
    })
}

fn message(to: &str, command: &str, body: Value) -> Message {
    let (kind, id) = to.split_once('/').unwrap_or_default();
    Message::new(kind, id, command, body).unchecked().even_if_deleted()
}
