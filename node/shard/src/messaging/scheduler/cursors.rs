//! Feeds the due timers and postponed messages into a [`Rota`], with bounded memory. Pure.
//!
//! The lane is in the order of time, so a quiet kind's timer may lie behind millions of others. One cursor therefore reads on
//! as fast as it can. When a kind or a family has enough rows in the rota, it gets a cursor of its own at that place, which
//! follows at the pace of its turns. A row belongs to the narrowest cursor that covers it, and the others skip it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::rota::{Rota, Row};
use crate::state::agenda::{Rows, entity_of, read_due};

pub(super) const PAGE_ROWS: usize = 128;
/// Limits on the waiting rows of a family, and of a kind. Together they also bound the cursors of each kind.
const FAMILY_ROWS_MAX: usize = 2 * PAGE_ROWS;
const KIND_ROWS_MAX: usize = 16 * FAMILY_ROWS_MAX;

/// The rows that a cursor covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    All,
    Kind(String),
    Family(String, u64),
}

#[derive(Debug)]
pub(super) struct Cursors {
    /// The key after which each reads on. Invariant: the rota has got all of a cursor's rows up to there.
    places: BTreeMap<Scope, Vec<u8>>,
    /// The cursor of all finds nothing before this time. `None` at the end of the lane.
    pub(super) next_micros: Option<u64>,
    pub(super) now_micros: u64,
}

impl Cursors {
    pub(super) fn new() -> Self {
        Self { places: BTreeMap::from([(Scope::All, Vec::new())]), next_micros: Some(0), now_micros: 0 }
    }

    /// Sets the time up to which rows are due. If the clock was set back, later rows will be read again.
    pub(super) fn set_time(&mut self, now_micros: u64) {
        if now_micros < self.now_micros {
            let now = Rows::due_from(now_micros).after;
            self.places.values_mut().filter(|place| **place > now).for_each(|place| place.clone_from(&now));
            self.next_micros = Some(0);
        }
        self.now_micros = now_micros;
    }

    /// The reads that are needed now.
    pub(super) fn wanted(&self, rota: &Rota) -> Vec<(Scope, Rows)> {
        let is_wanted = |scope: &Scope| match scope {
            Scope::All => self.next_micros.is_some_and(|at| at <= self.now_micros),
            narrower => narrower.room(rota) >= PAGE_ROWS,
        };
        let wanted = self.places.iter().filter(|(scope, _)| is_wanted(scope));
        wanted.map(|(scope, place)| (scope.clone(), Rows { after: place.clone(), ..Rows::due() })).collect()
    }

    /// Takes the result of such a read.
    pub(super) fn take_page(
        &mut self,
        scope: &Scope,
        page: &[(Bytes, Bytes)],
        rota: &mut Rota,
        cost_of: impl Fn(&Row) -> Duration,
    ) {
        let (due, later) = page.split_at(page.iter().take_while(|(key, _)| self.is_due(key)).count());
        for row in due.iter().filter_map(|(key, row)| row_of(key, row.len())) {
            if self.owner(&row) == *scope && self.admit(row, rota, &cost_of).as_ref() == Some(scope) {
                return;
            }
        }
        self.places.extend(due.last().map(|(key, _)| (scope.clone(), key.to_vec())));

        if page.is_empty() || !later.is_empty() {
            match scope {
                Scope::All => {
                    self.next_micros = later.first().and_then(|(key, _)| read_due(key));
                    let place = self.places.entry(Scope::All).or_default();
                    *place = std::mem::take(place).max(Rows::due_from(self.now_micros).after);
                }
                narrower => drop(self.places.remove(narrower)),
            }
        }
    }

    /// Takes a new row whose time has passed, so that no cursor has to go back for it.
    pub(super) fn take_late(&mut self, key: &[u8], bytes: usize, rota: &mut Rota, cost_of: impl Fn(&Row) -> Duration) {
        let Some(row) = row_of(key, bytes).filter(|_| self.is_due(key)) else { return };
        if self.places.get(&self.owner(&row)).is_some_and(|place| key <= place.as_slice()) {
            self.admit(Row { added_micros: self.now_micros, ..row }, rota, cost_of);
        }
    }

    fn is_due(&self, key: &[u8]) -> bool {
        read_due(key).is_none_or(|at| at <= self.now_micros)
    }

    fn owner(&self, row: &Row) -> Scope {
        Scope::around(row).into_iter().find(|scope| self.places.contains_key(scope)).unwrap_or(Scope::All)
    }

    /// Adds a row to the rota, or else leaves a cursor just before it, and returns the scope of that.
    fn admit(&mut self, row: Row, rota: &mut Rota, cost_of: impl Fn(&Row) -> Duration) -> Option<Scope> {
        let [family, kind] = Scope::around(&row);
        let full = if family.room(rota) == 0 {
            family
        } else if kind.room(rota) == 0 && !self.places.contains_key(&family) {
            kind
        } else {
            let cost = cost_of(&row);
            rota.add(row, cost);
            return None;
        };

        self.places.insert(full.clone(), row.key[..row.key.len() - 1].to_vec());
        Some(full)
    }
}

impl Scope {
    /// The family and the kind of a row.
    fn around(row: &Row) -> [Self; 2] {
        let kind = row.entity.kind();
        [Self::Family(kind.to_owned(), row.entity.hash64()), Self::Kind(kind.to_owned())]
    }

    fn room(&self, rota: &Rota) -> usize {
        match self {
            Self::All => usize::MAX,
            Self::Kind(kind) => KIND_ROWS_MAX.saturating_sub(rota.waiting(kind, None)),
            Self::Family(kind, family) => FAMILY_ROWS_MAX.saturating_sub(rota.waiting(kind, Some(*family))),
        }
    }
}

fn row_of(key: &[u8], bytes: usize) -> Option<Row> {
    // A copy, because the key may share the memory of a whole page.
    Some(Row { entity: entity_of(key)?, key: Bytes::copy_from_slice(key), bytes, added_micros: 0, has_source: false })
}
