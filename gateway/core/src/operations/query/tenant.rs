//! Confines the queries of a caller that may read only some ids to its tenants. Filtering the results would not be enough:
//! cursors hold the values of rows that were merely read, and response times show how many there are. Pure.

use berth_shared::auth::Principal;
use berth_shared::protocol::query::{Condition, Operator, PARENT, TENANT, Value, id_prefix};

use crate::forward::Acting;
use crate::operations::problem::Problem;

/// The entities of a kind that a caller may read.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Scope {
    All,
    /// The ids with one of these prefixes.
    Prefixes(Vec<String>),
}

impl Scope {
    /// The ids that the caller may use if nodes check it, and otherwise those that it may read.
    pub(super) fn of_caller(principal: &Principal, kind: &str, acting: Acting<'_>) -> Self {
        let grants = &principal.grants;
        let prefixes = if acting.is_checked() { grants.usable(kind, "") } else { grants.readable(kind, "") };
        if prefixes == [""] { Self::All } else { Self::Prefixes(prefixes) }
    }

    /// Checks that the conditions select tenants or a parent below which the caller may read everything. Adds the condition if
    /// the caller has a single tenant. If the caller is confined, returns the field with which the index must begin.
    pub(super) fn narrow(&self, kind: &str, conditions: &mut Vec<Condition>) -> Result<Option<&'static str>, Problem> {
        let Self::Prefixes(prefixes) = self else { return Ok(None) };
        let roles = format!("a role such as read:{kind}:NAME/, or use:{kind}:NAME/ for an end user");
        if prefixes.is_empty() {
            return Err(Problem::out_of_scope(format!(
                "this caller may read only single ids of {kind}; read those by their ids, or give it {roles}"
            )));
        }
        let is_named = |condition: &Condition| condition.field == TENANT && condition.operator == Operator::Eq;
        if !conditions.iter().any(is_named) {
            let parents: Vec<_> =
                conditions.iter().filter(|it| it.field == PARENT && it.operator == Operator::Eq).collect();
            let is_covered = |start: String| prefixes.iter().any(|prefix| start.starts_with(prefix.as_str()));
            if !parents.is_empty() && parents.into_iter().all(|parent| id_prefix(parent).is_some_and(is_covered)) {
                return Ok(Some(PARENT));
            }
            let listed = || conditions.iter().filter(|it| it.field == TENANT && it.operator == Operator::In);
            if listed().next().is_some() && listed().all(|tenant| covers(prefixes, &tenant.value)) {
                return Ok(Some(TENANT));
            }
            let Some(tenant) = only_tenant(prefixes) else {
                return Err(Problem::out_of_scope(format!(
                    "this caller may read only some ids of {kind}, so it must add where=@tenant:eq:NAME, for a tenant whose ids \
                    (NAME/…) it may all read, or list only such tenants with in; that takes {roles}"
                )));
            };
            conditions.push(Condition { field: TENANT.to_owned(), operator: Operator::Eq, value: Value::text(tenant) });
            return Ok(Some(TENANT));
        }
        // Every one is checked, because a node reads the range of any of them.
        if conditions.iter().filter(|condition| is_named(condition)).all(|condition| covers(prefixes, &condition.value))
        {
            return Ok(Some(TENANT));
        }
        Err(Problem::out_of_scope(format!(
            "this caller may not read all ids of {kind} in that tenant; it needs {roles}"
        )))
    }
}

/// The tenant, if the prefixes cover exactly one and nothing else.
fn only_tenant(prefixes: &[String]) -> Option<&str> {
    let [prefix] = prefixes else { return None };
    whole_tenant(prefix)
}

fn whole_tenant(prefix: &str) -> Option<&str> {
    prefix.strip_suffix('/').filter(|tenant| !tenant.contains('/'))
}

/// Returns whether one of the prefixes covers all ids of a tenant.
fn covers(prefixes: &[String], tenant: &Value) -> bool {
    prefixes.iter().any(|prefix| match prefix.contains('/') {
        true => whole_tenant(prefix).is_some_and(|whole| Value::text(whole) == *tenant),
        false => Value::text(prefix).as_prefix().is_some_and(|start| tenant.as_bytes().starts_with(start)),
    })
}
