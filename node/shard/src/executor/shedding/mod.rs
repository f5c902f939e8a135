//! Load shedding: refuses the clients' commands that have waited too long at a shard, and knows whether the shard is overloaded.
//! It follows the waiting commands by their [`Ticket`]s.
//!
//! Gateways keep the queue short, and report what they refuse. So commands expire here only until the gateways have adapted, or
//! if even a few from each gateway are too many.
//!
//! Messages, timers and the system shard's commands have no ticket, so they are neither counted nor shed.

mod expiries;
mod ticket;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::protocol::shedding::Overload;
use berth_shared::seam::BootInstant;

use expiries::Expiries;
use ticket::Counts;
pub use ticket::Ticket;

/// A shard counts as overloaded for this long after its last refusal, so that each scrape of its metrics sees that.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// Limit on the sources of an overload that a shard remembers.
const SOURCES_MAX: usize = 3;

/// A client's command on its way into a shard's mailbox.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub now: BootInstant,
    /// The end of the gateway's attempt.
    pub deadline: BootInstant,
    /// The queueing delay that the gateway accepts. Without one, the command is never shed.
    pub latency_target: Option<Duration>,
}

#[derive(Debug, Default)]
pub struct Shedder {
    counts: Arc<Counts>,
    signs: Mutex<Signs>,
}

/// The signs of an overload.
#[derive(Debug, Default)]
struct Signs {
    expiries: Expiries,
    /// The requests that gateways refuse, each with the time of its last report. The newest is first.
    sources: VecDeque<(String, BootInstant)>,
}

impl Shedder {
    /// Counts a command towards the shard's queue. The ticket belongs into the command's answer.
    pub fn admit(&self, Arrival { now, deadline, latency_target }: Arrival) -> Ticket {
        self.signs.lock().expiries.observe(now, self.counts.expired());

        // The rest of the attempt is for the commit, or for the refusal's way back.
        let expires = latency_target.map(|_| now + deadline.since(now) * 3 / 4);
        Ticket::new(&self.counts, now, expires)
    }

    /// Notes that a command of this shard was refused because too many others are unanswered.
    pub fn note_excess(&self) {
        self.counts.count_excess();
    }

    /// Takes a gateway's report.
    pub fn note_overload(&self, overload: Overload<'_>, now: BootInstant) {
        let mut signs = self.signs.lock();
        signs.sources.retain(|(source, _)| source != overload.source);
        signs.sources.push_front((overload.source.to_owned(), now));
        signs.sources.truncate(SOURCES_MAX);
    }

    /// True if the shard or a gateway has recently kept refusing its requests.
    pub fn is_overloaded(&self, now: BootInstant) -> bool {
        !self.overload_sources(now).is_empty()
    }

    /// Describes those requests for people.
    pub fn overload_sources(&self, now: BootInstant) -> Vec<String> {
        let signs = self.signs.lock();
        let is_recent = |at: BootInstant| now.since(at) < REPORTED_FOR;
        let reported = signs.sources.iter().filter(|(_, at)| is_recent(*at));

        let mut sources: Vec<String> = reported.map(|(source, _)| source.clone()).collect();
        if sources.is_empty() && signs.expiries.lasting_at().is_some_and(is_recent) {
            sources.push("commands".to_owned());
        }
        sources
    }
}
