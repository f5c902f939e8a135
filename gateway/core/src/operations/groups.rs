//! The rules of consumer groups that their kind cannot check, because kinds see neither permissions, nor the feed, nor the inside
//! of cursors. The kind checks that a command's filter is the group's.
//!
//! - A caller may move a group's cursors only if it may read everything that the filter selects. The feed leaves out what a caller
//!   may not read, so its cursors would pass events that the group never gets. This also stops a member whose roles are reduced.
//! - A reported cursor must be one of the feed with that filter and partition. Any other would replace the position for good.
//! - No group is created for a filter that the feed refuses, unless it selects only the groups' own kind. Such a group hands out
//!   leases without reading the feed, as `berth-connect` needs for its other sources.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{Grants, Role, Target};
use berth_shared::key;
use berth_shared::problem::Code;
use berth_shared::protocol::feed::{Hashes, Selection, View};
use berth_shared::protocol::feed_cursor::{self, Cursor, Filter};
use berth_shared::protocol::message::{Consistency, Precondition, Response};
use berth_shared::round_trip::TimeLimit;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::feed::may_replicate;
use super::problem::Problem;
use super::{BAD_NODE_RESPONSE, staleness};
use crate::forward::feed::{Failure, FeedQuery, Patience, Reading, Start};
use crate::forward::{Acting, Action, Command, Forward};
use crate::nodes::Nodes;

const KIND: &str = "berth-consumer";
/// Stands for all kinds, as in roles.
const ANY_KIND: &str = "*";
/// Time for which a member that joins waits for the feed. An outage is no reason to refuse it.
const PROBE_TIME: TimeLimit = TimeLimit::from_millis(500).plus_trips(2);

/// A reported cursor, with the number of its report.
type Reported = (usize, Cursor);

/// Checks a command before it is forwarded, and takes the time for that from it. Commands of other kinds always pass.
pub(crate) async fn check<N: Nodes>(forward: &Arc<Forward<N>>, command: &mut Command<'_>) -> Result<(), Problem> {
    if command.key.kind() != KIND || !matches!(command.action, Action::Run("sync" | "reset")) {
        return Ok(());
    }

    let (began, body) = (forward.now(), serde_json::from_slice::<Value>(command.body).unwrap_or_default());
    check_roles(&body, &command.principal.grants, |kind| may_replicate(forward.nodes(), command.principal, kind))?;
    let cursors = decode_cursors(&body)?;

    // Boxed, or the future of every command would have room for these.
    if !cursors.is_empty() {
        Box::pin(check_partitions(forward, command, &body, cursors)).await?;
    } else if matches!(command.action, Action::Run("sync")) && command.precondition != Precondition::Exists {
        Box::pin(probe_feed(forward, command, &body)).await?;
    }

    command.time = command.time.saturating_sub(forward.now().since(began));
    Ok(())
}

/// Reads the group, because only its state has the number of its partitions.
async fn check_partitions<N: Nodes>(
    forward: &Forward<N>,
    command: &Command<'_>,
    body: &Value,
    cursors: Vec<Reported>,
) -> Result<(), Problem> {
    let acting = Acting::reading(command.principal, command.key);
    let read = forward.read(acting, command.key, Consistency::Linearizable, command.traceparent, command.time / 2);
    let reply = read.await.map_err(Problem::given_up)?;
    match staleness::unwrapped(reply.response()).0 {
        Response::State { state, .. } => {
            check_coverage(body, cursors, &serde_json::from_slice(state).unwrap_or_default())
        }
        // Nobody holds a partition, so no report counts.
        Response::Refused(refusal) if matches!(refusal.code, Code::NotFound | Code::Deleted) => Ok(()),
        Response::Refused(refusal) => Err(Problem::refused(&refusal)),
        _ => Err(Problem::new(Code::Unavailable, BAD_NODE_RESPONSE)),
    }
}

/// Asks the feed for its present position, which owners answer from memory.
async fn probe_feed<N: Nodes>(forward: &Arc<Forward<N>>, command: &Command<'_>, body: &Value) -> Result<(), Problem> {
    let Some((kinds, prefix)) = filter(body).filter(|(kinds, _)| *kinds != [KIND]) else { return Ok(()) };
    let mut selection = Selection::default();
    for kind in kinds {
        match kind {
            ANY_KIND => selection.other_kinds = Some(vec![prefix.to_owned()]),
            // The kind names the mistake.
            kind if key::check_kind(kind).is_err() => return Ok(()),
            kind => _ = selection.kinds.insert(kind.to_owned(), vec![prefix.to_owned()]),
        }
    }
    if selection.kinds.len() > super::feed::parameters::KINDS_MAX || key::check_prefix(prefix).is_err() {
        return Ok(());
    }

    let traceparent = command.traceparent.to_owned();
    let wanted = FeedQuery { selection, view: View::Events, upcasts: false, limit: 1, traceparent };
    let time = forward.time(PROBE_TIME).min(command.time / 4);
    let patience = Patience { wait: Duration::ZERO, time, ends_caught_up: true };
    let mut reading = Reading::new(forward.clone(), wanted, Start::Now(Hashes::ALL));
    match reading.page(patience, &CancellationToken::new()).await {
        Err(Failure::Refused(code @ (Code::UnknownKind | Code::NoFeed), detail)) => {
            Err(Problem::new(code, format!("the feed refuses the group's filter: {detail}")))
        }
        _ => Ok(()),
    }
}

fn check_roles(
    body: &Value,
    grants: &Grants,
    may_replicate: impl Fn(&str) -> Result<bool, Problem>,
) -> Result<(), Problem> {
    if grants.allow(Role::Read, Target::Everything) {
        return Ok(());
    }
    // A body that is not understood here must not pass, in case the node understands it.
    let (kinds, prefix) = filter(body).ok_or_else(|| {
        Problem::invalid(r#"the body must be a JSON object with a filter, such as {"filter":{"kinds":["cart"]}}"#)
    })?;
    for kind in kinds {
        if grants.readable(kind, prefix) != [prefix] && (kind == ANY_KIND || !may_replicate(kind)?) {
            return Err(Problem::out_of_scope(
                "a member of a consumer group must be allowed to read everything that the group's filter selects; \
                 use a credential that is, or a group with narrower kinds and prefix"
                    .to_owned(),
            ));
        }
    }
    Ok(())
}

/// Leaves a malformed filter or report to the node, which names the place.
fn decode_cursors(body: &Value) -> Result<Vec<Reported>, Problem> {
    let named = if body.get("filter").is_some() { filter(body) } else { Some((Vec::new(), "")) };
    let Some((kinds, prefix)) = named else { return Ok(Vec::new()) };
    let kinds = kinds.into_iter().filter(|kind| *kind != ANY_KIND).map(str::to_owned).collect();
    let view = match body["filter"]["view"].as_str() {
        Some("states") => View::States,
        Some("keys") => View::Keys,
        _ => View::Events,
    };
    let (filter, mut cursors) = (Filter::new(&kinds, prefix, view), Vec::new());
    for (number, report) in body["reports"].as_array().into_iter().flatten().enumerate() {
        if let Some(cursor) = report["cursor"].as_str().filter(|cursor| !cursor.is_empty()) {
            cursors.push((number, Cursor::decode(cursor, filter).map_err(|error| wrong_cursor(number, error))?));
        }
    }
    Ok(cursors)
}

/// Checks that each cursor serves its partition. The kind ignores the reports of a former holder, so those pass.
fn check_coverage(body: &Value, cursors: Vec<Reported>, state: &Value) -> Result<(), Problem> {
    let partitions = state["partitions"].as_array().map_or(&[][..], Vec::as_slice);
    for (number, cursor) in cursors {
        let report = &body["reports"][number];
        let Some(index) = report["partition"].as_u64().filter(|index| *index < partitions.len() as u64) else {
            continue;
        };
        let stored = &partitions[index as usize];
        if stored["epoch"] == report["epoch"] && stored["holder"] == body["member"] {
            let hashes = Hashes::part(index as u16, partitions.len() as u16);
            cursor.narrowed(hashes).map_err(|error| wrong_cursor(number, error))?;
        }
    }
    Ok(())
}

fn wrong_cursor(report: usize, error: feed_cursor::Error) -> Problem {
    Problem::invalid(format!("in /reports/{report}, {error}. No report was stored"))
}

/// The kinds and the prefix of a command's filter.
fn filter(body: &Value) -> Option<(Vec<&str>, &str)> {
    let filter = body.get("filter")?.as_object()?;
    let prefix = filter.get("prefix").map_or(Some(""), Value::as_str)?;
    let kinds = match filter.get("kinds") {
        Some(kinds) => kinds.as_array()?.iter().map(Value::as_str).collect::<Option<_>>()?,
        None => Vec::new(),
    };
    Some((if kinds.is_empty() { vec![ANY_KIND] } else { kinds }, prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::problem::ProblemCode;

    /// Only the kind `crdt-set` is replicated.
    fn check(roles: &str, body: &str) -> Result<(), ProblemCode> {
        let grants = Grants::parse(roles.split(' ').chain(["write:berth-consumer"]), "").unwrap();
        let body = serde_json::from_str(body).unwrap_or_default();
        let may_replicate = |kind: &str| Ok(kind == "crdt-set" && grants.allow(Role::Replicate, Target::Kind(kind)));
        let checked = check_roles(&body, &grants, may_replicate).and_then(|()| decode_cursors(&body));
        checked.map(drop).map_err(|problem| problem.code())
    }

    #[test]
    fn a_member_must_read_the_whole_filter() {
        for (roles, filter, is_allowed) in [
            ("read", "{}", true),
            ("read:cart", r#"{"kinds":["cart"]}"#, true),
            ("read:cart", "{}", false),
            ("read:cart", r#"{"kinds":[]}"#, false),
            ("read:cart", r#"{"kinds":["cart","account"]}"#, false),
            ("read:cart:acme/", r#"{"kinds":["cart"]}"#, false),
            ("read:cart:acme/", r#"{"kinds":["cart"],"prefix":"acme"}"#, false),
            ("read:cart:acme", r#"{"kinds":["cart"],"prefix":"acme"}"#, false),
            ("read:cart:acme/", r#"{"kinds":["cart"],"prefix":"acme/"}"#, true),
            ("write:cart:acme/", r#"{"kinds":["cart"],"prefix":"acme/eu-"}"#, true),
            ("read:cart:acme/", r#"{"prefix":"acme/"}"#, false),
            ("read:*:acme/", r#"{"prefix":"acme/"}"#, true),
            ("replicate", r#"{"kinds":["crdt-set"]}"#, true),
            ("replicate", r#"{"kinds":["crdt-set","cart"]}"#, false),
        ] {
            let checked = check(roles, &format!(r#"{{"filter":{filter}}}"#));
            assert_eq!(checked.is_ok(), is_allowed, "{roles} {filter}");
            assert!(is_allowed || matches!(checked, Err(ProblemCode::Forbidden { .. })));
        }
    }

    #[test]
    fn a_reported_cursor_must_be_one_of_the_filter() {
        let cursor = |kinds: &[&str], prefix, view| {
            let filter = Filter::new(&kinds.iter().map(ToString::to_string).collect(), prefix, view);
            Cursor::after(Hashes::ALL, 1).encode(filter)
        };
        let carts = r#"{"kinds":["cart","account"],"prefix":"a/","view":"states"}"#;
        for (filter, cursor, is_allowed) in [
            ("{}", cursor(&[], "", View::Events), true),
            (carts, cursor(&["account", "cart"], "a/", View::States), true),
            (carts, cursor(&["account", "cart"], "a/", View::Events), false),
            ("{}", "undefined".to_owned(), false),
        ] {
            let body = format!(r#"{{"filter":{filter},"reports":[{{"partition":0}},{{"cursor":"{cursor}"}}]}}"#);
            assert_eq!(check("read", &body).is_ok(), is_allowed, "{body}");
        }
    }

    #[test]
    fn an_unreadable_filter_does_not_pass() {
        for body in ["{", "{}", r#"["a",{}]"#, r#"{"filter":[["account"]]}"#, r#"{"filter":{"kinds":"cart"}}"#] {
            assert!(check("read:cart", body).is_err(), "{body}");
        }
    }
}
