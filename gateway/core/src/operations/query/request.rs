//! Requests for listings, queries and totals, as both protocols state them. Fields and values are still text, because reading
//! them needs the kind's schema. Pure.

use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::query::IN_VALUES_MAX;
use serde_json::value::RawValue;

pub(crate) use berth_shared::protocol::query::Operator;

use crate::operations::problem::Problem;
use crate::operations::session::Session;

/// Default number of entities on a page.
pub(crate) const LIMIT_DEFAULT: u32 = 100;
/// Maximum number of entities on a page.
pub(crate) const LIMIT_MAX: u32 = berth_shared::protocol::query::LIMIT_MAX;
/// Maximum number of conditions. Nodes accept more, which leaves room for that of the caller's tenant.
pub(crate) const CONDITIONS_MAX: usize = 16;

/// A page of the entities of a kind, in the byte order of their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListRequest {
    pub(crate) kind: String,
    pub(crate) prefix: String,
    pub(crate) paging: Paging,
}

/// A page of the entities that meet all conditions, in the order of an index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct QueryRequest {
    pub(crate) kind: String,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) order: Option<Order>,
    pub(crate) paging: Paging,
    /// The cursor of the last position that belongs to the page.
    pub(crate) through: Option<String>,
    /// The fields whose relatives are included.
    pub(crate) references: Vec<String>,
    pub(crate) consistency: Consistency,
    /// True if the answer may lack entities that the index cannot hold.
    pub(crate) may_be_partial: bool,
}

/// Counts and aggregates of the entities that meet all conditions. The four lists name fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TotalsRequest {
    pub(crate) kind: String,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) group: Vec<String>,
    pub(crate) sum: Vec<String>,
    pub(crate) min: Vec<String>,
    pub(crate) max: Vec<String>,
    pub(crate) consistency: Consistency,
    /// True if the answer may lack entities that the index cannot hold.
    pub(crate) may_be_partial: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Paging {
    /// From 1 to [`LIMIT_MAX`], which the operation checks.
    pub(crate) limit: u32,
    /// The `next` of the page before.
    pub(crate) cursor: Option<String>,
    pub(crate) includes_state: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Condition {
    pub(crate) field: String,
    pub(crate) operator: Operator,
    /// JSON if the schema allows that type for the field, and otherwise text.
    pub(crate) value: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Order {
    pub(crate) field: String,
    pub(crate) is_descending: bool,
}

/// The caller of a request, and its time limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub(crate) principal: &'a Principal,
    pub(crate) session: &'a Session,
    pub(crate) time: Duration,
    pub(crate) traceparent: &'a str,
}

impl Condition {
    /// Parses `FIELD:OPERATOR:VALUE`, where only the value may contain colons. `parameter` names its place in the request.
    pub(crate) fn parse(text: &str, parameter: &str) -> Result<Self, Problem> {
        let mut parts = text.splitn(3, ':');
        let (Some(field), Some(name), Some(value)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(Problem::invalid(format!(
                "{parameter} must be FIELD:OPERATOR:VALUE, such as status:eq:open, but is {text:?}"
            )));
        };
        let operator = Operator::parse(name).map_err(Problem::invalid)?;
        Ok(Self { field: field.to_owned(), operator, value: value.to_owned() })
    }

    /// The condition itself, or for `in` one for each value of its list. One of them must hold.
    pub(super) fn alternatives(&self) -> Result<Vec<Self>, Problem> {
        let Self { field, operator: Operator::In, value: list } = self else { return Ok(vec![self.clone()]) };
        let values = json_values(list).or_else(|| bare_values(list));
        let values = values.filter(|values| (1..=IN_VALUES_MAX).contains(&values.len())).ok_or_else(|| {
            Problem::invalid(format!(
                r#"in takes a JSON array of 1 to {IN_VALUES_MAX} values, such as ["open","paid"], or the same without quotes, but has {list:?}"#
            ))
        })?;
        let alternative = |value: &str| Self { field: field.clone(), operator: Operator::In, value: value.to_owned() };
        Ok(values.into_iter().map(alternative).collect())
    }
}

/// The values stay text, because a double would round a long decimal.
fn json_values(list: &str) -> Option<Vec<&str>> {
    let values: Vec<&RawValue> = serde_json::from_str(list).ok()?;
    values.into_iter().map(|value| Some(value.get()).filter(|text| !text.starts_with(['[', '{']))).collect()
}

/// The values of a list such as `[open,paid]`. A URL may not contain quotes, so it needs no escapes in this form.
fn bare_values(list: &str) -> Option<Vec<&str>> {
    let is_bare = |value: &&str| !value.is_empty() && !value.contains(['"', '\'', '[', ']', '{', '}']);
    let values = list.strip_prefix('[')?.strip_suffix(']')?.split(',');
    values.map(|value| Some(value.trim()).filter(is_bare)).collect()
}

impl Paging {
    /// Checks the limit, and returns it.
    pub(crate) fn checked_limit(&self) -> Result<usize, Problem> {
        match self.limit {
            1..=LIMIT_MAX => Ok(self.limit as usize),
            _ => Err(Problem::invalid("limit must be 1 to 1000")),
        }
    }
}
