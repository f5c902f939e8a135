//! The least or the greatest values of one field in one group. The others take the place of the best when that is removed. Pure.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The memory of a kept value, besides its own bytes.
const VALUE_BYTES: usize = 80;

#[derive(Clone, Debug)]
pub(super) struct Extremes {
    /// How a better value compares with a worse one.
    better: Ordering,
    /// Encoded values, each with the number of its rows. Invariant: no value is missing that is as good as the worst of these.
    values: BTreeMap<Vec<u8>, u64>,
    /// True if worse values were left out.
    is_cut: bool,
}

impl Extremes {
    pub(super) fn least() -> Self {
        Self { better: Ordering::Less, values: BTreeMap::new(), is_cut: false }
    }

    pub(super) fn greatest() -> Self {
        Self { better: Ordering::Greater, ..Self::least() }
    }

    /// Keeps the value if it is among the best `kept_max`. `bytes` follows the memory of the kept ones.
    #[inline]
    pub(super) fn add(&mut self, value: &[u8], kept_max: usize, bytes: &mut usize) {
        let is_full = self.values.len() >= kept_max;
        let is_beyond = || self.end(self.better.reverse()).is_none_or(|worst| worst.cmp(value) == self.better);
        if (is_full || self.is_cut) && is_beyond() {
            self.is_cut = true;
        } else if let Some(rows) = self.values.get_mut(value) {
            *rows += 1;
        } else {
            let mut buffer = if is_full { self.drop_worst(bytes) } else { Vec::new() };
            value.clone_into(&mut buffer);
            self.values.insert(buffer, 1);
            *bytes += VALUE_BYTES + value.len();
        }
    }

    /// Reverses [`Self::add`].
    pub(super) fn remove(&mut self, value: &[u8], bytes: &mut usize) {
        let Some(rows) = self.values.get_mut(value) else { return };
        *rows -= 1;
        if *rows == 0 {
            self.values.remove(value);
            *bytes -= VALUE_BYTES + value.len();
        }
    }

    /// `None` if there is no value, or if [it is not known](Self::is_exhausted).
    pub(super) fn best(&self) -> Option<&[u8]> {
        self.end(self.better)
    }

    /// True if all kept values were removed, so that only a scan can find the best.
    pub(super) fn is_exhausted(&self) -> bool {
        self.is_cut && self.values.is_empty()
    }

    /// The least kept value for [`Ordering::Less`], and otherwise the greatest.
    fn end(&self, side: Ordering) -> Option<&[u8]> {
        let entry = if side.is_lt() { self.values.first_key_value() } else { self.values.last_key_value() };
        entry.map(|(value, _)| value.as_slice())
    }

    /// Returns its buffer, because sorted rows may replace a value each.
    fn drop_worst(&mut self, bytes: &mut usize) -> Vec<u8> {
        let worst = if self.better.is_lt() { self.values.pop_last() } else { self.values.pop_first() };
        self.is_cut = true;
        worst.map_or_default(|(value, _)| {
            *bytes -= VALUE_BYTES + value.len();
            value
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_best_value_is_right_or_unknown(
            steps in prop::collection::vec((any::<bool>(), 0_u8..8), 0..60),
            kept_max in 1_usize..10,
            is_least: bool,
        ) {
            let mut extremes = if is_least { Extremes::least() } else { Extremes::greatest() };
            let mut all = Vec::new();
            let mut bytes = 0;
            for (is_added, value) in steps {
                if is_added || all.is_empty() {
                    all.push(value);
                    extremes.add(&[value], kept_max, &mut bytes);
                } else {
                    extremes.remove(&[all.remove(usize::from(value) % all.len())], &mut bytes);
                }

                let best = if is_least { all.iter().min() } else { all.iter().max() };
                prop_assert!(!extremes.is_exhausted() || kept_max < 8);
                prop_assert!(extremes.is_exhausted() || extremes.best() == best.map(std::slice::from_ref));
                prop_assert!(extremes.values.len() <= kept_max);
                prop_assert_eq!(bytes, extremes.values.len() * (VALUE_BYTES + 1));
            }
        }
    }
}
