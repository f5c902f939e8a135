//! Finds the entities that an answer may have missed, because its index cannot hold them. The index only marks such an entity, so
//! its state must tell whether it concerns the query. Blocks.

use std::ops::ControlFlow;

use serde_json::Value as Json;

use berth_node_storage::store::{self, Direction};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row::{ABOVE, UNREADABLE};
use berth_shared::protocol::query::{self, Condition, FieldPath, Operator, PARENT, TENANT, Value};

use super::Error;
use super::scan::{self, Plan, Scan};
use crate::reads::in_view::States;
use crate::state::derived::View;
use crate::state::history::Past;

/// Limit on the marks that are visited in one shard.
const MARKS_MAX: usize = 1000;

/// The entities that an answer may have missed in one shard.
#[derive(Debug, Default)]
pub(super) struct Omissions {
    /// Never 0 if there is one. It may be too high, because no state is read after the first.
    pub(super) count: u64,
    pub(super) first_id: Option<String>,
}

impl Omissions {
    /// `states` must be of the same view.
    pub(super) fn find(plan: &Plan, scan: &Scan, view: &View, mut states: States<'_>) -> Result<Self, Error> {
        let (ids, has_more) = marked_ids(plan, scan, view)?;
        for (place, id) in ids.iter().enumerate() {
            let key = EntityKey::new(&plan.kind, id).map_err(|_| scan::damaged(id.as_bytes()))?;
            if may_miss(plan, scan, states.read(&key)?)? {
                return Ok(Self { count: (ids.len() - place) as u64, first_id: Some(id.clone()) });
            }
        }
        Ok(Self { count: has_more.into(), first_id: None })
    }
}

/// The marked entities that meet the conditions on ids, and whether there are marks that were not visited.
fn marked_ids(plan: &Plan, scan: &Scan, view: &View) -> Result<(Vec<String>, bool), store::Error> {
    let on_ids = plan.conditions.iter().filter(|it| it.field == TENANT || it.field == PARENT);
    let starts = on_ids.filter_map(query::id_prefix).chain([plan.prefix.clone()]);
    let from = [&[UNREADABLE], starts.max_by_key(String::len).unwrap_or_default().as_bytes()].concat();
    let to = [&from[..], &[ABOVE]].concat();
    let holds = |field: &str, part: Option<&str>| {
        let conditions: Vec<_> = plan.conditions.iter().filter(|it| it.field == field).cloned().collect();
        Condition::all_hold(&conditions, &part.map_or_else(Value::null, Value::text))
    };

    let mut ids = Vec::new();
    let mut visited = 0;
    for range in view.index_ranges(scan.hash) {
        view.scan_index(range, &from, Some(&to), Direction::Ascending, &mut |key, _| {
            let id = String::from_utf8_lossy(&key[1..]);
            let is_selected =
                id.starts_with(&plan.prefix) && holds(TENANT, query::tenant(&id)) && holds(PARENT, query::parent(&id));
            if is_selected && view.store().holds(plan.kind.as_bytes(), &key[1..]) {
                ids.push(id.into_owned());
            }
            visited += 1;
            if visited < MARKS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok((ids, visited >= MARKS_MAX))
}

/// True if the marked entity with this state could match, and the caller may read it.
fn may_miss(plan: &Plan, scan: &Scan, read: Past) -> Result<bool, Error> {
    let (state, is_current) = match read {
        Past::State { json, state_version, .. } => {
            let is_current = plan.migrated_to.is_none() || state_version == plan.migrated_to;
            (serde_json::from_slice(&json).unwrap_or_default(), is_current)
        }
        Past::Deleted => return Ok(false),
        Past::Late => return Err(Error::Late),
        _ => (Json::Null, false),
    };
    if !names_caller(plan, &state) {
        return Ok(false);
    }

    // A migration may change any value, so only a current state can show that the entity does not match.
    let index = plan.indexes.iter().find(|index| index.hash == scan.hash).filter(|_| is_current);
    Ok(index.is_none_or(|index| index.may_miss(&state, &plan.conditions, &plan.totalled)))
}

/// False if the query proves a member's right by fields of the entities, and this state lacks those values. The state may have
/// any version, so that one user's failed migration does not fail the queries of all others.
fn names_caller(plan: &Plan, state: &Json) -> bool {
    let Some(user) = plan.user.as_ref().filter(|_| plan.has_member) else { return true };
    let is_proof =
        |it: &&Condition| matches!(it.operator, Operator::Eq | Operator::In) && user.access.names_readers(&it.field);
    let proofs = || plan.conditions.iter().filter(is_proof);
    proofs().all(|proof| {
        let on_field: Vec<_> = proofs().filter(|it| it.field == proof.field).cloned().collect();
        Condition::all_hold(&on_field, &Value::in_state(&FieldPath::parse(&proof.field), state))
    })
}
