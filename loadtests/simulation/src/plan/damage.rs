//! Draws short plans in which files are damaged: on one node after another, at rest or under a running process, and again while
//! they are repaired. Pure.

use std::time::Duration;

use berth_node::config::Config;
use berth_shared::process::config::ByteSize;
use berth_shared::seam::random::SeededRandom;
use berth_shared::seam::simulation::Phase;

use super::derived::{Derived, Reader};
use super::directed::{MACHINE, knob, millis};
use super::{Action, Draw, Ending, How, Plan, Stop, strikes};
use crate::client::Style;
use crate::cluster::{NODES, node_name};
use crate::configure;

/// Makes the random numbers of these plans independent of the seed's usual plan.
const STREAM: u64 = 0xda3a_6ed0_0000_0000;
/// Interval of scrubs and of comparisons.
const PASS_INTERVAL: Duration = Duration::from_millis(1200);
/// Milliseconds for which things break.
const FAULTS_LAST: u64 = 5000;

/// Damage to a node's disk. It waits until all other nodes have recovered from theirs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    pub host: String,
    /// `None` in a run that shows what happens without it.
    pub harm: Option<Harm>,
    /// Ends the process first, for this long. Otherwise it keeps running.
    pub outage: Option<(Stop, Duration)>,
    /// Waits until this long after the node has begun a repair.
    pub into_repair: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    FlippedBit(Target),
    Zeros(Target),
    Shortened(Target),
    Unreadable(Target),
    /// The journal is zeroed from its recorded end on, which is the smallest loss of its end that must be noticed.
    LostEnd,
    /// A stored event gets another time, with valid checksums. It needs an outage.
    ChangedEvent,
}

/// Bytes that are in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A batch that the journal still needs.
    Journal,
    /// A page of the store's last checkpoint.
    Store,
    /// Such a page with rows of counters.
    Rows,
    StoreHeader,
    /// Any other file: checksums, identity, spare segments, and what a repair or a vacuum has made.
    Other,
}

impl Plan {
    /// The plan of a seed with damaged files. Four, five, seven and nine have no common factor, so all workloads meet.
    pub fn with_damage(seed: u64) -> Self {
        let draw = &mut Draw(SeededRandom::new(seed ^ STREAM));
        let mut plan = Self::calm(seed, knob("lasts", FAULTS_LAST)).with_scrubs();
        (plan.clients, plan.shards, plan.latency_max) = (2, draw.one_of(&[1, 1, 2, 3]), draw.millis(2..8));
        let pause = millis(knob("pause", 50));
        plan.style = Style { pause, deadline: millis(5000), keys_percent: 50, retries_percent: 60, ..plan.style };
        super::vary_requests(draw, &mut plan.style);
        plan.checkpoint_interval = millis(draw.one_of(&[300, 500, 2000]));
        plan.ending = Ending {
            settling: millis(knob("settling", 1500)),
            quiet: millis(knob("quiet", 400)),
            timeout: millis(15_000),
        };
        if seed.is_multiple_of(9) {
            // Logs are purged, so a replica needs a snapshot.
            plan.write_much();
        }
        if seed % 4 == 1 {
            plan.shards = plan.shards.min(2);
            plan.split(draw.below(3000), 2 * plan.shards);
        }
        match seed % 5 {
            0 | 1 => plan.derived = Some(retention_and_erasures(draw)),
            2 => plan.deployment_pause = Some(millis(2000)),
            3 => plan.agenda_pause = Some(millis(350)),
            _ => plan.vacuum_interval = Some(draw.millis(1500..4000)),
        }
        if seed % 7 == 3 {
            plan.machines.push(MACHINE);
            plan.at(draw.below(2000), Action::Join { host: node_name(NODES) });
        }
        let earliest = if plan.style.prefers_documents { 2500 } else { 1000 };
        let (first, at) = (draw.below(NODES as u64) as usize, earliest + draw.below(1000));
        plan.damage_node(draw, first, at);
        let second = (first + 1 + draw.below(2) as usize) % NODES;
        plan.damage_node(draw, second, at + 1000);
        plan.disturb(draw, second, at);
        plan
    }

    /// Has nodes scrub their files and compare their replicas all the time, unless the plan has settings of its own.
    #[must_use]
    pub fn with_scrubs(self) -> Self {
        Self { configure: self.configure.or(Some(configure!(scrub_and_compare))), ..self }
    }

    /// The same plan with all its stops, in which no file is damaged.
    #[must_use]
    pub fn without_harm(mut self) -> Self {
        for scheduled in &mut self.actions {
            if let Action::Damage(incident) = &mut scheduled.action {
                incident.harm = None;
            }
        }
        self
    }

    pub fn has_incidents(&self) -> bool {
        self.actions.iter().any(|scheduled| matches!(scheduled.action, Action::Damage(_)))
    }

    /// At most two incidents, because a node asks for a new disk after its third repair.
    fn damage_node(&mut self, draw: &mut Draw, number: usize, at: u64) {
        let host = node_name(number);
        if draw.chance(60) {
            self.at(at, Action::Strike { host: host.clone(), strikes: strikes::series(draw, Phase::Repair) });
        }
        // A snapshot would pass a changed event on to a second replica.
        let has_snapshots = self.style.prefers_documents || self.machines.len() > NODES || self.seed % 4 == 1;
        if !has_snapshots && draw.chance(20) {
            let outage = Some((draw.stop(), draw.millis(20..400)));
            return self.at(at, Incident { host, harm: Some(Harm::ChangedEvent), outage, into_repair: None });
        }
        self.at(at, incident(draw, &host));
        if draw.chance(40) {
            let delay = if draw.chance(50) { Duration::ZERO } else { draw.millis(0..800) };
            self.at(at, Incident { into_repair: Some(delay), ..incident(draw, &host) });
        }
    }

    /// Adds an ordinary fault around the time of the first damage: another node lags or stops, or all lose power.
    fn disturb(&mut self, draw: &mut Draw, other: usize, damaged_at: u64) {
        let (host, at, lasts) = (node_name(other), damaged_at - 1000 + draw.below(2000), 100 + draw.below(1400));
        match draw.below(5) {
            0 => self.at(at, Action::Isolate { host, how: How::Held, lasts: millis(lasts) }),
            1 => self.stop(at..at + lasts, &host, draw.stop()),
            2 => (0..NODES).for_each(|number| self.stop(at..at + 200, &node_name(number), Stop::PowerCut)),
            _ => {}
        }
    }
}

impl From<Incident> for Action {
    fn from(incident: Incident) -> Self {
        Self::Damage(incident)
    }
}

fn incident(draw: &mut Draw, host: &str) -> Incident {
    let target = match draw.below(12) {
        0..3 => Target::Journal,
        3..6 => Target::Store,
        6..8 => Target::Rows,
        8 => Target::StoreHeader,
        _ => Target::Other,
    };
    let harms = [Harm::FlippedBit(target), Harm::Zeros(target), Harm::Shortened(target), Harm::Unreadable(target)];
    let harm = if draw.chance(10) { Harm::LostEnd } else { draw.one_of(&harms) };
    let outage = draw.chance(50).then(|| (draw.stop(), draw.millis(20..400)));
    Incident { host: host.to_owned(), harm: Some(harm), outage, into_repair: None }
}

fn retention_and_erasures(draw: &mut Draw) -> Derived {
    Derived {
        trim_intervals: [(); 3].map(|()| draw.millis(300..4000)),
        users: 2,
        pause: millis(120),
        gauges_percent: 50,
        deletions_percent: 20,
        readers: vec![Reader { pause: millis(300), ..Reader::TICKETS }],
        ..Derived::default()
    }
}

fn scrub_and_compare(number: usize, config: &mut Config) {
    scrub(number, config);
    config.store.forced_comparison_interval = Some(PASS_INTERVAL);
}

/// The cache is as small as it may be, so that ordinary reads meet damage too.
pub(crate) fn scrub(_: usize, config: &mut Config) {
    config.store.forced_scrub_interval = Some(PASS_INTERVAL);
    config.store.cache_size = ByteSize(1 << 20);
}
