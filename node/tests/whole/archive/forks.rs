//! A cluster starts from an older copy of its disk, and leaves its archive as it is.

use super::*;

/// Archives two rounds, and returns the disk as it was after the first.
async fn older_copy(config: &Config, seams: &Seams) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let mut copies = Vec::new();
    for round in 1..=2 {
        let nodes = alone(config, &disk, seams).await;
        Client { nodes: &nodes, shards: SHARDS, seams }.count(round).await;
        end(nodes).await;
        copies.push(disk.process_killed());
    }
    copies.remove(0)
}

async fn end_unarchived(mut nodes: Vec<app::Handle>, seams: &Seams) {
    assert!(stated(&nodes, seams).await > 3600.0);
    let view = get(seams, nodes[0].admin_address(), "/v1/cluster").await;
    assert!(view.text().contains(r#""code":"cluster-rolled-back","severity":"critical""#), "{}", view.text());
    let error = nodes.remove(0).shutdown().await.unwrap_err().to_string();
    assert!(error.contains("older copies of its disks"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_older_copy_needs_a_new_archive() {
    let (seams, folders) = (Seams::simulated(55), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let [old, new] = folders.each_ref().map(|folder| config("aged", 1, SHARDS, folder.path()));
    let disk = older_copy(&old, &seams).await;
    // By the last start, the log has grown past the archive's end.
    for round in 2..=4 {
        let nodes = alone(&old, &disk, &seams).await;
        pass(2, &seams).await;
        Client { nodes: &nodes, shards: SHARDS, seams: &seams }.count(round).await;
        end_unarchived(nodes, &seams).await;
    }
    restore(reader(folders[0].path(), Restore::Latest), Restore::Latest, 2, &seams).await;

    let nodes = alone(&new, &disk, &seams).await;
    pass(10, &seams).await;
    end(nodes).await;
    restore(reader(folders[1].path(), Restore::Latest), Restore::Latest, 4, &seams).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_has_overtaken_its_archive_is_noticed() {
    let (seams, folder) = (Seams::simulated(56), tempfile::tempdir().unwrap());
    let archiving = config("aged", 1, SHARDS, folder.path());
    let (disk, mut apart) = (older_copy(&archiving, &seams).await, archiving.clone());
    apart.archive.url = None;
    let nodes = alone(&apart, &disk, &seams).await;
    for round in 2..=3 {
        Client { nodes: &nodes, shards: SHARDS, seams: &seams }.count_at_once(round).await;
    }
    end(nodes).await;

    let nodes = alone(&archiving, &disk, &seams).await;
    pass(10, &seams).await;
    end_unarchived(nodes, &seams).await;
    restore(reader(folder.path(), Restore::Latest), Restore::Latest, 2, &seams).await;
}
