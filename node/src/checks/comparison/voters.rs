//! The owner's side of a comparison: asks all voters of a shard the same, and paces the work. Any error ends the attempt without a
//! verdict, and its text tells operators what the comparison waits for.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};

use berth_shared::ids::{NodeId, ShardId, Term};

use super::{Answer, Ask, Comparison, Difference, Record, verdict};
use crate::checks::{Request, call};
use crate::shard::maintenance::digests::{Name, Point, Range};

/// The owner pauses this many times as long as all voters together have read. On average, each node then spends 2 % of a core.
const PAUSE_FACTOR: u32 = 50;
/// Longer reads have mostly waited for the disk, and a pass must end on a slow one too.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time between finding a difference and checking it again.
const SECOND_CHECK_AFTER: Duration = Duration::from_millis(250);

pub(super) struct Voters<'a> {
    pub(super) comparison: &'a Comparison,
    pub(super) shard: ShardId,
    pub(super) term: Term,
    pub(super) nodes: Vec<NodeId>,
    /// Every voter must have reached this point before it answers.
    pub(super) point: Point,
    /// True if the pauses are left out.
    pub(super) hurries: bool,
}

impl Voters<'_> {
    /// Compares the page of entities after a name. Returns the differences that a second check has confirmed, and the name after which
    /// the next page begins.
    pub(super) async fn compare_page(&mut self, after: Name) -> Result<(Vec<Difference>, Option<Name>), String> {
        let mut listings = Vec::new();
        for answer in self.ask_all(Ask::List(self.point, after)).await? {
            let Answer::Listing(listing, _) = answer else { return Err(unexpected()) };
            self.point.applied = self.point.applied.max(listing.point.applied);
            listings.push(listing);
        }
        let (ranges, more_after) = verdict::merge(listings);
        let entities = ranges.len() as u64;
        let mut differences = self.compare(ranges, true).await?;
        if !differences.is_empty() {
            self.comparison.seams.spawner.sleep(SECOND_CHECK_AFTER).await;
            differences = self.check_again(&differences).await?;
        }
        self.comparison.counters.entities.add(entities);
        Ok((differences, more_after))
    }

    /// Returns the differences that are now in the places of these.
    pub(super) async fn check_again(&self, differences: &[Difference]) -> Result<Vec<Difference>, String> {
        self.compare(differences.iter().map(|difference| difference.range.clone()).collect(), false).await
    }

    /// Returns the furthest record among the voters that answer, which must be a majority.
    pub(super) async fn furthest_record(&self) -> Result<Record, String> {
        let mut records = Vec::new();
        for answer in join_all(self.nodes.iter().map(|node| self.ask(*node, Ask::Record))).await {
            if let Ok(Answer::Record(record)) = answer {
                records.push(*record);
            }
        }
        let is_majority = 2 * records.len() > self.nodes.len();
        let furthest = records.into_iter().max_by_key(Record::progress).filter(|_| is_majority);
        furthest.ok_or_else(|| "too few voters answer".to_owned())
    }

    /// Gives the record to the other voters.
    pub(super) async fn share(&self, record: &Record) {
        let others = self.nodes.iter().filter(|node| **node != self.comparison.links().node);
        join_all(others.map(|node| self.ask(*node, Ask::Keep(record.clone())))).await;
    }

    pub(super) async fn ask(&self, node: NodeId, ask: Ask) -> Result<Answer, String> {
        let Self { comparison, shard, term, .. } = *self;
        let answer = match node == comparison.links().node {
            true => Some(comparison.answer(shard, term, ask).await),
            false => call(comparison.links(), &comparison.seams, node, &Request::Replica { shard, term, ask }).await,
        };
        answer.ok_or_else(|| format!("node {node} does not answer"))?.map_err(|why| format!("node {node}: {why}"))
    }

    /// Compares ranges to their ends. Without `finds_all`, each ends at its first difference.
    async fn compare(&self, mut ranges: Vec<Range>, finds_all: bool) -> Result<Vec<Difference>, String> {
        let mut differences: Vec<Difference> = Vec::new();
        while !ranges.is_empty() {
            let mut answers = Vec::new();
            for answer in self.ask_all(Ask::Digest(self.point, ranges.clone())).await? {
                let Answer::Digests(digests, _) = answer else { return Err(unexpected()) };
                answers.push(digests);
            }
            let answered = answers.iter().map(Vec::len).min().filter(|count| (1..=ranges.len()).contains(count));
            let compared: Vec<_> = ranges.drain(..answered.ok_or_else(unexpected)?).collect();
            for (place, range) in compared.iter().enumerate() {
                let digests: Vec<_> = self.nodes.iter().copied().zip(answers.iter().map(|of| &of[place])).collect();
                let verdict::Verdict { difference, rest } = verdict::judge(range, &digests);
                ranges.extend(rest.filter(|_| finds_all || difference.is_none()));
                // However long a history is, it counts once for the same nodes.
                let is_known = |new: &Difference| {
                    differences.iter().any(|known| known.range.entity == range.entity && known.nodes == new.nodes)
                };
                let new = difference.filter(|new| !is_known(new));
                differences.extend(new);
            }
        }
        Ok(differences)
    }

    /// Returns the answers in the order of the nodes, after the pause that their work calls for.
    async fn ask_all(&self, ask: Ask) -> Result<Vec<Answer>, String> {
        let answers = try_join_all(self.nodes.iter().map(|node| self.ask(*node, ask.clone()))).await?;
        if !self.hurries {
            let busy: Duration = answers.iter().map(|answer| answer.busy().min(PAUSE_MAX)).sum();
            self.comparison.seams.spawner.sleep((busy * PAUSE_FACTOR).min(PAUSE_MAX)).await;
        }
        Ok(answers)
    }
}

fn unexpected() -> String {
    "a node's answer does not fit the request".to_owned()
}
