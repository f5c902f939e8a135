//! Messages with which a gateway has the cluster remember the issuers of its users' tokens.

use serde::{Deserialize, Serialize};

/// A gateway's claim that the users with one name come from this issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The issuer's name in `auth.jwt.issuers`; `None` for the single one.
    pub name: Option<String>,
    pub issuer: String,
    /// The issuer that had the same people under the same subjects.
    pub replaces: Option<String>,
    /// True once the gateway has let a token in. No issuer is stored before, so that a mistyped one is not remembered.
    pub is_used: bool,
}

/// A node's answer. When nodes differ, the greatest one counts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Verdict {
    /// This node cannot tell.
    Unknown,
    /// No issuer is stored, because none was used, or because the cluster's version is too low.
    NotStored,
    /// The cluster's users with that name come from this other issuer.
    Other(String),
    Accepted,
}

impl Claim {
    /// True if the claim may take the place of the issuer that the cluster remembers.
    pub fn may_follow(&self, stored: &str) -> bool {
        stored.is_empty() || self.replaces.as_deref() == Some(stored)
    }
}
