//! End users who follow a `memo` while deployments open and close it to them, and the server that writes it. They record the
//! secrets that they get, and judge nothing.

use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::Client;
use crate::cluster::USER_KEY;
use crate::history::deployments::{Deployments, Disclosure, Way};

const MEMO: &str = "/v1/entities/memo/m";
const WATCH: &str = r#"{"entities":[{"kind":"memo","id":"m"}]}"#;
/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 500;
/// Long enough that the users are waiting when most deployments come.
const WRITE_PAUSE_MILLIS: u64 = 100;
const RETRY_PAUSE_MILLIS: u64 = 50;
/// Silence after which a user asks anew.
const PATIENCE: Duration = Duration::from_secs(3);
/// The same before the first event. A user who is not let in waits as for an entity that does not exist, and should retry soon.
const FIRST_PATIENCE: Duration = Duration::from_millis(400);

impl Client {
    /// Writes the memo, and follows it in every way, until the run is `end` nanoseconds old.
    pub(super) async fn share_memo_until(&self, end: u64, seen: &Mutex<Deployments>) {
        let ways = [Way::Stream, Way::LongPoll, Way::Watch].into_iter().zip(FIRST_NUMBER + 1..);
        let users = join_all(ways.map(|(way, number)| self.another(number).follow_memo(way, seen)));
        let all = futures_util::future::join(self.another(FIRST_NUMBER).write_memo(), users);
        let left = Duration::from_nanos(end.saturating_sub(self.host.elapsed_nanos()));
        self.seams.spawner.timeout(left, all).await;
    }

    async fn write_memo(mut self) {
        loop {
            drop(self.send("POST", &format!("{MEMO}/write"), &[], "{}").await);
            self.sleep(WRITE_PAUSE_MILLIS).await;
        }
    }

    /// Asks again whenever a response has ended, at any gateway, and continues after the last event.
    async fn follow_memo(mut self, way: Way, seen: &Mutex<Deployments>) {
        let (credential, mut after) = (format!("Bearer {USER_KEY}"), 0);
        loop {
            self.current = self.draw(self.connections.len() as u64) as usize;
            let consistency = if self.is_drawn(30) { "stale" } else { "linearizable" };
            // The versions are all from after the run's recovery, if it has one.
            let events = format!("{MEMO}/events?after={after}&history=present&consistency={consistency}");
            let (method, path, header, body) = match way {
                Way::Stream => ("GET", events, ("accept", "text/event-stream"), ""),
                Way::LongPoll => ("GET", format!("{events}&wait=2"), ("accept", "application/json"), ""),
                Way::Watch => ("POST", "/v1/watch".to_owned(), ("content-type", "application/json"), WATCH),
            };
            let patience = if after == 0 { FIRST_PATIENCE } else { PATIENCE };
            let take = |line: &str| {
                self.host.note(format_args!("{} gets {line:.2000}", self.number), &[]);
                let seen = &mut *seen.lock();
                let newest = seen.newest;
                let disclosure = |written_by| Disclosure { way, written_by, newest };
                seen.disclosures.extend(numbers_after("\"secret\":", line).map(disclosure));
                after = numbers_after("\"version\":", line).chain(numbers_after("id: ", line)).fold(after, u64::max);
                // A watch stays open for an entity that it has refused.
                (!line.contains("\"problem\"")).then_some(())
            };
            let headers = [("authorization", credential.as_str()), header];
            let status = self.listen((method, &path), &headers, body, patience, take).await;
            if (way, status) != (Way::LongPoll, Some(200)) {
                self.sleep(RETRY_PAUSE_MILLIS).await;
            }
        }
    }
}

/// The numbers that follow `label` anywhere in `text`, so that no shape of a response hides one.
pub(super) fn numbers_after<'a>(label: &'a str, text: &'a str) -> impl Iterator<Item = u64> {
    text.split(label).skip(1).filter_map(|rest| rest.split(|next: char| !next.is_ascii_digit()).next()?.parse().ok())
}
