//! Measures this node's condition once a second, publishes it for the poll, and has [`super::worse_off`] compare it with those of
//! the peers. It moves no shard itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::report::NodeState;
use tokio::sync::watch;

use super::stage::Stage;
use super::standing::Standing;
use super::worse_off::{Group, Policy, Verdict, View};
use crate::cluster::membership::DiskHealth;
use crate::entity::script::Host;
use crate::health::conditions::{REMEMBERED_FOR, explained};
use crate::health::load::processor_time;
use crate::health::results::Rating;
use crate::health::strain::{Meter, THROTTLED_FROM};
use crate::links::Links;
use crate::shard::table::Replica;
use crate::transport::poll::{Cause, Condition};

const INTERVAL: Duration = Duration::from_secs(1);
/// At most this much counts between two checks, so that a pause of the whole machine proves no lasting cause.
const PASSED_MAX: Duration = Duration::from_secs(2);
/// A peer's condition is current for this long.
const CURRENT_FOR: TimeLimit = TimeLimit::from_secs(4).plus_trips(2);

#[derive(Debug)]
pub(crate) struct Comparison {
    stage: watch::Receiver<Stage>,
    scripts: Option<Arc<Host>>,
    meter: Meter,
    policy: Policy,
    checked_at: BootInstant,
    verdict: Verdict,
    seams: Seams,
}

impl Comparison {
    pub(crate) fn new(stage: watch::Receiver<Stage>, scripts: Option<Arc<Host>>, seams: Seams) -> Self {
        let (meter, policy, verdict) = (Meter::default(), Policy::default(), Verdict::default());
        Self { stage, scripts, meter, policy, checked_at: seams.clock.now(), verdict, seams }
    }

    /// Notes that a timer has woken this late.
    pub(super) fn note_timer(&mut self, lateness: Duration) {
        self.meter.add_timer(lateness);
    }

    /// The current verdict, which is renewed if that is due.
    pub(super) fn verdict(&mut self, standing: &Standing) -> &Verdict {
        let now = self.seams.clock.now();
        let passed = now.since(self.checked_at);
        if passed >= INTERVAL {
            self.checked_at = now;
            self.check(standing, now, passed.min(PASSED_MAX));
        }
        &self.verdict
    }

    fn check(&mut self, standing: &Standing, now: BootInstant, passed: Duration) {
        let (links, conditions) = (&standing.links, &standing.conditions);
        let millicores = self.meter.add_use(processor_time(&self.seams, self.scripts.as_deref()), now);
        let rating = conditions.rating(now);
        let members = links.gossip.members().borrow().clone();

        let (groups, recent) = (groups(links), conditions.peers(REMEMBERED_FOR, now));
        let lateness = self.meter.lateness();
        let view = View {
            this: links.node,
            // An unusable disk has its own remedy, which ends as soon as the disk works.
            rating: if standing.faults.is_unusable() { Rating::Good } else { rating },
            millicores,
            is_any_peer_overloaded: members
                .iter()
                .any(|member| member.node != links.node && member.facts.is_overloaded),
            peers: &conditions.peers(self.seams.time(CURRENT_FOR), now),
            slow_peer: recent.iter().find(|(_, peer)| peer.gives_way == Some(Cause::Slow)).map(|(node, _)| *node),
            groups: &groups,
        };
        let verdict = self.policy.decide(&view, passed);
        match verdict.cause {
            cause if cause == self.verdict.cause => {}
            Some(cause) => tracing::warn!("this node gives way, because it {}", explained(cause)),
            None => tracing::info!("this node takes shards again"),
        }
        self.verdict = verdict;

        let mut voters: BTreeSet<NodeId> = groups.iter().flat_map(|group| &group.voters).copied().collect();
        voters.remove(&links.node);
        let own = Condition {
            is_fit: self.is_fit(standing),
            is_behind: rating >= Rating::Behind,
            millicores,
            lateness,
            unreached: voters.iter().copied().filter(|voter| !links.peers.is_connected(*voter)).collect(),
            gives_way: self.verdict.cause,
        };
        let is_missed = recent.values().any(|peer| peer.unreached.contains(&links.node));
        let is_in_doubt = is_missed || own.is_behind || lateness >= THROTTLED_FROM || own.gives_way.is_some();
        conditions.publish(own, if is_in_doubt { voters } else { BTreeSet::new() }, now);
    }

    fn is_fit(&self, standing: &Standing) -> bool {
        let has_good_disk = *standing.faults.health.lock() == DiskHealth::Fine;
        let stage = self.stage.borrow().clone();

        has_good_disk && !standing.disk_is_low.load(Ordering::Relaxed) && stage.state() == NodeState::Ready
    }
}

/// The groups in which this node votes.
fn groups(links: &Links) -> Vec<Group> {
    let plan = links.plans.newest();
    let group = |hosted: Arc<Replica>| {
        let (shard, status) = (hosted.shard.id(), hosted.group.status());
        let planned_owner = plan.as_ref().and_then(|plan| plan.owner_of(shard)).map(|owner| owner.node);
        Group { shard, voters: status.voters, owner: status.leader, planned_owner }
    };
    links.hosted().map(group).filter(|group| group.voters.contains(&links.node)).collect()
}
