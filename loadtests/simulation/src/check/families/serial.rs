//! Looks for a serial order of the commands that have events.
//!
//! Each event says whose write it has seen in its own entity, and in each relative that it has read. So the command comes after that
//! writer, and before the next writer of that entity. It also comes after every command that was acknowledged before it was sent.
//! An order that meets all of this exists exactly if these dependencies have no cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::SERIAL;
use crate::history::Violation;
use crate::history::families::Families;

/// For each command, those that must come before it.
type Earlier = BTreeMap<u64, BTreeSet<u64>>;

pub(super) fn check(seen: &Families) -> Vec<Violation> {
    let earlier = match dependencies(seen) {
        Ok(earlier) => earlier,
        Err(what) => return vec![Violation::new(SERIAL, what)],
    };
    let Some(cycle) = cycle(earlier) else { return Vec::new() };
    let commands: Vec<_> = cycle.into_iter().filter_map(|number| seen.command(number)).collect();
    vec![Violation::new(
        SERIAL,
        format!("each of these comes after the next, and the last after the first: {commands:?}"),
    )]
}

fn dependencies(seen: &Families) -> Result<Earlier, String> {
    let mut earlier = Earlier::new();
    for (own, work) in seen.logs.iter().flat_map(|(key, log)| log.iter().map(move |work| (key, work))) {
        earlier.entry(work.number).or_default();
        for (key, &writer) in &work.saw {
            let log = seen.logs.get(key).map_or(&[][..], Vec::as_slice);
            let place = log.iter().position(|it| it.number == writer).map(|place| place + 1);
            let Some(place) = place.or((writer == 0).then_some(0)) else {
                return Err(format!("{} has seen {writer} in {key}, whose log lacks that command", work.number));
            };
            let next = log.get(place).map(|next| next.number);
            if key == own && next != Some(work.number) {
                return Err(format!(
                    "{} was decided on {writer} in {key}, whose log goes on with {next:?}",
                    work.number
                ));
            }
            earlier.entry(work.number).or_default().extend(Some(writer).filter(|writer| *writer != 0));
            if let Some(next) = next.filter(|next| *next != work.number) {
                earlier.entry(next).or_default().insert(work.number);
            }
        }
    }
    let applied: Vec<_> = earlier.keys().filter_map(|number| seen.command(*number)).collect();
    for command in &applied {
        let before = applied.iter().filter(|other| other.completed < command.invoked && other.org() == command.org());
        earlier.entry(command.job.number).or_default().extend(before.map(|other| other.job.number));
    }
    Ok(earlier)
}

/// Takes away commands that wait for no other. If some are left, each waits for another of them, which leads into a cycle.
fn cycle(mut earlier: Earlier) -> Option<Vec<u64>> {
    // Numbers rise with time, so the search mostly ends at one of the first.
    let waits_for =
        |earlier: &Earlier, number: &u64| earlier[number].iter().rev().copied().find(|it| earlier.contains_key(it));
    while let Some(free) = earlier.keys().copied().find(|number| waits_for(&earlier, number).is_none()) {
        earlier.remove(&free);
    }
    let mut path = vec![*earlier.keys().next()?];
    loop {
        let next = waits_for(&earlier, path.last()?)?;
        if let Some(place) = path.iter().position(|number| *number == next) {
            return Some(path.split_off(place));
        }
        path.push(next);
    }
}
