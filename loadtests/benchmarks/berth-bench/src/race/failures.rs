//! Restarts and kills nodes while clients write, each to a counter of its own. No client repeats a request.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use super::{Contender, NODES};
use crate::client::Connection;

/// So many that every node owns the counter of some client.
const CLIENTS: usize = 16;
/// Waits for longer than the time limits of both systems, so that their own answers count. The load is light, because a JVM that
/// has just started is slow, and requests must not fail for want of processors.
const PATIENT: Pace = Pace { interval: Duration::from_millis(250), timeout: Duration::from_secs(30) };
/// Pekko loses a request to a dead node. A client that waited long for its answer would notice the recovery late.
const IMPATIENT: Pace = Pace { interval: Duration::from_millis(100), timeout: Duration::from_secs(1) };
/// Time before and after each step. It lets the requests to a node end once it is out of the load balancer.
const CALM: Duration = Duration::from_secs(2);
/// A client gives up after this long without a success.
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// How often a client writes, and how long it waits for an answer.
#[derive(Clone, Copy)]
struct Pace {
    interval: Duration,
    timeout: Duration,
}

/// What the clients have seen.
#[derive(Debug, Default)]
pub(super) struct Seen {
    requests: u64,
    failed: u64,
    /// The longest time between two successes of a client.
    pub(super) pause: Duration,
}

/// Restarts the oldest node last, as Pekko's documentation recommends, because it has the coordinator of the shards.
pub(super) fn rolling_restart(cluster: &mut dyn Contender) -> Result<Seen> {
    under_load(cluster.port(None), PATIENT, |port| {
        for node in (0..NODES).rev() {
            port.store(cluster.port(Some(node)), Relaxed);
            crate::pause(CALM);
            cluster.restart(node)?;
            crate::pause(CALM);
        }
        Ok(())
    })
}

/// Returns the pause after a rolling restart has been followed by a kill. Node 1 is then neither Pekko's oldest, whose loss would
/// also move the coordinator, nor its newest, which may have no shards yet.
pub(super) fn kill(cluster: &dyn Contender) -> Result<Duration> {
    const VICTIM: u16 = 1;
    let seen = under_load(cluster.port(Some(VICTIM)), IMPATIENT, |_| {
        let begun = crate::now();
        while cluster.owned_shards(VICTIM)? == 0 {
            ensure!(begun.elapsed() < PAUSE_MAX, "the node to kill has owned no shard for {PAUSE_MAX:?}");
            crate::pause(IMPATIENT.interval);
        }
        crate::pause(CALM);
        cluster.kill(VICTIM);
        crate::pause(CALM);
        Ok(())
    })?;
    Ok(seen.pause)
}

/// Runs `disturb`, which may send the clients to another port, and waits until each client has succeeded again.
fn under_load(port: u16, pace: Pace, disturb: impl FnOnce(&AtomicU16) -> Result<()>) -> Result<Seen> {
    let (port, is_over) = (&AtomicU16::new(port), &AtomicBool::new(false));
    thread::scope(|scope| {
        let clients: Vec<_> =
            (0..CLIENTS).map(|number| scope.spawn(move || write(number, port, pace, is_over))).collect();
        let disturbed = disturb(port);
        is_over.store(true, Relaxed);
        disturbed?;
        clients.into_iter().try_fold(Seen::default(), |all, client| {
            let one = client.join().map_err(|_| anyhow!("a client panicked"))??;
            let pause = all.pause.max(one.pause);
            Ok(Seen { requests: all.requests + one.requests, failed: all.failed + one.failed, pause })
        })
    })
}

fn write(number: usize, port: &AtomicU16, pace: Pace, is_over: &AtomicBool) -> Result<Seen> {
    let path = format!("/v1/entities/counter/bench-{number}/add");
    let (mut seen, mut last_success) = (Seen::default(), crate::now());
    let mut kept = None;
    // Spreads the clients over the interval.
    crate::pause(pace.interval * number as u32 / CLIENTS as u32);
    loop {
        let (begun, is_last) = (crate::now(), is_over.load(Relaxed));
        let answer = add(&mut kept, port.load(Relaxed), &path, pace.timeout);
        seen.requests += 1;
        if let Ok((200, _)) = answer {
            seen.pause = seen.pause.max(last_success.elapsed());
            last_success = crate::now();
            if is_last {
                return Ok(seen);
            }
        } else {
            seen.failed += 1;
            ensure!(last_success.elapsed() < PAUSE_MAX, "POST {path} has failed for {PAUSE_MAX:?}: {answer:?}");
        }
        crate::pause(pace.interval.saturating_sub(begun.elapsed()));
    }
}

/// Keeps the connection after a success, as a load balancer does. A new one costs Pekko more than the request.
fn add(kept: &mut Option<(u16, Connection)>, port: u16, path: &str, timeout: Duration) -> Result<(u16, String)> {
    let mut connection = match kept.take() {
        Some((kept_port, connection)) if kept_port == port => connection,
        _ => Connection::with_timeout(port, timeout)?,
    };
    let answer = connection.send("POST", path, "{\"by\":1}")?;
    *kept = (answer.0 == 200).then_some((port, connection));
    Ok(answer)
}

impl fmt::Display for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.failed, self.requests)
    }
}
