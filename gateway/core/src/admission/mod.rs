//! Admission control. One mechanism decides what nodes get: a [`gate`] keeps only as much in flight as finishes in time, lets
//! tenants take turns, and refuses by the expected wait. Counts only bound memory.
//!
//! A request meets these controls, in this order. Each fails the named test if it is switched off.
//!
//! | | control | test |
//! | --- | --- | --- |
//! | 1 | The [`run_queue`], while the gateway lacks processor time. gRPC and sockets ask before decoding. Connections are not read while their [`refusals`] exceed a budget, and new ones wait unread. | `busy_threads_get_requests_only_as_others_end`, `an_endless_flood_leaves_half_of_the_capacity` |
//! | 2 | An operator's limits for [`callers`] and their [`rate`]. | `each_credential_has_a_quota_of_its_own_and_refusals_spend_it` |
//! | 3 | Bounds on memory: requests in all, per family and per [node](nodes), batches, buffered pages, and the bytes of a class. | `a_hot_entity_is_429_while_others_are_served`, `batches_leave_half_of_the_permits_to_others`, `a_node_whose_disk_stalls_costs_the_shards_of_others_nothing`, `buffered_pages_are_bounded_over_all_kinds`, `a_class_leaves_room_in_the_connections_queue` |
//! | 4 | Gates: those of its batch, of its [family](families) if it is a command, and of its [`class`], which slow classes [share](gates). | `an_admitted_batch_is_finished`, `a_family_gets_the_share_that_it_finishes_quickly`, `an_overload_costs_only_its_excess_however_it_is_spread` |
//! | 5 | At the node, bounds on the memory of commands and reads. | `node/tests/whole/admission.rs` |
//! | 6 | At the owner, a command is shed if it cannot start in time, or would not behind slow scripts. | `waiting_commands_are_shed_before_their_deadline`, `excess_of_several_slow_families_is_an_overload` |
//!
//! A long poll passes no gate while it waits. `forward/admitting.rs` reports lasting refusals to the nodes.

pub(crate) mod callers;
mod class;
mod congestion;
mod fair_queue;
mod families;
mod gate;
mod gates;
mod nodes;
mod overload;
pub(crate) mod rate;
mod refusals;
mod run_queue;
mod trend;
mod usage;
mod window;

use std::hash::{BuildHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use berth_shared::entity_permits::{EntityPermit, EntityPermits};
use berth_shared::key::EntityKey;
use berth_shared::round_trip::RoundTrip;
use berth_shared::seam::{BootInstant, Clock};
use berth_shared::views::finding::{Code, Finding};
use hashbrown::DefaultHashBuilder;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use class::BYTES_PER_WEIGHT;
use families::Families;
use gate::{Bounds, Members, Size};
use gates::{Fullness, Gates, Key};
use nodes::NodePermits;
use run_queue::RunQueue;
use window::Range;

pub(crate) use class::{Class, Sort, printable};
pub(crate) use fair_queue::Tenant;
pub(crate) use gates::{Arrival, Outcome, Refused, Slot, as_admitted};
pub(crate) use nodes::NodePermit;
pub(crate) use run_queue::{Excess, Turn};

/// The first window of a class, over all shards of a node. It holds 512 small requests, or 2 MiB.
const NODE_WINDOW: u64 = 512;
/// It is divided among at most this many shards, because a small window needs many round trips to grow.
const SHARING_SHARDS_MAX: u64 = 16;
/// Limit on the bytes of a class, over all shards of a node. Both queues of a connection hold more, and so keep room for others.
const NODE_BYTES_MAX: u64 = 12 << 20;
/// The least window of a class at one shard.
const SHARD_WINDOW_MIN: u64 = 4;
/// The windows for listings, queries, totals and pages of the feed, each of which weighs one.
const SEARCH_WINDOW: Range = Range { floor: 8, start: 32, max: 64 };
/// Limit on those that wait, per class. They hold no body and no permit.
pub(crate) const SEARCHES_WAITING_MAX: usize = 1024;
/// Limit on the running requests to all shards, each of which buffers up to a page of every node.
const BUFFERED_PAGES_MAX: usize = 128;
/// The window for the items of batches. Its floor lets a second tenant run beside a full batch.
const BATCH_WINDOW: Range = Range { floor: 128, start: 1024, max: u64::MAX };
/// Limit on the gates of classes that are kept without requests.
const IDLE_GATES_MAX: usize = 16_384;
/// An overload is reported for this long after its last sign.
const REPORTED_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Config {
    pub(crate) in_flight_max: usize,
    /// The least window of a class, over all shards of a node.
    pub(crate) in_flight_min: usize,
    pub(crate) in_flight_per_node_max: usize,
    /// Limit for commands, and the same for reads.
    pub(crate) in_flight_per_entity_max: usize,
    /// Commands of one family that run at once while other families have commands too. `None`: by their latency.
    pub(crate) entity_share: Option<usize>,
    /// The latency at which overloaded nodes are held.
    pub(crate) latency_target: Duration,
    /// Limit on the requests that wait for processor time.
    pub(crate) waiting_max: usize,
}

/// All limits on requests in flight.
#[derive(Debug)]
pub(crate) struct Admission {
    config: Config,
    pub(crate) run_queue: RunQueue,
    permits: Arc<Semaphore>,
    /// Counted separately, so that slow reads, such as of long histories, leave room for commands.
    commands: EntityPermits,
    reads: EntityPermits,
    nodes: NodePermits,
    /// A batch holds one of these instead of a permit, because batches could otherwise keep each other's items out.
    batches: Semaphore,
    /// Half of the permits stay free for single requests.
    batch_items: Semaphore,
    pages: Semaphore,
    families: Families,
    classes: Gates,
    hasher: DefaultHashBuilder,
    /// The requests that have last lacked this gateway's processor, and when.
    own_overload: Mutex<Option<(String, BootInstant)>>,
    clock: Arc<dyn Clock>,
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
    pub(crate) fn new(config: Config, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            config,
            run_queue: RunQueue::new(config.waiting_max, 2 * config.latency_target),
            permits: Arc::new(Semaphore::new(config.in_flight_max)),
            commands: EntityPermits::new(config.in_flight_per_entity_max),
            reads: EntityPermits::new(config.in_flight_per_entity_max),
            nodes: NodePermits::new(config.in_flight_per_node_max),
            batches: Semaphore::new(config.in_flight_max.div_ceil(4)),
            batch_items: Semaphore::new(config.in_flight_max.div_ceil(2)),
            pages: Semaphore::new(BUFFERED_PAGES_MAX),
            families: Families::new(config.entity_share, config.latency_target),
            classes: Gates::new(config.latency_target, IDLE_GATES_MAX),
            hasher: DefaultHashBuilder::default(),
            own_overload: Mutex::default(),
            clock,
        })
    }

    pub(crate) fn latency_target(&self) -> Duration {
        self.config.latency_target
    }

    /// The tenant of requests that belong to no single family.
    pub(crate) fn tenant(&self, name: impl Hash) -> Tenant {
        self.hasher.hash_one(name)
    }

    /// Admits a request to the gateway.
    pub(crate) fn enter(&self) -> Result<Permit, LimitReached> {
        self.permits.clone().try_acquire_owned().map_err(|_| LimitReached::Gateway)
    }

    /// Admits a batch to the gateway, before its body is read.
    pub(crate) fn enter_batch(&self) -> Result<SemaphorePermit<'_>, LimitReached> {
        self.batches.try_acquire().map_err(|_| LimitReached::Gateway)
    }

    /// Admits a request to its entity's family, after [`Self::enter`].
    pub(crate) fn enter_entity(&self, key: &EntityKey, access: Access) -> Result<EntityPermit, LimitReached> {
        let permits = match access {
            Access::Command => &self.commands,
            Access::Read => &self.reads,
        };
        permits.enter(key).ok_or(LimitReached::Entity)
    }

    /// Admits a request to the node at `address`, unless the node's limit is reached.
    pub(crate) fn enter_node(&self, address: &str, now: BootInstant) -> Option<NodePermit> {
        self.nodes.enter(address, now)
    }

    /// Waits for room for a running item of a batch.
    pub(crate) async fn reserve_item(&self) -> Option<SemaphorePermit<'_>> {
        self.batch_items.acquire().await.ok()
    }

    /// Takes room for a further item, if there is any now.
    pub(crate) fn try_reserve_item(&self) -> Option<SemaphorePermit<'_>> {
        self.batch_items.try_acquire().ok()
    }

    /// Waits for room for the pages of a request to all shards.
    pub(crate) async fn reserve_pages(&self) -> Option<SemaphorePermit<'_>> {
        self.pages.acquire().await.ok()
    }

    /// Brings a command to the gate of its family.
    pub(crate) fn join_family(&self, arrival: Arrival, round_trip: RoundTrip) -> Result<Slot, Refused> {
        self.join_family_at_cost(arrival, None, round_trip)
    }

    /// Likewise, for a command whose [cost](Slot::cost) may be known.
    pub(crate) fn join_family_at_cost(
        &self,
        arrival: Arrival,
        cost: Option<Duration>,
        round_trip: RoundTrip,
    ) -> Result<Slot, Refused> {
        self.families.join(arrival, cost, round_trip, self.reserve_left())
    }

    /// Brings a request for one entity to the gate of its class at a node, which owns this many `shards`.
    pub(crate) fn join_node(
        &self,
        node: &NodePermit,
        class: Class<'_>,
        arrival: Arrival,
        body_bytes: usize,
        shards: impl FnOnce() -> usize,
    ) -> Result<Slot, Refused> {
        let bounds = || {
            let (shards, in_flight_min) = (shards().max(1) as u64, self.config.in_flight_min as u64);
            let floor = SHARD_WINDOW_MIN.max(in_flight_min / shards);
            let sharing = shards.min(SHARING_SHARDS_MAX);
            let range = Range { floor, start: floor.max(NODE_WINDOW / sharing), max: u64::MAX };
            let members = Members::AtNode { sort: class.sort, kind: self.tenant(class.kind), in_flight_min };
            Bounds { bytes_max: NODE_BYTES_MAX / sharing, members, ..self.bounds(range) }
        };
        let size = Size { items: 1, weight: 1 + body_bytes as u64 / BYTES_PER_WEIGHT };
        let reserve_left = self.reserve_left().min(reserve_left(node.taken(), self.config.in_flight_per_node_max));

        let key = Key { node: Some(node.node_hash()), ..self.key(class) };
        self.classes.join(key, arrival, size, Fullness { reserve_left, at_node: node.taken() as u64 }, bounds)
    }

    /// Brings a listing, a query, totals or a page of the feed to the gate of its class. It has one gate for all nodes, so that no
    /// node works for a request that another one has no room for.
    pub(crate) fn join_search(&self, class: Class<'_>, arrival: Arrival) -> Result<Slot, Refused> {
        let running_max = SEARCH_WINDOW.max / 2;
        let bounds = || Bounds { running_max, waiting_max: SEARCHES_WAITING_MAX, ..self.bounds(SEARCH_WINDOW) };
        self.classes.join(self.key(class), arrival, Size { items: 1, weight: 1 }, Fullness::IRRELEVANT, bounds)
    }

    /// Brings a batch to its gate, with the `items` that it can run at once. It may get fewer, because the batches of one class
    /// take only a quarter of the gateway's permits.
    pub(crate) fn join_batch(&self, class: Class<'_>, arrival: Arrival, items: usize) -> Result<Slot, Refused> {
        let running_max = self.config.in_flight_max.div_ceil(4) as u64;
        let bounds = || Bounds {
            running_max,
            waiting_max: running_max.div_ceil(2).max(16) as usize,
            ..self.bounds(BATCH_WINDOW)
        };
        self.classes.join(self.key(class), arrival, self.size_of_batch(items), Fullness::IRRELEVANT, bounds)
    }

    /// Refuses a batch that [`Self::join_batch`] would refuse.
    pub(crate) fn check_batch(&self, class: Class<'_>, arrival: Arrival, items: usize) -> Result<(), Refused> {
        self.classes.check(self.key(class), arrival, self.size_of_batch(items))
    }

    /// Counts a search that a bound on memory has refused before its gate, so that it is reported like the gate's own refusals.
    pub(crate) fn count_refusal(&self, class: Class<'_>, now: BootInstant) -> Refused {
        self.classes.count_refusal(self.key(class), now)
    }

    /// Limit on the new connections that the port reads from. The others reach no queue and get no refusal, so only their
    /// `longest_wait` shows this overload.
    pub(crate) fn starting_max(&self, longest_wait: Duration) -> usize {
        if longest_wait > self.config.latency_target {
            self.note_own_overload(|| "new connections".to_owned(), self.clock.now());
        }
        self.run_queue.starting_max()
    }

    /// Notes that these requests lack the gateway's processor.
    pub(crate) fn note_own_overload(&self, source: impl FnOnce() -> String, now: BootInstant) {
        let mut known = self.own_overload.lock();
        if known.as_ref().is_none_or(|(_, at)| now.since(*at) >= self.config.latency_target) {
            *known = Some((source(), now));
        }
    }

    /// Says whether this gateway has recently been the limit. Nodes say that of themselves.
    pub(crate) fn finding(&self, now: BootInstant) -> Option<Finding> {
        let (source, _) = self.own_overload.lock().clone().filter(|(_, at)| now.since(*at) < REPORTED_FOR)?;
        Some(Code::GatewayOverloaded.finding(format!(
            "{source} wait for this gateway's processor. The gateways are the limit: add gateways, or give them more \
             processor time"
        )))
    }

    pub(crate) fn taken(&self) -> usize {
        self.config.in_flight_max - self.permits.available_permits()
    }

    /// The current limit on requests in flight: the sum over all known nodes, up to the gateway's own limit.
    pub(crate) fn limit(&self) -> usize {
        let sum = self.node_limits().reduce(usize::saturating_add);
        sum.unwrap_or(usize::MAX).min(self.config.in_flight_max)
    }

    /// The current limit of the node with the lowest one.
    pub(crate) fn least_node_limit(&self) -> usize {
        self.node_limits().min().unwrap_or(self.config.in_flight_per_node_max).min(self.config.in_flight_max)
    }

    /// For each node, its smallest window that is cut, or else the setting.
    fn node_limits(&self) -> impl Iterator<Item = usize> {
        let (cut, most) = (self.classes.cut_limits(self.clock.now()), self.config.in_flight_per_node_max);
        self.nodes.known().into_iter().map(move |node| cut.get(&node).map_or(most, |limit| most.min(*limit as usize)))
    }

    fn size_of_batch(&self, items: usize) -> Size {
        Size { items: items.clamp(1, self.config.in_flight_max.div_ceil(4)) as u64, weight: 1 }
    }

    fn reserve_left(&self) -> f64 {
        reserve_left(self.taken(), self.config.in_flight_max)
    }

    fn key(&self, class: Class<'_>) -> Key {
        Key { node: None, class: self.hasher.hash_one(class) }
    }

    fn bounds(&self, range: Range) -> Bounds {
        Bounds::new(range, self.config.latency_target)
    }
}

/// The share that is free of the last sixteenth of the places. A small limit has no such reserve.
fn reserve_left(taken: usize, most: usize) -> f64 {
    if most < 1024 { 1.0 } else { (16.0 * (1.0 - taken as f64 / most as f64)).min(1.0) }
}

#[cfg(test)]
mod tests;
