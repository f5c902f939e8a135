//! The penalties of commands that have hung or crashed a node, as operators see them. Plain values.
//!
//! A change of any type here is a change of the wire, as in [`crate::protocol::message`].

use std::fmt;

use serde::{Deserialize, Serialize};

use super::finding::{Code, Finding};

/// The route on the admin ports of gateways and nodes.
pub const PATH: &str = "/v1/penalties";
/// Explains a 404 for a penalty's id.
pub const NOT_FOUND: &str =
    "there is no such penalty, or it has ended; `berth penalties` and GET /v1/penalties list them";

/// An operator's request to one node. It is answered with a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    List,
    Lift { id: String },
}

/// The penalties that are in force on one node or on several, after an [`Ask`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub penalties: Vec<PenaltyView>,
    /// The penalty that the request has lifted.
    pub lifted: Option<PenaltyView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PenaltyView {
    /// The same on all nodes.
    pub id: String,
    pub scope: Scope,
    pub kind: String,
    /// The id of the entity on which the command has last struck.
    pub entity: String,
    /// The command's name. One in parentheses stands for other work, such as `(timer)`.
    pub command: String,
    pub cause: Cause,
    /// As in RFC 3339.
    pub until: String,
}

/// The entities of a kind for which a command is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    Entity,
    Family,
    Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    Hang,
    StackOverflow,
    Abort,
}

impl Report {
    /// Combines the reports of several nodes. `None` if there is none.
    pub fn of(reports: impl IntoIterator<Item = Self>) -> Option<Self> {
        reports.into_iter().reduce(|mut all, Self { penalties, lifted }| {
            for penalty in penalties {
                if all.penalties.iter().all(|known| known.id != penalty.id) {
                    all.penalties.push(penalty);
                }
            }
            Self { lifted: all.lifted.or(lifted), ..all }
        })
    }
}

impl PenaltyView {
    pub fn finding(&self) -> Finding {
        let code = if self.scope == Scope::Kind { Code::KindPenalized } else { Code::CommandPenalized };
        code.finding(format!("{self}. `berth penalties lift {}` allows it again", self.id))
    }
}

impl fmt::Display for PenaltyView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, entity, command, cause, until, .. } = self;
        let scope = match self.scope {
            Scope::Entity => "that entity",
            Scope::Family => "all entities of that kind in the family",
            Scope::Kind => "all entities of that kind",
        };
        write!(f, "the command {command} of {kind}/{entity} {cause}, so it is refused for {scope} until {until}")
    }
}

/// The predicate of a sentence about a command.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hang => "has not returned for 20 seconds",
            Self::StackOverflow => "has overflowed the stack or accessed invalid memory",
            Self::Abort => "has aborted its process",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::peer;

    /// Stored samples.
    #[test]
    fn requests_and_reports_keep_their_encoding() {
        let [id, kind, entity, command, until] = ["i", "k", "e", "c", "u"].map(str::to_owned);
        assert_eq!(peer::encode(&Ask::Lift { id: id.clone() }).unwrap(), &[1, 1, b'i'][..]);

        let penalty = PenaltyView { id, scope: Scope::Kind, kind, entity, command, cause: Cause::StackOverflow, until };
        let sample = [1, 1, b'i', 2, 1, b'k', 1, b'e', 1, b'c', 1, 1, b'u', 0];
        assert_eq!(peer::decode::<Report>(&sample).unwrap(), Report { penalties: vec![penalty], lifted: None });
    }
}
