//! Asks the guards of a removal, which are the kinds' functions `deletable`.
//!
//! Every removal but a forced one asks the guards of all descendants. Their number has no bound, so a [survey](super::surveys) asks
//! them beforehand, and the decision asks only those of which the survey is not sure. The entity's own guard is asked by a client's
//! deletion or erasure, and by its expiry. A kind's own decision speaks for its guard, except that it erases against it during no wait.

use berth_node_entity::erased::{self, Kind, Rejected, State};
use berth_node_entity::family::{self, ENTITIES_MAX, Life, NOT_DELETABLE};
use berth_shared::key::EntityKey;
use berth_shared::running;

use crate::executor::basis::Basis;
use crate::executor::command::{Action, Command};
use crate::executor::family::kin::Kin;
use crate::executor::family::surveys::{ASKING, guarded_kinds, is_below};
use crate::executor::migration_step::Step;
use crate::executor::undecided::{Missing, Stop, Undecided};
use crate::executor::verdict::{Change, Seen, Verdict, View};

/// Limit on the times that one attempt waits for surveys.
const SURVEYS_MAX: usize = 8;

/// The refusal of a guard.
pub(in crate::executor) struct Objection {
    rejected: Rejected,
    /// Set if a script has failed to answer.
    failure: Option<Box<erased::Error>>,
}

impl Objection {
    pub(in crate::executor) fn into_verdict(self, view: &View) -> Verdict {
        Verdict { guard_failure: self.failure, ..Verdict::rejected(view, self.rejected) }
    }
}

impl From<Rejected> for Objection {
    fn from(rejected: Rejected) -> Self {
        Self { rejected, failure: None }
    }
}

/// Asks the guard of the entity that a client deletes or erases.
pub(in crate::executor) fn ask_own(view: &View, command: &Command) -> Result<Option<Objection>, Stop> {
    if !matches!(command.action, Action::Delete | Action::Erase) || command.is_forced() {
        return Ok(None);
    }
    ask((&command.key, &*command.kind, view), command, family::refuse_deletion)
}

impl Kin<'_> {
    /// Asks the other guards of the entities that a verdict would remove. [`check_guards`] makes sure that it has missed none.
    pub(in crate::executor) fn ask_guards(
        &mut self,
        view: &View,
        command: &Command,
        verdict: &Verdict,
    ) -> Result<Option<Objection>, Stop> {
        for removal in command.changes(view, verdict).filter(|change| change.removes() && !command.is_forced()) {
            let Change { key, kind, before, .. } = removal;
            if removal.verdict.erases()
                && command.facts().is_waiting(key)
                && let Some(objection) = ask((key, kind, before), command, family::refuse_taking)?
            {
                return Ok(Some(objection));
            }
            if let Some(objection) = self.ask_below(key, command, Some((view, verdict)))? {
                return Ok(Some(objection));
            }
        }
        Ok(None)
    }

    /// Asks the descendants of `top` that the decision has seen, and as many of the survey's suspects as fit into its group.
    /// `decided` has the command's own entity and its verdict, unless `top` expires.
    pub(in crate::executor) fn ask_below(
        &mut self,
        top: &EntityKey,
        command: &Command,
        decided: Option<(&View, &Verdict)>,
    ) -> Result<Option<Objection>, Stop> {
        let guarded: Vec<_> = guarded_kinds(self.registry, top).collect();
        if guarded.is_empty() {
            return Ok(None);
        }

        let mut keys = (self.suspects)(top);
        let known = self.seen.iter().map(|seen| &seen.key).chain(decided.map(|_| &command.key));
        let further: Vec<_> = known.filter(|key| !keys.contains(key)).cloned().collect();
        keys.extend(further);
        keys.retain(|key| guarded.contains(&key.kind()) && is_below(key, top));

        for key in &keys {
            let change = decided.and_then(|(view, verdict)| command.changes(view, verdict).find(|it| it.key == key));
            let has_room = 1 + self.seen.len() < ENTITIES_MAX || self.seen.iter().any(|seen| seen.key == *key);
            let objection = match (change, decided) {
                (Some(Change { kind, before, verdict, .. }), _) => ask(
                    (key, kind, &View::after(before.version, verdict, Life::Erased)),
                    command,
                    family::refuse_taking,
                )?,
                (None, Some((view, _))) if *key == command.key => {
                    ask((key, &*command.kind, view), command, family::refuse_taking)?
                }
                (None, _) if has_room => {
                    let Seen { kind, view, .. } = self.see(key)?.clone();
                    ask((key, &*kind, &view), command, family::refuse_taking)?
                }
                (None, _) => None,
            };
            if objection.is_some() {
                return Ok(objection);
            }
        }
        Ok(None)
    }
}

/// Has a removal decided again, unless the guard of each descendant has agreed in a survey or in the decision itself.
pub(in crate::executor) fn check_guards(
    basis: &Basis,
    view: &View,
    command: &Command,
    verdict: &Verdict,
) -> Result<(), Undecided> {
    if command.is_forced() && !matches!(command.action, Action::Expire) {
        return Ok(());
    }

    let is_asked = |key: &EntityKey| *key == command.key || verdict.relatives.iter().any(|it| it.seen.key == *key);
    let is_open = |key: &&EntityKey| {
        guarded_kinds(&basis.families.registry, key).next().is_some() && !basis.surveys.is_settled(key, is_asked)
    };
    let removed = command.changes(view, verdict).filter(Change::removes).map(|change| change.key);
    let open: Vec<_> = removed.filter(is_open).cloned().collect();
    match open.is_empty() {
        true => Ok(()),
        false if command.facts().surveys() >= SURVEYS_MAX => Err(Undecided::Delayed(ASKING)),
        false => Err(Undecided::Missing(Missing::Surveys(open))),
    }
}

/// A script's guard that cannot answer says no. An unreadable entity in Rust is not asked, so that it can be erased.
pub(in crate::executor) fn ask(
    (key, kind, view): (&EntityKey, &dyn Kind, &View),
    command: &Command,
    refuse: impl FnOnce(&dyn Kind, Life, &State) -> Result<Option<Rejected>, erased::Error>,
) -> Result<Option<Objection>, Stop> {
    let unanswered = |failure| {
        let detail = format!(
            "deletable of the kind {} cannot answer, because it fails or cannot use the stored state; repair the kind, or have an \
             admin send DELETE with force=true",
            kind.name()
        );
        Ok(Some(Objection { rejected: Rejected { reason: NOT_DELETABLE, detail }, failure }))
    };
    match kind.script() {
        _ if view.life != Life::Exists || !kind.has_guard() => Ok(None),
        None if !view.is_readable => Ok(None),
        Some(_) if !view.is_readable || command.facts().is_unmigrated(key) => unanswered(None),
        Some(script) if Step::of(script, &view.state) == Step::Replay => Err(Stop::GuardOutdated(key.clone())),
        script => match running::within(key, || refuse(kind, view.life, &view.state)) {
            Err(error) if script.is_some() && !error.is_passing() => unanswered(Some(Box::new(error))),
            answer => Ok(answer?.map(Objection::from)),
        },
    }
}
