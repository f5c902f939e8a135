//! Compares this node's wall clock with those of the other nodes, and has [`NodeClock`] go by the result. Also finds shards whose
//! time is ahead of that clock.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::{self, Class};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::{Clock, Seams};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::cluster::clock::{Choice, Comparison, NodeClock, Reading, are_near, origin, skew_micros};
use crate::entity::erased::TIMER_INTERVAL_MIN;
use crate::links::Links;
use crate::shard::state::time::{Trust, is_ahead};
use crate::shard::table::ShardTable;
use crate::transport::wire::NodeRequest;

/// Interval between comparisons while the node's clock is confirmed.
const INTERVAL: Duration = Duration::from_secs(5);
/// Interval between checks whether the clock was stepped, and between comparisons while it is off.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between comparisons before the first result, for which commands may be waiting.
const FIRST_INTERVAL: Duration = Duration::from_millis(25);
/// Interval between looks at whether a shard has run what is due.
const DUE_INTERVAL: Duration = Duration::from_millis(2);
/// Time limit for a node's answer, and for the first answer of any node after the start.
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(6);

/// For this long after its start, a node follows any step, because the machine may have booted with an old time.
const SETTING_TIME: Duration = Duration::from_mins(10);

/// The same seams with the node's chosen time.
pub(crate) fn corrected(seams: &Seams, clock: &Arc<NodeClock>) -> Seams {
    Seams { clock: clock.clone(), ..seams.clone() }
}

pub(crate) async fn watch(links: Links, clock: Arc<NodeClock>, seams: Seams) {
    let (clock, started) = (&*clock, seams.clock.now());
    let (mut was_off, mut was_ahead) = (false, false);
    loop {
        compare(&links, clock, seams.clock.now().since(started) < SETTING_TIME, &seams).await;
        let seconds = clock.correction_micros() / 1_000_000;
        match (std::mem::replace(&mut was_off, seconds != 0), seconds != 0) {
            (true, false) => tracing::info!("the clock agrees with those of the other nodes again"),
            (false, true) if clock.is_holding() => {
                tracing::error!(seconds, "the clock has leapt forward, so this node keeps its former time");
            }
            (false, true) => {
                tracing::error!(seconds, "this node's clock is off, so it uses the time of the other nodes");
            }
            _ => {}
        }
        let ahead = ahead_notice(&links.shard_table, clock);
        if let Some(notice) = ahead.as_ref().filter(|_| !was_ahead) {
            tracing::warn!("{notice}");
        }
        was_ahead = ahead.is_some();
        let compared = seams.clock.now();
        if clock.trust.get() != Trust::Checked {
            if compared.since(started) >= seams.time(ANSWER_MAX) {
                clock.trust.set(Trust::Isolated);
            }
            seams.spawner.sleep(FIRST_INTERVAL).await;
            continue;
        }
        let is_confirmed = || clock.agreed().is_some_and(|agreed| are_near(agreed, clock.own()));
        seams.spawner.sleep(STEP_INTERVAL).await;
        while is_confirmed() && seams.clock.now().since(compared) < INTERVAL {
            seams.spawner.sleep(STEP_INTERVAL).await;
        }
    }
}

/// Follows an intended step of the wall clock without waiting for the next comparison. Returns once the shards have run the timers and
/// postponed messages that the step has made due. The result names one that has failed since the last step.
pub(crate) async fn follow_step(links: &Links, clock: &NodeClock, seams: &Seams) -> Option<String> {
    compare(links, clock, true, seams).await;
    let (now, replicas) = (clock.wall_micros(), links.shard_table.all());
    replicas.iter().for_each(|hosted| hosted.shard.wake_timers());
    let mut failed = None;
    for hosted in replicas {
        let mut until = now;
        loop {
            while !hosted.shard.first_due_micros().await.is_ok_and(|first| first.is_none_or(|at| at > until)) {
                seams.spawner.sleep(DUE_INTERVAL).await;
            }
            if hosted.shard.setbacks.overdue_micros.lock().take().is_none_or(|at| at > now) {
                break;
            }
            // A timer is catching up, and rings again after a pause.
            seams.spawner.sleep(TIMER_INTERVAL_MIN).await;
            until = clock.wall_micros();
        }
        failed = failed.or(hosted.shard.setbacks.failed_due.lock().take());
    }
    failed
}

/// Asks all connected nodes, and takes the time that follows from their answers.
async fn compare(links: &Links, clock: &NodeClock, follows_leaps: bool, seams: &Seams) {
    let us = links.node;
    let choose = |others: &[Reading]| {
        let stored = links.shard_table.all().iter().map(|hosted| hosted.shard.time_micros()).max().unwrap_or(0);
        let is_only_member =
            links.plans.newest().is_some_and(|plan| plan.members().iter().all(|member| member.node == us));
        let stored = origin(stored, seams.clock.now());
        Comparison { own: clock.own(), agreed: clock.agreed(), others, is_only_member, follows_leaps, stored }.choose()
    };
    let mut asked: FuturesUnordered<_> =
        links.peers.connected().into_iter().map(|node| ask(links, seams, node)).collect();
    let mut others = Vec::new();
    let mut walls = Vec::new();
    while let Some(answer) = asked.next().await {
        others.extend(answer.map(|(reading, _)| reading));
        walls.extend(answer.map(|(reading, error_micros)| (reading.wall, error_micros)));
        // Commands do not wait for a node that hangs, if another has confirmed the clock.
        if clock.trust.get() != Trust::Checked {
            clock.choose_with(|| match choose(&others) {
                agreed @ Choice::Agreed(_) => agreed,
                _ => Choice::Unchanged,
            });
        }
    }
    clock.choose_with(|| choose(&others));
    clock.trust.set_skew(skew_micros(origin(clock.wall_micros(), seams.clock.now()), &walls));
}

/// Returns the node's reading, and by how many microseconds that may be wrong.
async fn ask(links: &Links, seams: &Seams, node: NodeId) -> Option<(Reading, i64)> {
    let payload = peer::encode(&NodeRequest::Clocks).ok()?;
    let asked = seams.clock.now();
    let answer = links.peers.call(node, Class::Control, payload, asked + seams.time(ANSWER_MAX)).await.ok()?;
    let error = seams.clock.now().since(asked) / 2;
    let read_at = asked + error;
    let (wall, agreed): (u64, Option<u64>) = peer::decode(&answer).ok()?;
    let reading = Reading { wall: origin(wall, read_at), agreed: agreed.map(|agreed| origin(agreed, read_at)) };
    Some((reading, i64::try_from(error.as_micros()).ok()?))
}

/// Counts the shards that this node owns and whose time is ahead of its clock. Also returns the largest lead.
pub(crate) fn shards_ahead(table: &ShardTable, clock: &NodeClock) -> (usize, Duration) {
    let now = clock.wall_micros();
    let owned = table.all().into_iter().filter(|hosted| hosted.group.term().is_some());
    let times = owned.map(|hosted| hosted.shard.time_micros()).filter(|time| is_ahead(*time, now));
    let (count, latest) = times.fold((0, now), |(count, latest), time| (count + 1, latest.max(time)));
    (count, Duration::from_micros(latest - now))
}

/// A sentence for `berth status`, if the time of a shard is ahead.
pub(crate) fn ahead_notice(table: &ShardTable, clock: &NodeClock) -> Option<String> {
    let (shards, lead) = shards_ahead(table, clock);
    (shards > 0).then(|| {
        format!(
            "the time of {shards} of its shards is up to {} s ahead of its clock. Commands are served, but events are dated \
             in the future until the clock has caught up. Check the clocks of all nodes",
            lead.as_secs()
        )
    })
}
