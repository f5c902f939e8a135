//! Histories that break one promise each.

use super::*;
use crate::family::{Job, Work};
use crate::history::families::{Closing, Command, Item, Partition, Sighting, Way};

const ORG: &str = "org/a";
const DESKS: [&str; 2] = ["org.desk/a/0", "org.desk/a/1"];
const BOB: &str = "key:bob";

impl Families {
    /// Applies a command correctly. Command `n` lasts from `10 n` to `10 n + 5`.
    fn apply(&mut self, key: &str, user: Option<&'static str>, job: Job) {
        let number = self.commands.len() as u64 + 1;
        let (job, invoked) = (Job { number, ..job }, 10 * number);
        let command =
            Command { key: key.into(), user, job, invoked, completed: invoked + 5, outcome: Outcome::Accepted };
        for written in command.writes() {
            let last =
                |key: &String| (key.clone(), self.logs.get(key).and_then(|log| log.last()).map_or(0, |it| it.number));
            let saw = std::iter::once(written).chain(&command.job.reads).map(last).collect();
            let members = command.job.members.clone().filter(|_| written == ORG);
            self.logs.entry(written.clone()).or_default().push(Work { number, saw, members });
        }
        self.commands.push(command);
    }

    fn set_members(&mut self, members: &[&str]) {
        let members = Some(members.iter().map(|member| (*member).to_owned()).collect());
        self.apply(ORG, None, Job { runs: DESKS.map(String::from).into(), members, ..Job::default() });
    }

    fn last_of(&mut self, key: &str) -> &mut Work {
        self.logs.get_mut(key).unwrap().last_mut().unwrap()
    }
}

/// Bob is admitted by command 1, and works at both desks with 2 and 3. Each of these reads the other desk.
fn broken_by(change: impl FnOnce(&mut Families)) -> Vec<&'static str> {
    let mut families = Families::default();
    families.set_members(&[BOB]);
    for own in [0, 1] {
        families.apply(DESKS[own], Some(BOB), Job { reads: vec![DESKS[1 - own].into()], ..Job::default() });
    }
    change(&mut families);
    check(&History { families, ..History::default() }).into_iter().map(|violation| violation.promise).collect()
}

#[test]
fn half_a_group_is_noticed_even_after_a_loss() {
    let halve = |seen: &mut Families| {
        seen.set_members(&[BOB]);
        seen.logs.get_mut(DESKS[1]).unwrap().pop();
        seen.lost_at = 100;
    };
    assert_eq!(broken_by(halve), [WHOLE]);
    let lose = |lost_at| broken_by(|seen| (seen.lost_at, _) = (lost_at, seen.logs.get_mut(DESKS[1]).unwrap().pop()));
    assert_eq!((lose(100), lose(0)), (vec![], vec![WHOLE]));
}

#[test]
fn write_skew_and_stale_reads_have_no_serial_order() {
    let skew = |seen: &mut Families| {
        seen.commands[2].invoked = seen.commands[1].invoked;
        seen.last_of(DESKS[1]).saw.insert(DESKS[0].into(), 1);
    };
    assert_eq!(broken_by(skew), [SERIAL]);
    let stale = |seen: &mut Families| {
        seen.last_of(DESKS[0]).saw.remove(DESKS[1]);
        seen.last_of(DESKS[1]).saw.insert(DESKS[0].into(), 1);
    };
    assert_eq!(broken_by(stale), [SERIAL]);
    let overlapping = |seen: &mut Families| {
        stale(seen);
        seen.commands[2].invoked = seen.commands[1].invoked;
    };
    assert!(broken_by(overlapping).is_empty());
}

#[test]
fn a_removed_member_is_noticed() {
    let writes = |seen: &mut Families| {
        seen.set_members(&[]);
        seen.apply(DESKS[0], Some(BOB), Job::default());
    };
    assert_eq!(broken_by(writes), [MEMBERS_WRITE]);
    let sees = |number, not_before, at| {
        broken_by(|seen| {
            seen.set_members(&[]);
            seen.set_members(&[BOB]);
            seen.sightings.push(Sighting { user: BOB, number, way: Way::Read, not_before, at });
        })
    };
    assert_eq!([sees(3, 0, 48), sees(4, 0, 51)], [[""; 0]; 2]);
    assert_eq!([sees(4, 0, 48), sees(3, 47, 48)], [[MEMBERS_READ]; 2]);
}

#[test]
fn gaps_and_repetitions_in_the_feed_are_noticed() {
    let fed = |erasures: usize, change: fn(&mut Vec<Item>)| {
        broken_by(|seen| {
            let item = |key: &str, data| Item { key: key.into(), time: 0, data };
            let logged = seen.logs.iter().flat_map(|(key, log)| log.iter().map(|work| item(key, json!(work))));
            let mut items: Vec<Item> = logged.collect();
            change(&mut items);
            items.extend(vec![item("org/x", json!({ "erased": true })); erasures]);
            seen.closings.push(Closing { keys: vec!["org/x".into()], invoked: 0, readable: Vec::new() });
            seen.partitions.push(Partition { cursor: String::new(), items });
        })
    };
    assert!(fed(1, |_| {}).is_empty());
    assert_eq!([fed(1, |items| drop(items.pop())), fed(1, |items| items.push(items[0].clone()))], [[FED_ONCE]; 2]);
    assert_eq!([fed(0, |_| {}), fed(2, |_| {})], [[SWEPT]; 2]);
}
