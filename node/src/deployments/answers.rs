//! Words the counts of a trial. All harm that it has found needs consent, and so does a trial that has left entities out. Other changes
//! of states and times get a warning. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::views::release_view::Uses;

use super::questions::{Question, Tally, named_indexes};
use crate::entity::Registry;
use crate::entity::script::{Change, Loss};
use crate::rehearse::judge::{self, Conversion, DELETABLE, LATER_EXPIRY};

const UNCLAIMED: &str = "Berth claims stored values in the background, and other entities can take them until then. \
                         Existing duplicates stay, and `berth status` names them";

/// The counts of one question about one kind. One that `uses` lacks is zero.
struct Answer<'a> {
    kind: &'a str,
    question: Question,
    uses: &'a BTreeMap<String, Uses>,
}

/// `proposed` are the kinds that were tried.
pub(super) fn changes(
    questions: &[(&str, Question)],
    proposed: &Registry,
    uses: &BTreeMap<String, Uses>,
) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut unfinished = BTreeSet::<&str>::new();
    for &(kind, question) in questions {
        let answer = Answer { kind, question, uses };
        changes.extend(answer.changes(proposed));
        unfinished.extend(answer.of(Tally::Harmed).is_partial.then_some(kind));
    }

    let text = "not all entities could be tried in time, so the release may harm or expose others";
    changes.extend(unfinished.into_iter().map(|kind| Change::to_accept(kind, "untried", text)));
    changes
}

/// Nodes of release 0.7.0 skip the questions that they do not know, and still report their shards as tried.
pub(super) fn warning_of_older_nodes(questions: &[(&str, Question)], committed: ClusterVersion) -> Option<Change> {
    (!questions.is_empty() && committed < ClusterVersion::WIDER_TRIALS).then(|| {
        let text = format!(
            "the cluster has not finished its update, and nodes of release 0.7.0 find less in a trial. On their shards, the \
             release may lose values, move timers, weaken guards or show more to end users without a refusal. For a whole \
             trial, deploy once `berth status` shows cluster version {}",
            ClusterVersion::WIDER_TRIALS
        );
        Change { kind: None, text, is_warning: true, accept: None }
    })
}

/// The indexed fields that a kind's migration keeps in every entity. `None` if the trial has found no entity to migrate.
pub(super) fn kept_fields(kind: &str, uses: &BTreeMap<String, Uses>) -> Option<BTreeSet<String>> {
    let answer = Answer { kind, question: Question::Migration, uses };
    let [fine, harmed, failing] = [Tally::Fine, Tally::Harmed, Tally::StillFailing].map(|tally| answer.of(tally));
    if harmed.is_partial || harmed.count + failing.count > 0 {
        return Some(BTreeSet::new());
    }

    let prefix = answer.name(Tally::Kept);
    let in_all = uses.iter().filter(|(_, kept)| kept.count == fine.count);
    (fine.count > 0).then(|| in_all.filter_map(|(name, _)| name.strip_prefix(&prefix)).map(str::to_owned).collect())
}

impl Answer<'_> {
    fn changes(&self, proposed: &Registry) -> Vec<Change> {
        match self.question {
            Question::Migration => self.of_migration(proposed),
            Question::Undeletion => Vec::new(),
            Question::Values => self.of_values(),
            Question::Timers => self.of_timers(proposed),
            Question::Expiry => self.of_expiry(),
            Question::Guard => Vec::from_iter(
                self.harm(Tally::Harmed, DELETABLE, |entities| format!("`deletable` no longer protects {entities}")),
            ),
            Question::Retiring => vec![self.of_retiring()],
            Question::Indexes => self.of_indexes(),
            Question::Unique => self.each(&self.question.count_of_member(self.kind, ""), |field, entities| {
                let text = format!("the newly unique field {field} has a value in {entities}. {UNCLAIMED}");
                (format!("unique/{field}"), text)
            }),
        }
    }

    fn of_migration(&self, proposed: &Registry) -> Vec<Change> {
        let mut changes = self.of_indexes();
        changes.extend(self.of_failures(proposed));
        changes.extend(self.of_changed_states());
        changes.extend(self.harm(Tally::Rewritten, "unique", |entities| {
            format!("the migration changes a unique value in {entities}. {UNCLAIMED}")
        }));

        for tally in [Tally::Dropped, Tally::Misplaced] {
            changes.extend(self.each(&self.name(tally), |pointer, entities| {
                let text = format!("after the migration, the value at {pointer} appears nowhere in {entities}");
                (judge::subject_of_drop(pointer), text)
            }));
        }
        changes.extend(self.each(&self.name(Tally::Repeated), |pointer, entities| {
            (judge::subject_of_repetition(pointer), format!("in {entities}, {}", judge::text_of_repetition(pointer)))
        }));
        changes.extend(self.each(&self.name(Tally::Disclosed), |subject, entities| {
            (subject.to_owned(), format!("after the migration of {entities}, {}", Conversion::text_of(subject)))
        }));
        changes
    }

    /// Each place gets an example of its own, because an intended change would otherwise hide a slip beside it.
    fn of_changed_states(&self) -> Vec<Change> {
        let changed = self.of(Tally::Changed).count;
        if changed == 0 {
            return Vec::new();
        }

        let summary = format!("the migration changes {changed} of {} tried states", self.of(Tally::Fine).count);
        let prefix = format!("{} ", self.name(Tally::Changed));
        let places = self.uses.iter().filter_map(|(name, uses)| {
            Some(format!("it changes {} in {}", name.strip_prefix(&prefix)?, entities(uses)?))
        });
        [summary].into_iter().chain(places).map(|text| Change::warning(self.kind, text)).collect()
    }

    /// Entities that the serving code cannot migrate either must not hold up every later release.
    fn of_failures(&self, proposed: &Registry) -> Option<Change> {
        let mut failed = self.of(Tally::Harmed);
        let is_new = failed.count > 0;
        failed.add(self.of(Tally::StillFailing));

        let families = if named_indexes(proposed, self.kind).is_empty() {
            ""
        } else {
            " The kind has a named index, so all commands that query it in their families would get 503 too."
        };
        let text = format!(
            "the migration fails for {} of {} tried entities, which would refuse commands until it is repaired.{families} \
             For example, {}",
            failed.count,
            failed.count + self.of(Tally::Fine).count,
            failed.example?
        );
        Some(if is_new { Change::to_accept(self.kind, "migrate", text) } else { Change::warning(self.kind, text) })
    }

    fn of_values(&self) -> Vec<Change> {
        let of_loss = |loss| {
            self.each(&self.name(Tally::Lost(loss)), |pointer, entities| {
                (judge::subject_of_drop(pointer), format!("in {entities}, {}", judge::text_of_loss(loss, pointer)))
            })
        };
        [Loss::Unfilled, Loss::Forgettable].into_iter().flat_map(of_loss).collect()
    }

    fn of_timers(&self, proposed: &Registry) -> Vec<Change> {
        let script = proposed.get(self.kind).and_then(|kind| kind.script());
        let cause = if script.is_some_and(|it| it.definition().is_removed) { "removing the kind" } else { "`due`" };
        let all = [
            self.at_once("timers", |share, example| {
                format!("`due` makes {share} overdue, such as {example}, so their timers ring at once")
            }),
            self.harm(Tally::Earlier, "timers", |entities| format!("timers ring earlier for {entities}")),
            self.harm(Tally::Later, "timers", |entities| format!("timers ring later for {entities}")),
            self.harm(Tally::Cancelled, "timers", |entities| format!("{cause} drops the timers of {entities}")),
            self.warning(Tally::Delayed, "timers ring later for"),
            self.harm(Tally::Gained, "timers", |entities| {
                format!("`due` sets a timer where there was none for {entities}")
            }),
            self.harm(Tally::Replaced, "timers", |entities| format!("timers run another command for {entities}")),
            self.failing("failing-due", "`due`", "timers"),
        ];
        all.into_iter().flatten().collect()
    }

    fn of_expiry(&self) -> Vec<Change> {
        let all = [
            self.at_once(Change::EXPIRY, |share, example| {
                format!("`expiresAt` deletes {share} at once, such as {example}")
            }),
            self.harm(Tally::Earlier, Change::EXPIRY, |entities| format!("the expiry comes earlier for {entities}")),
            self.harm(Tally::Later, LATER_EXPIRY, |entities| {
                format!("the expiry comes later or never for {entities}, so end users keep their access")
            }),
            self.warning(Tally::Delayed, "the expiry comes later for"),
            self.warning(Tally::Lifted, "the expiry goes away for"),
            self.failing("failing-expiry", "`expiresAt`", "reads"),
        ];
        all.into_iter().flatten().collect()
    }

    /// `text` gets the share of the entities whose time has come, and an example.
    fn at_once(&self, subject: &str, text: impl FnOnce(&str, &str) -> String) -> Option<Change> {
        let Uses { count, example, .. } = self.of(Tally::Harmed);
        let share = format!("{count} of {} tried entities", count + self.of(Tally::Fine).count);
        Some(Change::to_accept(self.kind, subject, text(&share, &example?)))
    }

    fn failing(&self, subject: &str, function: &str, work: &str) -> Option<Change> {
        let Uses { count, example, .. } = self.of(Tally::DueFails);
        let text = format!(
            "{function} fails for {count} of the tried entities, so their {work} and commands would fail too. For example, {}",
            example?
        );
        Some(Change::to_accept(self.kind, subject, text))
    }

    fn of_retiring(&self) -> Change {
        let retires = "with its first child kind, the id of a deleted entity cannot be used again until it is erased";
        let Uses { count, example: Some(example), is_partial } = self.of(Tally::Harmed) else {
            return Change::warning(self.kind, retires);
        };

        let least = if is_partial { "at least " } else { "" };
        let ids = if count == 1 { "id that is" } else { "ids that are" };
        let text = format!("{retires}. That retires {least}{count} {ids} deleted now, such as {example}");
        Change::to_accept(self.kind, "retire", text)
    }

    fn of_indexes(&self) -> Vec<Change> {
        self.each(&self.question.count_of_member(self.kind, ""), |index, entities| {
            let text = format!(
                "the index {index} would omit {entities}, because an array is too large or a value has the wrong type. The \
                 queries that they might match would fail, and so would the commands that query it in their families"
            );
            (format!("indexes/{index}"), text)
        })
    }

    /// The change for one result, if an entity has it. `text` gets the words for those entities.
    fn harm(&self, tally: Tally, subject: &str, text: impl FnOnce(&str) -> String) -> Option<Change> {
        Some(Change::to_accept(self.kind, subject, text(&entities(&self.of(tally))?)))
    }

    /// Likewise for a result that needs no consent. The words for the entities follow `text`.
    fn warning(&self, tally: Tally, text: &str) -> Option<Change> {
        Some(Change::warning(self.kind, format!("{text} {}", entities(&self.of(tally))?)))
    }

    /// A change for each count whose name has this prefix. `word` gets the rest of the name and the words for the entities, and
    /// returns the subject for `--accept` and the text.
    fn each(&self, prefix: &str, word: impl Fn(&str, &str) -> (String, String)) -> Vec<Change> {
        let found =
            self.uses.iter().filter_map(|(name, uses)| Some(word(name.strip_prefix(prefix)?, &entities(uses)?)));
        found.map(|(subject, text)| Change::to_accept(self.kind, &subject, text)).collect()
    }

    fn of(&self, tally: Tally) -> Uses {
        self.uses.get(&self.name(tally)).cloned().unwrap_or_default()
    }

    fn name(&self, tally: Tally) -> String {
        self.question.count(self.kind, tally)
    }
}

fn entities(Uses { count, example, .. }: &Uses) -> Option<String> {
    Some(format!("{count} of the tried entities, such as {}", example.as_ref()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_trials_need_consent() {
        for question in Question::ALL {
            let uses = question.counts("a").map(|name| (name, Uses { is_partial: true, ..Uses::default() }));
            let changes = changes(&[("a", question)], &Registry::built_in(), &uses.into());
            let names: Vec<_> = changes.into_iter().filter_map(|change| change.accept).collect();
            assert_eq!(names, ["a/untried"], "{question:?}");
        }
    }

    #[test]
    fn trials_during_an_update_warn() {
        let questions = [("a", Question::Guard)];
        let warning = warning_of_older_nodes(&questions, ClusterVersion::FLOOR).unwrap();
        assert!(warning.is_warning && warning.accept.is_none());

        assert_eq!(warning_of_older_nodes(&questions, ClusterVersion::NEWEST), None);
        assert_eq!(warning_of_older_nodes(&[], ClusterVersion::FLOOR), None);
    }
}
