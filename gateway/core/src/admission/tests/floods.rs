//! Floods whose shape is drawn at random. Commands pass the gates of their family, their class and their node. The node sheds what
//! cannot start in time, runs one command at a time, and then syncs all that are ready together.

use berth_shared::ids::ShardId;

use super::*;

const SEEDS: u64 = 16;
/// The node sheds a command that would wait longer.
const QUEUE_MAX: Duration = Duration::from_millis(1500);
/// A quiet command costs this part of one of the flood's.
const QUIET_DIVISOR: u32 = 10;

#[derive(Clone, Copy, Debug)]
struct Shape {
    gateways: u64,
    shards: u64,
    kinds: u64,
    commands: u64,
    /// Commands per second.
    capacity: u64,
    fsync: Duration,
}

/// Commands that arrive at random times.
#[derive(Clone, Copy)]
struct Callers {
    /// The first, and their number. Likewise for the families.
    kinds: (u64, u64),
    families: (u64, u64),
    commands: u64,
    per_second: f64,
    work: Duration,
}

struct Cluster {
    seams: Seams,
    shape: Shape,
    gateways: Vec<Arc<Admission>>,
    busy_until: Mutex<BootInstant>,
    /// The start of the last sync that is planned.
    sync_begins: Mutex<BootInstant>,
}

impl Shape {
    fn draw(seed: u64) -> Self {
        let random = Seams::simulated(seed).random;
        let one_of = |values: &[u64]| values[random.next_u64() as usize % values.len()];
        let gateways = one_of(&[1, 2, 4, 8]);
        Self {
            gateways,
            shards: one_of(&[1, 2, 4, 8]),
            kinds: one_of(&[1, 2, 4, 8]),
            commands: one_of(&[1, 3, 12, 30]),
            // With less, a gateway sees too few commands to tell the quiet kind from chance.
            capacity: one_of(&[25, 50, 100, 200]).max(6 * gateways),
            fsync: Duration::from_millis(one_of(&[1, 10, 100, 250, 400])),
        }
    }

    /// Callers that ask for this multiple of the capacity.
    fn flood(self, load: f64) -> Callers {
        let (per_second, work) = (load * self.capacity as f64, Duration::from_secs(1) / self.capacity as u32);
        Callers { kinds: (1, self.kinds), families: (1000, 5000), commands: self.commands, per_second, work }
    }

    /// Callers of another kind, which has fewer commands than each kind of a flood.
    fn quiet(self) -> Callers {
        let flood = self.flood(0.5 / self.kinds.max(4) as f64);
        Callers { kinds: (0, 1), families: (0, 1000), commands: 1, work: flood.work / QUIET_DIVISOR, ..flood }
    }
}

impl Cluster {
    fn new(shape: Shape, seed: u64) -> Self {
        let seams = Seams::simulated(seed);
        let gateways = (0..shape.gateways).map(|_| Admission::new(CONFIG, seams.clock.clone())).collect();
        Self { seams, shape, gateways, busy_until: Mutex::new(BootInstant(0)), sync_begins: Mutex::new(BootInstant(0)) }
    }

    fn below(&self, bound: u64) -> u64 {
        self.seams.random.next_u64() % bound
    }

    /// Returns the ends of the commands in the order of their arrival.
    async fn offer(&self, callers: Callers, seconds: u64) -> Vec<End> {
        let count = (callers.per_second * seconds as f64) as i64;
        let mut times: Vec<_> = (0..count).map(|_| Duration::from_millis(self.below(1000 * seconds))).collect();
        times.sort();

        let send = async |time| {
            self.seams.spawner.sleep(time).await;
            let began = self.seams.clock.now();
            let end = self.send(callers).await;
            let took = self.seams.clock.now().since(began);
            end.map_or(End::Refused(took), |()| End::Served(took))
        };
        tokio::task::unconstrained(stream::iter(times).map(send).buffered(usize::MAX).collect()).await
    }

    /// `None` if the command is refused. One that is shed is sent again while it has time, as in `forward`.
    async fn send(&self, callers: Callers) -> Option<()> {
        let Self { seams, shape, .. } = self;
        let gateway = &self.gateways[self.below(shape.gateways) as usize];
        let (tenant, began) = (callers.families.0 + self.below(callers.families.1), seams.clock.now());
        let kind = (callers.kinds.0 + self.below(callers.kinds.1)).to_string();
        let (command, shard) = (self.below(callers.commands).to_string(), ShardId((tenant % shape.shards) as u16));
        let class = Class { command: &command, shard: Some(shard), ..Class::new(Sort::Commands, &kind) };

        let arrival = |is_admitted| Arrival { tenant, now: seams.clock.now(), is_admitted };
        let outcome =
            |began, answer_bytes| Outcome { began, now: seams.clock.now(), answer_bytes, distance: Duration::ZERO };
        let left = || (began + DEADLINE).since(seams.clock.now());
        let mut family = gateway.join_family(arrival(false), RoundTrip::ZERO).ok()?;
        family.wait(seams, DEADLINE).await.ok()?;

        let (admitted_at, mut is_retry) = (seams.clock.now(), false);
        while !is_retry || left() >= DEADLINE / 2 {
            let node = gateway.enter_node("node", began)?;
            let mut slot = gateway.join_node(&node, class, arrival(is_retry), 0, || shape.shards as usize).ok()?;
            slot.wait(seams, left()).await.ok()?;

            let sent_at = seams.clock.now();
            let is_served = self.run(callers.work).await;
            slot.observe(outcome(sent_at, is_served.then_some(0)));
            if is_served {
                family.observe(outcome(admitted_at, Some(0)));
                return Some(());
            }
            is_retry = true;
        }
        None
    }

    /// Does the node's part. False if it sheds the command.
    async fn run(&self, work: Duration) -> bool {
        let Self { seams, shape: Shape { fsync, .. }, .. } = self;
        let now = seams.clock.now();
        let decided = now.max(*self.busy_until.lock()) + work;
        if decided.since(now) > QUEUE_MAX {
            seams.spawner.sleep(QUEUE_MAX).await;
            return false;
        }

        *self.busy_until.lock() = decided;
        let planned = *self.sync_begins.lock();
        let sync_begins = if decided <= planned { planned } else { decided.max(planned + *fsync) };
        *self.sync_begins.lock() = sync_begins;
        seams.spawner.sleep((sync_begins + *fsync).since(now)).await;
        true
    }
}

#[tokio::test(start_paused = true)]
async fn an_overload_costs_only_its_excess_however_it_is_spread() {
    for seed in 0..SEEDS {
        let shape = Shape::draw(seed);
        let cluster = Cluster::new(shape, seed);
        // Half of the floods grow so slowly that their rates seem usual at first.
        for load in [0.5, 0.7, 0.9, 1.1, 1.4].into_iter().filter(|_| seed % 2 == 1) {
            tokio::join!(cluster.offer(shape.flood(load), 6), cluster.offer(shape.quiet(), 6));
        }

        let (flood, quiet) = tokio::join!(cluster.offer(shape.flood(2.0), 40), cluster.offer(shape.quiet(), 40));
        let (flood, quiet) = (2.0 * served(second_half(&flood)), served(second_half(&quiet)));
        assert!(flood >= 0.8 && quiet >= 0.99, "seed {seed}, {shape:?}: {flood} of the capacity, {quiet} of the quiet");
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_refused_at_half_of_the_capacity() {
    for seed in 0..SEEDS {
        let shape = Shape::draw(seed);
        let cluster = Cluster::new(shape, seed);
        let (busy, quiet) = tokio::join!(cluster.offer(shape.flood(0.5), 20), cluster.offer(shape.quiet(), 20));
        assert!(served(&busy) >= 1.0 && served(&quiet) >= 1.0, "seed {seed}, {shape:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_costs_a_busy_family_nothing() {
    for millis in [20, 50, 100, 250] {
        let fsync = Duration::from_millis(millis);
        let shape = Shape { gateways: 1, shards: 2, kinds: 1, commands: 1, capacity: 2000, fsync };
        let cluster = Cluster::new(shape, millis);
        let [busy, other] = [(1, 60.0), (2, 2.0)].map(|(family, per_second)| Callers {
            families: (family, 1),
            per_second,
            ..shape.flood(0.0)
        });

        let (busy, other) = tokio::join!(cluster.offer(busy, 20), cluster.offer(other, 20));
        let in_time = share(second_half(&busy), |end| matches!(end, End::Served(took) if took < 4 * fsync));
        assert!(served(&busy) >= 1.0 && served(&other) >= 1.0 && in_time > 0.95, "{fsync:?}: {in_time}");
    }
}
