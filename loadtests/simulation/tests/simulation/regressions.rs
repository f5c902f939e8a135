//! Directed plans for situations in which drawn plans once found a bug. Each test asserts that its situation is reached.

use berth_simulation::plan::directed::{MACHINE, millis};
use berth_simulation::plan::{Action, Cut, FOLLOWERS, How, OWNER, Plan, Scheduled, Stop};
use berth_simulation::simulate_plan;
use berth_simulation::situation::Situation;

/// Runs seeds of a plan until one reaches the situation. All of them must keep every promise.
fn assert_survives(situation: Situation, plan: impl Fn(u64) -> Plan) {
    let is_reached = (1..=12).any(|seed| {
        let report = simulate_plan(plan(seed), false).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        println!("seed {seed} reached {:?}", report.situations);
        assert_eq!(report.violations, [], "seed {seed}");
        report.situations.contains(&situation)
    });
    assert!(is_reached, "no seed reaches {situation:?}");
}

fn after(delay: u64, action: Action) -> Scheduled {
    Scheduled { at: millis(delay), action }
}

/// It must not conclude that it hosts nothing, and end while its groups count on it.
#[test]
fn a_starting_node_is_drained() {
    assert_survives(Situation::DrainBeforeReplicasOpen, |seed| {
        let mut plan = Plan::calm(seed, 1000);
        plan.stop(500..700, "node-2", Stop::Kill);
        plan.at(600, Action::Leave { host: "node-2".to_owned() });
        plan
    });
}

/// The owner is killed while it replaces a leaving voter, which wins the election and cannot complete the change itself.
#[test]
fn a_leaving_voter_inherits_its_own_removal() {
    assert_survives(Situation::LeavingLeaderInJointChange, |seed| {
        let mut plan = Plan::calm(seed, 8000);
        let [leaving, staying] = FOLLOWERS;
        plan.machines.push(MACHINE);
        plan.latency_max = millis(10);
        plan.pause_clients(0..4500);
        plan.at(0, Action::Join { host: "node-4".to_owned() });
        plan.at(5000, Action::AssignRoles);
        plan.at(5000, Action::Leave { host: leaving.to_owned() });
        // The voter that stays falls behind, so that it cannot win.
        let cut = Cut { from: OWNER.to_owned(), to: staying.to_owned(), how: How::Held };
        plan.at(5000, Action::When { situation: Situation::UnplannedReplica, then: vec![after(0, Action::Cut(cut))] });
        let then = vec![after(0, Action::Stop { host: OWNER.to_owned(), how: Stop::Kill })];
        plan.at(5000, Action::When { situation: Situation::LeavingFollowerInJointChange, then });
        plan.ending.settling = millis(2500);
        plan
    });
}

/// A node returns after it was replaced, and asks an owner whether it may delete its replicas. The link is held until the node is
/// planned again, so that the question crosses the owner's request to host them. The learner must not become a voter.
#[test]
fn a_former_member_is_added_while_it_deletes_its_replica() {
    assert_survives(Situation::LearnerWithoutReplica, |seed| {
        let (back, crossing) = (7000, 10_900);
        let mut plan = Plan::calm(seed, crossing + 500);
        // So many shards that the node is still asking when the next plan comes.
        (plan.shards, plan.replace_after) = (12, millis(3000));
        plan.latency_max = millis(10);
        plan.pause_clients(0..crossing);
        plan.stop(0..back, "node-3", Stop::Kill);
        let link = Cut { from: "node-3".to_owned(), to: "node-1".to_owned(), how: How::Held };
        let then = vec![after(0, Action::Cut(link.clone()))];
        plan.at(back, Action::When { situation: Situation::UnplannedReplica, then });
        // Both requests arrive before either response does.
        plan.at(crossing, Action::Mend(link));
        plan.cut(crossing + 1..crossing + 100, &["node-3"], &["node-1"], How::Held);
        plan
    });
}
