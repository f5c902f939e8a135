//! A proposed deployment, what it changes, and the deployments before it. Plain values.
//!
//! All of them are on the wire, so a change is one of [`crate::protocol::message`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::deployment_view::{DeploymentId, Upload};
use crate::part::Part;

/// Limit on the message of a deployment.
pub const MESSAGE_BYTES_MAX: usize = 1000;

/// The body of `PUT /v1/deployment`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Proposal {
    /// JavaScript by relative path.
    pub modules: BTreeMap<String, String>,
    /// Deployed kinds that the modules may lack.
    #[serde(default)]
    pub remove: Vec<String>,
    pub message: Option<String>,
    /// The names of [changes](Change::accept) that are intended, or their first segments.
    #[serde(default)]
    pub accept: Vec<String>,
    /// The number of the deployment that must be serving; 0 for none.
    pub if_deployment: Option<u64>,
    #[serde(default)]
    pub dry_run: bool,
}

impl Proposal {
    /// True if its author does not want to wait for a trial of all entities.
    pub fn accepts_untried(&self) -> bool {
        self.accept.iter().any(|name| name.ends_with("/untried"))
    }
}

/// A proposal, with what the gateway has learnt from all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    pub proposal: Proposal,
    pub principal: Option<String>,
    /// The highest deployment that any node has reported. The new one must follow it.
    pub after: DeploymentId,
    /// The kinds that have entities; `None` if a shard has not answered.
    pub stored: Option<BTreeSet<String>>,
    /// The uses of each command that [`Decision::NeedsUses`] has asked for, and the counts of a [`Trial`].
    pub uses: BTreeMap<String, Uses>,
}

/// What the owner of shard 0 makes of a submission that it does not refuse.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// After a dry run, and for the modules that serve already, `id` is that of the present deployment.
    Taken { id: DeploymentId, changes: Vec<Change> },
    /// These commands go away, each named as `kind/command`. Submit again with their uses.
    NeedsUses(Vec<String>),
    /// The same, and also with the counts of a trial.
    NeedsTrial { commands: Vec<String>, trial: Trial },
}

/// A deployment that nodes are to try on their entities, without changing any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// Encoded as shards would store it.
    pub deployment: Vec<u8>,
    /// The names of the counts to return. Only nodes know their meaning.
    pub counts: Vec<String>,
}

/// One line about a deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// `None` if it concerns the whole deployment.
    pub kind: Option<String>,
    pub text: String,
    pub warning: bool,
    /// Set if the deployment is refused until `accept` has this name.
    pub accept: Option<String>,
}

/// The messages, timers and calls that name one command, or the entities that have one result in a [`Trial`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uses {
    pub count: u64,
    /// An entity that is going to get the command, or has that result. The cause of a failure follows it.
    pub example: Option<String>,
    /// True if there may be more, because not all were read.
    pub is_partial: bool,
}

/// The uses that one node has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundUses {
    /// The shards that it has searched.
    pub parts: Vec<Part>,
    pub uses: BTreeMap<String, Uses>,
}

/// An element of the answer of `GET /v1/deployments`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kept {
    pub number: u64,
    /// RFC 3339.
    pub time: String,
    pub principal: Option<String>,
    pub message: Option<String>,
    /// The latest earlier deployment that had the same files.
    pub restores: Option<u64>,
    /// The kinds whose `stateVersion` has risen since, which rules out a return to it.
    pub migrated_since: Vec<String>,
}

/// The answer of `GET /v1/deployments`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptList {
    /// The newest first.
    pub deployments: Vec<Kept>,
}

impl From<Upload> for Proposal {
    fn from(Upload { modules, remove }: Upload) -> Self {
        Self { modules, remove, ..Self::default() }
    }
}

impl Uses {
    pub fn add(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.example = self.example.take().or(other.example);
        self.is_partial |= other.is_partial;
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind.iter().try_for_each(|kind| write!(f, "{kind}: "))?;
        f.write_str(&self.text)?;
        self.accept.iter().try_for_each(|name| write!(f, "; if that is intended, pass --accept {}", for_shell(name)))
    }
}

/// A name for `--accept`, quoted if a shell would change it.
pub fn for_shell(name: &str) -> String {
    let is_plain = name.chars().all(|sign| sign.is_ascii_alphanumeric() || "/-_.:=".contains(sign));
    if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) }
}
