//! Drives the case `messages`. Each connection makes one transfer after the other between two accounts of its own, and waits for
//! its end, so that only messages with an effect count. `wrk` cannot do that: its requests do not know their connection.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};

use crate::Options;
use crate::client::Connection;
use crate::machine::CpuTime;
use crate::wrk::Measured;

/// A transfer asks two accounts, and each answers.
const MESSAGES_PER_TRANSFER: u64 = 4;
/// One of so many transfers is timed, because that takes one more request.
const TIMED_EVERY: u64 = 4;

/// Measures messages per second, and the time from the start of a transfer until its client has seen the withdrawal.
pub(crate) fn run(options: &Options, connections: u32, server: &[u32]) -> Result<Measured> {
    let run = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    let payers = (0..connections).map(|number| Payer::open(options.port, format!("{run}-{number}")));
    let mut payers = payers.collect::<Result<Vec<_>>>()?;
    let (before, begun) = (CpuTime::of_processes(server)?, crate::now());
    let end = begun + Duration::from_secs(options.seconds.into());
    thread::scope(|scope| {
        let threads: Vec<_> = payers.iter_mut().map(|payer| scope.spawn(move || payer.pay_until(end))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?)
    })?;
    let (seconds, spent) = (begun.elapsed().as_secs_f64(), CpuTime::of_processes(server)?.since(before));
    let messages = (MESSAGES_PER_TRANSFER * payers.iter().map(|payer| payer.transfers).sum::<u64>()) as f64;
    let mut effects: Vec<Duration> = payers.into_iter().flat_map(|payer| payer.effects).collect();
    effects.sort_unstable();
    let last = effects.len().checked_sub(1).context("not one transfer was made")?;
    let micros = |percent: usize| effects[last * percent / 100].as_secs_f64() * 1e6;
    Ok(Measured {
        requests_per_second: messages / seconds,
        p50_micros: micros(50),
        p99_micros: micros(99),
        max_micros: micros(100),
        errors: 0,
        server_user_micros: spent.user_seconds * 1e6 / messages,
        server_kernel_micros: spent.kernel_seconds * 1e6 / messages,
    })
}

/// One connection. A request that fails ends the benchmark.
struct Payer {
    connection: Connection,
    name: String,
    transfers: u64,
    effects: Vec<Duration>,
}

impl Payer {
    fn open(port: u16, name: String) -> Result<Self> {
        let (from, to) = (format!("account/from-{name}"), format!("account/to-{name}"));
        let mut payer = Self { connection: Connection::open(port)?, name, transfers: 0, effects: Vec::new() };
        payer.call("POST", &format!("{to}/open"), "{}")?;
        payer.call("POST", &format!("{from}/open"), "{}")?;
        payer.call("POST", &format!("{from}/deposit"), r#"{"amountCents":1000000000}"#)?;
        Ok(payer)
    }

    fn pay_until(&mut self, end: Instant) -> Result<()> {
        let name = self.name.clone();
        let body = json!({ "from": format!("from-{name}"), "to": format!("to-{name}"), "amountCents": 1 }).to_string();
        while crate::now() < end {
            let (transfer, begun) = (format!("transfer/{name}-{}", self.transfers), crate::now());
            self.call("POST", &format!("{transfer}/start"), &body)?;
            if self.transfers.is_multiple_of(TIMED_EVERY) {
                // The account was opened and paid into, and has one event per earlier transfer.
                self.wait_for(&format!("account/from-{name}"), 2 + self.transfers, "withdrawn")?;
                self.effects.push(begun.elapsed());
            }
            self.wait_for(&transfer, 2, "completed")?;
            self.transfers += 1;
        }
        Ok(())
    }

    /// Waits for the event that follows version `after`.
    fn wait_for(&mut self, entity: &str, after: u64, event: &str) -> Result<()> {
        let page = self.call("GET", &format!("{entity}/events?after={after}&wait=8"), "")?;
        let page: Value = serde_json::from_str(&page)?;
        ensure!(page["events"][0]["type"] == event, "{entity} has no event {event} after version {after}: {page}");
        Ok(())
    }

    fn call(&mut self, method: &str, path: &str, body: &str) -> Result<String> {
        let (status, answer) = self.connection.send(method, &format!("/v1/entities/{path}"), body)?;
        ensure!(status == 200, "{method} {path} was answered with {status}: {answer}");
        Ok(answer)
    }
}
