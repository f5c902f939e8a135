//! Checks the rule that only members may write and read.
//!
//! Every change of the members writes both desks, and every other command writes at least one. So a desk's log tells exactly in
//! which *era* a command ran, which is the time from one change of the members to the next.

use std::collections::{BTreeMap, BTreeSet};

use super::{MEMBERS_READ, MEMBERS_WRITE};
use crate::family::{DESK, ORG};
use crate::history::Violation;
use crate::history::families::{Command, Families, Outcome};

struct Era<'a> {
    members: &'a [String],
    /// The command that began it.
    number: u64,
    /// It began no sooner, and ended no later, than these times.
    from: u64,
    until: u64,
}

pub(super) fn check(seen: &Families) -> Vec<Violation> {
    let orgs: BTreeSet<&str> = seen.commands.iter().map(Command::org).collect();
    orgs.into_iter().flat_map(|org| check_org(seen, org)).collect()
}

fn check_org(seen: &Families, org: &str) -> Vec<Violation> {
    let (eras, mut violations) = (eras(seen, org), Vec::new());
    let era_of = eras_of_commands(seen, org, &eras);
    for command in seen.commands.iter().filter(|command| command.org() == org) {
        let Some(user) = command.user else { continue };
        if era_of.get(&command.job.number).is_some_and(|era| !eras[*era].has(user)) {
            violations.push(Violation::new(MEMBERS_WRITE, format!("a stranger has run {command:?}")));
        }
        let mut possible = eras.iter().filter(|era| era.from <= command.completed && command.invoked <= era.until);
        // After a loss, the organization may be missing until its members are set again.
        let is_founded = |era: &Era<'_>| seen.command(era.number).is_some_and(|it| it.completed < command.invoked);
        if command.outcome == Outcome::Refused
            && command.invoked >= seen.lost_at
            && eras.first().is_some_and(is_founded)
            && possible.all(|era| era.has(user))
        {
            violations.push(Violation::new(MEMBERS_WRITE, format!("a member was refused: {command:?}")));
        }
    }
    for sighting in &seen.sightings {
        let writer = seen.command(sighting.number).filter(|it| it.org() == org && it.invoked >= seen.lost_at);
        // New members see the past, so any later era will do.
        let allows =
            |era: &Era<'_>| era.has(sighting.user) && era.from <= sighting.at && sighting.not_before <= era.until;
        if writer.is_some() && !era_of.get(&sighting.number).is_some_and(|era| eras[*era..].iter().any(allows)) {
            violations.push(Violation::new(MEMBERS_READ, format!("{sighting:?} shows {writer:?}")));
        }
    }
    violations
}

fn eras<'a>(seen: &'a Families, org: &str) -> Vec<Era<'a>> {
    let mut eras = Vec::<Era<'_>>::new();
    for work in seen.logs.get(&format!("{ORG}/{org}")).into_iter().flatten() {
        let (Some(members), Some(command)) = (&work.members, seen.command(work.number)) else { continue };
        if let Some(last) = eras.last_mut() {
            last.until = command.completed;
        }
        eras.push(Era { members, number: work.number, from: command.invoked, until: u64::MAX });
    }
    eras
}

/// The place in `eras` of each command that has written a desk.
fn eras_of_commands(seen: &Families, org: &str, eras: &[Era<'_>]) -> BTreeMap<u64, usize> {
    let (prefix, mut era_of) = (format!("{DESK}/{org}/"), BTreeMap::new());
    for (_, log) in seen.logs.iter().filter(|(key, _)| key.starts_with(&prefix)) {
        let mut era = None;
        for work in log {
            era = eras.iter().position(|era| era.number == work.number).or(era);
            era_of.extend(era.map(|era| (work.number, era)));
        }
    }
    era_of
}

impl Era<'_> {
    fn has(&self, user: &str) -> bool {
        self.members.iter().any(|member| member == user)
    }
}
