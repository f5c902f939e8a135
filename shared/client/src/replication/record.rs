//! The position of a replicator, which the target stores, and the rules for when a full pass is needed. Pure.
//!
//! A record states a fact: the target's history `pair.target` has merged everything in the source's history `pair.source` up to
//! `cursor`, except what `pass` has not reached. That stays true for ever. So records need no lease and no fence: an old one that
//! overwrites a newer one only causes repeated work.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::error::{Error, Side};
use super::protocol::Description;

/// The number of kinds that one feed can select.
const KINDS_MAX: usize = 64;

/// A record of another layout is ignored, and costs a pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    layout: Layout,
    pub(super) pair: Pair,
    /// In the source's feed of `pair.kinds`.
    pub(super) cursor: String,
    pub(super) pass: Option<Pass>,
    /// When the last pass ended, by the wall clock.
    pub(super) passed_millis: u64,
    /// The time from which the lag counts, by the wall clock.
    pub(super) up_to_millis: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Layout {
    #[serde(rename = "replication-1")]
    First,
}

/// What is known of both clusters. Every change of it calls for a full pass.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pair {
    pub(super) source: History,
    pub(super) target: History,
    /// Ascending, and not empty.
    pub(super) kinds: Vec<String>,
}

/// One unbroken history of a cluster. A recovery changes its lineage, and a restore also its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    pub(super) cluster: String,
    lineage: String,
}

/// The part of a full pass that is still to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Pass {
    pub(super) is_precaution: bool,
    /// An index into `pair.kinds`.
    pub(super) kind: usize,
    /// In the listing of that kind.
    pub(super) cursor: Option<String>,
}

/// Why all entities are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PassReason {
    NoPosition,
    /// This side is another cluster now, or has been recovered or restored.
    Lost(Side),
    KindsChanged,
    /// The feed has answered `history-changed`, or a cursor is no longer accepted.
    PositionRefused,
    Precaution,
}

impl Record {
    /// A record at the beginning of a pass that is needed.
    pub(super) fn new(pair: Pair, cursor: String) -> Self {
        Self { layout: Layout::First, pair, cursor, pass: Some(Pass::default()), passed_millis: 0, up_to_millis: 0 }
    }

    pub(super) fn is_in_needed_pass(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| !pass.is_precaution)
    }

    /// True if the cursor is still good for `pair`.
    pub(super) fn has_cursor_for(&self, pair: &Pair) -> bool {
        self.pair.source == pair.source && self.pair.kinds == pair.kinds
    }
}

impl Pair {
    /// Also returns the kinds that only one side has, unless some were `selected`.
    pub(super) fn new(
        source: Description,
        target: Description,
        selected: &BTreeSet<String>,
    ) -> Result<(Self, Vec<(String, Side)>), Error> {
        if source.cluster == target.cluster {
            return Err(Error::SameCluster(source.cluster));
        }
        let mut unmatched = Vec::new();
        for (side, own, other) in
            [(Side::Source, &source.kinds, &target.kinds), (Side::Target, &target.kinds, &source.kinds)]
        {
            if own.is_empty() {
                return Err(Error::NothingOffered(side));
            }
            if let Some(kind) = selected.difference(own).next() {
                return Err(Error::MissingKind { side, kind: kind.clone(), known: own.iter().cloned().collect() });
            }
            unmatched.extend(own.difference(other).filter(|_| selected.is_empty()).map(|kind| (kind.clone(), side)));
        }
        let common = source.kinds.intersection(&target.kinds);
        let kinds: Vec<_> = common.filter(|kind| selected.is_empty() || selected.contains(*kind)).cloned().collect();
        if kinds.is_empty() {
            return Err(Error::NoKinds {
                of_source: Vec::from_iter(source.kinds),
                of_target: Vec::from_iter(target.kinds),
            });
        }
        if kinds.len() > KINDS_MAX {
            return Err(Error::TooManyKinds(kinds.len()));
        }
        let history = |Description { cluster, lineage, .. }| History { cluster, lineage };
        Ok((Self { source: history(source), target: history(target), kinds }, unmatched))
    }

    /// The reason for a pass, if the clusters are now as in `present`.
    pub(super) fn change_to(&self, present: &Self) -> Option<PassReason> {
        if self.source != present.source {
            Some(PassReason::Lost(Side::Source))
        } else if self.target != present.target {
            Some(PassReason::Lost(Side::Target))
        } else {
            (self.kinds != present.kinds).then_some(PassReason::KindsChanged)
        }
    }

    pub(super) fn opposite(&self) -> Self {
        Self { source: self.target.clone(), target: self.source.clone(), kinds: self.kinds.clone() }
    }

    /// The id of the entity by which copies of the source are noticed. Its versions rise only within these two histories.
    pub(super) fn step_id(&self) -> String {
        format!("step-{}-{}", self.source.lineage, self.target.lineage)
    }

    /// The id of the record in the target. It names no address, because a cluster may have several.
    pub(super) fn record_id(&self, selected: &BTreeSet<String>) -> String {
        if selected.is_empty() {
            return self.source.cluster.clone();
        }
        // The names may be too long for an id. This is FNV-1a, and a collision would only cause needless passes.
        let bytes = selected.iter().flat_map(|kind| kind.bytes().chain([0]));
        let hash =
            bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        format!("{}-{hash:016x}", self.source.cluster)
    }
}

impl fmt::Display for PassReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoPosition => f.write_str("the target has no position for this source"),
            Self::Lost(side) => {
                write!(f, "the {side} has been recovered, restored or replaced, and may have lost data")
            }
            Self::KindsChanged => f.write_str("the replicated kinds that both clusters have are different now"),
            Self::PositionRefused => f.write_str("the source no longer accepts the position"),
            Self::Precaution => f.write_str("it is due as a precaution"),
        }
    }
}
