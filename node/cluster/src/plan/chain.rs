//! Finds augmenting paths in a table of shards and columns. A column is anything that holds shards: a node, a zone, an owner. A
//! chain begins at a column that is given a shard or should lose one. Each column passes one shard to the next, and the last
//! one may keep what it gets. Pure.

/// A table in which chains are sought.
pub(super) trait Columns {
    fn count(&self) -> usize;

    /// Columns at which a chain may begin.
    fn starts(&self) -> Vec<usize>;

    /// True if a chain may end here.
    fn is_end(&self, column: usize) -> bool;

    /// Shards that the column can pass on. With `freely`, those that move anyway; otherwise, those that would stay.
    fn shards(&self, column: usize, freely: bool) -> Vec<usize>;

    /// Unreached columns to which `from` can pass `shard`.
    fn targets(&self, shard: usize, from: usize, unreached: &Unreached) -> Vec<usize>;
}

#[derive(Debug)]
pub(super) struct Chain {
    pub(super) first: usize,
    /// In order, from `first` on.
    pub(super) steps: Vec<Step>,
}

/// Moves `shard` from one column to another.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) shard: usize,
    pub(super) from: usize,
    pub(super) to: usize,
}

/// Columns that the search has not reached.
#[derive(Debug)]
pub(super) struct Unreached {
    columns: Vec<usize>,
    /// Index of each column in `columns`.
    places: Vec<Option<usize>>,
}

/// Finds the chain that moves the fewest shards that would otherwise stay. Breadth-first, and shards that move anyway come
/// first (0-1 BFS, a case of Dial's algorithm of 1969).
pub(super) fn find(columns: &impl Columns) -> Option<Chain> {
    let mut unreached = Unreached::new(columns.count());
    // Each reached column, with the step that reached it.
    let mut reached: Vec<(usize, Option<Step>)> = Vec::new();
    for start in columns.starts() {
        if columns.is_end(start) {
            return Some(Chain { first: start, steps: Vec::new() });
        }
        unreached.remove(start);
        reached.push((start, None));
    }
    let (mut freely, mut otherwise) = (0, 0);
    loop {
        let is_free = freely < reached.len();
        let next = if is_free { &mut freely } else { &mut otherwise };
        let from = reached.get(*next)?.0;
        *next += 1;
        for shard in columns.shards(from, is_free) {
            for to in columns.targets(shard, from, &unreached) {
                unreached.remove(to);
                reached.push((to, Some(Step { shard, from, to })));
                if columns.is_end(to) {
                    return Some(trace(reached, to));
                }
            }
        }
    }
}

fn trace(reached: Vec<(usize, Option<Step>)>, end: usize) -> Chain {
    let mut chain = Chain { first: end, steps: Vec::new() };
    // A column is reached later than its predecessor.
    for (column, step) in reached.into_iter().rev() {
        if let Some(step) = step.filter(|_| column == chain.first) {
            chain.first = step.from;
            chain.steps.push(step);
        }
    }
    chain.steps.reverse();
    chain
}

impl Unreached {
    fn new(count: usize) -> Self {
        Self { columns: (0..count).collect(), places: (0..count).map(Some).collect() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = usize> {
        self.columns.iter().copied()
    }

    pub(super) fn contains(&self, column: usize) -> bool {
        self.places[column].is_some()
    }

    fn remove(&mut self, column: usize) {
        let Some(place) = self.places[column].take() else { return };
        self.columns.swap_remove(place);
        if let Some(moved) = self.columns.get(place) {
            self.places[*moved] = Some(place);
        }
    }
}
