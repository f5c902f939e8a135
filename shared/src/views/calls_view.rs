//! Calls to endpoints as operators see them. Plain values without paths, bodies or secrets.
//!
//! A change of [`Ask`], [`CallsReport`] or [`EndpointView`] is a change of the wire, as in [`crate::protocol::message`].

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::part::Part;
use crate::seam::Seams;

/// Separates the cause of a failure from the provider's response. It is a part of the wire, because gateways cut there.
pub const QUOTE: &str = "; the provider said: ";

/// Time for which a change is asked for again while a shard has no owner, as after a start or a failover.
const REPEAT_MAX: Duration = Duration::from_secs(10);
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// A request about the calls of the shards that a node owns. Each is answered with a [`CallsReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    Survey,
    /// Ends the hold after a restore.
    Release,
    /// Ends all pending calls of the endpoint as unknown.
    End {
        endpoint: String,
    },
}

/// The calls of the shards that a node owns, after it has done what was asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallsReport {
    /// The shards for which the request has succeeded.
    pub parts: Vec<Part>,
    pub held_shards: usize,
    pub endpoints: Vec<EndpointView>,
    /// Number of calls that the request has ended.
    pub ended: usize,
}

/// The calls of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CallsView {
    /// False if a shard is missing, because its owner has not answered or has failed.
    pub is_complete: bool,
    /// Number of shards that send nothing until an operator releases them.
    pub held_shards: usize,
    pub endpoints: Vec<EndpointView>,
    pub ended: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EndpointView {
    pub name: String,
    /// The scheme, host and port of its URL. There are several if the nodes' configurations differ.
    pub origins: Vec<String>,
    /// False if a node's configuration lacks it. Its calls wait there.
    pub is_configured: bool,
    /// Calls that have not ended, including the running and the held ones.
    pub pending: usize,
    pub running: usize,
    pub held: usize,
    pub bytes: usize,
    /// True if a shard refuses new calls.
    pub is_full: bool,
    /// Age of the oldest pending call.
    pub oldest_seconds: u64,
    pub last_failure: Option<FailureView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailureView {
    pub seconds_ago: u64,
    pub cause: String,
}

impl CallsView {
    /// Asks all owners with `round`. A change is repeated until no shard is missing, or its time is over.
    pub async fn in_rounds<F: Future<Output = Self>>(seams: &Seams, ask: &Ask, round: impl Fn() -> F) -> Self {
        let (until, mut ended) = (seams.clock.now() + REPEAT_MAX, 0);
        loop {
            let view = round().await;
            ended += view.ended;
            if view.is_complete || *ask == Ask::Survey || seams.clock.now() >= until {
                return Self { ended, ..view };
            }
            seams.spawner.sleep(REPEAT_PAUSE).await;
        }
    }

    /// Merges the reports of nodes.
    pub fn of(reports: impl IntoIterator<Item = CallsReport>) -> Self {
        let (mut view, mut parts, mut endpoints) =
            (Self::default(), Vec::new(), BTreeMap::<String, EndpointView>::new());
        for report in reports {
            parts.extend(report.parts);
            view.held_shards += report.held_shards;
            view.ended += report.ended;
            for endpoint in report.endpoints {
                endpoints.entry(endpoint.name.clone()).and_modify(|sum| sum.add(endpoint.clone())).or_insert(endpoint);
            }
        }
        Self { is_complete: cover_all_keys(parts), endpoints: endpoints.into_values().collect(), ..view }
    }
}

/// True if every key is in one of these parts, so that no shard is missing in the reports which name them.
pub fn cover_all_keys(parts: Vec<Part>) -> bool {
    let mut hashes: Vec<_> = parts.into_iter().map(|part| part.hashes().into_inner()).collect();
    hashes.sort_unstable();
    let covered = hashes.into_iter().fold(0, |next: u128, (first, last)| match u128::from(first) <= next {
        true => next.max(u128::from(last) + 1),
        false => next,
    });
    covered > u64::MAX.into()
}

impl EndpointView {
    /// Removes the provider's response from the last failure. It may quote data, so only administrators get it.
    pub fn hide_quote(&mut self) {
        if let Some(failure) = &mut self.last_failure {
            failure.cause.truncate(failure.cause.find(QUOTE).unwrap_or(failure.cause.len()));
        }
    }

    fn add(&mut self, other: Self) {
        self.origins.extend(other.origins);
        self.origins.sort();
        self.origins.dedup();
        self.is_configured &= other.is_configured;
        self.pending += other.pending;
        self.running += other.running;
        self.held += other.held;
        self.bytes += other.bytes;
        self.is_full |= other.is_full;
        self.oldest_seconds = self.oldest_seconds.max(other.oldest_seconds);
        let failures = self.last_failure.take().into_iter().chain(other.last_failure);
        self.last_failure = failures.min_by_key(|failure| failure.seconds_ago);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_half_makes_the_view_incomplete() {
        let report = |parts: &[Part], is_configured| CallsReport {
            parts: parts.to_vec(),
            endpoints: vec![EndpointView { pending: 2, is_configured, ..EndpointView::default() }],
            ..CallsReport::default()
        };
        let parts: Vec<Part> = Part::all(3, 6).collect();
        for missing in 0..parts.len() {
            assert!(!CallsView::of([report(&parts[..missing], true), report(&parts[missing + 1..], true)]).is_complete);
        }
        let view = CallsView::of([report(&parts[..4], true), report(&parts[3..], false)]);
        assert_eq!((view.is_complete, view.endpoints[0].pending, view.endpoints[0].is_configured), (true, 4, false));
    }
}
