//! The report of a command that is under way. It is closed when its last handle is dropped, so no path through the
//! executor can lose it, or close it twice.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::erased::Kind;
use berth_node_entity::family::RunStep;
use berth_shared::key::EntityKey;
use berth_shared::kind_log::{self, Collector, Line, Occasion};
use berth_shared::problem::Code;
use berth_shared::protocol::access::WOULD_CREATE;
use berth_shared::protocol::message::Response;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{EnteredSpan, Loss, TimedSpan, TraceContext, Traceparent};
use berth_shared::views::activity_view::{Cause, Failure, Outcome, Times};
use parking_lot::Mutex;

use super::UNKNOWN;
use super::closed::Closed;
use super::runs::Runs;
use super::spans::DecisionSpan;
use crate::Shard;

/// A handle. The copies of a command that jobs work on have one too.
#[derive(Clone)]
pub struct OpenReport(Arc<Inner>);

/// The command that a report is about.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    pub key: &'a EntityKey,
    /// `None` if this node does not have it.
    pub kind: Option<&'a dyn Kind>,
    pub command: &'static str,
    pub cause: Cause,
}

/// The place of a decision among traces.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// It belongs to the trace of a request, if that has one.
    Request(Option<TraceContext<'a>>),
    /// It begins a trace, which links to the span that has scheduled it.
    Later(Option<Traceparent>),
}

/// Counts the time until it is dropped as deciding, and gives the report the lines that are logged on this thread.
pub(crate) struct Deciding {
    report: OpenReport,
    began: BootInstant,
    _collector: Collector,
    _span: Option<EnteredSpan>,
}

struct Inner {
    shard: Arc<Shard>,
    key: EntityKey,
    kind: &'static str,
    is_script: bool,
    cause: Cause,
    arrived: BootInstant,
    /// The decision's own span, or that of its caller if this node exports none.
    trace: Option<Traceparent>,
    trace_state: Box<str>,
    span: Option<Box<DecisionSpan>>,
    notes: Mutex<Notes>,
}

type Ending = (Outcome, Option<Cow<'static, str>>);

#[derive(Default)]
struct Notes {
    command: &'static str,
    deployment: u64,
    loading: Duration,
    deciding: Duration,
    committing: Duration,
    committing_since: Option<BootInstant>,
    /// Set if the command's record only changes the agenda. Its response then says no more than that it is applied.
    fate: Option<(Outcome, Option<&'static str>)>,
    answered: Option<(BootInstant, Ending)>,
    /// True if the command's record only puts it into a backlog.
    is_enqueued: bool,
    /// True if the gateway is told to charge its caller for a creation. The attempt after that gets the report.
    awaits_quota: bool,
    /// True if the command has come too early for its chain. Likewise.
    is_returned: bool,
    sender: Option<Box<str>>,
    failure: Option<Box<Failure>>,
    lines: Vec<Line>,
    runs: Runs,
}

impl OpenReport {
    pub fn begin(shard: &Arc<Shard>, subject: Subject<'_>, origin: Origin<'_>, arrived: BootInstant) -> Self {
        let Subject { key, kind, command, cause } = subject;
        let span = DecisionSpan::start(shard, cause, origin, arrived);
        let own = span.as_ref().and_then(|span| span.span.traceparent());
        let (trace, state) = match origin {
            Origin::Request(received) => (own.or(received.map(|it| it.parent)), received.map_or("", |it| it.state)),
            Origin::Later(_) => (own.or_else(|| Some(Traceparent::start(&*shard.seams.random).unsampled())), ""),
        };

        Self(Arc::new(Inner {
            shard: shard.clone(),
            key: key.clone(),
            kind: kind.map_or(UNKNOWN, Kind::name),
            is_script: kind.is_some_and(|kind| kind.script().is_some()),
            cause,
            arrived,
            trace,
            trace_state: state.into(),
            span,
            notes: Mutex::new(Notes { command, ..Notes::default() }),
        }))
    }

    /// Begins the report of work that Berth does by itself.
    pub(crate) fn of_maintenance(shard: &Arc<Shard>, key: &EntityKey, kind: &dyn Kind, command: &'static str) -> Self {
        let subject = Subject { key, kind: Some(kind), command, cause: Cause::Maintenance };
        Self::begin(shard, subject, Origin::Later(None), shard.seams.clock.now())
    }

    /// The context that the decision's messages and calls continue, whether it is sampled or not.
    pub(crate) fn trace(&self) -> Option<TraceContext<'_>> {
        self.0.trace.map(|parent| TraceContext { parent, state: &self.0.trace_state })
    }

    /// The decision's span, if it is exported.
    pub(crate) fn span(&self) -> Option<&TimedSpan> {
        self.0.span.as_ref().map(|own| &own.span).filter(|span| span.is_sampled())
    }

    /// Names the entity that has sent the message, as `kind/id`.
    pub(crate) fn set_sender(&self, sender: &str) {
        self.0.notes.lock().sender = Some(sender.into());
    }

    /// A message that joins a backlog is not decided yet. It gets its report in its turn, with the whole wait.
    pub(crate) fn set_enqueued(&self, is_enqueued: bool) {
        self.0.notes.lock().is_enqueued = is_enqueued;
    }

    /// The code that says why this node could make no command of the message.
    pub(crate) fn why_unread(&self) -> &'static str {
        match (self.0.kind, self.0.notes.lock().command) {
            (UNKNOWN, _) => Code::UnknownKind.as_str(),
            (_, UNKNOWN) => Code::UnknownCommand.as_str(),
            _ => "invalid-message",
        }
    }

    /// Names the command for which a timer is due.
    pub(crate) fn set_command(&self, command: &'static str) {
        self.0.notes.lock().command = command;
        kind_log::set_command(command);
    }

    pub(crate) fn add_loading(&self, time: Duration) {
        self.0.notes.lock().loading += time;
    }

    /// Adds the command's share of a batch of scripts.
    pub(crate) fn add_deciding(&self, time: Duration, mut lines: Vec<Line>) {
        let mut notes = self.0.notes.lock();
        notes.deciding += time;
        notes.lines.append(&mut lines);
    }

    /// With `starts_over`, the kind's code runs from its beginning, so the lines and runs of an earlier try are void.
    pub(crate) fn deciding(&self, starts_over: bool) -> Deciding {
        let (began, mut notes) = (self.now(), self.0.notes.lock());
        notes.end_commit(began);
        (notes.fate, notes.is_enqueued) = (None, false);
        if starts_over {
            notes.lines.clear();
            notes.runs = Runs::default();
        }
        if self.0.is_script {
            notes.deployment = self.0.shard.deployment_id().number;
        }

        let occasion = Occasion { command: notes.command, trace_id: self.0.trace.map(Traceparent::trace_id) };
        let span = self.0.span.as_ref().map(|own| own.span.enter());
        Deciding { report: self.clone(), began, _collector: Collector::begin(occasion), _span: span }
    }

    /// Notes the beginning or the end of a command that this one runs on a relative.
    pub(crate) fn note_run(&self, step: RunStep<'_>) {
        let notes = &mut *self.0.notes.lock();
        notes.runs.innermost().map_or(&mut notes.lines, |run| &mut run.lines).append(&mut kind_log::take_lines());
        notes.runs.note(step, self.now());
        kind_log::set_command(notes.runs.innermost().map_or(notes.command, |run| run.command));
    }

    pub(crate) fn note_failure(&self, mut failure: Failure) {
        failure.message = failure.message.filter(|_| self.0.shard.reports().options.is_development);
        self.0.notes.lock().failure = Some(Box::new(failure));
    }

    /// Sets the outcome that a message or a timer has once its record is applied, or the cause of an overload.
    pub(crate) fn note_fate(&self, outcome: Outcome, reason: Option<&'static str>) {
        self.0.notes.lock().fate = Some((outcome, reason));
    }

    /// From now on the command waits for the commit of its record, or of those on which its outcome rests.
    pub(crate) fn begin_commit(&self, now: BootInstant) {
        self.0.notes.lock().committing_since.get_or_insert(now);
    }

    pub fn end(self, response: &Response<'_>) {
        let mut notes = self.0.notes.lock();
        let ending = match (response, notes.fate) {
            (Response::Executed(_), Some((outcome, reason))) => (outcome, reason.map(Cow::Borrowed)),
            (Response::Refused(refusal), Some((Outcome::Refused, reason))) if refusal.code == Code::Overloaded => {
                (Outcome::Refused, reason.map(Cow::Borrowed))
            }
            _ => ending_of(response),
        };
        notes.answered = Some((self.now(), ending));
        notes.awaits_quota = matches!(response, Response::Refused(refusal) if refusal.detail == WOULD_CREATE);
    }

    pub(crate) fn note_return(&self) {
        self.0.notes.lock().is_returned = true;
    }

    pub(crate) fn end_as_repetition(self) {
        self.0.notes.lock().answered = Some((self.now(), (Outcome::Replayed, None)));
    }

    fn now(&self) -> BootInstant {
        self.0.shard.seams.clock.now()
    }
}

impl Notes {
    fn end_commit(&mut self, now: BootInstant) {
        self.committing += self.committing_since.take().map_or(Duration::ZERO, |since| now.since(since));
    }

    /// All time that is not accounted for otherwise is waiting, so the parts add up to `total`.
    fn times(&self, total: Duration) -> Times {
        let mut left = total.as_micros() as u64;
        let [committing_micros, deciding_micros, loading_micros] =
            [self.committing, self.deciding, self.loading].map(|part| {
                let micros = left.min(part.as_micros() as u64);
                left -= micros;
                micros
            });
        Times { waiting_micros: left, loading_micros, deciding_micros, committing_micros }
    }
}

impl Drop for Deciding {
    fn drop(&mut self) {
        let collected = kind_log::take();
        if collected.dropped > 0 {
            Loss::Lines.count(collected.dropped);
        }
        let time = self.report.now().since(self.began).saturating_sub(collected.waited);
        self.report.add_deciding(time, collected.lines);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        let notes = self.notes.get_mut();
        let unanswered = || (self.shard.seams.clock.now(), (Outcome::Unknown, None));
        let (ended, (outcome, reason)) = notes.answered.take().unwrap_or_else(unanswered);
        notes.end_commit(ended);
        let preliminary = [
            (notes.awaits_quota, "check creation"),
            (notes.is_returned, "check order"),
            (notes.is_enqueued && outcome == Outcome::Postponed, "join backlog"),
        ];
        if let Some((_, step)) = preliminary.into_iter().find(|(applies, _)| *applies) {
            if let Some(own) = &self.span {
                own.span.rename(step.to_owned());
            }
            return;
        }

        let report = Closed {
            shard: &self.shard,
            key: &self.key,
            kind: self.kind,
            command: notes.command,
            cause: self.cause,
            sender: notes.sender.as_deref(),
            deployment: Some(notes.deployment).filter(|number| *number > 0),
            trace: self.trace,
            outcome,
            reason: reason.as_deref(),
            failure: notes.failure.as_deref(),
            began: self.arrived,
            ended,
            times: notes.times(ended.since(self.arrived)),
            lines: &notes.lines,
        };

        let reports = self.shard.reports();
        reports.publish(&report);
        notes.runs.reports(report).for_each(|(_, run)| reports.publish(&run));
        if let Some(span) = &self.span {
            span.end(&report, &notes.runs);
        }
    }
}

impl fmt::Debug for OpenReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenReport")
    }
}

/// Takes only codes, because the text of a refusal may quote data.
fn ending_of(response: &Response<'_>) -> Ending {
    match response {
        Response::Refused(refusal) => {
            let outcome = match refusal.code {
                _ if refusal.replayed => Outcome::Replayed,
                Code::Internal => Outcome::Failed,
                Code::UnknownOutcome => Outcome::Unknown,
                Code::Unavailable => Outcome::Refused,
                _ if refusal.seen.is_some() => Outcome::Rejected,
                _ => Outcome::Refused,
            };
            let own = refusal.reason.map(|reason| Cow::Owned(reason.to_owned()));
            (outcome, own.or(Some(Cow::Borrowed(refusal.code.as_str()))))
        }
        Response::Shed(_) => (Outcome::Refused, Some(Code::Overloaded.as_str().into())),
        Response::WrongOwner { .. } => (Outcome::Refused, Some("wrong-owner".into())),
        Response::Executed(executed) if executed.replayed => (Outcome::Replayed, None),
        _ => (Outcome::Ok, None),
    }
}
