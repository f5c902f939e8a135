//! Sends writes to counters at random moments, whether or not earlier ones are answered, as independent users do. The gaps
//! are those of a Poisson process. `wrk` cannot do that, because each of its connections waits for an answer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::json;

use crate::client::Connection;
use crate::orders::population::Dice;

/// Each has a thread, and takes the next write that nobody has taken. While all are busy, writes are sent late.
const CONNECTIONS: u32 = 256;
/// Lets all threads take their first write before it is due.
const LEAD: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arrivals {
    /// The gateway's port on this machine.
    port: u16,
    /// Writes per second, on average.
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    #[arg(value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// The writes go to the counters c1, c2 and so on, up to this number.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    counters: u32,
    /// The same seed gives the same moments and the same counters.
    seed: u64,
    /// The kind of the counters, which needs the command `add`.
    #[arg(long, default_value = "counter")]
    kind: String,
}

struct Write {
    /// Since the start.
    due: Duration,
    counter: u32,
}

impl Arrivals {
    /// Prints the figures as JSON.
    pub(crate) fn send(&self) -> Result<()> {
        let (writes, next) = (self.schedule(), AtomicUsize::new(0));
        let (connected, start) = (Barrier::new(CONNECTIONS as usize), OnceLock::new());
        let outcomes = crate::on_threads(CONNECTIONS, |_| {
            let connection = Connection::open(self.port);
            connected.wait();
            let (mut connection, start) = (connection?, *start.get_or_init(|| crate::now() + LEAD));
            let own = std::iter::from_fn(|| writes.get(next.fetch_add(1, Ordering::Relaxed)));
            own.map(|write| Ok((write.send(&mut connection, &self.kind, start)?, start.elapsed())))
                .collect::<Result<Vec<_>>>()
        })?;

        let outcomes = outcomes.into_iter().flatten();
        let took = outcomes.clone().map(|(_, ended)| ended).max().context("no write has arrived in this time")?;
        let mut latencies: Vec<_> = outcomes.filter_map(|(latency, _)| latency).collect();
        latencies.sort();
        let micros = |percent: usize| {
            latencies.get(latencies.len() * percent / 100).map(Duration::as_micros).context("all writes were refused")
        };
        let (requests, refused) = (latencies.len(), writes.len() - latencies.len());
        let figures = json!({
            "requests": requests, "micros": took.as_micros(), "p50": micros(50)?, "p99": micros(99)?, "refused": refused,
        });
        println!("{figures}");
        Ok(())
    }

    fn schedule(&self) -> Vec<Write> {
        let (mut dice, mut seconds) = (Dice(self.seed), 0.0);
        let next = || {
            let uniform = f64::from(dice.within(1..=1 << 30)) / f64::from(1 << 30);
            seconds -= uniform.ln() / f64::from(self.rate);
            Write { due: Duration::from_secs_f64(seconds), counter: dice.within(1..=self.counters) }
        };
        std::iter::repeat_with(next).take_while(|write| write.due.as_secs() < self.seconds.into()).collect()
    }
}

impl Write {
    /// Returns the latency, or `None` if the gateway refuses the write as too much. The latency counts from when the write
    /// was due, so sending it late hides no delay.
    fn send(&self, connection: &mut Connection, kind: &str, start: Instant) -> Result<Option<Duration>> {
        let due = start + self.due;
        let path = format!("/v1/entities/{kind}/c{}/add", self.counter);
        crate::pause(due.saturating_duration_since(crate::now()));
        match connection.send("POST", &path, r#"{"by":1}"#)? {
            (200, _) => Ok(Some(due.elapsed())),
            (429, _) => Ok(None),
            (status, answer) => bail!("POST {path} was answered with {status}: {answer}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_exponential_around_the_rate() {
        let arrivals = Arrivals { port: 0, rate: 1000, seconds: 20, counters: 10, seed: 1, kind: String::new() };
        let writes = arrivals.schedule();
        assert!((19_400..20_600).contains(&writes.len()), "{}", writes.len());

        for millis in [1, 3] {
            let longer = writes.windows(2).filter(|pair| pair[1].due > pair[0].due + Duration::from_millis(millis));
            let share = longer.count() as f64 / writes.len() as f64;
            assert!((share - (-(millis as f64)).exp()).abs() < 0.015, "{share} of the gaps exceed {millis} ms");
        }
    }
}
