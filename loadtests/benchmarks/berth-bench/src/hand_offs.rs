//! Measures how long a shard takes no writes when it changes its owner. One more node joins and leaves repeatedly, so that
//! replicas are copied and deleted meanwhile. One client per shard writes every 5 ms; a hand-off's pause is the longest time
//! between two of its successes around the change.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use crate::client::Connection;
use crate::processes::Berth;

const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// Interval between two looks at the owners.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Pauses count from this long before a change of owner until this long after it.
const AROUND: Duration = Duration::from_millis(300);
/// Time limit for a node to join, or to leave.
const CHANGE_MAX: Duration = Duration::from_mins(2);

/// A change of a shard's owner, and the span in which it happened.
struct HandOff {
    shard: usize,
    during: Range<Instant>,
}

/// Returns the pauses of at least `count` hand-offs, ascending. `port` is the gateway's.
pub(crate) fn measure(berth: &mut Berth, port: u16, count: usize) -> Result<Vec<Duration>> {
    if count == 0 {
        return Ok(Vec::new());
    }
    let mut owners = Owners { admin_port: port + 1, known: Vec::new(), hand_offs: Vec::new() };
    let counters = counter_of_each_shard(port + 1, owners.look()?.len())?;
    let is_over = AtomicBool::new(false);
    let successes = thread::scope(|scope| {
        let is_over = &is_over;
        let clients: Vec<_> = counters.iter().map(|id| scope.spawn(move || write_until(port, id, is_over))).collect();
        crate::pause(AROUND);
        let changed = change_members(berth, &mut owners, count);
        crate::pause(AROUND);
        is_over.store(true, Ordering::Relaxed);
        let successes = clients.into_iter().map(|client| client.join().map_err(|_| anyhow!("a client panicked"))?);
        changed.and(successes.collect::<Result<Vec<_>>>())
    })?;
    let pause = |HandOff { shard, during }: &HandOff| {
        longest_gap(&successes[*shard], during).with_context(|| format!("shard {shard} took no writes"))
    };
    let mut pauses = owners.hand_offs.iter().map(pause).collect::<Result<Vec<_>>>()?;
    pauses.sort_unstable();
    Ok(pauses)
}

fn change_members(berth: &mut Berth, owners: &mut Owners, count: usize) -> Result<()> {
    while owners.hand_offs.len() < count {
        let before = owners.hand_offs.len();
        let nodes = berth.nodes().len();
        berth.add_node()?;
        owners.watch_until("a node has joined", |shards| Ok(is_settled(shards, nodes + 1)))?;
        berth.drain_last_node()?;
        owners.watch_until("a node has left", |_| berth.remove_last_node_if_ended())?;
        owners.watch_until("the cluster has settled", |shards| Ok(is_settled(shards, nodes)))?;
        ensure!(owners.hand_offs.len() > before, "a node joined and left, and no shard changed its owner");
    }
    Ok(())
}

/// Follows the owners of all shards through the gateway's admin port.
struct Owners {
    admin_port: u16,
    /// By shard: its last known owner, and when that was last seen.
    known: Vec<Option<(Value, Instant)>>,
    hand_offs: Vec<HandOff>,
}

impl Owners {
    fn watch_until(&mut self, what: &str, mut is_reached: impl FnMut(&[Value]) -> Result<bool>) -> Result<()> {
        let begun = crate::now();
        while !is_reached(&self.look()?)? {
            ensure!(begun.elapsed() < CHANGE_MAX, "waited in vain for {CHANGE_MAX:?} until {what}");
            crate::pause(LOOK_INTERVAL);
        }
        Ok(())
    }

    /// Returns the shards, and records the changes of their owners.
    fn look(&mut self) -> Result<Vec<Value>> {
        let asked_at = crate::now();
        let page = get(self.admin_port, "/v1/cluster/shards")?;
        let shards = page["shards"].as_array().context("the gateway lists no shards")?;
        self.known.resize(shards.len().max(self.known.len()), None);
        for (shard, group) in shards.iter().enumerate().filter(|(_, group)| !group["owner"].is_null()) {
            match self.known[shard].replace((group["owner"].clone(), asked_at)) {
                Some((owner, seen_at)) if owner != group["owner"] => {
                    self.hand_offs.push(HandOff { shard, during: seen_at..crate::now() });
                }
                _ => {}
            }
        }
        Ok(shards.clone())
    }
}

/// True if every shard is at its planned owner and not moving, and the owners are as many as `nodes` allows.
fn is_settled(shards: &[Value], nodes: usize) -> bool {
    let mut owners: Vec<_> = shards.iter().filter_map(|group| group["owner"].as_str()).collect();
    owners.sort_unstable();
    owners.dedup();
    let is_in_place = |group: &Value| group["owner"] == group["planned"]["owner"] && group["move"].is_null();
    owners.len() == nodes.min(shards.len()) && shards.iter().all(is_in_place)
}

/// The id of one counter in each shard.
fn counter_of_each_shard(admin_port: u16, shards: usize) -> Result<Vec<String>> {
    let mut ids = vec![None; shards];
    for id in (0..100 * shards).map(|number| format!("hand-off-{number}")) {
        let shard = get(admin_port, &format!("/v1/cluster/explain/counter/{id}"))?["shard"].as_u64();
        let place = shard.and_then(|shard| ids.get_mut(shard as usize)).context("a counter is in no known shard")?;
        place.get_or_insert(id);
        if ids.iter().all(Option::is_some) {
            break;
        }
    }
    ids.into_iter().collect::<Option<_>>().context("no counter was found for some shard")
}

fn get(port: u16, path: &str) -> Result<Value> {
    let (status, body) = Connection::open(port)?.send("GET", path, "")?;
    ensure!(status == 200, "GET {path} was answered with {status}: {body}");
    Ok(serde_json::from_str(&body)?)
}

/// Returns the times of the successes. A request that fails ends the benchmark.
fn write_until(port: u16, id: &str, is_over: &AtomicBool) -> Result<Vec<Instant>> {
    let (mut connection, path) = (Connection::open(port)?, format!("/v1/entities/counter/{id}/add"));
    let mut successes = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let begun = crate::now();
        let (status, body) = connection.send("POST", &path, "{\"by\":1}")?;
        ensure!(status == 200, "POST {path} was answered with {status}: {body}");
        successes.push(crate::now());
        crate::pause(WRITE_INTERVAL.saturating_sub(begun.elapsed()));
    }
    Ok(successes)
}

/// The longest time between two successes that comes within [`AROUND`] of `span`.
fn longest_gap(successes: &[Instant], span: &Range<Instant>) -> Option<Duration> {
    let overlapping = successes.windows(2).filter(|pair| pair[1] + AROUND > span.start && pair[0] < span.end + AROUND);
    overlapping.map(|pair| pair[1] - pair[0]).max()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_gaps_near_the_hand_off_count() {
        let begin = crate::now();
        let at = |millis| begin + Duration::from_millis(millis);
        let successes = [0, 900, 950, 1350, 1400, 3000].map(at);
        assert_eq!(longest_gap(&successes, &(at(1200)..at(1250))), Some(Duration::from_millis(1600)));
        assert_eq!(longest_gap(&successes[..5], &(at(1200)..at(1250))), Some(Duration::from_millis(400)));
        assert_eq!(longest_gap(&successes[..5], &(at(1150)..at(1250))), Some(Duration::from_millis(900)));
        assert_eq!(longest_gap(&successes, &(at(3300)..at(3400))), None);
    }

    #[test]
    fn a_cluster_is_settled_once_every_node_owns_its_planned_shards() {
        let shard = |owner, planned| json!({ "owner": owner, "planned": { "owner": planned } });
        assert!(is_settled(&[shard("a", "a"), shard("b", "b")], 2));
        assert!(!is_settled(&[shard("a", "a"), shard("a", "a")], 2), "the plan lacks the new node");
        assert!(!is_settled(&[shard("a", "a"), shard("b", "c")], 2));
    }
}
