//! Plans for replicated kinds: two or three small clusters, with a connector for each direction, and a list of steps that are
//! performed one after the other. Pure.

use std::time::Duration;

use berth_shared::ids::ShardId;

use super::directed::millis;
use super::{Draw, Stop};
use crate::replicated::history::{Entity, What};

/// Largest step of a host's wall clock, so that no two clocks of a region differ by more than a gateway's may.
const JUMP_MAX_MILLIS: u64 = 14_000;
/// Time for which the steps of a drawn plan pause in all.
const PAUSES: Duration = Duration::from_secs(4);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replication {
    pub regions: Vec<Region>,
    pub round_trip: Duration,
    /// Mean pause between two commands of each region's user; `None` if only the steps send commands.
    pub user_pause: Option<Duration>,
    /// True if each region has a client that tries its tags after every recovery and restore.
    pub holds_tags: bool,
    /// Most entities in a request of a connector.
    pub batch: usize,
    /// Interval between the full passes that connectors make as a precaution.
    pub pass_interval: Duration,
    /// Time limit for the regions to become equal.
    pub patience: Duration,
    pub steps: Vec<Step>,
}

/// A cluster with one gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Region {
    pub nodes: usize,
    /// The number of shards at the founding.
    pub shards: u16,
    /// The error of all its wall clocks.
    pub skew_micros: i64,
}

/// Regions and nodes are named by their numbers, which start at 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Pause(Duration),
    /// Sends a command, and waits for its outcome.
    Command {
        region: usize,
        entity: Entity,
        what: What,
    },
    /// Waits until a region has all that another one has, or at most for the plan's patience.
    AwaitDelivery {
        from: usize,
        to: usize,
    },
    /// Waits until all regions are equal. It needs a plan without users.
    AwaitEquality,
    /// Changes what a connector's requests meet.
    Link {
        from: usize,
        to: usize,
        condition: Condition,
    },
    /// Kills a connector, which starts again at once.
    CrashConnector {
        from: usize,
        to: usize,
    },
    Stop {
        region: usize,
        node: usize,
        how: Stop,
    },
    Start {
        region: usize,
        node: usize,
    },
    RestartGateway {
        region: usize,
    },
    /// A node gets no entries of a shard, until the time has passed or the region is recovered.
    Starve {
        region: usize,
        node: usize,
        shard: ShardId,
        lasts: Duration,
    },
    /// Sets a node's wall clock, relative to the skew of its region.
    SetWallClock {
        region: usize,
        node: usize,
        offset_micros: i64,
    },
    /// Starts all nodes of a region, and waits until every replica is where it is planned.
    AwaitRest {
        region: usize,
    },
    /// Doubles the shards, and waits for the end of that.
    Split {
        region: usize,
    },
    /// Destroys all nodes but the first, recovers all shards there, and adds empty nodes. What the first node lacks is lost.
    Recover {
        region: usize,
    },
    /// Waits until the archive has all that was written before.
    AwaitArchive {
        region: usize,
    },
    /// Notes the time for a [`Beginning::Marked`].
    Mark {
        region: usize,
    },
    /// Destroys all nodes, and founds a new cluster.
    Refound {
        region: usize,
        with: Beginning,
    },
    /// Destroys a region for good. No later step may name it.
    Lose {
        region: usize,
    },
}

/// What a new cluster begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    Nothing,
    /// All that the archive has.
    Latest,
    /// What the archive has up to the last [`Step::Mark`].
    Marked,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    Sound,
    /// No request reaches the source.
    Cut,
    /// No merge reaches the target, while all other requests do.
    LosesMerges,
    /// Some requests and responses are lost, and some requests arrive again much later.
    Flaky,
}

impl Replication {
    /// Regions with these numbers of nodes and one shard each, without users.
    pub fn calm(nodes: &[usize]) -> Self {
        Self {
            regions: nodes.iter().map(|nodes| Region { nodes: *nodes, shards: 1, skew_micros: 0 }).collect(),
            round_trip: millis(10),
            user_pause: None,
            holds_tags: false,
            batch: 256,
            pass_interval: Duration::from_hours(24),
            patience: millis(3000),
            steps: Vec::new(),
        }
    }

    /// Lets the first region archive, work on for `tail`, and then be restored, before all other steps.
    pub fn begin_with_restore(&mut self, tail: Duration) {
        let (region, with) = (0, Beginning::Latest);
        self.steps.splice(..0, [Step::AwaitArchive { region }, Step::Pause(tail), Step::Refound { region, with }]);
    }

    /// Every source with every target.
    pub fn directions(&self) -> Vec<(usize, usize)> {
        let regions = 0..self.regions.len();
        regions
            .clone()
            .flat_map(|from| regions.clone().filter(move |to| *to != from).map(move |to| (from, to)))
            .collect()
    }
}

/// Only the first region has three nodes, which keeps a run as cheap as that of one cluster.
pub(super) fn draw(draw: &mut Draw) -> Replication {
    let mut plan = Replication::calm(draw.one_of(&[&[3, 1][..], &[3, 1, 1], &[3, 1, 1]]));
    for region in &mut plan.regions {
        let skew_max = draw.one_of(&[200_000, 7_200_000_000]);
        region.skew_micros = draw.below(2 * skew_max).cast_signed() - skew_max.cast_signed();
        region.shards = draw.one_of(&[1, 2]);
    }
    plan.round_trip = draw.millis(2..150);
    plan.user_pause = Some(draw.millis(80..250));
    plan.holds_tags = true;
    plan.batch = draw.one_of(&[1, 3, 256]);
    // Passes repair what the rounds have missed, and would hide that in most runs.
    if draw.chance(20) {
        plan.pass_interval = draw.millis(2000..5000);
    }
    plan.patience = Duration::from_secs(30);
    let (mut paused, mut upheavals) = (Duration::ZERO, draw.below(4));
    while paused < PAUSES {
        let pause = draw.millis(50..600);
        paused += pause;
        plan.steps.push(Step::Pause(pause));
        let is_upheaval = upheavals > 0 && draw.chance(25);
        upheavals -= u64::from(is_upheaval);
        let steps = if is_upheaval { upheaval(draw, &plan) } else { fault(draw, &plan) };
        plan.steps.extend(steps);
    }
    if plan.regions.len() > 2 && draw.chance(30) {
        plan.steps.push(Step::Lose { region: draw.below(3) as usize });
    }
    plan
}

/// A fault that loses no data.
fn fault(draw: &mut Draw, plan: &Replication) -> Vec<Step> {
    let (from, to) = draw.one_of(&plan.directions());
    let (region, node) = (from, draw.below(plan.regions[from].nodes as u64) as usize);
    match draw.below(10) {
        0..3 => {
            let conditions = [Condition::Sound, Condition::Cut, Condition::LosesMerges, Condition::Flaky];
            vec![Step::Link { from, to, condition: draw.one_of(&conditions) }]
        }
        3 => {
            let links = plan.directions().into_iter().filter(|(from, to)| *from == region || *to == region);
            let condition = draw.one_of(&[Condition::Cut, Condition::Cut, Condition::Sound]);
            links.map(|(from, to)| Step::Link { from, to, condition }).collect()
        }
        4 | 5 => vec![Step::CrashConnector { from, to }],
        6 => {
            let offset_millis = draw.below(2 * JUMP_MAX_MILLIS).cast_signed() - JUMP_MAX_MILLIS.cast_signed();
            vec![Step::SetWallClock { region, node, offset_micros: offset_millis * 1000 }]
        }
        7 => vec![Step::Starve { region: 0, node: draw.below(3) as usize, shard: ShardId(0), lasts: millis(500) }],
        8 => vec![Step::RestartGateway { region }],
        _ => {
            let stop = Step::Stop { region, node, how: draw.stop() };
            vec![stop, Step::Pause(draw.millis(10..1000)), Step::Start { region, node }]
        }
    }
}

/// A split, or a loss of data.
fn upheaval(draw: &mut Draw, plan: &Replication) -> Vec<Step> {
    let (region, tail) = (draw.below(plan.regions.len() as u64) as usize, Step::Pause(draw.millis(0..900)));
    match draw.below(7) {
        0 | 1 => vec![Step::Split { region }],
        2 | 3 => {
            let region = 0;
            // The survivor misses the entries of one shard, or of all.
            let miss = match draw.chance(50) {
                true => Step::Starve { region, node: 0, shard: ShardId(0), lasts: Duration::from_secs(10) },
                false => Step::Stop { region, node: 0, how: draw.stop() },
            };
            vec![Step::AwaitRest { region }, miss, Step::Pause(millis(700)), tail, Step::Recover { region }]
        }
        4 | 5 => vec![Step::AwaitArchive { region }, tail, Step::Refound { region, with: Beginning::Latest }],
        _ => vec![Step::Refound { region, with: Beginning::Nothing }],
    }
}

impl Step {
    /// The name under which reports count the step, if it is a fault.
    pub fn fault(&self) -> Option<&'static str> {
        Some(match self {
            Self::Link { condition: Condition::Cut | Condition::LosesMerges, .. } => "connectors cut off",
            Self::Link { condition: Condition::Flaky, .. } => "connectors with lost and repeated requests",
            Self::CrashConnector { .. } => "connectors killed",
            Self::Stop { how: Stop::Kill, .. } | Self::RestartGateway { .. } => "processes killed",
            Self::Stop { .. } => "power cuts",
            Self::Starve { .. } => "spans of lost frames of one kind",
            Self::SetWallClock { .. } => "wall clocks set",
            Self::Split { .. } => "doublings of a replicating region",
            Self::Recover { .. } => "recoveries of a replicating region",
            Self::Refound { with: Beginning::Nothing, .. } => "replicating regions founded anew",
            Self::Refound { .. } => "restores of a replicating region",
            Self::Lose { .. } => "replicating regions lost for good",
            Self::Link { condition: Condition::Sound, .. }
            | Self::Pause(_)
            | Self::Command { .. }
            | Self::AwaitDelivery { .. }
            | Self::AwaitEquality
            | Self::Start { .. }
            | Self::AwaitRest { .. }
            | Self::AwaitArchive { .. }
            | Self::Mark { .. } => return None,
        })
    }
}
