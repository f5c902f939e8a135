//! The mark that says how far a shard has come in claiming the unique values of a kind's stored entities. Marks are
//! stored in the agenda, and both halves of a split inherit them. A shard without one has yet to begin.
//!
//! | key | row |
//! | --- | --- |
//! | lane, `claims/`, kind | declaration (8, little-endian); 1 if complete, else 0; 1 if more entities are unclaimed than listed, else 0; the last id that is done; for each unclaimed entity, a zero byte and its id |

use berth_node_storage::record::{AgendaChange, RowSort};

/// Limit on the ids in a mark.
const UNCLAIMED_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimMark {
    /// The kind's [declaration](berth_node_entity::uniqueness::UniqueFields::declaration) plus the cluster's recoveries, or 0
    /// once code without a declaration has changed an entity.
    pub(crate) declaration: u64,
    /// The entities after this id are still to be visited. `None` once all are done.
    pub after: Option<String>,
    /// The ids of the first entities whose claim was refused, or whose state cannot be read or migrated.
    pub unclaimed: Vec<String>,
    /// True if further ones have found no room in that list.
    pub has_more: bool,
}

impl ClaimMark {
    /// The mark before the first entity.
    pub(crate) fn first(declaration: u64) -> Self {
        Self { declaration, after: Some(String::new()), unclaimed: Vec::new(), has_more: false }
    }

    /// The mark after a step that has reached the id `after`, and has left these entities unclaimed.
    pub(crate) fn advanced(mut self, after: Option<String>, unclaimed: Vec<String>) -> Self {
        self.unclaimed.extend(unclaimed);
        self.has_more |= self.unclaimed.len() > UNCLAIMED_MAX;
        self.unclaimed.truncate(UNCLAIMED_MAX);
        Self { after, ..self }
    }

    /// The mark once only these of the listed entities are unclaimed. If that leaves enough room for those that are not
    /// listed, a new pass looks for them.
    pub(crate) fn retried(&self, unclaimed: Vec<String>) -> Self {
        if self.has_more && unclaimed.len() <= UNCLAIMED_MAX / 2 {
            return Self::first(self.declaration);
        }
        Self { unclaimed, ..self.clone() }
    }

    pub(crate) fn row(&self, kind: &str) -> AgendaChange {
        let mut row = self.declaration.to_le_bytes().to_vec();
        row.extend([self.after.is_none(), self.has_more].map(u8::from));
        row.extend(self.after.as_deref().unwrap_or_default().bytes());
        row.extend(self.unclaimed.iter().flat_map(|id| [0].into_iter().chain(id.bytes())));

        AgendaChange { key: RowSort::ClaimMark.key_of_kind(kind).into(), row: Some(row.into()) }
    }

    /// Returns the kind and its mark; `None` for any other row.
    pub(crate) fn read(key: &[u8], row: &[u8]) -> Option<(String, Self)> {
        let kind = RowSort::ClaimMark.kind_in(key)?;
        let (declaration, [is_complete, has_more @ 0..=1, ids @ ..]) = row.split_first_chunk()? else { return None };

        let mut ids = std::str::from_utf8(ids).ok()?.split('\0');
        let after = match (is_complete, ids.next()?) {
            (0, after) => Some(after.to_owned()),
            (1, "") => None,
            _ => return None,
        };

        let (declaration, unclaimed) = (u64::from_le_bytes(*declaration), ids.map(str::to_owned).collect());
        Some((kind.to_owned(), Self { declaration, after, unclaimed, has_more: *has_more == 1 }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored samples.
    #[test]
    fn marks_have_these_bytes() {
        let key = &b"\x01claims/user"[..];
        let running = ClaimMark::first(0x0103).advanced(Some("k".into()), vec!["a".into(), "b7".into()]);
        let complete = ClaimMark { after: None, has_more: true, ..ClaimMark::first(5) };

        for (mark, row) in
            [(running, &b"\x03\x01\0\0\0\0\0\0\0\0k\0a\0b7"[..]), (complete, b"\x05\0\0\0\0\0\0\0\x01\x01")]
        {
            assert_eq!(mark.row("user"), AgendaChange { key: key.into(), row: Some(row.into()) });
            assert_eq!(ClaimMark::read(key, row), Some(("user".to_owned(), mark)));
        }
    }
}
