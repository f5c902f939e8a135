//! The report of the erasures that a restore has applied although they are later than its time. Erased data cannot return, and the
//! rest of those commands is not restored, so an operator must check their families.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use berth_shared::entity_permits::root_of;
use berth_shared::key::{EntityKey, segments_of};

use super::Restored;

/// Limit on the entities that are named for one family.
const NAMED_MAX: usize = 20;

/// The erased entities, by the roots of their families.
#[derive(Clone, Debug, Default)]
pub struct LaterErasures(BTreeMap<EntityKey, BTreeSet<EntityKey>>);

impl LaterErasures {
    pub fn of(restored: &[Restored]) -> Self {
        restored.iter().flat_map(|restored| restored.erased_later.iter().cloned()).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn into_entities(self) -> impl Iterator<Item = EntityKey> {
        self.0.into_values().flatten()
    }

    /// Writes a warning for each family.
    pub fn log(&self) {
        for (root, erased) in &self.0 {
            tracing::warn!(
                family = root.as_str(),
                entities = named(erased),
                "entities that were erased after the restored time stay erased, without the other effects of those commands"
            );
        }
    }
}

impl FromIterator<EntityKey> for LaterErasures {
    fn from_iter<I: IntoIterator<Item = EntityKey>>(keys: I) -> Self {
        let mut report = Self::default();
        for key in keys {
            report.0.entry(root_of(&key)).or_default().insert(key);
        }
        report
    }
}

impl fmt::Display for LaterErasures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.values().map(BTreeSet::len).sum::<usize>() {
            1 => writeln!(f, "1 entity was erased after the restored time, and stays erased.")?,
            count => writeln!(f, "{count} entities were erased after the restored time, and stay erased.")?,
        }
        write!(
            f,
            "The messages of those erasures and their changes to relatives are not restored, so check these families:"
        )?;
        self.0.iter().try_for_each(|(root, erased)| write!(f, "\n  {root}: {}", named(erased)))
    }
}

/// Parents come first, because most descendants have only followed them.
fn named(erased: &BTreeSet<EntityKey>) -> String {
    let mut sorted = Vec::from_iter(erased);
    sorted.sort_by_key(|key| segments_of(key.kind()));
    let names = sorted.into_iter().take(NAMED_MAX).map(EntityKey::as_str).collect::<Vec<_>>().join(", ");
    match erased.len().saturating_sub(NAMED_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parent_is_named_before_its_many_children() {
        let notes = (0..30).map(|number| EntityKey::new("org.issue.note", &format!("a/1/{number}")));
        let report: LaterErasures = notes.chain([EntityKey::new("org.issue", "a/1")]).map(Result::unwrap).collect();
        let text = report.to_string();
        assert!(text.contains("\n  org/a: org.issue/a/1, ") && text.ends_with(" and 11 more"), "{text}");
    }
}
