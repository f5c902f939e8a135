//! Finds the declarations that have protected stored data, and that a release drops or weakens. Pure.

use super::exposure::HIDDEN;
use crate::outline::{Outline, names};
use crate::view::View;

/// The subject for `--accept` of an expiry that comes later, or never.
pub const LATER_EXPIRY: &str = "later-expiry";
/// Likewise of a guard that allows more.
pub const DELETABLE: &str = "deletable";

/// Each loss with its subject for `--accept`, and its sentence.
pub(super) fn lost(before: &Outline, after: &Outline) -> Vec<(String, String)> {
    // A removed kind grants nothing, not even to the roles that everybody has. But its guard no longer runs.
    if after.is_removed() {
        let text =
            "without the kind's `deletable`, the entities that it protects could be removed, also with their parents";
        let loses_guard = !before.is_removed() && before.has_had_guard();
        return Vec::from_iter(loses_guard.then(|| (DELETABLE.to_owned(), text.to_owned())));
    }

    let has_shown_past = before.has_readers() && !before.hides_past;
    let all = [
        (!has_shown_past && !after.hides_past && after.has_readers(), "past", "end users would newly see past states"),
        (
            before.expires && !after.expires && after.family_has_users,
            LATER_EXPIRY,
            "without `expiresAt`, end users would keep their access to entities that were to expire",
        ),
        (
            keeps_longer(before, after) && shows_history(after),
            "longer-retention",
            "end users would go on seeing history that the retention was to remove",
        ),
        (
            before.has_had_rules() && after.shown.is_null(),
            "no-rules",
            "without access rules, a role in `default_roles` or `anonymous_roles` would open all entities with all their fields",
        ),
        (
            before.has_had_guard() && !after.has_had_guard(),
            DELETABLE,
            "without `deletable`, clients could delete and erase the entities that it protects",
        ),
    ];
    let lost =
        all.into_iter().filter(|(applies, ..)| *applies).map(|(_, name, text)| (name.to_owned(), text.to_owned()));

    let erasing = after.erasing().filter(|command| before.erasing().all(|old| old != *command)).map(|command| {
        let text = format!("the command {command:?} could newly erase its entity and all below it, for good");
        (format!("erasing/{command}"), text)
    });
    lost.chain(erasing).collect()
}

fn keeps_longer(before: &Outline, after: &Outline) -> bool {
    let is_longer = |old: Option<u64>, new: Option<u64>| old.is_some_and(|old| new.is_none_or(|new| new > old));
    is_longer(before.keeps_seconds, after.keeps_seconds) || is_longer(before.keeps_events, after.keeps_events)
}

fn shows_history(outline: &Outline) -> bool {
    let has_events = |view: &View<'_>| names(&view.after["events"]).any(|name| name != HIDDEN);
    outline.has_readers() && (!outline.hides_past || View::all(outline, outline).iter().any(has_events))
}
