//! Answers the queries and totals of gateways over many shards, and describes this node's indexes to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::caller::Claims;
use berth_shared::key;
use berth_shared::part::PartId;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use berth_shared::protocol::peer::Reply;
use berth_shared::protocol::query::{Answer, Catalog, Coverage, Includes, Paging, Request, Selection};
use berth_shared::protocol::views::{VIEWERS_MAX, ViewId, Viewer};
use berth_shared::seam::BootInstant;
use tracing::Instrument;

use super::owners::Owners;
use super::{OTHER_SHARDS, Service, redirect, refuse, refuse_store, send};
use crate::shard::reads::end_user::EndUser;
use crate::shard::reads::query::{self, Error, Plan, Query, Viewers};

/// What a shared query has besides its request.
pub(super) struct Sharing {
    viewers: Arc<Viewers>,
    view: Option<ViewId>,
    /// True if some viewer may read only some entities of the kind.
    has_member: bool,
}

/// Those for whom a query is read.
struct Audience {
    user: Option<EndUser>,
    sharing: Option<Sharing>,
}

impl Service {
    /// Like [`Self::query`], and tells which of the other `viewers` may not have the answer.
    pub(super) fn shared_query(
        &self,
        request: Request,
        user: Option<EndUser>,
        viewers: &[Viewer<'_>],
        view: Option<ViewId>,
        deadline: BootInstant,
        reply: Reply,
    ) {
        // Relatives are allowed one by one, so one verdict could not cover them.
        let is_sharable = viewers.len() <= VIEWERS_MAX && !matches!(request, Request::PageWith { .. });
        let Some(selection) = request.selection().filter(|_| viewers.is_empty() || is_sharable) else {
            return refuse(reply, Code::InvalidRequest, "this query cannot be shared");
        };
        let admit = |viewer: &Viewer<'_>| {
            let access = user.as_ref().filter(|user| !differs_by_reader(&request, user))?.access.clone();
            let claims = Claims::from_json(viewer.claims).ok()?;
            EndUser::new(access, viewer.principal, claims).for_selection(selection).ok()
        };
        let users: Vec<_> = viewers.iter().map(admit).collect();
        let has_member = users.iter().any(|user| is_member(user.as_ref()));
        let sharing = Sharing { viewers: Arc::new(Viewers::new(users)), view, has_member };
        self.query(request, user, Some(sharing), deadline, reply);
    }

    pub(super) fn query(
        &self,
        request: Request,
        user: Option<EndUser>,
        sharing: Option<Sharing>,
        deadline: BootInstant,
        reply: Reply,
    ) {
        let registry = self.registry();
        let Some(schema) = registry.get(request.kind()).map(|kind| kind.state_schema()) else {
            return self.refuse_kind(reply);
        };
        match request {
            Request::Catalog { kind } => {
                let schema =
                    user.as_ref().map_or_else(|| schema.to_string(), |user| user.access.query_schema().to_owned());
                self.catalog(&kind, schema, user, deadline, reply);
            }
            Request::Page { selection, paging } => {
                self.page(&selection, paging, None, Audience { user, sharing }, deadline, reply);
            }
            Request::PageWith { selection, paging, includes } => {
                self.page(&selection, paging, Some(includes), Audience { user, sharing }, deadline, reply);
            }
            Request::Totals { selection, aggregates } => {
                // Partial totals are of no use, so the scan gets most of the time.
                let (owners, now) = (self.owners.clone(), self.seams.clock.now());
                let audience = Audience { user, sharing };
                let (viewers, view, has_member) = (audience.viewers(), audience.view(), audience.has_member());
                let plan = self.plan(&selection, &aggregates.group, None, audience);
                let prepared = self.prepare(&selection, plan, view, now + deadline.since(now) * 9 / 10, deadline);
                let read = async move {
                    let (query, not_hosted) = prepared?;
                    let state_version = query.plan.deployed_version(false);
                    let first = query.shards.first();
                    let rows_max = first.map_or(0, |(reader, ..)| reader.shard.definitions().query_rows_max());
                    let mut totals = query.totals(aggregates, rows_max).await?;
                    complete(&mut totals.coverage, not_hosted, &owners, has_member);
                    Ok(Answer::Totals(totals).at(state_version))
                };
                let span = self.span("totals", &selection.traceparent);
                self.spawn_for(reply, |reply| {
                    async move { answer(reply, read.await, viewers.as_deref()) }.instrument(span)
                });
            }
        }
    }

    fn page(
        &self,
        selection: &Selection,
        paging: Paging,
        includes: Option<Includes>,
        audience: Audience,
        deadline: BootInstant,
        reply: Reply,
    ) {
        let (owners, now, has_includes) = (self.owners.clone(), self.seams.clock.now(), includes.is_some());
        let (viewers, view, has_member) = (audience.viewers(), audience.view(), audience.has_member());
        let user = audience.user.clone();
        let plan = self.plan(selection, &[], includes, audience);
        // Gateways advise the index that a page lacks, so it must be one that this user could use.
        let advised = user.filter(|_| matches!(plan, Err(Error::NoIndex(_)))).and_then(|user| {
            let ancestor = user.deciding_ancestor()?;
            let hosted = self.shard_table.all();
            let reader = hosted.iter().find(|hosted| hosted.reader.shard.holds(ancestor))?.reader.clone();
            Some((user, reader, selection.kind.clone(), selection.parts.first()?.1))
        });
        // Half of the time, so that the states found by then still reach the gateway.
        let prepared = self.prepare(selection, plan, view, now + deadline.since(now) / 2, deadline);
        let read = async move {
            if let Some((user, reader, kind, consistency)) = advised
                && let Some(refusal) = Box::pin(user.refusal_by_ancestors(&reader, &kind, consistency)).await
            {
                return Err(refusal);
            }

            let (query, not_hosted) = prepared?;
            let state_version = query.plan.deployed_version(paging.wants_state);
            let (mut page, included) = query.page_with_relatives(paging).await?;
            complete(&mut page.coverage, not_hosted, &owners, has_member);
            Ok(if has_includes {
                Answer::PageWith(state_version, page, included)
            } else {
                Answer::Page(page).at(state_version)
            })
        };
        let span = self.span("query", &selection.traceparent);
        self.spawn_for(reply, |reply| async move { answer(reply, read.await, viewers.as_deref()) }.instrument(span));
    }

    fn catalog(&self, kind: &str, schema: String, user: Option<EndUser>, deadline: BootInstant, reply: Reply) {
        let Some(indexes) = self.registry().indexes(kind).cloned() else {
            return answer(reply, Ok(Answer::Catalog(Catalog { schema, indexes: Vec::new() })), None);
        };
        let readers = self.shard_table.all().iter().map(|hosted| hosted.reader.clone()).collect();
        self.spawn_until(deadline, async move {
            let mut indexes = query::catalog(indexes, readers).await.map_err(Error::from);
            if let (Ok(indexes), Some(user)) = (&mut indexes, user) {
                indexes.retain(|index| user.access.offers(&index.definition));
            }
            answer(reply, indexes.map(|indexes| Answer::Catalog(Catalog { schema, indexes })), None);
        });
    }

    /// Checks a selection, whose totals are grouped by `group`.
    fn plan(
        &self,
        selection: &Selection,
        group: &[String],
        includes: Option<Includes>,
        audience: Audience,
    ) -> Result<Plan, Error> {
        key::check_prefix(&selection.prefix).map_err(|error| Error::Invalid(error.to_string()))?;
        let registry = self.registry();
        let mut plan = Plan::new(&registry, selection)?;
        plan.check_distinct(group)?;
        plan.has_member = audience.has_member();
        plan.is_live = audience.sharing.is_some();
        (plan.viewers, plan.user) = (audience.viewers(), audience.user);
        if let Some(includes) = includes {
            plan.include(&registry, includes)?;
        }
        Ok(plan)
    }

    /// Returns the query of a plan, which gives up at `until`, and the parts whose shards have no replica here.
    fn prepare(
        &self,
        selection: &Selection,
        plan: Result<Plan, Error>,
        view: Option<ViewId>,
        until: BootInstant,
        deadline: BootInstant,
    ) -> Result<(Query, Vec<PartId>), Error> {
        let parts = self.parts(selection.parts.iter().map(|(part, _)| *part));
        let parts = parts.ok_or_else(|| Error::Invalid(OTHER_SHARDS.to_owned()))?;
        let mut plan = plan?;
        self.metrics.reads.increment();
        let asked: BTreeMap<_, _> = parts.into_iter().zip(&selection.parts).collect();
        let (mut hosted, mut not_hosted) = (Vec::with_capacity(asked.len()), Vec::new());
        for (part, &(id, consistency)) in asked {
            match self.requested(part.shard()) {
                Some(replica) => hosted.push((replica.reader.clone(), id, consistency)),
                None => not_hosted.push(id),
            }
        }
        if let Some(view) = view {
            let [(reader, ..)] = &hosted[..] else { return Err(Error::ViewLost) };
            plan.view = Some(reader.held_view(view).ok_or(Error::ViewLost)?);
        }
        // Half of a single read's patience, so that one slow shard leaves time to read the others. Between regions, the
        // quorum check of a strict query takes up to two round trips, and a third is the margin.
        let confirmation = (self.seams.round_trip.get().duration() * 3).min(deadline.since(self.seams.clock.now()));
        let patience = (self.patience(deadline) / 2).max(confirmation);
        Ok((Query { plan, shards: hosted, patience, until }, not_hosted))
    }
}

impl Audience {
    fn viewers(&self) -> Option<Arc<Viewers>> {
        self.sharing.as_ref().map(|sharing| sharing.viewers.clone())
    }

    fn view(&self) -> Option<ViewId> {
        self.sharing.as_ref()?.view
    }

    fn has_member(&self) -> bool {
        is_member(self.user.as_ref()) || self.sharing.as_ref().is_some_and(|sharing| sharing.has_member)
    }
}

/// True if two users who may both run this query can get different answers. Totals have only the fields that they name.
pub(super) fn differs_by_reader(request: &Request, user: &EndUser) -> bool {
    matches!(request, Request::Page { .. } | Request::PageWith { .. }) && user.access.adds_fields()
}

/// True for an end user who may read only some entities of the kind.
fn is_member(user: Option<&EndUser>) -> bool {
    user.is_some_and(|user| !user.access.readers().covers_kind(user.user()))
}

/// Adds the parts without a replica here, and names the owners of all that are not covered.
fn complete(coverage: &mut Coverage, not_hosted: Vec<PartId>, owners: &Owners, has_member: bool) {
    if has_member {
        // The count may include the entities of other users, so this one learns only that some of its own may be missing.
        coverage.unreadable = coverage.unreadable.min(1);
    }
    coverage.not_owned.extend(not_hosted);
    coverage.not_owned.sort_unstable();
    coverage.owners = redirect(owners, &coverage.not_owned);
}

fn answer(reply: Reply, result: Result<Answer, Error>, viewers: Option<&Viewers>) {
    let error = match (result, viewers) {
        (Ok(answer), None) => return send(reply, &Response::Query(answer)),
        (Ok(answer), Some(viewers)) => {
            return send(reply, &Response::SharedQuery { answer, refused: viewers.refused() });
        }
        (Err(error), _) => error,
    };
    let code = match &error {
        Error::Invalid(_) => Code::InvalidRequest,
        Error::NoIndex(_) | Error::OpenArray(_) => Code::NoIndex,
        Error::NoReader | Error::HiddenField(_) => Code::Forbidden,
        Error::Building { .. } | Error::Migrating { .. } | Error::Unmigrated(_) => Code::Building,
        Error::TooManyGroups
        | Error::TooManyBytes(_)
        | Error::TooManyRows(_)
        | Error::TooSlow(_)
        | Error::TooMuchIncluded(_) => Code::TooBroad,
        Error::Late => Code::Overloaded,
        Error::ViewLost => Code::Internal,
        Error::Store(error) => return refuse_store(error, reply),
    };
    refuse(reply, code, &error.to_string());
}
