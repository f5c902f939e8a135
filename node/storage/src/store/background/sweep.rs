//! Removes the rows under a shared prefix that no shard on this node holds any more. Blocking; callers decide when.
//!
//! The commit in which a shard gives up such rows also writes a *mark* under their prefix. The mark says how far the sweep has
//! come, so it continues after a restart. It is the row with the key 254 in the table `segments`:
//!
//! | bytes | field |
//! | --- | --- |
//! | 1 | 1 if entities are to be swept too, else 0 |
//! | 1 | the table with which the sweep continues |
//! | … | the key with which it continues, without the prefix |

use redb::{Database, Durability, ReadTransaction, ReadableTable, WriteTransaction};

use berth_shared::part::Part;

use crate::store::Error;
use crate::store::derived::{self, IndexOwners};
use crate::store::file::{self, Bytes, Written};
use crate::store::generation::Cleared;
use crate::store::layout::{self, GENERATION_BYTES, RowError};
use crate::store::model::Prefix;
use crate::store::place;
use crate::store::tables::Table;

const MARK_KEY: [u8; 1] = [254];

/// Rows that one transaction reads.
const READ_ROWS_MAX: usize = 2048;

/// The state of a sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct SweepMark {
    /// False after a first split whose halves all stay. Only the rows that described the parent are left over then.
    pub(in crate::store) has_entities: bool,
    pub(in crate::store) table: Table,
    pub(in crate::store) key: Vec<u8>,
}

impl SweepMark {
    pub(in crate::store) fn encode(&self) -> Vec<u8> {
        [&[u8::from(self.has_entities), self.table as u8][..], &self.key].concat()
    }

    pub(in crate::store) fn decode(row: &[u8]) -> Result<Self, RowError> {
        let invalid = RowError::Field("the mark of a sweep");
        let [has_entities @ (0 | 1), table, key @ ..] = row else { return Err(invalid) };
        let table = Table::of_number(*table).filter(|table| *table != Table::Shard).ok_or(invalid)?;
        Ok(Self { has_entities: *has_entities == 1, table, key: key.to_vec() })
    }
}

/// `key` is without its prefix.
pub(in crate::store) fn is_mark(table: Table, key: &[u8]) -> bool {
    table == Table::Segment && key == MARK_KEY
}

/// Begins a sweep, or restarts the one that is under way, in one transaction without an fsync.
pub(in crate::store) fn begin(database: &Database, prefix: Prefix, has_entities: bool) -> Result<(), Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    write_mark(&transaction, prefix, Some(&SweepMark { has_entities, table: Table::Entity, key: Vec::new() }))?;
    Ok(transaction.commit().map_err(redb::Error::from)?)
}

/// True if a sweep of this prefix has begun and is not finished.
pub(in crate::store) fn is_due(transaction: &ReadTransaction, prefix: Prefix) -> Result<bool, Error> {
    let table = transaction.open_table(Table::Segment.definition()).map_err(redb::Error::from)?;
    Ok(read_mark(&table, prefix)?.is_some())
}

/// Continues a sweep in one transaction without an fsync that reads about `bytes_max`. `held` are the parts of all shards that
/// name the prefix.
pub(in crate::store) fn step(
    database: &Database,
    prefix: Prefix,
    held: &[Part],
    bytes_max: usize,
) -> Result<Cleared, Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
    let Some(mark) = read_mark(&open(Table::Segment)?, prefix)? else { return Ok(Cleared { bytes: 0, is_all: true }) };
    let mut sweep = Sweep { prefix, held, has_entities: mark.has_entities, bytes_max, rows: 0, bytes: 0 };
    let (mut written, mut next) = (Written::default(), None);
    for table in Table::of_generations().filter(|table| *table >= mark.table) {
        let mut opened = open(table)?;
        let mut unheld = Vec::new();
        let rest = sweep.read(&opened, table, if table == mark.table { &mark.key } else { &[] }, &mut unheld)?;
        for key in unheld {
            file::remove(&mut opened, &mut written, &key)?;
        }
        if let Some(key) = rest {
            next = Some(SweepMark { table, key, ..mark });
            break;
        }
    }
    write_mark(&transaction, prefix, next.as_ref())?;
    transaction.commit().map_err(redb::Error::from)?;
    Ok(Cleared { bytes: written.removed as usize, is_all: next.is_none() })
}

/// One step of a sweep.
struct Sweep<'a> {
    prefix: Prefix,
    held: &'a [Part],
    has_entities: bool,
    bytes_max: usize,
    /// Read so far.
    rows: usize,
    bytes: usize,
}

impl Sweep<'_> {
    /// Adds the whole keys of rows that nobody holds to `unheld`. Returns the key with which to continue; `None` at the end of
    /// the table.
    fn read(
        &mut self,
        opened: &impl ReadableTable<Bytes, Bytes>,
        table: Table,
        from: &[u8],
        unheld: &mut Vec<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, Error> {
        // Index rows sort before the rows that list them, so those are still there.
        let mut owners = IndexOwners::new(self.prefix);
        let (mut start, end) = (self.prefix.key(from), self.prefix.end());
        'seek: loop {
            for row in opened.range(start.as_slice()..end.as_slice())? {
                let (whole, row) = row?;
                let key = &whole.value()[GENERATION_BYTES..];
                if self.rows >= READ_ROWS_MAX || self.bytes >= self.bytes_max {
                    return Ok(Some(key.to_vec()));
                }
                self.rows += 1;
                self.bytes += key.len() + row.value().len();
                let is_held = |hash: u64| self.held.iter().any(|part| part.contains(hash));
                let stays = if !place::is_of_entity(table, key) {
                    is_mark(table, key)
                } else if !self.has_entities {
                    // All rows with this first byte stay, so they need not be read.
                    let Some(lane) = key.get(..1).and_then(place::successor) else { return Ok(None) };
                    start = self.prefix.key(&lane);
                    continue 'seek;
                } else if derived::is_index_row(table, key) {
                    owners.hash(opened, key)?.is_some_and(is_held)
                } else {
                    place::entity_hash(table, key).is_none_or(is_held)
                };
                if !stays {
                    unheld.push(whole.value().to_vec());
                }
            }
            return Ok(None);
        }
    }
}

fn read_mark(table: &impl ReadableTable<Bytes, Bytes>, prefix: Prefix) -> Result<Option<SweepMark>, Error> {
    let key = prefix.key(&MARK_KEY);
    let Some(row) = table.get(key.as_slice())? else { return Ok(None) };
    let mark = layout::decode_plain(Table::Segment, &key, row.value()).and_then(SweepMark::decode);
    mark.map(Some).map_err(|error| Error::damaged(Table::Segment.name(), &key, error))
}

fn write_mark(transaction: &WriteTransaction, prefix: Prefix, mark: Option<&SweepMark>) -> Result<(), Error> {
    let mut table = transaction.open_table(Table::Segment.definition()).map_err(redb::Error::from)?;
    let (key, written) = (prefix.key(&MARK_KEY), &mut Written::default());
    match mark {
        Some(mark) => {
            file::insert(&mut table, written, &key, &layout::encode_plain(Table::Segment, &key, &mark.encode()))
        }
        None => file::remove(&mut table, written, &key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored sample.
    #[test]
    fn a_mark_has_these_bytes() {
        let (mark, row) =
            (SweepMark { has_entities: true, table: Table::Events, key: b"cart".to_vec() }, b"\x01\x04cart");
        assert_eq!((mark.encode(), SweepMark::decode(row)), (row.to_vec(), Ok(mark)));
        for invalid in [&b""[..], b"\x01", b"\x02\x04", b"\x01\x01", b"\x01\xff"] {
            assert!(SweepMark::decode(invalid).is_err(), "{invalid:?}");
        }
    }
}
