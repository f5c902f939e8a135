//! Versions of the peer protocol. A program speaks its own version and at least the previous one, so that a cluster can be upgraded one
//! release at a time without downtime. A connection keeps one version for its lifetime.

use std::fmt;

/// Newest version that this program speaks. Raised with every change of the wire format.
pub const PROTOCOL_VERSION: u16 = 7;
/// Oldest version that this program speaks. It is lower than [`PROTOCOL_VERSION`]; version 5 was the first to negotiate.
const OLDEST_VERSION: u16 = 5;

/// The versions that a program speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub oldest: u16,
    pub newest: u16,
}

impl Default for Versions {
    fn default() -> Self {
        Self { oldest: OLDEST_VERSION, newest: PROTOCOL_VERSION }
    }
}

impl Versions {
    pub(super) fn only(version: u16) -> Self {
        Self { oldest: version, newest: version }
    }

    pub(super) fn speak(self, version: u16) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// Error text for a peer that speaks none of these.
    pub(super) fn mismatch(self, theirs: u16) -> String {
        format!(
            "one side speaks protocol version {theirs}, and the other {self}: these releases cannot run side by side; \
             stop all pods of the cluster, then start all of them with the newer release, which opens their data"
        )
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.newest - self.oldest {
            0 => write!(f, "{}", self.newest),
            _ => write!(f, "{} to {}", self.oldest, self.newest),
        }
    }
}
