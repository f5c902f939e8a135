//! Admission control: limits on the requests in flight in total, which bounds memory, per node, adapted to its latency, and per
//! family; and on what one caller may use. Requests over a limit are refused at once instead of queued, so an overloaded
//! gateway answers quickly and keeps serving what it has accepted. Only the commands and queries of a hot family, and requests to all shards,
//! wait for their turn, in bounded queues. So do the items of batches, and all requests while the gateway lacks processor time.
//!
//! Long polls, while they wait, and live histories are not counted here. They hold no permit, and their latency is no sign of
//! congestion.

mod adaptive;
mod batches;
pub(crate) mod callers;
mod fair_queue;
mod nodes;
pub(crate) mod rate;
mod run_queue;
mod throttle;
pub(crate) mod turnstile;

use std::sync::Arc;
use std::time::Duration;

use berth_shared::entity_permits::{EntityPermit, EntityPermits, root_of};
use berth_shared::key::EntityKey;
use berth_shared::round_trip::RoundTrip;
use berth_shared::seam::BootInstant;
use berth_shared::views::finding::{Code, Finding};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use batches::Batches;
use fair_queue::FairQueue;
use nodes::NodePermits;
use run_queue::RunQueue;
use throttle::Throttle;

pub(crate) use fair_queue::Turn;
pub(crate) use nodes::NodePermit;

/// Defaults of `entity_share`. A family gets at most its share of commands through in each round trip.
const ENTITY_SHARE: usize = 4;
const DISTANT_ENTITY_SHARE: usize = 64;
/// Listings, queries and totals of one family that run at once while other families have some too.
const SEARCH_SHARE: usize = 8;
/// An overload is reported for this long after its last sign.
const REPORTED_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    pub(crate) in_flight_max: usize,
    /// Bounds of the adaptive limit on requests in flight at one node.
    pub(crate) in_flight_min: usize,
    pub(crate) in_flight_per_node_max: usize,
    /// Limit for commands, and the same for reads.
    pub(crate) in_flight_per_entity_max: usize,
    /// Commands of one family that run at once while other families have commands too. `None`: by the round trip.
    pub(crate) entity_share: Option<usize>,
    /// The queueing delay at which nodes hold commands. A node is also congested when more than a tenth of its reads take longer.
    pub(crate) latency_target: Duration,
    /// Limit on the requests that wait for processor time.
    pub(crate) waiting_max: usize,
}

/// All limits on requests in flight. Cheap to clone; clones share the counts.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    permits: Arc<Semaphore>,
    /// Number of permits, taken or not.
    most: usize,
    /// Counted separately, so that slow reads, such as of long histories, leave room for commands.
    commands: EntityPermits,
    reads: EntityPermits,
    queue: FairQueue,
    /// Takes the place of `queue` while the round trip is long, unless the share is configured.
    distant_queue: Option<FairQueue>,
    searches: FairQueue,
    nodes: NodePermits,
    pub(crate) batches: Batches,
    pub(crate) run_queue: RunQueue,
    pub(crate) throttle: Throttle,
    latency_target: Duration,
}

/// Permit for one request in flight, released on drop.
pub(crate) type Permit = OwnedSemaphorePermit;

/// Kind of access to an entity. Each kind has its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Command,
    Read,
}

/// The limit that a request exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitReached {
    Gateway,
    Entity,
    Caller,
    /// The request has waited too long for the gateway's processor.
    Processor,
}

impl Admission {
    pub(crate) fn new(config: Config) -> Self {
        let most = config.in_flight_max;
        let max = config.in_flight_per_node_max.min(most);
        let of_node =
            adaptive::Config { min: config.in_flight_min.min(max), max, latency_target: config.latency_target };
        let permits = Arc::new(Semaphore::new(most));
        Self {
            run_queue: RunQueue::new(config.waiting_max, config.latency_target, &permits),
            permits,
            most,
            commands: EntityPermits::new(config.in_flight_per_entity_max),
            reads: EntityPermits::new(config.in_flight_per_entity_max),
            queue: FairQueue::new(config.entity_share.unwrap_or(ENTITY_SHARE)),
            distant_queue: config.entity_share.is_none().then(|| FairQueue::new(DISTANT_ENTITY_SHARE)),
            searches: FairQueue::new(SEARCH_SHARE),
            nodes: NodePermits::new(of_node),
            batches: Batches::new(most),
            throttle: Throttle::default(),
            latency_target: config.latency_target,
        }
    }

    pub(crate) fn latency_target(&self) -> Duration {
        self.latency_target
    }

    /// Says whether this gateway or a node has recently been the limit. Nodes report the commands that they shed themselves.
    pub(crate) fn findings(&self, now: BootInstant) -> Vec<Finding> {
        let is_recent = |at: BootInstant| now.since(at) < REPORTED_FOR;
        let own = "requests wait for this gateway's processor. The gateways are the limit: add gateways, or give them more \
                   processor time";
        let own =
            self.run_queue.overloaded_at().filter(|at| is_recent(*at)).map(|_| Code::GatewayOverloaded.finding(own));

        let of_node = "it answers too slowly for the requests of this gateway, which refuses the excess with 429. The nodes \
                       are the limit: add nodes, or give them more processor time";
        let full = self.nodes.refusals().into_iter().filter(|(_, at)| is_recent(*at));
        let of_nodes =
            full.map(|(address, _)| Finding { node: Some(address), ..Code::NodeOverloaded.finding(of_node) });

        let of_crowd = "the nodes answer too slowly for many entities or families at once, whose excess this gateway refuses \
                        with 429. The nodes are the limit: add nodes, or give them more processor time. If they are idle, \
                        raise entity_share";
        let mut crowded_at = self.distant_queue.iter().chain([&self.queue]).filter_map(FairQueue::crowded_at);
        let of_crowd = crowded_at.any(is_recent).then(|| Code::NodeOverloaded.finding(of_crowd));

        own.into_iter().chain(of_nodes).chain(of_crowd).collect()
    }

    /// Admits a request to the gateway.
    pub(crate) fn enter(&self) -> Result<Permit, LimitReached> {
        self.permits.clone().try_acquire_owned().map_err(|_| LimitReached::Gateway)
    }

    /// Admits a request to its entity's family, after [`Self::enter`].
    pub(crate) fn enter_entity(&self, key: &EntityKey, access: Access) -> Result<EntityPermit, LimitReached> {
        let permits = match access {
            Access::Command => &self.commands,
            Access::Read => &self.reads,
        };
        permits.enter(key).ok_or(LimitReached::Entity)
    }

    /// Waits for the turn of a command that [`Self::enter_entity`] has admitted.
    pub(crate) async fn take_turn(&self, key: &EntityKey, now: BootInstant, round_trip: RoundTrip) -> Turn {
        self.queue_at(round_trip).take(&root_of(key), now).await
    }

    /// True if a command is to be refused at once, because too many of its family wait for their turn.
    pub(crate) fn refuses_turn(&self, key: &EntityKey, now: BootInstant, round_trip: RoundTrip) -> bool {
        let queue = self.queue_at(round_trip);
        queue.may_refuse(now) && queue.refuses(&root_of(key), now, self.latency_target)
    }

    /// Notes that a command has not had its turn since `began`. One with a short deadline shows no overload by that.
    pub(crate) fn note_missed_turn(&self, key: &EntityKey, [began, now]: [BootInstant; 2], round_trip: RoundTrip) {
        if now.since(began) >= 2 * self.latency_target {
            self.queue_at(round_trip).note_overload(&root_of(key), now, self.latency_target);
        }
    }

    fn queue_at(&self, round_trip: RoundTrip) -> &FairQueue {
        self.distant_queue.as_ref().filter(|_| round_trip.is_long()).unwrap_or(&self.queue)
    }

    /// Waits for the turn of a listing, a query or totals in the family of `key`, after [`Self::enter_entity`].
    pub(crate) async fn take_search_turn(&self, key: &EntityKey, now: BootInstant) -> Turn {
        self.searches.take(&root_of(key), now).await
    }

    /// Admits a request to the node at `address`, unless the node's limit is reached.
    pub(crate) fn enter_node(&self, address: &str, now: BootInstant) -> Option<NodePermit> {
        self.nodes.enter(address, now)
    }

    /// The same for a read, which has a further limit.
    pub(crate) fn enter_node_to_read(&self, address: &str, now: BootInstant) -> Option<NodePermit> {
        self.nodes.enter_read(address, now)
    }

    pub(crate) fn taken(&self) -> usize {
        self.most - self.permits.available_permits()
    }

    /// The current limit on requests in flight: the sum over all known nodes, up to the gateway's own limit.
    pub(crate) fn limit(&self) -> usize {
        self.nodes.limits().sum.map_or(self.most, |sum| sum.min(self.most))
    }

    /// The current limit of the node with the lowest one.
    pub(crate) fn least_node_limit(&self) -> usize {
        self.nodes.limits().least
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission(in_flight_max: usize, in_flight_per_entity_max: usize) -> Admission {
        Admission::new(config(in_flight_max, in_flight_per_entity_max))
    }

    fn config(in_flight_max: usize, in_flight_per_entity_max: usize) -> Config {
        let latency_target = Duration::from_millis(500);
        let (in_flight_min, in_flight_per_node_max) = (1, in_flight_max);
        Config {
            in_flight_max,
            in_flight_min,
            in_flight_per_node_max,
            in_flight_per_entity_max,
            entity_share: Some(in_flight_per_entity_max),
            latency_target,
            waiting_max: in_flight_max,
        }
    }

    #[test]
    fn the_share_of_an_entity_follows_the_round_trip_unless_it_is_configured() {
        let running = |entity_share, round_trip| {
            let admission = Admission::new(Config { entity_share, ..config(1000, 1000) });
            let take = |id| {
                let key = EntityKey::new("counter", id).unwrap();
                futures_util::FutureExt::now_or_never(admission.take_turn(&key, BootInstant(1), round_trip))
            };
            let _competitor = take("other");
            let turns: Vec<Turn> = (0..100).filter_map(|_| take("busy")).collect();
            turns.len()
        };
        assert_eq!([running(None, RoundTrip::ZERO), running(None, RoundTrip::MAX)], [4, 64]);
        assert_eq!(running(Some(4), RoundTrip::MAX), 4);
    }

    #[test]
    fn many_children_get_one_share() {
        let admission = Admission::new(Config { entity_share: Some(4), ..config(1000, 1000) });
        let turns = |org: &str| {
            let take = |number| {
                let key = EntityKey::new("org.issue", &format!("{org}/{number}")).unwrap();
                futures_util::FutureExt::now_or_never(admission.take_turn(&key, BootInstant(1), RoundTrip::ZERO))
            };
            (0..100).filter_map(take).collect::<Vec<Turn>>()
        };
        assert_eq!(turns("busy").len(), 64, "relatives are no competition");
        let other = turns("other");
        assert_eq!((other.len(), turns("busy").len()), (4, 4));
    }

    #[test]
    fn a_permit_is_given_back() {
        let admission = admission(2, 2);
        let first = admission.enter().unwrap();
        let _second = admission.enter().unwrap();
        assert_eq!(admission.enter().unwrap_err(), LimitReached::Gateway);
        drop(first);
        assert_eq!(admission.taken(), 1);
        assert!(admission.clone().enter().is_ok());
    }

    #[test]
    fn one_entity_has_only_so_many_places_and_its_reads_leave_those_of_commands() {
        let key = |id| EntityKey::new("counter", id).unwrap();
        let admission = admission(9, 2);
        let mut held = Vec::new();
        for access in [Access::Read, Access::Command] {
            held.extend((0..2).map(|_| admission.enter_entity(&key("hot"), access).unwrap()));
            assert_eq!(admission.enter_entity(&key("hot"), access).unwrap_err(), LimitReached::Entity);
            held.push(admission.enter_entity(&key("other"), access).unwrap());
        }
        drop(held);
        assert_eq!((admission.reads.entities(), admission.commands.entities()), (0, 0));
    }

    #[test]
    fn a_node_at_its_limit_is_reported() {
        let (admission, now) = (admission(1, 1), BootInstant(1));
        let _held = [admission.enter_node("slow", now), admission.enter_node("quick", now)];
        assert!(admission.findings(now).is_empty() && admission.enter_node("slow", now).is_none());

        let [finding] = &admission.findings(now)[..] else { panic!("one finding was expected") };
        assert!(finding.is(Code::NodeOverloaded) && finding.node.as_deref() == Some("slow"));
        assert!(admission.findings(now + REPORTED_FOR).is_empty());
    }

    #[test]
    fn the_limit_is_what_all_known_nodes_keep_up_with() {
        let admission = admission(100, 100);
        let now = |millis: u64| BootInstant(1_000_000_000 + millis * 1_000_000);
        assert_eq!((admission.limit(), admission.least_node_limit()), (100, 100), "nobody is known");
        let slow: Vec<_> = (0..100).map(|_| admission.enter_node("slow", now(0)).unwrap()).collect();
        (0..30_000).step_by(10).for_each(|millis| slow[0].observe(now(millis), Duration::from_secs(1), true));
        assert_eq!((admission.limit(), admission.least_node_limit()), (1, 1));
        let _quick = admission.enter_node("quick", now(30_000)).unwrap();
        assert_eq!((admission.limit(), admission.least_node_limit()), (100, 1));
    }
}
