//! `include` of references: finds their kinds, and decides by the caller's roles what it gets of each relative. Pure.

use std::collections::BTreeSet;

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::{Included, Includes, Reference};
use bytes::Bytes;

use crate::forward::catalog::Catalog;
use crate::operations::problem::Problem;

/// The references that `fields` name, for this caller. `None` without fields.
pub(super) fn plan(fields: &[String], catalog: &Catalog, principal: &Principal) -> Result<Option<Includes>, Problem> {
    if fields.is_empty() {
        return Ok(None);
    }
    let reference = |field: &String| {
        let kind = catalog.field(field).ok().and_then(|field| field.referred_kind).ok_or_else(|| {
            Problem::invalid(format!(
                "include takes state, or a field with ids of one kind of relative, and {field:?} is none; declare it with \
                 t.ref in TypeScript, or as a Ref in Rust"
            ))
        })?;
        let allows = |role| principal.grants.allow(role, Target::Kind(&kind));
        let wants_whole = allows(Role::Read);
        let wants_shown = allows(Role::Use) && principal.grants.readable(&kind, "") != [""];
        if !wants_whole && !wants_shown {
            return Err(Problem::out_of_scope(format!(
                "include={field} needs the role read or use for the kind {kind}"
            )));
        }
        Ok(Reference { field: field.clone(), kind, wants_whole, wants_shown })
    };
    Ok(Some(Includes {
        references: fields.iter().collect::<BTreeSet<_>>().into_iter().map(reference).collect::<Result<_, _>>()?,
        principal: principal.name.to_string(),
        claims: principal.claims.as_json().to_owned(),
    }))
}

/// The state that the caller would get if it read the relative by its id.
pub(super) fn state_for(principal: &Principal, key: &EntityKey, found: Included) -> Option<Bytes> {
    let allows = |role| principal.grants.allow(role, Target::Entity(key));
    let state = if allows(Role::Read) { found.whole } else { found.shown.filter(|_| allows(Role::Use)) };
    state.map(Bytes::from)
}
