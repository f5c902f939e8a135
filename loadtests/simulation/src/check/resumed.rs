//! After a step of wall clocks, and during a gray failure, service and timers resume in time: in each span that the plan names,
//! all requests succeed, and a timer that is due rings. Times are those of the run, which no host's clock affects.

use std::time::Duration;

use super::progress::succeeded;
use crate::history::{History, Resumed, Violation};

const SERVICE: &str = "service resumes";
const TIMERS: &str = "timers resume";
/// Time limit for a request, and for a probe: it sets a timer, waits until that is due, and sees that it has rung.
const SLACK: Duration = Duration::from_millis(1200);

pub(super) fn check(history: &History) -> Vec<Violation> {
    history.resumed.iter().flat_map(|span| [service(history, span), timers(history, span)]).flatten().collect()
}

/// True if something that begins at `time` has time to end within the span.
fn is_in_time(span: &Resumed, time: Duration) -> bool {
    time + SLACK <= span.until
}

fn service(history: &History, span: &Resumed) -> Option<Violation> {
    let mut within = history.operations.iter().filter(|operation| {
        let invoked = Duration::from_nanos(operation.invoked);
        span.from <= invoked && is_in_time(span, invoked)
    });
    if within.clone().next().is_none() {
        return Some(Violation::new(SERVICE, format!("all clients still wait in {span:?}")));
    }
    let failed = within.find(|operation| !succeeded(operation))?;
    Some(Violation::new(SERVICE, format!("{failed:?} fails in {span:?}")))
}

fn timers(history: &History, span: &Resumed) -> Option<Violation> {
    let mut probes = history.probes.iter().filter(|probe| span.has_timers && is_in_time(span, probe.set));
    let late = probes.find(|probe| probe.rung.is_none_or(|rung| rung > probe.set.max(span.from) + SLACK))?;
    Some(Violation::new(TIMERS, format!("{late:?} is late for {span:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::samples::{acknowledged, history};
    use crate::history::{Outcome, Probe};

    const SECOND: u64 = 1_000_000_000;

    /// A request in every second, and a timer that is set in the second one. All must work from the tenth to the thirteenth.
    fn broken(change: impl FnOnce(&mut History)) -> Vec<&'static str> {
        let requests = (0..20).map(|second| acknowledged(second + 1, 10, second * SECOND..second * SECOND + 1));
        let mut history = history(requests, []);
        history.resumed =
            vec![Resumed { from: Duration::from_secs(10), until: Duration::from_secs(13), has_timers: true }];
        history.probes = vec![Probe { set: Duration::from_secs(2), rung: Some(Duration::from_secs(11)) }];
        change(&mut history);
        check(&history).iter().map(|violation| violation.promise).collect()
    }

    #[test]
    fn requests_that_fail_for_too_long_are_noticed() {
        let refuse = |second: usize| {
            move |history: &mut History| history.operations[second].outcome = Outcome::NotApplied { status: 503 }
        };
        assert!(broken(refuse(9)).is_empty());
        assert_eq!(broken(refuse(10)), [SERVICE]);
        assert_eq!(broken(|history| history.operations.truncate(10)), [SERVICE]);
    }

    #[test]
    fn timers_that_are_silent_for_too_long_are_noticed() {
        assert_eq!(broken(|history| history.probes[0].rung = Some(Duration::from_secs(12))), [TIMERS]);
        assert_eq!(broken(|history| history.probes[0].rung = None), [TIMERS]);
    }
}
