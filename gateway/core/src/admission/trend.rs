//! Tells a class that causes an overload from one that only suffers from it: the latter asks for no more than it usually gets. Pure.

use berth_shared::seam::BootInstant;

/// The usual rate follows the present one within about this many seconds, while the class is served quickly.
const LEARNING_SECONDS: f64 = 5.0;
/// While the class is held back, it is forgotten within about this many, so that an overload never becomes usual.
const FORGETTING_SECONDS: f64 = 60.0;
/// A rate is usual up to this multiple of the usual one.
const TOLERANCE: f64 = 1.25;

#[derive(Debug)]
pub(super) struct Trend {
    /// The requests of about the last second.
    rate: f64,
    usual: f64,
    counted_at: BootInstant,
    /// How the class has fared since then.
    service: Service,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Quick,
    /// The node is congested, so the present rate may be more than it can serve.
    Slow,
    /// Requests wait at a gate, or are refused.
    HeldBack,
}

impl Trend {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { rate: 0.0, usual: 0.0, counted_at: now, service: Service::Quick }
    }

    /// Counts a request, whether or not it is admitted.
    pub(super) fn count(&mut self, now: BootInstant) {
        let passed = now.since(self.counted_at).as_secs_f64();
        self.counted_at = self.counted_at.max(now);
        self.rate /= 1.0 + passed;

        let (towards, seconds) = match self.service {
            Service::Quick => (self.rate, LEARNING_SECONDS),
            Service::Slow => (self.usual, LEARNING_SECONDS),
            Service::HeldBack => (0.0, FORGETTING_SECONDS),
        };
        self.usual += (towards - self.usual) * passed / (seconds + passed);
        self.rate += 1.0;
    }

    pub(super) fn note_service(&mut self, service: Service) {
        self.service = service;
    }

    /// The root allows for chance in low rates.
    pub(super) fn is_usual(&self) -> bool {
        self.rate <= TOLERANCE * self.usual + self.usual.sqrt()
    }
}
