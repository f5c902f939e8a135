//! Deletions, past states and listings through real gateways and nodes, one of which leaves meanwhile. Disks and network are
//! simulated, and time advances only when all tasks wait.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_testkit::TestCluster;
use berth_testkit::http::ask;
use serde_json::{Value, json};

const SHARDS: u16 = 16;
const GATEWAYS: [&str; 2] = ["gateway:80", "gateway:81"];

async fn start(seed: u64) -> TestCluster {
    TestCluster::nodes(3).seed(seed).shards(SHARDS).with_gateway().with_gateway().start().await
}

async fn add(cluster: &TestCluster, id: &str) -> Value {
    let answer = cluster.ask("POST", &format!("/v1/entities/counter/{id}/add"), &[], "{}").await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

/// Lists all ids page by page, and calls `between` after each page.
async fn listed(
    cluster: &mut TestCluster,
    first: &str,
    mut between: impl AsyncFnMut(&mut TestCluster, usize),
) -> Vec<String> {
    let (mut ids, mut next, mut page) = (Vec::new(), Some(first.to_owned()), 0);
    while let Some(path) = next {
        let answer = cluster.get(&path).await;
        assert_eq!(answer.status, 200, "{path}: {:?}", answer.body);
        let entities = answer.json()["entities"].as_array().unwrap().clone();
        ids.extend(entities.iter().map(|entity| entity["id"].as_str().unwrap().to_owned()));
        next = answer.header("link").split_once('>').map(|(link, _)| link[1..].to_owned());
        page += 1;
        between(cluster, page).await;
    }
    assert!(ids.is_sorted(), "{ids:?}");
    ids
}

#[tokio::test(start_paused = true)]
async fn a_deletion_that_is_tried_sixteen_times_while_its_owner_goes_happens_once() {
    for seed in 1..=berth_testkit::repetitions(1, 3) {
        let mut cluster = start(seed).await;
        let (path, key) = ("/v1/entities/counter/a", ("idempotency-key", "bye"));
        assert_eq!(add(&cluster, "a").await["version"], 1);
        let owner = cluster.owner_of("counter", "a");
        let attempts: Vec<_> = (0..16_u64)
            .map(|number| {
                let seams = cluster.seams.clone();
                cluster.seams.spawner.spawn(async move {
                    seams.spawner.sleep(Duration::from_micros(number * 300)).await;
                    let gateway = GATEWAYS[usize::from(number % 2 == 0)];
                    ask(&seams, "DELETE", gateway, path, &[key], "").await
                })
            })
            .collect();
        cluster.seams.spawner.sleep(Duration::from_millis(seed)).await;
        cluster.stop(owner).await;
        for attempt in attempts {
            let answer = attempt.await.unwrap();
            match answer.status {
                204 => assert_eq!((answer.header("etag"), answer.body.len()), ("\"2\"", 0)),
                // Another request with the key is in progress, or the outcome is unknown.
                409 | 504 => {}
                other => panic!("{other}: {:?}", answer.body),
            }
        }
        for gateway in GATEWAYS {
            let again = ask(&cluster.seams, "DELETE", gateway, path, &[key], "").await;
            assert_eq!((again.status, again.header("etag")), (204, "\"2\""), "seed {seed}");
        }
        let gone = cluster.get(path).await;
        assert_eq!((gone.status, &gone.json()["code"]), (410, &json!("deleted")));
        let without_key = cluster.ask("DELETE", path, &[], "").await;
        assert_eq!((without_key.status, without_key.header("etag")), (204, "\"2\""), "without an event");

        let anew = cluster.ask("POST", &format!("{path}/add"), &[("if-none-match", "*")], "{}").await.json();
        assert_eq!((&anew["version"], &anew["state"]), (&json!(3), &json!({ "value": 1 })));
        let replayed = cluster.ask("DELETE", path, &[key], "").await;
        assert_eq!((replayed.status, replayed.header("idempotency-replayed")), (204, "true"));
        assert_eq!(cluster.get(path).await.json()["version"], 3, "it deleted nothing more");
        let page = cluster.get(&format!("{path}/events")).await.json();
        let types: Vec<_> = page["events"].as_array().unwrap().iter().map(|event| &event["type"]).collect();
        assert_eq!(types, ["added", "berth-deleted", "added"]);
        cluster.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_told_of_an_earlier_state_stays_so_when_its_owner_goes() {
    let mut cluster = start(4).await;
    let path = "/v1/entities/counter/a";
    for _ in 0..3 {
        add(&cluster, "a").await;
        cluster.seams.spawner.sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(cluster.ask("DELETE", path, &[], "").await.status, 204);
    add(&cluster, "a").await;
    // Long enough for the shard's time to be far behind.
    cluster.seams.spawner.sleep(Duration::from_secs(90)).await;
    let events = cluster.get(&format!("{path}/events")).await.json();
    let mut asked: Vec<String> = (0..=6).map(|version| format!("version={version}")).collect();
    asked.extend(
        events["events"].as_array().unwrap().iter().map(|event| format!("at={}", event["time"].as_str().unwrap())),
    );
    asked.push("at=2000-01-01T00:00:00Z".to_owned());
    let all = async |cluster: &TestCluster| {
        let mut told = Vec::new();
        for query in &asked {
            for consistency in ["linearizable", "strict"] {
                let answer = cluster.get(&format!("{path}?{query}&consistency={consistency}")).await;
                let json = answer.json();
                told.push((answer.status, json["version"].clone(), json["state"]["value"].clone()));
            }
        }
        told
    };
    let told = all(&cluster).await;
    let state = |version: u64, value: u64| (200, json!(version), json!(value));
    let refused = |status| (status, Value::Null, Value::Null);
    let versions = [refused(404), state(1, 1), state(2, 2), state(3, 3), refused(410), state(5, 1), refused(404)];
    let times = [state(1, 1), state(2, 2), state(3, 3), refused(410), state(5, 1), refused(404)];
    let expected: Vec<_> = versions.into_iter().chain(times).flat_map(|one| [one.clone(), one]).collect();
    assert_eq!(told, expected);
    for (query, status) in
        [("at=2999-01-01T00:00:00Z", 400), ("version=1&at=2000-01-01T00:00:00Z", 400), ("version=x", 400)]
    {
        assert_eq!(cluster.get(&format!("{path}?{query}")).await.status, status, "{query}");
    }
    let tag = cluster.get(&format!("{path}?version=2")).await.header("etag").to_owned();
    let unchanged = cluster.ask("GET", &format!("{path}?version=2"), &[("if-none-match", &tag)], "").await;
    assert_eq!((unchanged.status, unchanged.header("etag")), (304, tag.as_str()));

    let owner = cluster.owner_of("counter", "a");
    cluster.stop(owner).await;
    assert_eq!(all(&cluster).await, told);
    add(&cluster, "a").await;
    assert_eq!(
        all(&cluster).await[..12],
        told[..12],
        "the next version is there by now, and nothing else is different"
    );
    assert_eq!(all(&cluster).await[14..], told[14..]);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn every_entity_that_stays_is_listed_once_while_others_come_and_go_and_a_node_goes() {
    let mut cluster = start(5).await;
    let ids: Vec<String> = (0..60).map(|number| format!("e{number:02}")).collect();
    for id in &ids {
        add(&cluster, id).await;
    }
    cluster.ask("POST", "/v1/entities/account/e00/open", &[], "").await;
    let quiet = async |_: &mut TestCluster, _: usize| {};
    assert_eq!(listed(&mut cluster, "/v1/entities/counter?limit=7", quiet).await, ids);
    assert_eq!(listed(&mut cluster, "/v1/entities/counter?prefix=e1", quiet).await, ids[10..20]);
    assert_eq!(listed(&mut cluster, "/v1/entities/account", quiet).await, ["e00"]);
    assert_eq!(listed(&mut cluster, "/v1/entities/cart", quiet).await, [""; 0]);
    assert_eq!(cluster.get("/v1/entities/boat").await.json()["code"], "unknown-kind");

    // The next listing reflects a deletion, and later the re-creation.
    assert_eq!(cluster.ask("DELETE", "/v1/entities/counter/e05", &[], "").await.status, 204);
    assert_eq!(listed(&mut cluster, "/v1/entities/counter?prefix=e0&limit=3", quiet).await.len(), 9);
    add(&cluster, "e05").await;
    let page = cluster.get("/v1/entities/counter?prefix=e05").await.json();
    assert_eq!(page, json!({ "kind": "counter", "entities": [{ "id": "e05", "version": 3 }], "next": null }));

    let deleted: BTreeSet<&str> = ["e03", "e30", "e31", "e59"].into();
    let found =
        listed(&mut cluster, "/v1/entities/counter?limit=5", async |cluster: &mut TestCluster, page| match page {
            1 => {
                for id in &deleted {
                    assert_eq!(cluster.ask("DELETE", &format!("/v1/entities/counter/{id}"), &[], "").await.status, 204);
                }
                add(cluster, "e415").await;
                add(cluster, "a").await;
            }
            // The next page is requested at once.
            3 => cluster.stop(1).await,
            _ => {}
        });
    let found = found.await;
    let expected = ids.iter().map(String::as_str).filter(|id| *id == "e03" || !deleted.contains(id)).chain(["e415"]);
    let expected: BTreeSet<&str> = expected.collect();
    assert_eq!(
        found,
        expected.into_iter().collect::<Vec<_>>(),
        "what was deleted before its page, or came before it, is not there"
    );
    cluster.shutdown().await;
}

/// The clock of the next owner lags, but none of its events may get a time whose state has already been returned.
#[tokio::test(start_paused = true)]
async fn what_was_told_of_a_time_stays_so_at_an_owner_whose_clock_is_behind() {
    let mut cluster = start(6).await;
    let path = "/v1/entities/counter/a";
    add(&cluster, "a").await;
    cluster.seams.spawner.sleep(Duration::from_secs(60)).await;
    let owner = cluster.owner_of("counter", "a");
    for (place, machine) in cluster.machines.iter().enumerate() {
        machine.clock.set(if place == owner { 0 } else { -25 });
    }
    let asked_micros = cluster.seams.clock.wall_micros() - 2_000_000;
    let asked = format!("{path}?at={}", jiff::Timestamp::from_microsecond(asked_micros.cast_signed()).unwrap());
    let told = cluster.get(&asked).await;
    assert_eq!((told.status, &told.json()["version"]), (200, &json!(1)));

    cluster.node(owner).drain();
    while cluster.owner_of("counter", "a") == owner {
        cluster.seams.spawner.sleep(Duration::from_millis(50)).await;
        let waited = cluster.seams.clock.wall_micros() - asked_micros;
        assert!(waited < 20_000_000, "the next owner's clock would be ahead of what was asked for");
    }
    assert_eq!(add(&cluster, "a").await["version"], 2);
    assert_eq!(cluster.get(&asked).await.body, told.body);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn deletions_and_listings_go_on_while_a_node_hands_over_all_its_shards() {
    let mut cluster = start(7).await;
    let ids: Vec<String> = (0..30).map(|number| format!("e{number:02}")).collect();
    for id in &ids {
        add(&cluster, id).await;
    }
    let owned = |cluster: &TestCluster| cluster.node(0).owned().len();
    assert!(owned(&cluster) > 0);
    cluster.node(0).drain();
    let mut rounds = 0;
    while owned(&cluster) > 0 {
        rounds += 1;
        assert!(rounds < 600, "it hands nothing over");
        let (path, key) = (format!("/v1/entities/counter/x{rounds}"), format!("bye-{rounds}"));
        add(&cluster, &format!("x{rounds}")).await;
        for replayed in ["", "true"] {
            let answer = cluster.ask("DELETE", &path, &[("idempotency-key", &key)], "").await;
            let told = (answer.status, answer.header("etag"), answer.header("idempotency-replayed"));
            assert_eq!(told, (204, "\"2\"", replayed), "{path}");
        }
        let found = listed(&mut cluster, "/v1/entities/counter?limit=7", async |cluster: &mut TestCluster, _| {
            cluster.seams.spawner.sleep(Duration::from_millis(20)).await;
        });
        assert_eq!(found.await, ids);
    }
    cluster.shutdown().await;
}
