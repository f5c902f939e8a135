//! Keeps what gateways have last [reported](berth_shared::protocol::results) about this node, and rates the node by that.
//! Pure.
//!
//! The worst of several gateways is left out of the rating, because its own link may be bad. Only a gateway that is cut off
//! counts by itself, because its relays could not connect either.
//!
//! A slow disk may harm only one shard, while the others have their data in memory. An expensive entity that holds up its
//! shard looks alike. So such harm must reach more families, and never gets the worst rating.

use std::collections::BTreeMap;

use berth_shared::ids::ShardId;
use berth_shared::protocol::results::{Results, Tally, WINDOW};
use berth_shared::seam::BootInstant;

/// Harm to a single family is put down to that family.
const FAMILIES_MIN: u32 = 2;
/// Likewise for harm to fewer families than this, if they are in one of several shards.
const ONE_SHARD_FAMILIES_MIN: u32 = 8;
/// Harm has spread beyond the worst shard if it reaches this share of the other requests.
const SPREAD_MIN: f64 = 0.1;
/// A node is much worse than the others if its share of harmed requests is this many times theirs.
const WORSE_FACTOR: f64 = 5.0;
/// A node that gives this many times the answers of the busiest other one does more work.
const BUSIER_FACTOR: f64 = 2.0;
/// Limit on the gateways whose reports are kept.
const GATEWAYS_MAX: usize = 4096;

/// From the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rating {
    /// No gateway has had requests for the node.
    Unknown,
    Good,
    /// Its results are bad, but only for a few families.
    Confined,
    /// Its results are bad, but so are those of other nodes, or it answers far more requests than they do.
    Behind,
    /// It is much worse than the others, but as in an overload: by late answers and refusals, or in only one shard.
    Slow,
    /// It is much worse than the others, and leaves many requests unanswered.
    Failing,
}

/// The newest report of each gateway, with the time of its arrival.
#[derive(Debug, Default)]
pub(crate) struct Reports(BTreeMap<u64, (BootInstant, Results)>);

impl Reports {
    pub(crate) fn hear(&mut self, results: Results, now: BootInstant) {
        let known = self.0.get(&results.gateway);
        if known.map_or(self.0.len() < GATEWAYS_MAX, |(_, known)| known.round < results.round) {
            self.0.insert(results.gateway, (now, results));
        }
    }

    pub(crate) fn rating(&mut self, now: BootInstant) -> Rating {
        self.0.retain(|_, (at, _)| now.since(*at) < WINDOW);
        let all: Vec<&Results> = self.0.values().map(|(_, results)| results).collect();
        let cut_off: Vec<&Results> = all.iter().copied().filter(|results| results.is_cut_off).collect();

        if rate(&cut_off) == Rating::Failing { Rating::Failing } else { rate(&all) }
    }
}

fn rate(reports: &[&Results]) -> Rating {
    let whole: Tally = reports.iter().copied().map(sum).sum();
    let mut shards = BTreeMap::<ShardId, Tally>::new();
    for (shard, tally) in without_worst(reports.to_vec(), sum).into_iter().flat_map(|results| &results.shards) {
        *shards.entry(*shard).or_default() += *tally;
    }
    let own: Tally = shards.values().copied().sum();
    let rest: Tally = without_worst(shards.into_values().collect(), |tally: Tally| tally).into_iter().sum();

    let others: Tally = reports.iter().map(|results| results.others).sum();
    let busiest: f64 = reports.iter().map(|results| f64::from(results.others_answered_max)).sum();
    let is_much_worse = own.harmed_share() >= WORSE_FACTOR * others.harmed_share();
    let has_spread = rest.harmed_share() >= SPREAD_MIN;
    let families_min = if has_spread { FAMILIES_MIN } else { ONE_SHARD_FAMILIES_MIN };
    let is_cut_off = reports.iter().all(|results| results.is_cut_off);

    if whole.total() == 0 {
        Rating::Unknown
    } else if !own.is_bad() {
        Rating::Good
    } else if whole.harmed_families.count_ones() < families_min && !is_cut_off {
        Rating::Confined
    } else if !is_much_worse || f64::from(whole.answered()) > BUSIER_FACTOR * busiest {
        Rating::Behind
    } else if own.is_failing() && has_spread {
        Rating::Failing
    } else {
        Rating::Slow
    }
}

fn sum(results: &Results) -> Tally {
    results.shards.iter().map(|(_, tally)| *tally).sum()
}

/// Removes the part with the most harm, unless it is the only one.
fn without_worst<T: Copy>(mut parts: Vec<T>, tally: impl Fn(T) -> Tally) -> Vec<T> {
    parts.sort_by_cached_key(|part| tally(*part).harmed());
    if parts.len() > 1 {
        parts.pop();
    }
    parts
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const START: BootInstant = BootInstant(0);
    const GOOD: Tally = tally(99, 1, 0, 0);
    const DEAD: Tally = tally(0, 0, 0, 100);

    const fn tally(timely: u32, late: u32, refused: u32, failed: u32) -> Tally {
        Tally { timely, late, refused, failed, harmed_families: u64::MAX }
    }

    /// A report in which two other nodes have two shards each, all like `elsewhere`.
    fn report(shards: &[Tally], elsewhere: Tally) -> Results {
        Results {
            shards: (0..u16::MAX).map(ShardId).zip(shards.iter().copied()).collect(),
            others: [elsewhere; 4].into_iter().sum(),
            others_answered_max: 2 * elsewhere.answered(),
            ..Results::default()
        }
    }

    fn rating(of_gateways: &[&Results]) -> Rating {
        let mut reports = Reports::default();
        for (gateway, results) in of_gateways.iter().copied().enumerate() {
            reports.hear(Results { gateway: gateway as u64, ..results.clone() }, START);
        }
        reports.rating(START)
    }

    #[test]
    fn results_count_whatever_their_cause() {
        for (case, own, elsewhere, expected) in [
            ("no fault", GOOD, GOOD, Rating::Good),
            ("no answers", DEAD, GOOD, Rating::Failing),
            ("some timeouts", tally(88, 0, 0, 12), GOOD, Rating::Failing),
            ("late answers", tally(50, 50, 0, 0), GOOD, Rating::Slow),
            ("timely within a small window", tally(20, 0, 80, 0), GOOD, Rating::Slow),
            ("a flood", tally(0, 45, 55, 0), tally(50, 10, 40, 0), Rating::Behind),
            ("a flood of this node", tally(300, 300, 400, 0), GOOD, Rating::Behind),
            ("an outage of all", DEAD, DEAD, Rating::Behind),
            ("idle peers", tally(50, 50, 0, 0), Tally::default(), Rating::Behind),
        ] {
            let results = report(&[own; 2], elsewhere);
            assert_eq!([rating(&[&results]), rating(&[&results; 3])], [expected; 2], "{case}");
        }
    }

    #[test]
    fn one_expensive_entity_is_excused() {
        let shards = [tally(0, 0, 9000, 900), GOOD].map(|shard| Tally { harmed_families: 0b111, ..shard });
        assert_eq!(rating(&[&report(&shards, GOOD)]), Rating::Confined);
        assert_eq!(rating(&[&report(&[Tally { harmed_families: 1, ..DEAD }], GOOD)]), Rating::Confined);
    }

    #[test]
    fn harm_to_one_shard_weighs_less() {
        assert_eq!(rating(&[&report(&[tally(20, 5, 0, 35), GOOD], GOOD)]), Rating::Slow);
        assert_eq!(rating(&[&report(&[DEAD, tally(85, 15, 0, 0)], GOOD)]), Rating::Failing);
        assert_eq!(rating(&[&report(&[DEAD], GOOD)]), Rating::Failing);
    }

    #[test]
    fn one_gateway_counts_only_if_relays_fail_too() {
        let (bad, good) = (report(&[tally(0, 0, 0, 9000); 2], GOOD), report(&[GOOD; 2], GOOD));
        assert_eq!(rating(&[&bad, &good]), Rating::Good);
        assert_eq!(rating(&[&bad, &bad, &good]), Rating::Failing);

        let cut_off = Results { is_cut_off: true, ..bad };
        assert_eq!(rating(&[&cut_off, &good, &good]), Rating::Failing);
        assert_eq!(rating(&[&Results { others: DEAD, ..cut_off }, &good]), Rating::Good, "it reaches hardly any node");
    }

    #[test]
    fn delayed_and_old_reports_do_not_count() {
        let mut reports = Reports::default();
        reports.hear(Results { round: 2, ..report(&[GOOD], GOOD) }, START);
        reports.hear(Results { round: 1, ..report(&[DEAD], GOOD) }, START);

        assert_eq!(reports.rating(START + Duration::from_secs(1)), Rating::Good);
        assert_eq!(reports.rating(START + WINDOW), Rating::Unknown);
    }
}
