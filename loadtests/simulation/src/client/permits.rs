//! The holders of [permits](crate::permit). Each id has one holder, so only its own commands can bring its permit back.

use berth_node::entity::Timestamp;
use serde_json::{Value, json};

use super::Client;
use crate::history::Violation;
use crate::permit::{ON_TIME, STAYS_EXPIRED};

/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 800;
const RETRY_MILLIS: u64 = 100;
/// Limit on the attempts at one command, and on the looks at a history.
const ATTEMPTS_MAX: u32 = 200;

pub(crate) struct Holder {
    client: Client,
    path: String,
    /// True if a read has found the permit deleted since the last command.
    has_seen_expiry: bool,
}

impl Holder {
    pub(crate) fn new(client: &Client, number: usize) -> Self {
        let path = format!("/v1/entities/permit/holder-{number}");
        Self { client: client.another(FIRST_NUMBER + number), path, has_seen_expiry: false }
    }

    /// Repeats the command until it has an outcome.
    pub(crate) async fn issue(&mut self, millis: u64) -> Result<(), Violation> {
        self.client.writes += 1;
        let (path, key) = (format!("{}/issue", self.path), format!("write-{}", self.client.writes));
        let body = json!({ "millis": millis }).to_string();

        for _ in 0..ATTEMPTS_MAX {
            let answer = self.client.send("POST", &path, &[("idempotency-key", &key)], &body).await;
            if let Some(answer) = answer.ok().filter(|answer| answer.status == 200) {
                let was_expired = std::mem::take(&mut self.has_seen_expiry);
                return match answer.json().unwrap_or_default()["reply"].as_u64() {
                    Some(_) if was_expired => Err(self.broke(STAYS_EXPIRED, "is alive again for a command")),
                    Some(0) => Err(self.broke(ON_TIME, "is alive for a command after its time")),
                    _ => Ok(()),
                };
            }
            self.client.sleep(RETRY_MILLIS).await;
        }
        Err(self.broke(ON_TIME, "takes no command"))
    }

    /// Makes one linearizable read. Returns whether the permit is alive, if there is an answer.
    pub(crate) async fn read(&mut self) -> Result<Option<bool>, Violation> {
        let answer = self.client.send("GET", &self.path, &[], "").await;
        match answer.map(|answer| answer.status) {
            Ok(200) if self.has_seen_expiry => Err(self.broke(STAYS_EXPIRED, "is alive again for a read")),
            Ok(200) => Ok(Some(true)),
            Ok(410) => {
                self.has_seen_expiry = true;
                Ok(Some(false))
            }
            _ => Ok(None),
        }
    }

    /// Reads and renews the permit until `last` milliseconds. Then its timer alone must delete it.
    pub(crate) async fn work_until(mut self, last: u64) -> Result<(), Violation> {
        while !self.client.has_passed(last) {
            for _ in 0..self.client.draw(8) {
                self.client.sleep(self.client.draw(200)).await;
                self.read().await?;
            }
            let millis = 1 + self.client.draw(500);
            self.issue(millis).await?;
        }

        let path = format!("{}/events?limit=1000", self.path);
        for _ in 0..ATTEMPTS_MAX {
            self.client.sleep(RETRY_MILLIS).await;
            let Ok(answer) = self.client.send("GET", &path, &[], "").await else { continue };
            let page = answer.json().unwrap_or_default();
            if let Some(events) = page["events"].as_array().filter(|events| events.last().is_some_and(is_tombstone)) {
                return self.check_history(events);
            }
        }
        Err(self.broke(ON_TIME, "is never deleted"))
    }

    /// The event after a permit is a tombstone exactly if its time has reached the permit's.
    fn check_history(&self, events: &[Value]) -> Result<(), Violation> {
        let time_of = |value: &Value| value.as_str()?.parse::<Timestamp>().ok();
        for (event, next) in events.iter().zip(&events[1..]) {
            let has_expired =
                time_of(&event["data"]["until"]).is_some_and(|until| Some(until) <= time_of(&next["time"]));
            if has_expired != is_tombstone(next) {
                return Err(self.broke(ON_TIME, &format!("has {next} after {event}")));
            }
        }
        Ok(())
    }

    fn broke(&self, promise: &'static str, what: &str) -> Violation {
        Violation::new(promise, format!("{} {what}", self.path))
    }
}

fn is_tombstone(event: &Value) -> bool {
    event["type"] == "berth-deleted"
}
