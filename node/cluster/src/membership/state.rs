//! Encodes a node's facts as key-value strings. The library transmits only changed ones. Pure. Facts of other nodes are not
//! trusted: a node whose facts cannot be parsed is not a member.
//!
//! | name | value |
//! | --- | --- |
//! | `address` | `host:port` |
//! | `zone` | the zone, or empty |
//! | `machine` | the machine; missing if there is none |
//! | `pod` | the name of the pod; missing if there is none |
//! | `region` | the region; missing if there is none |
//! | `preferred` | the preferred regions, separated by commas; missing if there are none |
//! | `votes` | `kept`, or empty if the node leaves without a successor; missing in facts of earlier releases |
//! | `state` | `joining`, `recovering`, `ready` or `leaving` |
//! | `plan` | epoch of the newest plan known to the node; 0 for none |
//! | `unsettled` | number of shards led by the node that are not where the plan wants them |
//! | `weight` | share of the replicas that the node should hold, relative to other nodes; not 0 |
//! | `replicas` | its `cluster.replicas` |
//! | `version` | name and version of the program |
//! | `load` | hundredths of a processor, bytes of memory, and requests per second, separated by spaces |
//! | `disk` | `low` if it is nearly full, else empty |
//! | `health` | `slow` or `worn` as [`DiskHealth`] has it, else empty |
//! | `full` | `yes` if the node has no room for more replicas, followed by the words `system` and `paused` as [`Full`] has them; else empty |
//! | `held.N` | like `counts.N`, for the replicas that a full node can keep; missing or out of date while `full` is empty |
//! | `agenda` | `full` if too many messages wait there, else empty |
//! | `feeders` | the sources of messages for its late receivers, as `Feeders` writes them |
//! | `calls` | its use of endpoints, as `Endpoints::demands` writes it |
//! | `stopping` | `yes` if the process is about to end, else empty |
//! | `building` | `yes` while a feed or an index is being built there, else empty |
//! | `overloaded` | `yes` if one of its shards has recently shed commands, else empty |
//! | `scripts` | `failing` if the node cannot run the deployed kinds, else empty |
//! | `deployment` | number and time of the highest deployment known to the node, separated by a space; missing if there is none |
//! | `system` | the term in which the node leads the system shard, or empty |
//! | `archive.writes`, `archive.whole`, `archive.beginning` | `yes`, a time and a text, or empty: see [`ArchiveGossip`] |
//! | `archive.timeline` | a text: see [`ArchiveGossip`]; missing if it is empty |
//! | `planned` | number of shards in its newest plan if that is a doubled one, else empty |
//! | `split` | shards per node and bytes per shard, separated by a space, if the node wants automatic splits, else empty |
//! | `split.load` | `yes` if the node has no `cluster.shards_per_node`, and so wants the default rule, else empty |
//! | `stored` | bytes of data in its store, or empty |
//! | `counts.N` | like `led.N`, for the node's replicas that a split has led to, with their counts |
//! | `led.N` | the shards from 1024 × N to 1024 × N + 1023 that the node owns, with their terms |
//!
//! `led.N` is base64 without padding of a postcard list of pairs: the distance of the shard from the one after the previous
//! shard (varint), and the difference of the term from the previous term (zigzag). This takes two or three bytes per shard. A
//! part holds at most 1,024 shards, 16 KiB in the worst case, so it fits into one message of the library (64 KiB) with any
//! number of shards.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use berth_shared::ids::{ShardId, Term};
use berth_shared::process::config::MACHINE_BYTES_MAX;
use berth_shared::views::deployment_view::DeploymentId;
use berth_shared::views::report::{Load, NodeState};

use super::{ArchiveGossip, DiskHealth, GossipState, PREFERRED_REGIONS_MAX, SplitGossip, Thresholds};
use crate::plan::Full;

/// Length limits for values from other nodes, in bytes.
const ADDRESS_BYTES_MAX: usize = 300;
const WORD_BYTES_MAX: usize = 100;
const BEGINNING_BYTES_MAX: usize = 300;
const CALLS_BYTES_MAX: usize = 16 << 10;
const FEEDERS_BYTES_MAX: usize = 8 << 10;
const PART_BYTES_MAX: usize = 20 << 10;
/// Shards per part.
const PART_SHARDS: u16 = 1024;
/// Number of parts, for 16,384 shards.
const PARTS: u16 = 16;

/// Encodes facts. No name goes away while a node runs.
pub(super) fn write(facts: &GossipState) -> Vec<(String, String)> {
    let Load { cpu_percent, resident_bytes, requests_per_second } = facts.load;
    let ArchiveGossip { writes, whole_micros, beginning, timeline } = &facts.archive;
    let SplitGossip { counts, planned, thresholds, stored_bytes } = &facts.splits;
    let wants_fair_shares = thresholds.is_some_and(|at| at.wants_fair_shares);
    let thresholds = thresholds.map(|at| format!("{} {}", at.shards_per_node, at.shard_bytes));
    let mut texts = vec![
        ("address".to_owned(), facts.address.clone()),
        ("zone".to_owned(), facts.zone.clone().unwrap_or_default()),
        // Before the state, because the library delivers changes in their order.
        ("votes".to_owned(), if facts.gives_up_votes { "" } else { "kept" }.to_owned()),
        ("state".to_owned(), state_name(facts.state).to_owned()),
        ("plan".to_owned(), facts.plan.to_string()),
        ("unsettled".to_owned(), facts.unsettled.to_string()),
        ("weight".to_owned(), facts.weight.to_string()),
        ("replicas".to_owned(), facts.replicas.to_string()),
        ("version".to_owned(), facts.version.clone()),
        ("load".to_owned(), format!("{cpu_percent} {resident_bytes} {requests_per_second}")),
        ("disk".to_owned(), if facts.disk_is_low { "low" } else { "" }.to_owned()),
        ("health".to_owned(), health_name(facts.disk_health).to_owned()),
        ("removals".to_owned(), if facts.disk_takes_removals { "yes" } else { "" }.to_owned()),
        ("agenda".to_owned(), if facts.agenda_is_full { "full" } else { "" }.to_owned()),
        ("feeders".to_owned(), facts.feeders.chars().take(FEEDERS_BYTES_MAX).collect()),
        ("calls".to_owned(), facts.calls.chars().take(CALLS_BYTES_MAX).collect()),
        ("stopping".to_owned(), if facts.is_stopping { "yes" } else { "" }.to_owned()),
        ("building".to_owned(), if facts.is_building { "yes" } else { "" }.to_owned()),
        ("overloaded".to_owned(), if facts.is_overloaded { "yes" } else { "" }.to_owned()),
        ("rewrite".to_owned(), if facts.rewrite_ticket > 0 { facts.rewrite_ticket.to_string() } else { String::new() }),
        ("scripts".to_owned(), if facts.cannot_run_kinds { "failing" } else { "" }.to_owned()),
        ("system".to_owned(), facts.system.map_or_default(|term| term.to_string())),
        ("archive.writes".to_owned(), if *writes { "yes" } else { "" }.to_owned()),
        ("archive.whole".to_owned(), if *whole_micros > 0 { whole_micros.to_string() } else { String::new() }),
        ("archive.beginning".to_owned(), beginning.clone()),
        ("planned".to_owned(), planned.map_or_default(|count| count.to_string())),
        ("split".to_owned(), thresholds.unwrap_or_default()),
        ("split.load".to_owned(), if wants_fair_shares { "yes" } else { "" }.to_owned()),
        ("stored".to_owned(), stored_bytes.map_or_default(|bytes| bytes.to_string())),
    ];
    texts.extend(facts.machine.clone().map(|machine| ("machine".to_owned(), machine)));
    texts.extend(facts.pod.clone().map(|pod| ("pod".to_owned(), pod)));
    texts.extend(facts.region.clone().map(|region| ("region".to_owned(), region)));
    texts.extend(facts.deployment.map(|id| ("deployment".to_owned(), format!("{} {}", id.number, id.time_micros))));
    if !timeline.is_empty() {
        texts.push(("archive.timeline".to_owned(), timeline.clone()));
    }
    if !facts.preferred_regions.is_empty() {
        texts.push(("preferred".to_owned(), facts.preferred_regions.join(",")));
    }
    texts.extend(write_parts("led", facts.led.iter().copied()));
    texts.extend(write_parts("counts", counts.iter().map(|(shard, count)| (*shard, Term::from(*count)))));
    texts.extend(write_full(facts.full.as_ref()));
    texts
}

/// The flag comes last, because the library delivers changes in their order, and possibly in several messages.
fn write_full(full: Option<&Full>) -> Vec<(String, String)> {
    let Some(full) = full else { return vec![("full".to_owned(), String::new())] };
    let words = [("yes", true), ("system", full.holds_system), ("paused", full.is_paused)];
    let words: Vec<&str> = words.into_iter().filter_map(|(word, is_so)| is_so.then_some(word)).collect();
    let mut texts = write_parts("held", full.held.iter().map(|(shard, count)| (*shard, Term::from(*count))));
    texts.push(("full".to_owned(), words.join(" ")));
    texts
}

fn read_full(words: &str, texts: &BTreeMap<&str, &str>) -> Option<Full> {
    let has = |wanted: &str| words.split(' ').any(|word| word == wanted);
    let held = read_counts("held", texts)?;
    Some(Full { held, holds_system: has("system"), is_paused: has("paused") })
}

fn read_counts(name: &str, texts: &BTreeMap<&str, &str>) -> Option<Vec<(ShardId, u16)>> {
    read_parts(name, texts)?.into_iter().map(|(shard, count)| Some((shard, u16::try_from(count).ok()?))).collect()
}

/// Decodes facts. `None` if a required one is missing or any is invalid.
pub(super) fn read<'a>(texts: impl Iterator<Item = (&'a str, &'a str)>) -> Option<GossipState> {
    let texts: BTreeMap<&str, &str> = texts.collect();
    let word = |name: &str| texts.get(name).copied().filter(|text| is_plain(text, WORD_BYTES_MAX));
    let counts = read_counts("counts", &texts)?;
    let full = match word("full").filter(|words| !words.is_empty()) {
        Some(words) => Some(read_full(words, &texts)?),
        None => None,
    };
    let feeders = texts.get("feeders").filter(|text| is_plain(text, FEEDERS_BYTES_MAX));
    let place =
        |name: &str| texts.get(name).copied().filter(|text| !text.is_empty() && is_plain(text, MACHINE_BYTES_MAX));
    let long_text = |name: &str| texts.get(name).copied().filter(|text| is_plain(text, BEGINNING_BYTES_MAX));
    let state = state_named(word("state")?)?;
    Some(GossipState {
        address: texts.get("address").filter(|text| is_address(text))?.to_string(),
        zone: Some(word("zone")?).filter(|zone| !zone.is_empty()).map(str::to_owned),
        machine: place("machine").map(str::to_owned),
        pod: place("pod").map(str::to_owned),
        region: word("region").filter(|region| !region.is_empty()).map(str::to_owned),
        preferred_regions: texts.get("preferred").map_or_default(|text| read_regions(text)),
        state,
        plan: word("plan")?.parse().ok()?,
        unsettled: word("unsettled")?.parse().ok()?,
        weight: word("weight")?.parse().ok()?,
        replicas: word("replicas").and_then(|replicas| replicas.parse().ok()).unwrap_or(0),
        version: word("version")?.to_owned(),
        load: read_load(word("load")?)?,
        disk_is_low: word("disk") == Some("low"),
        disk_takes_removals: word("removals") == Some("yes"),
        disk_health: health_named(word("health")),
        full,
        agenda_is_full: word("agenda") == Some("full"),
        feeders: feeders.copied().unwrap_or_default().to_owned(),
        calls: texts
            .get("calls")
            .filter(|text| is_plain(text, CALLS_BYTES_MAX))
            .copied()
            .unwrap_or_default()
            .to_owned(),
        is_stopping: word("stopping") == Some("yes"),
        gives_up_votes: state == NodeState::Leaving && word("votes") != Some("kept"),
        is_building: word("building") == Some("yes"),
        is_overloaded: word("overloaded") == Some("yes"),
        rewrite_ticket: word("rewrite").and_then(|ticket| ticket.parse().ok()).unwrap_or(0),
        cannot_run_kinds: word("scripts") == Some("failing"),
        deployment: word("deployment").and_then(read_deployment),
        led: read_parts("led", &texts)?,
        system: Some(word("system")?).filter(|term| !term.is_empty()).map(str::parse).transpose().ok()?,
        archive: ArchiveGossip {
            writes: word("archive.writes") == Some("yes"),
            whole_micros: word("archive.whole").and_then(|micros| micros.parse().ok()).unwrap_or(0),
            beginning: long_text("archive.beginning").unwrap_or_default().to_owned(),
            timeline: long_text("archive.timeline").unwrap_or_default().to_owned(),
        },
        splits: SplitGossip {
            counts,
            planned: word("planned").and_then(|count| count.parse().ok()),
            thresholds: word("split").and_then(|text| read_thresholds(text, word("split.load") == Some("yes"))),
            stored_bytes: word("stored").and_then(|bytes| bytes.parse().ok()),
        },
    })
}

/// True if `text` may be a node's address.
pub(super) fn is_address(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    is_plain(text, ADDRESS_BYTES_MAX)
        && text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_port(port))
}

/// True if `text` is short enough and safe to log.
fn is_plain(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && !text.chars().any(char::is_control)
}

fn read_regions(text: &str) -> Vec<String> {
    let names = text.split(',').filter(|name| !name.is_empty() && is_plain(name, WORD_BYTES_MAX));
    names.take(PREFERRED_REGIONS_MAX).map(str::to_owned).collect()
}

fn read_load(text: &str) -> Option<Load> {
    let mut numbers = text.split(' ');
    let mut number = || numbers.next()?.parse::<u64>().ok();
    let (cpu_percent, resident_bytes, requests_per_second) = (u32::try_from(number()?).ok()?, number()?, number()?);
    numbers.next().is_none().then_some(Load { cpu_percent, resident_bytes, requests_per_second })
}

fn read_deployment(text: &str) -> Option<DeploymentId> {
    let (number, time_micros) = text.split_once(' ')?;
    Some(DeploymentId { number: number.parse().ok()?, time_micros: time_micros.parse().ok()? })
}

fn read_thresholds(text: &str, wants_fair_shares: bool) -> Option<Thresholds> {
    let (shards_per_node, shard_bytes) = text.split_once(' ')?;
    Some(Thresholds {
        shards_per_node: shards_per_node.parse().ok()?,
        shard_bytes: shard_bytes.parse().ok()?,
        wants_fair_shares,
    })
}

/// Encodes shards in ascending order, each with a number, as the facts `name.N`.
fn write_parts(name: &str, shards: impl Iterator<Item = (ShardId, Term)>) -> Vec<(String, String)> {
    let mut parts: BTreeMap<u16, Vec<(ShardId, Term)>> = (0..PARTS).map(|part| (part, Vec::new())).collect();
    for (shard, number) in shards {
        if let Some(part) = parts.get_mut(&(shard.0 / PART_SHARDS)) {
            part.push((shard, number));
        }
    }
    parts.into_iter().map(|(part, shards)| (format!("{name}.{part}"), write_part(part, &shards))).collect()
}

fn read_parts(name: &str, texts: &BTreeMap<&str, &str>) -> Option<Vec<(ShardId, Term)>> {
    let mut shards = Vec::new();
    for part in 0..PARTS {
        if let Some(text) = texts.get(format!("{name}.{part}").as_str()) {
            shards.extend(read_part(part, text)?);
        }
    }
    Some(shards)
}

fn write_part(part: u16, led: &[(ShardId, Term)]) -> String {
    let (mut shard, mut term): (u16, Term) = (part * PART_SHARDS, 0);
    let mut distances: Vec<(u16, i64)> = Vec::with_capacity(led.len());
    for (next_shard, next_term) in led {
        distances.push((next_shard.0.wrapping_sub(shard), next_term.wrapping_sub(term).cast_signed()));
        (shard, term) = (next_shard.0.wrapping_add(1), *next_term);
    }
    if distances.is_empty() {
        return String::new();
    }
    // Integers always encode.
    STANDARD_NO_PAD.encode(postcard::to_vec(&distances).unwrap_or_default())
}

fn read_part(part: u16, text: &str) -> Option<Vec<(ShardId, Term)>> {
    if text.is_empty() {
        return Some(Vec::new());
    }
    if text.len() > PART_BYTES_MAX {
        return None;
    }
    let bytes = STANDARD_NO_PAD.decode(text).ok()?;
    let (distances, rest): (Vec<(u16, i64)>, _) = postcard::take_from_bytes(&bytes).ok()?;
    let (mut shard, mut term): (u16, Term) = (part * PART_SHARDS, 0);
    let end = shard + PART_SHARDS;
    let mut led = Vec::with_capacity(distances.len().min(usize::from(PART_SHARDS)));
    for (shards, terms) in distances {
        let next = shard.checked_add(shards).filter(|next| *next < end)?;
        term = term.wrapping_add_signed(terms);
        led.push((ShardId(next), term));
        shard = next + 1;
    }
    rest.is_empty().then_some(led)
}

fn health_name(health: DiskHealth) -> &'static str {
    match health {
        DiskHealth::Fine => "",
        DiskHealth::Slow => "slow",
        DiskHealth::WornOut => "worn",
    }
}

fn health_named(name: Option<&str>) -> DiskHealth {
    [DiskHealth::Slow, DiskHealth::WornOut]
        .into_iter()
        .find(|health| Some(health_name(*health)) == name)
        .unwrap_or_default()
}

fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Joining => "joining",
        NodeState::Recovering => "recovering",
        NodeState::Ready => "ready",
        NodeState::Leaving => "leaving",
    }
}

fn state_named(name: &str) -> Option<NodeState> {
    let all = [NodeState::Joining, NodeState::Recovering, NodeState::Ready, NodeState::Leaving];
    all.into_iter().find(|state| state_name(*state) == name)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use proptest::prelude::*;

    use super::*;

    fn facts(led: Vec<(ShardId, Term)>) -> GossipState {
        GossipState {
            address: "node-1:7400".to_owned(),
            zone: Some("a".to_owned()),
            machine: Some("m".repeat(MACHINE_BYTES_MAX)),
            pod: Some("berth-node-1".to_owned()),
            region: Some("eu".to_owned()),
            preferred_regions: vec!["us".to_owned(), "eu".to_owned()],
            state: NodeState::Ready,
            plan: 12,
            unsettled: 3,
            weight: NonZeroU32::new(2).unwrap(),
            replicas: 5,
            version: "berth-node/0.1.0".to_owned(),
            load: Load { cpu_percent: 130, resident_bytes: 1 << 40, requests_per_second: 25_000 },
            disk_is_low: true,
            disk_takes_removals: true,
            full: Some(Full { held: vec![(ShardId(7), 12)], holds_system: true, is_paused: true }),
            agenda_is_full: true,
            feeders: "ledger:1f ".to_owned(),
            calls: "mail:7:2:1:30".to_owned(),
            is_stopping: true,
            gives_up_votes: false,
            is_building: true,
            is_overloaded: true,
            rewrite_ticket: 7,
            cannot_run_kinds: true,
            disk_health: DiskHealth::WornOut,
            deployment: Some(DeploymentId { number: 3, time_micros: 17 }),
            splits: SplitGossip {
                counts: vec![(ShardId(7), 12)],
                planned: Some(24),
                thresholds: Some(Thresholds { shards_per_node: 2, shard_bytes: 4096, wants_fair_shares: true }),
                stored_bytes: Some(1200),
            },
            led,
            system: None,
            archive: ArchiveGossip {
                writes: true,
                whole_micros: 15,
                beginning: "b".to_owned(),
                timeline: "t".to_owned(),
            },
        }
    }

    fn read_back(texts: &[(String, String)]) -> Option<GossipState> {
        read(texts.iter().map(|(name, text)| (name.as_str(), text.as_str())))
    }

    /// Facts written by other releases must stay readable.
    #[test]
    fn facts_have_these_texts() {
        let texts = write(&facts(vec![(ShardId(0), 3), (ShardId(1), 3), (ShardId(9), 2), (ShardId(1025), 1)]));
        let written: Vec<_> = texts.iter().filter(|(_, text)| !text.is_empty()).collect();
        let expected = [
            ("address", "node-1:7400"),
            ("zone", "a"),
            ("votes", "kept"),
            ("state", "ready"),
            ("plan", "12"),
            ("unsettled", "3"),
            ("weight", "2"),
            ("replicas", "5"),
            ("version", "berth-node/0.1.0"),
            ("load", "130 1099511627776 25000"),
            ("disk", "low"),
            ("health", "worn"),
            ("removals", "yes"),
            ("agenda", "full"),
            ("feeders", "ledger:1f "),
            ("calls", "mail:7:2:1:30"),
            ("stopping", "yes"),
            ("building", "yes"),
            ("overloaded", "yes"),
            ("rewrite", "7"),
            ("scripts", "failing"),
            ("archive.writes", "yes"),
            ("archive.whole", "15"),
            ("archive.beginning", "b"),
            ("planned", "24"),
            ("split", "2 4096"),
            ("split.load", "yes"),
            ("stored", "1200"),
            ("machine", &"m".repeat(253)),
            ("pod", "berth-node-1"),
            ("region", "eu"),
            ("deployment", "3 17"),
            ("archive.timeline", "t"),
            ("preferred", "us,eu"),
            ("led.0", "AwAGAAAHAQ"),
            ("led.1", "AQEC"),
            ("counts.0", "AQcY"),
            ("held.0", "AQcY"),
            ("full", "yes system paused"),
        ];
        assert_eq!(written.len(), expected.len());
        for ((name, text), expected) in written.into_iter().zip(expected) {
            assert_eq!((name.as_str(), text.as_str()), expected);
        }
    }

    #[test]
    fn leaving_nodes_of_earlier_releases_give_up_their_votes() {
        for (state, is_given_up) in [(NodeState::Ready, false), (NodeState::Leaving, true)] {
            let mut texts = write(&GossipState { state, ..facts(vec![]) });
            assert!(!read_back(&texts).unwrap().gives_up_votes);
            texts.retain(|(name, _)| name != "votes");
            assert_eq!(read_back(&texts).unwrap().gives_up_votes, is_given_up);
        }
    }

    #[test]
    fn all_shards_of_the_largest_cluster_fit_whatever_their_terms_are() {
        let even = facts((0..16_384).map(|shard| (ShardId(shard), 7)).collect());
        let texts = write(&even);
        assert!(texts.iter().map(|(_, text)| text.len()).sum::<usize>() < 50_000);
        assert_eq!(read_back(&texts), Some(even));
        let wild = facts((0..16_384).map(|shard| (ShardId(shard), if shard % 2 == 0 { 0 } else { 1 << 63 })).collect());
        let texts = write(&wild);
        assert!(texts.iter().all(|(_, text)| text.len() <= PART_BYTES_MAX));
        assert_eq!(read_back(&texts), Some(wild));
    }

    #[test]
    fn invalid_or_incomplete_facts_are_ignored() {
        let good = write(&facts(vec![(ShardId(5), 1)]));
        assert!(read_back(&good).is_some());
        for (name, text) in [
            ("address", "node-1"),
            ("address", "node-1:0"),
            ("address", "a\nb:1"),
            ("zone", &"z".repeat(101)),
            ("state", "asleep"),
            ("plan", "-1"),
            ("plan", "18446744073709551616"),
            ("unsettled", "4294967296"),
            ("weight", "0"),
            ("weight", "heavy"),
            ("version", "a\u{1b}[0m"),
            ("load", "1 2"),
            ("load", "1 2 3 4"),
            ("load", "1 -2 3"),
            ("counts.0", &write_part(0, &[(ShardId(7), 65_536)])),
            ("held.0", "!"),
            ("led.0", "!"),
            ("led.0", "AwAG"),
            ("led.0", "AQEC00"),
            ("led.1", &write_part(0, &[(ShardId(1024), 1)])),
            ("led.3", &"A".repeat(PART_BYTES_MAX + 1)),
        ] {
            let replaced = |(known, before): &(String, String)| {
                (known.clone(), if known == name { text.to_owned() } else { before.clone() })
            };
            let texts: Vec<_> = good.iter().map(replaced).collect();
            assert_eq!(read_back(&texts), None, "{name} {text}");
        }
        for name in ["address", "zone", "state", "plan", "unsettled", "weight", "version", "load"] {
            let without: Vec<_> = good.iter().filter(|(known, _)| known != name).cloned().collect();
            assert_eq!(read_back(&without), None, "without {name}");
        }
    }

    proptest! {
        #[test]
        fn facts_read_back(shards in prop::collection::btree_map(0_u16..16_384, any::<u64>(), 0..300)) {
            let facts = facts(shards.into_iter().map(|(shard, term)| (ShardId(shard), term)).collect());
            prop_assert_eq!(read_back(&write(&facts)), Some(facts));
        }

        #[test]
        fn hostile_texts_never_panic_and_never_name_shards_that_there_are_not(
            texts in prop::collection::vec((0_u16..20, prop::collection::vec(any::<u8>(), 0..200)), 0..20),
            address in any::<String>(), load in any::<String>(),
        ) {
            let mut all = write(&facts(vec![]));
            all.extend(texts.iter().map(|(part, bytes)| (format!("led.{part}"), STANDARD_NO_PAD.encode(bytes))));
            let _ = is_address(&address);
            if let Some(read) = read_back(&all) {
                prop_assert!(read.led.iter().all(|(shard, _)| shard.0 < 16_384));
                prop_assert!(read.led.is_sorted_by(|a, b| a.0 < b.0));
            }
            all.push(("address".to_owned(), address));
            all.push(("load".to_owned(), load));
            let _ = read_back(&all);
        }
    }
}
