//! The rules of consumer groups that their kind cannot check, because kinds see neither permissions nor the inside of cursors.
//! The kind checks that a command's filter is the group's. Pure.
//!
//! - A caller may move a group's cursors only if it may read everything that the filter selects. The feed leaves out what a caller
//!   may not read, so its cursors would pass events that the group never gets. This also stops a member whose roles are reduced.
//! - A reported cursor must be one of the feed with that filter. Any other would replace the partition's position for good.

use berth_shared::auth::{Grants, Role, Target};
use berth_shared::feed::View;
use berth_shared::key::EntityKey;
use serde_json::Value;

use super::problem::Problem;
use crate::forward::Action;
use crate::forward::feed::cursor::{Cursor, Filter};

const KIND: &str = "berth-consumer";
/// Stands for all kinds, as in roles.
const ANY_KIND: &str = "*";

/// Checks a command before it is forwarded. Commands of other kinds always pass.
pub(crate) fn authorize(key: &EntityKey, action: Action<'_>, body: &[u8], grants: &Grants) -> Result<(), Problem> {
    let moves_cursors = key.kind() == KIND && matches!(action, Action::Run("sync" | "reset"));
    if !moves_cursors {
        return Ok(());
    }
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    if !grants.allow(Role::Read, Target::Everything) {
        check_roles(&body, grants)?;
    }
    check_cursors(&body)
}

fn check_roles(body: &Value, grants: &Grants) -> Result<(), Problem> {
    // A body that is not understood here must not pass, in case the node understands it.
    let (kinds, prefix) = filter(body).ok_or_else(|| {
        Problem::invalid(r#"the body must be a JSON object with a filter, such as {"filter":{"kinds":["cart"]}}"#)
    })?;
    if kinds.iter().all(|kind| grants.readable(kind, prefix) == [prefix]) {
        return Ok(());
    }
    Err(Problem::out_of_scope(
        "a member of a consumer group must be allowed to read everything that the group's filter selects; \
         use a credential that is, or a group with narrower kinds and prefix"
            .to_owned(),
    ))
}

/// Leaves a malformed filter or report to the node, which names the place.
fn check_cursors(body: &Value) -> Result<(), Problem> {
    let named = if body.get("filter").is_some() { filter(body) } else { Some((Vec::new(), "")) };
    let Some((kinds, prefix)) = named else { return Ok(()) };
    let kinds = kinds.into_iter().filter(|kind| *kind != ANY_KIND).map(str::to_owned).collect();
    let view = if body["filter"]["view"] == "states" { View::States } else { View::Events };
    let filter = Filter::new(&kinds, prefix, view);
    for (number, report) in body["reports"].as_array().into_iter().flatten().enumerate() {
        if let Some(Err(error)) = report["cursor"].as_str().map(|cursor| Cursor::decode(cursor, filter)) {
            return Err(Problem::invalid(format!("in /reports/{number}, {error}. No report was stored")));
        }
    }
    Ok(())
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

    fn check(roles: &str, command: &str, body: &str) -> Result<(), ProblemCode> {
        let grants = Grants::parse(roles.split(' ').chain(["write:berth-consumer"]), "").unwrap();
        let key = EntityKey::new(KIND, "mailer").unwrap();
        authorize(&key, Action::Run(command), body.as_bytes(), &grants).map_err(|problem| problem.code())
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
            ("read:cart:acme/", r#"{"kinds":["cart"],"prefix":"acme/"}"#, true),
            ("write:cart:acme/", r#"{"kinds":["cart"],"prefix":"acme/eu-"}"#, true),
            ("read:cart:acme/", r#"{"prefix":"acme/"}"#, false),
            ("read:*:acme/", r#"{"prefix":"acme/"}"#, true),
        ] {
            for command in ["sync", "reset"] {
                let checked = check(roles, command, &format!(r#"{{"filter":{filter}}}"#));
                assert_eq!(checked.is_ok(), is_allowed, "{roles} {command} {filter}");
                assert!(is_allowed || matches!(checked, Err(ProblemCode::Forbidden { .. })));
            }
        }
    }

    #[test]
    fn a_reported_cursor_must_be_one_of_the_filter() {
        let cursor = |kinds: &[&str], prefix, view| {
            let filter = Filter::new(&kinds.iter().map(ToString::to_string).collect(), prefix, view);
            Cursor::after(berth_shared::feed::Hashes::ALL, 1).encode(filter)
        };
        let carts = r#"{"kinds":["cart","account"],"prefix":"a/","view":"states"}"#;
        for (filter, cursor, is_allowed) in [
            ("{}", cursor(&[], "", View::Events), true),
            (carts, cursor(&["account", "cart"], "a/", View::States), true),
            (carts, cursor(&["account", "cart"], "a/", View::Events), false),
            ("{}", "undefined".to_owned(), false),
        ] {
            let body = format!(r#"{{"filter":{filter},"reports":[{{"partition":0}},{{"cursor":"{cursor}"}}]}}"#);
            assert_eq!(check("read", "sync", &body).is_ok(), is_allowed, "{body}");
        }
    }

    #[test]
    fn an_unreadable_filter_does_not_pass() {
        for body in ["{", "{}", r#"["a",{}]"#, r#"{"filter":[["account"]]}"#, r#"{"filter":{"kinds":"cart"}}"#] {
            assert!(check("read:cart", "sync", body).is_err(), "{body}");
        }
        assert!(check("read:cart", "status", "{}").is_ok());
    }
}
