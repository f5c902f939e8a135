//! A cluster of Berth with the kind of `device.js`. It measures the cost of readings, including the work that they leave behind.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::fleet::{Fleet, Load};
use super::table::{Footprint, Run};
use crate::Options;
use crate::data::until_flushed;
use crate::machine::{self, CpuTime};
use crate::processes::{Berth, Programs};

/// The interval at which owners save the sums of roll-ups.
pub(super) const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// A save has ended if no owner has proposed anything for this long.
const QUIET: Duration = Duration::from_secs(2);
const QUIET_TIMEOUT: Duration = Duration::from_mins(2);
/// Span over which the idle cluster is measured.
const IDLE: Duration = Duration::from_secs(5);
/// The default of nodes.
const REPLICAS: u16 = 3;

pub(super) struct Cluster {
    pub(super) fleet: Fleet,
    berth: Berth,
    folder: PathBuf,
    nodes: u16,
    has_rollup: bool,
    installed_at: Instant,
    /// The cores that it uses without requests.
    idle_cores: f64,
}

impl Cluster {
    /// Starts it in a new `folder`, and installs the devices.
    pub(super) fn start(programs: &Programs, options: &Options, folder: &Path, has_rollup: bool) -> Result<Self> {
        std::fs::create_dir(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let berth = Berth::start(programs, options, folder)?;
        let variant = format!("export const hasRollup = {has_rollup};");
        let modules = json!({ "device.js": include_str!("device.js"), "variant.js": variant });
        crate::client::deploy(options.port + 1, &modules)?;

        let fleet = Fleet::install(options.port, options.devices)?;
        Ok(Self {
            fleet,
            berth,
            folder: folder.to_owned(),
            nodes: options.nodes,
            has_rollup,
            installed_at: crate::now(),
            idle_cores: 0.0,
        })
    }

    /// Must precede the runs.
    pub(super) fn measure_idle(&mut self) -> Result<()> {
        self.settle(self.installed_at)?;
        let ((), spent) = CpuTime::during(&self.berth.processes(), || crate::pause(IDLE));
        self.idle_cores = spent.total_seconds() / IDLE.as_secs_f64();
        Ok(())
    }

    pub(super) fn run(&self, load: Load) -> Result<Run> {
        let store_seconds = self.store_seconds()?;
        let (result, spent) = CpuTime::during(&self.berth.processes(), || {
            let sent = self.fleet.report(load)?;
            let ended = crate::now();
            self.settle(ended)?;
            anyhow::Ok((sent, ended.elapsed()))
        });
        let (sent, waited) = result?;

        // A cluster with a roll-up waits longer, and its heartbeats meanwhile are no cost of readings.
        let processor_seconds = spent.total_seconds() - self.idle_cores * waited.as_secs_f64();
        Ok(Run {
            connections: load.connections,
            sent,
            processor_micros: processor_seconds * 1e6 / sent.readings,
            store_micros: Some((self.store_seconds()? - store_seconds) * 1e6 / sent.readings),
        })
    }

    pub(super) fn footprint(&self) -> Result<Footprint> {
        let mut store_bytes = 0;
        for number in 1..=self.nodes {
            let store = self.folder.join(format!("data/node-{number}/store.redb"));
            // The file has holes, so its length says too much.
            let metadata = std::fs::metadata(&store).with_context(|| format!("cannot find {}", store.display()))?;
            store_bytes += metadata.blocks() * 512;
        }

        let readings: usize = (0..self.fleet.devices()).map(|device| self.fleet.readings_of(device).len()).sum();
        Ok(Footprint {
            bytes_per_reading: store_bytes as f64 / f64::from(self.nodes.min(REPLICAS)) / readings as f64,
            node_memory_bytes: machine::resident_bytes(&self.berth.nodes())? / f64::from(self.nodes),
        })
    }

    /// Waits until all sums are saved, and the stores have written everything.
    fn settle(&self, last_write: Instant) -> Result<()> {
        if self.has_rollup {
            crate::pause(SAVE_INTERVAL.saturating_sub(last_write.elapsed()));
        }

        let begun = crate::now();
        loop {
            let before = self.batches();
            crate::pause(QUIET);
            if self.batches() == before {
                return until_flushed(&self.berth);
            }
            ensure!(begun.elapsed() < QUIET_TIMEOUT, "the owners still write {QUIET_TIMEOUT:?} after the last reading");
        }
    }

    /// A node that has proposed nothing lacks the metric. One that does not answer fails the wait for its store.
    fn batches(&self) -> u64 {
        (0..self.nodes).filter_map(|node| self.berth.metric(node, "berth_node_batch_records_count").ok()).sum()
    }

    /// The time for which a node has been writing its store, as the mean of all nodes.
    fn store_seconds(&self) -> Result<f64> {
        let of_node = |node| self.berth.metric_as::<f64>(node, "berth_node_store_busy_seconds_total");
        Ok((0..self.nodes).map(of_node).sum::<Result<f64>>()? / f64::from(self.nodes))
    }
}
