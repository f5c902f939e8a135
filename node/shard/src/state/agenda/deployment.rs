//! The rows of a shard's deployment, and of its migration passes. They are stored in the lane that
//! replicas keep in memory and both halves of a split inherit.
//!
//! | key | row |
//! | --- | --- |
//! | lane, `deployment` | an encoded [`Deployment`] |
//! | lane, `migration/`, kind | state version (4); number of the deployment that began the pass (8); migrated (8); failed (8); 1 for a repeated pass, else 0; 1 if complete, otherwise 0 and the last id that is done |
//!
//! Numbers are little-endian.

use berth_node_entity::script::Deployment;
use berth_node_storage::record::{AgendaChange, RowSort};
use berth_shared::views::deployment_view::DeploymentId;
use bytes::Bytes;

/// How far a shard has come in bringing the entities of a kind to one state version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationMark {
    pub state_version: u32,
    /// The number of the deployment that began the pass. A later one that changes the kind tries the failed entities again.
    pub begun_by: u64,
    /// Entities that are in the state version. The halves of a split inherit this and `failed`.
    pub migrated: u64,
    pub failed: u64,
    /// True if an earlier pass has visited all entities, so that queries need not wait.
    pub is_repeated: bool,
    /// The entities after this id are still to be visited. `None` once all are done.
    pub after: Option<String>,
}

pub fn is_deployment(key: &[u8]) -> bool {
    key == RowSort::Deployment.prefix()
}

pub fn deployment_row(encoded: Bytes) -> AgendaChange {
    AgendaChange { key: Bytes::from_static(RowSort::Deployment.prefix()), row: Some(encoded) }
}

/// The lowest id if the row cannot be read.
pub fn deployment_id(row: &[u8]) -> DeploymentId {
    Deployment::stamp_of(row).map_or_default(|(number, time_micros)| DeploymentId { time_micros, number })
}

impl MigrationMark {
    /// The mark before the first entity.
    pub fn first(state_version: u32) -> Self {
        Self { state_version, after: Some(String::new()), ..Self::default() }
    }

    /// The mark from which the pass goes on under this deployment. It starts over if earlier code has left entities behind.
    #[must_use]
    pub fn under(self, deployment: u64) -> Self {
        match self.after.as_deref() {
            Some("") => Self { begun_by: deployment, ..self },
            None if self.failed > 0 && self.begun_by != deployment => {
                Self { begun_by: deployment, is_repeated: true, ..Self::first(self.state_version) }
            }
            _ => self,
        }
    }

    /// True while some entities have not been visited at all.
    pub fn blocks_queries(&self) -> bool {
        self.after.is_some() && !self.is_repeated
    }

    pub fn row(&self, kind: &str) -> AgendaChange {
        let mut row = self.state_version.to_le_bytes().to_vec();
        row.extend([self.begun_by, self.migrated, self.failed].into_iter().flat_map(u64::to_le_bytes));
        row.extend([u8::from(self.is_repeated), u8::from(self.after.is_none())]);
        row.extend(self.after.as_deref().unwrap_or_default().as_bytes());
        AgendaChange { key: RowSort::MigrationMark.key_of_kind(kind).into(), row: Some(row.into()) }
    }

    /// Returns the kind and its mark; `None` for any other row.
    pub(crate) fn read(key: &[u8], row: &[u8]) -> Option<(String, Self)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
        let kind = RowSort::MigrationMark.kind_in(key)?.to_owned();
        let (state_version, mut rest) = row.split_first_chunk()?;
        let mut number = || {
            let (bytes, later) = rest.split_first_chunk()?;
            rest = later;
            Some(u64::from_le_bytes(*bytes))
        };
        let (begun_by, migrated, failed) = (number()?, number()?, number()?);
        let (is_repeated, after) = match rest {
            [repeated @ 0..=1, 1] => (*repeated == 1, None),
            [repeated @ 0..=1, 0, after @ ..] => (*repeated == 1, Some(text(after)?)),
            _ => return None,
        };
        let state_version = u32::from_le_bytes(*state_version);
        Some((kind, Self { state_version, begun_by, migrated, failed, is_repeated, after }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"\x01migration/seat";

    /// Stored samples.
    #[test]
    fn marks_have_these_bytes() {
        let numbers = b"\x02\x01\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0";
        for (is_repeated, after, end) in [(false, Some("a7"), &b"\0\0a7"[..]), (true, None, b"\x01\x01")] {
            let (after, row) = (after.map(str::to_owned), [numbers, end].concat());
            let mark = MigrationMark { state_version: 0x0102, begun_by: 3, migrated: 4, failed: 5, is_repeated, after };
            assert_eq!(mark.row("seat"), AgendaChange { key: KEY.into(), row: Some(row.clone().into()) });
            assert_eq!(MigrationMark::read(KEY, &row), Some(("seat".to_owned(), mark)));
            assert_eq!(MigrationMark::read(KEY, &row[..29]), None);
        }
    }
}
