//! Lists entities by id. Calls block and read a bounded number of rows; the caller resumes where one stopped. Layers and file
//! are merged as in [`super::read`].

use redb::ReadableTable;
use std::collections::BTreeMap;
use std::ops::Bound;

use redb::ReadOnlyTable;

use berth_shared::ids::{ShardId, Version};

use super::deleted::Mixed;
use super::file;
use super::layer::ShardLayer;
use super::layout::{self, GENERATION_BYTES, RowError};
use super::place::Place;
use super::tables::Table;
use super::{Error, Store};

/// Selects entities by kind and id prefix, in any shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub kind: String,
    /// Prefix of their ids.
    pub prefix: String,
}

/// A page of one shard's entities.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stretch {
    /// Ascending by id.
    pub entities: Vec<(String, Version)>,
    /// The next page continues after this id. `None` at the end. After a split, even an empty page may have one.
    pub more_after: Option<String>,
    /// Number of rows read, including those of other shards under a shared prefix.
    pub rows: usize,
}

/// Entities found in one layer or in the file, as id, version and whether it is deleted.
#[derive(Debug, Default)]
struct Listed {
    entities: Vec<(String, Version, bool)>,
    /// The ids that a layer has forgotten, which voids the findings before it.
    forgotten: Vec<String>,
    /// Rows read, including those of other shards.
    rows: usize,
    /// The id of the last row read, if more follow.
    cut_after: Option<String>,
    /// The first deleted head in a table of the file.
    mixed: Option<Mixed>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Living,
    Deleted,
    All,
}

impl Store {
    /// Lists a page of the entities in `span` for each of these shards, after the given id; an empty one means from the
    /// start. Reads at most `rows_max` rows, and at least one, from each layer and table. Blocks.
    pub fn list(&self, span: &Span, starts: &[(ShardId, String)], rows_max: usize) -> Result<Vec<Stretch>, Error> {
        self.list_with(span, starts, rows_max, Wanted::Living)
    }

    /// The same with deleted entities.
    pub fn list_all(&self, span: &Span, starts: &[(ShardId, String)], rows_max: usize) -> Result<Vec<Stretch>, Error> {
        self.list_with(span, starts, rows_max, Wanted::All)
    }

    /// The same with only deleted entities. It reads as many rows, because older releases have left some among the living.
    pub fn list_deleted(
        &self,
        span: &Span,
        starts: &[(ShardId, String)],
        rows_max: usize,
    ) -> Result<Vec<Stretch>, Error> {
        self.list_with(span, starts, rows_max, Wanted::Deleted)
    }

    fn list_with(
        &self,
        span: &Span,
        starts: &[(ShardId, String)],
        rows_max: usize,
        wanted: Wanted,
    ) -> Result<Vec<Stretch>, Error> {
        let (rows_max, with_deleted) = (rows_max.max(1), wanted != Wanted::Living);
        loop {
            let look = |(shard, after): &(ShardId, String)| {
                let in_layer = |layer: &ShardLayer| in_layer(layer, span, after, rows_max);
                self.look(*shard, |stack| stack.layers().map(in_layer).collect::<Vec<_>>())
            };
            let pending: Vec<_> = starts.iter().map(look).collect();
            let transaction = self.shared.begin_read()?;
            let is_same = {
                let queue = self.shared.queue.lock();
                let mut seen = starts.iter().zip(&pending);
                seen.all(|((shard, _), pending)| queue.place(*shard) == pending.as_ref().map(|(of, _)| *of))
            };
            // Rows are cleared, swept or changed by another shard only after the head has left them.
            if !is_same {
                continue;
            }
            let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
            let (table, deleted) = (open(Table::Entity)?, with_deleted.then(|| open(Table::Deleted)).transpose()?);
            let mut stretches = Vec::with_capacity(starts.len());
            for ((_, after), pending) in starts.iter().zip(pending) {
                stretches.push(match pending {
                    Some((place, mut found)) => {
                        let mut stored = transaction.checked(in_file(&table, place, span, after, rows_max))?;
                        if let Some(mixed) = stored.mixed.take() {
                            self.shared.queue.lock().mark_mixed(mixed);
                            self.shared.work.notify_one();
                        }
                        found.insert(0, stored);
                        if let Some(deleted) = &deleted {
                            found.insert(0, transaction.checked(in_file(deleted, place, span, after, rows_max))?);
                        }
                        together(found, wanted)
                    }
                    // Nothing of the shard was ever written.
                    None => Stretch::default(),
                });
            }
            return Ok(stretches);
        }
    }
}

/// Lower bound of the ids after `after`, which need not match the prefix.
fn start<'a>(span: &'a Span, after: &'a str) -> Bound<&'a str> {
    if after < span.prefix.as_str() || after.is_empty() {
        Bound::Included(&span.prefix)
    } else {
        Bound::Excluded(after)
    }
}

fn in_layer(layer: &ShardLayer, span: &Span, after: &str, rows_max: usize) -> Listed {
    let of_kind = format!("{}/", span.kind);
    let start = start(span, after).map(|id| format!("{of_kind}{id}"));
    let start = start.as_ref().map(String::as_str);
    let following = layer.entities.range::<str, _>((start, Bound::Unbounded));
    let mut wanted = following.take_while(|(key, _)| key.kind() == span.kind && key.id().starts_with(&span.prefix));
    let mut forgotten = Vec::new();
    let taken = wanted.by_ref().take(rows_max);
    let taken = taken.inspect(|(key, pending)| forgotten.extend(pending.is_anew.then(|| key.id().to_owned())));
    let entities: Vec<_> =
        taken.map(|(key, pending)| (key.id().to_owned(), pending.version, pending.deleted)).collect();
    let cut_after = wanted.next().and(entities.last()).map(|(id, ..)| id.clone());
    Listed { rows: entities.len(), entities, forgotten, cut_after, mixed: None }
}

fn in_file(
    table: &ReadOnlyTable<file::Bytes, file::Bytes>,
    place: Place,
    span: &Span,
    after: &str,
    rows_max: usize,
) -> Result<Listed, Error> {
    let of_kind = place.entities().key(&[span.kind.as_bytes(), &[0]].concat());
    let wanted = [&of_kind[..], span.prefix.as_bytes()].concat();
    let start = start(span, after).map(|id| [&of_kind[..], id.as_bytes()].concat());
    let (mut found, mut last) = (Listed::default(), None);
    for row in table.range((start.as_ref().map(Vec::as_slice), Bound::Unbounded))? {
        let (key, value) = row?;
        let key = key.value();
        if !key.starts_with(&wanted) {
            break;
        }
        if found.rows == rows_max {
            found.cut_after = last;
            break;
        }
        let damaged = |error| Error::damaged("entities", key, error);
        let head = layout::decode_entity(key, value.value()).map_err(damaged)?;
        let id = std::str::from_utf8(&key[GENERATION_BYTES + span.kind.len() + 1..]);
        let id = id.map_err(|_| damaged(RowError::Field("an id")))?;
        found.rows += 1;
        if head.deleted && found.mixed.is_none() {
            found.mixed = Some(Mixed { of_kind: of_kind.clone(), from: key.to_vec() });
        }
        last = (found.rows == rows_max).then(|| id.to_owned());
        if place.holds_name(span.kind.as_bytes(), id.as_bytes()) {
            found.entities.push((id.to_owned(), head.version, head.deleted));
        }
    }
    Ok(found)
}

/// Merges the findings, oldest first: the highest version of an entity wins. The result ends where the first of them was cut off.
fn together(found: Vec<Listed>, wanted: Wanted) -> Stretch {
    let more_after = found.iter().filter_map(|found| found.cut_after.clone()).min();
    let rows = found.iter().map(|found| found.rows).sum();
    let mut newest: BTreeMap<String, (Version, bool)> = BTreeMap::new();
    for Listed { entities, forgotten, .. } in found {
        for id in &forgotten {
            newest.remove(id);
        }
        for (id, version, deleted) in entities {
            if version == 0 || more_after.as_ref().is_some_and(|end| id > *end) {
                continue;
            }
            let known = newest.entry(id).or_insert((version, deleted));
            if version > known.0 {
                *known = (version, deleted);
            }
        }
    }
    let listed = newest.into_iter().filter(|(_, (_, deleted))| match wanted {
        Wanted::Living => !*deleted,
        Wanted::Deleted => *deleted,
        Wanted::All => true,
    });
    Stretch { entities: listed.map(|(id, (version, _))| (id, version)).collect(), more_after, rows }
}
