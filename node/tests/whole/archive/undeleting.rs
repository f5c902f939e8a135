//! An earlier release would take the summary of an undeletion for the beginning of a history, so a restore must keep it out.

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::protocol::message::Request as Asked;
use berth_shared::protocol::peer::Versions;
use berth_shared::views::undeletion_view::{Ask, Stage};

use super::routed::{IDS, Routed, key};
use super::*;

/// Deletes counters in all shards, perhaps undeletes them, and loses the cluster.
async fn lose_deleted(archive: &Path, undeletes: bool, seams: &Seams) {
    let nodes = found(&config("lost", 1, SHARDS, archive), seams).await;
    let client = Routed { nodes: &nodes, seams };
    seams.spawner.sleep(ARCHIVED_WITHIN).await;
    client.count(1).await;

    for id in (0..IDS).map(|id| id.to_string()) {
        let (entity, call) = (key("counter", &id), Call::new("counter", &id, "", "", "deletion"));
        let delete = async |caller: &Caller, _| caller.delete(&call).await.ok();
        assert!(matches!(decode(&client.ask(&entity, delete).await), Response::Executed(_)));

        let undelete = async |caller: &Caller, shard| {
            let question = Ask { entity: entity.as_str().to_owned(), confirm: undeletes, ..Ask::default() };
            caller.request(&Asked::Undelete { shard, principal: "key:ann", ask: question }).await.ok()
        };
        match decode(&client.ask(&entity, undelete).await) {
            Response::Undeletion(view) => assert_eq!(view.stage == Stage::Undeleted, undeletes),
            other => panic!("{other:?}"),
        }
    }
    seams.spawner.sleep(ARCHIVED_WITHIN).await;
    end(nodes).await;
}

/// Restores with an older founder, which holds the cluster version back. Then starts the older program on another founder's disk.
async fn roll_back_restored(archive: &Path, shards: u16, seams: &Seams) -> Result<(), String> {
    let mut new = config(&format!("of-{shards}"), 3, shards, archive);
    (new.archive.restore_from, new.archive.restore) = (new.archive.url.take(), Some(Restore::Latest));
    let mut old = new.clone();
    old.peer.versions = Versions { oldest: ClusterVersion::FIRST.0, newest: ClusterVersion::UNDELETION.0 - 1 };

    let (disk, seeds) = (SimulatedDisk::new(), &new.cluster.seeds);
    let nodes = vec![
        start(&new, &seeds[0], &disk, seams).await,
        start(&new, &seeds[1], &SimulatedDisk::new(), seams).await,
        start(&old, &seeds[2], &SimulatedDisk::new(), seams).await,
    ];
    seams.spawner.sleep(ARCHIVED_WITHIN).await;
    for node in nodes {
        // The older node may have ended with an error, because the others refuse it.
        drop(node.shutdown().await);
    }

    let rolled_back = start_node(old, Registry::shipped(), Arc::new(disk), seams).await;
    drop(rolled_back.map_err(|error| error.to_string())?.shutdown().await);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn restored_undeletions_forbid_a_rollback() {
    let (seams, archive) = (Seams::simulated(1), TempDir::new().unwrap());
    lose_deleted(archive.path(), true, &seams).await;
    for shards in [SHARDS, SHARDS + 1] {
        let error = roll_back_restored(archive.path(), shards, &seams).await.unwrap_err();
        assert!(error.contains("version 21"), "{shards} shards: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn restored_deletions_allow_a_rollback() {
    let (seams, archive) = (Seams::simulated(1), TempDir::new().unwrap());
    lose_deleted(archive.path(), false, &seams).await;
    roll_back_restored(archive.path(), SHARDS, &seams).await.unwrap();
}
