//! Collects the timer of one entity, and the messages and calls from or to it. They can be in any shard, so all owners are asked.

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::{Request, Response};
use berth_shared::protocol::peer;
use berth_shared::seam::Seams;
use berth_shared::views::agenda_view::{Answer, Ask, PendingView, TimerView};
use berth_shared::views::calls_view::cover_all_keys;
use futures_util::future::join_all;
use serde::Serialize;

use crate::asking::{self, NO_ANSWER, SURVEY_TIME};
use crate::nodes::Connections;

/// Limit on the messages and calls of the view.
const SHOWN_MAX: usize = 200;

/// The answer of `GET /console/api/pending/{kind}/{id}`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct View {
    timer: Option<TimerView>,
    /// The oldest first.
    pending: Vec<PendingView>,
    /// True if a search or the list has reached its limit.
    is_cut: bool,
    /// Why shards are missing.
    unanswered: Vec<String>,
    may: Removals,
}

/// The removals that the caller's roles allow. The page uses them for its buttons; the API decides.
#[derive(Debug, Default, Serialize)]
struct Removals {
    delete: bool,
    erase: bool,
    force: bool,
}

pub(super) async fn survey(nodes: &Connections, seams: &Seams, key: &EntityKey, client: &Principal) -> View {
    let (owners, deadline) = (asking::owners(nodes), seams.clock.now() + seams.time(SURVEY_TIME));
    let request = Request::Agenda(Ask::Entity { kind: key.kind().to_owned(), id: key.id().to_owned() });
    let ask = async |address: &String| {
        let frame = asking::ask(nodes, address, &request, deadline).await?;
        match peer::decode(&frame) {
            Ok(Response::Agenda(Answer::Entity(agenda))) => Ok(agenda),
            _ => Err(NO_ANSWER),
        }
    };
    let has = |role| client.grants.allow(role, Target::Entity(key));
    let delete = has(Role::Write) || client.grants.may_use(Role::Write, Target::Entity(key));
    let may = Removals { delete, erase: has(Role::Erase), force: has(Role::Admin) };
    let (mut view, mut parts) = (View { may, ..View::default() }, Vec::new());
    for (address, answer) in owners.iter().zip(join_all(owners.iter().map(ask)).await) {
        match answer {
            Ok(agenda) => {
                parts.extend(agenda.parts);
                view.pending.extend(agenda.pending);
                view.timer = view.timer.or(agenda.timer);
                view.is_cut |= agenda.is_cut;
            }
            Err(why) => view.unanswered.push(format!("{address}: {why}")),
        }
    }
    if view.unanswered.is_empty() && !cover_all_keys(parts) {
        view.unanswered.push("a shard has no owner just now".to_owned());
    }
    view.pending.sort_by(|one, other| one.since.cmp(&other.since));
    view.is_cut |= view.pending.len() > SHOWN_MAX;
    view.pending.truncate(SHOWN_MAX);
    view
}
