//! The lag that nodes state, through changes of owners and restarts.

use super::*;

/// Puts a file in the place of the cluster's folder. Returns how to undo that.
fn take_away(archive: &Path) -> impl FnOnce() {
    let (folder, away) = (archive.join(clusters(archive)[0].to_string()), archive.join("away"));
    std::fs::rename(&folder, &away).unwrap();
    std::fs::write(&folder, "").unwrap();
    move || {
        std::fs::remove_file(&folder).unwrap();
        std::fs::rename(&away, &folder).unwrap();
    }
}

/// Stops the owner of the only shard, and returns as soon as there is another.
async fn stop_owner(nodes: &mut Vec<app::Handle>, seams: &Seams) {
    let owner = nodes.iter().position(|node| !node.owned().is_empty()).unwrap();
    // It fails if the storage is away.
    drop(nodes.remove(owner).shutdown().await);
    while nodes.iter().all(|node| node.owned().is_empty()) {
        seams.spawner.sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_inherits_the_lag_while_the_storage_is_away() {
    let (seams, folder) = (Seams::simulated(5), tempfile::tempdir().unwrap());
    let mut nodes = found(&config("away", 3, 1, folder.path()), &seams).await;
    seams.spawner.sleep(Duration::from_secs(90)).await;
    let bring_back = take_away(folder.path());
    Client { nodes: &nodes, shards: 1, seams: &seams }.add("a", "1").await;
    seams.spawner.sleep(Duration::from_secs(40)).await;
    stop_owner(&mut nodes, &seams).await;
    seams.spawner.sleep(Duration::from_secs(2)).await;
    let lag = stated(&nodes, &seams).await;
    assert!((42.0..80.0).contains(&lag), "{lag}");
    bring_back();
    seams.spawner.sleep(ARCHIVED_WITHIN).await;
    assert!(stated(&nodes, &seams).await < 6.0);
    end(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_of_an_idle_shard_raises_no_alert() {
    let (seams, folder) = (Seams::simulated(6), tempfile::tempdir().unwrap());
    let mut nodes = found(&config("idle", 3, 1, folder.path()), &seams).await;
    seams.spawner.sleep(Duration::from_secs(90)).await;
    stop_owner(&mut nodes, &seams).await;
    assert!(stated(&nodes, &seams).await < 40.0);
    seams.spawner.sleep(Duration::from_secs(1)).await;
    assert!(stated(&nodes, &seams).await <= 1.0);
    end(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_does_not_reset_the_lag() {
    let (seams, folder) = (Seams::simulated(7), tempfile::tempdir().unwrap());
    let (config, disk) = (config("again", 1, 1, folder.path()), SimulatedDisk::new());
    let nodes = alone(&config, &disk, &seams).await;
    seams.spawner.sleep(ARCHIVED_WITHIN).await;
    let bring_back = take_away(folder.path());
    Client { nodes: &nodes, shards: 1, seams: &seams }.add("a", "1").await;
    let error = { nodes }.remove(0).shutdown().await.unwrap_err().to_string();
    assert!(error.contains("may lack the last writes of 1 of its shards"), "{error}");
    seams.spawner.sleep(Duration::from_secs(600)).await;
    let nodes = alone(&config, &disk, &seams).await;
    seams.spawner.sleep(Duration::from_secs(2)).await;
    assert!(stated(&nodes, &seams).await > 600.0);
    bring_back();
    seams.spawner.sleep(ARCHIVED_WITHIN).await;
    assert!(stated(&nodes, &seams).await < 6.0);
    end(nodes).await;
}
