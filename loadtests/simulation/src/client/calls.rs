//! Clients that have payers call the provider. Each payer has one client, and some are removed while they have calls.
//! The clients record what they see, and judge nothing.

use std::time::Duration;

use futures_util::future::join_all;
use serde_json::json;

use super::Client;
use crate::history::calls::{End, Life};
use crate::payer::{Fate, Order, State};

const PAYERS: u64 = 4;
/// The payers below this number are never deleted or erased.
const LASTING: u64 = 2;
/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 300;
/// Numbers of orders for each payer. Those after the last payer's are for the calls before a recovery.
const NUMBERS: u64 = 10_000;
/// Deadlines that pass before the first retry, during a failover, and after some retries.
const SHORT_MILLIS: [u64; 5] = [30, 300, 1000, 2000, 4000];
const LONG_MILLIS: u64 = 600_000;
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

impl Client {
    /// Orders calls until the run is `end` nanoseconds old, with a mean `pause` between the commands of a payer. Then waits up to
    /// `timeout` for the missing results.
    pub async fn pay_until(self, end: u64, pause: Duration, timeout: Duration) -> Vec<Life> {
        let clients =
            (0..PAYERS).map(|payer| self.another(FIRST_NUMBER + payer as usize).pay(payer, end, pause, timeout));
        join_all(clients).await.concat()
    }

    /// Has each lasting payer make a call with this fate, before the clients of the run begin.
    pub async fn pay_before_recovery(&mut self, fate: Fate) {
        for payer in 0..LASTING {
            let number = (PAYERS + fate as u64) * NUMBERS + payer;
            self.order(payer, &[Order { number, within_millis: LONG_MILLIS, fate }]).await;
        }
    }

    async fn pay(mut self, payer: u64, end: u64, pause: Duration, timeout: Duration) -> Vec<Life> {
        let (mut lives, entity) = (Vec::new(), format!("payer/{payer}"));
        while self.host.elapsed_nanos() < end {
            let orders: Vec<Order> = (0..=self.draw(2)).map(|_| self.draw_order(payer)).collect();
            self.order(payer, &orders).await;
            if payer >= LASTING && self.is_drawn(15) {
                lives.extend(self.end_life(&entity, end).await);
            }
            self.seams.spawner.sleep(Duration::from_nanos(self.draw(2 * pause.as_nanos() as u64 + 1))).await;
        }
        loop {
            let state = self.payer(&entity).await;
            if state.results.len() >= state.charges.len() || self.host.elapsed_nanos() > end + timeout.as_nanos() as u64
            {
                lives.push(Life { state, end: End::Survived });
                return lives;
            }
            self.seams.spawner.sleep(LOOK_INTERVAL).await;
        }
    }

    fn draw_order(&mut self, payer: u64) -> Order {
        self.writes += 1;
        let number = payer * NUMBERS + self.writes;
        // A step of the clocks by hours ends a call early or late.
        let (is_healed, has_no_steps) = {
            let history = self.history.lock();
            (self.host.elapsed_nanos() >= history.healed, history.resumed.is_empty())
        };
        let (within_millis, fate) = match self.draw(10) {
            0..3 if is_healed || has_no_steps => (LONG_MILLIS, Fate::Answered),
            3 if is_healed || has_no_steps => (1000, Fate::Expires),
            _ => (SHORT_MILLIS[self.draw(SHORT_MILLIS.len() as u64) as usize], Fate::Open),
        };
        Order { number, within_millis, fate }
    }

    async fn order(&mut self, payer: u64, orders: &[Order]) {
        let key = format!("order-{}", orders[0].number);
        self.tell(&format!("payer/{payer}/pay"), &key, &json!({ "orders": orders })).await;
    }

    /// Reads a payer, and deletes or erases it. Returns `None` if it cannot be deleted until the run is `end` nanoseconds old.
    async fn end_life(&mut self, entity: &str, end: u64) -> Option<Life> {
        if self.is_drawn(50) {
            return self.delete_payer(entity, end).await.map(|state| Life { state, end: End::Deleted });
        }
        let state = self.payer(entity).await;
        self.remove(&format!("{entity}?erase=true"), &format!("removal-{}", self.writes)).await;
        Some(Life { state, end: End::Erased(self.host.elapsed_nanos()) })
    }

    /// Tries until a deletion is accepted, and returns the last state. That is exact, because the deletion names its version.
    async fn delete_payer(&mut self, entity: &str, end: u64) -> Option<State> {
        let path = format!("/v1/entities/{entity}");
        while self.host.elapsed_nanos() < end {
            let read = self.send("GET", &path, &[], "").await.ok().filter(|answer| answer.status == 200);
            if let Some(found) = read.and_then(|answer| answer.json()) {
                let key = format!("removal-{}", self.host.elapsed_nanos());
                let version = format!("\"{}\"", found["version"]);
                if self.is_deleted_by(&path, &[("idempotency-key", &key), ("if-match", &version)]).await {
                    return Some(serde_json::from_value(found["state"].clone()).expect("it is a payer"));
                }
            }
            self.seams.spawner.sleep(LOOK_INTERVAL).await;
        }
        None
    }

    /// Repeats a deletion until it has an outcome.
    async fn is_deleted_by(&mut self, path: &str, headers: &[(&str, &str)]) -> bool {
        loop {
            match self.send("DELETE", path, headers, "").await.map(|answer| answer.status) {
                Ok(200 | 204) => return true,
                Ok(412 | 422) => return false,
                _ => self.seams.spawner.sleep(LOOK_INTERVAL).await,
            }
        }
    }

    async fn payer(&mut self, entity: &str) -> State {
        let state: Option<State> = serde_json::from_value(self.state(entity).await).expect("it is a payer");
        state.unwrap_or_default()
    }
}
