//! Stands in for the node around one job: it has the driver, the clock, the disk's state and the shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use berth_node_shard::maintenance::driver::{Driver, Job, Name, Queue, Wait};
use berth_node_shard::maintenance::jobs::{Age, Backfilling, Forgetting, Owner, Recounting, Refolding, Trimming};
use berth_node_shard::messaging::receiving::receive;
use berth_node_shard::messaging::relay::{MessageTransport, OutboxRelay, Receipt};
use berth_node_shard::state::time::{SharedTrust, Trust};
use berth_node_shard::table::Replica;
use berth_node_storage::record::Delivery;
use berth_shared::ids::{ShardId, Term};
use berth_shared::part::Part;
use berth_shared::seam::{BootInstant, Clock, Seams};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{kinds, table};
use crate::scripted::{Options, Stage, TERM};

pub(super) struct Node {
    job: Name,
    stages: Vec<Stage>,
    term: Term,
    driver: Driver,
    clock: Arc<SetClock>,
    trust: Arc<SharedTrust>,
    disk_is_low: Arc<AtomicBool>,
    archive_stuck_since: Arc<Mutex<Option<BootInstant>>>,
    network: Arc<Network>,
    tasks: Vec<JoinHandle<()>>,
}

impl Node {
    /// The job has work, and begins with it once time passes.
    pub(super) async fn with_work_for(job: Name) -> Self {
        let clock = Arc::new(SetClock { right: Seams::simulated(1).clock, ahead_micros: AtomicU64::new(0) });
        let stage =
            Stage::leading_with(Options { clock: Some(clock.clone()), ..table::running(kinds::family()) }).await;
        Box::pin(table::arrange(job, &stage)).await;

        let (trust, disk_is_low) = (Arc::new(SharedTrust::new(Trust::Checked)), Arc::new(AtomicBool::new(false)));
        let driver = Driver::new(trust.clone(), disk_is_low.clone());
        let (archive_stuck_since, network, tasks) = Default::default();
        let mut node = Self {
            job,
            stages: vec![stage],
            term: TERM,
            driver,
            clock,
            trust,
            disk_is_low,
            archive_stuck_since,
            network,
            tasks,
        };
        let stage = node.reopen().await;
        assert!(!table::is_done(job, std::slice::from_ref(&stage)).await, "the job has no work");
        node.host(stage).await;
        node
    }

    /// Replaces the owner by one that knows only the store. Proposals in flight are lost.
    pub(super) async fn fail_over(&mut self) {
        let stage = self.reopen().await;
        self.host(stage).await;
    }

    async fn reopen(&mut self) -> Stage {
        self.tasks.drain(..).for_each(|task| task.abort());
        let former = self.stages.remove(0);
        former.shard.close_derived();
        former.step_down().await;

        let mut options =
            Options { store: Some(former.store.clone()), clock: Some(self.clock.clone()), ..table::options(self.job) };
        options.executor.clock_trust = self.trust.clone();
        let stage = Stage::following_with(options).await;
        stage.shard.set_outdated("item", self.job == Name::Refolding);
        stage
    }

    pub(super) async fn split(&mut self) {
        let upper = self.stages[0].split().await;
        self.host(upper).await;
    }

    pub(super) fn set_room(&self, lacks_room: bool, is_full: bool) {
        self.disk_is_low.store(lacks_room, Ordering::Relaxed);
        self.stages[0].shard.set_lacks_room(lacks_room);
        self.stages[0].shard.set_full(is_full);
    }

    pub(super) fn set_archive_stuck(&self, is_stuck: bool) {
        *self.archive_stuck_since.lock() = is_stuck.then(|| self.clock.now());
    }

    /// No other node vouches for a clock that is ahead.
    pub(super) fn set_clock_ahead(&self, by: Duration) {
        self.clock.ahead_micros.store(by.as_micros() as u64, Ordering::Relaxed);
        self.trust.set(if by.is_zero() { Trust::Checked } else { Trust::Unchecked });
    }

    /// Returns in the middle of the job's work, so that a fault meets it.
    pub(super) async fn begin(&self) {
        let steps = match self.job {
            Name::Erasing | Name::Starting => 0,
            // The first ones only commit the kind's shape and its mark.
            Name::Renewing => 3,
            _ => 1,
        };
        let stage = &self.stages[0];
        for _ in 0..5000 {
            match stage.group.held() {
                0 => stage.settle().await,
                _ => drop(stage.apply_next().await),
            }
            if self.driver.steps(self.job) >= steps && self.driver.passes().iter().any(|pass| pass.job == self.job) {
                assert!(!self.is_done().await, "the job has ended before the fault");
                return;
            }
        }
        panic!("the job has not begun: {:?}", self.driver.passes());
    }

    pub(super) async fn pass(&self, seconds: u64) {
        for _ in 0..4 * seconds {
            self.stages[0].seams.spawner.sleep(Duration::from_millis(250)).await;
            for stage in &self.stages {
                stage.apply_all().await;
            }
        }
    }

    pub(super) async fn finish(&self) {
        for _ in 0..20 {
            self.pass(3).await;
            if self.is_done().await && self.stalled_by().is_none() {
                return;
            }
        }
        panic!("the job does not end: {:?}", self.driver.passes());
    }

    pub(super) async fn is_done(&self) -> bool {
        table::is_done(self.job, &self.stages).await
    }

    pub(super) fn stalled_by(&self) -> Option<Wait> {
        let mut passes = self.driver.passes().into_iter().filter(|pass| pass.job == self.job);
        passes.find_map(|pass| pass.stalled_by(self.clock.now()).cloned())
    }

    async fn host(&mut self, stage: Stage) {
        self.term += 1;
        stage.lead(self.term).await;
        let (replica, shard, spawner) = (Arc::new(stage.replica()), stage.shard.clone(), stage.seams.spawner);
        self.network.0.lock().insert(shard.id(), replica.clone());

        let relay = OutboxRelay { shard: shard.clone(), internal: stage.internal(), transport: self.network.clone() };
        self.tasks.push(spawner.spawn(relay.run(stage.group.clone())));
        let work: BoxFuture<'static, ()> = match self.job {
            Name::Backfilling => self.repeat(&stage, move || Backfilling {
                shard: shard.clone(),
                forced_entities: Some(8),
                forced_pause: None,
            }),
            Name::Recounting => self.repeat(&stage, move || Recounting(shard.clone())),
            Name::Refolding => {
                self.repeat(&stage, move || Refolding::new(shard.clone(), "item", Some(replica.pause.clone())))
            }
            Name::Trimming => self.repeat(&stage, move || Trimming { shard: shard.clone(), kind: "item" }),
            Name::Forgetting => {
                let (stuck_since, clock) = (self.archive_stuck_since.clone(), self.clock.clone());
                let age = move || {
                    let lag = stuck_since.lock().map(|since| Duration::from_secs(30) + clock.now().since(since));
                    Some(Age { declared: Duration::ZERO, archived: Some(2 * lag.unwrap_or_default()) })
                };
                self.repeat(&stage, move || Forgetting::new(replica.clone(), "item", Box::new(age.clone())))
            }
            _ => Box::pin(
                Owner { shard, internal: stage.internal(), driver: self.driver.clone() }.run(stage.group.clone()),
            ),
        };
        self.tasks.push(spawner.spawn(work));
        self.stages.push(stage);
    }

    /// Runs a job in rounds, as a node does.
    fn repeat<J: Job>(&self, stage: &Stage, job: impl Fn() -> J + Send + Sync + 'static) -> BoxFuture<'static, ()> {
        let (driver, name, shard) = (self.driver.clone(), self.job, stage.shard.clone());
        Box::pin(async move {
            let mut queue = Queue::default();
            loop {
                queue.run(driver.pass(&shard, name, "item", job())).await;
                queue.idle(Duration::from_secs(20), shard.seams()).await;
            }
        })
    }
}

#[derive(Debug)]
pub(crate) struct SetClock {
    pub(crate) right: Arc<dyn Clock>,
    pub(crate) ahead_micros: AtomicU64,
}

impl Clock for SetClock {
    fn now(&self) -> BootInstant {
        self.right.now()
    }

    fn wall_micros(&self) -> u64 {
        self.right.wall_micros() + self.ahead_micros.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
struct Network(Mutex<BTreeMap<ShardId, Arc<Replica>>>);

impl MessageTransport for Network {
    fn deliver(&self, delivery: Delivery) -> BoxFuture<'static, Option<Receipt>> {
        let hosted = self.0.lock().get(&Part::of_id(1, delivery.to).unwrap().shard()).cloned();
        Box::pin(async move { receive(&*hosted?, delivery).await })
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        self.0.lock().get(&shard)?.group.term()
    }
}
