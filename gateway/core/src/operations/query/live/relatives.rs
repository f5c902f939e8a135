//! The single entities on which the answers of a kind's live queries depend, besides their ranges: ancestors, whose members decide
//! who may read, and included relatives. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::key::EntityKey;

/// The relatives, by the numbers of their queries.
#[derive(Debug, Default)]
pub(super) struct Relatives {
    by_query: BTreeMap<u64, BTreeSet<Relative>>,
    /// Invariant: has the same pairs as `by_query`.
    by_relative: BTreeSet<(Relative, u64)>,
}

/// Each has the entity's key, as owners report it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relative {
    /// Only its members and its deletion count.
    Ancestor(Vec<u8>),
    /// Each change counts.
    Referred(Vec<u8>),
}

impl Relative {
    /// The relatives of a query that stays below `ancestors`, and has included or looked for `referred`.
    pub(super) fn all(
        ancestors: impl IntoIterator<Item = EntityKey>,
        referred: &BTreeSet<EntityKey>,
    ) -> BTreeSet<Self> {
        let bytes = |key: &EntityKey| key.as_str().as_bytes().to_vec();
        let above = ancestors.into_iter().flat_map(|nearest| std::iter::successors(Some(nearest), EntityKey::parent));
        above
            .chain(referred.iter().flat_map(EntityKey::ancestors))
            .map(|key| Self::Ancestor(bytes(&key)))
            .chain(referred.iter().map(|key| Self::Referred(bytes(key))))
            .collect()
    }
}

impl Relatives {
    /// Returns whether one of them is new to the query.
    pub(super) fn add(&mut self, number: u64, relatives: BTreeSet<Relative>) -> bool {
        let before = self.by_relative.len();
        for relative in relatives {
            self.by_relative.insert((relative.clone(), number));
            self.by_query.entry(number).or_default().insert(relative);
        }
        self.by_relative.len() > before
    }

    /// Like [`Self::add`], and removes all others.
    pub(super) fn replace(&mut self, number: u64, relatives: BTreeSet<Relative>) -> bool {
        for relative in self.by_query.remove(&number).into_iter().flatten().filter(|old| !relatives.contains(old)) {
            self.by_relative.remove(&(relative, number));
        }
        self.add(number, relatives)
    }

    /// The queries that depend on `relative`.
    pub(super) fn having(&self, relative: Relative) -> Vec<u64> {
        self.by_relative.range((relative.clone(), 0)..=(relative, u64::MAX)).map(|(_, number)| *number).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_relatives_ask_for_another_run() {
        let of = |ids: &[&str]| {
            Relative::all(None, &ids.iter().map(|id| EntityKey::new("org.member", id).unwrap()).collect())
        };
        let mut relatives = Relatives::default();
        assert!(relatives.replace(7, of(&["acme/ann", "acme/bob"])));
        assert!(!relatives.replace(7, of(&["acme/ann"])));
        assert_eq!(relatives.having(Relative::Ancestor(b"org/acme".into())), [7]);
        assert_eq!(relatives.having(Relative::Referred(b"org.member/acme/ann".into())), [7]);
        assert!(relatives.having(Relative::Referred(b"org.member/acme/bob".into())).is_empty());
        assert!(relatives.replace(7, of(&["acme/bob"])));
        relatives.replace(7, BTreeSet::new());
        assert!(relatives.by_query.is_empty() && relatives.by_relative.is_empty());
    }
}
