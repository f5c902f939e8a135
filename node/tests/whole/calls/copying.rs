//! A copy of a cluster touches nothing outside itself until it is released, whereas a restore after a loss needs no such step.

#![expect(clippy::disallowed_methods, reason = "lists and copies the folders of an archive")]

use std::path::{Path, PathBuf};

use berth_node::archive::{KeyFiles, Location, choose};
use berth_node::config::Restore;

use super::*;

/// Longer than any restore waits for a sign of life.
const WATCH_SECONDS: u64 = 75;

/// A cluster with a feed that restores `from` and archives to `url`. It has not started. Each needs a seed of its own.
async fn prepared(seed: u64, nodes: usize, from: Option<&Path>, url: Option<&Path>) -> Shop {
    let text = |path: &Path| path.display().to_string();
    let configure = |config: &mut Config| {
        config.feed.kinds = vec!["*".to_owned()];
        config.cluster.id = Some("shop".to_owned());
        (config.archive.restore_from, config.archive.url) = (from.map(text), url.map(text));
        config.archive.forced_watch_max = None;
    };
    Shop::build(seed, nodes, configure).await
}

impl Shop {
    async fn begin(&mut self) {
        self.cluster.launch().await;
        for _ in 0..WATCH_SECONDS {
            if !self.cluster.running().all(berth_node::app::Handle::is_ready) {
                self.pass(1).await;
            }
        }
        self.cluster.ready().await;
        self.cluster.launch_gateways().await;
        self.pass(6).await;
    }

    fn configure(&mut self, change: impl Fn(&mut Config)) {
        self.cluster.machines.iter_mut().for_each(|machine| change(&mut machine.config));
    }

    async fn sync(&self, group: &str, member: &str) -> Answer {
        let (path, body) = (
            format!("/v1/entities/berth-consumer/{group}/sync"),
            json!({ "member": member, "filter": {}, "from": "start" }),
        );
        self.cluster.ask("POST", &path, &[("content-type", "application/json")], &body.to_string()).await
    }

    /// Checks groups in all shards, and the finding.
    async fn assert_held(&self, is_held: bool) {
        for group in ids(12) {
            let answer = self.sync(&group, "worker").await;
            let names_remedy = answer.text().contains("`berth calls release`");
            assert_eq!((answer.status, names_remedy), if is_held { (503, true) } else { (200, false) }, "{answer:?}");
        }
        assert_eq!(self.admin("GET", "/v1/cluster").await.text().contains("copy-held"), is_held);
    }

    /// Starts the first node while a file stands in the place of its folder, and makes a call. Returns the status of a group's sync.
    async fn run_without(&mut self, folder: &Path, id: &str) -> u16 {
        let away = folder.with_file_name("away");
        std::fs::rename(folder, &away).unwrap();
        std::fs::write(folder, "").unwrap();
        self.cluster.run(0).await.unwrap();
        self.cluster.ready().await;
        self.call(id, json!({})).await;
        self.pass(12).await;
        let status = self.sync(id, "worker").await.status;

        std::fs::remove_file(folder).unwrap();
        std::fs::rename(away, folder).unwrap();
        self.pass(10).await;
        status
    }

    /// Starts the first node, and returns the error that ends it.
    async fn refusal(&mut self) -> String {
        self.cluster.launch().await;
        self.pass(WATCH_SECONDS).await;
        self.cluster.machines[0].node.take().unwrap().shutdown().await.unwrap_err().to_string()
    }
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

fn folders(archive: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(archive).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_an_idle_cluster_is_held_until_released() {
    let archive = tempfile::tempdir().unwrap();
    let mut original = prepared(1, 1, None, Some(archive.path())).await;
    let mut copy = prepared(2, 3, Some(archive.path()), None).await;
    original.begin().await;
    original.pass(20).await;
    copy.begin().await;
    copy.call("a", json!({})).await;
    copy.assert_held(true).await;
    assert_eq!(copy.sync("repaired", "operator-1").await.status, 200);
    for cluster in [&original, &copy] {
        assert!(!cluster.admin("GET", "/v1/cluster").await.text().contains("archive-taken-over"));
    }

    // Neither a split, nor a restart, nor the end of the original releases it.
    original.cluster.shutdown().await;
    let split = json!({ "to": 6, "confirm": true }).to_string();
    assert!(copy.cluster.ask_node(0, "POST", "/v1/cluster/split", &split).await.status < 300);
    copy.pass(8).await;
    copy.cluster.stop(0).await;
    copy.cluster.run(0).await.unwrap();
    copy.cluster.ready().await;
    copy.pass(3).await;
    copy.assert_held(true).await;
    assert_eq!(copy.provider.counts(), (0, 0));

    assert_eq!(copy.admin("POST", "/v1/calls/release").await.json()["heldShards"], 0);
    copy.pass(2).await;
    copy.assert_held(false).await;
    assert_eq!(copy.provider.counts(), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_copy_never_shares_a_running_archive() {
    let archive = tempfile::tempdir().unwrap();
    let url = Some(archive.path());
    let [mut lost, mut running, mut drill, mut earlier] = [
        prepared(1, 1, None, url).await,
        prepared(2, 1, None, url).await,
        prepared(3, 1, None, url).await,
        prepared(4, 1, None, url).await,
    ];
    lost.begin().await;
    let then = Timestamp::from_micros(lost.cluster.seams.clock.wall_micros());
    lost.pass(5).await;
    lost.cluster.shutdown().await;
    running.begin().await;
    assert!(running.admin("GET", "/v1/cluster").await.text().contains("has taken over that archive"));

    // The second reads a cluster that has ended, but would write beside its successor.
    earlier.configure(|config| config.archive.restore = Some(Restore::Time(then)));
    for copy in [&mut drill, &mut earlier] {
        let error = copy.refusal().await;
        assert!(error.contains("still runs") && error.contains("archive.restore_from"), "{error}");
        assert_eq!(folders(archive.path()).len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_successor_of_a_running_cluster_is_refused() {
    let archive = tempfile::tempdir().unwrap();
    let mut running = prepared(1, 1, None, Some(archive.path())).await;
    let mut successor = prepared(2, 1, Some(archive.path()), None).await;
    running.begin().await;

    successor.configure(|config| config.archive.successor = true);
    let error = successor.refusal().await;
    assert!(error.contains("cannot be its successor"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_declared_copy_never_shares_a_stopped_archive() {
    let (archive, bucket) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let url = Some(archive.path());
    let mut stopped = prepared(1, 1, None, url).await;
    stopped.begin().await;
    stopped.cluster.shutdown().await;
    copy_folder(archive.path(), bucket.path());

    for from in [None, url, Some(bucket.path())] {
        let mut copy = prepared(2, 1, from, url).await;
        copy.configure(|config| config.archive.copy = true);
        let error = copy.refusal().await;
        assert!(error.contains("is a copy, so it must not write"), "{error}");
        assert_eq!(folders(archive.path()).len(), 1);
    }
}

/// The hold on calls is stored as release 0.4.0 stored it, so this also stands for the upgrade of a cluster that it restored.
#[tokio::test(start_paused = true)]
async fn a_restore_after_a_loss_holds_no_group() {
    let archive = tempfile::tempdir().unwrap();
    let mut lost = prepared(1, 1, None, Some(archive.path())).await;
    let left = tempfile::tempdir().unwrap();
    let mut elsewhere = prepared(2, 1, Some(archive.path()), None).await;
    elsewhere.configure(|config| config.archive.successor = true);
    let in_place = prepared(3, 1, None, Some(left.path())).await;
    lost.begin().await;
    // The archive as a crash would have left it, and as an orderly stop leaves it.
    copy_folder(archive.path(), left.path());
    lost.cluster.shutdown().await;

    for mut restored in [in_place, elsewhere] {
        restored.begin().await;
        restored.assert_held(false).await;
        assert_eq!(restored.admin("GET", "/v1/calls").await.json()["heldShards"], 3);
        restored.cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_stopped_cluster_stays_held_through_its_own_restores() {
    let (archive, own) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut ended = prepared(1, 1, None, Some(archive.path())).await;
    let mut copy = prepared(2, 3, Some(archive.path()), Some(own.path())).await;
    let same_shards = prepared(3, 1, None, Some(own.path())).await;
    let mut other_shards = prepared(4, 1, None, Some(own.path())).await;
    ended.begin().await;
    ended.cluster.shutdown().await;

    // One founder that does not call it a successor is enough.
    copy.configure(|config| config.archive.successor = true);
    copy.cluster.machines[1].config.archive.successor = false;
    other_shards.configure(|config| config.cluster.shards = Some(5));
    for mut held in [copy, same_shards, other_shards] {
        held.configure(|config| config.archive.release_calls = true);
        held.begin().await;
        held.assert_held(true).await;
        held.cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_cluster_is_held_until_it_is_chosen() {
    let archive = tempfile::tempdir().unwrap();
    let (mut old, mut new) =
        (prepared(1, 1, None, Some(archive.path())).await, prepared(2, 1, None, Some(archive.path())).await);
    old.begin().await;
    let folder = folders(archive.path()).remove(0);

    // An archive that cannot be used holds nothing.
    old.cluster.stop(0).await;
    assert_eq!(old.run_without(&folder, "a").await, 200);
    assert_eq!(old.provider.counts(), (1, 1));

    old.cluster.stop(0).await;
    new.begin().await;
    new.cluster.shutdown().await;
    old.cluster.run(0).await.unwrap();
    old.cluster.ready().await;
    old.call("b", json!({})).await;
    old.pass(12).await;
    assert!(old.sync("b", "worker").await.text().contains("has replaced this one"));

    // Nor does it end a hold.
    old.cluster.stop(0).await;
    assert_eq!(old.run_without(&folder, "c").await, 503);
    assert_eq!(old.provider.counts(), (1, 1));

    let named = Location::open(folder.to_str().unwrap(), KeyFiles::default(), &old.cluster.seams).await.unwrap();
    choose(&named, true).await.unwrap();
    old.call("d", json!({})).await;
    old.pass(15).await;
    assert_eq!(old.sync("b", "worker").await.status, 200);
    assert!(old.provider.counts().0 > 1);
}
