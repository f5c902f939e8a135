//! Fuzz entry point for derived rows, which other nodes send in snapshots; see `loadtests/fuzz`. It panics when an invariant is
//! violated.

use bytes::Bytes;

use super::layout::{self, FeedRow, IndexKeys, Purge, Status};

/// Decodes a key and a row as every kind of derived row. The first byte is the length of the key.
pub fn rows(data: &[u8]) {
    let Some((length, rest)) = data.split_first() else { return };
    let (key, row) = rest.split_at(usize::from(*length).min(rest.len()));
    if let Ok(feed) = FeedRow::decode(key, row) {
        assert_eq!(feed.encode(), row);
        assert!(layout::feed_key("kind", feed.time_micros, feed.id).ends_with(key));
        assert!(feed.last() >= feed.first);
    }
    if let Ok(status) = Status::decode(row) {
        assert_eq!(status.encode(), row);
    }
    if let Ok(purge) = Purge::decode(key, row) {
        assert_eq!(layout::purge_key(purge.kind, purge.erased_micros, purge.id), key);
        assert_eq!(layout::encode_purge(purge.from_micros), row);
    }
    if let Ok(keys) = IndexKeys::decode(Bytes::copy_from_slice(row)) {
        assert_eq!(keys.iter().map(|key| 2 + key.len()).sum::<usize>(), row.len());
    }
    if let Some(kind) = layout::kind_of_feed_prefix(key) {
        assert_eq!(layout::feed_prefix(kind), key);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_holds() {
        berth_testkit_base::replay("derived_row", super::rows);
    }
}
