//! Collects why nodes have refused the indexes that a request has tried, and chooses the reason to give if none answers. Pure.

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::problem::Code;
use berth_shared::protocol::query::{ARRAYS_AND_IN_NOT_YET, COLLATIONS_NOT_YET, Definition, NO_READER_BELOW};

use super::reading::Reading;
use crate::forward::scatter::Failure;

#[derive(Debug, Default)]
pub(super) struct Misses {
    /// Why the first index that may answer later is not ready.
    not_ready: Option<String>,
    refused: Option<Failure>,
}

/// A refusal after which the next reading is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Miss {
    Expected,
    CatalogIsWrong,
}

impl Misses {
    /// Returns the failure if no other reading can do better.
    pub(super) fn note(&mut self, failure: Failure, reading: &Reading<'_>) -> Result<Miss, Failure> {
        let Failure::Refused(code, detail) = failure else { return Err(failure) };
        match (code, reading.version) {
            (Code::Building, _) => _ = self.not_ready.get_or_insert(detail),
            (Code::NoIndex | Code::NeedsUpdate, _) if reading.has_fallback => {}
            (Code::NoIndex, _) => _ = self.not_ready.get_or_insert_with(|| not_everywhere(reading.layout.declared())),
            // Only nodes know the rules. Another index may prove that the caller reads only its own entities.
            (Code::Forbidden, _) if self.refused.is_some() && detail != NO_READER_BELOW => {}
            // After `NeedsUpdate`, another index may need nothing new.
            (Code::Forbidden, _) | (Code::NeedsUpdate, ClusterVersion::FAMILIES) => {
                self.refused = Some(Failure::Refused(code, detail));
            }
            (Code::NeedsUpdate, ClusterVersion::COLLATIONS) => {
                self.refused = Some(Failure::Refused(code, COLLATIONS_NOT_YET.to_owned()));
            }
            (Code::NeedsUpdate, ClusterVersion::ARRAYS_AND_IN) => {
                return Err(Failure::Refused(code, ARRAYS_AND_IN_NOT_YET.to_owned()));
            }
            _ => return Err(Failure::Refused(code, detail)),
        }
        // A catalog calls an index ready if its superseded rows are.
        let is_wrong = matches!(code, Code::Building | Code::NoIndex) && !reading.has_fallback;
        Ok(if is_wrong { Miss::CatalogIsWrong } else { Miss::Expected })
    }

    pub(super) fn into_failure(self) -> Failure {
        match (self.not_ready, self.refused) {
            (None, Some(refused)) => refused,
            (not_ready, _) => Failure::Refused(Code::Building, not_ready.unwrap_or_default()),
        }
    }
}

fn not_everywhere(index: &Definition) -> String {
    format!(
        "the index with {index} is declared on only some nodes; try again after the rolling update, or give all nodes the same \
        indexes"
    )
}
