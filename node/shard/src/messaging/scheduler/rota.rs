//! The order in which due rows get their turns. Pure.
//!
//! Each kind may have two turns' worth of work at the executor, so no kind waits for another, and clients wait for little.
//! Within a kind, families share that time by fair queueing: a family's tag is the kind's virtual time plus the cost of its
//! last turn, and the lowest tag is next. A family has one turn at a time, which keeps its rows in order.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use berth_node_storage::record::RowSort;
use berth_shared::key::EntityKey;

/// A timer or a stored message, without its content.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) key: Bytes,
    pub(super) entity: EntityKey,
    pub(super) bytes: usize,
    /// Set if the row was written with a time in the past. It is late only from this time on.
    pub(super) added_micros: u64,
    /// True for a message that counts towards back-pressure.
    pub(super) has_source: bool,
}

#[derive(Debug, Default)]
pub(super) struct Rota {
    kinds: BTreeMap<String, Kind>,
}

/// Rows of one family that go to the executor together.
#[derive(Debug)]
pub(super) struct Turn {
    /// Each with its rank in the family. Never empty.
    pub(super) rows: Vec<(Duration, Row)>,
    cost: Duration,
    /// Its part of [`Kind::running`].
    share: Duration,
}

#[derive(Debug, Default)]
struct Kind {
    families: BTreeMap<u64, Family>,
    /// The families without a running turn, by their tags and then in the order of their arrival.
    ready: BTreeMap<(Duration, u64), u64>,
    arrivals: u64,
    /// The tag of the last turn.
    virtual_time: Duration,
    running: Duration,
    /// The sum of the families' waiting rows.
    waiting: usize,
}

#[derive(Debug, Default)]
struct Family {
    /// By rank and key. Timers and postponed messages all have the rank zero, so they are in the order of their time. Boxed,
    /// because most families have only one.
    waiting: BTreeMap<(Duration, Bytes), Box<Row>>,
    /// The rank of the last message in each entity's backlog. Ranks grow by cost, so that relatives share the family's time.
    last_ranks: BTreeMap<u64, Duration>,
    /// The highest rank that has had a turn.
    virtual_time: Duration,
    /// The first row of the running turn.
    running: Option<Box<Row>>,
}

impl Row {
    pub(super) fn sort(&self) -> RowSort {
        RowSort::of(&self.key)
    }
}

impl Rota {
    pub(super) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    pub(super) fn has_running_turn(&self) -> bool {
        self.kinds.values().flat_map(|kind| kind.families.values()).any(|family| family.running.is_some())
    }

    /// The number of waiting rows of a kind, or of one of its families.
    pub(super) fn waiting(&self, kind: &str, family: Option<u64>) -> usize {
        let Some(kind) = self.kinds.get(kind) else { return 0 };
        family.map_or(kind.waiting, |family| kind.families.get(&family).map_or(0, |family| family.waiting.len()))
    }

    /// The waiting rows, and the first one of each running turn.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        let families = self.kinds.values().flat_map(|kind| kind.families.values());
        families.flat_map(|family| family.running.iter().chain(family.waiting.values())).map(|row| &**row)
    }

    /// The messages of a backlog must come in their order, and only once. Other rows may come again.
    pub(super) fn add(&mut self, row: Row, cost: Duration) {
        let (kind, hash) = (self.kinds.entry(row.entity.kind().to_owned()).or_default(), row.entity.hash64());
        if !kind.families.contains_key(&hash) {
            kind.line_up(hash, cost);
        }

        let (family, mut rank) = (kind.families.entry(hash).or_default(), Duration::ZERO);
        if row.sort() == RowSort::Backlogged {
            let last = family.last_ranks.entry(row.entity.own_hash()).or_default();
            rank = family.virtual_time.max(*last) + cost;
            *last = rank;
        }
        kind.waiting += usize::from(family.put(rank, row));
    }

    /// Begins all turns for which there is room. Each has about `length` of work, or a single slow row.
    pub(super) fn start(&mut self, length: Duration, cost_of: impl Fn(&Row) -> Duration) -> Vec<Turn> {
        let mut turns = Vec::new();
        for kind in self.kinds.values_mut() {
            while kind.running < length * 2
                && let Some(((tag, _), hash)) = kind.ready.pop_first()
                && let Some(family) = kind.families.get_mut(&hash)
            {
                let turn = family.start(length, &cost_of);
                kind.virtual_time = tag;
                kind.running += turn.share;
                kind.waiting -= turn.rows.len();
                turns.push(turn);
            }
        }
        turns
    }

    /// Ends a turn. Its rows that are not settled return to their places.
    pub(super) fn finish(&mut self, turn: Turn, are_settled: &[bool]) {
        let Some(entity) = turn.rows.first().map(|(_, row)| row.entity.clone()) else { return };
        let Some(kind) = self.kinds.get_mut(entity.kind()) else { return };
        let family = kind.families.entry(entity.hash64()).or_default();
        kind.running = kind.running.saturating_sub(turn.share);
        family.running = None;

        for ((rank, row), is_settled) in turn.rows.into_iter().zip(are_settled) {
            if !is_settled {
                kind.waiting += usize::from(family.put(rank, row));
            } else if family.last_ranks.get(&row.entity.own_hash()) == Some(&rank) {
                family.last_ranks.remove(&row.entity.own_hash());
            }
        }

        if family.waiting.is_empty() {
            kind.families.remove(&entity.hash64());
        } else {
            kind.line_up(entity.hash64(), turn.cost);
        }
        if kind.families.is_empty() {
            self.kinds.remove(entity.kind());
        }
    }
}

impl Kind {
    fn line_up(&mut self, family: u64, cost: Duration) {
        self.arrivals += 1;
        self.ready.insert((self.virtual_time + cost, self.arrivals), family);
    }
}

impl Family {
    /// Returns false if the row is waiting already.
    fn put(&mut self, rank: Duration, row: Row) -> bool {
        self.waiting.insert((rank, row.key.clone()), Box::new(row)).is_none()
    }

    fn start(&mut self, length: Duration, cost_of: impl Fn(&Row) -> Duration) -> Turn {
        let (mut rows, mut cost) = (Vec::new(), Duration::ZERO);
        while cost < length
            && let Some(((rank, _), row)) = self.waiting.pop_first()
        {
            cost += cost_of(&row);
            self.virtual_time = self.virtual_time.max(rank);
            self.running.get_or_insert_with(|| row.clone());
            rows.push((rank, *row));
        }

        // However slow a row is, it leaves room for another family's turn.
        Turn { rows, cost, share: cost.min(length) }
    }
}
