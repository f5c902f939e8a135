//! Checks how a request uses an array field. With that field in `on`, an index has a row for each element, so a request must keep
//! the rows of one entity apart: by selecting a single element, or by grouping. In `with`, it takes any conditions. Pure.

use berth_shared::protocol::query::{Condition, Operator};

use crate::operations::problem::Problem;

/// Checks that an index with the request's `arrays` in `on` could answer it, and returns the only one, if there is any. `group` is `None` for a query, and has the fields by which totals
/// are grouped.
pub(super) fn check<'a>(
    arrays: &[&'a str],
    conditions: &[Condition],
    group: Option<&[String]>,
) -> Result<Option<&'a str>, Problem> {
    let field = match *arrays {
        [] => return Ok(None),
        [field] => field,
        [one, other, ..] => {
            return Err(Problem::invalid(format!(
                "the fields {one:?} and {other:?} both lead into arrays, but an index has only one such field in `on`; \
                 declare one that has the other in `with`"
            )));
        }
    };
    if group.is_some_and(|group| group.iter().any(|grouped| grouped == field)) {
        return Ok(Some(field));
    }
    let own: Vec<_> = conditions.iter().filter(|condition| condition.field == field).collect();
    match own.iter().find(|condition| condition.operator == Operator::Eq) {
        Some(equal) if own.iter().all(|condition| condition == equal) => Ok(Some(field)),
        Some(_) => Err(Problem::invalid(format!(
            "the array field {field:?} takes only one condition in `on`, because all would apply to the same element; \
            declare an index that has it in `with`"
        ))),
        None => {
            let remedy = match group {
                Some(_) => format!("or add group={field}"),
                None => {
                    "and send one request for each value, or declare an index that has the field in `with`".to_owned()
                }
            };
            Err(Problem::invalid(format!(
                "the array field {field:?} needs eq, because an entity would otherwise count once for each element; use \
                where={field}:eq:VALUE, {remedy}"
            )))
        }
    }
}
