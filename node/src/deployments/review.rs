//! Words the changes of a submission that depend on the running cluster, and finds those that lack consent. Pure.

use std::collections::BTreeMap;
use std::slice;

use berth_shared::views::release_view::{self, Uses};

use super::questions::{Question, Tally};
use super::uses::{ALL_BODIES, BODIES};
use crate::entity::script::{Change, History, Manifest, Terms};

/// The changes that can strand messages, timers or calls. The error lists the names to count, if `uses` lacks one. With
/// `tries_timers`, the trial counts the timers, and so reaches all of them.
pub(super) fn of_commands(
    [before, after]: [&Manifest; 2],
    uses: &BTreeMap<String, Uses>,
    tries_timers: bool,
) -> Result<Vec<Change>, Vec<String>> {
    let (lost, stricter): (Vec<_>, _) = (after.lost_commands(before).collect(), after.stricter_commands(before));
    let scope = if tries_timers { BODIES } else { "" };
    let mut names: Vec<_> = lost.iter().map(|(kind, command)| format!("{kind}/{command}{scope}")).collect();
    names.extend(stricter.iter().map(|(kind, command)| format!("{kind}/{command}{BODIES}")));
    let ignoring = after.commands_that_ignore_fields(before);
    names.extend(ignoring.iter().map(|(kind, command)| format!("{kind}/{command}{BODIES}")));
    let is_removed = |kind: &str| after.kinds.get(kind).is_some_and(|it| it.is_removed);
    let removed: Vec<_> = before.kinds.iter().filter(|(kind, it)| !it.is_removed && is_removed(kind)).collect();
    names.extend(removed.iter().map(|(kind, _)| format!("{kind}/{ALL_BODIES}")));
    let found: Option<Vec<&Uses>> = names.iter().map(|name| uses.get(name)).collect();
    let found = found.ok_or(names)?;
    let (of_lost, rest) = found.split_at(lost.len());
    let (of_stricter, rest) = rest.split_at(stricter.len());
    let (of_ignoring, of_removed) = rest.split_at(ignoring.len());
    let ignoring = ignoring.into_iter().zip(of_ignoring).filter_map(|((kind, command), uses)| {
        let text = format!("the command {command} ignores fields that it had, and {}", affected(uses, "lose values")?);
        Some(Change::to_accept(kind, &format!("commands/{command}"), text))
    });
    let lost = lost.into_iter().zip(of_lost).map(|((kind, command), found)| {
        let mut all = (*found).clone();
        let timers = uses.get(&(Question::Timers.count(kind, Tally::Stranded) + command)).filter(|_| tries_timers);
        all.add(timers.cloned().unwrap_or_default());
        of_lost_command((kind, command), &all)
    });
    let stricter =
        stricter.into_iter().zip(of_stricter).filter_map(|(command, uses)| of_stricter_command(command, uses));
    let removed = removed.into_iter().zip(of_removed).filter_map(|((kind, _), uses)| {
        Some(Change::warning(kind, format!("its commands go away, and {}", affected(uses, "be parked")?)))
    });
    Ok(lost.chain(stricter).chain(ignoring).chain(removed).collect())
}

fn of_lost_command((kind, command): (&str, &str), Uses { count, example, is_partial }: &Uses) -> Change {
    let (gone, least) = (format!("the command {command} goes away"), if *is_partial { "at least " } else { "" });
    let text = match (example.as_deref().map(str::escape_debug), count) {
        (Some(entity), 1) => format!("{gone}, but a message, timer or call for {entity} still names it"),
        (Some(entity), _) => {
            format!("{gone}, but {least}{count} messages, timers or calls still name it, such as one for {entity}")
        }
        (None, _) if *is_partial => {
            format!("{gone}, and not all messages, timers and calls could be searched for it")
        }
        (None, _) => return Change::warning(kind, gone),
    };
    Change::to_accept(kind, &format!("commands/{command}"), text)
}

/// `None` if nothing waits for the command.
fn of_stricter_command((kind, command): (&str, &str), uses: &Uses) -> Option<Change> {
    let text =
        format!("the command {command} refuses bodies that it took before, and {}", affected(uses, "be parked")?);
    Some(Change::to_accept(kind, &format!("commands/{command}"), text))
}

/// The clause about the results and messages that may have this fate; `None` if there are none.
fn affected(Uses { count, example, is_partial }: &Uses, fate: &str) -> Option<String> {
    let least = if *is_partial { "at least " } else { "" };
    Some(match (example.as_deref().map(str::escape_debug), count) {
        (Some(entity), 1) => format!("a pending result or message for {entity} may {fate}"),
        (Some(entity), _) => {
            format!("{least}{count} pending results or messages may {fate}, such as one for {entity}")
        }
        (None, _) if *is_partial => "not all calls and messages could be searched".to_owned(),
        (None, _) => return None,
    })
}

/// The changes as the caller gets them, by kind. Only those that still need consent keep their names.
pub(super) fn judged(
    mut changes: Vec<Change>,
    terms: &Terms,
    accepted: &[String],
    history: Option<&History>,
) -> Vec<release_view::Change> {
    let spender_of = |accepted: &str| history?.spender_of(accepted);
    let (valid, spent): (Vec<_>, Vec<_>) = accepted.iter().cloned().partition(|it| spender_of(it).is_none());

    changes.sort_by(|one, other| one.kind.cmp(&other.kind));
    let judge = |Change { kind, text, is_warning, accept }| {
        let accept = accept.filter(|name: &String| !terms.only_warns(name) && !Change::is_accepted(name, &valid));
        let covers = |spent: &&String| accept.iter().any(|name| Change::is_accepted(name, slice::from_ref(spent)));
        let text = match spent.iter().find(covers).and_then(|spent| Some((spent, spender_of(spent)?))) {
            Some((spent, number)) => format!(
                "{text}. The consent {spent} has counted for deployment {number}, so this one needs `berth rollback` or \
                 `berth deploy`"
            ),
            None => text,
        };
        release_view::Change { kind, text, warning: is_warning, accept }
    };
    changes.into_iter().map(judge).collect()
}
