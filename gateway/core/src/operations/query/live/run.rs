//! One run of a live query, for one viewer or for several members.

use berth_shared::auth::Principal;
use berth_shared::problem::Code;
use berth_shared::protocol::views::{self, ViewId};
use parking_lot::Mutex;

use super::kind::Interest;
use super::roster::Admitted;
use super::shared::Key;
use super::{Shareable, is_temporary};
use crate::forward::query::Sharing;
use crate::nodes::Nodes;
use crate::operations::explaining::begin_live_run;
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::query::plan::Question;
use crate::operations::query::{Answer, Caller, LiveQueries};
use crate::operations::session::Session;

pub(super) struct Run<'a, N, R> {
    pub(super) live: &'a LiveQueries<N>,
    pub(super) key: &'a Key<R>,
    pub(super) interest: &'a Interest,
    /// Without one, the newest data is read.
    pub(super) view: Option<ViewId>,
    /// The trace of the request that has started the query, or empty.
    pub(super) traceparent: &'a str,
}

impl<N: Nodes, R: Shareable> Run<'_, N, R> {
    /// `principal` is any of those that have this key.
    pub(super) async fn for_one(&self, principal: &Principal) -> Result<Answer<R::Content>, Problem> {
        let sharing =
            self.view.map(|view| Sharing { viewers: Vec::new(), view: Some(view), refused: Mutex::default() });
        self.read(principal, sharing.as_ref()).await
    }

    /// Asks as the first member whom the nodes allow, and names the later ones. If the result is a refusal, each member must ask
    /// for itself to learn its own reason.
    pub(super) async fn for_members(
        &self,
        members: &[(u64, Principal)],
    ) -> Result<(Answer<R::Content>, Admitted), Problem> {
        for (place, (seat, first)) in members.iter().enumerate() {
            let others = &members[place + 1..];
            let viewers =
                others.iter().map(|(_, it)| views::Viewer { principal: &it.name, claims: it.claims.as_json() });
            let sharing = Sharing { viewers: viewers.collect(), view: self.view, refused: Mutex::default() };
            match self.read(first, Some(&sharing)).await {
                Ok(answer) => {
                    let refused = sharing.refused.into_inner();
                    let admitted = (0..).zip(others).filter(|(place, _)| !refused.contains(place));
                    return Ok((answer, admitted.map(|(_, (seat, _))| *seat).chain([*seat]).collect()));
                }
                // The next member would get the same.
                Err(problem)
                    if matches!(problem.code(), ProblemCode::Shared(Code::TooBroad) | ProblemCode::Incomplete) =>
                {
                    break;
                }
                Err(problem) if is_temporary(&problem) => return Err(problem),
                Err(_) => {}
            }
        }
        Err(not_shared())
    }

    async fn read(&self, principal: &Principal, sharing: Option<&Sharing<'_>>) -> Result<Answer<R::Content>, Problem> {
        let Key { request, viewer, time, .. } = self.key;
        let question = Question { is_live: true, interest: Some(self.interest), sharing, ..request.question()? };
        let (span, traceparent) = begin_live_run(self.live.tracing, &self.live.seams, request.kind(), self.traceparent);
        let caller = Caller { principal, session: &Session::none(), time: *time, traceparent: &traceparent };
        self.live.queries.forward.metrics.live_query_runs.increment();
        let result = self.live.queries.run_as(viewer.acting(principal), &**request, &question, caller).await;
        result.inspect_err(|problem| problem.mark(&span))
    }
}

/// Makes a member go on with a query of its own. No client is told of it.
pub(super) fn not_shared() -> Problem {
    Problem::new(Code::Forbidden, "the caller may not have the answer that members share")
}
