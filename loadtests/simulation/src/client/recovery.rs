//! Clients around a lost quorum: one that makes the history that is lost, and the operator who recovers the shards.

use std::time::Duration;

use serde_json::json;

use super::Client;
use super::agenda::RELAYS;
use super::transfers::ACCOUNTS;
use crate::relay::Note;

const LOOK_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
    /// Starts transfers and sends notes that the history of the run does not know, so that the checks report any effect of them.
    /// Returns while the last ones are under way.
    pub async fn send_what_is_lost(&mut self, transfers: u64) {
        for number in 0..transfers {
            let (from, to) = (number % ACCOUNTS, (number + 1) % ACCOUNTS);
            let body = json!({ "from": format!("m{from}"), "to": format!("m{to}"), "amountCents": 1 + number });
            self.tell(&format!("transfer/lost-{number}/start"), "start", &body).await;
            let from = number % RELAYS;
            let notes: Vec<Note> =
                (0..RELAYS).map(|to| Note { number: usize::MAX, from, to, ..Note::default() }).collect();
            self.tell(&format!("relay/{from}/send"), &format!("lost-{number}"), &json!({ "notes": notes })).await;
        }
    }

    /// Reads from all shards in turn for this long, and records nothing.
    pub async fn read_all_shards(&mut self, time: Duration) {
        let until = self.host.elapsed() + time;
        for entity in super::counter_per_shard(crate::cluster::SHARDS).iter().cycle() {
            if self.host.elapsed() > until {
                return;
            }
            drop(self.send("GET", &super::path(entity), &[], "").await);
            self.sleep(1).await;
        }
    }

    /// Recovers every shard that the node at this client's address offers, until the node is ready. It may end meanwhile.
    pub async fn recover_all(&mut self) {
        while !self.send("GET", "/readyz", &[], "").await.is_ok_and(|answer| answer.status == 200) {
            self.recover_offered().await;
            self.seams.spawner.sleep(LOOK_INTERVAL).await;
        }
    }

    /// Recovers the shards that the node at this client's address offers now.
    pub async fn recover_offered(&mut self) {
        let survey = self.send("GET", "/v1/recovery", &[], "").await.ok().and_then(|answer| answer.json());
        let offered = survey.and_then(|survey| survey["shards"].as_array().cloned());
        for lost in offered.unwrap_or_default() {
            tracing::info!("{} offers {lost}", self.connections[self.current].address());
            let (Some(shard), Some(confirm)) = (lost["shard"].as_str(), lost["confirm"].as_str()) else { continue };
            let is_doubtful = shard != "system" && lost["appliedIndex"].as_u64() < lost["last"]["index"].as_u64();
            self.history.lock().derived.has_doubtful_entries |= is_doubtful;
            let body = json!({ "confirm": confirm }).to_string();
            let answer = self.send("POST", &format!("/v1/recovery/{shard}"), &[], &body).await;
            tracing::info!(
                "recovers shard {shard}: {:?}",
                answer.as_ref().map(|answer| (answer.status, answer.text()))
            );
            self.host.note(format_args!("recovers shard {shard}: {:?}", answer.map(|answer| answer.status)), &[]);
        }
    }
}
