//! Data stored by earlier releases opens completely, with the responses that each release gave. `tests/released` has a folder
//! per release, named for its commit, with archives of a data directory (`data`) and of the responses (`expected.json`): one
//! from a cluster that was stopped, one from a cluster that was killed during writes. Its settings files are beside them.
//! The folder `split` has a cluster that was founded with two shards, took writes between two doublings, and was killed. The one in
//! `0.2.0` also has an erased entity, and an index whose rows had moved to the ranges of the halves. The folder `scripts` has a
//! cluster with two deployments of a scripted kind, the second of which migrated its entities.
#![expect(clippy::disallowed_methods, reason = "the files are the test's own")]

use std::fmt::Write;
use std::fs;
use std::path::Path;

use berth_node::app;
use berth_node::config::IndexConfig;
use berth_shared::process::config::{self, Validate};
use berth_testkit::TestCluster;
use berth_testkit::http::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const NODES: usize = 3;

/// Unpacks a tar archive that has plain files and folders only.
pub(crate) fn unpack(archive: &Path, into: &Path) {
    const BLOCK_BYTES: usize = 512;
    let packed = fs::read(archive).unwrap();
    let mut bytes = &zstd::decode_all(&packed[..]).unwrap()[..];
    while let Some((header, rest)) = bytes.split_at_checked(BLOCK_BYTES).filter(|(header, _)| header[0] != 0) {
        let text =
            |field: &'_ [u8]| String::from_utf8(field.split(|byte| *byte == 0).next().unwrap().to_vec()).unwrap();
        let path = into.join(text(&header[345..500])).join(text(&header[..100]));
        let length = usize::from_str_radix(text(&header[124..136]).trim(), 8).unwrap();
        match header[156] {
            b'5' => fs::create_dir_all(&path).unwrap(),
            b'0' => fs::write(&path, &rest[..length]).unwrap(),
            other => panic!("{} is of kind {other}", path.display()),
        }
        bytes = &rest[length.next_multiple_of(BLOCK_BYTES)..];
    }
}

fn path_of(kind: &str, id: &str) -> String {
    id.bytes().fold(format!("/v1/entities/{kind}/"), |mut path, byte| {
        write!(path, "%{byte:02X}").unwrap();
        path
    })
}

async fn check(gateway: &mut Connection, expected: &Value) {
    let entities = expected["entities"].as_array().unwrap();
    assert!(entities.len() > 50, "there is something to compare");
    for entity in entities {
        let path = path_of(entity["kind"].as_str().unwrap(), entity["id"].as_str().unwrap());
        let answer = gateway.get(&path).await;
        assert_eq!(u64::from(answer.status), entity["status"].as_u64().unwrap(), "{path}");
        if answer.status == 200 {
            assert_eq!(answer.json(), entity["body"], "{path}");
        }
        assert_eq!(gateway.get(&format!("{path}/events?limit=1000")).await.json(), entity["events"], "{path}");
    }
    for (kind, listing) in expected["listing"].as_object().unwrap() {
        assert_eq!(&gateway.get(&format!("/v1/entities/{kind}?limit=1000")).await.json(), listing, "{kind}");
    }
    assert_eq!(gateway.get("/v1/entities/counter/long?version=300").await.json(), expected["past"]);
    for (path, answer) in expected["queries"].as_object().into_iter().flatten() {
        assert_eq!(&gateway.get(path).await.json(), answer, "{path}");
    }
}

/// Starts the cluster of `berth --data` in this process.
async fn start(data: &Path, indexes: &[IndexConfig], runs_scripts: bool, seed: u64) -> TestCluster {
    let name = |place: usize| format!("node-{}", place + 1);
    let addresses: Vec<String> = (0..NODES).map(|place| format!("{}:7400", name(place))).collect();
    let mut listen = addresses.iter().cloned();
    let nodes = TestCluster::nodes(NODES).seed(seed).configure(|config| {
        (config.listen, config.indexes) = (listen.next().unwrap(), indexes.to_vec());
        (config.cluster.seeds, config.cluster.shards) = (addresses.clone(), None);
        config.scripts.enabled = runs_scripts;
    });
    let mut cluster = nodes.with_gateway().build();
    for (place, machine) in cluster.machines.iter_mut().enumerate() {
        machine.directory = Some(data.join(name(place)));
    }
    cluster.start().await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn data_of_earlier_programs_opens_whole() {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let samples = [
        ("2963196/stopped.tar.zst", None),
        ("2963196/killed.tar.zst", None),
        ("split/killed.tar.zst", Some(8)),
        ("0.2.0/killed.tar.zst", Some(8)),
        ("scripts/killed.tar.zst", None),
    ];
    for (archive, count) in samples {
        let folder = tempfile::tempdir().unwrap();
        unpack(&released.join(archive), folder.path());
        let expected = fs::read(folder.path().join("expected.json")).unwrap();
        let expected: Value = serde_json::from_slice(&expected).unwrap();
        let index = IndexConfig { kind: "counter".to_owned(), on: vec!["value".to_owned()], with: Vec::new() };
        let indexes = Vec::from_iter(expected.get("queries").map(|_| index));
        // The second round opens what the first has rewritten.
        for seed in 0..2 {
            let mut cluster = start(&folder.path().join("data"), &indexes, expected.get("next").is_some(), seed).await;
            check(&mut cluster.gateway().await, &expected).await;
            if let Some(next) = expected.get("next").filter(|_| seed == 1) {
                let answer = cluster.ask("POST", next["path"].as_str().unwrap(), &[], "{}").await;
                assert_eq!(answer.json(), next["body"], "the stored code runs");
            }
            let counts = cluster.running().flat_map(app::Handle::parts).map(berth_shared::part::Part::count);
            assert!(count.is_none_or(|count| counts.eq([count; 8 * NODES])), "{archive}");
            cluster.shutdown().await;
        }
    }
}

/// Loads a settings file as it is, and again with each of the settings that it only shows in a comment.
fn loads<T>(file: &str)
where
    T: DeserializeOwned + Serialize + Default + Validate,
{
    let load = |text: &str| config::load_from::<T>(Some(("released", text)), config::PREFIX, []).map(|_| ());
    load(file).unwrap();
    let is_setting = |line: &str| {
        let key = line.strip_prefix("# ").and_then(|line| line.split_once(" = "));
        key.is_some_and(|(key, _)| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'))
    };
    let shown: Vec<&str> = file.lines().filter(|line| is_setting(line)).collect();
    assert!(shown.len() > 5, "there is something to try");
    for line in shown {
        // Some need others beside them, which is told without calling the key unknown.
        let loaded = load(&file.replacen(line, &line[2..], 1));
        assert!(!loaded.is_err_and(|error| matches!(error, config::Error::UnknownKey { .. })), "{line}");
    }
}

#[test]
fn settings_of_earlier_programs_are_known() {
    loads::<berth_node::config::Config>(include_str!("../released/2963196/node.toml"));
    loads::<berth_gateway::Config>(include_str!("../released/2963196/gateway.toml"));
}
