//! Divides the commands of a turn among jobs that run side by side. Pure.
//!
//! A command rests on the earlier ones of its family, so a family stays in one job. So do the messages of one sending
//! part: a job may stop anywhere, and the results of messages behind one that has not run would be thrown away.

use std::cmp::Reverse;

use hashbrown::HashMap;

use berth_shared::key::EntityKey;
use berth_shared::part::PartId;

/// Takes the entity of each command, and for a message its sending part. Returns the number of each command's job.
/// The numbers have no gaps, and the jobs have about the same length where the families allow that.
pub(super) fn divide(commands: &[(&EntityKey, Option<PartId>)], jobs_max: usize) -> Vec<usize> {
    let groups = groups_of(commands);
    let mut sizes = vec![0_usize; commands.len()];
    for group in &groups {
        sizes[*group] += 1;
    }

    // The sort is stable, so groups of one size are dealt out in the order of their turns.
    let mut largest_first: Vec<usize> = (0..sizes.len()).filter(|group| sizes[*group] > 0).collect();
    largest_first.sort_by_key(|group| Reverse(sizes[*group]));

    let (mut lengths, mut job_of_group) = (vec![0_usize; jobs_max], vec![0; commands.len()]);
    for group in largest_first {
        let shortest = (0..jobs_max).min_by_key(|job| lengths[*job]).unwrap_or_default();
        lengths[shortest] += sizes[group];
        job_of_group[group] = shortest;
    }
    groups.into_iter().map(|group| job_of_group[group]).collect()
}

/// Finds the commands that must stay together, with a disjoint-set forest. Returns the group of each command, which is
/// named by the place of its first member.
fn groups_of(commands: &[(&EntityKey, Option<PartId>)]) -> Vec<usize> {
    let (mut families, mut senders) = (HashMap::new(), HashMap::new());
    let mut parents: Vec<usize> = Vec::with_capacity(commands.len());

    for (place, (key, sender)) in commands.iter().enumerate() {
        parents.push(*families.entry(key.root()).or_insert(place));
        if let Some(sender) = sender {
            let first_message = *senders.entry(*sender).or_insert(place);
            let (own, other) = (top_of(&parents, place), top_of(&parents, first_message));
            parents[own.max(other)] = own.min(other);
        }
    }
    (0..commands.len()).map(|place| top_of(&parents, place)).collect()
}

fn top_of(parents: &[usize], mut place: usize) -> usize {
    while parents[place] != place {
        place = parents[place];
    }
    place
}

#[cfg(test)]
mod tests {
    use berth_shared::part::Part;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn families_and_senders_stay_together(
            drawn in prop::collection::vec((0..12_u8, 0..3_u8, 0..16_usize), 1..30),
            jobs_max in 1..8_usize,
        ) {
            let parts: Vec<PartId> = Part::all(4, 4).map(Part::id).collect();
            let keys: Vec<_> = drawn
                .iter()
                .map(|(root, child, _)| EntityKey::new("org.issue", &format!("{root}/{child}")).unwrap())
                .collect();
            // A quarter of the commands are messages.
            let senders = drawn.iter().map(|(.., sender)| parts.get(*sender).copied());
            let commands: Vec<_> = keys.iter().zip(senders).collect();

            let jobs = divide(&commands, jobs_max);

            for ((key, sender), job) in commands.iter().zip(&jobs) {
                assert!(*job < jobs_max && (*job == 0 || jobs.contains(&(job - 1))));
                for ((other_key, other_sender), other_job) in commands.iter().zip(&jobs) {
                    let is_bound = key.root() == other_key.root() || (sender.is_some() && sender == other_sender);
                    assert!(!is_bound || job == other_job);
                }
            }
        }
    }
}
