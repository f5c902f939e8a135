//! Draws gray failures: partitions and half-broken nodes that last to the end, and starts from older disks. Besides
//! keeping all other promises, the cluster must serve and deliver messages while the fault lasts. Times are in milliseconds since
//! the clients began. Pure.

use std::ops::Range;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::seam::random::SeededRandom;

use super::directed::{cuts, lose, millis};
use super::{Action, Draw, Ending, FOLLOWERS, How, OWNER, Plan, Stop, Traffic};
use crate::client::{Client, Style, entities};
use crate::cluster::{NODES, gateway_name, node_name};
use crate::history::Resumed;
use crate::script;

/// The only gateway, so that all clients suffer from its links.
pub const GATEWAY: &str = "gateway-1";
/// Time for which a cluster must prove that it works despite the fault. The script of transfers ends within it.
const PROOF_LASTS: u64 = 5000;
/// Time in which senders notice a silent link and find a relay, and in which shards get new owners.
pub const DETOUR_TIME: u64 = 4500;
/// Time in which a node that nobody reaches gives way.
const GIVING_WAY_TIME: u64 = 20_000;
/// Time after which the other nodes know that a journal has grown beyond a copy of it. An older disk is noticed only then.
pub const MARK_TIME: u64 = 7500;

impl Plan {
    /// Three nodes with a shard each, and clients of all sorts. The faults and their end are still to be added.
    pub fn gray(seed: u64) -> Self {
        let style = Style {
            pause: millis(200),
            deadline: millis(1000),
            reads_percent: 35,
            keys_percent: 60,
            sequences_percent: 40,
            retries_percent: 50,
            sessions_percent: 25,
            conditions_percent: 20,
            repeats_percent: 5,
            listings_percent: 3,
            ..Style::default()
        };
        let ending = Ending { settling: millis(1500), quiet: millis(500), timeout: millis(15_000) };
        Self {
            is_gray: true,
            shards: 3,
            clients: 3,
            checkpoint_interval: millis(2000),
            style,
            ending,
            ..Self::calm(seed, 0)
        }
    }

    /// From `at` on, all requests must succeed, timers must ring, and messages must arrive. The faults are healed only then.
    pub fn expect_progress(&mut self, at: u64) {
        self.heal_at = millis(at + PROOF_LASTS);
        self.resumed.push(Resumed { from: millis(at), until: self.heal_at, has_timers: true });
        self.at(at, Action::Script(script!(Client::transfer_in_time)));
    }

    /// Breaks a link until the healing. `None` blocks the connections that `from` opens, as a firewall does.
    pub fn break_link(&mut self, at: u64, from: &str, to: &str, how: Option<How>) {
        match how {
            Some(how) => cuts(&[from], &[to], how).into_iter().for_each(|cut| self.at(at, Action::Cut(cut))),
            None => self.at(at, Action::Block { from: from.to_owned(), to: to.to_owned() }),
        }
    }

    /// Delays the frames from each of `senders` to each of `receivers` until the healing.
    fn delay(&mut self, at: u64, senders: &[&str], receivers: &[&str], by: u64) {
        for link in cuts(senders, receivers, How::OneWay) {
            self.at(at, Action::Delay { from: link.from, to: link.to, by: millis(by) });
        }
    }

    /// Kills a node, and starts it again on the copy of its disk.
    pub fn restore(&mut self, at: u64, host: &str) {
        self.at(at, Action::RestoreDisk { host: host.to_owned() });
        self.at(at + 50, Action::Start { host: host.to_owned() });
    }
}

/// The seed modulo 8 selects the shape of the partition. No shape needs more than one hop.
pub fn lasting_partitions(seed: u64) -> Plan {
    let mut draw = Draw(SeededRandom::new(seed));
    let mut plan = Plan { agenda_pause: Some(millis(1500)), ..Plan::gray(seed) };
    let (hosts, at) = (draw_nodes(&mut draw), between(&mut draw, 300..1300));
    let [first, second, third] = hosts.each_ref().map(String::as_str);

    let (blocked, links) = match seed % 8 {
        0 => (vec![], vec![(GATEWAY, first)]),
        1 => (vec![], vec![(GATEWAY, first), (GATEWAY, second)]),
        2 | 3 => (vec![], vec![(first, second)]),
        4 => (vec![], vec![(first, second), (GATEWAY, draw.one_of(&[first, third]))]),
        // The node has only the gateway left.
        5 => (vec![], vec![(first, second), (first, third)]),
        // The node cannot call out.
        6 => (vec![(first, second), (first, third)], vec![]),
        // The node can still call out, so its followers elect nobody. The gateway may be blocked too.
        _ => {
            let callers = [second, third, GATEWAY].into_iter().take(draw.one_of(&[2, 3]));
            (callers.map(|caller| (caller, first)).collect(), vec![])
        }
    };
    blocked.into_iter().for_each(|(from, to)| plan.break_link(at, from, to, None));
    for (from, to) in links {
        let how = draw.one_of(&[Some(How::Both), Some(How::OneWay), Some(How::OneWay), Some(How::Held), None]);
        let is_reversed = how == Some(How::OneWay) && draw.chance(50);
        let (from, to) = if is_reversed { (to, from) } else { (from, to) };
        plan.break_link(at, from, to, how);
    }
    if matches!(seed % 8, 5 | 6) {
        plan.at(at, Action::CutGossip { host: first.to_owned() });
    }

    let mut calm_from = at;
    if seed % 8 != 7 && draw.chance(50) {
        // By then the detours are in use, so the process may be a relay, an owner behind one, or a sender.
        let stops_at = at + between(&mut draw, 2500..4500);
        calm_from = stops_at + between(&mut draw, 100..1000);
        plan.stop(stops_at..calm_from, draw.one_of(&[first, second, third, GATEWAY]), draw.stop());
    }
    plan.expect_progress(calm_from + if seed % 8 == 7 { GIVING_WAY_TIME } else { DETOUR_TIME });
    plan
}

/// The seed modulo 6 selects the fault. In the first four, one node must give way. In the others, none may.
pub fn bad_results(seed: u64) -> Plan {
    let mut draw = Draw(SeededRandom::new(seed));
    let mut plan = Plan { gateways: 2, clients: 10, ..Plan::gray(seed) };
    plan.style = Style { writes_documents: true, reads_percent: 70, sessions_percent: 0, ..plan.style };
    plan.ending.settling = millis(4000);
    let (at, late) = (between(&mut draw, 3000..4000), between(&mut draw, 550..900));
    plan.at(at, Action::AssignRolesOf(median_shard(plan.shards)));

    let other_gateway = gateway_name(1);
    let (gateways, nodes) = ([GATEWAY, other_gateway.as_str()], [OWNER, FOLLOWERS[0], FOLLOWERS[1]]);
    match seed % 6 {
        // Requests hang, as behind slow reads of a disk, while consensus works.
        0 => {
            for name in ["Execute", "Sequenced", "Read"] {
                plan.at(at, lose(OWNER, Traffic::Named(name), 2 * GIVING_WAY_TIME));
            }
        }
        1 => plan.delay(at, &[OWNER], &gateways, late),
        // Everything queues at a narrow link, but heartbeats still fit through.
        2 => {
            let others = [gateways, FOLLOWERS].concat();
            plan.delay(at, &others, &[OWNER], 200);
            plan.delay(at, &[OWNER], &others, 200);
        }
        // One gateway restarts, and neither it nor a relay can connect. The other one notices nothing.
        3 => {
            plan.at(at, Action::StopAccepting { host: OWNER.to_owned() });
            plan.stop(at..at + 100, &other_gateway, Stop::Kill);
        }
        4 => plan.delay(at, &[OWNER], &[GATEWAY], late),
        _ => plan.delay(at, &nodes, &gateways, late),
    }

    let (gives_way, decided_at) = (seed % 6 < 4, at + GIVING_WAY_TIME + DETOUR_TIME);
    for host in nodes {
        plan.at(decided_at, Action::ExpectOwner { host: host.to_owned(), owns: !gives_way || host != OWNER });
    }
    plan.heal_at = millis(decided_at);
    if gives_way {
        plan.expect_progress(decided_at);
        // Without a restart, the node would stand aside for minutes.
        plan.at(decided_at + PROOF_LASTS, Action::Stop { host: OWNER.to_owned(), how: Stop::Kill });
    }
    plan
}

/// One node starts from a copy of its disk. The seed modulo 3 selects the state of the others.
pub fn older_disks(seed: u64) -> Plan {
    let mut draw = Draw(SeededRandom::new(seed));
    let mut plan = Plan::gray(seed);
    let (hosts, copied_at) = (draw_nodes(&mut draw), between(&mut draw, 200..1000));
    let [older, second, third] = hosts.each_ref().map(String::as_str);
    plan.at(copied_at, Action::CopyDisk { host: older.to_owned() });
    let at = copied_at + MARK_TIME + between(&mut draw, 0..500);

    let calm_from = match seed % 3 {
        // Both run. Later one of them stops for good, so the cluster needs the vote of the restored node.
        0 => {
            plan.restore(at, older);
            plan.at(at + 5000, Action::Stop { host: second.to_owned(), how: draw.stop() });
            at + 5000
        }
        // One lags, and the other stops with the only copy of the newest writes. Nobody may be elected until it returns.
        1 => {
            let restored_at = at + between(&mut draw, 500..1500);
            let back_at = restored_at + between(&mut draw, 2000..4000);
            plan.stop(at..restored_at + between(&mut draw, 20..500), second, draw.stop());
            plan.stop(restored_at..back_at, third, draw.stop());
            plan.restore(restored_at, older);
            back_at
        }
        // It hears only one of them from then on.
        _ => {
            plan.break_link(at, older, second, draw.one_of(&[Some(How::Both), Some(How::OneWay), None]));
            let restored_at = at + between(&mut draw, 0..1000);
            plan.restore(restored_at, older);
            restored_at
        }
    };
    plan.expect_progress(calm_from + DETOUR_TIME);
    plan
}

/// A shard with an average share of the clients' entities. With many more or fewer, its owner would be excused.
fn median_shard(shards: u16) -> ShardId {
    let keys: Vec<EntityKey> =
        entities().iter().filter_map(|entity| EntityKey::new(entity.kind.name(), &entity.id).ok()).collect();
    let mut parts: Vec<Part> = Part::all(shards, shards).collect();
    parts.sort_by_key(|part| keys.iter().filter(|key| part.holds(key)).count());
    parts[parts.len() / 2].shard()
}

/// The nodes in a random order.
fn draw_nodes(draw: &mut Draw) -> [String; NODES] {
    let (first, step) = (draw.below(NODES as u64) as usize, draw.one_of(&[1, NODES - 1]));
    std::array::from_fn(|place| node_name((first + place * step) % NODES))
}

fn between(draw: &mut Draw, range: Range<u64>) -> u64 {
    range.start + draw.below(range.end - range.start)
}
