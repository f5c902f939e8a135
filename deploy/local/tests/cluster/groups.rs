//! Consumer groups on a real cluster, through the Rust client, and their permissions through REST and gRPC.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_client::{Client, Code, Group, Member, Page};
use berth_gateway::grpc::protobuf::ExecuteRequest;
use berth_shared::seam::Seams;
use berth_testkit::TIMEOUT;
use berth_testkit::http::Connection;
use serde_json::{Value, json};

use crate::program::{Local, eventually};

/// The keys of `groups.toml`.
const SHOP: &str = "all-carts-0123456789abcdef";
const ACME: &str = "acme-only-0123456789abcdef";

/// The versions that were delivered, by id.
type Seen = BTreeMap<String, Vec<u64>>;

/// Adds one event to each of these counters.
async fn add(client: &Client, prefix: &str, count: usize) {
    for number in 0..count {
        client.entity("counter", format!("{prefix}{number}")).execute("add", json!({ "by": 1 })).await.unwrap();
    }
}

/// The group that reads the counters with this prefix.
fn group(client: &Client, prefix: &str) -> Group {
    client.feed().kind("counter").prefix(prefix).from_start().group(format!("{prefix}group"))
}

async fn next(member: &mut Member, time: Duration) -> Option<Page> {
    Seams::system().spawner.timeout(time, member.next()).await.map(|page| page.unwrap().unwrap())
}

/// Commits pages until `count` counters were seen at `version`.
async fn consume(members: &mut [Member], count: usize, version: u64) -> Seen {
    let mut seen = Seen::new();
    eventually(async || {
        for member in &mut *members {
            while let Some(page) = next(member, Duration::ZERO).await {
                page.events().iter().for_each(|event| seen.entry(event.id.clone()).or_default().push(event.version));
                page.commit();
            }
        }
        let done = seen.values().filter(|versions| versions.contains(&version)).count();
        if done == count { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await;
    seen
}

async fn await_shares(members: &[Member], expected: &[usize]) {
    eventually(async || {
        let held: Vec<Vec<u16>> = members.iter().map(Member::partitions).collect();
        let mut shares: Vec<usize> = held.iter().map(Vec::len).collect();
        shares.sort_unstable();
        let is_settled = shares == expected && held.iter().flatten().collect::<BTreeSet<_>>().len() == 16;
        if is_settled { Ok(()) } else { Err(format!("{held:?}")) }
    })
    .await;
}

/// Takes over 10 seconds, because it waits for the lag of an abandoned group to grow.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_share_partitions_and_take_over_from_a_dropped_one() {
    let local = Local::shared().await;
    let client = local.client();
    let (shared, abandoned) = (group(&client, "shared/"), group(&client, "abandoned/"));
    drop(abandoned.join().await.unwrap());
    let mut members = Vec::new();
    for _ in 0..3 {
        members.push(shared.join().await.unwrap());
    }
    await_shares(&members, &[5, 5, 6]).await;
    add(&client, "shared/", 48).await;
    consume(&mut members, 48, 1).await;

    // The member is dropped with a page that it has not committed.
    add(&client, "shared/", 48).await;
    let mut dropped = members.pop().unwrap();
    let page = next(&mut dropped, TIMEOUT).await.unwrap();
    drop((dropped, page));
    consume(&mut members, 48, 2).await;
    await_shares(&members, &[8, 8]).await;

    eventually(async || {
        let lag = abandoned.status().await.unwrap();
        let is_behind = lag.members == 0 && lag.lag >= Duration::from_secs(10) && lag.partition_lags.len() == 16;
        if is_behind { Ok(()) } else { Err(format!("{lag:?}")) }
    })
    .await;
    eventually(async || {
        let status = shared.status().await.unwrap();
        if status.members == 2 && status.lag < Duration::from_secs(5) { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    eventually(async || {
        let page = Connection::open(&local.seams, &local.greeting.nodes[0]).await.get("/metrics").await;
        let line = page.text().lines().find(|line| line.starts_with("berth_node_consumer_lag_seconds{")).unwrap();
        if line.ends_with(" 0") { Err(line.to_owned()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_position_survives_leaving_and_doubling_until_a_reset() {
    let client = Local::shared().await.client();
    let group = group(&client, "stored/");
    add(&client, "stored/", 20).await;
    let run = async |version, expected: &[u64]| {
        let mut members = [group.join().await.unwrap()];
        let seen = consume(&mut members, 20, version).await;
        assert!(seen.values().all(|versions| versions == expected), "{seen:?}");
        assert_eq!(group.double().await.unwrap_err().reason(), Some("has-members"));
        members[0].leave().await.unwrap();
    };
    run(1, &[1]).await;
    add(&client, "stored/", 20).await;
    assert_eq!(group.double().await.unwrap().partition_lags.len(), 32);
    run(2, &[2]).await;
    group.reset().await.unwrap();
    run(2, &[1, 2]).await;

    let other = client.feed().kind("counter").group("stored/group").join().await;
    assert_eq!(other.unwrap_err().reason(), Some("other-filter"));
    let own_events = client.feed().prefix("stored/group").next().await.unwrap().events;
    assert!(own_events.is_empty(), "{own_events:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_from_now_keeps_its_start_and_ends_when_deleted() {
    let client = Local::shared().await.client();
    add(&client, "recent/", 20).await;
    let group = client.feed().kind("counter").prefix("recent/").from_now().group("recent");
    group.join().await.unwrap().leave().await.unwrap();
    add(&client, "recent/", 20).await;
    let mut members = [group.join().await.unwrap()];
    let seen = consume(&mut members, 20, 2).await;
    assert!(seen.values().all(|versions| versions == &[2]), "{seen:?}");

    client.entity("berth-consumer", "recent").delete().await.unwrap();
    assert_eq!(members[0].leave().await.unwrap_err().code(), Some(&Code::VersionMismatch));
    assert_eq!(group.status().await.unwrap_err().reason(), Some("no-group"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_narrower_credential_cannot_move_a_groups_cursors() {
    let settings = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/groups.toml");
    let local = Local::start(&["--ephemeral", "--nodes", "1", "--config", settings]).await;
    let client = |key| Client::builder(&local.greeting.url).bearer(key).deadline(TIMEOUT).build().unwrap();
    let (shop, acme) = (client(SHOP), client(ACME));
    add(&shop, "acme/", 3).await;
    add(&shop, "other/", 3).await;
    let whole = group(&shop, "");
    whole.join().await.unwrap().leave().await.unwrap();

    assert_eq!(group(&acme, "").join().await.unwrap_err().code(), Some(&Code::Forbidden));
    let skip = acme.feed().kind("counter").from_now().group("group").reset().await;
    assert_eq!(skip.unwrap_err().code(), Some(&Code::Forbidden));
    let narrowed = acme.feed().kind("counter").prefix("acme/").group("group").join().await;
    assert_eq!(narrowed.unwrap_err().reason(), Some("other-filter"));
    let mut grpc = crate::grpc::connect(&local).await;
    let mut sync = async |key: &str| {
        let mut request = tonic::Request::new(ExecuteRequest {
            kind: "berth-consumer".to_owned(),
            id: "group".to_owned(),
            command: "sync".to_owned(),
            arguments: json!({ "member": "m", "filter": { "kinds": ["counter"] }, "leave": true }).to_string(),
            ..Default::default()
        });
        request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
        grpc.execute(request).await.map(|response| response.into_inner().reply).map_err(|status| status.code())
    };
    assert_eq!(sync(ACME).await, Err(tonic::Code::PermissionDenied));
    assert_eq!(serde_json::from_str::<Value>(&sync(SHOP).await.unwrap()).unwrap()["members"], 0);

    consume(&mut [whole.join().await.unwrap()], 6, 1).await;
    consume(&mut [group(&acme, "acme/").join().await.unwrap()], 3, 1).await;
    local.stop("TERM").await;
}
