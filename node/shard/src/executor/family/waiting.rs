//! Holds back the removals that would drop the result of a call. An entity *waits* while it has a call with an answering command, or
//! a parked result, for up to [`HOLD_MAX`] after the call. Only the agenda tells that, so none of a kind's code is needed.
//!
//! A deletion is refused while its entity or a descendant waits, and an expiry is delayed. An erasure only asks the [guards](super::guards).

use bytes::Bytes;

use berth_node_entity::erased::Kind;
use berth_node_entity::family::{self, HOLD_MAX};
use berth_node_storage::record::RowSort;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;

use crate::executor::agenda::effects;
use crate::executor::basis::Basis;
use crate::executor::command::{Action, Command};
use crate::executor::facts::Fact;
use crate::executor::family::surveys::is_below;
use crate::executor::undecided::Undecided;
use crate::executor::verdict::{Change, Relative, Verdict, View};
use crate::state::agenda::{self, Removal};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::executor) enum Wait {
    None,
    /// The last results are in flight, and their records may still be dropped.
    Ending,
    Pending,
}

/// Refuses a verdict that would drop a result. If its command must know of a wait to decide otherwise, it is decided again.
pub(in crate::executor) fn check_waiting(
    basis: &Basis,
    view: &View,
    command: &Command,
    verdict: &mut Verdict,
) -> Result<(), Undecided> {
    let expires = matches!(command.action, Action::Expire) && !verdict.events.is_empty();
    check_held(basis, expires.then_some(&command.key), command)?;

    let wait = match expires {
        // If it is still pending, the expiry has waited for long enough.
        true => Some(wait_of_expiry(basis, &command.key)).filter(|wait| *wait == Wait::Ending).unwrap_or(Wait::None),
        false if command.is_forced() => Wait::None,
        false => wait_of_removals(basis, view, command, verdict)?,
    };
    match wait {
        Wait::None => Ok(()),
        Wait::Ending => Err(Undecided::Unsettled),
        Wait::Pending if command.is_timer() => Err(effects::ring_again(&basis.shard, command)),
        Wait::Pending if !command.is_heard() => {
            Err(Undecided::Failed(Code::Unavailable, "an entity that it would remove waits for the result of a call"))
        }
        Wait::Pending => {
            let seen = verdict.relatives.drain(..).map(|it| Relative { change: None, timers: None, ..it });
            let relatives = seen.collect();
            *verdict = Verdict { relatives, ..Verdict::rejected(view, family::awaits_result()) };
            Ok(())
        }
    }
}

/// Has a command decided again, unless it knows exactly which of the overdue entities that it has met are held back by calls.
pub(in crate::executor) fn check_held<'a>(
    basis: &Basis,
    overdue: impl IntoIterator<Item = &'a EntityKey>,
    command: &'a Command,
) -> Result<(), Undecided> {
    let known = command.facts().held();
    let met = known.iter().chain(overdue.into_iter().filter(|key| !known.contains(key)));
    let held: Vec<_> = met.filter(|key| wait_of_expiry(basis, key) == Wait::Pending).cloned().collect();
    if held == known { Ok(()) } else { Err(Undecided::Lacks(Fact::Held(held))) }
}

/// The wait of one entity, for the calls and results whose keys `counts` accepts.
pub(in crate::executor) fn own_wait(basis: &Basis, key: &EntityKey, counts: &dyn Fn(&Bytes) -> bool) -> Wait {
    let parked = agenda::parked_between(key.as_str(), key.as_str());
    wait_under(basis, &agenda::calls_of(key), counts).max(wait_under(basis, &parked, counts))
}

/// A call that the command itself answers counts too.
fn wait_of_expiry(basis: &Basis, key: &EntityKey) -> Wait {
    if planted::is(Bug::ExpiryIgnoresCalls) {
        return Wait::None;
    }
    own_wait(basis, key, &|_| true).max(wait_below(basis, key, |_| true, &|_| true))
}

/// The longest wait among the entities that a verdict removes. [`check_calls`](crate::executor::agenda::calls::check_calls) looks at
/// those that delete themselves.
fn wait_of_removals(basis: &Basis, view: &View, command: &Command, verdict: &Verdict) -> Result<Wait, Undecided> {
    let is_other = |key: &Bytes| Some(key) != command.settles();
    let mut wait = Wait::None;

    for removal in command.changes(view, verdict).filter(Change::removes) {
        let key = removal.key;
        if removal.verdict.erases() {
            let must_ask = command.is_run() && !command.facts().is_waiting(key) && removal.kind.has_guard();
            if must_ask && own_wait(basis, key, &is_other) == Wait::Pending {
                return Err(Undecided::Lacks(Fact::Waiting(key.clone())));
            }
            wait = wait.max(wait_below(basis, key, has_lost_guard, &is_other));
            continue;
        }

        let mut below = command.changes(view, verdict).filter(|it| !it.verdict.deleted && is_below(it.key, key));
        if below.any(|it| it.verdict.calls.iter().any(|call| call.answer.is_some())) {
            return Ok(Wait::Pending);
        }
        if matches!(command.action, Action::Delete) {
            wait = wait.max(own_wait(basis, key, &is_other));
        }
        wait = wait.max(wait_below(basis, key, |_| true, &is_other));
    }
    Ok(wait)
}

/// The wait of the entity's descendants of some kinds.
fn wait_below(basis: &Basis, key: &EntityKey, is_of: fn(&dyn Kind) -> bool, counts: &dyn Fn(&Bytes) -> bool) -> Wait {
    let kinds = basis.families.registry.descendant_kinds(key).filter(|kind| is_of(&***kind));
    let prefixes = kinds.filter(|_| !planted::is(Bug::DescendantsNotAsked)).flat_map(|kind| {
        let below = format!("{}/{}/", kind.name(), key.id());
        [RowSort::Call, RowSort::Parked].map(|sort| [sort.prefix(), below.as_bytes()].concat())
    });
    prefixes.map(|prefix| wait_under(basis, &prefix, counts)).max().unwrap_or(Wait::None)
}

fn wait_under(basis: &Basis, prefix: &[u8], counts: &dyn Fn(&Bytes) -> bool) -> Wait {
    let oldest_micros = basis.seams.clock.wall_micros().saturating_sub(HOLD_MAX.as_micros() as u64);
    let machine = basis.shard.machine();
    let applied = &machine.agenda;

    // An earlier entity with the same id may have left calls.
    let is_left_over = |entity: EntityKey, made_micros: u64| {
        let own = agenda::calls_of(&entity);
        Removal::since(made_micros, applied.calls.under(&own)).is_some()
            || Removal::since(made_micros, basis.speculation.rows_under(&own)).is_some()
    };
    let is_awaited = |key: &&Bytes| {
        let call = agenda::awaited_since(key).filter(|made| *made > oldest_micros && counts(key));
        call.is_some_and(|made| agenda::entity_of(key).is_some_and(|entity| !is_left_over(entity, made)))
    };

    let mut wait = Wait::None;
    let keys =
        applied.calls.under(prefix).chain(applied.parked_under(prefix)).chain(basis.speculation.rows_under(prefix));
    for key in keys.filter(is_awaited) {
        if basis.speculation.has_row(key) != Some(false) {
            return Wait::Pending;
        }
        wait = Wait::Ending;
    }
    wait
}

/// True for a removed kind that had a guard. That can no longer allow an erasure during a call.
fn has_lost_guard(kind: &dyn Kind) -> bool {
    kind.script().is_some_and(|script| script.definition().had_guard)
}
