//! Words the hot nodes of a cluster, and the shards that have shifted because of load. Pure.

use std::cmp::Reverse;

use berth_shared::ids::NodeId;
use berth_shared::progress::text::brief;
use berth_shared::views::balance_view::ShiftView;

use super::{Seen, names};

/// Maximum number of shifts listed; the earlier ones are counted.
const SHIFTS_MAX: usize = 10;

/// Empty if no node is hot, no shard is shifted, and nothing keeps shards from shifting.
pub(super) fn lines(seen: &Seen) -> Vec<String> {
    let Some(balance) = &seen.cluster.balance else { return Vec::new() };
    let name = |node: NodeId| {
        let member = seen.cluster.members.iter().find(|member| member.id == Some(node));
        member.map_or_else(|| node.to_string(), |member| names::of_address(seen, &member.address))
    };
    let hot = balance.nodes.iter().filter(|node| node.hot);
    let mut lines: Vec<String> = hot
        .map(|node| format!("{} has {}, and no shard can leave it now", name(node.id), node.percent_of_mean))
        .collect();
    let mut shifts: Vec<&ShiftView> = balance.shifts.iter().collect();
    shifts.sort_by_key(|shift| Reverse(&shift.since));
    lines.extend(shifts.iter().take(SHIFTS_MAX).map(|shift| {
        let ago = seen.since(shift.since.as_deref()).map(|since| format!(", {} ago", brief(since)));
        format!("shard {}{}: {}", shift.shard, ago.unwrap_or_default(), shift.describe(name))
    }));
    lines.extend((shifts.len() > SHIFTS_MAX).then(|| format!("and {} more", shifts.len() - SHIFTS_MAX)));
    lines.extend(balance.paused.iter().map(|obstacle| format!("no shard shifts while {obstacle}")));
    lines
}

/// A node's load as a multiple of the mean, once the planner has measured it.
pub(super) fn of_node(seen: &Seen, node: Option<NodeId>) -> Option<String> {
    let load = seen.cluster.balance.as_ref()?.nodes.iter().find(|load| Some(load.id) == node)?;
    Some(format!("{:.2}", f64::from(load.percent_of_mean.0) / 100.0))
}
