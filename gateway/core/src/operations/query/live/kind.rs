//! Follows the changes of each kind that has live queries, and makes those queries due that a change may affect.
//!
//! A query sets its range before it reads. So a change that the read has missed arrives afterwards, and finds the range.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::changes::{ANCESTORS, REFERRED, SAME_VALUES, Touched};
use berth_shared::protocol::query::{Condition, Definition};
use berth_shared::seam::Seams;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Shareable;
use super::due::{Due, Urgency};
use super::ranges::{End, Ranges};
use super::relatives::{Relative, Relatives};
use crate::forward::Forward;
use crate::forward::changes::{Changes, News};
use crate::nodes::Nodes;

/// Interval at which all queries run although nothing has changed, so that they move to indexes that were built meanwhile.
const REFRESH_INTERVAL: Duration = Duration::from_mins(10);

/// The kinds that have live queries. Those without any are removed whenever one is added.
#[derive(Debug, Default)]
pub(super) struct Kinds(Mutex<BTreeMap<String, Weak<Kind>>>);

/// The registration of one query with its kind. Dropping it ends the registration.
#[derive(Debug)]
pub(in crate::operations::query) struct Interest {
    kind: Arc<Kind>,
    number: u64,
}

#[derive(Debug)]
struct Kind {
    queries: Arc<Mutex<QueriesOfKind>>,
    /// Lets the task begin once a query has a range, which shows that the kind exists.
    has_range: Arc<Notify>,
    /// Ends the task.
    _stop: DropGuard,
}

#[derive(Debug, Default)]
struct QueriesOfKind {
    due: BTreeMap<u64, Arc<Due>>,
    /// The queries whose answers depend on nothing but the values in their rows.
    of_values: BTreeSet<u64>,
    ranges: Ranges,
    relatives: Relatives,
    made: u64,
}

impl Kinds {
    pub(super) fn register<N: Nodes>(
        &self,
        request: &impl Shareable,
        due: Arc<Due>,
        forward: &Arc<Forward<N>>,
        seams: &Seams,
    ) -> Interest {
        let (name, mut kinds) = (request.kind(), self.0.lock());
        let kind = kinds.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let kind = Arc::new(Kind::start(name.to_owned(), forward.clone(), seams.clone()));
            kinds.retain(|_, kind| kind.strong_count() > 0);
            kinds.insert(name.to_owned(), Arc::downgrade(&kind));
            kind
        });
        let interest = Interest::within(kind, request);
        interest.kind.queries.lock().due.insert(interest.number, due);
        interest
    }
}

impl Interest {
    /// An interest that follows no changes, and only answers [`Self::is_touched_by`].
    pub(super) fn detached(request: &impl Shareable) -> Self {
        let stop = CancellationToken::new().drop_guard();
        Self::within(Arc::new(Kind { queries: Arc::default(), has_range: Arc::default(), _stop: stop }), request)
    }

    fn within(kind: Arc<Kind>, request: &impl Shareable) -> Self {
        let mut queries = kind.queries.lock();
        queries.made += 1;
        let number = queries.made;
        queries.of_values.extend(request.needs_only_values().then_some(number));
        drop(queries);
        Self { kind, number }
    }

    /// True if these changes may affect the query's answer.
    pub(super) fn is_touched_by(&self, indexes: &[Touched]) -> bool {
        let queries = self.kind.queries.lock();
        let has = |index: &Touched, key: &[u8]| queries.having(index, key).is_none_or(|it| it.contains(&self.number));
        indexes.iter().any(|index| index.keys.iter().any(|key| has(index, key)))
    }

    /// To be called before the query reads these rows, which all have this `ancestor`.
    pub(in crate::operations::query) fn set_range(
        &self,
        index: &Definition,
        conditions: &[Condition],
        ancestor: Option<EntityKey>,
    ) {
        let mut queries = self.kind.queries.lock();
        queries.ranges.set(self.number, index, conditions);
        queries.relatives.add(self.number, Relative::all(ancestor, &BTreeSet::new()));
        self.kind.has_range.notify_one();
    }

    /// To be called once the read has shown to which entities the page refers, and on which ancestors it depends. A change of a
    /// new one may already have been reported, so the query then runs again.
    pub(in crate::operations::query) fn refer_to(
        &self,
        ancestors: BTreeSet<EntityKey>,
        referred: &BTreeSet<EntityKey>,
    ) {
        let relatives = Relative::all(ancestors, referred);
        let mut queries = self.kind.queries.lock();
        if queries.relatives.replace(self.number, relatives)
            && let Some(due) = queries.due.get(&self.number)
        {
            due.raise(Urgency::High);
        }
    }

    /// To be called once the read has shown where the page ends.
    pub(in crate::operations::query) fn end_at(&self, end: End) {
        self.kind.queries.lock().ranges.end_at(self.number, end);
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        let mut queries = self.kind.queries.lock();
        queries.due.remove(&self.number);
        queries.of_values.remove(&self.number);
        queries.ranges.remove(self.number);
        queries.relatives.replace(self.number, BTreeSet::new());
    }
}

impl Kind {
    fn start<N: Nodes>(name: String, forward: Arc<Forward<N>>, seams: Seams) -> Self {
        let (stop, spawner) = (CancellationToken::new(), seams.spawner);
        let kind = Self { queries: Arc::default(), has_range: Arc::default(), _stop: stop.clone().drop_guard() };
        let (queries, has_range) = (kind.queries.clone(), kind.has_range.clone());
        spawner.spawn(stop.run_until_cancelled_owned(async move {
            has_range.notified().await;
            let mut changes = Changes::new(forward, name);
            loop {
                let following = async {
                    loop {
                        let news = changes.next().await;
                        queries.lock().take(&news);
                    }
                };
                seams.spawner.timeout(REFRESH_INTERVAL, following).await;
                queries.lock().take(&News::Gap(Vec::new()));
            }
        }));
        kind
    }
}

impl QueriesOfKind {
    /// The queries that depend on one of the touched keys. `None` if all may.
    fn having(&self, index: &Touched, key: &[u8]) -> Option<Vec<u64>> {
        match index.on.first().map(String::as_str) {
            Some(ANCESTORS) => Some(self.relatives.having(Relative::Ancestor(key.to_vec()))),
            Some(REFERRED) => Some(self.relatives.having(Relative::Referred(key.to_vec()))),
            Some(SAME_VALUES) => {
                let mut numbers = self.ranges.having(&index.on[1..], key)?;
                numbers.retain(|number| !self.of_values.contains(number));
                Some(numbers)
            }
            _ => self.ranges.having(&index.on, key),
        }
    }

    fn take(&self, news: &News) {
        let (News::Keys(indexes) | News::Gap(indexes)) = news;
        let mut concerns_all = matches!(news, News::Gap(_));
        for index in indexes {
            for key in &index.keys {
                let numbers = self.having(index, key);
                // An entity that the index cannot hold may concern any query.
                concerns_all |= numbers.is_none();
                numbers.iter().flatten().filter_map(|it| self.due.get(it)).for_each(|due| due.raise(Urgency::High));
            }
        }
        if concerns_all && !planted::is(Bug::GapInChangesIgnored) {
            self.due.values().for_each(|due| due.raise(Urgency::Low));
        }
    }
}
