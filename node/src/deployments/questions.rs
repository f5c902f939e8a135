//! The questions about a deployment that only stored entities can answer, and the words for their answers. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::views::release_view::Uses;

use crate::entity::Registry;
use crate::entity::family;
use crate::entity::script::{Change, Migrate, Terms};
use crate::rehearse::judge::{Conversion, Outline};

const UNCLAIMED: &str = "Berth claims stored values in the background, and other entities can take them until then. \
                         Existing duplicates stay, and `berth status` names them";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Whether the migration works, and its results fit into the named indexes.
    Migration,
    /// Whether the migration gives away parts of the deleted entities, which it converts only when they are undeleted. So they
    /// keep their state version, and every deployment asks that. Its findings count among those of [`Self::Migration`].
    Undeletion,
    /// Whether the kind's first `due` ever makes entities overdue.
    FirstTimers,
    /// The same for any later `due`.
    Timers,
    /// Whether `expiresAt` deletes entities at once. It may call any function, so every deployment asks that.
    Expiry,
    /// Whether the first child kind retires ids.
    Retiring,
    /// Whether the entities that need no migration fit into the named indexes.
    Indexes,
    /// Whether a newly unique field has values.
    Unique,
}

/// The result of asking one entity a question. It has none if the question does not concern it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tally {
    Fine,
    Harmed,
    /// Its migration fails, but the serving code has not migrated it either.
    StillFailing,
    /// Its migration gives a unique field another value. It has a second result beside this one.
    Rewritten,
    /// The proposed `due` or `expiresAt` fails for it.
    DueFails,
    /// Its migration puts a value nowhere. The value's pointer follows the name of the count.
    Dropped,
    /// Likewise, and a new field stays empty.
    Misplaced,
    /// Its migration gives end users more. The subject for `--accept` follows the name of the count.
    Disclosed,
}

impl Question {
    pub(super) const ALL: [Self; 8] = [
        Self::Migration,
        Self::Undeletion,
        Self::FirstTimers,
        Self::Timers,
        Self::Expiry,
        Self::Retiring,
        Self::Indexes,
        Self::Unique,
    ];

    /// The questions that a deployment raises, each with its kind.
    pub(super) fn between(before: &Registry, after: &Registry, terms: &Terms) -> Vec<(&'static str, Self)> {
        let mut all = Vec::new();
        for new in after.iter().filter(|kind| terms.may_have_entities(kind.name())) {
            let name = new.name();
            let Some(old) = before.get(name) else { continue };
            if after.serves_children(name) && !family::retires_ids(before, &**old) {
                all.push((name, Self::Retiring));
            }
            if new.unique().iter().any(|unique| old.unique().iter().all(|known| known.path() != unique.path())) {
                all.push((name, Self::Unique));
            }
            if old.state_version() == new.state_version()
                && !named_indexes(after, name).is_subset(&named_indexes(before, name))
            {
                all.push((name, Self::Indexes));
            }
            let Some((old, new)) = old.script().zip(new.script()) else { continue };
            let (old, new) = (old.definition(), new.definition());
            if new.state_version > 0 && new.migrate != Migrate::None {
                all.push((name, Self::Migration));
                all.extend(may_disclose(name, [before, after]).then_some((name, Self::Undeletion)));
            }
            if new.has_expiry() {
                all.push((name, Self::Expiry));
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
            Self::Undeletion => "undeletion",
            Self::FirstTimers => "first-timers",
            Self::Timers => "timers",
            Self::Expiry => "expiry",
            Self::Retiring => "retiring",
            Self::Indexes => "indexes",
            Self::Unique => "unique",
        };
        let tally = match tally {
            Tally::Fine => "fine",
            Tally::Harmed => "harmed",
            Tally::StillFailing => "still-failing",
            Tally::Rewritten => "rewritten",
            Tally::DueFails => "due-fails",
            Tally::Dropped => "dropped",
            Tally::Misplaced => "misplaced",
            Tally::Disclosed => "disclosed ",
        };
        format!("{kind} {question} {tally}")
    }

    /// The counts that every trial has.
    pub(super) fn counts(self, kind: &str) -> [String; 3] {
        [Tally::Fine, Tally::Harmed, Tally::StillFailing].map(|tally| self.count(kind, tally))
    }

    /// The name of the count of the entities that one index omits, or that have a value in one newly unique field.
    pub(super) fn count_of_member(self, kind: &str, member: &str) -> String {
        format!("{} {member}", self.count(kind, Tally::Harmed))
    }

    /// `kinds` are the serving and the proposed ones. A count that `uses` lacks is zero.
    pub(super) fn answers(self, kind: &str, kinds: [&Registry; 2], uses: &BTreeMap<String, Uses>) -> Vec<Change> {
        let prefix = self.count_of_member(kind, "");
        let of_members = uses.iter().filter_map(|(name, Uses { count, example, .. })| {
            let (member, example) = (name.strip_prefix(&prefix)?, example.as_ref()?);
            let entities = format!("{count} of the tried entities, such as {example}");
            Some(if self == Self::Unique {
                let text = format!("the newly unique field {member} has a value in {entities}. {UNCLAIMED}");
                Change::to_accept(kind, &format!("unique/{member}"), text)
            } else {
                let text = format!(
                    "the index {member} would omit {entities}, because an array is too large or a value has the wrong \
                     type. All commands that query it in their families would get 503"
                );
                Change::to_accept(kind, &format!("indexes/{member}"), text)
            })
        });

        let found = |tally| {
            let Uses { count, example, .. } = uses.get(&self.count(kind, tally))?;
            Some((count, example.as_ref()?))
        };
        let rewritten = found(Tally::Rewritten).map(|(count, example)| {
            let text = format!(
                "the migration changes a unique value in {count} of the tried entities, such as {example}. {UNCLAIMED}"
            );
            Change::to_accept(kind, "unique", text)
        });
        let failing = found(Tally::DueFails).map(|(count, example)| {
            if self == Self::Expiry {
                let text = format!(
                    "`expiresAt` fails for {count} of the tried entities, so their reads and commands would fail too. For example, {example}"
                );
                return Change::to_accept(kind, "failing-expiry", text);
            }
            let text = format!(
                "`due` fails for {count} of the tried entities, so their timers and commands would fail too. For example, {example}"
            );
            Change::warning(kind, text)
        });
        of_members
            .chain(self.answer(kind, kinds[1], uses))
            .chain(rewritten)
            .chain(failing)
            .chain(self.losses(kind, uses))
            .chain(self.disclosures(kind, kinds, uses))
            .collect()
    }

    fn is_partial(self, kind: &str, uses: &BTreeMap<String, Uses>) -> bool {
        uses.get(&self.count(kind, Tally::Harmed)).is_some_and(|uses| uses.is_partial)
    }

    /// An entity that was not tried may be the one whose migration shows something.
    fn disclosures(self, kind: &str, kinds: [&Registry; 2], uses: &BTreeMap<String, Uses>) -> Vec<Change> {
        let prefix = self.count(kind, Tally::Disclosed);
        let found = uses.iter().filter_map(|(name, Uses { count, example, .. })| {
            let subject = name.strip_prefix(&prefix)?;
            let entities = format!("{count} of the tried entities, such as {}", example.as_ref()?);
            let text = format!("after the migration of {entities}, {}", Conversion::text_of(subject));
            Some(Change::to_accept(kind, subject, text))
        });

        let [old, new] = kinds.map(|kinds| kinds.get(kind).map(|kind| kind.state_version()));
        let is_partial = self.is_partial(kind, uses) || Self::Undeletion.is_partial(kind, uses);
        let untried = (self == Self::Migration && is_partial && old != new && may_disclose(kind, kinds)).then(|| {
            let text = "not all entities could be tried in time, so the migration may show hidden data to end users";
            Change::to_accept(kind, "untried", text)
        });
        found.chain(untried).collect()
    }

    /// Removing a field is an ordinary use of a migration, so only a renaming that seems to have failed needs consent.
    fn losses(self, kind: &str, uses: &BTreeMap<String, Uses>) -> Vec<Change> {
        let [dropped, misplaced] = [Tally::Dropped, Tally::Misplaced].map(|tally| self.count(kind, tally));
        let each = uses.iter().filter_map(|(name, Uses { count, example, .. })| {
            let pointer = name.strip_prefix(&dropped).or_else(|| name.strip_prefix(&misplaced))?;
            let entities = format!("{count} of the tried entities, such as {}", example.as_ref()?);
            let text = format!("after the migration, the value at {pointer} appears nowhere in {entities}");
            Some(if name.starts_with(&misplaced) {
                let subject = format!("drop{}", pointer.replace("/*", ""));
                Change::to_accept(kind, &subject, format!("{text}, and a new field is empty"))
            } else {
                Change::warning(kind, text)
            })
        });
        each.collect()
    }

    /// The answer about the kind as a whole.
    fn answer(self, kind: &str, after: &Registry, uses: &BTreeMap<String, Uses>) -> Option<Change> {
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
                let is_queried = !named_indexes(after, kind).is_empty();
                return of_migration(kind, is_queried, fine.count, harmed, still_failing);
            }
            (Self::FirstTimers, Some(entity)) => Change::to_accept(kind, "timers", overdue(entity)),
            (Self::FirstTimers, None) if harmed.is_partial => {
                let text = format!("only {tried} entities could be tried in time, so `due` may make others overdue");
                Change::to_accept(kind, "timers", text)
            }
            (Self::Timers | Self::FirstTimers, example) => Change::warning(kind, overdue(example.as_ref()?)),
            (Self::Expiry, Some(entity)) => {
                let text = format!("`expiresAt` deletes {count} of {tried} tried entities at once, such as {entity}");
                Change::to_accept(kind, Change::EXPIRY, text)
            }
            (Self::Expiry, None) if harmed.is_partial => {
                let text =
                    format!("only {tried} entities could be tried in time, so `expiresAt` may delete others at once");
                Change::to_accept(kind, Change::EXPIRY, text)
            }
            // If the migration's own search is partial too, that has a warning already.
            (Self::Undeletion, _) if harmed.is_partial && !Self::Migration.is_partial(kind, uses) => {
                Change::warning(kind, "the migration could not be tried on all deleted entities in time")
            }
            (Self::Expiry, None) | (Self::Undeletion, _) => return None,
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
            (Self::Indexes | Self::Unique, _) if !harmed.is_partial => return None,
            (Self::Indexes, _) => Change::warning(
                kind,
                format!("the named indexes could be tried on only {tried} stored states; a rehearsal tries all"),
            ),
            (Self::Unique, _) => {
                let text =
                    format!("not all entities could be searched for values of a newly unique field. {UNCLAIMED}");
                Change::to_accept(kind, "unique", text)
            }
        })
    }
}

/// True if a migration from the serving kind to the proposed one can give anything away.
fn may_disclose(kind: &str, kinds: [&Registry; 2]) -> bool {
    let [before, after] = kinds.map(|kinds| kinds.get(kind).map(|kind| Outline::of(&**kind, kinds)));
    before.zip(after).is_some_and(|(before, after)| Conversion::may_disclose(&before, &after))
}

/// The hashes of the kind's indexes that decisions can query.
fn named_indexes(kinds: &Registry, kind: &str) -> BTreeSet<u64> {
    let all = kinds.indexes(kind).into_iter().flat_map(|indexes| indexes.iter());
    all.filter(|index| index.name.is_some()).map(|index| index.hash).collect()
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
        let questions =
            [Question::Migration, Question::FirstTimers, Question::Retiring, Question::Indexes, Question::Unique];
        assert_eq!(questions.map(consent), ["", "a/timers", "a/retire", "", "a/unique"]);
        assert_eq!(consent(Question::Expiry), "a/expiry");
    }
}
