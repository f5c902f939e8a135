//! A reference model of one shard's plain tables, with rows in the real layouts of the agenda, the idempotency keys and the
//! derived rows. It notes the entity of each row when it writes it, so it does not depend on how the store reads keys.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use berth_shared::part::Part;
use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;

use super::*;
use crate::record::{AgendaChange, RowSort};
use crate::store::keys::{KeyRow, Segment, SegmentId};

#[derive(Clone, Debug, Default)]
pub(super) struct PlainModel {
    /// Each row with the entity that it belongs to, if any.
    rows: BTreeMap<(Table, Bytes), (Option<EntityKey>, Bytes)>,
    /// The segments that have not expired, oldest first. Halves go on with the same numbers.
    segments: Vec<SegmentId>,
    segments_opened: u64,
    /// Stands for the version of every entity.
    erasures: u64,
}

/// The entities that have plain rows.
fn entities() -> impl Iterator<Item = EntityKey> {
    ["cart", "counter"]
        .into_iter()
        .flat_map(|kind| (0..12).map(move |id| EntityKey::new(kind, &id.to_string()).unwrap()))
}

impl PlainModel {
    pub(super) fn half(&self, part: Part, is_lower: bool) -> Self {
        let mut half = self.clone();
        half.rows.retain(|(table, key), (entity, _)| match entity {
            Some(entity) => part.holds(entity),
            None => is_lower || (*table, key[0]) != (Table::Agenda, RowSort::Sent.lane()),
        });
        half
    }

    pub(super) fn row_count(&self, table: Table) -> usize {
        self.rows.keys().filter(|(of, _)| *of == table).count()
    }

    /// Adds random changes to `changes`, and applies them to this model.
    pub(super) fn change(&mut self, changes: &mut Changes, random: &SeededRandom) {
        let below = |limit: u64| random.next_u64() % limit;
        let own: Vec<_> = entities().filter(|key| changes.head.part.is_none_or(|part| part.holds(key))).collect();
        for _ in 0..if own.is_empty() { 0 } else { 6 } {
            let entity = &own[below(own.len() as u64) as usize];
            let (text, kind, id) = (entity.as_str().as_bytes(), entity.kind().as_bytes(), entity.id().as_bytes());
            let (time, lane) = (below(3).to_be_bytes(), below(2) as usize);
            let row = (below(4) > 0).then(|| Bytes::from(below(1000).to_string()));
            let (table, key, entity) = match below(12) {
                0 => (Table::Agenda, [&[2], text, &[0], b"cart/sender\0"].concat(), Some(entity)),
                1 | 2 => (Table::Agenda, [&[[4, 5][lane]], &time[..], text, &[0]].concat(), Some(entity)),
                3 => (Table::Agenda, vec![[1, RowSort::Sent.lane(), 6][below(3) as usize], time[7]], None),
                4 => (Table::Derived, [&[[1, 4][lane]], kind, &[0], &time, id].concat(), Some(entity)),
                5 => (Table::Derived, vec![[5, 6][lane], time[7]], None),
                6 | 7 => {
                    self.index(changes, entity, random);
                    continue;
                }
                _ => {
                    self.change_keys(changes, entity, random);
                    continue;
                }
            };
            self.set(changes, table, key.into(), entity, row);
        }
    }

    /// Replaces the entity's rows in the two indexes of its kind, which have one and two values.
    fn index(&mut self, changes: &mut Changes, entity: &EntityKey, random: &SeededRandom) {
        let is_listed = |table: Table, key: &Bytes| table == Table::Derived && key[0] == 2;
        let old =
            self.rows.iter().filter(|((table, key), (of, _))| is_listed(*table, key) && of.as_ref() == Some(entity));
        for key in old.map(|((_, key), _)| key.clone()).collect::<Vec<_>>() {
            self.set(changes, Table::Derived, key, Some(entity), None);
        }
        let mut list = Vec::new();
        for values in 1..=2 {
            // Null, false, true and a text; or else the mark of an unreadable entity.
            let value = |_| [&[1][..], &[2], &[3], b"\x07ab\0"][(random.next_u64() % 4) as usize];
            let on = if random.next_u64().is_multiple_of(6) {
                vec![0]
            } else {
                (0..values).flat_map(value).copied().collect()
            };
            let hash = (entity.kind().len() as u64 * 10 + values).to_be_bytes();
            let key = [&[2], &hash[..], &on, entity.id().as_bytes()].concat();
            list.extend([&(key.len() as u16).to_le_bytes()[..], &key].concat());
            self.set(changes, Table::Derived, key.into(), Some(entity), Some("indexed".into()));
        }
        let key = [&[3], entity.kind().as_bytes(), &[0], entity.id().as_bytes()].concat();
        self.set(changes, Table::Derived, key.into(), Some(entity), Some(list.into()));
    }

    /// Adds an idempotency key, erases the entity's replies, or lets a segment expire.
    fn change_keys(&mut self, changes: &mut Changes, entity: &EntityKey, random: &SeededRandom) {
        match random.next_u64() % 12 {
            0 if !self.segments.is_empty() => {
                let expired = self.segments.remove(0);
                self.rows.retain(|(table, key), _| match table {
                    Table::Key => !key.starts_with(&expired.prefix()),
                    Table::Segment => key[1..] != expired.prefix(),
                    _ => true,
                });
                changes.rows.extend(expired.removal());
            }
            1 => {
                let keys = self
                    .rows
                    .iter_mut()
                    .filter(|((table, _), (of, _))| *table == Table::Key && of.as_ref() == Some(entity));
                keys.for_each(|(_, (_, row))| *row = keys::erased(row).unwrap());
                self.erasures += 1;
                changes.rows.push(RowChange::EraseReplies(entity.clone(), self.erasures));
            }
            draw => {
                if draw < 4 || self.segments.is_empty() {
                    self.open_segment(changes);
                }
                let OutcomeRow { fingerprint, expires_micros, outcome, scope, .. } =
                    outcome(Lane::Client, random.next_u64() % 200);
                let key = self.segments[self.segments.len() - 1].key(entity, &scope);
                let row = KeyRow { fingerprint, expires_micros, version: self.erasures, outcome }.encode();
                self.set(changes, Table::Key, key, Some(entity), Some(row));
            }
        }
    }

    fn open_segment(&mut self, changes: &mut Changes) {
        if let Some(last) = self.segments.last().copied() {
            let filter = vec![changes.shard.0 as u8; keys::BLOCK_BYTES];
            self.set(changes, Table::Segment, last.filter_key(), None, Some(filter.into()));
        }
        self.segments_opened += 1;
        let id = SegmentId { lane: Lane::Client, number: self.segments_opened };
        self.segments.push(id);
        let header = Segment { id, keys: 0, blocks_log: 0, closes_micros: 0, expires_micros: 0 };
        let RowChange::Put { table, key, row } = header.change() else { unreachable!("a header is written") };
        self.set(changes, table, key, None, Some(row));
    }

    fn set(&mut self, changes: &mut Changes, table: Table, key: Bytes, entity: Option<&EntityKey>, row: Option<Bytes>) {
        match &row {
            Some(row) => self.rows.insert((table, key.clone()), (entity.cloned(), row.clone())),
            None => self.rows.remove(&(table, key.clone())),
        };
        match (table, row) {
            (Table::Agenda, row) => changes.agenda.push(AgendaChange { key, row }),
            (_, Some(row)) => changes.rows.push(RowChange::Put { table, key, row }),
            (_, None) => changes.rows.push(RowChange::Remove { table, key }),
        }
    }

    /// Compares the store's answers with the model.
    pub(super) fn check(&self, store: &Store, shard: ShardId) -> Result<(), String> {
        let same = |table: Table, found: Rows| {
            let expected = self.rows.iter().filter(|((of, _), _)| *of == table);
            let expected: Rows = expected.map(|((_, key), (_, row))| (key.clone(), row.clone())).collect();
            if found == expected { Ok(()) } else { Err(format!("{table:?}: found {found:?}\nexpected {expected:?}")) }
        };
        same(Table::Agenda, in_pages(store, shard, Table::Agenda))?;
        same(Table::Segment, in_pages(store, shard, Table::Segment))?;

        // Expired keys stay for a while, and a scan may have replies from before an erasure.
        let names = in_pages(store, shard, Table::Key).into_iter().map(|(key, _)| key);
        let names: Vec<_> =
            names.filter(|key| self.segments.iter().any(|live| key.starts_with(&live.prefix()))).collect();
        let rows = store.keys(shard, &names).unwrap().into_iter().map(|row| row.map_or_default(|row| row.encode()));
        same(Table::Key, names.into_iter().zip(rows).collect())?;

        let view = store.shard_view(shard).unwrap();
        for direction in [Direction::Ascending, Direction::Descending] {
            let mut found = Rows::new();
            let mut visit = |key: &[u8], row: &[u8]| {
                if !view.is_foreign(key) && (key[0] != 2 || holds_index_row(&view, key)) {
                    found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
                }
                ControlFlow::Continue(())
            };
            view.scan_derived(&[], &[u8::MAX], direction, &mut visit).unwrap();
            if direction == Direction::Descending {
                found.reverse();
            }
            same(Table::Derived, found)?;
        }
        Ok(())
    }
}

/// Judges an index row as a query does, which knows the index's kind.
fn holds_index_row(view: &ShardView, key: &[u8]) -> bool {
    let kind = if key[8] / 10 == 4 { "cart" } else { "counter" };
    let digits = key[9..].iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    view.holds(kind.as_bytes(), &key[key.len() - digits..])
}

/// Reads a whole table in small pages, until one is short.
fn in_pages(store: &Store, shard: ShardId, table: Table) -> Rows {
    let mut rows = Rows::new();
    loop {
        let after = rows.last().map_or_default(|(key, _)| key.clone());
        let page =
            store.rows(shard, Scan { table, prefix: &[], after: &after, limit: 7, bytes_max: usize::MAX }).unwrap();
        let is_last = page.len() < 7;
        rows.extend(page);
        if is_last {
            return rows;
        }
    }
}
