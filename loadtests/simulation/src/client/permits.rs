//! The holders of [permits](crate::permit). Each id has one holder, so only its own commands can bring its permit back.

use berth_node::entity::Timestamp;
use serde_json::{Value, json};

use super::Client;
use crate::firm;
use crate::history::Violation;
use crate::payer::{Fate, Order};
use crate::permit::{KEEPS_RESULTS, ON_TIME, STAYS_EXPIRED};

/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 800;
const RETRY_MILLIS: u64 = 100;
/// Limit on the attempts at one command, and on the looks at a history.
const ATTEMPTS_MAX: u32 = 200;
/// The numbers of a holder's orders. They lie among those of firms, which the checks of payers leave out.
const ORDERS_MAX: u64 = 1000;

pub(crate) struct Holder {
    client: Client,
    path: String,
    /// True if a read has found the permit deleted since the last command.
    has_seen_expiry: bool,
    /// Set if its permits make calls: the number of its last order.
    last_order: Option<u64>,
}

impl Holder {
    pub(crate) fn new(client: &Client, number: usize) -> Self {
        let path = format!("/v1/entities/permit/holder-{number}");
        Self { client: client.another(FIRST_NUMBER + number), path, has_seen_expiry: false, last_order: None }
    }

    /// A holder half of whose permits make a call, and would expire before its result.
    pub(crate) fn paying(client: &Client, number: usize) -> Self {
        Self { last_order: Some(firm::FIRST_NUMBER + ORDERS_MAX * number as u64), ..Self::new(client, number) }
    }

    /// Repeats the command until it has an outcome.
    pub(crate) async fn issue(&mut self, millis: u64, order: Option<Order>) -> Result<(), Violation> {
        self.client.writes += 1;
        let (path, key) = (format!("{}/issue", self.path), format!("write-{}", self.client.writes));
        let body = json!({ "millis": millis, "order": order }).to_string();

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

    /// Reads and renews the permit until `last` milliseconds. Then its timer alone must delete it. Returns the number of results
    /// that have held an expiry back.
    pub(crate) async fn work_until(mut self, last: u64) -> Result<usize, Violation> {
        while !self.client.has_passed(last) {
            for _ in 0..self.client.draw(8) {
                self.client.sleep(self.client.draw(200)).await;
                self.read().await?;
            }
            let order = self.draw_order();
            let millis = 1 + self.client.draw(if order.is_some() { 20 } else { 500 });
            self.issue(millis, order).await?;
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

    fn draw_order(&mut self) -> Option<Order> {
        let number = self.last_order.as_mut().filter(|_| self.client.draw(2) == 0)?;
        *number += 1;
        Some(Order { number: *number, within_millis: 100 + self.client.draw(1000), fate: Fate::Open })
    }

    /// An event is a tombstone exactly if its time has reached the permit's, and no call is pending. Returns the number of results
    /// that have come after the permit's time.
    fn check_history(&self, events: &[Value]) -> Result<usize, Violation> {
        let time_of = |value: &Value| value.as_str()?.parse::<Timestamp>().ok();
        let (mut until, mut pending_calls, mut late_results) = (None, 0, 0);

        for event in events {
            let is_overdue = until.is_some() && until <= time_of(&event["time"]);
            if is_tombstone(event) && pending_calls > 0 {
                return Err(self.broke(KEEPS_RESULTS, &format!("has {event} while it waits for a call")));
            }
            if is_tombstone(event) != (is_overdue && pending_calls == 0) {
                return Err(self.broke(ON_TIME, &format!("has {event}, and was issued until {until:?}")));
            }

            if event["type"] == "charged" {
                pending_calls = u64::saturating_sub(pending_calls, 1);
                late_results += usize::from(is_overdue);
            } else {
                until = time_of(&event["data"]["until"]);
                pending_calls += event["data"]["calls"].as_u64().unwrap_or(0);
            }
        }
        Ok(late_results)
    }

    fn broke(&self, promise: &'static str, what: &str) -> Violation {
        Violation::new(promise, format!("{} {what}", self.path))
    }
}

fn is_tombstone(event: &Value) -> bool {
    event["type"] == "berth-deleted"
}
