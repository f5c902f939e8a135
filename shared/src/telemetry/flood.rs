//! Limits the log lines about failed requests, so that an outage under load neither fills a disk nor pushes out other lines. These
//! are the warnings and errors with a field `trace_id`. The audit log is never limited, and scripts have a limit of their own.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::{Context, Filter};

use super::{AUDIT, Loss};
use crate::kind_log::SCRIPT_TARGET;
use crate::seam::Spawner;

/// Limit on the lines of one [`Cause`] in a [`PERIOD`]. So a flood of one failure hides no other.
const LINES_MAX: u64 = 200;
const PERIOD: Duration = Duration::from_secs(10);
/// Limit on the causes that are counted in a period. Lines of further ones share one count per statement.
const CAUSES_MAX: usize = 100;
/// The fields that tell causes apart.
const FIELDS: [&str; 3] = ["code", "kind", "entity.kind"];

/// A statement that logs, and the values of its [`FIELDS`].
type Cause = (Identifier, String);

/// A filter for the log. Clones share their counts of the present period.
#[derive(Clone, Debug, Default)]
pub(super) struct FloodLimit(Arc<Mutex<HashMap<Cause, u64>>>);

impl FloodLimit {
    /// Ends each period. Runs until dropped.
    pub(super) async fn run(self, spawner: Spawner) {
        loop {
            spawner.sleep(PERIOD).await;
            let counts = std::mem::take(&mut *self.0.lock());
            let lines: u64 = counts.into_values().map(|count| count.saturating_sub(LINES_MAX)).sum();
            if lines > 0 {
                // An error, so that every log which shows the limited lines shows this one.
                tracing::error!(lines, "too many requests failed alike, so some of their lines were left out");
            }
        }
    }
}

impl<S> Filter<S> for FloodLimit {
    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        let about = event.metadata();
        if *about.level() > Level::WARN
            || [AUDIT, SCRIPT_TARGET].contains(&about.target())
            || about.fields().field("trace_id").is_none()
        {
            return true;
        }
        let mut values = Values::default();
        event.record(&mut values);
        let (mut cause, mut counts) = ((about.callsite(), values.0), self.0.lock());
        if counts.len() >= CAUSES_MAX && !counts.contains_key(&cause) {
            cause.1.clear();
        }
        let count = counts.entry(cause).or_default();
        *count += 1;
        Loss::Lines.count(u64::from(*count > LINES_MAX));
        *count <= LINES_MAX
    }

    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    // Without the next two, statements that the other filter switches off would be evaluated each time.
    fn callsite_enabled(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::always()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }
}

/// Collects the values of [`FIELDS`].
#[derive(Default)]
struct Values(String);

impl Visit for Values {
    fn record_str(&mut self, field: &Field, value: &str) {
        if FIELDS.contains(&field.name()) {
            self.0.extend([value, " "]);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;
    use crate::seam::Seams;

    struct Lines(Arc<AtomicU64>);

    impl<S: tracing::Subscriber> Layer<S> for Lines {
        fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_cut_and_hides_no_other_line() {
        let (spawner, limit, lines) = (Seams::simulated(1).spawner, FloodLimit::default(), Arc::new(AtomicU64::new(0)));
        let subscriber = tracing_subscriber::registry().with(Lines(lines.clone()).with_filter(limit.clone()));
        let _logging = tracing::subscriber::set_default(subscriber);
        let logged = |log: &dyn Fn()| {
            (0..LINES_MAX + 50).for_each(|_| log());
            lines.swap(0, Ordering::Relaxed)
        };
        let fail = |code: &str, kind: &str| tracing::warn!(trace_id = "7", code, kind, "failed");
        assert_eq!(logged(&|| fail("unavailable", "cart")), LINES_MAX);
        assert_eq!(logged(&|| fail("unavailable", "cart")), 0);
        assert_eq!(logged(&|| fail("internal", "cart")), LINES_MAX);
        assert_eq!(logged(&|| fail("internal", "order")), LINES_MAX);
        assert_eq!(logged(&|| tracing::warn!("about no request")), LINES_MAX + 50);
        assert_eq!(logged(&|| tracing::warn!(target: AUDIT, trace_id = "7", "audited")), LINES_MAX + 50);

        spawner.timeout(PERIOD * 5 / 2, limit.clone().run(spawner)).await;
        assert_eq!(lines.swap(0, Ordering::Relaxed), 1, "one line counts those that were left out");
        assert_eq!(logged(&|| fail("unavailable", "cart")), LINES_MAX);

        (0..10 * CAUSES_MAX).for_each(|number| fail("unavailable", &number.to_string()));
        assert_eq!(lines.swap(0, Ordering::Relaxed), CAUSES_MAX as u64 - 1 + LINES_MAX);
    }
}
