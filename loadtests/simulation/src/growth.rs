//! The traffic of a cluster of one size, as a table, and the check that no part of it grows faster than the number of nodes.
//! Each topic is compared by itself, because gossip would hide the others in a sum. Pure.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::time::Duration;

use crate::history::Violation;
use crate::plan::large::Size;
use crate::traffic::{Amount, Hosts, PINGS, Tally};

pub const LINEAR: &str = "grows at most linearly";
/// Allows for chance, and for work that is repeated at intervals which do not divide a phase.
const SLACK: f64 = 1.25;
/// Amounts per second below which growth is chance: a request more or less in a phase.
const MESSAGES_MIN: f64 = 2.0;
const BYTES_MIN: f64 = 1000.0;
/// Where one host exchanges a list of all nodes with each of them, its bytes grow with the square. That is so for the lists that
/// nodes push to a gateway, the founders that the seeds name to a new node, and a new plan on the first nodes that have it.
const SQUARES: [(Who, &str); 3] =
    [(Who::Gateway, "Members push"), (Who::BusiestNode, "Bootstrap"), (Who::BusiestNode, "Plan")];
/// Pings and answers per second on a silent connection. Larger clusters have more silent ones, so pings are judged by this.
const PINGS_PER_CONNECTION: f64 = 4.0;
const TOTAL: &str = "all";

/// The counts of a span in which the cluster does one thing.
#[derive(Clone, Debug)]
pub struct Phase {
    pub name: &'static str,
    pub lasted: Duration,
    pub hosts: Hosts,
    /// Open connections of each running node and gateway at the end, incoming and outgoing.
    pub connections: BTreeMap<String, usize>,
}

/// All phases of a cluster of one size.
#[derive(Clone, Debug)]
pub struct Counts {
    pub size: Size,
    pub phases: Vec<Phase>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    /// What a node sends, on average.
    MeanNode,
    /// What one node sends and receives, at most.
    BusiestNode,
    /// What a gateway sends and receives, at most.
    Gateway,
}

/// Per second.
#[derive(Clone, Copy, Debug, Default)]
struct Rate {
    messages: f64,
    bytes: f64,
}

const ALL: [Who; 3] = [Who::MeanNode, Who::BusiestNode, Who::Gateway];

impl Counts {
    /// Finds what has grown faster than the number of a node's peers since the `smaller` cluster.
    pub fn faster_than_linear(&self, smaller: &Self) -> Vec<Violation> {
        let factor = SLACK * (self.size.nodes - 1) as f64 / (smaller.size.nodes - 1) as f64;
        let mut found = Vec::new();
        for (before, after) in smaller.phases.iter().zip(&self.phases) {
            let mut compare = |who: Who, what: &str, from: f64, to: f64, least: f64| {
                if to > least.max(factor * from) {
                    let (phase, small, large) = (after.name, smaller.size.nodes, self.size.nodes);
                    let what = format!("{phase}, {who}, {what}: {from:.1} with {small} nodes, {to:.1} with {large}");
                    found.push(Violation::new(LINEAR, what));
                }
            };
            for who in ALL {
                compare(who, "connections", before.connections(who), after.connections(who), 0.0);
                let pings_max = SLACK * PINGS_PER_CONNECTION * after.connections(who);
                let pings = before.rate(who, PINGS).messages;
                compare(who, "pings/s", pings, after.rate(who, PINGS).messages, pings_max);
                for topic in after.topics().into_iter().filter(|topic| *topic != PINGS) {
                    let (from, to) = (before.rate(who, topic), after.rate(who, topic));
                    compare(who, &format!("messages/s of {topic}"), from.messages, to.messages, MESSAGES_MIN);
                    if !SQUARES.contains(&(who, topic)) {
                        compare(who, &format!("bytes/s of {topic}"), from.bytes, to.bytes, BYTES_MIN);
                    }
                }
            }
        }
        found
    }

    /// A table in Markdown.
    pub fn table(&self) -> String {
        let mut table =
            format!("| {} | topic | mean node sends | busiest node, both ways | gateway, both ways |\n", self.size);
        table.push_str("| --- | --- | ---: | ---: | ---: |\n");
        for phase in &self.phases {
            let name = format!("{} for {:.0?}", phase.name, phase.lasted);
            let [mean, busiest, gateway] = ALL.map(|who| phase.connections(who));
            let _ = writeln!(table, "| {name} | connections | {mean:.0} | {busiest} | {gateway} |");
            for topic in phase.topics().into_iter().chain([TOTAL]) {
                let [mean, busiest, gateway] = ALL.map(|who| phase.rate(who, topic));
                let _ = writeln!(table, "| | {topic} | {mean} | {busiest} | {gateway} |");
            }
        }
        table
    }
}

impl Phase {
    /// Ascending.
    fn topics(&self) -> Vec<&str> {
        let mut topics: Vec<&str> = self.hosts.values().flat_map(BTreeMap::keys).map(String::as_str).collect();
        topics.sort_unstable();
        topics.dedup();
        topics
    }

    fn connections(&self, who: Who) -> f64 {
        who.sum_up(self.connections.iter().filter(|(host, _)| who.is(host)).map(|(_, count)| *count as f64))
    }

    fn rate(&self, who: Who, topic: &str) -> Rate {
        let amount = |topics: &BTreeMap<String, Tally>| {
            let mut amount = Amount::default();
            for (_, tally) in topics.iter().filter(|(name, _)| topic == TOTAL || *name == topic) {
                amount += tally.sent;
                if who != Who::MeanNode {
                    amount += tally.received;
                }
            }
            amount
        };
        let amounts = || self.hosts.iter().filter(|(host, _)| who.is(host)).map(|(_, topics)| amount(topics));
        let seconds = self.lasted.as_secs_f64();
        Rate {
            messages: who.sum_up(amounts().map(|amount| amount.messages as f64)) / seconds,
            bytes: who.sum_up(amounts().map(|amount| amount.bytes as f64)) / seconds,
        }
    }
}

impl Who {
    fn is(self, host: &str) -> bool {
        host.starts_with(if self == Self::Gateway { "gateway" } else { "node" })
    }

    fn sum_up(self, values: impl Iterator<Item = f64>) -> f64 {
        let values: Vec<f64> = values.collect();
        match self {
            Self::MeanNode => values.iter().sum::<f64>() / values.len().max(1) as f64,
            Self::BusiestNode | Self::Gateway => values.into_iter().fold(0.0, f64::max),
        }
    }
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MeanNode => "mean node",
            Self::BusiestNode => "busiest node",
            Self::Gateway => "gateway",
        })
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} kB/s in {:.1} messages", self.bytes / 1000.0, self.messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every node gossips 10 kB per peer. The first one also sends `reports` bytes, and has this many connections.
    fn counts(nodes: usize, reports: u64, connections: usize) -> Counts {
        let sends = |bytes| Tally { sent: Amount { messages: 1, bytes }, ..Tally::default() };
        let gossip = BTreeMap::from([("Gossip".to_owned(), sends(10_000 * (nodes as u64 - 1)))]);
        let mut hosts: Hosts = (1..=nodes).map(|number| (format!("node-{number}"), gossip.clone())).collect();
        hosts.get_mut("node-1").unwrap().insert("Report".to_owned(), sends(reports));
        let connections = [("node-1".to_owned(), connections)].into();
        let phase = Phase { name: "idle", lasted: Duration::from_secs(1), hosts, connections };
        Counts { size: Size { nodes, shards: 4 }, phases: vec![phase] }
    }

    #[test]
    fn a_small_square_is_noticed_beside_much_gossip() {
        let found = |reports, connections| counts(100, reports, connections).faster_than_linear(&counts(25, 625, 48));
        assert_eq!(found(2500, 198), []);
        let square = found(10_000, 198);
        assert!(square.len() == 1 && square[0].what.contains("busiest node, bytes/s of Report"), "{square:?}");
        assert!(found(2500, 400).iter().any(|violation| violation.what.contains("connections")));
    }

    #[test]
    fn pings_may_grow_faster_than_the_nodes_up_to_a_limit_per_connection() {
        let pinging = |nodes, connections, messages| {
            let mut counts = counts(nodes, 0, connections);
            let pings = Tally { sent: Amount { messages, bytes: 0 }, ..Tally::default() };
            counts.phases[0].hosts.get_mut("node-1").unwrap().insert(PINGS.to_owned(), pings);
            counts
        };
        let found = |messages| pinging(100, 200, messages).faster_than_linear(&pinging(25, 48, 10));
        assert_eq!(found(1000), []);
        let many = found(1001);
        assert!(many.len() == 1 && many[0].what.contains("busiest node, pings/s"), "{many:?}");
    }
}
