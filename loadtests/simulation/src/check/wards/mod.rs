//! Checks that the commands of a ward are serializable, with every answer of `query` and `try_run`. Pure.
//!
//! A shard gives its records rising times, so the events tell the order in which the accepted commands were committed. The check
//! replays them in that order on a `model`, which must write the same events. A rejected command has no events. So the model must
//! reject it alike at some place of that order between its request and its response.

mod model;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::history::wards::{Command, Wards};
use crate::history::{History, Violation};
use model::{Model, Written};

pub(crate) const SERIAL_ANSWERS: &str = "queries in decisions are serializable";
const ANSWERED: &str = "commands with queries are answered";

pub fn check(history: &History) -> Vec<Violation> {
    let seen = &history.wards;
    // After a failure, the logs may be incomplete.
    if !seen.failures.is_empty() {
        return seen.failures.iter().map(|failure| Violation::new(ANSWERED, failure)).collect();
    }
    replay(seen).err().map(|what| Violation::new(SERIAL_ANSWERS, what)).into_iter().collect()
}

/// Returns the first difference, because all later ones may follow from it.
fn replay(seen: &Wards) -> Result<(), String> {
    let committed = committed(seen)?;
    // The ward before each committed command, and after the last.
    let mut models = vec![Model::default()];
    for (place, (command, written)) in committed.iter().enumerate() {
        if let Some((later, _)) = committed[place..].iter().find(|(later, _)| later.completed < command.invoked) {
            return Err(format!("{command:?} is committed before {later:?}, which was answered before it was sent"));
        }
        let mut model = models[place].clone();
        let expected = model.attempt(&command.id, &command.job).map(by_entity);
        if expected.as_ref() != Ok(written) {
            return Err(format!("it has written {written:?}, and a serial run gives {expected:?}: {command:?}"));
        }
        models.push(model);
    }
    for command in seen.commands.iter().filter(|command| command.rejection.is_some()) {
        let first = committed.iter().rposition(|(it, _)| it.completed < command.invoked).map_or(0, |place| place + 1);
        let last = committed.iter().position(|(it, _)| it.invoked > command.completed).unwrap_or(committed.len());
        let outcome = |model: &Model| model.clone().attempt(&command.id, &command.job).err();
        let mut possible: Vec<_> = models[first..=last].iter().map(outcome).collect();
        if !possible.contains(&command.rejection) {
            possible.dedup();
            return Err(format!("a serial run gives one of the rejections {possible:?} for {command:?}"));
        }
    }
    Ok(())
}

/// The accepted commands in the order of their commits, with their events.
fn committed(seen: &Wards) -> Result<Vec<(&Command, Written)>, String> {
    let mut logged = BTreeMap::<u64, (u64, Written)>::new();
    for (id, log) in &seen.logs {
        for (time, work) in log {
            logged.entry(work.number).or_insert((*time, Vec::new())).1.push((id.clone(), work.clone()));
        }
    }
    let mut committed = BTreeMap::new();
    for command in seen.commands.iter().filter(|command| command.rejection.is_none()) {
        let (time, written) = logged.remove(&command.job.number).ok_or_else(|| format!("{command:?} has no events"))?;
        committed.insert((time, command.job.number), (command, written));
    }
    match logged.into_values().next() {
        Some((_, written)) => Err(format!("{written:?} are the events of no accepted command")),
        None => Ok(committed.into_values().collect()),
    }
}

/// Sorts events as the logs have them.
fn by_entity(mut written: Written) -> Written {
    written.sort_by(|(one, _), (other, _)| one.cmp(other));
    written
}
