//! A connection that repeats a request while the server asks for that. It knows nothing of readings.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::client::Connection;

const PATIENCE: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// For the requests before and after the measurements.
const CONNECTIONS: u32 = 32;

pub(super) struct Caller(Connection);

impl Caller {
    pub(super) fn new(port: u16) -> Result<Self> {
        Ok(Self(Connection::with_timeout(port, PATIENCE)?.with_loopback_host()))
    }

    pub(super) fn get(&mut self, path: &str) -> Result<Value> {
        let (status, answer) = self.send("GET", path, "", "")?;
        ensure!(status == 200, "{path} was answered with {status}: {answer}");
        serde_json::from_str(&answer).with_context(|| format!("the answer to {path} is no JSON"))
    }

    /// `once` is the header that lets the server recognize a repetition.
    pub(super) fn post(&mut self, path: &str, once: &str, body: &str) -> Result<()> {
        let (status, answer) = self.send("POST", path, &format!("{once}\r\nPrefer: return=minimal\r\n"), body)?;
        ensure!(status == 200, "{path} was answered with {status}: {answer}");
        Ok(())
    }

    fn send(&mut self, method: &str, path: &str, headers: &str, body: &str) -> Result<(u16, String)> {
        let begun = crate::now();
        loop {
            self.0.request_with(method, path, headers, body)?;
            let (status, answer) = self.0.answer()?;
            if !matches!(status, 409 | 429 | 503 | 504) || begun.elapsed() > PATIENCE {
                return Ok((status, answer));
            }
            crate::pause(RETRY_PAUSE);
        }
    }
}

/// Calls `work` with each number below `count`, on several connections. The results are in no order.
pub(super) fn for_each<T: Send>(
    port: u16,
    count: u32,
    work: impl Fn(&mut Caller, u32) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let results = crate::on_threads(CONNECTIONS, |first| {
        let mut caller = Caller::new(port)?;
        (first..count).step_by(CONNECTIONS as usize).map(|number| work(&mut caller, number)).collect::<Result<Vec<T>>>()
    })?;
    Ok(results.into_iter().flatten().collect())
}
