//! Markers under steady erasures, with the real maintenance and a storage in memory. This measures a week of them:
//! `cargo test --workspace --lib merge::tests -- --include-ignored --nocapture`

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::ids::ClusterId;
use berth_shared::seam::Seams;
use berth_shared::telemetry::Counter;

use super::*;
use crate::folder::Folder;
use crate::objects::Cluster;
use crate::{DEFAULT_KEEP, Requests, maintain, search};

const CLUSTER: ClusterId = ClusterId(1);
const NODES: u64 = 3;
const HOUR: u64 = 3600;

/// The archive of a cluster whose nodes each erase one entity in each round.
struct Steady {
    archive: Location,
    own: Location,
    requests: Arc<Requests>,
    interval_seconds: u64,
    now_seconds: u64,
    /// The time of each entity's erasure.
    erased: BTreeMap<String, u64>,
}

impl Steady {
    async fn new(interval_seconds: u64) -> Self {
        let [get, put, list, delete] = [(); 4].map(|()| Counter::default());
        let requests = Arc::new(Requests { get, put, list, delete });
        let archive = Location::in_memory(&Seams::simulated(1)).counted(requests.clone());
        let own = archive.of_cluster(CLUSTER);
        own.put(names::CLUSTER, Cluster { shards: 3, ..Cluster::default() }, Vec::new()).await.unwrap();
        Self { archive, own, requests, interval_seconds, now_seconds: HOUR, erased: BTreeMap::new() }
    }

    async fn erase_for(&mut self, seconds: u64) {
        for _ in 0..seconds / self.interval_seconds {
            self.now_seconds += self.interval_seconds;
            for node in 0..NODES {
                let (entity, micros) = (format!("session/{node}-{}", self.now_seconds), self.now_seconds * 1_000_000);
                let marker = BTreeMap::from([(entity.clone(), micros)]);
                self.own.put(&names::marker(micros, node), marker, Vec::new()).await.unwrap();
                self.erased.insert(entity, micros);
            }
        }
    }

    async fn maintain(&self) {
        maintain(&self.archive, CLUSTER, self.now_seconds * 1_000_000, DEFAULT_KEEP).await.unwrap();
    }

    async fn markers(&self) -> Vec<String> {
        self.own.list(names::ERASURES).await.unwrap()
    }

    /// The requests with which a restore reads the markers. It must find every erasure.
    async fn requests_of_a_restore(&self) -> u64 {
        let folder = Folder::read(self.own.clone()).await.unwrap();
        let requests = || self.requests.get.value() + self.requests.list.value();
        let before = requests();
        self.assert_whole(&search::erasures(&folder, u64::MAX, &[], None).await.unwrap());
        requests() - before
    }

    fn assert_whole(&self, erasures: &Erasures) {
        for (entity, micros) in &self.erased {
            assert!(erasures.covers(entity, micros - 1) && !erasures.covers(entity, *micros), "{entity}");
        }
    }
}

/// The requests of a restore just before a run of the maintenance, when there are the most markers.
async fn requests_after(hours: u64, interval_seconds: u64, is_maintained: bool) -> u64 {
    let mut steady = Steady::new(interval_seconds).await;
    for _ in 0..hours {
        if is_maintained {
            steady.maintain().await;
        }
        steady.erase_for(HOUR).await;
    }
    steady.requests_of_a_restore().await
}

#[tokio::test(start_paused = true)]
async fn a_restore_reads_single_markers_of_only_two_hours() {
    let (hours, hourly) = (30, NODES * HOUR / 300);
    assert!(requests_after(hours, 300, false).await > hours * hourly);
    assert!(requests_after(hours, 300, true).await <= 2 * hourly + hours);
}

#[tokio::test(start_paused = true)]
#[ignore = "writes a week of markers"]
async fn a_restore_after_a_week_reads_few_markers() {
    let (hours, interval) = (DEFAULT_KEEP.as_secs() / HOUR, crate::DEFAULT_INTERVAL.as_secs());
    let (single, merged) = (requests_after(hours, interval, false).await, requests_after(hours, interval, true).await);
    println!("after a week of {NODES} nodes, markers cost a restore {single} requests unmerged, and {merged} merged");
    assert!(merged < 5000);
}

#[tokio::test(start_paused = true)]
async fn replaced_markers_outlast_a_restore_that_has_listed_them() {
    let mut steady = Steady::new(300).await;
    steady.erase_for(HOUR).await;
    let listed = steady.markers().await;

    // Another node takes over, and maintains the archive again at once.
    for _ in 0..2 {
        steady.maintain().await;
        steady.now_seconds += 60;
    }
    let mut erasures = Erasures::default();
    assert!(erasures.read(&steady.own, listed).await.unwrap().is_empty());
    steady.assert_whole(&erasures);

    steady.now_seconds += HOUR;
    steady.maintain().await;
    assert_eq!(steady.markers().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_restore_finds_the_merged_marker() {
    let mut steady = Steady::new(300).await;
    steady.erase_for(HOUR).await;
    let (listed, mut erasures) = (steady.markers().await, Erasures::default());
    for _ in 0..2 {
        steady.maintain().await;
        steady.now_seconds += HOUR;
    }

    assert!(erasures.read_all(&steady.own, listed, "").await.unwrap().is_empty());
    steady.assert_whole(&erasures);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_marker_is_not_replaced() {
    let mut steady = Steady::new(300).await;
    steady.erase_for(HOUR / 2).await;
    let damaged = names::marker(steady.now_seconds * 1_000_000, 99);
    steady.own.put(&damaged, "no marker", Vec::new()).await.unwrap();
    steady.erase_for(HOUR / 2).await;
    for _ in 0..2 {
        steady.maintain().await;
        steady.now_seconds += HOUR;
    }

    let markers = steady.markers().await;
    assert!(markers.len() == 2 && markers.contains(&damaged), "{markers:?}");
    let folder = Folder::read(steady.own.clone()).await.unwrap();
    assert!(
        search::erasures(&folder, u64::MAX, &[], Some(HOUR * 1_000_000)).await.is_err(),
        "an earlier time is still refused"
    );
}

#[tokio::test(start_paused = true)]
async fn the_ledger_keeps_its_form() {
    let mut steady = Steady::new(300).await;
    steady.erase_for(HOUR).await;
    let first = steady.markers().await.remove(0);
    steady.maintain().await;

    // Earlier releases read only the header.
    let (passes, body): (serde_json::Value, _) = steady.own.get(names::REWRITTEN).await.unwrap();
    let replaced: BTreeMap<String, u64> = serde_json::from_slice(&body).unwrap();
    assert_eq!((passes[&first].as_str(), replaced[&first]), (Some("both"), 7_200_000_000));
    let merged = steady.markers().await.into_iter().find(|name| !replaced.contains_key(name)).unwrap();
    assert!(merged.starts_with("erasures/00000001ad274800-"), "{merged}");
    assert_eq!(passes[&merged], serde_json::json!({ "first": 7_200_000_000_u64 }));
}
