//! Announces the end of a process's certificates. Open connections outlive a certificate, so without a warning its expiry would be
//! noticed only at the next restart.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio_util::sync::{CancellationToken, DropGuard};
use x509_cert::TbsCertificate;
use x509_cert::der::Decode;

use crate::seam::{Clock, Seams};
use crate::telemetry::Metrics;

/// Warnings begin this long before the end, or with the last quarter of a shorter life. Issuers usually renew a certificate when a
/// third of its life is left, so one that is renewed in time causes none.
const NOTICE: Duration = Duration::from_hours(21 * 24);
/// Interval between warnings in the log.
const SAY_INTERVAL: Duration = Duration::from_hours(1);

/// The life of a certificate, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    begins: u64,
    ends: u64,
    is_of_authority: bool,
}

/// Reads the validity of the certificate that a port uses at present.
#[derive(Clone)]
pub struct Expiry {
    read: Arc<dyn Fn() -> Option<Validity> + Send + Sync>,
    clock: Arc<dyn Clock>,
}

/// The certificates of a process, by port. Cheap to clone; warnings are logged until the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub struct Certificates {
    ports: Arc<Vec<(&'static str, Expiry)>>,
    _warning: Option<Arc<DropGuard>>,
}

/// A certificate that is due for renewal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring {
    pub port: &'static str,
    pub has_expired: bool,
    validity: Validity,
}

impl Validity {
    /// The validity that ends first, of a chain and of its issuer among `authorities`. Other authorities do not count, because an
    /// old one may stay in the file after it was replaced.
    pub(super) fn of(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Option<Self> {
        let parse = |der: &CertificateDer<'_>| Some(x509_cert::Certificate::from_der(der).ok()?.tbs_certificate);
        let Some(own) = chain.first().and_then(parse) else {
            tracing::warn!("a certificate does not follow RFC 5280, so there will be no warning before it expires");
            return None;
        };
        let intermediates: Vec<TbsCertificate> = chain.iter().skip(1).filter_map(parse).collect();
        let issuer = &intermediates.last().unwrap_or(&own).issuer;
        let roots = authorities.iter().filter_map(parse).filter(|root| root.subject == *issuer);
        let root = roots.map(|root| Self::of_one(&root, true)).max_by_key(|root| root.ends);
        let above = intermediates.iter().map(|certificate| Self::of_one(certificate, true)).chain(root);
        std::iter::once(Self::of_one(&own, false)).chain(above).min_by_key(|validity| validity.ends)
    }

    fn of_one(certificate: &TbsCertificate, is_of_authority: bool) -> Self {
        let times = [certificate.validity.not_before, certificate.validity.not_after];
        let [begins, ends] = times.map(|time| time.to_unix_duration().as_secs());
        Self { begins, ends, is_of_authority }
    }

    fn is_due(self, now: u64) -> bool {
        self.ends.saturating_sub(now) <= NOTICE.as_secs().min(self.ends.saturating_sub(self.begins) / 4)
    }
}

impl Expiry {
    pub(super) fn new(read: impl Fn() -> Option<Validity> + Send + Sync + 'static, seams: &Seams) -> Self {
        Self { read: Arc::new(read), clock: seams.clock.clone() }
    }
}

impl Certificates {
    /// Watches those of the named ports that have a certificate.
    pub fn watch(ports: &[(&'static str, Option<Expiry>)], seams: &Seams) -> Self {
        let ports: Vec<_> = ports.iter().filter_map(|(port, expiry)| Some((*port, expiry.clone()?))).collect();
        if ports.is_empty() {
            return Self::default();
        }
        let (ports, stop, spawner) = (Arc::new(ports), CancellationToken::new(), seams.spawner);
        let watched = Self { ports: ports.clone(), _warning: None };
        spawner.spawn(stop.clone().run_until_cancelled_owned(async move {
            loop {
                watched.expiring().iter().for_each(|expiring| tracing::warn!("{expiring}"));
                spawner.sleep(SAY_INTERVAL).await;
            }
        }));
        Self { ports, _warning: Some(Arc::new(stop.drop_guard())) }
    }

    pub fn expiring(&self) -> Vec<Expiring> {
        let due = |(port, expiry): &(&'static str, Expiry)| {
            let (validity, now) = ((expiry.read)()?, expiry.clock.wall_micros() / 1_000_000);
            validity.is_due(now).then_some(Expiring { port, has_expired: now > validity.ends, validity })
        };
        self.ports.iter().filter_map(due).collect()
    }

    /// Registers a gauge for each port. Each keeps a clone, so warnings are logged for as long as there are metrics.
    pub fn observe(&self, metrics: &Metrics) {
        let help = "When the certificate of a port expires, or its CA if that is sooner, in seconds since 1970.";
        for (place, (port, _)) in self.ports.iter().enumerate() {
            let all = self.clone();
            let ends = move || all.ends(place);
            metrics.observed_gauge("berth_certificate_expiry_timestamp_seconds", help, &[("port", port)], ends);
        }
    }

    fn ends(&self, place: usize) -> f64 {
        (self.ports[place].1.read)().map_or(f64::NAN, |validity| validity.ends as f64)
    }
}

impl fmt::Display for Expiring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = i64::try_from(self.validity.ends).ok().and_then(|ends| jiff::Timestamp::from_second(ends).ok());
        let (time, port) = (time.unwrap_or(jiff::Timestamp::MAX), self.port);
        let what = if self.validity.is_of_authority { "CA certificate" } else { "certificate" };
        match self.has_expired {
            true => {
                write!(f, "the {what} of the {port} port expired at {time}; replace its file, or new connections fail")
            }
            false => write!(f, "the {what} of the {port} port expires at {time}; replace its file before then"),
        }
    }
}

impl fmt::Debug for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Expiry").field(&(self.read)()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_begin_after_the_usual_time_of_renewal() {
        for (life_hours, quiet_hours) in [(24, 18), (90 * 24, 69 * 24), (365 * 24, 344 * 24)] {
            let validity = Validity { begins: 0, ends: life_hours * 3600, is_of_authority: false };
            assert!(!validity.is_due(quiet_hours * 3600 - 1) && validity.is_due(quiet_hours * 3600));
            assert!(validity.is_due(validity.ends + 1));
        }
    }
}
