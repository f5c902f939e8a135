//! The report of an HTTP call, which is kept among the recent ones if the call has failed or was slow. It takes only statuses and
//! the causes that transports give to operators, so it has no path, header or body.

use std::time::Duration;

use berth_node_entity::call::Ending;
use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::Traceparent;
use berth_shared::views::activity_view::{Call, Cause, Failure, Outcome, Report, Times};

use super::closed::root_text;
use super::recent::Kept;
use crate::Shard;

/// Takes the place of a command's name.
const CALL: &str = "(call)";
/// A call is slow from this time on.
const SLOW: Duration = Duration::from_secs(1);

/// What this owner has seen of one call.
#[derive(Debug)]
pub(crate) struct CallReport {
    began: BootInstant,
    attempts: u32,
    status: Option<u16>,
    /// Set if the last attempt has failed for a cause that its status does not tell.
    cause: Option<String>,
}

/// The call that a report is about.
#[derive(Clone, Copy)]
pub(crate) struct CallSubject<'a> {
    pub(crate) shard: &'a Shard,
    pub(crate) caller: &'a EntityKey,
    pub(crate) endpoint: &'a str,
    pub(crate) trace: Option<Traceparent>,
    /// A time at which the caller was known not to be erased.
    pub(crate) now: BootInstant,
}

impl CallReport {
    pub(crate) fn begin(now: BootInstant) -> Self {
        Self { began: now, attempts: 0, status: None, cause: None }
    }

    pub(crate) fn note_attempt(&mut self, status: Option<u16>, cause: Option<&str>) {
        self.attempts += 1;
        self.status = status.or(self.status);
        self.cause = cause.map(str::to_owned);
    }

    /// Notes why the call could make no attempt.
    pub(crate) fn note_obstacle(&mut self, cause: &str) {
        self.cause = Some(cause.to_owned());
    }

    /// Reports a call that is repeated, because its end may be hours away. It does so after 1, 2, 4, 8 and so on attempts.
    pub(crate) fn publish_repetition(&self, subject: CallSubject<'_>) {
        if self.attempts.is_power_of_two() {
            self.keep(subject, Outcome::Postponed, None);
        }
    }

    pub(crate) fn publish_end(&self, subject: CallSubject<'_>, ending: &Ending) {
        let (outcome, reason) = match ending {
            Ending::Response(received) if (200..300).contains(&received.status) => (Outcome::Ok, None),
            Ending::Response(_) => (Outcome::Failed, None),
            Ending::Unsent => (Outcome::Failed, Some("unsent")),
            Ending::Unknown { .. } => (Outcome::Failed, Some("unknown")),
        };

        let is_notable = outcome != Outcome::Ok || self.attempts > 1 || subject.now.since(self.began) >= SLOW;
        if is_notable || subject.shard.reports().options.is_development {
            self.keep(subject, outcome, reason);
        }
    }

    fn keep(&self, subject: CallSubject<'_>, outcome: Outcome, reason: Option<&str>) {
        let CallSubject { shard, caller, endpoint, trace, now } = subject;
        let report = Report {
            time_micros: shard.seams.clock.wall_micros(),
            kind: caller.kind().to_owned(),
            id: caller.id().to_owned(),
            root: root_text(caller),
            command: CALL.to_owned(),
            cause: Cause::Answer,
            shard: shard.id().0,
            trace: trace.map(Traceparent::trace_id_text),
            outcome,
            reason: reason.map(str::to_owned),
            failure: self.cause.clone().map(|summary| Failure { summary, ..Failure::default() }),
            times: Times { waiting_micros: now.since(self.began).as_micros() as u64, ..Times::default() },
            ..Report::default()
        };

        let call = Call { endpoint: endpoint.to_owned(), status: self.status, attempts: self.attempts };
        shard.reports().recent.lock().add(caller, Kept { report, call: Some(call) }, now);
    }
}
