//! Begins the [reports](crate::reports) of internal commands, and notes what several commands share: reads of the store
//! and commits. It changes no decision.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use berth_node_storage::record::{AgendaChange, metadata};
use berth_shared::ids::Version;
use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{Role, TimedSpan, Traceparent};
use berth_shared::views::activity_view::{Cause, Outcome};

use super::basis::Basis;
use super::command::{Action, Command};
use super::in_flight::Recorded;
use super::internal_command::InternalCommand;
use super::queue::CommandQueue;
use super::queued::Queued;
use super::undecided::Undecided;
use crate::Shard;
use crate::kinds::penalties::{DELETION, ERASURE, TIMER, UPKEEP};
use crate::reports::{OpenReport, Origin, Subject, UNKNOWN, is_id_exported};
use crate::state::agenda;

/// A round that has loaded for less than this has found everything in memory.
const LOADING_MIN: Duration = Duration::from_micros(50);
/// Limit on the timers of a shard that look for their causes at once. Further ones get no link.
pub(super) const LINKING_MAX: usize = 256;

impl Queued {
    /// Gives an internal command its report, unless it only changes the agenda.
    pub(super) fn reported(mut self, shard: &Arc<Shard>) -> Self {
        let report = self.begin_report(shard);
        match &mut self {
            Self::Entity(command) => command.answer.set_report(report),
            Self::Agenda(command) => command.answer.set_report(report),
        }
        self
    }

    fn begin_report(&self, shard: &Arc<Shard>) -> Option<OpenReport> {
        let (internal, registry, now) = (self.internal()?, shard.registry(), shard.seams.clock.now());
        if let InternalCommand::Timer { entity: key, .. } = internal {
            let kind = registry.get(key.kind()).map(|kind| &**kind);
            let subject = Subject { key, kind, command: TIMER, cause: Cause::Timer };
            return Some(OpenReport::begin(shard, subject, Origin::Later(None), now));
        }

        let Some(envelope) = internal.envelope().filter(|_| !matches!(internal, InternalCommand::Discard { .. }))
        else {
            let Command { key, kind, action, .. } = self.command()?;
            return Some(OpenReport::of_maintenance(shard, key, &**kind, name_of(action).unwrap_or(UNKNOWN)));
        };

        let key = self.command().map(|command| command.key.clone()).or_else(|| envelope.receiver())?;
        let kind = registry.get(key.kind()).map(|kind| &**kind);
        let decoded = self.command().and_then(|command| name_of(&command.action));
        let command = decoded.or_else(|| kind?.declared_command(&envelope.command)).unwrap_or(UNKNOWN);
        let row = internal.settles();
        let is_answer = envelope.answers || row.is_some_and(|row| agenda::is_of_call(row));
        let cause = if is_answer { Cause::Answer } else { Cause::Message };

        // Otherwise a request's trace would never end, if its message repeats itself or stays parked.
        let is_due = envelope.at_micros.is_some() && !matches!(internal, InternalCommand::Postpone { .. });
        let origin = match envelope.trace() {
            Some(trace) if !is_due && !row.is_some_and(|row| agenda::is_parked(row)) => Origin::Request(Some(trace)),
            trace => Origin::Later(trace.map(|trace| trace.parent)),
        };

        // A message from a backlog has been waiting since it joined that.
        let joined = row.and_then(|row| agenda::read_backlogged(row));
        let waited_micros = joined.map_or(0, |(_, micros)| shard.seams.clock.wall_micros().saturating_sub(micros));
        let arrived = now - Duration::from_micros(waited_micros);

        let report = OpenReport::begin(shard, Subject { key: &key, kind, command, cause }, origin, arrived);
        if envelope.from != envelope.to {
            report.set_sender(&envelope.from);
        }
        if let Some(span) = report.span() {
            let id = envelope.id();
            if id.split('/').next().is_some_and(is_id_exported) {
                span.set_text("messaging.message.id", id);
            }
        }
        Some(report)
    }

    /// Notes what the response will not say about a command that gets no decision of its entity.
    pub(super) fn note_fate(&self, undecided: &Undecided) {
        let Some(report) = self.answer().report() else { return };
        let joins = |change: &AgendaChange| change.row.is_some() && agenda::is_backlogged(&change.key);
        report.set_enqueued(matches!(undecided, Undecided::Rows(rows) if rows.iter().any(joins)));

        let is_timer = matches!(self.internal(), Some(InternalCommand::Timer { .. }));
        let shelves = |change: &AgendaChange| change.row.is_some() && agenda::is_shelved(&change.key);
        let (outcome, reason) = match undecided {
            Undecided::Rows(rows) if rows.iter().any(shelves) => (Outcome::Parked, Some(Code::TooLarge.as_str())),
            Undecided::HeldBack(_) => {
                (if is_timer { Outcome::Postponed } else { Outcome::Refused }, Some("back-pressure"))
            }
            Undecided::Rows(rows) if rows.iter().any(|change| change.row.is_some()) => (Outcome::Postponed, None),
            Undecided::Rows(_) => (Outcome::Refused, Some("not-due")),
            Undecided::Postponed(_) => (Outcome::Postponed, None),
            Undecided::Invalid(_) => (Outcome::Rejected, Some("invalid-message")),
            Undecided::Discarded => (Outcome::Refused, Some("discarded")),
            Undecided::Failed(Code::UnknownCommand, _) if self.command().is_none() => {
                (if is_timer { Outcome::Failed } else { Outcome::Parked }, Some(report.why_unread()))
            }
            Undecided::Failed(Code::InProgress, _) if !is_timer => (Outcome::Parked, Some("behind-parked")),
            Undecided::Failed(code, _) if is_timer => (Outcome::Failed, Some(code.as_str())),
            Undecided::Failed(code, _) => (Outcome::Parked, Some(code.as_str())),
            Undecided::Delayed(_) | Undecided::Penalized(_) | Undecided::Unmigrated(_) | Undecided::Unindexed(_) => {
                (if is_timer { Outcome::Postponed } else { Outcome::Parked }, Some(Code::Unavailable.as_str()))
            }
            Undecided::Refused(..)
            | Undecided::Missing(_)
            | Undecided::Lacks(_)
            | Undecided::Later
            | Undecided::Unsettled => return,
        };
        report.note_fate(outcome, reason);
    }
}

/// Notes that the next `count` commands have waited for the store since `began`.
pub(super) fn note_loading(shard: &Shard, queue: &CommandQueue, count: usize, began: BootInstant) {
    let time = shard.seams.clock.now().since(began);
    if time >= LOADING_MIN {
        let reports = queue.upcoming(count).filter_map(|queued| queued.answer().report());
        reports.for_each(|report| report.add_loading(time));
    }
}

/// Notes that a batch is proposed. Its work belongs to no single request, so it gets a trace of its own, if any of
/// its commands is traced. The span ends when it is dropped.
pub(super) fn note_proposal(shard: &Shard, decided: &[Recorded], now: BootInstant) -> Option<TimedSpan> {
    let reports = || decided.iter().filter_map(Recorded::report);
    reports().for_each(|report| report.begin_commit(now));

    let tracer = shard.reports().options.tracer.as_ref()?;
    reports().find_map(OpenReport::span)?;
    let batch = tracer.start("batch", Role::Internal, None, shard.seams.clock.wall_micros());
    let own = batch.traceparent().filter(|own| own.is_sampled())?;
    batch.set_number("berth.shard", shard.id().0.into());
    batch.set_number("berth.records", decided.len() as u64);
    for span in reports().filter_map(OpenReport::span) {
        span.link(own);
        span.traceparent().into_iter().for_each(|cause| batch.link(cause));
    }
    Some(batch)
}

/// Links a traced timer to the span that wrote its entity's last event. Only the report waits for that read.
pub(super) fn link_timer(basis: &Basis, linking: &Arc<Semaphore>, command: &Command, version: Version) {
    let report = command.answer.report().filter(|report| command.is_timer() && report.span().is_some());
    let Some(report) = report.cloned() else { return };
    let Ok(permit) = linking.clone().try_acquire_owned() else { return };

    let (shard, key) = (basis.shard.clone(), command.key.clone());
    basis.seams.spawner.spawn(async move {
        // Events that are still in flight cannot be read, and have not set this timer.
        let version = shard.machine().entities.head(&key).map_or(version, |head| head.version.min(version));
        let page = shard.events_within(&key, version.saturating_sub(1), 1, 0).await.ok().flatten();
        let event = page.as_ref().and_then(|page| page.events.first());
        let cause = event.and_then(|event| Traceparent::parse(&metadata::decode(&event.metadata).traceparent));
        if let Some((span, cause)) = report.span().zip(cause) {
            span.link(cause);
        }
        drop(permit);
    });
}

fn name_of(action: &Action) -> Option<&'static str> {
    match action {
        Action::Run(own) => Some(own.name()),
        Action::Delete => Some(DELETION),
        Action::Erase => Some(ERASURE),
        Action::CheckValue => Some(UPKEEP),
        _ => None,
    }
}
