//! Checks a query against its index, and confines it to the family. Pure. The errors are sentences for the kind's author.

use berth_types::index::row::{ABOVE, UNREADABLE};
use berth_types::index::{Clause, Filter, Operator, PARENT, TENANT};
use berth_types::key;

use super::merge::successor;
use super::{Query, ROWS_RETURNED_MAX};
use crate::EntityKey;
use crate::indexes::{Declared, Indexes};

pub(super) struct Plan<'a> {
    pub(super) indexes: &'a Indexes,
    pub(super) index: &'a Declared,
    /// The place of `index` among `indexes`.
    pub(super) place: usize,
    pub(super) filter: Filter,
    /// The keys that may match, ascending.
    pub(super) ranges: Vec<(Vec<u8>, Vec<u8>)>,
    /// The id below which all matches are: that of the root, or of the parent that the query names.
    scope: String,
}

impl<'a> Plan<'a> {
    /// `indexes` are those of `kind`. Returns `None` if no entity of the family can match.
    pub(super) fn new(
        (kind, indexes): (&str, Option<&'a Indexes>),
        query: &Query,
        root: &EntityKey,
    ) -> Result<Option<Self>, String> {
        let name = &query.index;
        let Some((indexes, (place, index))) = indexes.and_then(|all| Some((all, all.named(name)?))) else {
            return Err(unknown_index(kind, indexes, name));
        };
        let explain = |cause: String| format!("the query on the index {name} of {kind} is invalid: {cause}");
        check(query).map_err(explain)?;
        let mut clauses = query.clauses.clone();
        let scope = if index.definition.on[0] == TENANT {
            clauses.insert(0, Clause { field: TENANT.to_owned(), operator: Operator::Eq, value: root.id().into() });
            // The ids below a root with a slash belong to another family.
            Some(root.id().to_owned()).filter(|id| !id.contains('/'))
        } else {
            named_parent(kind, query)
                .map_err(explain)?
                .filter(|it| it.is_relative_of(root))
                .map(|it| it.id().to_owned())
        };
        let is_empty_list = |it: &Clause| it.operator == Operator::In && it.value.as_array().is_some_and(Vec::is_empty);
        clauses.retain(|clause| !is_empty_list(clause));
        let filter = index.layout.filter(&clauses).map_err(explain)?;
        let after = query.after.as_ref().map(|position| index.layout.key_at(position)).transpose().map_err(explain)?;
        let Some(scope) = scope.filter(|_| !query.clauses.iter().any(is_empty_list)) else { return Ok(None) };
        let (from, to) = match after {
            Some(key) if query.is_descending => (Vec::new(), key),
            Some(key) => (successor(&key), vec![ABOVE]),
            None => (Vec::new(), vec![ABOVE]),
        };
        let ranges = filter.ranges_within(&from, &to).map(|(from, to)| (from.to_vec(), to.to_vec())).collect();
        Ok(Some(Self { indexes, index, place, filter, ranges, scope }))
    }

    /// The keys of the entities that might match, but whose values the index lacks.
    pub(super) fn unreadable_range(&self) -> (Vec<u8>, Vec<u8>) {
        let from = [&[UNREADABLE], self.scope.as_bytes(), b"/"].concat();
        let to = [&from[..], &[ABOVE]].concat();
        (from, to)
    }
}

fn check(query: &Query) -> Result<(), String> {
    if !query.is_json {
        return Err("the value of a condition cannot be written as JSON".to_owned());
    }
    if query.limit.is_some_and(|limit| limit > ROWS_RETURNED_MAX) {
        return Err(format!("its limit is above {ROWS_RETURNED_MAX}, which is the most rows that one command may get"));
    }
    Ok(())
}

/// `None` for a malformed id. It often comes from a client, so it is no mistake.
fn named_parent(kind: &str, query: &Query) -> Result<Option<EntityKey>, String> {
    let clause = query.clauses.iter().find(|clause| clause.field == PARENT && clause.operator == Operator::Eq);
    let clause = clause.ok_or_else(|| format!("the index begins with {PARENT}, so give that field one value"))?;
    Ok(key::parent_kind(kind).zip(clause.value.as_str()).and_then(|(kind, id)| EntityKey::new(kind, id).ok()))
}

fn unknown_index(kind: &str, indexes: Option<&Indexes>, name: &str) -> String {
    let known: Vec<&str> = indexes.iter().flat_map(|all| all.iter()).filter_map(|it| it.name.as_deref()).collect();
    match known[..] {
        [] => format!("the kind {kind} has no index named {name:?}; a decision can query only an index with a name"),
        _ => format!("the kind {kind} has no index named {name:?}; it has: {}", known.join(", ")),
    }
}
