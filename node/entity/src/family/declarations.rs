//! Checks what a kind declares about its family, once all kinds are known. Pure.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::Value;

use berth_types::index::{Definition, PARENT, TENANT, UPDATED};
use berth_types::key;

use super::REF;
use crate::erased::{Error, Kind};
use crate::{Registry, describe};

/// Checks a kind's parent, its rules on ancestors, and its references.
pub(crate) fn check_kind(registry: &Registry, kind: &dyn Kind) -> Result<(), describe::Error> {
    let is_removed = |kind: &dyn Kind| kind.script().is_some_and(|script| script.definition().is_removed);
    // It cannot be corrected any more, so it must not hold up changes of the others.
    if is_removed(kind) {
        return Ok(());
    }
    if let Some(name) = key::parent_kind(kind.name()) {
        let cause = match registry.get(name) {
            _ if kind.is_replicated() => Some("a replicated kind has no parent; name it without a dot"),
            None => Some("there is no such kind; add it, or name this one without a dot"),
            Some(parent) if parent.is_replicated() => Some("a replicated kind has no children"),
            Some(parent) if is_removed(&**parent) => Some("that kind is removed; remove both, or neither"),
            Some(parent) if parent.forget_after().is_some() => Some(
                "that kind forgets its deleted entities, and a kind with children cannot; let only the children forget",
            ),
            Some(_) => None,
        };
        if let Some(cause) = cause {
            return Err(describe::Error::Family(format!("its name makes it a child of the kind {name}, but {cause}")));
        }
    }
    check_forgetting(registry, kind).map_err(describe::Error::ForgetAfter)?;
    if let Some(access) = kind.access() {
        access.check_ancestors(|name| registry.get(name).map(|ancestor| ancestor.state_schema()))?;
    }
    let is_relative = |name: &str| registry.get(name).is_some() && key::root_kind(name) == key::root_kind(kind.name());
    match find_reference(kind.state_schema(), &|name| !is_relative(name)) {
        Some(name) => Err(describe::Error::Family(format!(
            "its state has a reference to {name:?}, which is no kind of its family; use a plain string for other families"
        ))),
        None => Ok(()),
    }
}

fn check_forgetting(registry: &Registry, kind: &dyn Kind) -> Result<(), &'static str> {
    const TIMES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(100 * 365 * 24 * 3600);

    match kind.forget_after() {
        Some(time) if !TIMES.contains(&time) => Err("must be between a second and 100 years"),
        Some(_) if registry.serves_children(kind.name()) => Err(
            "is not possible for a kind with children, which the next entity with its id would inherit; let only the children forget",
        ),
        Some(_) if !kind.start().is_empty() => {
            Err("is not possible for a kind that starts entities, because a forgotten one would start again")
        }
        _ => Ok(()),
    }
}

/// Checks that decisions can query this index of a kind.
pub(crate) fn check_named_index(kind: &str, name: &str, index: &Definition) -> Result<(), String> {
    if key::check_name(name).is_err() {
        Err("a name is a lower-case letter followed by up to 63 lower-case letters, digits or hyphens".to_owned())
    } else if key::parent_kind(kind).is_none() {
        Err("decisions query only their own family, so only a kind with a parent can name an index".to_owned())
    } else if index.on.first().is_none_or(|first| first != TENANT && first != PARENT) {
        Err(format!("decisions query only their own family, so `on` must begin with {TENANT} or {PARENT}"))
    } else if index.position(UPDATED).is_some() {
        Err(format!("{UPDATED} is set only after a decision; index a time of the state instead"))
    } else {
        Ok(())
    }
}

/// A misspelt name would fail only when the command erases.
pub(crate) fn check_erasing<'a>(
    mut erasing: impl Iterator<Item = &'a str>,
    commands: &[&str],
) -> Result<(), describe::Error> {
    erasing.find(|name| !commands.contains(name)).map_or(Ok(()), |name| {
        let known = commands.join(", ");
        Err(describe::Error::Family(format!(
            "its ERASING names '{name}', which is no command; write one of these: {known}"
        )))
    })
}

pub(crate) fn undeclared_erasure(kind: &'static str) -> Error {
    Error::Change { kind, message: "the command erases its entity, so list it in ERASING".to_owned() }
}

fn find_reference<'a>(schema: &'a Value, matches: &dyn Fn(&str) -> bool) -> Option<&'a str> {
    match schema {
        Value::Object(members) => {
            let own = members.get(REF).and_then(Value::as_str).filter(|name| matches(name));
            own.or_else(|| members.values().find_map(|member| find_reference(member, matches)))
        }
        Value::Array(items) => items.iter().find_map(|item| find_reference(item, matches)),
        _ => None,
    }
}
