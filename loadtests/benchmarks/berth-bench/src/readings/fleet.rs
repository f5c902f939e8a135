//! The devices of one server. They send the same requests to Berth and to its rival, and remember the acknowledged readings.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::caller::{Caller, for_each};

pub(super) const DEVICES_PER_SITE: u32 = 100;
/// The devices send their readings in order, but Berth does the same work for a window as if they did not.
const WINDOW: u32 = 64;

pub(super) struct Fleet {
    pub(super) port: u16,
    /// By device, in the order of their times. A reading's sequence number is its place, counted from 1.
    readings: Vec<Mutex<Vec<Reading>>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) at_millis: i64,
    pub(super) wh: i64,
    pub(super) watts: i64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) connections: u32,
    pub(super) duration: Duration,
}

/// The result of a load.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) readings: f64,
    pub(super) per_second: f64,
    pub(super) p99_millis: f64,
}

impl Fleet {
    /// Gives each device its site.
    pub(super) fn install(port: u16, devices: u32) -> Result<Self> {
        for_each(port, devices, |caller, device| {
            let body = format!(r#"{{"site":{}}}"#, device / DEVICES_PER_SITE);
            caller.post(
                &format!("/v1/entities/device/{device}/install"),
                &format!("Idempotency-Key: install-{device}"),
                &body,
            )
        })?;
        Ok(Self { port, readings: (0..devices).map(|_| Mutex::default()).collect() })
    }

    pub(super) fn devices(&self) -> u32 {
        self.readings.len() as u32
    }

    pub(super) fn readings_of(&self, device: u32) -> MutexGuard<'_, Vec<Reading>> {
        self.readings[device as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Each connection sends one reading at a time, for its share of the devices in turn.
    pub(super) fn report(&self, Load { connections, duration }: Load) -> Result<Sent> {
        let begun = crate::now();
        let shares = crate::on_threads(connections, |first| self.report_share(first, connections, begun + duration))?;
        let seconds = begun.elapsed().as_secs_f64();

        let mut latencies = shares.concat();
        latencies.sort_unstable();
        let p99 = latencies.get(latencies.len() * 99 / 100).context("no reading was sent in time; raise --seconds")?;
        let readings = latencies.len() as f64;
        Ok(Sent { readings, per_second: readings / seconds, p99_millis: p99.as_secs_f64() * 1e3 })
    }

    /// Returns the latencies.
    fn report_share(&self, first: u32, connections: u32, end: Instant) -> Result<Vec<Duration>> {
        let mut caller = Caller::new(self.port)?;
        let mut latencies = Vec::new();
        for device in (first..self.devices()).step_by(connections as usize).cycle() {
            let begun = crate::now();
            if begun >= end {
                break;
            }
            self.report_once(&mut caller, device)?;
            latencies.push(begun.elapsed());
        }
        Ok(latencies)
    }

    fn report_once(&self, caller: &mut Caller, device: u32) -> Result<()> {
        let mut readings = self.readings_of(device);
        let number = readings.len() + 1;
        let earliest_millis = readings.last().map_or(0, |last| last.at_millis + 1);
        let at_millis = jiff::Timestamp::now().as_millisecond().max(earliest_millis);
        let watts = (at_millis + i64::from(device)) * 7919 % 22_000;
        let wh = watts / 720;

        let sequence = format!("Berth-Sequence: device;n={number};window={WINDOW}");
        let body = format!(r#"{{"at":{at_millis},"wh":{wh},"watts":{watts}}}"#);
        caller.post(&format!("/v1/entities/device/{device}/report"), &sequence, &body)?;
        readings.push(Reading { at_millis, wh, watts });
        Ok(())
    }
}
