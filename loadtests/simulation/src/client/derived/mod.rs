//! Clients of the feed and the indexes. `user` writes and queries, `reader` follows the feed, `member` takes part in a consumer
//! group, `watcher` has live queries, and `inspector` asks each replica at the end. They record what they get, and judge nothing.

mod inspector;
mod member;
mod reader;
mod user;
mod watcher;

use std::time::Duration;

use futures_util::future::join_all;

use super::Client;
use super::http::Answer;
use crate::history::derived::{Failure, Reading};
use crate::plan::derived::{Derived, Reader};

/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 100;
/// Pause before a failed request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Writes of each user that survive the loss of all quorums.
const SURVIVING_WRITES: usize = 8;

impl Client {
    /// Runs all clients of `plan` until the run is `end` nanoseconds old, and their last requests are answered.
    pub async fn use_derived_until(&self, plan: &Derived, end: u64) {
        for reader in &plan.readers {
            self.add_reading(*reader);
        }
        let readings = self.history.lock().derived.readings.len();
        let mut writes_end = end;
        if let Some(after) = plan.live_until {
            self.start_watchers();
            writes_end = end.min((self.history.lock().begun + after).as_nanos() as u64);
        }
        let users = (0..plan.users)
            .map(|user| async move { self.sibling(user as usize).use_until(user, plan, writes_end).await });
        let readers = (0..readings).map(|number| async move { self.sibling(number).follow_until(number, end).await });
        let members = plan.members.iter().enumerate();
        let members =
            members.map(|(number, member)| async move { self.sibling(number).consume_until(*member, end).await });
        tokio::join!(biased; join_all(users), join_all(readers), join_all(members));
    }

    /// Lets all readers and the group catch up with a cluster that nobody writes to any more, within `timeout`.
    pub async fn finish_derived(&mut self, plan: &Derived, timeout: Duration) {
        let now = self.host.elapsed_nanos();
        self.history.lock().derived.finished = now;
        let (readings, deadline) = (self.history.lock().derived.readings.len(), now + timeout.as_nanos() as u64);
        let this = &*self;
        join_all(
            (0..readings).map(|number| async move { this.sibling(number).catch_up(number, false, deadline).await }),
        )
        .await;
        if !plan.members.is_empty() {
            self.consume_rest(deadline).await;
        }
        self.finish_watchers(deadline).await;
    }

    /// Writes what will survive a loss of all quorums, and adds a reader that has exactly that.
    pub async fn write_what_survives(&mut self, plan: &Derived) {
        for user in 0..plan.users {
            // Its number differs from that of the later user, because its session does.
            let mut client = self.sibling((plan.users + user) as usize);
            for _ in 0..SURVIVING_WRITES {
                client.change(user, plan).await;
            }
        }
        let number = self.add_reading(Reader::TICKETS);
        self.catch_up(number, false, u64::MAX).await;
    }

    /// Writes what will be lost, and adds a reader that has it.
    pub async fn read_what_is_lost(&mut self) {
        self.write_lost_tickets().await;
        self.history.lock().derived.has_lost_events = true;
        let number = self.add_reading(Reader::TICKETS);
        self.catch_up(number, true, u64::MAX).await;
    }

    fn add_reading(&self, reader: Reader) -> usize {
        let readings = &mut self.history.lock().derived.readings;
        readings.push(Reading::new(reader));
        readings.len() - 1
    }

    /// A new client of the same gateways.
    fn sibling(&self, number: usize) -> Self {
        let gateways = self.connections.iter().map(|connection| connection.address().to_owned()).collect();
        let (host, history) = (self.host.clone(), self.history.clone());
        let mut sibling = Self::new(FIRST_NUMBER + number, host, self.host.seams(), gateways, self.style, history);
        sibling.current = number % sibling.connections.len();
        sibling
    }

    /// Sends a request, and returns what `parse` makes of the response. If that is nothing, it records a failure, changes to any
    /// gateway and pauses.
    async fn ask<T>(
        &mut self,
        (method, path): (&str, &str),
        headers: &[(&str, &str)],
        body: &str,
        parse: impl FnOnce(&Answer) -> Option<T>,
    ) -> Option<T> {
        let invoked = self.host.elapsed_nanos();
        let answer = self.send(method, path, headers, body).await;
        let text = answer.as_ref().map_or_else(Clone::clone, |answer| format!("{} {}", answer.status, answer.text()));
        self.host.note(format_args!("{} asks {method} {path} {body} since {invoked}: {text:.4000}", self.number), &[]);
        let answer = answer.ok();
        let parsed = answer.as_ref().and_then(parse);
        if parsed.is_none() {
            let code = answer.as_ref().and_then(|answer| Some(answer.json()?["code"].as_str()?.to_owned()));
            let (status, what) = (answer.map(|answer| answer.status), format!("{method} {path}: {text:.600}"));
            self.history.lock().derived.failures.push(Failure {
                invoked,
                status,
                code: code.unwrap_or_default(),
                what,
            });
            self.change_gateway();
            self.seams.spawner.sleep(RETRY_PAUSE).await;
        }
        parsed
    }

    fn change_gateway(&mut self) {
        self.current = self.draw(self.connections.len() as u64) as usize;
    }

    /// Pauses for `mean` on average.
    async fn pause(&self, mean: Duration) {
        self.seams.spawner.sleep(Duration::from_nanos(self.draw(2 * mean.as_nanos() as u64 + 1))).await;
    }

    /// Sleeps until the run is `time` nanoseconds old.
    async fn sleep_until_nanos(&self, time: u64) {
        self.seams.spawner.sleep(Duration::from_nanos(time.saturating_sub(self.host.elapsed_nanos()))).await;
    }
}

/// The body of a successful response.
fn success(answer: &Answer) -> Option<serde_json::Value> {
    answer.json().filter(|_| answer.status == 200)
}
