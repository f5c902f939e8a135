//! The library with as many nodes as a cluster admits. This takes minutes and several GiB, and prints the figures:
//! `cargo test --workspace --lib membership::tests::large -- --ignored --nocapture`

use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::protocol::peer::NODES_MAX;
use berth_shared::seam::Seams;
use berth_shared::views::report::NodeState;

use super::machines::{CLUSTER, Machine, facts, id};
use crate::membership::{Chitchat, Members};

const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// The time until the lists of all machines are so. Panics after `limit`.
async fn until_all(machines: &[Machine], seams: &Seams, limit: Duration, is_so: impl Fn(&Members) -> bool) -> Duration {
    let from = seams.clock.now();
    loop {
        let (others, took) =
            (machines.iter().filter(|it| !is_so(&it.members())).count(), seams.clock.now().since(from));
        if others == 0 {
            return took;
        }
        assert!(took < limit, "{others} nodes are behind after {took:?}");
        seams.spawner.sleep(LOOK_INTERVAL).await;
    }
}

/// All nodes start at once with one seed. Then one dies while another has news. Returns the bytes that a node gets per second.
async fn gossip(nodes: u64) -> f64 {
    let (seams, mut machines) = (Seams::simulated(nodes), Vec::new());
    for number in 1..=nodes {
        machines.push(Machine::start(&Chitchat, &seams, number, CLUSTER).await);
    }
    let hears_all = |members: &Members| members.iter().filter(|it| it.suspected.is_none()).count() as u64 == nodes;
    let formed = until_all(&machines, &seams, Duration::from_secs(15), hears_all).await;

    machines.pop().unwrap().kill().await;
    let news = facts(2, NodeState::Recovering);
    machines[1].gossip.publish(news.clone());
    let received = || machines.iter().map(|it| it.received_bytes.load(Ordering::Relaxed)).sum::<usize>();
    let (from, before) = (seams.clock.now(), received());
    let suspects_the_dead = |members: &Members| {
        let mut suspected = members.iter().filter(|member| member.suspected.is_some());
        assert!(suspected.all(|member| member.node == id(nodes)), "a live node is suspected");
        members.get(id(nodes)).unwrap().suspected.is_some()
    };
    let has_news = |members: &Members| {
        suspects_the_dead(members);
        *members.get(id(2)).unwrap().facts == news
    };
    let spread = until_all(&machines, &seams, Duration::from_secs(2), has_news).await;
    let noticed = spread + until_all(&machines, &seams, Duration::from_secs(3), suspects_the_dead).await;
    let rate = (received() - before) as f64 / machines.len() as f64 / seams.clock.now().since(from).as_secs_f64();
    println!(
        "{nodes} nodes know each other after {formed:?}, news after {spread:?} and a death after {noticed:?}; each gets {:.0} kB/s",
        rate / 1000.0
    );
    for machine in machines {
        machine.kill().await;
    }
    rate
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes"]
async fn the_largest_cluster_gossips_at_a_linear_cost() {
    let (tenth, all) = (gossip(NODES_MAX as u64 / 10).await, gossip(NODES_MAX as u64).await);
    assert!(all < 12.0 * tenth);
}
