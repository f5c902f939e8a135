//! The one rule of consumer groups that their kind cannot check, because kinds do not see permissions: a caller may move a
//! group's cursors only if it may read everything that the group's filter selects. The feed leaves out what a caller may not
//! read, so its cursors would pass events that the group never gets. The kind checks that the filter is the group's. Pure.
//!
//! The check runs for every `sync`, so it also stops a member whose roles are reduced while it runs.

use berth_shared::auth::{Grants, Role, Target};
use berth_shared::key::EntityKey;
use serde_json::Value;

use super::problem::Problem;
use crate::forward::Action;

const KIND: &str = "berth-consumer";
/// Stands for all kinds, as in roles.
const ANY_KIND: &str = "*";

/// Checks a command before it is forwarded. Commands of other kinds always pass.
pub(crate) fn authorize(key: &EntityKey, action: Action<'_>, body: &[u8], grants: &Grants) -> Result<(), Problem> {
    let moves_cursors = key.kind() == KIND && matches!(action, Action::Run("sync" | "reset"));
    if !moves_cursors || grants.allow(Role::Read, Target::Everything) {
        return Ok(());
    }
    // A body that is not understood here must not pass, in case the node understands it.
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let (kinds, prefix) = filter(&body).ok_or_else(|| {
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
    fn an_unreadable_filter_does_not_pass() {
        for body in ["{", "{}", r#"["a",{}]"#, r#"{"filter":[["account"]]}"#, r#"{"filter":{"kinds":"cart"}}"#] {
            assert!(check("read:cart", "sync", body).is_err(), "{body}");
        }
        assert!(check("read:cart", "status", "{}").is_ok());
    }
}
