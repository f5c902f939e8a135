//! A node starts from an older copy of its disk while the whole cluster restarts.

use std::time::Duration;

use berth_node::app::Handle;
use berth_node::journal::{self, Journal};
use berth_shared::ids::{LogId, ShardId};
use berth_shared::process::config::ByteSize;

use super::cluster::{Cluster, IDS, SHARDS};
use super::damage::recover_all;
use crate::support::findings_in;

async fn write_all(cluster: &Cluster, key: &str) {
    for id in IDS {
        cluster.add(id, key).await.unwrap();
    }
    cluster.pass(6).await;
}

async fn notices(cluster: &Cluster) -> String {
    findings_in(&cluster.view(0).await)
}

#[tokio::test(start_paused = true)]
async fn the_copy_is_named_and_an_ordinary_restart_is_not() {
    for is_copy in [false, true] {
        let mut cluster = Cluster::start(3, |_| {}).await;
        let (copy, node) = (cluster.machines[2].disk.process_killed(), cluster.node(2).node);
        write_all(&cluster, "first").await;
        for place in 0..3 {
            cluster.stop(place).await;
        }
        if is_copy {
            cluster.machines[2].disk = copy;
        }
        for place in 0..3 {
            cluster.run(place).await.unwrap();
        }
        write_all(&cluster, "second").await;
        assert_eq!(notices(&cluster).await.contains(&format!("node {node} lacked acknowledged data")), is_copy);
    }
}

/// Only the stopped second node has the third write to each entity. The first runs on a copy with one write, and the third has two.
async fn beside_a_lagging_voter() -> Cluster {
    let mut cluster = Cluster::start(3, |_| {}).await;
    write_all(&cluster, "copied").await;
    let copy = cluster.machines[0].disk.process_killed();
    write_all(&cluster, "marked").await;
    cluster.stop(2).await;
    write_all(&cluster, "at risk").await;
    cluster.shutdown().await;

    cluster.machines[0].disk = copy;
    for place in [0, 2] {
        cluster.run(place).await.unwrap();
    }
    expect_wait(&cluster).await;
    cluster
}

async fn expect_wait(cluster: &Cluster) {
    cluster.pass(12).await;
    assert!(cluster.running().all(|node| node.owned().is_empty()), "nobody is elected");
    assert_eq!(cluster.findings(2, "older-copy-waits").await.len(), 1);
}

async fn names_a_recovery(cluster: &Cluster, place: usize) -> bool {
    cluster.view(place).await["findings"].to_string().contains("berth recover")
}

async fn expect_versions(cluster: &Cluster, key: &str, version: u64) {
    for id in IDS {
        assert_eq!(cluster.add(id, key).await, Ok(version), "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_copy_votes_only_once_it_is_confirmed() {
    let mut cluster = beside_a_lagging_voter().await;

    // By now the third node has replaced its mark, so the first must remember.
    cluster.stop(0).await;
    cluster.run(0).await.unwrap();
    expect_wait(&cluster).await;

    cluster.run(1).await.unwrap();
    cluster.ready().await;
    expect_versions(&cluster, "confirmed", 4).await;
    assert!(cluster.findings(2, "older-copy-waits").await.is_empty());

    // Its next start is an ordinary one, and needs no third node.
    cluster.pass(1).await;
    cluster.shutdown().await;
    for place in [0, 2] {
        cluster.run(place).await.unwrap();
    }
    expect_versions(&cluster, "restarted", 5).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_below_its_vote_floors_is_not_damaged() {
    let mut cluster = beside_a_lagging_voter().await;
    cluster.stop(0).await;

    // As if the node had stopped right after it stored its floors.
    let journal = Journal::open(&cluster.machines[0].disk, journal::Config::default(), cluster.seams.clone());
    let journal = journal.await.unwrap();
    for shard in (0..SHARDS).map(ShardId) {
        let last = journal.log_state(shard).last.unwrap();
        journal.raise_floor(shard, last.term, Some(LogId { index: last.index + 1, ..last })).await.unwrap();
    }
    journal.close().await;

    cluster.run(0).await.unwrap();
    expect_wait(&cluster).await;
    assert_eq!(cluster.node(0).disk_faults(), Vec::<String>::new());

    cluster.run(1).await.unwrap();
    cluster.ready().await;
    expect_versions(&cluster, "confirmed", 4).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_ends_the_wait_for_a_lost_voter() {
    let cluster = beside_a_lagging_voter().await;
    cluster.pass(100).await;
    assert!(!names_a_recovery(&cluster, 2).await, "the voter may only be late");
    cluster.until("the lasting wait names a recovery", async || names_a_recovery(&cluster, 2).await).await;

    recover_all(&cluster, 2).await;
    expect_versions(&cluster, "recovered", 3).await;
    cluster.until("the wait ends", async || cluster.findings(2, "older-copy-waits").await.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_of_different_ages_start_from_the_newest() {
    let (mut cluster, mut snapshots) = (Cluster::start(3, |_| {}).await, Vec::new());
    for place in 0..3 {
        write_all(&cluster, &place.to_string()).await;
        snapshots.push(cluster.machines[place].disk.process_killed());
        cluster.pass(4).await;
    }
    write_all(&cluster, "after the snapshots").await;
    cluster.shutdown().await;

    cluster.machines.iter_mut().zip(snapshots).for_each(|(machine, snapshot)| machine.disk = snapshot);
    for place in [0, 1] {
        cluster.run(place).await.unwrap();
    }
    cluster.until("the oldest waits", async || !cluster.findings(0, "older-copy-waits").await.is_empty()).await;
    assert!(!names_a_recovery(&cluster, 0).await, "the newest snapshot is only late");

    // The other two now learn what they lack, and wait for the election of the third.
    cluster.run(2).await.unwrap();
    cluster
        .until("all nodes are ready", async || {
            assert!(!names_a_recovery(&cluster, 0).await);
            cluster.running().all(Handle::is_ready)
        })
        .await;
    expect_versions(&cluster, "restored", 4).await;
}

/// The copy is newer than the second node's mark, so it goes unnoticed.
#[tokio::test(start_paused = true)]
async fn a_node_that_the_copy_outvotes_says_that_it_has_the_writes() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.stop(1).await;
    let copy = cluster.machines[2].disk.process_killed();
    write_all(&cluster, "lost").await;
    cluster.stop(0).await;
    cluster.stop(2).await;
    cluster.machines[2].disk = copy;
    cluster.run(1).await.unwrap();
    cluster.run(2).await.unwrap();
    // Their terms must pass that of the first node.
    for round in 0..4 {
        for id in IDS {
            cluster.add(id, &round.to_string()).await.unwrap();
        }
        cluster.stop(1).await;
        cluster.run(1).await.unwrap();
    }
    cluster.run(0).await.unwrap();
    cluster
        .until("it says so", async || notices(&cluster).await.contains("has acknowledged writes that the owner lacks"))
        .await;
}

/// Both histories begin with one election, so their log ids match. The first node keeps its votes while it is away.
#[tokio::test(start_paused = true)]
async fn the_last_copy_is_found_in_a_repeated_term() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.stop(1).await;
    cluster.stop(0).await;
    cluster.stop(2).await;
    let copy = cluster.machines[2].disk.process_killed();

    cluster.run(0).await.unwrap();
    cluster.run(2).await.unwrap();
    write_all(&cluster, "lost").await;
    cluster.stop(0).await;
    cluster.stop(2).await;

    cluster.machines[2].disk = copy;
    cluster.run(1).await.unwrap();
    cluster.run(2).await.unwrap();
    write_all(&cluster, "other").await;
    write_all(&cluster, "further").await;

    cluster.run(0).await.unwrap();
    cluster
        .until("it says so", async || notices(&cluster).await.contains("has acknowledged writes that the owner lacks"))
        .await;
}

/// The other two go on without the writes, for so long that the node is replaced or the log is purged.
#[tokio::test(start_paused = true)]
async fn the_last_copy_outlasts_replacement_and_snapshots() {
    for replace_after in [5, 3600] {
        let mut cluster = Cluster::start(3, |config| {
            config.cluster.replace_after.0 = Duration::from_secs(replace_after);
            config.journal.live_size = ByteSize(1 << 20);
        })
        .await;
        let copy = cluster.machines[2].disk.process_killed();
        cluster.stop(1).await;
        for id in IDS {
            cluster.add(id, "lost").await.unwrap();
        }
        cluster.pass(1).await;
        cluster.stop(0).await;
        cluster.stop(2).await;
        cluster.machines[2].disk = copy;
        cluster.run(1).await.unwrap();
        cluster.run(2).await.unwrap();
        // The same versions as the lost events, in later terms.
        for _ in 0..4 {
            for id in IDS {
                assert_eq!(cluster.add(id, "other").await, Ok(1));
            }
            cluster.stop(1).await;
            cluster.run(1).await.unwrap();
        }
        cluster.put_documents(0..15, 240_000).await;
        cluster.pass(10).await;
        for _ in 0..2 {
            cluster.run(0).await.unwrap();
            cluster.pass(10).await;
            let notices = notices(&cluster).await;
            assert!(notices.contains("(like 2 more) has acknowledged writes"), "{replace_after}: {notices}");
            cluster.stop(0).await;
        }
    }
}
