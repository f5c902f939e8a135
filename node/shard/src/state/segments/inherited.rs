//! Reduces the segments that a shard has inherited in a split to its own keys. Pure; [`crate::maintenance::jobs::Recounting`] reads them.
//!
//! Each replica does that by itself. It changes no verdict: the new filter has every key of the segment that the shard holds.

use berth_node_storage::record::Scope;
use berth_node_storage::store::keys::Segment;
use berth_node_storage::store::{RowChange, Table};
use berth_shared::part::Part;

use super::{Open, Segments, blocks_needed};
use crate::state::filter::{Filter, Probe};

/// A segment with only the keys that were added to it here.
#[derive(Debug)]
pub(crate) struct Recount {
    pub(crate) header: Segment,
    filter: Filter,
}

impl Recount {
    pub(crate) fn add(&mut self, scope: &Scope) {
        self.header.keys += 1;
        self.filter.insert(&Probe::new(scope));
    }

    /// Fits the filter to the keys that came.
    pub(crate) fn finish(&mut self) {
        while self.filter.blocks() > blocks_needed(&self.header) {
            self.filter.halve();
        }
        self.header.blocks_log = self.filter.blocks().ilog2() as u8;
    }
}

impl Segments {
    /// Notes the part that the shard's head names.
    pub(crate) fn hold(&mut self, part: Option<Part>) {
        self.split_count = part.filter(|part| !part.is_founding()).map(Part::count);
    }

    /// Notes that a split has taken keys of the open segments away. The closed ones tell that by their headers.
    pub(crate) fn disown(&mut self) {
        self.open.iter_mut().flatten().for_each(|open| open.is_own = false);
    }

    pub(crate) fn needs_recount(&self) -> bool {
        self.split_count.is_some_and(|own| {
            self.open.iter().flatten().any(|open| !open.is_own)
                || self
                    .closed
                    .iter()
                    .flat_map(super::Closed::headers)
                    .any(|header| header.closes_micros != u64::from(own))
        })
    }

    /// Begins to recount the inherited segment that expires last, if there is one. It takes no more keys from now on.
    pub(crate) fn begin_recount(&mut self) -> Option<Recount> {
        let own = u64::from(self.split_count?);
        let inherited = match self.open.iter_mut().flatten().find(|open| !open.is_own) {
            Some(open) => {
                open.header.closes_micros = 0;
                open.header
            }
            None => {
                let closed = self.closed.iter().flat_map(super::Closed::headers);
                *closed.filter(|header| header.closes_micros != own).max_by_key(|header| header.expires_micros)?
            }
        };
        let header = Segment { keys: 0, closes_micros: own, ..inherited };
        Some(Recount { header, filter: Filter::new(header.blocks_log) })
    }

    /// The changes that store a finished recount; none if its segment has expired meanwhile.
    pub(crate) fn changes_of(&self, Recount { header, filter }: &Recount) -> Vec<RowChange> {
        let (lane, is_same) = (header.id.lane as usize, |other: &Segment| other.id == header.id);
        if self.open[lane].as_ref().is_some_and(|open| is_same(&open.header)) {
            vec![header.change()]
        } else if self.closed[lane].headers().any(is_same) {
            let filter = RowChange::Put { table: Table::Segment, key: header.id.filter_key(), row: filter.encode() };
            vec![header.change(), filter]
        } else {
            Vec::new()
        }
    }

    /// Replaces a segment by its finished recount.
    pub(crate) fn replace(&mut self, Recount { header, filter }: Recount) {
        let lane = header.id.lane as usize;
        let before = match self.open[lane].as_mut().filter(|open| open.header.id == header.id) {
            Some(open) => Some(std::mem::replace(open, Open { header, filter, is_own: true }).header),
            None => self.closed[lane].replace(header, &filter),
        };
        if let Some(before) = before {
            self.keys[lane] = self.keys[lane] - before.keys as usize + header.keys as usize;
        }
    }
}
