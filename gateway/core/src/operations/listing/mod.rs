//! Plain listings: the entities of a kind that the caller may read, page by page in the byte order of their ids.

pub(crate) mod cursor;

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{Role, Target};
use berth_shared::key;
use berth_shared::protocol::query::{PAGE_BYTES_MAX, ancestor_of_prefix};

use super::admitting::Entrance;
use super::guard::check_selection;
use super::parse::check_kind;
use super::problem::Problem;
use super::query::{Answer, Caller, Entity, FoundPage, ListRequest};
use crate::admission::{Class, Sort};
use crate::forward::listing::{Entry, Listing, Page};
use crate::forward::scatter::Failure;
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;

/// Lists entities.
#[derive(Debug)]
pub(crate) struct Listings<N> {
    forward: Arc<Forward<N>>,
    entrance: Arc<Entrance<N>>,
}

impl<N: Nodes> Listings<N> {
    pub(super) fn new(forward: &Arc<Forward<N>>, entrance: &Arc<Entrance<N>>) -> Self {
        Self { forward: forward.clone(), entrance: entrance.clone() }
    }

    /// Admits a listing and reads one page. It asks the owners, so it includes everything that the session has seen.
    pub(crate) async fn list(&self, request: &ListRequest, caller: Caller<'_>) -> Result<Answer<FoundPage>, Problem> {
        let ListRequest { kind, prefix, paging } = request;
        let (after, limit) = (begin(request)?, paging.checked_limit()?);
        let (class, family) =
            (Class::new(Sort::Queries, kind).with_page(paging.limit.into()), ancestor_of_prefix(kind, prefix));
        let (_search, time) = self.entrance.admit_search(class, family.as_ref(), caller.principal, caller.time).await?;

        let state_bytes_max = paging.includes_state.then_some(PAGE_BYTES_MAX);
        let grants = &caller.principal.grants;
        let (acting, prefixes) = match grants.readable(kind, prefix) {
            none if none.is_empty() && grants.allow(Role::Use, Target::Kind(kind)) => {
                (Acting::user(caller.principal), grants.usable(kind, prefix))
            }
            readable => (Acting::Trusted, readable),
        };
        let role = if acting.is_checked() { Role::Use } else { Role::Read };
        check_selection(caller.principal, role, Some(kind), prefix)?;

        let listing = Listing {
            acting,
            kind,
            prefix,
            after: &after,
            limit,
            state_bytes_max,
            is_of_replicas: false,
            traceparent: caller.traceparent,
        };
        let page = self.list_all(listing, &prefixes, time).await;
        let page = page.map_err(|failure| Problem::from(failure).told_to(caller.principal))?;

        let entity = |Entry { id, version, state }| {
            let history = super::tags::history_of_row(self.forward.nodes(), kind, &id, &page.seen);
            Entity { id, version, history, fields: None, state }
        };
        let content = FoundPage {
            entities: page.entities.into_iter().map(entity).collect(),
            next: page.more_after.map(|after| cursor::encode(kind, prefix, &after)),
            included: None,
            unreadable: 0,
        };
        Ok(Answer { content, session: caller.session.after_all(self.forward.nodes().cluster(), page.seen), lag: None })
    }

    /// Lists the entities whose ids begin with one of `prefixes`, which are sorted.
    pub(crate) async fn list_all(
        &self,
        asked: Listing<'_>,
        prefixes: &[String],
        time: Duration,
    ) -> Result<Page, Failure> {
        let began = self.forward.now();
        let mut found = Page::default();
        for prefix in prefixes {
            let is_begun = asked.after.starts_with(&**prefix);
            if asked.after > &**prefix && !is_begun {
                // An earlier page has covered it.
                continue;
            }
            let Some(room) = asked.less(&found.entities) else {
                found.more_after = found.entities.last().map(|entry| entry.id.clone());
                break;
            };
            let listing = Listing { prefix, after: if is_begun { asked.after } else { "" }, ..room };
            let time_left = time.saturating_sub(self.forward.now().since(began));
            let page = match self.forward.list(listing, time_left).await {
                Ok(page) => page,
                // The entities found so far make a shorter page.
                Err(Failure::GivenUp(_)) if !found.entities.is_empty() => {
                    found.more_after = found.entities.last().map(|entry| entry.id.clone());
                    break;
                }
                Err(failure) => return Err(failure),
            };
            found.entities.extend(page.entities);
            found.seen.extend(page.seen);
            found.more_after = page.more_after;
            if found.more_after.is_some() {
                break;
            }
        }
        Ok(found)
    }
}

/// Checks a request, and returns the id after which its page begins; empty for the first page.
pub(crate) fn begin(request: &ListRequest) -> Result<String, Problem> {
    check_kind(&request.kind)?;
    key::check_prefix(&request.prefix)
        .map_err(|_| Problem::invalid("prefix must have at most 512 bytes and no control characters"))?;
    let Some(text) = &request.paging.cursor else { return Ok(String::new()) };
    cursor::decode(&request.kind, &request.prefix, text).map_err(|error| Problem::invalid(error.to_string()))
}
