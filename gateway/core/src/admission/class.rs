//! Divides requests into classes whose members cost about the same. Each class has a [gate](super::gate) of its own. Pure.

use std::fmt;

use berth_shared::ids::ShardId;

/// A request weighs one, and one more for each this many bytes of its body and its answer.
pub(super) const BYTES_PER_WEIGHT: u64 = 4 * 1024;
/// A page is large if it may have more entities or events than this.
const SMALL_PAGE_MAX: u64 = 100;
/// Limit on the characters of a name in a description. A client may send any text as a name.
const NAME_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Sort {
    /// Also deletions and merges.
    Commands,
    Reads,
    Histories,
    PastStates,
    /// The reads of watches and of live histories.
    Watches,
    /// Also listings.
    Queries,
    Totals,
    LiveQueries,
    Feed,
    ReadBatches,
    WriteBatches,
    /// A page of replicas, like the next.
    ReplicaReads,
    ReplicaMerges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Class<'a> {
    pub(crate) sort: Sort,
    /// Empty if the requests have no single kind.
    pub(crate) kind: &'a str,
    /// The name of the command, if there is one.
    pub(crate) command: &'a str,
    pub(crate) is_large: bool,
    /// `None` for requests that concern all shards.
    pub(crate) shard: Option<ShardId>,
}

impl<'a> Class<'a> {
    pub(crate) fn new(sort: Sort, kind: &'a str) -> Self {
        Self { sort, kind, command: "", is_large: false, shard: None }
    }

    pub(crate) fn with_body(self, bytes: usize) -> Self {
        Self { is_large: bytes as u64 >= BYTES_PER_WEIGHT, ..self }
    }

    pub(crate) fn with_page(self, limit: u64) -> Self {
        Self { is_large: limit > SMALL_PAGE_MAX, ..self }
    }
}

impl fmt::Display for Class<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sort = match self.sort {
            Sort::Commands => "commands",
            Sort::Reads => "reads",
            Sort::Histories => "reads of histories",
            Sort::PastStates => "reads of past states",
            Sort::Watches => "watches",
            Sort::Queries => "queries",
            Sort::Totals => "totals",
            Sort::LiveQueries => "live queries",
            Sort::Feed => "pages of the feed",
            Sort::ReadBatches => "batches of reads",
            Sort::WriteBatches => "batches of commands",
            Sort::ReplicaReads => "reads of replicas",
            Sort::ReplicaMerges => "merges of replicas",
        };

        if self.is_large {
            f.write_str("large ")?;
        }
        if !self.command.is_empty() {
            write!(f, "\"{}\" ", printable(self.command))?;
        }
        f.write_str(sort)?;
        if !self.kind.is_empty() {
            write!(f, " of the kind {}", printable(self.kind))?;
        }
        Ok(())
    }
}

/// A client's text, made fit for a finding.
pub(crate) fn printable(name: &str) -> String {
    name.escape_debug().take(NAME_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptions_have_no_control_characters() {
        let class = Class { command: "put\x1b[2J", ..Class::new(Sort::Commands, "document") }.with_body(100_000);
        assert_eq!(class.to_string(), r#"large "put\u{1b}[2J" commands of the kind document"#);
    }
}
