//! A client that sets one timer after the other, and records how long each takes to ring by the time of the run.

use std::time::Duration;

use berth_node::entity::Timestamp;
use serde_json::json;

use super::Client;
use crate::history::Probe;

const DUE_MICROS: u64 = 100_000;
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

impl Client {
    /// Probes until the run is `end` nanoseconds old.
    pub async fn probe_until(&mut self, end: u64) -> Vec<Probe> {
        let mut probes = Vec::new();
        while self.host.elapsed_nanos() < end {
            let reminder = format!("reminder/probe-{}", probes.len());
            let mut probe = Probe { set: self.host.elapsed(), rung: None };
            let due = Timestamp::from_micros(self.seams.clock.wall_micros() + DUE_MICROS);
            self.tell(&format!("{reminder}/set"), "set", &json!({ "dueAt": due })).await;
            while probe.rung.is_none() && self.host.elapsed_nanos() < end {
                self.seams.spawner.sleep(LOOK_INTERVAL).await;
                probe.rung = self.state(&reminder).await["dueAt"].is_null().then(|| self.host.elapsed());
            }
            probes.push(probe);
        }
        probes
    }
}
