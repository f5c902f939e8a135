//! The watches of a socket. Each is one entity or one query, with the messages of `/v1/watch`, and fails on its own. It is
//! carried by the `frames` of its family, or else by a stream of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Method};

use super::caller::Caller;
use super::frames::Frames;
use super::message::{self, Headers, Id, Watch};
use super::returns::{Returns, Updates};
use super::subscriptions::{Subject, Subscriptions};
use crate::admission::Excess;
use crate::api::{Api, watch};
use crate::nodes::Nodes;
use crate::operations::header::BERTH_SESSION;
use crate::operations::problem::Problem;
use crate::operations::query::{Framed, Refresh, Report, Snapshot};
use crate::operations::{DEADLINE_DEFAULT, Operations};

/// Limits on the watches of one socket, and on their names and headers, which are kept while they run.
const WATCHES_MAX: usize = 1024;
const BYTES_MAX: usize = 1024 * 1024;
/// Pause before an entity beyond a limit is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What the client has asked for, so that its watches can begin again.
#[derive(Debug, Default)]
pub(super) struct Watches {
    by_id: BTreeMap<Id, Watched>,
    /// The sum of their sizes.
    bytes: usize,
}

#[derive(Debug)]
struct Watched {
    watch: Watch,
    headers: HeaderMap,
    returns: Returns,
}

/// The other parts of a socket that watches use.
pub(super) struct Carriers<'a, N> {
    pub(super) api: &'a Api<N>,
    pub(super) caller: &'a Caller,
    pub(super) subscriptions: &'a mut Subscriptions,
    pub(super) frames: &'a mut Frames<N>,
}

/// How a watch begins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// In the frames, if it can.
    Framed,
    Alone,
    /// Alone, and its client was told that it is stale.
    Stale,
}

impl Watches {
    pub(super) fn contains(&self, id: Id) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Begins a watch, or returns the message that refuses it.
    pub(super) fn add<N: Nodes>(
        &mut self,
        (id, watch, headers): (Id, Watch, Headers<'_>),
        carriers: &mut Carriers<'_, N>,
    ) -> Result<(), Bytes> {
        let refuse = |problem| refusal(id, &watch, problem, carriers.api.operations.seams.random.next_u128());
        let mut kept = HeaderMap::new();
        for (name, value) in &headers.parse().map_err(refuse)? {
            if name == BERTH_SESSION || name == "prefer" {
                kept.append(name, value.clone());
            }
        }
        let bytes = self.bytes + size(&watch, &kept);
        if self.by_id.len() >= WATCHES_MAX || bytes > BYTES_MAX {
            let detail = "a socket has at most 1,024 watches, with 1 MiB of paths, ids and headers";
            return Err(refuse(Problem::new(Code::Overloaded, detail)));
        }
        self.by_id.entry(id).or_insert(Watched { watch, headers: kept, returns: Returns::default() }).begin(
            id,
            Start::Framed,
            carriers,
        );
        self.bytes = bytes;
        Ok(())
    }

    pub(super) fn forget(&mut self, id: Id) {
        self.bytes -= self.by_id.remove(&id).map_or(0, |watched| size(&watched.watch, &watched.headers));
    }

    /// Begins all watches again, each with its first message.
    pub(super) fn restart<N: Nodes>(&mut self, carriers: &mut Carriers<'_, N>) {
        self.by_id.iter_mut().for_each(|(id, watched)| watched.begin(*id, Start::Framed, carriers));
    }

    /// Gives a stream to a watch that has left the frames. If a `cause` has made its query stale, returns the message that says so.
    pub(super) fn go_on_alone<N: Nodes>(
        &mut self,
        id: Id,
        cause: Option<Problem>,
        carriers: &mut Carriers<'_, N>,
    ) -> Option<Bytes> {
        self.by_id.get_mut(&id)?.begin(id, if cause.is_some() { Start::Stale } else { Start::Alone }, carriers);
        let (report, trace_id) = (Report::Stale(cause?), carriers.api.operations.seams.random.next_u128());
        Some(message::with_member(id, "update", &watch::query_message(&id.to_string(), report, trace_id)))
    }

    /// Returns a watch whose stream has ended to the frames, if it has ended for that. Returns whether it has.
    pub(super) fn resume<N: Nodes>(&mut self, id: Id, carriers: &mut Carriers<'_, N>) -> bool {
        let watched = self.by_id.get_mut(&id).filter(|watched| watched.returns.take_due());
        watched.map(|watched| watched.begin(id, Start::Framed, carriers)).is_some()
    }
}

impl Watched {
    fn begin<N: Nodes>(&mut self, id: Id, start: Start, carriers: &mut Carriers<'_, N>) {
        let Carriers { api, caller, subscriptions, frames } = carriers;
        subscriptions.remove(id);
        frames.remove(id);
        let (parts, principal, operations) = (caller.parts(self.headers.clone()), &caller.principal, &api.operations);
        let (trace_id, query) = (operations.seams.random.next_u128(), |path: &String| watch::Query {
            name: id.to_string(),
            path: path.clone(),
        });
        let admitted = match &self.watch {
            Watch::Query(path) => api.admit_query(&query(path), &parts, principal),
            Watch::Entity(entity) => {
                api.admit_to_watch(entity, &parts, principal).map(|key| (Framed::Entity(key), Duration::ZERO))
            }
        };
        let refused = |problem| stream::iter([refusal(id, &self.watch, problem, trace_id)]).boxed();
        let (framed, time) = match admitted {
            Ok(admitted) => admitted,
            Err(problem) => return subscriptions.insert(id, Subject::Other, refused(problem)),
        };
        let family = frames.is_used.then(|| framed.family()).flatten();
        if let Some(root) = family.clone().filter(|_| start == Start::Framed) {
            self.returns.note_attempt(operations.seams.clock.now());
            if frames.add(id, (root, framed.clone(), time), principal, &operations.live_queries).is_some() {
                return;
            }
        }
        let (subject, mut updates) = match (framed, &self.watch) {
            (Framed::Entity(key), _) => {
                let patches = subscriptions.patches.covers_states;
                (Subject::Entity(key.clone()), states(operations.clone(), key, principal.clone(), patches, trace_id))
            }
            (_, Watch::Entity(_)) => return,
            (_, Watch::Query(path)) => {
                let (query, refresh) = (query(path), Arc::<Refresh>::default());
                let reports = match api.reports(&query, &parts, principal, "", refresh.clone()) {
                    Ok(reports) => reports,
                    Err(problem) => return subscriptions.insert(id, Subject::Other, refused(problem)),
                };
                let update = move |report| {
                    (matches!(report, Report::Answer(_)), watch::query_message(&query.name, report, trace_id))
                };
                (Subject::Query(refresh), reports.map(update).boxed())
            }
        };
        if family.is_some() {
            updates = self.returns.until_due(updates, start == Start::Stale, &operations.seams);
        }
        subscriptions.insert(
            id,
            subject,
            updates.map(move |(_, update)| message::with_member(id, "update", &update)).boxed(),
        );
    }
}

fn size(watch: &Watch, headers: &HeaderMap) -> usize {
    let names = match watch {
        Watch::Entity(entity) => entity.kind.len() + entity.id.len(),
        Watch::Query(path) => path.len(),
    };
    names + headers.values().map(http::HeaderValue::len).sum::<usize>()
}

/// The states of an entity. While a limit is reached, the entity is stale, and waits for room.
fn states<N: Nodes>(
    operations: Arc<Operations<N>>,
    key: EntityKey,
    principal: Principal,
    patches: bool,
    trace_id: u128,
) -> Updates {
    let attempts = stream::unfold(Some((operations, key, principal, false)), move |state| async move {
        let (operations, key, principal, is_stale) = state?;
        if is_stale {
            operations.seams.spawner.sleep(RETRY_PAUSE).await;
        }
        let turn = match operations.entrance.is_saturated(operations.seams.clock.now()) {
            true => operations
                .entrance
                .wait_for_turn(&Method::GET, super::PATH, DEADLINE_DEFAULT, Excess::Refused)
                .await
                .map(Some),
            false => Ok(None),
        };

        let hold = operations.limits.hold_watched(&principal, std::slice::from_ref(&key));
        let watch = || operations.watches.watch(vec![key.clone()], &principal, &[]);
        match hold.and_then(|hold| Ok((turn?, hold, watch()?))) {
            Ok((mut turn, hold, changes)) => {
                let messages = changes.map(move |update| {
                    drop(turn.take());
                    // The stream owns the hold, so that both end together.
                    let _counted = &hold;
                    let has_content = !matches!(update.snapshot, Snapshot::Stale | Snapshot::Refused(..));
                    let patch = patches.then(|| update.patch()).flatten();
                    (has_content, watch::message(&update.key, update.snapshot, patch, trace_id))
                });
                Some((messages.boxed(), None))
            }
            Err(cause) => {
                let told = (!is_stale).then(|| (false, watch::postponed(key.kind(), key.id(), cause, trace_id)));
                Some((stream::iter(told).boxed(), Some((operations, key, principal, true))))
            }
        }
    });
    attempts.flatten().boxed()
}

fn refusal(id: Id, watch: &Watch, problem: Problem, trace_id: u128) -> Bytes {
    let update = match watch {
        Watch::Entity(entity) => watch::refusal(&entity.kind, &entity.id, problem, trace_id),
        Watch::Query(_) => watch::query_refusal(&id.to_string(), problem, trace_id),
    };
    message::with_member(id, "update", &update)
}
