//! Finds the families with the most decisions, in bounded memory. Their ids must never become labels. Pure.

use std::cmp::Reverse;
use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;
use berth_shared::views::activity_view::{BUSIEST_MAX, BusyRoot};
use hashbrown::HashMap;

use super::closed::root_text;

/// Families are counted in periods of this length, and the last two are reported.
const PERIOD_NANOS: u64 = Duration::from_secs(30).as_nanos() as u64;
/// Limit on the families of one period.
const FAMILIES_MAX: usize = 96;

#[derive(Debug, Default)]
pub(super) struct Busiest {
    period: u64,
    /// The present period and the one before, each by the hash of the root.
    families: [HashMap<u64, Load>; 2],
}

#[derive(Clone, Debug)]
struct Load {
    /// Any entity of the family. The key of its root would have to be allocated.
    member: EntityKey,
    decisions: u64,
    deciding_micros: u64,
    /// The family loses its place when this reaches zero.
    credit: u64,
}

impl Busiest {
    /// This is the algorithm of Misra and Gries: a family that finds no place takes one credit from all others. Each
    /// credit was earned by a decision, so that costs a constant on average. A family with more than one in
    /// [`FAMILIES_MAX`] of the decisions is sure to have a place.
    pub(super) fn add(&mut self, member: &EntityKey, deciding_micros: u64, now: BootInstant) {
        self.advance(now);
        let (present, hash) = (&mut self.families[0], member.hash64());
        if let Some(load) = present.get_mut(&hash) {
            load.decisions += 1;
            load.credit += 1;
            load.deciding_micros += deciding_micros;
        } else if present.len() < FAMILIES_MAX {
            present.insert(hash, Load { member: member.clone(), decisions: 1, deciding_micros, credit: 1 });
        } else {
            present.retain(|_, load| {
                load.credit -= 1;
                load.credit > 0
            });
        }
    }

    pub(super) fn list(&mut self, now: BootInstant) -> Vec<BusyRoot> {
        self.advance(now);
        let mut sums = self.families[0].clone();
        for (hash, earlier) in &self.families[1] {
            let sum = sums.entry(*hash).or_insert_with(|| Load { decisions: 0, deciding_micros: 0, ..earlier.clone() });
            sum.decisions += earlier.decisions;
            sum.deciding_micros += earlier.deciding_micros;
        }

        let mut loads: Vec<(u64, Load)> = sums.into_iter().collect();
        loads.sort_unstable_by_key(|(hash, load)| (Reverse(load.decisions), *hash));
        let view = |(_, Load { member, decisions, deciding_micros, .. })| BusyRoot {
            root: root_text(&member),
            decisions,
            deciding_micros,
        };
        loads.into_iter().take(BUSIEST_MAX).map(view).collect()
    }

    pub(super) fn forget(&mut self, erased: &EntityKey) {
        if !erased.has_parent() {
            self.families.iter_mut().for_each(|period| drop(period.remove(&erased.hash64())));
        }
    }

    fn advance(&mut self, now: BootInstant) {
        let period = now.0 / PERIOD_NANOS;
        if period > self.period {
            let last = std::mem::take(&mut self.families[0]);
            self.families[1] = if period == self.period + 1 { last } else { HashMap::new() };
            self.period = period;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_family_stands_out_among_many() {
        let mut busiest = Busiest::default();
        for number in 0..10_000 {
            let root = if number % 20 == 0 { "acme".to_owned() } else { number.to_string() };
            let member = EntityKey::new("org.issue", &format!("{root}/{number}")).unwrap();
            busiest.add(&member, 2, BootInstant(number / 5000 * PERIOD_NANOS));
        }

        assert!(busiest.families.iter().all(|period| period.len() <= FAMILIES_MAX));
        let acme = BusyRoot { root: "org/acme".to_owned(), decisions: 500, deciding_micros: 1000 };
        assert_eq!(busiest.list(BootInstant(PERIOD_NANOS))[0], acme);
        busiest.forget(&EntityKey::new("org", "acme").unwrap());
        assert_eq!(busiest.list(BootInstant(PERIOD_NANOS))[0].decisions, 1);
        assert_eq!(busiest.list(BootInstant(3 * PERIOD_NANOS)), []);
    }
}
