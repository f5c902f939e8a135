//! An operator who deploys the kind `tally` again and again, and clients that use it meanwhile. Each release also has other
//! access rules for the kind `memo`. They record what they see, and judge nothing.

use std::time::Duration;

use berth_shared::views::deployment_view::DeploymentView;
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Client;
use super::http::Connection;
use crate::cluster::{ADMIN_KEY, gateway_admin_address};
use crate::history::deployments::{Command, Deployments, Release, Rules, State, Tally};

const TALLY: &str = include_str!("../../../scenarios/deployments/tally.js");
const MEMO: &str = include_str!("memo.js");
const WRITERS: usize = 2;
/// Entities of each writer. Most are idle at any deployment, and so are left to the background pass.
const TALLIES: u64 = 16;
/// Numbers of these clients begin here, above those of all others.
const FIRST_NUMBER: usize = 400;
/// The releases below this one are made before a recovery.
const FIRST_RELEASE: Release = Release { number: 10, state_version: 1, is_complete: false };
/// Longer than a gateway tries.
const PATIENCE: Duration = Duration::from_secs(45);
const PAUSE_MILLIS: u64 = 100;
/// Reads of each entity at the end that any replica may answer.
const STALE_READS: usize = 3;

impl Client {
    /// Deploys until the run is `last` nanoseconds old, with a mean `pause`, and uses the kind until `end`. Then waits up to `timeout`
    /// for the migrations, and reads all entities.
    pub async fn deploy_until(mut self, last: u64, end: u64, pause: Duration, timeout: Duration) {
        let seen = Mutex::new(Deployments::default());
        let writers = (0..WRITERS).map(|writer| self.another(FIRST_NUMBER + writer).add_until(writer, end, &seen));
        let (writers, asker) = (join_all(writers), self.another(FIRST_NUMBER + WRITERS).query_until(end, &seen));
        let sharer = self.another(FIRST_NUMBER + WRITERS + 1);
        tokio::join!(self.release_until(last, pause, &seen), writers, asker, sharer.share_memo_until(end, &seen));
        let mut seen = seen.into_inner();
        let until = self.host.elapsed() + timeout;
        loop {
            let view = self
                .ask_admin("GET", "")
                .await
                .and_then(|(_, view)| serde_json::from_value::<DeploymentView>(view).ok());
            match view {
                Some(view) if view.complete && view.is_settled() => {
                    seen.numbers = view.shards.iter().map(|shard| shard.number).collect();
                    break;
                }
                view if self.host.elapsed() > until => {
                    seen.failures.push(format!("the deployment does not settle: {view:?}"));
                    break;
                }
                _ => self.sleep(PAUSE_MILLIS).await,
            }
        }
        for command in &seen.commands {
            if !seen.tallies.contains_key(&command.id) {
                seen.tallies.insert(command.id.clone(), self.tally(&command.id).await);
            }
        }
        self.history.lock().deployments = seen;
    }

    /// Before a recovery: leaves an entity in state version 0.
    pub async fn deploy_what_survives(&mut self) {
        let _ = self.release(Release { number: 1, ..Release::default() }).await;
        self.tell("tally/early/add", "early", &json!({})).await;
    }

    /// Leaves the former members with a higher number than the recovered cluster gives to its next deployments.
    pub async fn deploy_what_is_lost(&mut self) {
        for number in 2..FIRST_RELEASE.number {
            let _ = self.release(Release { number, ..FIRST_RELEASE }).await;
        }
    }

    async fn release_until(&mut self, last: u64, pause: Duration, seen: &Mutex<Deployments>) {
        let mut next = FIRST_RELEASE;
        while next.number == FIRST_RELEASE.number || self.host.elapsed_nanos() < last {
            seen.lock().newest = next.number;
            match self.release(next).await {
                Ok(release) => seen.lock().releases.push(release),
                Err(why) => return seen.lock().failures.push(why),
            }
            next.number += 1;
            next.state_version += u64::from(self.is_drawn(40));
            self.seams.spawner.sleep(Duration::from_nanos(self.draw(2 * pause.as_nanos() as u64 + 1))).await;
        }
    }

    /// Repeats a deployment until it is accepted or refused.
    async fn release(&mut self, release: Release) -> Result<Release, String> {
        let Release { number, state_version, .. } = release;
        let rules = Rules::of(number);
        let numbers = format!("export const release = {number}, stateVersion = {state_version}, rules = '{rules:?}';");
        let modules = json!({ "tally.js": TALLY, "memo.js": MEMO, "release.js": numbers });
        let body = json!({ "modules": modules, "accept": ["memo", "tally/untried", "tally/drop/shape"] }).to_string();
        loop {
            let answer = self.ask_admin("PUT", &body).await;
            tracing::info!("deploys {release:?}: {answer:?}");
            match answer {
                Some((200, view)) => return Ok(Release { is_complete: view["complete"] == true, ..release }),
                Some((503, _)) | None => self.sleep(PAUSE_MILLIS).await,
                Some((_, problem)) => return Err(format!("{release:?} is refused: {problem}")),
            }
        }
    }

    pub(super) async fn ask_admin(&mut self, method: &str, body: &str) -> Option<(u16, Value)> {
        let address = gateway_admin_address(self.draw(self.connections.len() as u64) as usize);
        let credential = format!("Bearer {ADMIN_KEY}");
        let mut connection = Connection::new(self.seams.clone(), address);
        let answer =
            connection.send(method, "/v1/deployment", &[("authorization", &credential)], body, PATIENCE).await.ok()?;
        Some((answer.status, answer.json()?))
    }

    async fn add_until(mut self, writer: usize, end: u64, seen: &Mutex<Deployments>) {
        while self.host.elapsed_nanos() < end {
            self.sleep(PAUSE_MILLIS).await;
            let Some(known) = last_complete(seen) else { continue };
            self.writes += 1;
            let (id, key) = (format!("{writer}-{}", self.draw(TALLIES)), format!("add-{}", self.writes));
            let answer = loop {
                match self
                    .send("POST", &format!("/v1/entities/tally/{id}/add"), &[("idempotency-key", &key)], "{}")
                    .await
                {
                    Ok(answer) if !matches!(answer.status, 409 | 429 | 503 | 504) => break answer,
                    _ => self.sleep(PAUSE_MILLIS).await,
                }
            };
            match answer.json().and_then(|answer| answer["reply"]["release"].as_u64()) {
                Some(decided_by) => seen.lock().commands.push(Command { id, known, decided_by }),
                None => seen.lock().failures.push(format!("a command of tally/{id} gets {}", answer.text())),
            }
        }
    }

    async fn query_until(mut self, end: u64, seen: &Mutex<Deployments>) {
        while self.host.elapsed_nanos() < end {
            self.sleep(PAUSE_MILLIS).await;
            let consistency = if self.is_drawn(50) { "stale" } else { "linearizable" };
            let path =
                format!("/v1/entities/tally?where=shape:ge:0&include=state&partial=true&consistency={consistency}");
            let answer = self.send("GET", &path, &[], "").await.ok().filter(|answer| answer.status == 200);
            let Some(page) = answer.and_then(|answer| answer.json()) else { continue };
            let shapes =
                page["entities"].as_array().into_iter().flatten().filter_map(|found| found["state"]["shape"].as_u64());
            seen.lock().queries.push((shapes.collect(), page["unreadable"].as_u64().unwrap_or(0)));
        }
    }

    async fn tally(&mut self, id: &str) -> Tally {
        let mut tally = Tally::default();
        // The first read gives the session its position, which the others then wait for.
        for consistency in std::iter::once("linearizable").chain(["session"; STALE_READS]) {
            let state = self.state(&format!("tally/{id}?consistency={consistency}")).await;
            tally.states.extend(serde_json::from_value::<State>(state).ok());
        }
        loop {
            let answer = self.send("GET", &format!("/v1/entities/tally/{id}/events?limit=1000"), &[], "").await;
            if let Some(events) = answer.ok().and_then(|answer| answer.json()?["events"].as_array().cloned()) {
                tally.migration_events = events.iter().filter(|event| event["type"] == "berth-migrated").count();
                return tally;
            }
            self.sleep(PAUSE_MILLIS).await;
        }
    }
}

fn last_complete(seen: &Mutex<Deployments>) -> Option<u64> {
    seen.lock().releases.iter().rfind(|release| release.is_complete).map(|release| release.number)
}
