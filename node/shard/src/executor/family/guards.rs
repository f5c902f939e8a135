//! Asks the guards of a removal, which are the kinds' functions `deletable`. A client's deletion or erasure asks that of its entity.
//! Any removal asks those of the entities whose pending calls it would cut off. Other descendants are not asked, because their number
//! has no bound. An expiry asks guards only while its entity or a descendant waits for a call.

use std::collections::BTreeMap;

use bytes::Bytes;

use berth_node_entity::erased::{self, Kind, Rejected, State};
use berth_node_entity::family::{self, ENTITIES_MAX, Life, NOT_DELETABLE};
use berth_node_storage::record::RowSort;
use berth_shared::key::{EntityKey, is_ancestor_kind};
use berth_shared::planted::{self, Bug};
use berth_shared::running;

use crate::executor::agenda::calls;
use crate::executor::basis::Basis;
use crate::executor::command::{Action, Command};
use crate::executor::facts::Fact;
use crate::executor::family::kin::Kin;
use crate::executor::migration_step::Step;
use crate::executor::undecided::{Stop, Undecided};
use crate::executor::verdict::{Seen, Verdict, View};
use crate::state::agenda::{self, Removal};

/// The refusal of a guard.
pub(in crate::executor) struct Objection {
    rejected: Rejected,
    /// Set if a script has failed to answer.
    failure: Option<Box<erased::Error>>,
}

/// An entity that a decision changes.
struct Change<'a> {
    key: &'a EntityKey,
    kind: &'a dyn Kind,
    before: &'a View,
    verdict: &'a Verdict,
}

impl Objection {
    pub(in crate::executor) fn into_verdict(self, view: &View) -> Verdict {
        Verdict { guard_failure: self.failure, ..Verdict::rejected(view, self.rejected) }
    }
}

impl Change<'_> {
    fn removes(&self) -> bool {
        self.verdict.deleted && self.before.life == Life::Exists
    }
}

/// Asks the guard of the entity that a client deletes or erases. An entity of a removed kind needs no yes for that.
pub(in crate::executor) fn ask_own(view: &View, command: &Command) -> Result<Option<Objection>, Stop> {
    if !matches!(command.action, Action::Delete | Action::Erase) || command.is_forced() || lost_guard(&*command.kind) {
        return Ok(None);
    }
    ask((&command.key, &*command.kind, view), command, family::refuse_deletion)
}

impl Kin<'_> {
    /// Asks the guards of the entities with pending calls that the verdict would remove, as far as the command's facts name them.
    /// [`check_waiting`] makes sure that they name all.
    pub(in crate::executor) fn ask_waiting(
        &mut self,
        view: &View,
        command: &Command,
        verdict: &Verdict,
    ) -> Result<Option<Objection>, Stop> {
        let waiting = command.facts().waiting();
        if waiting.is_empty() || planted::is(Bug::DescendantsNotAsked) {
            return Ok(None);
        }
        let is_unseen = |key: &&EntityKey| **key != command.key && self.seen.iter().all(|seen| seen.key != **key);
        if 1 + self.seen.len() + waiting.iter().filter(is_unseen).count() > ENTITIES_MAX {
            return Err(Stop::TooManyWaiting);
        }
        let change_of = |key: &EntityKey| changes(view, command, verdict).find(|change| change.key == key);
        for key in waiting.iter().filter(|key| key.lineage().any(|it| change_of(&it).is_some_and(|it| it.removes()))) {
            let (kind, entity) = match change_of(key) {
                Some(change) if change.verdict.erases() => (change.kind, change.before.clone()),
                Some(change) => (change.kind, View::after(change.before.version, change.verdict, Life::Erased)),
                None if *key == command.key => (&*command.kind, view.clone()),
                None => self.see(key).map(|seen| (&*seen.kind, seen.view.clone()))?,
            };
            if let Some(objection) = ask((key, kind, &entity), command, family::refuse_while_waiting)? {
                return Ok(Some(objection));
            }
        }
        Ok(None)
    }

    /// Asks the guards that can hold back the expiry of this entity: those of the callers at or below it, and its own if there is
    /// such a caller. It knows only the callers in the command's facts, which [`check_callers`] completes.
    pub(in crate::executor) fn ask_before_expiry(
        &mut self,
        entity @ (key, ..): (&EntityKey, &dyn Kind, &View),
        command: &Command,
    ) -> Result<Option<Objection>, Stop> {
        let callers: Vec<_> = command.facts().callers_from(key).collect();
        if callers.is_empty() {
            return Ok(None);
        }

        let has_guard = |caller: &&EntityKey| self.registry.get(caller.kind()).is_some_and(|kind| may_object(&**kind));
        let guarded: Vec<_> = callers.iter().copied().filter(|caller| *caller != key).filter(has_guard).collect();
        if 1 + guarded.len() > ENTITIES_MAX {
            let detail = "too many descendants wait for the results of calls to ask them all".to_owned();
            return Ok(Some(Objection { rejected: Rejected { reason: NOT_DELETABLE, detail }, failure: None }));
        }
        for caller in guarded {
            let Seen { kind, view, .. } = self.see(caller)?;
            if let Some(objection) = ask((caller, &**kind, view), command, family::refuse_while_waiting)? {
                return Ok(Some(objection));
            }
        }

        let Some(objection) = ask(entity, command, family::refuse_deletion)? else { return Ok(None) };
        for caller in callers {
            if self.afresh().is_alive_below(caller, key, command)? {
                return Ok(Some(objection));
            }
        }
        Ok(None)
    }

    /// False if `caller` or an entity between it and `top` is gone or has expired, so that its result is dropped anyway.
    fn is_alive_below(&mut self, caller: &EntityKey, top: &EntityKey, command: &Command) -> Result<bool, Stop> {
        for member in caller.lineage().filter(|member| is_ancestor_kind(top.kind(), member.kind())) {
            let Seen { kind, view, .. } = self.see(&member)?.clone();
            if view.life != Life::Exists || self.has_expired((&member, &*kind, &view), command)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Has a command decided again if it does not know all callers that may hold back the expiry of these entities. A call that the
/// command itself answers counts too.
pub(in crate::executor) fn check_callers<'a>(
    basis: &Basis,
    expired: impl Iterator<Item = &'a EntityKey>,
    command: &Command,
) -> Result<(), Undecided> {
    let (registry, mut unknown) = (&basis.families.registry, Vec::new());
    for key in expired.filter(|_| !planted::is(Bug::ExpiryIgnoresCalls)) {
        let (has_guard, mut prefixes) = (registry.get(key.kind()).is_some_and(|kind| may_object(&**kind)), Vec::new());
        if has_guard {
            prefixes.extend([agenda::calls_of(key), agenda::parked_between(key.as_str(), key.as_str())]);
        }
        for kind in registry.descendant_kinds(key).filter(|kind| has_guard || may_object(&***kind)) {
            let below = format!("{}/{}/", kind.name(), key.id());
            prefixes.extend([RowSort::Call, RowSort::Parked].map(|sort| [sort.prefix(), below.as_bytes()].concat()));
        }

        let known: Vec<_> = command.facts().callers_from(key).collect();
        let callers = prefixes.iter().flat_map(|prefix| waiting_under(basis, prefix, None));
        unknown.extend(callers.filter(|caller| !known.contains(&caller)));
    }

    unknown.sort_unstable();
    unknown.dedup();
    if unknown.is_empty() { Ok(()) } else { Err(Undecided::Lacks(Fact::Callers(unknown))) }
}

/// Has a removal decided again if it has not asked an entity that waits for a call. The call may be newer than the command's job.
pub(in crate::executor) fn check_waiting(
    basis: &Basis,
    view: &View,
    command: &Command,
    verdict: &Verdict,
) -> Result<(), Undecided> {
    if matches!(command.action, Action::Expire) && !verdict.events.is_empty() {
        return check_callers(basis, [&command.key].into_iter(), command);
    }

    let (mut waiting, answered) = (Vec::new(), command.settles());
    for removal in changes(view, command, verdict).filter(|change| change.removes() && !command.is_forced()) {
        if command.is_run() && removal.verdict.erases() && may_object(removal.kind) {
            waiting.extend(waiting_under(basis, &agenda::calls_of(removal.key), answered));
        }
        for kind in basis.families.registry.descendant_kinds(removal.key).filter(|kind| may_object(&***kind)) {
            let below = format!("{}/{}/", kind.name(), removal.key.id());
            for sort in [RowSort::Call, RowSort::Parked] {
                waiting.extend(waiting_under(basis, &[sort.prefix(), below.as_bytes()].concat(), answered));
            }
            let calling =
                changes(view, command, verdict).filter(|it| !it.verdict.deleted && !it.verdict.calls.is_empty());
            waiting.extend(calling.map(|change| change.key.clone()).filter(|key| key.as_str().starts_with(&below)));
        }
    }

    if waiting.iter().all(|key| command.facts().waiting().contains(key)) {
        return Ok(());
    }
    waiting.sort_unstable();
    waiting.dedup();
    Err(Undecided::Lacks(Fact::Waiting(waiting)))
}

/// The entities with a call or a parked result under this prefix, besides the `answered` one. It returns no more than
/// it takes to exceed a group. A result in flight still counts, so that the removal rests on its entity.
fn waiting_under(basis: &Basis, prefix: &[u8], answered: Option<&Bytes>) -> Vec<EntityKey> {
    let mut last_calls = BTreeMap::new();
    {
        let applied = &basis.shard.machine().agenda;
        let keys =
            applied.calls.under(prefix).chain(applied.parked_under(prefix)).chain(basis.speculation.rows_under(prefix));
        let calls = keys.filter(|key| agenda::is_of_call(key) && Some(*key) != answered);
        for (entity, number) in calls.filter_map(|key| agenda::entity_of(key).zip(agenda::number_of(key))) {
            let made_micros = last_calls.entry(entity).or_insert(0);
            *made_micros = number.time_micros().max(*made_micros);
        }
    }

    let is_alive =
        |(entity, made): &(EntityKey, u64)| Removal::since(*made, calls::call_keys(basis, entity, 0).iter()).is_none();
    last_calls.into_iter().filter(is_alive).map(|(entity, _)| entity).take(ENTITIES_MAX + 1).collect()
}

/// Every kind in Rust has the function, if only as a default.
fn may_object(kind: &dyn Kind) -> bool {
    kind.script().is_none_or(|script| script.has_guard() || lost_guard(kind))
}

/// True for a removed kind that had a guard.
fn lost_guard(kind: &dyn Kind) -> bool {
    kind.script().is_some_and(|script| script.definition().had_guard)
}

fn changes<'a>(view: &'a View, command: &'a Command, verdict: &'a Verdict) -> impl Iterator<Item = Change<'a>> {
    let relatives = verdict.relatives.iter().filter_map(|relative| {
        let (seen, verdict) = (&relative.seen, relative.change.as_ref()?);
        Some(Change { key: &seen.key, kind: &*seen.kind, before: &seen.view, verdict })
    });
    let own = Change { key: &command.key, kind: &*command.kind, before: view, verdict };
    relatives.chain([own]).filter(|change| !change.verdict.events.is_empty())
}

/// A script's guard that cannot answer says no. An unreadable entity in Rust is not asked, because its kind may have no guard at all.
fn ask(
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
        _ if view.life != Life::Exists || !may_object(kind) => Ok(None),
        None if !view.is_readable => Ok(None),
        Some(_) if lost_guard(kind) => {
            let detail = format!(
                "this would remove an entity that waits for the result of a call, and whose deletable cannot answer, because the \
                 kind {} is removed; deploy that kind again, or give up the result by deleting that entity first",
                kind.name()
            );
            Ok(Some(Objection { rejected: Rejected { reason: NOT_DELETABLE, detail }, failure: None }))
        }
        Some(_) if !view.is_readable || command.facts().is_unmigrated(key) => unanswered(None),
        Some(script) if Step::of(script, &view.state) == Step::Replay => Err(Stop::GuardOutdated(key.clone())),
        script => match running::within(key, || refuse(kind, view.life, &view.state)) {
            Err(error) if script.is_some() && !error.is_passing() => unanswered(Some(Box::new(error))),
            answer => Ok(answer?.map(|rejected| Objection { rejected, failure: None })),
        },
    }
}
