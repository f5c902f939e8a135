//! The questions about a deployment that only stored entities can answer, and the words for their answers. Pure.

use std::collections::BTreeMap;

use berth_shared::views::release_view::Uses;

use crate::entity::Registry;
use crate::entity::family;
use crate::entity::script::{Change, Migrate, Terms};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Whether the migration works.
    Migration,
    /// Whether the kind's first `due` ever makes entities overdue.
    FirstTimers,
    /// The same for any later `due`.
    Timers,
    /// Whether the first child kind retires ids.
    Retiring,
}

/// The result of asking one entity a question. It has none if the question does not concern it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tally {
    Fine,
    Harmed,
    /// Its migration fails, but the serving code has not migrated it either.
    StillFailing,
}

impl Question {
    pub(super) const ALL: [Self; 4] = [Self::Migration, Self::FirstTimers, Self::Timers, Self::Retiring];

    /// The questions that a deployment raises, each with its kind.
    pub(super) fn between(before: &Registry, after: &Registry, terms: &Terms) -> Vec<(&'static str, Self)> {
        let mut all = Vec::new();
        for new in after.iter().filter(|kind| terms.may_have_entities(kind.name())) {
            let name = new.name();
            let Some(old) = before.get(name) else { continue };
            if after.serves_children(name) && !family::retires_ids(before, &**old) {
                all.push((name, Self::Retiring));
            }
            let Some((old, new)) = old.script().zip(new.script()) else { continue };
            let (old, new) = (old.definition(), new.definition());
            if new.state_version > 0 && new.migrate != Migrate::None {
                all.push((name, Self::Migration));
            }
            if new.has_due() {
                all.push((name, if old.has_had_due() { Self::Timers } else { Self::FirstTimers }));
            }
        }
        all
    }

    /// The name of a count between nodes. No command has such a name.
    pub(super) fn count(self, kind: &str, tally: Tally) -> String {
        let question = match self {
            Self::Migration => "migration",
            Self::FirstTimers => "first-timers",
            Self::Timers => "timers",
            Self::Retiring => "retiring",
        };
        let tally = match tally {
            Tally::Fine => "fine",
            Tally::Harmed => "harmed",
            Tally::StillFailing => "still-failing",
        };
        format!("{kind} {question} {tally}")
    }

    pub(super) fn counts(self, kind: &str) -> [String; 3] {
        [Tally::Fine, Tally::Harmed, Tally::StillFailing].map(|tally| self.count(kind, tally))
    }

    /// `after` has the proposed kinds. A count that `uses` lacks is zero.
    pub(super) fn answer(self, kind: &str, after: &Registry, uses: &BTreeMap<String, Uses>) -> Option<Change> {
        let [fine, harmed, still_failing] = self.counts(kind).map(|name| uses.get(&name).cloned().unwrap_or_default());
        let (count, tried) = (harmed.count, fine.count + harmed.count);
        let overdue = |entity| {
            format!(
                "`due` makes {count} of {tried} tried entities overdue, such as {entity}, so their timers ring at once"
            )
        };
        let retires = "with its first child kind, the id of a deleted entity cannot be used again until it is erased";
        Some(match (self, &harmed.example) {
            (Self::Migration, _) => {
                let is_queried = after.indexes(kind).is_some_and(|all| all.iter().any(|index| index.name.is_some()));
                return of_migration(kind, is_queried, fine.count, harmed, still_failing);
            }
            (Self::FirstTimers, Some(entity)) => Change::to_accept(kind, "timers", overdue(entity)),
            (Self::FirstTimers, None) if harmed.is_partial => {
                let text = format!("only {tried} entities could be tried in time, so `due` may make others overdue");
                Change::to_accept(kind, "timers", text)
            }
            (Self::Timers | Self::FirstTimers, example) => Change::warning(kind, overdue(example.as_ref()?)),
            (Self::Retiring, Some(entity)) => {
                let least = if harmed.is_partial { "at least " } else { "" };
                let ids = if count == 1 { "id that is" } else { "ids that are" };
                let text = format!("{retires}. That retires {least}{count} {ids} deleted now, such as {entity}");
                Change::to_accept(kind, "retire", text)
            }
            (Self::Retiring, None) if harmed.is_partial => Change::to_accept(
                kind,
                "retire",
                format!("{retires}, and not all ids could be searched for deleted ones"),
            ),
            (Self::Retiring, None) => Change::warning(kind, retires),
        })
    }
}

/// If decisions can query the kind, one failing entity stops commands of its whole family, so any failure needs consent.
fn of_migration(kind: &str, is_queried: bool, migrated: u64, mut failed: Uses, still_failing: Uses) -> Option<Change> {
    let is_broken = migrated == 0 && failed.count > 0;
    failed.add(still_failing);
    let (count, tried) = (failed.count, failed.count + migrated);
    let Some(example) = failed.example else {
        let text = format!("the migration could be tried on only {tried} stored states in time; a rehearsal tries all");
        return failed.is_partial.then(|| Change::warning(kind, text));
    };
    let families = if is_queried {
        " The kind has a named index, so all commands that query it in their families would get 503 too."
    } else {
        ""
    };
    let text = format!(
        "the migration fails for {count} of {tried} tried entities, which would refuse commands until it is repaired.{families} \
         For example, {example}"
    );
    Some(if is_broken || is_queried { Change::to_accept(kind, "migrate", text) } else { Change::warning(kind, text) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_trials_are_never_silent() {
        let consent = |question: Question| {
            let uses = question.counts("a").map(|name| (name, Uses { is_partial: true, ..Uses::default() }));
            question.answer("a", &Registry::built_in(), &uses.into()).unwrap().accept.unwrap_or_default()
        };
        let questions = [Question::Migration, Question::FirstTimers, Question::Retiring];
        assert_eq!(questions.map(consent), ["", "a/timers", "a/retire"]);
    }
}
