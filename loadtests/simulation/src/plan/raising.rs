//! Draws a cluster whose number of replicas is raised: nodes join, and the others restart with the higher setting. The cluster waits
//! for a calm moment, so most faults are timed from the plan that adds the replicas. Pure.

use std::time::Duration;

use berth_shared::seam::random::SeededRandom;

use super::directed::{MACHINE, after, cuts, millis};
use super::stretch::Stretch;
use super::{Action, Ambush, Draw, How, Part, Plan, Scheduled};
use crate::cluster::node_name;
use crate::situation::Situation;

/// The numbers of replicas that a cluster goes through.
const PATHS: [&[u16]; 5] = [&[1, 3], &[3, 5], &[1, 3], &[1, 5], &[1, 3, 5]];
/// Time for one rise. The new nodes take about eight seconds to settle, and the rest is for the faults.
const RISE_MILLIS: u64 = 12_000;
/// The steps of adding a voter.
const STEPS: [&str; 3] = ["add-learner", "catch-up", "promote"];

impl Plan {
    pub fn raises_replicas(&self) -> bool {
        self.actions.iter().any(|scheduled| matches!(scheduled.action, Action::SetReplicas { .. }))
    }
}

/// The plan of a seed. Five seeds in a row have all paths, and every third one spans regions.
pub fn replicas_rise(seed: u64) -> Plan {
    let (mut draw, path) = (Draw(SeededRandom::new(seed)), PATHS[(seed % 5) as usize]);
    let (first, nodes) = (path[0], usize::from(path[path.len() - 1]));
    let mut plan = Plan::calm(seed, RISE_MILLIS * (path.len() as u64 - 1));
    (plan.founders, plan.machines) = (usize::from(first), vec![MACHINE; nodes]);
    (plan.shards, plan.clients) = (draw.one_of(&[1, 2, 2]), 2);
    (plan.style.pause, plan.style.deadline) = (millis(120), millis(3000));
    (plan.ending.settling, plan.ending.timeout) = (millis(3000), Duration::from_secs(10));
    plan.stretch = seed.is_multiple_of(3).then(|| Stretch::even(nodes, millis(20)));

    let set_first = |number| after(0, Action::SetReplicas { host: node_name(number), replicas: first });
    plan.beginnings = (0..plan.founders).map(set_first).collect();
    for (rise, pair) in path.windows(2).enumerate() {
        raise(&mut draw, &mut plan, rise as u64 * RISE_MILLIS, usize::from(pair[0]), pair[1]);
    }
    plan
}

/// Takes a cluster of `before` nodes to `replicas` nodes and replicas, beginning at `start`.
fn raise(draw: &mut Draw, plan: &mut Plan, start: u64, before: usize, replicas: u16) {
    let nodes = usize::from(replicas);
    for number in 0..nodes {
        let (host, at) = (node_name(number), start + draw.below(1500));
        plan.at(at, Action::SetReplicas { host: host.clone(), replicas });
        if number < before {
            plan.stop(at..at + 100 + draw.below(500), &host, draw.stop());
        } else {
            plan.at(at, Action::Join { host });
        }
    }
    if draw.chance(30) {
        plan.at(start, Action::Ambush(ambush(draw)));
    }

    let mut then = vec![after(0, Action::Ambush(ambush(draw)))];
    for _ in 0..=draw.below(2) {
        then.extend(fault(draw, nodes));
    }
    plan.at(start + 1500, Action::When { situation: Situation::MoreReplicasPlanned, then });
}

fn ambush(draw: &mut Draw) -> Ambush {
    Ambush {
        step: draw.one_of(&STEPS),
        part: draw.one_of(&[Part::Source, Part::Target, Part::Third, Part::Everybody]),
        how: draw.stop(),
        after: draw.millis(0..40),
        down: draw.millis(100..800),
    }
}

/// Stops one of the nodes for a while, or cuts it off from the others.
fn fault(draw: &mut Draw, nodes: usize) -> Vec<Scheduled> {
    let (host, from) = (node_name(draw.below(nodes as u64) as usize), draw.below(600));
    let until = from + 100 + draw.below(1800);
    if draw.chance(50) {
        let stop = Action::Stop { host: host.clone(), how: draw.stop() };
        return vec![after(from, stop), after(until, Action::Start { host })];
    }

    let others: Vec<String> = (0..nodes).map(node_name).filter(|other| *other != host).collect();
    let others: Vec<&str> = others.iter().map(String::as_str).collect();
    let links = cuts(&[host.as_str()], &others, draw.one_of(&[How::Both, How::OneWay]));
    links.into_iter().flat_map(|cut| [after(from, Action::Cut(cut.clone())), after(until, Action::Mend(cut))]).collect()
}
