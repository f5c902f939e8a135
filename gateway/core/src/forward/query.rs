//! Reads pages and totals of one index from all shards that may have rows, and merges them. The index is already chosen.

use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{self, AtomicU32};

use berth_shared::ids::ShardId;
use berth_shared::key::{self, EntityKey};
use berth_shared::part::Part;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, ReadPosition, Request, Response};
use berth_shared::protocol::query::{
    self, Aggregates, Condition, Coverage, Definition, GROUPS_MAX, Group, Included, Includes, Match, PAGE_BYTES_MAX,
    Paging, Selection,
};
use berth_shared::protocol::views::{ViewId, Viewer};
use berth_shared::seam::BootInstant;
use bytes::Bytes;
use parking_lot::Mutex;

use super::scatter::{Failure, Missing, PartRead, Scatter};
use super::{Acting, Forward};
use crate::nodes::Nodes;

/// Limit on the reads for the page of a live query. Each covers up to 65,536 rows per node.
const READS_MAX: usize = 8;
/// The same for a search, which no index can narrow. One read covers only about 2,000 long texts.
const SEARCH_READS_MAX: usize = 1024;

const NEEDS_INDEX: &str = "this live query reads too many rows that do not match; declare an index that begins with the \
    fields of all its eq conditions, and order by the field of any other condition";
const SEARCHES_TOO_MUCH: &str = "this live search cannot read all its texts in time; limit it with a condition on the \
    field that it is ordered by, such as a recent @updated, or send it as an ordinary query and follow `next`";

/// The rows to read.
#[derive(Clone, Copy)]
pub(crate) struct Rows<'a> {
    pub(crate) acting: Acting<'a>,
    pub(crate) kind: &'a str,
    pub(crate) index: &'a Definition,
    pub(crate) conditions: &'a [Condition],
    /// Set if a page is to have the entities to which it refers.
    pub(crate) includes: Option<&'a Includes>,
    pub(crate) consistency: &'a (dyn Fn(Part) -> Consistency + Sync),
    pub(crate) traceparent: &'a str,
    pub(crate) deadline: BootInstant,
    pub(crate) sharing: Option<&'a Sharing<'a>>,
}

/// The other users for whom rows are read, and the view in which they are read.
#[derive(Debug, Default)]
pub(crate) struct Sharing<'a> {
    pub(crate) viewers: Vec<Viewer<'a>>,
    pub(crate) view: Option<ViewId>,
    /// The places of the viewers whom any of the nodes' answers has refused.
    pub(crate) refused: Mutex<BTreeSet<u32>>,
}

/// Entities in the requested order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) entities: Vec<Match>,
    /// The key at which the page ends, if there may be more entities. Up to this key none is missing.
    pub(crate) more_after: Option<Vec<u8>>,
    /// The relatives that nodes have included. Some may belong to rows that are not on the page.
    pub(crate) included: BTreeMap<EntityKey, Included>,
}

/// The page of a live query.
#[derive(Debug)]
pub(crate) struct FullPage {
    pub(crate) page: Page,
    /// The key of the first entity after the page, if it was read, or else the page's fixed end. No row beyond it affects the page,
    /// or whether there is a next one.
    pub(crate) next_key: Option<Vec<u8>>,
}

/// What a result says about the shards that it was read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sources {
    /// How much of each shard's history the result may include.
    pub(crate) seen: Vec<(ShardId, ReadPosition)>,
    /// For stale reads, the greatest staleness; `None` if some replica cannot tell.
    pub(crate) lag_micros: Option<u64>,
    pub(crate) unreadable: u64,
}

impl Page {
    /// Ends the page at the key `through` if it reaches that far, and returns whether it does.
    pub(crate) fn cut(&mut self, through: &[u8], paging: &Paging) -> bool {
        let is_reached = self.more_after.as_ref().is_none_or(|end| compare(end, through, paging).is_ge());
        if is_reached {
            self.entities.retain(|entity| compare(&entity.key, through, paging).is_le());
            self.more_after = Some(through.to_vec());
        }
        is_reached
    }
}

impl Rows<'_> {
    fn is_search(&self) -> bool {
        self.conditions.iter().any(|condition| condition.operator.finds_words())
    }

    /// True if the run of a live query may go on after this many reads. A search may use three quarters of its time,
    /// except in a view: the family's other watches would wait for it, so it must run by itself.
    fn allows_read(&self, reads: usize, start: BootInstant, now: BootInstant) -> bool {
        let is_in_view = self.sharing.is_some_and(|sharing| sharing.view.is_some());
        let has_time = now.since(start) < 3 * self.deadline.since(now);
        reads < if self.is_search() && has_time && !is_in_view { SEARCH_READS_MAX } else { READS_MAX }
    }

    fn encode(&self, request: query::Request) -> Option<Bytes> {
        self.acting.encode(&match self.sharing {
            None => Request::Query(request),
            Some(Sharing { viewers, view, .. }) => {
                Request::SharedQuery { request, viewers: viewers.clone(), view: *view }
            }
        })
    }

    /// Takes the answer out of a response, and notes its verdicts. `None` if it does not fit the request.
    fn decode(&self, response: Response<'_>) -> Option<query::Answer> {
        match (response, self.sharing) {
            (Response::Query(answer), None) => Some(answer),
            (Response::SharedQuery { answer, refused }, Some(sharing)) => {
                sharing.refused.lock().extend(refused);
                Some(answer)
            }
            _ => None,
        }
    }

    fn selection(&self, parts: &[PartRead]) -> Selection {
        Selection {
            parts: parts.iter().map(|(part, consistency)| (part.id(), *consistency)).collect(),
            kind: self.kind.to_owned(),
            index: self.index.clone(),
            conditions: self.conditions.to_vec(),
            prefix: String::new(),
            traceparent: self.traceparent.to_owned(),
        }
    }
}

impl Sources {
    fn new() -> Self {
        Self { seen: Vec::new(), lag_micros: Some(0), unreadable: 0 }
    }

    /// Adds one node's answer, and returns what that lacks.
    fn add(&mut self, coverage: Coverage) -> Missing {
        if !coverage.seen.is_empty() {
            self.lag_micros = self.lag_micros.zip(coverage.lag_micros).map(|(one, other)| one.max(other));
        }
        self.seen.extend(coverage.seen);
        self.unreadable = self.unreadable.saturating_add(coverage.unreadable);
        Missing { parts: coverage.not_owned, owners: coverage.owners }
    }
}

/// The state versions in which nodes have answered. They differ while a deployment has not reached all of them.
#[derive(Default)]
struct Shapes(BTreeSet<u32>);

impl Shapes {
    fn note(&mut self, answer: query::Answer) -> query::Answer {
        let (state_version, answer) = answer.without_version();
        self.0.insert(state_version);
        answer
    }

    fn check(&self) -> Result<(), Failure> {
        let detail = "the kind's entities are being migrated; try again later";
        if self.0.len() > 1 { Err(Failure::Refused(Code::Building, detail.to_owned())) } else { Ok(()) }
    }
}

impl<N: Nodes> Forward<N> {
    /// Reads one page. It may be short or empty, but it always ends beyond `paging.after`. It has each shard at one moment.
    pub(crate) async fn query(&self, rows: Rows<'_>, paging: &Paging) -> Result<(Page, Sources), Failure> {
        // Each entity without a parent has a shard by its own hash, so each node has about its share of any page.
        let mut asks_for_shares = key::parent_kind(rows.kind).is_none();
        let mut pauses = 0;
        loop {
            let least_limit = AtomicU32::new(paging.limit);
            let encode = |parts: &[PartRead]| {
                let limit = if asks_for_shares { share_of(paging.limit, parts) } else { paging.limit };
                least_limit.fetch_min(limit, atomic::Ordering::Relaxed);
                let selection = rows.selection(parts);
                let paging = Paging { limit, ..paging.clone() };
                let request = match rows.includes {
                    None => query::Request::Page { selection, paging },
                    Some(includes) => query::Request::PageWith { selection, paging, includes: includes.clone() },
                };
                rows.encode(request)
            };
            let (mut pages, mut sources, mut shapes) = (Vec::new(), Sources::new(), Shapes::default());
            let mut gather = |response: Response<'_>, _: &Bytes| {
                let (page, included) = match shapes.note(rows.decode(response)?) {
                    query::Answer::Page(page) if rows.includes.is_none() => (page, Vec::new()),
                    query::Answer::PageWith(_, page, included) => (page, included),
                    _ => return None,
                };
                let query::Page { entities, more_after, coverage } = page;
                let keyed = |entity: Included| Some((EntityKey::new(&entity.kind, &entity.id).ok()?, entity));
                let included = included.into_iter().map(keyed).collect::<Option<_>>()?;
                let page = Page { entities, more_after, included };
                is_sound(&page, rows.index, paging).then(|| {
                    pages.push(page);
                    sources.add(coverage)
                })
            };
            self.scatter(scatter(rows, &encode, false), &mut gather).await?;
            shapes.check()?;
            if pages.iter().any(|page| page.more_after.as_ref() == Some(&paging.after)) {
                // A node has run out of time before its first row, so nothing is known to come first.
                self.rest(&mut pauses, rows.deadline).await;
                continue;
            }

            // If a node's share has ended the page early, all are asked for a whole one.
            let shares = least_limit.load(atomic::Ordering::Relaxed) as usize..paging.limit as usize;
            let at_share = pages.iter().filter(|page| shares.contains(&page.entities.len()));
            let ends: Vec<_> = at_share.filter_map(|page| page.more_after.clone()).collect();
            let page = together(pages, paging);
            if page.entities.len() >= shares.end || page.more_after.as_ref().is_none_or(|end| !ends.contains(end)) {
                return Ok((page, sources));
            }
            asks_for_shares = false;
        }
    }

    /// Reads pages until they add up to a full one, for a caller that cannot ask for the next. The result ends at its last entity
    /// rather than at the last row read, so that it does not change with writes to other entities. If it reaches the key
    /// `through`, it ends exactly there.
    pub(crate) async fn full_page(
        &self,
        rows: Rows<'_>,
        mut paging: Paging,
        through: Option<&[u8]>,
    ) -> Result<(FullPage, Sources), Failure> {
        let (limit, mut bytes) = (paging.limit as usize, 0);
        paging.limit += 1;
        let (mut entities, mut ids, mut all) = (Vec::new(), BTreeSet::new(), Sources::new());
        let mut included = BTreeMap::new();
        let (start, mut reads) = (self.now(), 0);
        while rows.allows_read(reads, start, self.now()) {
            reads += 1;
            let (mut page, Sources { seen, lag_micros, unreadable }) = self.query(rows, &paging).await?;
            let is_reached = through.is_some_and(|through| page.cut(through, &paging));
            all.add(Coverage { seen, lag_micros, ..Coverage::default() });
            all.unreadable = all.unreadable.max(unreadable);
            // An entity that moves within the index between two reads may be in both.
            for entity in page.entities.into_iter().filter(|entity| ids.insert(entity.id.clone())) {
                bytes += entity.key.len() + entity.state.as_ref().map_or(0, String::len);
                entities.push(entity);
            }
            let states = page.included.values().flat_map(|entity| [&entity.whole, &entity.shown]);
            bytes += states.flatten().map(String::len).sum::<usize>();
            included.extend(page.included);
            let is_overfull = entities.len() > limit;
            match page.more_after {
                more_after if is_reached && !is_overfull => {
                    let next_key = more_after.clone();
                    return Ok((FullPage { page: Page { entities, more_after, included }, next_key }, all));
                }
                Some(end) if entities.len() < limit && bytes < PAGE_BYTES_MAX => {
                    (paging.after, paging.limit) = (end, (limit + 1 - entities.len()) as u32);
                }
                end => {
                    let next_key = entities.pop_if(|_| is_overfull).map(|next| next.key);
                    let more_after =
                        entities.last().filter(|_| end.is_some() || is_overfull).map(|last| last.key.clone());
                    return Ok((FullPage { page: Page { entities, more_after, included }, next_key }, all));
                }
            }
        }
        let detail = if rows.is_search() { SEARCHES_TOO_MUCH } else { NEEDS_INDEX };
        Err(Failure::Refused(Code::TooBroad, detail.to_owned()))
    }

    /// Computes totals. The groups are ascending by key.
    pub(crate) async fn totals(
        &self,
        rows: Rows<'_>,
        aggregates: &Aggregates,
    ) -> Result<(Vec<Group>, Sources), Failure> {
        let encode = |parts: &[PartRead]| {
            let request = query::Request::Totals { selection: rows.selection(parts), aggregates: aggregates.clone() };
            rows.encode(request)
        };
        let (mut groups, mut sources, mut shapes) = (BTreeMap::new(), Sources::new(), Shapes::default());
        let mut gather = |response: Response<'_>, _: &Bytes| {
            let query::Answer::Totals(totals) = shapes.note(rows.decode(response)?) else { return None };
            if !totals.groups.iter().all(|group| has_shape(group, aggregates)) {
                return None;
            }
            for group in totals.groups {
                let is_refused = groups.len() > GROUPS_MAX;
                match groups.entry(group.key.clone()) {
                    Entry::Vacant(_) if is_refused => {}
                    Entry::Vacant(entry) => _ = entry.insert(group),
                    Entry::Occupied(mut entry) => entry.get_mut().merge(group),
                }
            }
            Some(sources.add(totals.coverage))
        };
        self.scatter(scatter(rows, &encode, true), &mut gather).await?;
        shapes.check()?;
        if groups.len() > GROUPS_MAX {
            let detail =
                format!("the totals have more than {GROUPS_MAX} groups; add conditions, or group by fewer fields");
            return Err(Failure::Refused(Code::TooBroad, detail));
        }
        Ok((groups.into_values().collect(), sources))
    }
}

fn scatter<'a>(
    rows: Rows<'a>,
    encode: &'a (dyn Fn(&[PartRead]) -> Option<Bytes> + Sync),
    is_long: bool,
) -> Scatter<'a> {
    let family = query::ancestor_of(rows.kind, rows.conditions).map(|ancestor| ancestor.hash64());
    Scatter { family, consistency: rows.consistency, encode, is_long, deadline: rows.deadline }
}

/// The number of a page's entities that these parts hardly ever exceed: their mean share, and over three standard deviations.
fn share_of(limit: u32, parts: &[PartRead]) -> u32 {
    let millionths: u64 = parts.iter().map(|(part, _)| 1_000_000 / u64::from(part.count())).sum();
    let mean = (u64::from(limit) * millionths).div_ceil(1_000_000);
    u32::try_from(mean + 3 * mean.isqrt() + 4).map_or(limit, |share| share.min(limit))
}

/// Compares two keys in the order of the page.
fn compare(one: &[u8], other: &[u8], paging: &Paging) -> Ordering {
    if paging.descending { other.cmp(one) } else { one.cmp(other) }
}

/// Returns whether a node's page continues where it should, and has the fields of the index.
fn is_sound(page: &Page, index: &Definition, paging: &Paging) -> bool {
    let is_beyond =
        |key: &[u8]| !key.is_empty() && (paging.after.is_empty() || compare(&paging.after, key, paging).is_lt());
    page.entities.iter().all(|entity| is_beyond(&entity.key) && entity.fields.len() == index.fields().count())
        && page.more_after.as_ref().is_none_or(|end| *end == paging.after || is_beyond(end))
}

fn has_shape(group: &Group, aggregates: &Aggregates) -> bool {
    let Aggregates { group: key, sum, min, max } = aggregates;
    [group.key.len(), group.sum.len(), group.min.len(), group.max.len()] == [key, sum, min, max].map(Vec::len)
}

/// Merges pages up to the key that all of them cover, and cuts the result at the limits on entities and bytes.
fn together(mut pages: Vec<Page>, paging: &Paging) -> Page {
    let included = pages.iter_mut().flat_map(|page| std::mem::take(&mut page.included)).collect();
    let ends = pages.iter().filter_map(|page| page.more_after.as_ref());
    let mut more_after = ends.min_by(|one, other| compare(one, other, paging)).cloned();
    let mut entities: Vec<Match> = pages.into_iter().flat_map(|page| page.entities).collect();
    if let Some(end) = &more_after {
        entities.retain(|entity| compare(&entity.key, end, paging).is_le());
    }
    entities.sort_by(|one, other| compare(&one.key, &other.key, paging));
    let sizes = entities.iter().map(|entity| entity.state.as_ref().map_or(0, String::len));
    let count = fitting(sizes, PAGE_BYTES_MAX).min(paging.limit as usize);
    if count < entities.len() {
        entities.truncate(count);
        more_after = entities.last().map(|entity| entity.key.clone());
    }
    Page { entities, more_after, included }
}

/// The number of entries of these sizes on a page that ends once it has `bytes_max` bytes.
pub(super) fn fitting(sizes: impl Iterator<Item = usize>, bytes_max: usize) -> usize {
    let before = sizes.scan(0, |bytes, size| Some(std::mem::replace(bytes, *bytes + size)));
    before.take_while(|bytes| *bytes < bytes_max).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entity(key: &[u8]) -> Match {
        Match { key: key.to_vec(), id: String::new(), version: 1, fields: Vec::new(), state: None }
    }

    #[test]
    fn a_page_of_states_ends_after_a_mebibyte() {
        let large = |key| Match { state: Some("7".repeat(PAGE_BYTES_MAX / 2)), ..entity(key) };
        let pages = [[b"a", b"c"], [b"b", b"d"]]
            .map(|keys| Page { entities: keys.map(|key| large(key)).into(), ..Page::default() });
        let page = together(pages.into(), &Paging { limit: 100, ..Paging::default() });
        assert_eq!((page.entities.len(), page.more_after), (2, Some(b"b".to_vec())));
    }

    proptest! {
        /// Each node reads as many of its rows as it likes, of which only some match.
        #[test]
        fn paging_over_nodes_finds_every_match_once_and_in_order(
            rows in prop::collection::btree_map(prop::collection::vec(1_u8..4, 1..4), (0_usize..4, any::<bool>()), 0..30),
            read in prop::collection::vec(1_usize..6, 1..40),
            limit in 1_u32..8,
            descending: bool,
        ) {
            let mut paging = Paging { descending, after: Vec::new(), limit, wants_state: false };
            let mut rows: Vec<_> = rows.into_iter().collect();
            if descending {
                rows.reverse();
            }
            let (mut read, mut found, mut ends) = (read.iter().cycle(), Vec::new(), BTreeSet::new());
            loop {
                let begin = rows.iter().position(|(key, _)| *key == paging.after).map_or(0, |place| place + 1);
                let pages = (0..4).map(|node| {
                    let mut left = rows[begin..].iter().filter(|(_, (owner, _))| *owner == node);
                    let taken: Vec<_> = left.by_ref().take(*read.next().unwrap()).collect();
                    let entities = taken.iter().filter(|(_, (_, matches))| *matches).map(|(key, _)| entity(key)).collect();
                    Page { entities, more_after: left.next().and(taken.last()).map(|(key, _)| key.clone()), ..Page::default() }
                });
                let pages: Vec<_> = pages.collect();
                prop_assert!(pages.iter().all(|page| is_sound(page, &Definition::default(), &paging)));
                let page = together(pages, &paging);
                prop_assert!(page.entities.len() <= limit as usize);
                found.extend(page.entities.into_iter().map(|entity| entity.key));
                let Some(end) = page.more_after else { break };
                prop_assert!(ends.insert(end.clone()));
                paging.after = end;
            }
            let matching: Vec<_> = rows.into_iter().filter(|(_, (_, matches))| *matches).map(|(key, _)| key).collect();
            prop_assert_eq!(found, matching);
        }
    }
}
