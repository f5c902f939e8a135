//! One read of a topic in one view, and whether its outcome still holds in later views.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::changes::{ANCESTORS, REFERRED, Touched};
use berth_shared::protocol::views::FamilyNews;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::super::kind::Interest;
use super::change::Kept;
use crate::operations::problem::Problem;

/// A read that misses more news than this counts as touched.
const MISSED_MAX: usize = 256;

pub(super) struct Reading {
    /// The poll that has named its view.
    pub(super) poll: u64,
    /// It has named the members up to this seat.
    last_seat: u64,
    phase: Mutex<Phase>,
    found: SetOnce<Found>,
    /// Cancelled once the outcome may not hold in the family's newest view.
    pub(super) touched: CancellationToken,
    /// Ends the read.
    _stop: DropGuard,
}

pub(super) struct Found {
    pub(super) outcome: Outcome,
    /// The topic should not be read again before this time.
    pub(super) rests_until: BootInstant,
}

pub(super) enum Outcome {
    /// The same for all watches.
    Common(Share),
    /// For each member who is allowed, or who must not learn that it is not.
    BySeat(BTreeMap<u64, Share>),
    /// The view is lost, or its owner has not answered.
    Retry,
}

/// What one watch gets of an outcome.
pub(super) type Share = Result<Arc<Kept>, Reason>;

/// Why a frame lacks a watch.
#[derive(Clone, Debug)]
pub(crate) enum Reason {
    /// The entity cannot be read, and a retry makes no sense.
    Refused(Code, String),
    /// The gateway cannot keep the entity's state.
    NoRoom,
    /// The query's index is being built, or its entities are being migrated.
    NotReady(Problem),
    /// The query is refused or slow, or the owner does not serve the watch for now.
    Unfit,
}

/// All that a content depends on.
pub(super) enum Footprint {
    /// With the ancestors whose members matter.
    Entity(EntityKey, Vec<EntityKey>),
    Rows {
        kind: String,
        interest: Interest,
        has_references: bool,
    },
}

/// The changes between two views.
pub(super) struct News {
    has_gap: bool,
    entities: BTreeSet<String>,
    ancestors: BTreeSet<String>,
    /// The same two, as queries look them up.
    relatives: [Touched; 2],
    indexes: BTreeMap<String, Vec<Touched>>,
}

enum Phase {
    /// With the changes since its view. What it depends on is not known yet.
    Running(Vec<Arc<News>>),
    Done(Footprint),
    Touched,
}

impl Reading {
    pub(super) fn new(poll: u64, last_seat: u64, stop: DropGuard) -> Self {
        let (phase, touched) = (Mutex::new(Phase::Running(Vec::new())), CancellationToken::new());
        Self { poll, last_seat, phase, found: SetOnce::new(), touched, _stop: stop }
    }

    /// True if it tells what a member on this seat sees in the family's newest view, which this poll has named.
    pub(super) fn holds(&self, poll: u64, seat: u64) -> bool {
        seat <= self.last_seat && (self.poll == poll || matches!(*self.phase.lock(), Phase::Done(_)))
    }

    pub(super) async fn found(&self) -> &Found {
        self.found.wait().await
    }

    /// Without a footprint, the outcome holds in no later view.
    pub(super) fn finish(&self, found: Found, footprint: Option<Footprint>) {
        let mut phase = self.phase.lock();
        *phase = match (&*phase, footprint) {
            (Phase::Running(missed), Some(footprint)) if !missed.iter().any(|news| news.touches(&footprint)) => {
                Phase::Done(footprint)
            }
            _ => {
                self.touched.cancel();
                Phase::Touched
            }
        };
        // Only the reading's own task sets it.
        let _ = self.found.set(found);
    }

    /// Takes the next changes, and returns whether the outcome may still hold.
    pub(super) fn outlasts(&self, news: &Arc<News>) -> bool {
        let mut phase = self.phase.lock();
        match &mut *phase {
            Phase::Running(missed) if missed.len() < MISSED_MAX => missed.push(news.clone()),
            Phase::Done(footprint) if !news.touches(footprint) => {}
            _ => {
                *phase = Phase::Touched;
                self.touched.cancel();
            }
        }
        !self.touched.is_cancelled()
    }
}

impl Outcome {
    /// False if the topic should be read again in the next view, whatever has changed.
    pub(super) fn lasts(&self) -> bool {
        matches!(self, Self::Common(Ok(_) | Err(Reason::NoRoom)) | Self::BySeat(_))
    }

    /// The share of the watch on this seat. `None` if the read must be repeated.
    pub(super) fn share(&self, seat: u64) -> Option<Share> {
        match self {
            Self::Common(share) => Some(share.clone()),
            Self::BySeat(shares) => Some(shares.get(&seat).cloned().unwrap_or(Err(Reason::Unfit))),
            Self::Retry => None,
        }
    }
}

impl Reason {
    /// The cause, if the watch is a query that is stale for now.
    pub(crate) fn into_cause(self) -> Option<Problem> {
        if let Self::NotReady(cause) = self { Some(cause) } else { None }
    }
}

impl News {
    pub(super) fn new(FamilyNews { has_gap, entities, ancestors, indexes, .. }: FamilyNews) -> Self {
        let marked = |mark: &str, keys: &[String]| Touched {
            on: vec![mark.to_owned()],
            keys: keys.iter().map(|key| key.as_bytes().to_vec()).collect(),
        };
        Self {
            has_gap,
            relatives: [marked(ANCESTORS, &ancestors), marked(REFERRED, &entities)],
            entities: BTreeSet::from_iter(entities),
            ancestors: BTreeSet::from_iter(ancestors),
            indexes: BTreeMap::from_iter(indexes),
        }
    }

    fn touches(&self, footprint: &Footprint) -> bool {
        match footprint {
            _ if self.has_gap => true,
            Footprint::Entity(key, ancestors) => {
                self.entities.contains(key.as_str())
                    || ancestors.iter().any(|key| self.ancestors.contains(key.as_str()))
            }
            Footprint::Rows { kind, interest, has_references } => {
                interest.is_touched_by(&self.relatives[..=usize::from(*has_references)])
                    || self.indexes.get(kind).is_some_and(|indexes| interest.is_touched_by(indexes))
            }
        }
    }
}
