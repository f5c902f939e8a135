//! Reads this node's store and journal slowly, so that damage to data that nobody asks for is found while other nodes still have
//! it. Store and journal verify each slice, and report damage themselves. This module only paces them and keeps the position.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use berth_shared::seam::Seams;

use super::ProgressFile;
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::store::{ScrubPosition, Store};

/// Has the [`Progress`] as JSON.
pub(crate) const FILE: &str = "scrub.json";
/// Interval between looks at whether a pass is due. A node that has started catches up before the first.
const LOOK_INTERVAL: Duration = Duration::from_secs(300);
/// Pause after each slice. A pass takes about eight minutes per gigabyte.
const PAUSE: Duration = Duration::from_millis(100);
/// The position is stored after this many slices, which take about a minute.
const STORE_AFTER_SLICES: u64 = 600;

pub(crate) struct Scrub {
    pub(crate) store: Store,
    pub(crate) journal: Journal,
    pub(crate) file: ProgressFile,
    pub(crate) progress: Arc<Mutex<Progress>>,
    pub(crate) begun: Notify,
    /// Repeats passes at this interval, without pauses.
    pub(crate) forced_interval: Option<Duration>,
    pub(crate) seams: Seams,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// When the node first ran without this file.
    since_micros: Option<u64>,
    /// The end of the last whole pass.
    finished_micros: Option<u64>,
    /// Set during a pass. The journal needs no position, because each start verifies all of it.
    position: Option<ScrubPosition>,
}

impl Scrub {
    pub(crate) fn observe(&self, metrics: &Metrics) {
        let (progress, clock) = (self.progress.clone(), self.seams.clock.clone());
        let help = "Time since this node last finished verifying its store and journal, or since it first could.";
        metrics.page.observed_gauge("berth_node_scrub_age_seconds", help, &[], move || {
            let progress = progress.lock();
            let since = progress.finished_micros.or(progress.since_micros);
            since.map_or(0.0, |micros| clock.wall_micros().saturating_sub(micros) as f64 / 1e6)
        });
    }

    /// Begins a pass, unless one is running.
    pub(super) fn begin(&self) {
        self.progress.lock().position.get_or_insert_default();
        self.begun.notify_one();
    }

    /// Whether a pass is running, and when the last one ended.
    pub(super) fn report(&self) -> (bool, Option<u64>) {
        let progress = self.progress.lock();
        (progress.position.is_some(), progress.finished_micros)
    }

    pub(super) async fn run(&self) {
        let mut stored: Progress = self.file.read().await.unwrap_or_default();
        stored.since_micros.get_or_insert(self.seams.clock.wall_micros());
        {
            let mut progress = self.progress.lock();
            *progress = Progress { position: stored.position.or(progress.position.take()), ..stored };
        }
        loop {
            self.seams.spawner.timeout(self.forced_interval.unwrap_or(LOOK_INTERVAL), self.begun.notified()).await;
            let (is_running, finished_micros) = self.report();
            if (is_running || super::is_due(finished_micros, self.forced_interval, &self.seams))
                && let Err(error) = self.pass().await
            {
                tracing::error!(%error, "cannot check the store and the journal");
            }
        }
    }

    async fn pass(&self) -> io::Result<()> {
        for slices in 1_u64.. {
            let (store, from) = (self.store.clone(), self.progress.lock().position.get_or_insert_default().clone());
            let Some(next) = self.seams.spawner.blocking(move || store.scrub(&from)).await? else { break };
            self.progress.lock().position = Some(next);
            if slices.is_multiple_of(STORE_AFTER_SLICES) {
                self.store_progress().await;
            }
            self.pause().await;
        }
        let mut position = None;
        while let Some(next) = self.journal.scrub(position).await? {
            position = Some(next);
            self.pause().await;
        }
        {
            let mut progress = self.progress.lock();
            (progress.position, progress.finished_micros) = (None, Some(self.seams.clock.wall_micros()));
        }
        self.store_progress().await;
        tracing::info!("the store and the journal are checked and sound");
        Ok(())
    }

    async fn store_progress(&self) {
        let progress = self.progress.lock().clone();
        self.file.write(progress).await;
    }

    async fn pause(&self) {
        if self.forced_interval.is_none() {
            self.seams.spawner.sleep(PAUSE).await;
        }
    }
}
