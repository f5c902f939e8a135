//! What the scripts of directed plans need of a client, and the operator who splits the shards.

use std::time::Duration;

use berth_shared::seam::Seams;
use serde_json::json;

use super::Client;
use super::http::Connection;
use crate::check::splits::COMPLETES;
use crate::history::Violation;

/// Pause after a request to split was refused or not answered.
const RETRY_MILLIS: u64 = 100;

impl Client {
    /// Sends further requests to `address`. The session token stays.
    pub fn connect(&mut self, address: String) {
        self.current = self.connections.iter().position(|known| known.address() == address).unwrap_or_else(|| {
            self.connections.push(Connection::new(self.seams.clone(), address));
            self.connections.len() - 1
        });
    }

    pub fn seams(&self) -> &Seams {
        &self.seams
    }

    /// Replaces the session token, and returns the former one.
    pub fn replace_token(&mut self, token: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.token, token)
    }

    pub async fn sleep(&self, millis: u64) {
        self.seams.spawner.sleep(Duration::from_millis(millis)).await;
    }

    /// Sleeps until `millis` after the clients began.
    pub async fn sleep_until(&self, millis: u64) {
        let until = self.history.lock().begun + Duration::from_millis(millis);
        self.seams.spawner.sleep(until.saturating_sub(self.host.elapsed())).await;
    }

    /// Asks these admin addresses in turn for `to` shards until one accepts, or fails after `patience`. After a recovery, only
    /// the answer of the `survivor` binds the cluster, because former members may still make plans of their own.
    pub async fn split(
        &mut self,
        to: u16,
        admins: &[String],
        survivor: Option<&str>,
        patience: Duration,
    ) -> Result<(), Violation> {
        let (until, before) = (self.host.elapsed() + patience, self.current);
        self.history.lock().splits.ask(to);
        let body = json!({ "to": to, "confirm": true }).to_string();
        let mut admins = admins.iter().cycle();
        loop {
            let admin = admins.next().expect("a cluster has nodes");
            self.connect(admin.clone());
            let patience = Duration::from_secs(1);
            let connection = &mut self.connections[self.current];
            let headers = [("content-type", "application/json")];
            let answer = connection.send("POST", "/v1/cluster/split", &headers, &body, patience).await;
            self.current = before;
            let said = answer.as_ref().map(|answer| (answer.status, answer.text()));
            tracing::info!("asks for {to} shards: {said:?}");
            // An operator who has asked for more meanwhile makes this request pointless.
            if said.as_ref().is_ok_and(|(status, _)| (200..300).contains(status))
                || self.history.lock().splits.accepted >= to
            {
                if survivor.is_none_or(|survivor| survivor == admin) {
                    self.history.lock().splits.accept(to);
                }
                return Ok(());
            }
            if self.host.elapsed() > until {
                return Err(Violation::new(COMPLETES, format!("the request for {to} shards still gets {said:?}")));
            }
            self.sleep(RETRY_MILLIS).await;
        }
    }
}
