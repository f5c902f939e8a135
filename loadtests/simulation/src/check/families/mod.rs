//! Checks the commands of families: each is applied whole or not at all, they have one serial order (`serial`), a removed member
//! changes and reads nothing (`members`), and the feed has each of their events once. Pure.

mod members;
mod serial;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_json::json;

use crate::history::families::{Families, Outcome};
use crate::history::{History, Violation};

pub(crate) const WHOLE: &str = "a command changes all of its entities or none";
pub(crate) const SERIAL: &str = "the commands of a family are serializable";
pub(crate) const MEMBERS_WRITE: &str = "only members change a family";
pub(crate) const MEMBERS_READ: &str = "a removed member reads nothing later";
pub(crate) const FED_ONCE: &str = "the feed has each event of a group once";
pub(crate) const SWEPT: &str = "children are erased with their parent";
pub(crate) const ONLY_DELAYED: &str = "a passing obstacle only delays work";
pub(crate) const GUARDED: &str = "a removal asks the guards of waiting descendants";
pub(crate) const ERASED_ALIKE: &str = "an erasure does the same on every path";
pub(crate) const ANSWERED: &str = "commands of families are answered";

pub fn check(history: &History) -> Vec<Violation> {
    let seen = &history.families;
    // After a failure, the logs may be incomplete.
    if !seen.failures.is_empty() {
        return seen.failures.iter().map(|failure| Violation::new(ANSWERED, failure)).collect();
    }
    let of_firms = seen.episodes.iter().filter_map(|episode| episode.clone().err());
    [whole, serial::check, members::check, fed].iter().flat_map(|check| check(seen)).chain(of_firms).collect()
}

fn whole(seen: &Families) -> Vec<Violation> {
    let mut written = BTreeMap::<u64, Vec<&String>>::new();
    for (key, log) in &seen.logs {
        log.iter().for_each(|work| written.entry(work.number).or_default().push(key));
    }
    let mut violations = Vec::new();
    for command in seen.commands.iter().filter(|command| seen.logs.contains_key(&command.key)) {
        let (has, mut all) =
            (written.remove(&command.job.number).unwrap_or_default(), command.writes().collect::<Vec<_>>());
        all.sort();
        let is_right = match command.outcome {
            Outcome::Accepted if command.job.rejecter.is_some() => false,
            Outcome::Accepted if command.invoked >= seen.lost_at => has == all,
            Outcome::Accepted | Outcome::Unknown => has == all || has.is_empty(),
            Outcome::Rejected | Outcome::Refused => has.is_empty(),
        };
        if !is_right {
            violations.push(Violation::new(WHOLE, format!("{has:?} have the events of {command:?}")));
        }
    }
    let stray =
        |(number, keys)| Violation::new(WHOLE, format!("{keys:?} have events of {number}, which nobody has sent"));
    violations.extend(written.into_iter().map(stray));
    violations
}

fn fed(seen: &Families) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, log) in seen.logs.iter().filter(|_| !seen.partitions.is_empty()) {
        let fed = seen.fed(key);
        if json!(fed) != json!(log) {
            let (fed, logged) =
                (fed.iter().map(|data| data["number"].as_u64().unwrap_or(0)), log.iter().map(|work| work.number));
            let what = format!(
                "the reader has {:?} of {key}, and its log {:?}",
                fed.collect::<Vec<_>>(),
                logged.collect::<Vec<_>>()
            );
            violations.push(Violation::new(FED_ONCE, what));
        }
    }
    for (key, fed) in seen.unswept() {
        violations
            .push(Violation::new(SWEPT, format!("the feed of {key} does not end with one erasure: {}", json!(fed))));
    }
    for key in seen.closings.iter().filter(|it| it.invoked >= seen.lost_at).flat_map(|it| &it.readable) {
        violations.push(Violation::new(SWEPT, format!("{key} was read after the erasure of its organization")));
    }
    violations
}
