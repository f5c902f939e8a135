//! Performs the steps of a plan while users work, heals all faults, and sees whether the regions become equal and fall silent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_node::archive::{KeyFiles, Location};
use berth_node::config::Restore;
use berth_node::entity::Timestamp;
use berth_shared::seam::Clock;
use futures_util::future::try_join_all;

use super::connector::Connector;
use super::history::{Ending, Loss};
use super::holder::Holder;
use super::mirror::Mirror;
use super::stage::{Order, Stage, archive_url, gateway_address, gateway_name, node_name, sleep};
use super::user::User;
use crate::check::replicated::{EQUAL, IDLE};
use crate::client::Shift;
use crate::history::Violation;
use crate::network::ADMIN_PORT;
use crate::plan::replicated::{Beginning, Condition, Step};
use crate::plan::{Filter, Stop, Traffic};

/// Time limit for a cluster to come to rest, to split or to be recovered, and for the first passes.
const WAIT_MAX: Duration = Duration::from_secs(40);
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Time in which a region at rest archives a write.
const ARCHIVING: Duration = Duration::from_millis(2500);
/// Time for which regions must write nothing, which is several rounds of their connectors.
const SILENCE: Duration = Duration::from_millis(800);

struct Director {
    stage: Arc<Stage>,
    connectors: Vec<Arc<Connector>>,
    regions: Vec<Region>,
}

/// What the director knows of a region.
struct Region {
    user: User,
    /// Readers of its events and of its states. They read before each loss of data, and at the end.
    mirrors: [Mirror; 2],
    holder: Option<Holder>,
    /// Cleared when its own user is to stop.
    is_used: Arc<AtomicBool>,
    is_lost: bool,
    /// Number of archives that it has abandoned.
    abandoned: usize,
    /// Time up to which its present cluster has archived everything.
    archived: Option<u64>,
    mark: Timestamp,
}

pub(super) async fn direct(stage: &Arc<Stage>) -> Result<(), Violation> {
    // Archives in memory last only while somebody has one open.
    let archives = Location::open("memory://", KeyFiles::default(), &stage.seams()).await;
    let _archives = archives.map_err(|error| Violation::new("processes run", error.to_string()))?;
    let mut director = Director::begin(stage).await?;
    let users: Vec<_> =
        director.regions.iter().enumerate().map(|(number, it)| work(stage, number, it.is_used.clone())).collect();
    let families = use_families(stage, director.regions[0].is_used.clone());
    let steps = async {
        for step in &stage.plan.steps {
            director.perform(step).await?;
        }
        director.heal().await;
        Ok(())
    };
    futures_util::future::try_join3(steps, try_join_all(users), Box::pin(families)).await?;
    director.finish().await
}

/// Sends random commands to a region, if the plan has users.
async fn work(stage: &Arc<Stage>, region: usize, is_used: Arc<AtomicBool>) -> Result<(), Violation> {
    let (mut user, random) = (User::new(stage, region), stage.seams().random);
    while let Some(pause) = stage.plan.user_pause.filter(|_| is_used.load(Ordering::Relaxed)) {
        user.work().await?;
        sleep(Duration::from_nanos(random.next_u64() % (2 * pause.as_nanos() as u64))).await;
    }
    Ok(())
}

/// Runs the users of families in the first region, if the plan has them and does not lose that region.
async fn use_families(stage: &Stage, is_used: Arc<AtomicBool>) -> Result<(), Violation> {
    if let Some(pause) = stage.family_pause.filter(|_| !stage.plan.steps.contains(&Step::Lose { region: 0 })) {
        let mut client = stage.recording_client(gateway_address(0), stage.families.clone());
        client.use_families(Shift { pause, has_feed: true, is_over: &|| !is_used.load(Ordering::Relaxed) }).await;
        client.finish_families(WAIT_MAX).await;
    }
    Ok(())
}

impl Director {
    /// Waits for the clusters, starts the connectors, and waits for their first passes, which would hide what a round misses.
    async fn begin(stage: &Arc<Stage>) -> Result<Self, Violation> {
        let region = |number| Region {
            user: User::new(stage, number),
            mirrors: [false, true].map(Mirror::new),
            holder: stage.plan.holds_tags.then(|| Holder::new(stage, number)),
            is_used: Arc::new(true.into()),
            is_lost: false,
            abandoned: 0,
            archived: None,
            mark: Timestamp::from_micros(0),
        };
        let regions = (0..stage.plan.regions.len()).map(region).collect();
        let mut director = Self { stage: stage.clone(), connectors: Vec::new(), regions };
        for region in director.left() {
            director.await_rest(region).await?;
            director.regions[region].user.get("/v1/replicas").await?;
            if let Some(holder) = &mut director.regions[region].holder {
                holder.begin().await?;
            }
        }
        director.connectors =
            stage.plan.directions().into_iter().map(|(from, to)| Connector::start(stage, from, to)).collect();
        let passes = async {
            while !director.connectors.iter().all(|connector| connector.has_passed()) {
                sleep(LOOK_INTERVAL).await;
            }
        };
        in_time(stage, "the first passes do not end", passes).await?;
        Ok(director)
    }

    async fn perform(&mut self, step: &Step) -> Result<(), Violation> {
        let stage = self.stage.clone();
        stage.note(&format!("{step:?}"));
        if let Some(fault) = step.fault() {
            *stage.faults.lock().entry(fault.to_owned()).or_default() += 1;
        }
        match *step {
            Step::Pause(length) => sleep(length).await,
            Step::Command { region, entity, what } => self.regions[region].user.command(entity, what).await?,
            Step::AwaitDelivery { from, to } => drop(self.await_equality(&[from, to]).await?),
            Step::AwaitEquality => {
                self.require_equality().await?;
                self.read_all().await?;
            }
            Step::Link { from, to, condition } => self.connector(from, to).set(condition),
            Step::CrashConnector { from, to } => self.connector(from, to).kill(),
            Step::Stop { region, node, how } => self.stop(node_name(region, node), how).await,
            Step::Start { region, node } => self.start(node_name(region, node)).await,
            Step::RestartGateway { region } => {
                self.stop(gateway_name(region), Stop::Kill).await;
                self.start(gateway_name(region)).await;
            }
            Step::Starve { region, node, shard, lasts } => {
                let (to, traffic) = (node_name(region, node), Traffic::Raft(shard));
                let filter = Filter { to: to.clone(), from: None, traffic, lasts, is_lost: false };
                stage.world.host(&to).filter_until(filter, stage.host().elapsed() + lasts);
            }
            Step::SetWallClock { region, node, offset_micros } => {
                let skew_micros = stage.plan.regions[region].skew_micros;
                stage.world.host(&node_name(region, node)).set_wall_offset(skew_micros + offset_micros);
            }
            Step::AwaitRest { region } => drop(self.await_rest(region).await?),
            Step::Split { region } => self.split(region).await?,
            Step::Recover { region } => self.recover(region).await?,
            Step::AwaitArchive { region } => {
                self.await_rest(region).await?;
                let now = stage.now();
                sleep(ARCHIVING).await;
                self.regions[region].archived = Some(now);
            }
            Step::Mark { region } => {
                self.regions[region].mark =
                    Timestamp::from_micros(stage.world.host(&node_name(region, 0)).wall_micros());
            }
            Step::Refound { region, with } => self.refound(region, with).await?,
            Step::Lose { region } => {
                self.regions[region].is_lost = true;
                self.regions[region].is_used.store(false, Ordering::Relaxed);
                self.destroy(region, Stop::Wipe, None).await;
            }
        }
        Ok(())
    }

    async fn split(&mut self, region: usize) -> Result<(), Violation> {
        let to = 2 * self.await_rest(region).await?;
        let admins: Vec<String> = self.stage.nodes(region).map(|name| format!("{name}:{ADMIN_PORT}")).collect();
        self.stage.client(admins[0].clone()).split(to, &admins, None, WAIT_MAX).await?;
        self.await_shards(region, &[to]).await.map(drop)
    }

    async fn recover(&mut self, region: usize) -> Result<(), Violation> {
        let survivor = node_name(region, 0);
        self.prepare_loss(region).await?;
        self.destroy(region, Stop::Kill, None).await;
        self.reset(region, None).await;
        self.start(survivor.clone()).await;
        let mut operator = self.stage.client(format!("{survivor}:{ADMIN_PORT}"));
        in_time(&self.stage, "the recovery does not end", operator.recover_all()).await?;
        self.start(gateway_name(region)).await;
        for node in self.stage.nodes(region) {
            self.start(node).await;
        }
        match &mut self.regions[region].holder {
            Some(holder) => holder.check().await,
            None => Ok(()),
        }
    }

    async fn refound(&mut self, region: usize, with: Beginning) -> Result<(), Violation> {
        let restore = match with {
            Beginning::Nothing => None,
            Beginning::Latest => Some(Restore::Latest),
            Beginning::Marked => Some(Restore::Time(self.regions[region].mark)),
        };
        self.prepare_loss(region).await?;
        self.regions[region].abandoned += usize::from(restore.is_none());
        self.destroy(region, Stop::Wipe, restore.and(self.regions[region].archived)).await;
        self.reset(region, restore).await;
        self.start(gateway_name(region)).await;
        self.await_rest(region).await?;
        match &mut self.regions[region].holder {
            Some(holder) if restore.is_some() => holder.check().await,
            Some(holder) => holder.begin().await,
            None => Ok(()),
        }
    }

    /// Gives the region's readers positions and tags that the loss may take.
    async fn prepare_loss(&mut self, region: usize) -> Result<(), Violation> {
        let Region { user, mirrors, holder, .. } = &mut self.regions[region];
        for mirror in mirrors {
            mirror.catch_up(user).await?;
        }
        if let Some(holder) = holder {
            holder.write_tail().await?;
        }
        Ok(())
    }

    /// Ends all processes of a region, and records the loss. Only the first node may keep its disk.
    async fn destroy(&mut self, region: usize, first: Stop, archived: Option<u64>) {
        self.stop(gateway_name(region), Stop::Kill).await;
        for (number, node) in self.stage.nodes(region).enumerate() {
            self.stage.world.host(&node).end_filters();
            self.stop(node, if number == 0 { first } else { Stop::Wipe }).await;
        }
        self.regions[region].archived = None;
        if region == 0 {
            self.stage.families.lock().families.lost_at = self.stage.now();
        }
        let mut history = self.stage.history.lock();
        let life = history.life(region);
        history.losses.push(Loss { life, archived });
        self.stage.losses[region].send_replace(());
    }

    async fn reset(&self, region: usize, restore: Option<Restore>) {
        let archive = archive_url(region, self.regions[region].abandoned);
        self.stage.order(Order::Reset { region, archive, restore }).await;
    }

    /// Starts all nodes of a region, waits until it is at rest, and returns its number of shards.
    async fn await_rest(&self, region: usize) -> Result<u16, Violation> {
        for node in self.stage.nodes(region) {
            self.start(node).await;
        }
        // A restore may undo a doubling.
        let splits = self.stage.plan.steps.iter().filter(|step| **step == Step::Split { region }).count();
        let counts: Vec<u16> =
            (0..=splits).map(|doublings| self.stage.plan.regions[region].shards << doublings).collect();
        self.await_shards(region, &counts).await
    }

    /// Waits until a region is at rest with one of these numbers of shards, and returns that.
    async fn await_shards(&self, region: usize, counts: &[u16]) -> Result<u16, Violation> {
        let resting = async {
            loop {
                for shards in counts.iter().copied() {
                    if self.stage.order(Order::IsAtRest { region, shards }).await {
                        return shards;
                    }
                }
                sleep(LOOK_INTERVAL).await;
            }
        };
        in_time(&self.stage, &format!("region {region} does not come to rest with {counts:?} shards"), resting).await
    }

    async fn heal(&self) {
        self.stage.note("everything is mended");
        self.connectors.iter().for_each(|connector| connector.set(Condition::Sound));
        for region in self.left() {
            self.regions[region].is_used.store(false, Ordering::Relaxed);
            for node in self.stage.nodes(region) {
                self.stage.world.host(&node).end_filters();
                self.start(node).await;
            }
        }
    }

    async fn finish(&mut self) -> Result<(), Violation> {
        // What each region shows now must survive, even if a merge removes it a moment later.
        self.read_all().await?;
        let mut silent = self.fall_silent().await;
        // The last merge from a lost region may arrive after the others were equal.
        if self.regions.iter().any(|region| region.is_lost) && silent.as_ref().is_err_and(|it| it.promise == IDLE) {
            silent = self.fall_silent().await;
        }
        for Region { user, mirrors, .. } in self.regions.iter_mut().filter(|region| !region.is_lost && silent.is_ok()) {
            for mirror in mirrors {
                let compared = mirror.compare(user).await;
                self.stage.violations.lock().extend(compared.err());
            }
        }
        self.stage.violations.lock().extend(silent.err());
        let endings = self.read_all().await?;
        self.stage.history.lock().endings = self.left().into_iter().zip(endings).collect();
        Ok(())
    }

    /// Reads all entities in the regions that are left, which also records their states as sightings.
    async fn read_all(&mut self) -> Result<Vec<Ending>, Violation> {
        let left = self.regions.iter_mut().filter(|region| !region.is_lost);
        try_join_all(left.map(|region| region.user.ending())).await
    }

    /// Waits until all regions are equal, and fails if one writes an event after that.
    async fn fall_silent(&mut self) -> Result<(), Violation> {
        self.require_equality().await?;
        let mut cursors = Vec::new();
        for region in self.left() {
            cursors.push((region, self.regions[region].user.follow(None).await?));
        }
        sleep(SILENCE).await;
        for (region, before) in cursors {
            let page = self.regions[region].user.follow(before["cursor"].as_str()).await?;
            if page["events"].as_array().is_none_or(|events| !events.is_empty()) {
                return Err(Violation::new(IDLE, format!("the feed of region {region} goes on with {page}")));
            }
        }
        Ok(())
    }

    async fn require_equality(&mut self) -> Result<(), Violation> {
        if let Some(difference) = self.await_equality(&self.left()).await? {
            return Err(Violation::new(EQUAL, format!("after {:?}, {difference}", self.stage.plan.patience)));
        }
        self.stage.history.lock().equalities.push(self.stage.now());
        Ok(())
    }

    /// Compares all entities in these regions until they are equal. Returns a difference if the plan's patience ends first.
    async fn await_equality(&mut self, regions: &[usize]) -> Result<Option<String>, Violation> {
        let (until, entities) =
            (self.stage.host().elapsed() + self.stage.plan.patience, self.stage.history.lock().entities());
        for entity in entities {
            loop {
                let chosen = self.regions.iter_mut().enumerate().filter(|(number, _)| regions.contains(number));
                let replicas = try_join_all(chosen.map(|(_, region)| region.user.replica(entity))).await?;
                if replicas.iter().all(|replica| *replica == replicas[0]) {
                    break;
                }
                if self.stage.host().elapsed() > until {
                    let replicas: Vec<String> = replicas.iter().map(ToString::to_string).collect();
                    return Ok(Some(format!("the regions {regions:?} have {entity:?} as {}", replicas.join(" and "))));
                }
                sleep(LOOK_INTERVAL).await;
            }
        }
        Ok(None)
    }

    async fn stop(&self, host: String, how: Stop) {
        self.stage.order(Order::Stop { host, how }).await;
    }

    async fn start(&self, host: String) {
        self.stage.order(Order::Start { host }).await;
    }

    /// The regions that are not lost.
    fn left(&self) -> Vec<usize> {
        (0..self.regions.len()).filter(|region| !self.regions[*region].is_lost).collect()
    }

    fn connector(&self, from: usize, to: usize) -> &Connector {
        let found = self.connectors.iter().find(|connector| (connector.from, connector.to) == (from, to));
        found.expect("plans name only their own regions")
    }
}

async fn in_time<T>(stage: &Stage, failure: &str, work: impl Future<Output = T>) -> Result<T, Violation> {
    stage.seams().spawner.timeout(WAIT_MAX, work).await.ok_or_else(|| Violation::new("liveness", failure))
}
