//! The live queries and live totals of a watch. Each is named by the path that would read it once, and fails on its own.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{Principal, Role, Target};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::request::Parts;
use schemars::JsonSchema;
use serde::Deserialize;

use super::put_problem;
use crate::api::answer::{self, put_text};
use crate::api::path::Resource;
use crate::api::prefer::Preferences;
use crate::api::queries::{is_asked_for, parse_query, parse_totals};
use crate::api::{Api, header};
use crate::nodes::Nodes;
use crate::operations::guard;
use crate::operations::problem::Problem;
use crate::operations::query::{Caller, Framed, QueryRequest, Refresh, Report, TotalsRequest};

/// Limit on the queries and totals of one watch.
pub(super) const QUERIES_MAX: usize = 64;
pub(super) const NAME_BYTES_MAX: usize = 64;
/// As much as a request's line and headers may have.
const PATH_BYTES_MAX: usize = 8 * 1024;

/// A query or totals to watch.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WatchedQuery")]
pub(in crate::api) struct Query {
    /// Your name for it, which its messages repeat.
    #[schemars(length(min = 1, max = NAME_BYTES_MAX))]
    pub(in crate::api) name: String,
    /// The path and the parameters that would read it once, such as `/v1/totals/cart?group=status`.
    pub(in crate::api) path: String,
}

pub(super) enum Asked {
    Query(QueryRequest),
    Totals(TotalsRequest),
}

impl Query {
    pub(super) fn parse(&self) -> Result<Asked, Problem> {
        if self.path.len() > PATH_BYTES_MAX {
            return Err(Problem::invalid("the path of a query is longer than 8 KiB"));
        }
        let (path, parameters) = self.path.split_once('?').unwrap_or((&self.path, ""));
        let parameters = Some(parameters);
        match Resource::parse(path)? {
            Resource::Listing(kind) if is_asked_for(parameters) => parse_query(&kind, parameters).map(Asked::Query),
            Resource::Totals(kind) => parse_totals(&kind, parameters).map(Asked::Totals),
            _ => Err(Problem::not_acceptable("only totals, and queries with where or order, can be watched by path")),
        }
    }
}

impl<N: Nodes> Api<N> {
    /// The JSON of the messages of one query. They end after a refusal.
    pub(in crate::api) fn watch_query(
        &self,
        query: &Query,
        parts: &Parts,
        principal: &Principal,
        (traceparent, trace_id): (&str, u128),
        refresh: Arc<Refresh>,
    ) -> stream::BoxStream<'static, Bytes> {
        let name = query.name.clone();
        let reports = self.reports(query, parts, principal, traceparent, refresh);
        let reports = reports.unwrap_or_else(|problem| stream::iter([Report::Refused(problem)]).boxed());
        reports.map(move |report| query_message(&name, report, trace_id)).boxed()
    }

    /// Checks a query, and its caller's roles. Returns it with the time limit of a run.
    pub(in crate::api) fn admit_query(
        &self,
        query: &Query,
        parts: &Parts,
        principal: &Principal,
    ) -> Result<(Framed, Duration), Problem> {
        let framed = match self.authorize_query(query, parts, principal)? {
            Asked::Query(request) => Framed::Page(request),
            Asked::Totals(request) => Framed::Totals(request),
        };
        header::session(&parts.headers)?;
        Ok((framed, Preferences::of(&parts.headers).deadline()))
    }

    fn authorize_query(&self, query: &Query, parts: &Parts, principal: &Principal) -> Result<Asked, Problem> {
        let (asked, about) = (query.parse()?, guard::about(parts));
        let (Asked::Query(QueryRequest { kind, .. }) | Asked::Totals(TotalsRequest { kind, .. })) = &asked;
        guard::authorize_or_use(&self.operations.guard, principal, Role::Read, Target::Kind(kind), &about)?;
        Ok(asked)
    }

    /// The reports of one query, with the JSON of its results.
    pub(in crate::api) fn reports(
        &self,
        query: &Query,
        parts: &Parts,
        principal: &Principal,
        traceparent: &str,
        refresh: Arc<Refresh>,
    ) -> Result<stream::BoxStream<'static, Report<Bytes>>, Problem> {
        let (operations, asked) = (&self.operations, self.authorize_query(query, parts, principal)?);
        let session = header::session(&parts.headers)?;
        let time = Preferences::of(&parts.headers).deadline();
        let caller = Caller { principal, session: &session, time, traceparent };
        Ok(match asked {
            Asked::Query(request) => {
                let (kind, reports) =
                    (request.kind.clone(), operations.live_queries.watch_query(request, caller, refresh));
                reports.map(move |report| report.map(|found| answer::found(&kind, found))).boxed()
            }
            Asked::Totals(request) => operations
                .live_queries
                .watch_totals(request, caller, refresh)
                .map(|report| report.map(|it| answer::totals(it)))
                .boxed(),
        })
    }
}

/// `{"query","problem"}`
pub(in crate::api) fn query_refusal(name: &str, problem: Problem, trace_id: u128) -> Bytes {
    query_message(name, Report::Refused(problem), trace_id)
}

/// `{"query","result"}`, `{"query","stale","cause"}` or `{"query","problem"}`
pub(in crate::api) fn query_message(name: &str, report: Report<Bytes>, trace_id: u128) -> Bytes {
    let mut out = BytesMut::new();
    out.put_slice(b"{\"query\":\"");
    put_text(&mut out, name);
    match report {
        Report::Answer(json) => {
            out.put_slice(b"\",\"result\":");
            out.put_slice(&json);
        }
        Report::Stale(cause) => put_problem(&mut out, "\",\"stale\":true,\"cause\":", cause, trace_id),
        Report::Refused(problem) => {
            problem.log(trace_id);
            put_problem(&mut out, "\",\"problem\":", problem, trace_id);
        }
    }
    out.put_u8(b'}');
    out.freeze()
}
