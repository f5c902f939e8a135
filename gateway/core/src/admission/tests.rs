//! Gates in front of a model of a node, which does one request at a time and then waits for its disk.

mod floods;

use berth_shared::seam::Seams;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use proptest::prelude::*;

use super::*;
use crate::outcomes::IfAbandoned;

const DEADLINE: Duration = Duration::from_secs(5);
const ATTEMPT: Duration = Duration::from_secs(2);
const CONFIG: Config = Config {
    in_flight_max: 4096,
    in_flight_min: 8,
    in_flight_per_node_max: 2048,
    in_flight_per_entity_max: 2048,
    entity_share: None,
    latency_target: Duration::from_millis(500),
    waiting_max: 4096,
};
/// Twice what the node can serve.
const FLOOD: Traffic =
    Traffic { kind: "busy", rate: 400, work_micros: 5000, bytes: 0, tenants: (100, 5000), patience: DEADLINE };
const QUIET: Traffic =
    Traffic { kind: "quiet", rate: 20, work_micros: 500, bytes: 0, tenants: (0, 50), patience: DEADLINE };

#[derive(Clone, Copy)]
struct Traffic {
    kind: &'static str,
    rate: u64,
    work_micros: u64,
    bytes: usize,
    /// The first, and their number.
    tenants: (u64, u64),
    patience: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Served(Duration),
    Refused(Duration),
    TimedOut,
}

struct World {
    seams: Seams,
    gateways: Vec<Arc<Admission>>,
    busy_until: Mutex<BootInstant>,
    disk: Duration,
    distance: Duration,
}

impl World {
    fn new(gateways: usize) -> Self {
        let seams = Seams::simulated(1);
        let gateways = (0..gateways).map(|_| Admission::new(CONFIG, seams.clock.clone())).collect();
        Self { seams, gateways, busy_until: Mutex::new(BootInstant(0)), disk: Duration::ZERO, distance: Duration::ZERO }
    }

    fn arrival(&self, tenant: Tenant) -> Arrival {
        Arrival { tenant, now: self.seams.clock.now(), is_admitted: false }
    }

    /// Sends at a fixed rate, without waiting for answers.
    async fn offer(&self, traffic: Traffic, seconds: u64) -> Vec<End> {
        let send = async |number| {
            self.seams.spawner.sleep(Duration::from_micros(number * 1_000_000 / traffic.rate)).await;
            self.seams.spawner.timeout(traffic.patience, self.send(traffic, number)).await.unwrap_or(End::TimedOut)
        };
        tokio::task::unconstrained(stream::iter(0..traffic.rate * seconds).map(send).buffered(usize::MAX).collect())
            .await
    }

    async fn send(&self, traffic: Traffic, number: u64) -> End {
        let (clock, gateway) = (&self.seams.clock, &self.gateways[number as usize % self.gateways.len()]);
        let arrival = self.arrival(traffic.tenants.0 + self.seams.random.next_u64() % traffic.tenants.1);
        let class = Class::new(Sort::Commands, traffic.kind);
        let admitted = async {
            let node = gateway.enter_node("node", arrival.now)?;
            let mut slot = gateway.join_node(&node, class, arrival, traffic.bytes, || 2).ok()?;
            slot.wait(&self.seams, DEADLINE).await.ok().map(|_| (node, slot))
        };
        let Some((_node, slot)) = admitted.await else { return End::Refused(clock.now().since(arrival.now)) };

        let began = clock.now();
        let done = began.max(*self.busy_until.lock()) + Duration::from_micros(traffic.work_micros);
        *self.busy_until.lock() = done;
        let (took, time) = (done.since(began) + self.disk + self.distance, ATTEMPT + self.distance);
        let awaited = IfAbandoned::new(|| slot.abandon(began, began + time));
        self.seams.spawner.sleep(took.min(time)).await;
        awaited.finish();

        let answer_bytes = (took <= time).then_some(0);
        slot.observe(Outcome { began, now: clock.now(), answer_bytes, distance: self.distance });
        answer_bytes.map_or(End::TimedOut, |_| End::Served(clock.now().since(arrival.now)))
    }
}

fn share(ends: &[End], is_meant: impl Fn(End) -> bool) -> f64 {
    ends.iter().filter(|end| is_meant(**end)).count() as f64 / ends.len() as f64
}

fn served(ends: &[End]) -> f64 {
    share(ends, |end| matches!(end, End::Served(_)))
}

fn second_half(ends: &[End]) -> &[End] {
    &ends[ends.len() / 2..]
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_served_at_capacity_whatever_it_costs() {
    for (gateways, capacity, bytes) in [(1, 200, 0), (4, 200, 0), (1, 20, 100_000), (2, 20, 100_000), (1, 20, 0)] {
        let world = World::new(gateways);
        let flood = Traffic { rate: 2 * capacity, work_micros: 1_000_000 / capacity, bytes, ..FLOOD };
        world.offer(QUIET, 12).await;
        let (flood, quiet) = tokio::join!(world.offer(flood, 30), world.offer(QUIET, 30));

        let (flood, case) = (second_half(&flood), (gateways, capacity, bytes));
        let in_time = share(flood, |end| matches!(end, End::Served(took) if took < 3 * CONFIG.latency_target));
        let at_once = share(flood, |end| end == End::Refused(Duration::ZERO));
        assert!(in_time > 0.45 && at_once > 0.45, "{case:?}: {in_time} served, {at_once} refused");
        assert!(served(second_half(&quiet)) >= 1.0, "{case:?}");
        assert!(!quiet.iter().any(|end| matches!(end, End::Refused(_))), "{case:?}");
        assert!(served(&world.offer(Traffic { rate: 150, ..FLOOD }, 4).await[150..]) >= 1.0, "{case:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_class_leaves_room_in_the_connections_queue() {
    let (world, bytes) = (World::new(1), 1 << 20);
    let queued = async {
        world.seams.spawner.sleep(Duration::from_secs(9)).await;
        world.busy_until.lock().since(world.seams.clock.now()).as_micros() as u64 / FLOOD.work_micros
    };
    let (ends, queued) = tokio::join!(world.offer(Traffic { bytes, ..FLOOD }, 10), queued);
    assert!(served(&ends) > 0.45 && queued * bytes as u64 <= NODE_BYTES_MAX, "{queued} requests");
}

#[tokio::test(start_paused = true)]
async fn many_gateways_keep_the_latency_near_its_target() {
    for gateways in [2, 8] {
        let flood = Traffic { rate: 150, work_micros: 10_000, ..FLOOD };
        let ends = World::new(gateways).offer(flood, 60).await;
        let late =
            share(second_half(&ends), |end| matches!(end, End::Served(took) if took > 2 * CONFIG.latency_target));
        assert!(late < 0.4, "{gateways} gateways: {late}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_class_keeps_its_rate_beside_a_flood() {
    for flood in [Traffic { rate: 40, work_micros: 50_000, bytes: 100_000, ..FLOOD }, FLOOD] {
        let world = World::new(1);
        let later = world.seams.spawner.sleep(Duration::from_secs(12)).then(|()| world.offer(flood, 15));
        let (flood, other) = tokio::join!(later, world.offer(Traffic { rate: 400, ..QUIET }, 27));
        assert!(served(&other) >= 1.0 && served(&flood) > 0.35, "{}", served(&other));
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_give_up_harm_nobody_else() {
    for (millis, served_min) in [(2000, 0.4), (300, 0.1)] {
        let (world, flood) = (World::new(2), Traffic { patience: Duration::from_millis(millis), ..FLOOD });
        let (ends, quiet) = tokio::join!(world.offer(flood, 20), world.offer(QUIET, 20));
        let shares = [served(second_half(&ends)), served(second_half(&quiet))];
        assert!(shares[0] > served_min && shares[1] >= 1.0, "{millis} ms: {shares:?}");

        let after = served(second_half(&world.offer(Traffic { rate: 100, ..flood }, 10).await));
        assert!(after >= 1.0, "{millis} ms: {after}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_tenants_that_use_most_are_refused_first() {
    for noisy in [1, 5, 40] {
        let (world, flood) = (World::new(1), Traffic { tenants: (100, noisy), ..FLOOD });
        let quiet = Traffic { rate: 10, tenants: QUIET.tenants, ..FLOOD };
        let (flood, quiet) = tokio::join!(world.offer(flood, 20), world.offer(quiet, 20));
        assert!(served(&quiet) >= 0.99 && served(&flood) < 0.6, "{noisy}: {}", served(&quiet));
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_leaves_the_last_places_to_others() {
    let world = World::new(1);
    let join = |kind, tenant| {
        let (gateway, arrival) = (&world.gateways[0], world.arrival(tenant));
        let node = gateway.enter_node("node", arrival.now)?;
        let slot = gateway.join_node(&node, Class::new(Sort::Reads, kind), arrival, 0, || 2).ok()?;
        Some((node, slot))
    };

    let flood: Vec<_> = std::iter::from_fn(|| join("busy", 1)).collect();
    assert_eq!(flood.len(), 2048 - 128);
    assert!(join("quiet", 1).is_some() && join("busy", 2).is_some());
}

#[tokio::test(start_paused = true)]
async fn bursts_and_waiting_clients_are_served() {
    let world = World::new(2);
    let client = async |number| {
        for _ in 0..8 {
            let end = world.send(Traffic { work_micros: 2000, ..FLOOD }, number).await;
            assert!(matches!(end, End::Served(_)), "{end:?}");
        }
    };
    (0..1000).map(client).collect::<FuturesUnordered<_>>().count().await;
}

#[tokio::test(start_paused = true)]
async fn slow_disks_and_distance_are_no_overload() {
    for (disk, distance) in [(20, 0), (750, 0), (20, 600)] {
        let [disk, distance] = [disk, distance].map(Duration::from_millis);
        let (mut world, usual) = (World { distance, ..World::new(1) }, Traffic { work_micros: 2000, ..FLOOD });
        world.offer(usual, 12).await;
        world.disk = disk;
        assert!(served(&world.offer(usual, 8).await) >= 1.0, "{disk:?}, {distance:?}");

        // Nor do they keep an overload from ending.
        world.offer(Traffic { rate: 1500, ..usual }, 5).await;
        let after = served(&world.offer(usual, 30).await[8000..]);
        assert!(after >= 1.0, "{disk:?}, {distance:?}: {after}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_family_gets_the_share_that_it_finishes_quickly() {
    let world = World::new(0);
    // Each command works for some milliseconds, behind the others, and then waits.
    for (entity_share, round_trip, (work, wait), has_competition, expected) in [
        (None, RoundTrip::ZERO, (0, 2), true, 64..=64),
        (None, RoundTrip::ZERO, (0, 200), true, 64..=64),
        (None, RoundTrip::ZERO, (50, 2), true, 4..=8),
        (None, RoundTrip::ZERO, (50, 2), false, 64..=64),
        (None, RoundTrip::MAX, (50, 2), true, 64..=64),
        (Some(4), RoundTrip::MAX, (0, 2), true, 4..=4),
        (Some(4), RoundTrip::ZERO, (0, 2), false, 64..=64),
    ] {
        let admission = Admission::new(Config { entity_share, ..CONFIG }, world.seams.clock.clone());
        drop(admission.join_family(world.arrival(has_competition.into()), round_trip));
        let (running, most) = (Arc::new(()), Mutex::new(0));
        let command = async |_| {
            let mut slot = admission.join_family(world.arrival(0), round_trip).unwrap();
            slot.turn().await;
            let (_running, began) = (running.clone(), world.seams.clock.now());
            let count = (Arc::strong_count(&running) - 1).max(*most.lock());
            *most.lock() = count;
            let done = began.max(*world.busy_until.lock()) + Duration::from_millis(work);
            *world.busy_until.lock() = done;
            world.seams.spawner.sleep(done.since(began) + Duration::from_millis(wait)).await;
            slot.observe(Outcome {
                began,
                now: world.seams.clock.now(),
                answer_bytes: Some(0),
                distance: Duration::ZERO,
            });
        };
        (0..300).map(command).collect::<FuturesUnordered<_>>().count().await;
        let (most, case) = (*most.lock(), (entity_share, round_trip, work, wait, has_competition));
        assert!(expected.contains(&most), "{case:?}: {most}");
    }
}

proptest! {
    /// Requests join, start and leave in any order.
    #[test]
    fn no_waiter_is_forgotten(steps in prop::collection::vec((0..3_u8, 0..3_u64, 1..5_u64, any::<usize>()), 0..200)) {
        let (gates, key) = (Gates::new(CONFIG.latency_target, 0), Key { node: None, class: 0 });
        let range = Range { floor: 8, start: 8, max: 8 };
        let bounds = Bounds { running_max: 6, ..Bounds::new(range, CONFIG.latency_target) };
        let mut slots: Vec<Slot> = Vec::new();
        for (step, tenant, items, place) in steps {
            if step > 0 {
                let arrival = Arrival { tenant, now: BootInstant(0), is_admitted: false };
                slots.extend(gates.join(key, arrival, Size { items, weight: 1 }, Fullness::IRRELEVANT, || bounds).unwrap().split());
            } else if !slots.is_empty() {
                slots.remove(place % slots.len());
            }
        }

        while !slots.is_empty() {
            let before = slots.len();
            slots.retain_mut(|slot| slot.turn().now_or_never().is_none());
            prop_assert!(slots.len() < before);
        }
        prop_assert_eq!(gates.len(), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn connections_that_wait_long_are_reported() {
    let clock = Seams::simulated(1).clock;
    let admission = Admission::new(CONFIG, clock.clone());
    admission.starting_max(CONFIG.latency_target / 2);
    assert!(admission.finding(clock.now()).is_none());

    admission.starting_max(CONFIG.latency_target * 2);
    assert!(admission.finding(clock.now()).is_some());
}
