//! Answers queries and totals from the indexes of this node's shards. It never scans states, and never sorts more than a page.
//!
//! Each shard is read in one consistent view, so an entity that moves within an index meanwhile counts once. As with the read of
//! one entity, the right to answer is checked before and after (rules R1 and R4). There is no common view of several shards.
//! A shard answers only while it is exactly the part that was asked for, so that a split neither hides nor repeats an entity.

mod extremes;
mod followed;
mod include;
mod long_texts;
mod omissions;
mod page;
mod scan;
mod tally;
mod totals;
mod viewers;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use berth_node_entity::indexes::Indexes;
use berth_node_storage::store;
use berth_shared::part::PartId;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::{Consistency, ReadPosition};
use berth_shared::protocol::query::{
    Aggregates, CatalogIndex, Coverage, ELEMENTS_MAX, GROUPS_MAX, Included, NO_READER_BELOW, Page, Paging, Totals,
};
use berth_shared::protocol::views::VIEW_LOST;
use berth_shared::seam::{BootInstant, Clock};

use crate::Shard;
use crate::reads::end_user::EndUser;
use crate::reads::in_view::States;
use crate::reads::reader::{self, Reader, Warrant};
use crate::state::agenda::MigrationMark;
use crate::state::derived::maintained::Generation;
use crate::state::derived::wanted::Prepared;
use crate::state::derived::{Progress, View};
use omissions::Omissions;
use scan::Scan;

pub(crate) use followed::Followed;
pub use scan::Plan;
pub use viewers::Viewers;

/// Shards per read of the store. Other reads get their turn in between.
const SHARDS_AT_ONCE: usize = 128;

/// A query of some shards on this node.
#[derive(Debug)]
pub struct Query {
    pub plan: Plan,
    /// The requested parts, each with the reader of its shard.
    pub shards: Vec<(Reader, PartId, Consistency)>,
    /// How long a replica may take to catch up with a session token, or an owner to be confirmed by a quorum.
    pub patience: Duration,
    /// The query gives up at this time.
    pub until: BootInstant,
}

/// Reasons why a query has no answer. The texts are for the caller.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("a node does not declare the index {0}; it works once every node does")]
    NoIndex(String),
    #[error("this index answers only queries that fix its array field {0:?} with eq, and totals that group by it")]
    OpenArray(String),
    #[error("{NO_READER_BELOW}")]
    NoReader,
    /// The user may read all rows, but not some field of the index.
    #[error("{0}")]
    HiddenField(String),
    #[error(
        "one entity refers to more than {0} bytes of states; include fewer fields, or read those entities by their ids"
    )]
    TooMuchIncluded(usize),
    #[error("the index is being built, and has {entities_done} entities of shard {shard} so far; try again later")]
    Building { shard: u16, entities_done: u64 },
    #[error("the kind's entities are being migrated, and {migrated} of shard {shard} are done; try again later")]
    Migrating { shard: u16, migrated: u64 },
    /// The rules need a state that is not migrated.
    #[error(transparent)]
    Unmigrated(reader::Error),
    #[error("the totals have more than {GROUPS_MAX} groups; add conditions, or group by fewer fields")]
    TooManyGroups,
    #[error("the totals are larger than {0} bytes on one node; add conditions, or use fields with shorter values")]
    TooManyBytes(usize),
    #[error(
        "the totals need more than {0} rows on one node; add conditions on the index's leading fields, or raise query.rows_max"
    )]
    TooManyRows(u64),
    #[error(
        "the totals were not finished in time, after {0} rows on one node; add conditions on the index's leading fields, or allow \
        up to 30 s, in REST with Prefer: wait=30"
    )]
    TooSlow(u64),
    #[error("the node did not get to the query in time")]
    Late,
    #[error("{VIEW_LOST}")]
    ViewLost,
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl Query {
    /// Returns the first matching entities of the shards for which this node may answer.
    pub fn page(self, paging: Paging) -> BoxFuture<'static, Result<Page, Error>> {
        let read = self.page_with_relatives(paging);
        Box::pin(async move { Ok(read.await?.0) })
    }

    /// Like [`Self::page`], with the relatives that the plan [includes](Plan::include).
    pub fn page_with_relatives(self, paging: Paging) -> BoxFuture<'static, Result<(Page, Vec<Included>), Error>> {
        Box::pin(page::read(self, paging))
    }

    /// Returns the totals of the shards for which this node may answer, from at most `rows_max` rows.
    pub fn totals(mut self, aggregates: Aggregates, rows_max: u64) -> BoxFuture<'static, Result<Totals, Error>> {
        self.plan.totalled = [&aggregates.sum[..], &aggregates.min[..], &aggregates.max[..]].concat();
        Box::pin(totals::read(self, aggregates, rows_max))
    }

    /// Obtains the right to answer for each shard. Those without it are noted as not covered.
    async fn admit(&self, covered: &mut Covered) -> Vec<Source> {
        let warrants = self.shards.iter().map(|(reader, part, consistency)| async move {
            // A replica that has yet to split into the part may still do so while it catches up with a session.
            if reader.shard.part().id() > *part {
                return None;
            }
            let fresh_at = (*consistency == Consistency::Stale).then(|| reader.fresh_at());
            let warrant = match consistency {
                // The usual case needs no timer.
                Consistency::Linearizable => reader.lease().or_else(|_| reader.caretaker_lease()).ok(),
                _ => {
                    let warrant = reader.warrant(*consistency, self.patience);
                    reader.shard.seams.spawner.timeout(self.patience, warrant).await?.ok()
                }
            };
            if let Some(ancestor) = self.plan.user.as_ref().and_then(|user| user.deciding_ancestor()) {
                // Keeps the members in memory, so that the next query need not fold them. The view decides.
                let _ = Box::pin(reader.lineage(ancestor)).await;
            }
            let freshness = fresh_at.map_or(Freshness::NotAsked, Freshness::from);
            // Before a new view is taken, so that it has all that the pass has done. A held view may be older than that.
            let pass = self.plan.migrated_to.map(|to| reader.shard.machine().agenda.migration(&self.plan.kind, to));
            let is_view_early = |pass: &MigrationMark| {
                self.plan.view.as_ref().is_some_and(|view| view.precedes_migration(&self.plan.kind, pass.state_version))
            };
            let migrating = pass.filter(|pass| pass.blocks_queries() || is_view_early(pass)).map(|pass| pass.migrated);
            let source =
                Source { reader: reader.clone(), part: *part, warrant: warrant?, freshness, migrating, family: None };
            let source = Some(source).filter(Source::is_same_part)?;
            Some(Source { family: self.await_family(&source).await, ..source })
        });
        let mut sources = Vec::with_capacity(self.shards.len());
        for ((_, part, _), source) in self.shards.iter().zip(join_all(warrants).await) {
            match source {
                Some(source) => sources.push(source),
                None => covered.coverage.not_owned.push(*part),
            }
        }
        sources
    }
}

/// Describes a kind's indexes, and says which are complete in all of these shards that this node owns.
pub async fn catalog(indexes: Arc<Indexes>, mut readers: Vec<Reader>) -> Result<Vec<CatalogIndex>, store::Error> {
    let describe = |declared| CatalogIndex { definition: declared, is_complete: true };
    let mut catalog: Vec<_> = indexes.iter().map(|declared| describe(declared.definition.clone())).collect();
    readers.retain(|reader| reader.owned_in().is_some());
    for readers in readers.chunks(SHARDS_AT_ONCE) {
        let viewers: Vec<_> = readers.iter().map(|reader| reader.shard.viewer()).collect();
        let indexes = indexes.clone();
        let check = move || {
            for viewer in viewers {
                let view = viewer.view()?;
                for (declared, described) in indexes.iter().zip(&mut catalog) {
                    described.is_complete &= matches!(view.index_progress(declared.hash)?, Progress::Complete { .. });
                }
            }
            Ok::<_, store::Error>(catalog)
        };
        catalog = readers[0].shard.blocking(check).await?;
    }
    Ok(catalog)
}

/// A shard for which this node may answer.
#[derive(Clone, Debug)]
struct Source {
    reader: Reader,
    part: PartId,
    warrant: Warrant,
    freshness: Freshness,
    /// The number of migrated entities, while others are still in an earlier state version.
    migrating: Option<u64>,
    /// Set if the query's family is ready, although the shard is not.
    family: Option<Prepared>,
}

impl Source {
    /// Returns an index of the plan that has all selected entities in this view.
    fn usable_scan<'p>(&self, plan: &'p Plan, view: &View) -> Result<&'p Scan, Error> {
        let shard = &self.reader.shard;
        // After a further deployment, the family's rows may have been swept before the view was taken.
        let family = self.family.filter(|family| family.generation == Generation::of(&shard.machine()));

        match (family, &plan.view, self.migrating) {
            // The gateway then asks for a newer view.
            (Some(family), Some(held), _) if held.preparations < family.number => Err(Error::ViewLost),
            (Some(_), ..) => Ok(&plan.scans[0]),
            // Only the owner can convert the states that a page returns.
            (None, _, Some(migrated)) if plan.kept_scans().next().is_none() || self.reader.owned_in().is_none() => {
                Err(Error::Migrating { shard: shard.id.0, migrated })
            }
            (None, _, Some(_)) => complete_scan(plan.kept_scans(), view, shard.id.0),
            (None, _, None) => complete_scan(plan.scans.iter(), view, shard.id.0),
        }
    }

    fn is_same_part(&self) -> bool {
        self.reader.shard.part().id() == self.part
    }
}

/// The staleness of stale reads. Of several, the greatest describes them all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Freshness {
    #[default]
    NotAsked,
    /// Everything acknowledged before this moment is included.
    Since(std::cmp::Reverse<BootInstant>),
    Unknown,
}

impl From<Option<BootInstant>> for Freshness {
    fn from(fresh_at: Option<BootInstant>) -> Self {
        fresh_at.map_or(Self::Unknown, |at| Self::Since(std::cmp::Reverse(at)))
    }
}

/// The shards that an answer includes so far.
#[derive(Debug, Default)]
struct Covered {
    coverage: Coverage,
    freshness: Freshness,
}

impl Covered {
    /// Runs `read` on one view of a shard, with a complete index. Returns `None`, and notes the shard as not covered, if the result
    /// must not be used. Blocks.
    fn read<'p, T>(
        &mut self,
        plan: &'p Plan,
        source: &Source,
        view: &View,
        until: BootInstant,
        read: impl FnOnce(&View, &'p Scan) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let shard = source.reader.shard.id;
        let scan = check_user(plan, &source.reader, view, until).and_then(|()| source.usable_scan(plan, view));
        let states = States::new(&source.reader, view, until);
        let found = scan.and_then(|scan| Ok((read(view, scan)?, Omissions::find(plan, scan, view, states)?)));
        // A replica that is still building leaves the shard to its owner.
        let is_left_to_owner = matches!(
            (&found, source.warrant),
            (Err(Error::Building { .. } | Error::Migrating { .. } | Error::Unmigrated(_)), Warrant::Replica)
        ) && source.reader.owned_in().is_none();
        // The gateway asks again, and by then the owner has migrated that ancestor.
        let is_early = matches!(found, Err(Error::Unmigrated(reader::Error::Migrating(_))));
        if is_left_to_owner || is_early || source.reader.check(source.warrant).is_err() || !source.is_same_part() {
            self.coverage.not_owned.push(source.part);
            return Ok(None);
        }
        let ((found, omissions), head) = (found?, view.head());
        let index = head.applied.map_or(0, |applied| applied.index);
        self.coverage.seen.push((shard, ReadPosition { incarnation: head.incarnation, index }));
        self.coverage.unreadable += omissions.count;
        if let Some(id) = omissions.first_id {
            warn_of_unreadable(&source.reader.shard, plan, &id);
        }
        self.freshness = self.freshness.max(source.freshness);
        Ok(Some(found))
    }

    fn finish(mut self, clock: &dyn Clock) -> Coverage {
        if let Freshness::Since(at) = self.freshness {
            self.coverage.lag_micros = Some(u64::try_from(clock.now().since(at.0).as_micros()).unwrap_or(u64::MAX));
        }
        self.coverage
    }
}

/// Applies the rules on ancestors, in the view that is scanned. Blocks.
fn check_user(plan: &Plan, reader: &Reader, view: &View, until: BootInstant) -> Result<(), Error> {
    if let Some(viewers) = &plan.viewers {
        viewers.check(&plan.kind, reader, view, until)?;
    }
    plan.user.as_ref().map_or(Ok(()), |user| check_reader(user, &plan.kind, reader, view, until))
}

/// The same for the caller alone. Blocks.
fn check_reader(user: &EndUser, kind: &str, reader: &Reader, view: &View, until: BootInstant) -> Result<(), Error> {
    let Some(ancestor) = user.deciding_ancestor() else { return Ok(()) };
    let (mut user, registry) = (user.clone(), reader.shard.newest_registry());
    user.take_rules(&registry, kind);
    let grounds =
        States::new(reader, view, until).of_ancestors(Some(ancestor.clone()), &registry, user.access.readers())?;
    let grounds = grounds.ok_or(Error::Late)?;
    let hidden = user.hidden_field(&grounds);
    let may_read = user.may_read_range(grounds).map_err(Error::Unmigrated)?;
    if may_read { Ok(()) } else { Err(hidden.map_or(Error::NoReader, Error::HiddenField)) }
}

/// Tells operators of an entity that an answer may lack. The caller does not learn its id, and may be an end user.
fn warn_of_unreadable(shard: &Shard, plan: &Plan, id: &str) {
    let minute = shard.seams.clock.wall_micros() / 60_000_000;
    if shard.definitions().activity.unreadable_warned_minute.swap(minute, Ordering::Relaxed) != minute {
        tracing::warn!(
            kind = plan.kind,
            id,
            index = %plan.index,
            "an index cannot hold this entity, so queries that it might match fail; its state cannot be read, an indexed value lacks the type \
             of its field, or the indexed array is too large; such an array may have {ELEMENTS_MAX} distinct elements"
        );
    }
}

/// Returns the first of these indexes that has all rows in this view.
fn complete_scan<'p>(scans: impl Iterator<Item = &'p Scan>, view: &View, shard: u16) -> Result<&'p Scan, Error> {
    let mut done = 0;
    for scan in scans {
        match view.index_progress(scan.hash)? {
            Progress::Building { entities_done } if !planted::is(Bug::IncompleteIndexAnswers) => {
                done = entities_done.max(done);
            }
            _ => return Ok(scan),
        }
    }
    Err(Error::Building { shard, entities_done: done })
}
