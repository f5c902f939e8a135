//! Refuses a deployment that the nodes of an earlier release could not run, while the cluster may still have such nodes. Pure.

use serde_json::Value;

use berth_types::decimal;

use super::manifest::{Callers, Rule};
use super::{Definition, Failure, Manifest, Modules, Terms};
use crate::cron::ZONE_PREFIX;
use crate::violations::has_member;
use crate::{Registry, family};

/// Refuses what the nodes of release 0.2.0 cannot read, or would ignore.
pub(super) fn refuse_new_features(manifest: &Manifest) -> Result<(), Failure> {
    for (name, definition) in &manifest.kinds {
        let is_new = |rule: &Rule| matches!(rule.callers(), Callers::All(_) | Callers::ClaimIn(..));
        let feature = match definition {
            _ if name.contains('.') => "has a parent",
            Definition { erasing, .. } if !erasing.is_empty() => "has `erasing`",
            Definition { presence: Some(_), .. } => "has `presence`",
            Definition { broadcasts, .. } if !broadcasts.is_empty() => "has `broadcasts`",
            Definition { access, .. } if access.iter().any(is_new) => {
                "has a rule with several conditions, or with a claim in a field"
            }
            _ => continue,
        };
        let message = format!("the kind {name} {feature}, which needs cluster version 19; finish the upgrade first");
        return Err(Failure::invalid(message).at(definition.place.clone()));
    }
    Ok(())
}

/// Refuses code that uses the members which `context` has gained since release 0.3.0. It reads only the source, so it cannot find
/// every use. One that it misses fails its command.
///
/// `described` is the engine's description of the kinds, with what `js/definition.js` has found in their `decide`.
pub(super) fn refuse_new_calls(manifest: &Manifest, described: &str, modules: &Modules) -> Result<(), Failure> {
    let refusal = |user: String, member: &str| {
        let advice = "that needs release 0.4.0, so finish the upgrade of the cluster first";
        Failure::invalid(format!("{user} uses context.{member}; {advice}"))
    };
    for (name, kind) in serde_json::from_str::<Vec<(String, Value)>>(described).unwrap_or_default() {
        if let Some(member) = kind["newerCall"].as_str() {
            let place = manifest.kinds.get(&name).and_then(|kind| kind.place.clone());
            return Err(refusal(format!("the kind {name}"), member).at(place));
        }
    }
    // Unlike the other names, this one is rare enough to be searched for in helper functions too.
    let has_try_run =
        |source: &str| source.split(|it: char| !it.is_alphanumeric() && it != '_').any(|it| it == "tryRun");
    match modules.iter().find(|(_, source)| has_try_run(source)) {
        Some((path, _)) => Err(refusal(path.clone(), "tryRun")),
        None => Ok(()),
    }
}

/// Refuses the bounds of decimals, which nodes of release 0.4.0 would ignore, and their division, which those lack. A
/// division under another name is not found, and fails its command there.
pub(super) fn refuse_new_decimals(manifest: &Manifest, modules: &Modules) -> Result<(), Failure> {
    let refusal = |cause: String| {
        Failure::invalid(format!("{cause}; that needs release 0.5.0, so finish the upgrade of the cluster first"))
    };

    for (name, definition) in &manifest.kinds {
        let all = serde_json::to_value(definition).unwrap_or_default();
        if has_member(&all, &|keyword, _| matches!(keyword, decimal::MINIMUM | decimal::MAXIMUM)) {
            return Err(refusal(format!("the kind {name} has a decimal with a bound")).at(definition.place.clone()));
        }
    }

    // A bundler appends numbers to the names of imports.
    let divides = |source: &str| {
        source.split("decimal").skip(1).any(|rest| rest.trim_start_matches(char::is_numeric).starts_with(".divide("))
    };
    match modules.iter().find(|(_, source)| divides(source)) {
        Some((path, _)) => Err(refusal(format!("{path} uses decimal.divide"))),
        None => Ok(()),
    }
}

/// Refuses schedules with a time zone, which nodes of release 0.6.0 cannot parse. One that comes from a command's body is not
/// found, and fails its command there.
pub(super) fn refuse_zoned_schedules(modules: &Modules) -> Result<(), Failure> {
    let Some((path, _)) = modules.iter().find(|(_, source)| source.contains(ZONE_PREFIX)) else { return Ok(()) };
    Err(Failure::invalid(format!(
        "{path} gives a schedule a time zone with {ZONE_PREFIX}; that needs release 0.7.0, so finish the upgrade of the \
         cluster first"
    )))
}

/// Refuses the members of a kind that release 0.5.0 lacks, while one of its nodes may have to load the code.
pub(super) fn refuse_newest_members(manifest: &Manifest) -> Result<(), Failure> {
    for (name, kind) in &manifest.kinds {
        let members = [("`shownPast`", kind.shown_past.is_some()), ("`expiresAt`", kind.has_expiry())];
        if let Some((member, _)) = members.into_iter().find(|(_, is_used)| *is_used) {
            let message = format!(
                "the kind {name} has {member}; that needs release 0.6.0, so finish the upgrade of the cluster first"
            );
            return Err(Failure::invalid(message).at(kind.place.clone()));
        }
    }
    Ok(())
}

/// Refuses `forgetAfter` for a kind whose ids retire, while a node of release 0.5.0 may have to load the code.
pub(super) fn check_forgetting_of_retired_ids(registry: &Registry, name: &str, terms: &Terms) -> Result<(), String> {
    if terms.lacks_hidden_past
        && registry
            .get(name)
            .is_some_and(|kind| kind.forget_after().is_some() && family::retires_ids(registry, &**kind))
    {
        return Err(format!(
            "the kind {name} has `forgetAfter`, and a parent or a rule for reading that names a field; that needs release \
             0.6.0, so finish the upgrade of the cluster first"
        ));
    }
    Ok(())
}

/// Refuses `forgetAfter` while a node of release 0.4.0 may have to load the code.
pub(super) fn refuse_forgetting(manifest: &Manifest) -> Result<(), Failure> {
    let Some((name, kind)) = manifest.kinds.iter().find(|(_, kind)| kind.forget_after.is_some()) else { return Ok(()) };
    let message = format!(
        "the kind {name} has `forgetAfter`; that needs release 0.5.0, so finish the upgrade of the cluster first"
    );
    Err(Failure::invalid(message).at(kind.place.clone()))
}
