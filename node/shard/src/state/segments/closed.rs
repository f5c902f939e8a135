//! The segments of one lane that take no more keys. Their filters are joined to banks, so that the time of a lookup hardly grows
//! with their number. Pure.

use std::collections::VecDeque;

use berth_node_storage::store::keys::Segment;

use crate::state::filter::{Bank, Filter, Probe};

/// Invariant: the banks have one filter for each header, in the same order, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Closed {
    headers: VecDeque<Segment>,
    banks: VecDeque<Bank>,
}

impl Closed {
    pub(super) fn headers(&self) -> impl Iterator<Item = &Segment> {
        self.headers.iter()
    }

    /// Each header with the number of blocks that its filter has.
    pub(super) fn blocks(&self) -> impl Iterator<Item = (&Segment, usize)> {
        self.headers.iter().zip(self.banks.iter().flat_map(|bank| std::iter::repeat_n(bank.blocks(), bank.filters())))
    }

    /// The segments that may contain a key.
    pub(super) fn candidates(&self, probe: &Probe) -> impl Iterator<Item = &Segment> {
        self.placed().flat_map(move |(first, bank)| bank.candidates(probe).map(move |at| &self.headers[first + at]))
    }

    /// Adds the newest segment. Its filter joins others only when the next one comes: if memory is short, it has been halved to
    /// their size by then.
    pub(super) fn push(&mut self, header: Segment, filter: &Filter) {
        while let Some(older) = self.banks.len().checked_sub(2)
            && let Some(joined) = self.banks[older].join(&self.banks[older + 1])
        {
            self.banks.truncate(older);
            self.banks.push_back(joined);
        }
        self.headers.push_back(header);
        self.banks.push_back(Bank::new(filter));
    }

    /// Removes the oldest segment if it has expired, and frees its filter.
    pub(super) fn pop_if(&mut self, has_expired: impl FnOnce(&Segment) -> bool) -> Option<Segment> {
        let header = self.headers.pop_front_if(|header| has_expired(header))?;
        while let Some([older, newer]) = self.banks.pop_front().and_then(|bank| bank.split()) {
            self.banks.push_front(newer);
            self.banks.push_front(older);
        }
        Some(header)
    }

    /// Replaces the header and the filter of a segment, and returns the former header; `None` if there is no such segment.
    pub(super) fn replace(&mut self, header: Segment, filter: &Filter) -> Option<Segment> {
        let place = self.headers.iter().position(|known| known.id == header.id)?;
        let mut index = loop {
            let index = self.placed().take_while(|(first, _)| *first <= place).count() - 1;
            let Some([older, newer]) = self.banks[index].split() else { break index };
            self.banks[index] = newer;
            self.banks.insert(index, older);
        };
        self.banks[index] = Bank::new(filter);
        // Joins it with its neighbours for as long as one has its shape.
        let join = |banks: &VecDeque<Bank>, older: usize| Some((older, banks[older].join(banks.get(older + 1)?)?));
        while let Some((older, joined)) = join(&self.banks, index).or_else(|| join(&self.banks, index.checked_sub(1)?))
        {
            self.banks.remove(older + 1);
            (self.banks[older], index) = (joined, older);
        }
        Some(std::mem::replace(&mut self.headers[place], header))
    }

    /// The keys per block of the bank with the most memory per key, and its index. `None` if no bank can shrink.
    pub(super) fn sparsest(&self) -> Option<(usize, usize)> {
        let halvable = self.placed().enumerate().filter(|(_, (_, bank))| bank.blocks() > 1);
        let densities = halvable.map(|(index, (first, bank))| {
            let keys: usize = self.headers.range(first..first + bank.filters()).map(|h| h.keys as usize).sum();
            (keys / (bank.filters() * bank.blocks()), index)
        });
        densities.min()
    }

    /// Halves the bank that [`Self::sparsest`] has named, and returns the freed bytes.
    pub(super) fn halve(&mut self, index: usize) -> usize {
        self.banks[index].halve();
        self.banks[index].bytes()
    }

    /// Each bank with the index of its first header.
    fn placed(&self) -> impl Iterator<Item = (usize, &Bank)> {
        self.banks.iter().scan(0, |next, bank| Some((std::mem::replace(next, *next + bank.filters()), bank)))
    }
}

#[cfg(test)]
mod tests {
    use berth_node_storage::store::Lane;
    use berth_node_storage::store::keys::SegmentId;

    use super::*;
    use crate::state::filter::tests::probe;

    /// Adds a segment whose only key is its number.
    fn push(closed: &mut Closed, number: usize, blocks_log: u8) {
        let mut filter = Filter::new(blocks_log);
        filter.insert(&probe(number));
        let id = SegmentId { lane: Lane::Client, number: number as u64 };
        closed.push(Segment { id, keys: 1, blocks_log, closes_micros: 0, expires_micros: 0 }, &filter);
    }

    #[test]
    fn many_filters_make_few_banks() {
        let mut closed = Closed::default();
        (0..141).for_each(|number| push(&mut closed, number, 1));
        assert_eq!(closed.banks.iter().map(Bank::filters).collect::<Vec<_>>(), [64, 64, 8, 4, 1]);
    }

    #[test]
    fn replaced_filters_join_banks_again() {
        let mut closed = Closed::default();
        (0..70).for_each(|number| push(&mut closed, number, 2));
        for replaced in (0..70).rev() {
            let mut filter = Filter::new(1);
            filter.insert(&probe(replaced));
            assert!(closed.replace(closed.headers[replaced], &filter).is_some());
            for number in 0..70 {
                let found: Vec<_> = closed.candidates(&probe(number)).map(|header| header.id.number).collect();
                assert_eq!(found, [number as u64]);
            }
        }
        assert_eq!(closed.banks.iter().map(Bank::filters).collect::<Vec<_>>(), [2, 4, 64]);
    }

    #[test]
    fn keys_are_found_until_their_segment_is_removed() {
        let (mut closed, mut oldest) = (Closed::default(), 0);
        for newest in 0..200 {
            push(&mut closed, newest, if newest < 150 { 2 } else { 3 });
            if newest % 50 == 49 {
                let (_, index) = closed.sparsest().unwrap();
                assert!(closed.halve(index) > 0);
            }
            assert_eq!(closed.pop_if(|_| false), None);
            if newest > 80 {
                assert_eq!(closed.pop_if(|_| true).unwrap().id.number, oldest as u64);
                oldest += 1;
            }
            assert_eq!(closed.banks.iter().map(Bank::filters).sum::<usize>(), newest + 1 - oldest);
            for number in 0..=newest {
                let found: Vec<_> = closed.candidates(&probe(number)).map(|header| header.id.number).collect();
                assert_eq!(found, Vec::from_iter((number >= oldest).then_some(number as u64)));
            }
        }
    }
}
