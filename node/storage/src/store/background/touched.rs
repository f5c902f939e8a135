//! Collects the keys that a transaction writes or removes, so that a [copy](super::copy) of the file can follow it. Pure.
//!
//! A transaction runs on one thread from its beginning to its commit, so the list is kept per thread. Every change of a row must be
//! [noted](note). `file::insert` and `file::remove` do that for their callers.

use std::cell::RefCell;

use crate::store::tables::Table;

/// A row that was written or removed.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct Touched {
    pub(in crate::store) table: Table,
    pub(in crate::store) key: Vec<u8>,
    /// `None` if it was removed.
    pub(in crate::store) row_bytes: Option<usize>,
}

thread_local! {
    /// `None` unless this thread is collecting.
    static TOUCHED: RefCell<Option<Vec<Touched>>> = const { RefCell::new(None) };
}

/// Runs `work`, and also returns the rows that it has touched.
pub(in crate::store) fn during<T>(work: impl FnOnce() -> T) -> (T, Vec<Touched>) {
    TOUCHED.set(Some(Vec::new()));
    let done = work();
    (done, TOUCHED.take().unwrap_or_default())
}

pub(in crate::store) fn note(table_name: &str, key: &[u8], row_bytes: Option<usize>) {
    TOUCHED.with_borrow_mut(|touched| {
        if let Some(touched) = touched {
            let table = Table::ALL.iter().copied().find(|table| table.name() == table_name);
            touched.extend(table.map(|table| Touched { table, key: key.to_vec(), row_bytes }));
        }
    });
}
