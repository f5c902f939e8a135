//! Every decision ends in one report, whatever has caused it. Nothing here affects a decision, waits, or is stored.
//!
//! An [`OpenReport`] travels with its command, and the executor notes in it what happens. Once the command is answered or
//! dropped, the closed report becomes `spans` and log `lines`, is added to a `tally` for the metrics and the `busiest`
//! families, and may be kept among the `recent` ones.
//!
//! The HTTP `calls` that fail or are slow are kept among the recent reports too.
//!
//! Most decisions succeed quickly, log nothing and are not traced. Such a report is one allocation, copies no text, and
//! takes no lock that the whole node shares.

mod busiest;
mod calls;
mod closed;
mod failures;
mod lines;
mod open;
mod recent;
mod runs;
mod spans;
mod tally;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{self, Metrics, Tracer, Tracing};
use berth_shared::views::activity_view::{Activity, Ask, BusyRoot, Calls, Cause, Failure, Outcome};
use parking_lot::Mutex;

use crate::kinds::penalties::ERASURE;
use busiest::Busiest;
use closed::Closed;
use recent::{Kept, Recent};
use tally::Tally;

pub(crate) use calls::{CallReport, CallSubject};
pub(crate) use closed::is_id_exported;
pub use failures::{failure_of, failure_of_body, failure_of_script, failure_with};
pub use open::{OpenReport, Origin, Subject};

/// The label of a kind or a command that is not declared. Callers could otherwise make any number of series.
pub const UNKNOWN: &str = "(unknown)";
pub const MIGRATION: &str = "(migrate)";
pub const EXPIRY: &str = "(expire)";
pub const UNDELETION: &str = "(undelete)";

/// Shards are spread over this many locks, so that their threads seldom meet.
const STRIPES: usize = 64;

/// The reports of one node.
#[derive(Debug)]
pub struct Reports {
    pub(crate) options: Options,
    stripes: Vec<Mutex<Stripe>>,
    recent: Mutex<Recent>,
    /// The second in which a refusal was last kept.
    refusal_second: AtomicU64,
}

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Makes the spans of calls.
    pub tracing: Tracing,
    /// Makes the spans of decisions and commits.
    pub tracer: Option<Tracer>,
    /// All reports are then kept, and failures have their messages.
    pub is_development: bool,
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe {
    tally: Tally,
    busiest: Busiest,
}

impl Reports {
    pub fn new(options: Options) -> Arc<Self> {
        let stripes = std::iter::repeat_with(Mutex::default).take(STRIPES).collect();
        Arc::new(Self { options, stripes, recent: Mutex::default(), refusal_second: AtomicU64::new(0) })
    }

    /// Adds the metrics of decisions to a page.
    pub fn observe(self: &Arc<Self>, page: &Metrics) -> Result<(), telemetry::Error> {
        let reports = self.clone();
        tally::observe(page, move || {
            let mut sum = Tally::default();
            reports.stripes.iter().for_each(|stripe| sum.merge(&stripe.lock().tally));
            sum
        })
    }

    pub fn is_development(&self) -> bool {
        self.options.is_development
    }

    pub fn activity(&self, ask: &Ask, now: BootInstant) -> Activity {
        self.activity_with_calls(ask, now).0
    }

    pub fn activity_with_calls(&self, ask: &Ask, now: BootInstant) -> (Activity, Calls) {
        // The reports are copied after the lock is released, because decisions need it.
        let selection = self.recent.lock().select(ask);
        let calls = selection.reports.iter().filter_map(|kept| Some((kept.report.time_micros, kept.call.clone()?)));
        let calls = calls.collect();

        let activity = Activity {
            reports: selection.reports.iter().map(|kept| kept.report.clone()).collect(),
            cursor: selection.cursor,
            has_gap: selection.has_gap,
            keeps_all: self.options.is_development,
            busiest: BusyRoot::busiest(self.stripes.iter().flat_map(|stripe| stripe.lock().busiest.list(now))),
        };
        (activity, calls)
    }

    /// The text of a failure that the log may have.
    pub(crate) fn text_of(&self, failure: Failure) -> String {
        failure.message.filter(|_| self.options.is_development).unwrap_or(failure.summary)
    }

    /// Keeps a text that may quote an entity's data, until that entity is erased. `began` is the start of its call.
    pub(crate) fn keep_quote(&self, key: EntityKey, text: String, began: BootInstant) -> Weak<String> {
        self.recent.lock().keep_quote(key, text, began)
    }

    /// Forgets an erased entity and its descendants.
    pub(crate) fn forget(&self, shard: ShardId, erased: &EntityKey, now: BootInstant) {
        self.recent.lock().forget(erased, now);
        self.stripe(shard).lock().busiest.forget(erased);
    }

    /// Drops the reports about forgotten entities, in one pass over all reports.
    pub(crate) fn drop_about(&self, keys: &std::collections::BTreeSet<EntityKey>) {
        self.recent.lock().drop_about(keys);
    }

    fn publish(&self, report: &Closed<'_>) {
        {
            let mut stripe = self.stripe(report.shard.id()).lock();
            stripe.tally.add(report);
            // The time of a run is a part of that of its command.
            if report.cause != Cause::Run && report.command != ERASURE {
                stripe.busiest.add(report.key, report.times.deciding_micros, report.ended);
            }
        }

        lines::write(report);
        if self.options.is_development || recent::is_notable(report) || self.samples_refusal(report) {
            let kept = Kept { report: recent::view_of(report), call: None };
            self.recent.lock().add(report.key, kept, report.began);
        }
    }

    /// True for one refused command per second. All those of an overload would push out the other reports.
    fn samples_refusal(&self, report: &Closed<'_>) -> bool {
        let second = report.ended.0 / 1_000_000_000;
        // These rejections are Berth's, and often mean a mistake in the kind.
        let is_invalid = matches!(report.reason, Some("invalid-message" | "invalid-call"));
        (is_invalid || (report.cause, report.outcome) == (Cause::Command, Outcome::Refused))
            && self.refusal_second.load(Ordering::Relaxed) < second
            && self.refusal_second.fetch_max(second, Ordering::Relaxed) < second
    }

    fn stripe(&self, shard: ShardId) -> &Mutex<Stripe> {
        &self.stripes[usize::from(shard.0) % STRIPES]
    }
}
