//! Finds the erasures that the choice of a history would undo, because only other histories have them. It only reads.
//!
//! They cannot simply be applied to the chosen history. The other one may be a drill that has erased real customers,
//! and only the operator knows that.

use std::fmt;

use berth_node_entity::Timestamp;
use berth_shared::process::cause::in_one_line;

use super::erasures::Erasures;
use super::timelines::ranking::{Ranking, Timeline};
use super::timelines::survey::Survey;
use super::{Ancestors, Error, names};

/// May also have erasures that the chosen history shares, because the archive does not tell the age of copied disks.
#[derive(Debug, Default)]
pub struct UndoneErasures {
    erasures: Erasures,
    /// Why some markers cannot be read.
    fault: Option<String>,
}

impl UndoneErasures {
    pub(super) async fn find(survey: &Survey, chosen: &Timeline) -> Result<Self, Error> {
        let mut others = survey.ranking.tips();
        others.retain(|other| !other.is(chosen) && other.is_related(chosen) && !chosen.outranks(other));

        let mut undone = Self::default();
        for other in others {
            let (history, mut erasures) = (survey.history(other).await?, Erasures::default());
            let shared = names::marker(shared_until_micros(&survey.ranking, chosen, other), 0);
            let markers = history.list(names::ERASURES).await?;
            if let Some((_, error)) = erasures.read_all(&history, markers, &shared).await?.pop() {
                undone.fault = Some(in_one_line(&error));
            }

            // A restored cluster writes markers for the erasures that it has inherited too.
            erasures.keep_after(Ancestors::read(&history).await?.last_sign_micros(&chosen.cluster));
            undone.erasures.add_all(erasures);
        }
        Ok(undone)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.erasures.is_empty() && self.fault.is_none()
    }
}

impl fmt::Display for UndoneErasures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (micros, entity) in self.erasures.by_time() {
            writeln!(f, "{} {entity}", Timestamp::from_micros(micros))?;
        }
        self.fault.as_ref().map_or(Ok(()), |fault| writeln!(f, "Some erasures cannot be read: {fault}"))
    }
}

/// The time up to which the markers of `other` certainly belong to `chosen` too.
fn shared_until_micros(ranking: &Ranking, chosen: &Timeline, other: &Timeline) -> u64 {
    if chosen.cluster != other.cluster || ranking.lineage(chosen).into_iter().any(Timeline::is_rolled_back) {
        return 0;
    }
    Some(ranking.parted_micros(other, chosen)).filter(|micros| *micros < u64::MAX).unwrap_or(0)
}
