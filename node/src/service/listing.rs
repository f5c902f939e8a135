//! Answers listing requests of gateways over many shards, and names the parts that this node does not own or has split.

use std::sync::Arc;

use berth_shared::key;
use berth_shared::part::PartId;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{List, Listed, ListedEntity, Response};
use berth_shared::protocol::peer::Reply;
use berth_shared::protocol::query::{ListedStates, NO_READER_BELOW};
use berth_shared::seam::BootInstant;
use tracing::Instrument;

use super::owners::Owners;
use super::{OTHER_SHARDS, Service, redirect, refuse, refuse_store, send};
use crate::shard::reads::end_user::EndUser;
use crate::shard::reads::listing::{self, ListFilter, ListPage};
use crate::shard::reads::reader::{Error, Reader};
use crate::store::Span;

/// Limit on entities per response.
const LIMIT_MAX: u32 = 1000;

/// What a listing returns.
#[derive(Clone, Copy, Debug)]
pub(super) enum Content {
    Ids,
    States,
    /// The ids of deleted entities too.
    Replicas,
}

impl Service {
    pub(super) fn list(
        &self,
        list: &List<'_>,
        content: Content,
        user: Option<EndUser>,
        deadline: BootInstant,
        reply: Reply,
    ) {
        let _span = self.read_span("list", list.kind, list.traceparent).entered();
        let Some(asked) = self.parts(list.parts.iter().copied()) else {
            return refuse(reply, Code::InvalidRequest, OTHER_SHARDS);
        };
        if let Err(error) = key::check_prefix(list.prefix).and_then(|()| key::check_prefix(list.after)) {
            return refuse(reply, Code::InvalidRequest, &error.to_string());
        }
        if self.registry().get(list.kind).is_none() {
            return self.refuse_kind(reply);
        }
        self.metrics.reads.increment();
        let (readers, not_hosted) = self.readers(asked);
        let wanted = ListFilter {
            span: Span { kind: list.kind.to_owned(), prefix: list.prefix.to_owned() },
            after: list.after.to_owned(),
            limit: list.limit.clamp(1, LIMIT_MAX) as usize,
        };
        let now = self.seams.clock.now();
        // Half of the time, so that whatever was found by then still reaches the gateway.
        let until = now + deadline.since(now) / 2;
        let (owners, kind) = (self.owners.clone(), list.kind.to_owned());
        let read = move |reply: Reply| async move {
            let (asked, deciding) =
                (readers.iter().map(|(_, part)| *part).collect(), deciding(user.as_ref(), &readers));
            let no_states = matches!(content, Content::States).then(Vec::new);
            let decline = |failure, not_hosted, reply| match failure {
                None => refuse(reply, Code::Forbidden, NO_READER_BELOW),
                Some(Error::Store(error)) => refuse_store(&error, reply),
                Some(error @ Error::MigrationFailed(_)) => refuse(reply, Code::Building, &error.to_string()),
                Some(_) => {
                    answer(&owners, ListPage { not_owned: asked, ..ListPage::default() }, no_states, not_hosted, reply);
                }
            };
            // Also checked first, so that a stranger cannot make the node read a family.
            if let Err(failure) = check(deciding.as_ref(), &kind).await {
                return decline(failure, not_hosted, reply);
            }
            let listed = match content {
                Content::States => listing::list_with_states(readers, wanted, user.as_ref(), until)
                    .await
                    .map(|(part, states)| (part, Some(states))),
                Content::Ids => listing::list(readers, wanted, until).await.map(|part| (part, None)),
                Content::Replicas => listing::list_with_deleted(readers, wanted, until).await.map(|part| (part, None)),
            };
            if let Err(failure) = check(deciding.as_ref(), &kind).await {
                return decline(failure, not_hosted, reply);
            }
            match listed {
                Ok((part, states)) => answer(&owners, part, states, not_hosted, reply),
                Err(error) => refuse_store(&error, reply),
            }
        };
        self.spawn_for(reply, |reply| read(reply).in_current_span());
    }
}

/// The replica whose ancestors decide whether the user may list. Without one, none of the listed ids can be here.
fn deciding(user: Option<&EndUser>, readers: &[(Reader, PartId)]) -> Option<(EndUser, Reader)> {
    let ancestor = user?.deciding_ancestor()?;
    let (reader, _) = readers.iter().find(|(reader, _)| reader.shard.holds(ancestor))?;
    Some((user?.clone(), reader.clone()))
}

/// Fails with `None` if the ancestors do not let the user list.
async fn check(deciding: Option<&(EndUser, Reader)>, kind: &str) -> Result<(), Option<Error>> {
    let Some((user, reader)) = deciding else { return Ok(()) };
    if user.may_list(reader, kind).await.map_err(Some)? { Ok(()) } else { Err(None) }
}

fn answer(
    owners: &Arc<Owners>,
    part: ListPage,
    states: Option<Vec<Option<String>>>,
    not_hosted: Vec<PartId>,
    reply: Reply,
) {
    let ListPage { entries, more_after, mut not_owned, seen } = part;
    not_owned.extend(not_hosted);
    not_owned.sort_unstable();
    let listed = Listed {
        entities: entries.iter().map(|entry| ListedEntity { id: &entry.id, version: entry.version }).collect(),
        more_after: more_after.as_deref(),
        owners: redirect(owners, &not_owned),
        not_owned,
        seen,
    };
    let response = match &states {
        Some(states) => {
            Response::ListedStates(ListedStates { listed, states: states.iter().map(Option::as_deref).collect() })
        }
        None => Response::Listed(listed),
    };
    send(reply, &response);
}
