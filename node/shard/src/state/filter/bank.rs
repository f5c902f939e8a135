//! Up to 64 filters of one size, interleaved bit by bit. A lookup reads eight words for all of them, where separate filters would
//! each cost a cache miss. This is the bit-sliced layout of BitFunnel (Goodwin et al., SIGIR 2017). It needs no more memory than
//! the filters, and is never stored. Pure.

use std::sync::Arc;

use super::{Filter, Probe};

/// One word holds the same bit of this many filters.
const FILTERS_MAX: usize = 64;
/// Limit on the size of a joined bank, because joining and splitting copy it while the shard is locked.
const BYTES_MAX: usize = 8 << 20;
const WORDS_PER_BLOCK: usize = 8;

/// Bit `n` of the filter in column `c` is bit `n * filters + c` of the words. Each join adds a lowest bit to the columns, so a
/// column is the filter's place with its bits reversed.
#[derive(Clone, Debug)]
pub struct Bank {
    /// Shared by clones, so that a split takes no longer with many keys.
    words: Arc<Vec<u64>>,
    /// Invariant: this and `blocks` are powers of two.
    filters: usize,
    blocks: usize,
}

impl Bank {
    pub fn new(filter: &Filter) -> Self {
        let mut words = Vec::with_capacity(filter.blocks() * WORDS_PER_BLOCK);
        words.extend(filter.0.iter().flat_map(|block| block.0));
        Self { words: Arc::new(words), filters: 1, blocks: filter.blocks() }
    }

    /// The number of filters.
    pub fn filters(&self) -> usize {
        self.filters
    }

    /// The number of blocks of each filter.
    pub fn blocks(&self) -> usize {
        self.blocks
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&self.words[..])
    }

    /// Returns the places of the filters that may contain a key. The oldest filter has place 0.
    pub fn candidates(&self, probe: &Probe) -> impl Iterator<Item = usize> {
        let first_word = (probe.block & (self.blocks - 1)) * WORDS_PER_BLOCK;
        let mut columns = u64::MAX >> (FILTERS_MAX - self.filters);
        for (word, mask) in (first_word..).zip(probe.bits.0) {
            let bit = (word * 64 + mask.trailing_zeros() as usize) * self.filters;
            columns &= self.words[bit / 64] >> (bit % 64);
        }
        std::iter::from_fn(move || {
            let column = (columns != 0).then(|| columns.trailing_zeros() as u8)?;
            columns &= columns - 1;
            Some(usize::from(column.reverse_bits()) * self.filters / 256)
        })
    }

    /// Returns a bank with these filters and then those of `newer`. `None` if the two differ in shape, or it would be too large.
    pub fn join(&self, newer: &Self) -> Option<Self> {
        let is_alike = (self.filters, self.blocks) == (newer.filters, newer.blocks);
        if !is_alike || self.filters == FILTERS_MAX || 2 * self.bytes() > BYTES_MAX {
            return None;
        }
        let mut words = Vec::with_capacity(2 * self.words.len());
        for (older, newer) in self.words.iter().zip(newer.words.iter()) {
            words.extend([0, 32].map(|shift| spread((older >> shift) as u32) | (spread((newer >> shift) as u32) << 1)));
        }
        Some(Self { words: Arc::new(words), filters: 2 * self.filters, blocks: self.blocks })
    }

    /// Returns the older and the newer half of the filters. `None` if there is only one.
    pub fn split(&self) -> Option<[Self; 2]> {
        let half = |shift: u32| {
            let word = |[low, high]: &[u64; 2]| gather(low >> shift) | (gather(high >> shift) << 32);
            let words = self.words.as_chunks().0.iter().map(word).collect();
            Self { words: Arc::new(words), filters: self.filters / 2, blocks: self.blocks }
        };
        (self.filters > 1).then(|| [0, 1].map(half))
    }

    /// Halves each filter, as [`Filter::halve`] does.
    pub fn halve(&mut self) {
        if self.blocks > 1 {
            let (lower, upper) = self.words.split_at(self.words.len() / 2);
            self.words = Arc::new(lower.iter().zip(upper).map(|(lower, upper)| lower | upper).collect());
            self.blocks /= 2;
        }
    }
}

/// Mask `n` selects every other run of 2ⁿ bits.
const RUNS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Moves bit `n` to bit `2 * n`.
fn spread(bits: u32) -> u64 {
    (0..5).rev().fold(u64::from(bits), |bits, step| (bits | (bits << (1 << step))) & RUNS[step])
}

/// Moves bit `2 * n` to bit `n`, and drops the odd bits.
fn gather(bits: u64) -> u64 {
    (0..5).fold(bits & RUNS[0], |bits, step| (bits | (bits >> (1 << step))) & RUNS[step + 1])
}

#[cfg(test)]
mod tests {
    use super::super::tests::probe;
    use super::*;

    const KEYS: usize = 200;

    /// Filters that are full enough to give many false positives.
    fn filters(count: usize) -> Vec<Filter> {
        let filter = |place: usize| {
            let mut filter = Filter::new(1);
            (0..KEYS).for_each(|key| filter.insert(&probe(place * KEYS + key)));
            filter
        };
        (0..count).map(filter).collect()
    }

    fn joined(filters: &[Filter]) -> Bank {
        match filters.split_at(filters.len() / 2) {
            ([], [filter]) => Bank::new(filter),
            (older, newer) => joined(older).join(&joined(newer)).unwrap(),
        }
    }

    fn assert_alike(bank: &Bank, filters: &[Filter]) {
        assert_eq!(bank.bytes(), filters.iter().map(|filter| filter.encode().len()).sum::<usize>());
        for probe in (0..FILTERS_MAX * KEYS).step_by(37).map(probe) {
            let mut found: Vec<usize> = bank.candidates(&probe).collect();
            found.sort_unstable();
            let expected: Vec<usize> = (0..filters.len()).filter(|at| filters[*at].may_contain(&probe)).collect();
            assert_eq!(found, expected, "{} filters", filters.len());
        }
    }

    #[test]
    fn a_bank_answers_as_its_filters_do() {
        for count in [1, 2, 4, 8, 16, 32, 64] {
            let mut filters = filters(count);
            let mut bank = joined(&filters);
            // The second halving changes nothing.
            for _ in 0..3 {
                assert_alike(&bank, &filters);
                assert_eq!(bank.split().is_some(), count > 1);
                for (half, filters) in bank.split().iter().flatten().zip(filters.chunks(count.div_ceil(2))) {
                    assert_alike(half, filters);
                }
                bank.halve();
                filters.iter_mut().for_each(Filter::halve);
            }
        }
    }

    #[test]
    fn only_small_banks_of_one_shape_join() {
        let (one, two, full) = (joined(&filters(1)), joined(&filters(2)), joined(&filters(FILTERS_MAX)));
        assert!(one.join(&two).is_none() && one.join(&Bank::new(&Filter::new(2))).is_none());
        assert!(full.join(&full).is_none());
        let large = Bank { words: Arc::new(vec![0; BYTES_MAX / 8]), filters: 1, blocks: BYTES_MAX / 64 };
        assert!(large.join(&large).is_none());
    }
}
