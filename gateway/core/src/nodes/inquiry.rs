//! Asks nodes for shard owners when the gateway's map may be stale. Owners push changes themselves, so this only repairs lost
//! pushes, and drops owners that are [denied](super::denials). All waiting requests share one inquiry.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use berth_shared::protocol::message::{Request, Response};
use berth_shared::protocol::peer::{self, Client};
use berth_shared::protocol::shard_map::ShardOwner;
use berth_shared::round_trip::TimeLimit;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::denials::Denials;
use super::{Change, Connections};

/// Minimum time between two inquiries.
const INQUIRY_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit of an inquiry.
const INQUIRY_TIME: TimeLimit = TimeLimit::from_millis(500).plus_trips(2);
/// Nodes asked per inquiry. The next inquiry asks others.
const ASKED_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Inquiry {
    running: AtomicBool,
    /// Start of the last inquiry in nanoseconds of the boot clock; 0 before the first.
    began: AtomicU64,
    /// Rotation through the nodes, [`ASKED_MAX`] per inquiry.
    turn: AtomicUsize,
    denials: Mutex<Denials>,
}

impl Connections {
    /// Asks nodes for shard owners in the background, unless an inquiry is running or has just begun.
    pub(super) fn inquire(&self) {
        let now = self.seams.clock.now();
        let began = self.inquiry.began.load(Ordering::Relaxed);
        let just_done = began != 0 && now.0.saturating_sub(began) < INQUIRY_INTERVAL.as_nanos() as u64;
        if just_done || self.inquiry.running.swap(true, Ordering::AcqRel) {
            return;
        }
        self.inquiry.began.store(now.0.max(1), Ordering::Relaxed);
        let Some(connections) = self.this.upgrade() else { return };
        self.seams.spawner.spawn(async move {
            connections.ask_around().await;
            connections.inquiry.running.store(false, Ordering::Release);
        });
    }

    async fn ask_around(&self) {
        let Ok(request) = peer::encode(&Request::Owners) else { return };
        let deadline = self.seams.clock.now() + self.seams.time(INQUIRY_TIME);
        let mut clients = self.connected_clients();
        let turn = self.inquiry.turn.fetch_add(ASKED_MAX, Ordering::Relaxed);
        if clients.len() > ASKED_MAX {
            let first = turn % clients.len();
            clients.rotate_left(first);
            clients.truncate(ASKED_MAX);
        }
        let asked = clients.iter().map(|client| async {
            let answer = client.call(request.clone(), deadline).await.ok()?;
            let Ok(Response::Owners { shards, owners }) = peer::decode(&answer) else { return None };
            // Each response is processed as it arrives, so that a stopped node delays only itself.
            self.drop_denied(client.address(), &owners);
            self.take_in_owners(client.address(), shards, owners);
            Some(())
        });
        join_all(asked).await;
    }

    /// Takes all owners that the node at `from` knows, and drops those that have been denied for long enough.
    pub(super) fn drop_denied(&self, from: &str, named: &[ShardOwner]) {
        self.change(|snapshot| {
            let is_reachable = |address: &str| snapshot.line(address).is_some_and(|line| line.version().is_some());
            let now = self.seams.clock.now();
            let mut denied = self.inquiry.denials.lock().hear((from, named), &snapshot.table, is_reachable, now);
            denied.retain(|owner| Arc::make_mut(&mut snapshot.table).forget(owner));
            if denied.is_empty() {
                return Change::Nothing;
            }

            tracing::info!(node = %from, shards = denied.len(), "forgetting owners that a node keeps denying");
            self.metrics.map_changes.increment();
            Change::Owners(denied.iter().map(|owner| owner.shard).collect())
        });
    }

    pub(super) fn connected_clients(&self) -> Vec<Client> {
        let snapshot = self.snapshot.load();
        snapshot.clients.values().filter(|client| client.peer().is_some()).cloned().collect()
    }
}
