//! A client that moves money between accounts of its own while everything fails. Each transfer sends messages between three
//! entities. At the end all have ended, and the accounts have what the completed ones say: every message had one effect.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::Client;
use crate::history::Violation;

pub(crate) const MESSAGES_PASS: &str = "messages pass while a fault lasts";

pub(super) const ACCOUNTS: u64 = 4;
const PAID_IN_CENTS: i64 = 10_000;
/// Enough transfers to cross nearly every link between three shards, and the time limit for all of them.
const CROSSING: u64 = 12;
const CROSSING_TIME: Duration = Duration::from_millis(4500);

impl Client {
    /// Opens the accounts and pays money in. A repetition has no effect.
    pub async fn open_transfer_accounts(&mut self) {
        for account in 0..ACCOUNTS {
            self.tell(&format!("account/m{account}/open"), "opened", &json!({})).await;
            self.tell(&format!("account/m{account}/deposit"), "paid-in", &json!({ "amountCents": PAID_IN_CENTS }))
                .await;
        }
    }

    /// Starts transfers until the run is `end` nanoseconds old, with a mean `pause` between them. Gives them `timeout` to end,
    /// and returns what is wrong then.
    pub async fn transfer_until(&mut self, end: u64, pause: Duration, timeout: Duration) -> Vec<String> {
        self.open_transfer_accounts().await;
        let mut started = 0;
        while self.host.is_before(end) {
            let (from, to) = (self.draw(ACCOUNTS), self.draw(ACCOUNTS + 1));
            // The last receiver has no account, and some amounts are more than there is.
            let body =
                json!({ "from": format!("m{from}"), "to": format!("m{to}"), "amountCents": 1 + self.draw(6000) });
            if from != to {
                self.tell(&format!("transfer/{started}/start"), "start", &body).await;
                started += 1;
            }
            let pause = self.draw(2 * pause.as_nanos() as u64 + 1);
            self.seams.spawner.sleep(Duration::from_nanos(pause)).await;
        }
        self.check(started, timeout).await
    }

    /// Starts transfers from accounts that do not exist. Each is refused once a message has gone to its account and back.
    pub async fn transfer_in_time(mut self) -> Result<(), Violation> {
        let (spawner, mut ended) = (self.seams.spawner, 0);
        let transfers = async {
            for number in 0..CROSSING {
                let body = json!({ "from": format!("x{number}"), "to": "nobody", "amountCents": 1 });
                self.tell(&format!("transfer/x{number}/start"), "start", &body).await;
            }
            while ended < CROSSING {
                match self.state(&format!("transfer/x{ended}")).await["phase"] == "refused" {
                    true => ended += 1,
                    false => self.sleep(100).await,
                }
            }
        };

        let result = spawner.timeout(CROSSING_TIME, transfers).await;
        result.ok_or_else(|| {
            Violation::new(MESSAGES_PASS, format!("transfer x{ended} has not ended in {CROSSING_TIME:?}"))
        })
    }

    /// Repeats a command until it is answered.
    pub(super) async fn tell(&mut self, path: &str, key: &str, body: &Value) {
        let (path, body) = (format!("/v1/entities/{path}"), body.to_string());
        while !matches!(self.send("POST", &path, &[("idempotency-key", key)], &body).await, Ok(told) if told.status == 200)
        {
            self.seams.spawner.sleep(Duration::from_millis(100)).await;
        }
    }

    /// Repeats a read until it is answered. Null if there is no such entity.
    pub(super) async fn state(&mut self, entity: &str) -> Value {
        loop {
            if let Ok(answer) = self.send("GET", &format!("/v1/entities/{entity}"), &[], "").await
                && let Some(found) = answer.json().filter(|_| matches!(answer.status, 200 | 404 | 410))
            {
                return found["state"].clone();
            }
            self.seams.spawner.sleep(Duration::from_millis(100)).await;
        }
    }

    async fn check(&mut self, started: u64, timeout: Duration) -> Vec<String> {
        let deadline = self.host.elapsed_nanos() + timeout.as_nanos() as u64;
        let mut expected: BTreeMap<String, i64> = (0..ACCOUNTS).map(|m| (format!("m{m}"), PAID_IN_CENTS)).collect();
        for number in 0..started {
            let state = loop {
                let state = self.state(&format!("transfer/{number}")).await;
                if matches!(state["phase"].as_str(), Some("completed" | "refused")) {
                    break state;
                }
                if self.host.elapsed_nanos() > deadline {
                    return vec![format!("transfer {number} has not ended: {state}")];
                }
                self.seams.spawner.sleep(Duration::from_millis(100)).await;
            };
            if state["phase"] == "completed" {
                let cents = state["amountCents"].as_i64().unwrap_or_default();
                for (account, change) in [(&state["from"], -cents), (&state["to"], cents)] {
                    *expected.entry(account.as_str().unwrap_or_default().to_owned()).or_default() += change;
                }
            }
        }
        let mut wrong = Vec::new();
        for (account, cents) in expected {
            let found = self.state(&format!("account/{account}")).await["balanceCents"].clone();
            if found != cents {
                wrong.push(format!("account {account} has {found} cents, and {cents} by its transfers"));
            }
        }
        wrong
    }
}
