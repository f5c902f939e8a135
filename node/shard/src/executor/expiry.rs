//! Deletes the entities whose expiry has come. Only the owner compares an expiry with a clock, and it writes an ordinary tombstone.
//!
//! An entity's expiry has a timer row of its own, beside that of `due`. If a command meets the entity before that timer, its
//! decision is dropped, and made again behind an [`Action::Expire`]. A [read](crate::reads::expiry) waits for such a deletion too.
//! So nobody sees an entity expired before the log says so, and no clock can bring it back.

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use berth_node_entity::erased::{self, Kind};
use berth_node_storage::record::{EventBody, Outcome};
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::Response;
use berth_shared::round_trip::TimeLimit;
use berth_shared::running;

use super::command::{Action, Answer, Command};
use super::decide;
use super::family::kin::Kin;
use super::migration_step::Step;
use super::queued::Queued;
use super::undecided::Stop;
use super::verdict::{Expiries, Seen, Verdict, View};
use crate::Shard;
use crate::reads::expiry::Expirer;
use crate::reports::{EXPIRY, OpenReport};

pub(super) const NOT_DELETED: &str =
    "the entity or a relative has expired, but could not be deleted yet, and nothing was written; try again";

/// Time limit for the decision of a deletion.
const TIMEOUT: TimeLimit = TimeLimit::from_secs(5).plus_trips(2);

impl Expiries {
    /// Blocks for a script.
    pub(super) fn of(key: &EntityKey, kind: &dyn Kind, view: &View, verdict: &Verdict) -> Result<Self, erased::Error> {
        running::within(key, || {
            let before = if view.exists() { kind.expires_at(&view.state).ok().flatten() } else { None };
            let after = match verdict.deleted {
                true => None,
                false if verdict.events.is_empty() => before,
                false => kind.expires_at(&verdict.state)?,
            };
            Ok(Self { before, after })
        })
    }
}

/// Returns the verdict of an [`Action::Expire`], and of a timer whose entity has expired. It stops any other command of an expired
/// entity. Blocks for a script.
pub(super) fn verdict(view: &View, command: &Command, present_micros: u64) -> Result<Option<Verdict>, Stop> {
    let (key, kind) = (&command.key, &*command.kind);
    if !command.is_timer() && !matches!(command.action, Action::Expire) {
        if heeds_expiry(command) && has_expired((key, kind, view), command, present_micros)? {
            return Err(Stop::Expired(vec![(key.clone(), view.version)]));
        }
        return Ok(None);
    }

    // A failure puts the timer off, so that operators learn of it.
    let expiry = if view.exists() { running::within(key, || kind.expires_at(&view.state))? } else { None };
    if expiry.is_some_and(|at| at.as_micros() <= present_micros) {
        return Ok(Some(decide::delete(view, command, EventBody::tombstone())?));
    }
    Ok((!command.is_timer()).then(|| Verdict::without_events(view, Outcome::done())))
}

impl Kin<'_> {
    /// Passes on the result of a decision, unless that has looked at relatives which have expired.
    pub(super) fn unless_expired(
        &self,
        decided: Result<Verdict, Stop>,
        command: &Command,
        present_micros: u64,
    ) -> Result<Verdict, Stop> {
        let mut expired = Vec::new();
        for Seen { key, kind, view } in self.seen.iter().filter(|_| heeds_expiry(command)) {
            if has_expired((key, &**kind, view), command, present_micros)? {
                expired.push((key.clone(), view.version));
            }
        }
        if expired.is_empty() { decided } else { Err(Stop::Expired(expired)) }
    }
}

/// A forced removal must not depend on the kind's code.
fn heeds_expiry(command: &Command) -> bool {
    match command.action {
        Action::Run(_) => true,
        Action::Delete | Action::Erase => !command.is_forced(),
        _ => false,
    }
}

/// An entity whose expiry is unknown must not pass as alive. It can only be removed, by a caller who needs no rule for that.
fn has_expired(
    (key, kind, view): (&EntityKey, &dyn Kind, &View),
    command: &Command,
    present_micros: u64,
) -> Result<bool, Stop> {
    let may_stay_unknown = !command.is_run() && !command.needs_rule();
    match kind.script() {
        _ if !view.exists() || (may_stay_unknown && command.facts().is_unmigrated(key)) => Ok(false),
        Some(script) if !script.definition().has_expiry() => Ok(false),
        Some(script) if Step::of(script, &view.state) == Step::Replay => {
            Err(if may_stay_unknown { Stop::GuardOutdated(key.clone()) } else { Stop::Outdated(key.clone()) })
        }
        _ => match running::within(key, || kind.expires_at(&view.state)) {
            Err(_) if may_stay_unknown => Ok(false),
            expiry => Ok(expiry?.is_some_and(|at| at.as_micros() <= present_micros)),
        },
    }
}

/// The command that deletes an entity if it has expired. `None` if its kind is unknown.
pub(super) fn deletion(shard: &Arc<Shard>, key: &EntityKey, answer: Answer) -> Option<Command> {
    let (kind, seams) = (shard.registry().get(key.kind())?.clone(), shard.seams());
    let answer = answer.reported(OpenReport::of_maintenance(shard, key, &*kind, EXPIRY));

    let (deadline, id) = (seams.clock.now() + seams.time(TIMEOUT), seams.random.next_u128());
    Some(Command::without_client(key.clone(), kind, Action::Expire, id, deadline, answer))
}

impl Expirer for mpsc::WeakSender<Queued> {
    fn expire(&self, shard: &Arc<Shard>, key: &EntityKey) -> Option<oneshot::Receiver<bool>> {
        let (sender, done) = oneshot::channel();
        let answer = Answer::new(move |response| {
            // The reader may have stopped waiting.
            let _ = sender.send(matches!(response, Response::Executed(_)));
        });
        self.upgrade()?.try_send(deletion(shard, key, answer)?.into()).ok().map(|()| done)
    }
}
