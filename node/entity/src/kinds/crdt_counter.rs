//! `crdt-counter`: an integer that all regions add to. The smallest replicated kind. To reset it, delete the entity.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Change, Context, Fields, Replicated, Retention, rejection_codes};

/// Name of the only sum.
const SUM: &str = "value";

#[derive(Clone, Copy, Debug)]
pub struct CrdtCounter;

/// An integer that all regions add to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct View {
    /// The sum of all additions that this region knows. If concurrent ones take it beyond 64 bits, the nearest limit is shown.
    pub value: i64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Adds to the value, 1 by default. A negative amount subtracts, and 0 changes nothing.
    Add {
        #[serde(default = "one")]
        by: i64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the value would leave the range of 64-bit signed integers")]
    Overflow,
}

impl Replicated for CrdtCounter {
    const KIND: &'static str = "crdt-counter";
    const IS_BUILT_IN: bool = true;
    const REJECTIONS: &'static [&'static str] = Refusal::CODES;
    const RETENTION: Retention = Retention::Last(1_000);
    type View = View;
    type Command = Command;
    /// The new value in this region.
    type Reply = i64;
    type Rejection = Refusal;

    fn decide(&self, fields: &Fields, command: &Command, _context: &Context<'_>) -> Result<Change<i64>, Refusal> {
        let Command::Add { by } = *command;
        let before = fields.sum(SUM);
        let after = before + i128::from(by);
        // A sum that is out of range already may move back towards it.
        if i64::try_from(after).is_err() && after.abs() > before.abs() {
            return Err(Refusal::Overflow);
        }
        Ok(Change::add(SUM, by).reply(clamped(after)))
    }

    fn view(fields: &Fields) -> View {
        View { value: clamped(fields.sum(SUM)) }
    }
}

rejection_codes!(Refusal { Overflow => "overflow" });

fn clamped(sum: i128) -> i64 {
    i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
}

fn one() -> i64 {
    1
}
