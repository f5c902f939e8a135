//! The API description that is served for the built-in kinds equals `gateway/openapi.json`, so that every change to the public
//! contract shows up in a diff. To write the file anew:
//!
//! ```sh
//! BERTH_WRITE_GOLDEN=1 cargo test --workspace --test cluster openapi
//! ```
#![expect(clippy::disallowed_methods, reason = "the file is the test's own")]

use std::path::Path;

use berth_node::entity::Registry;
use berth_testkit::TestCluster;
use serde_json::Value;

use crate::program::Local;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_description_is_the_one_in_the_repository() {
    let local = Local::shared().await;
    let served = local.gateway().await.get("/openapi.json").await.json();

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../gateway/openapi.json");
    if std::env::var_os("BERTH_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, format!("{served:#}\n")).unwrap();
    }
    let stored: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    let mut different = Vec::new();
    compare("", &stored, &served, &mut different);
    assert!(different.is_empty(), "gateway/openapi.json differs from what is served, at:\n{}", different.join("\n"));
}

#[tokio::test(start_paused = true)]
async fn the_examples_of_batches_work() {
    let cluster = TestCluster::nodes(1).kinds(Registry::all_examples()).with_gateway().start().await;
    let document = cluster.get("/openapi.json").await.json();

    for path in ["/v1/batch/commands", "/v1/batch/reads"] {
        let example = &document["paths"][path]["post"]["requestBody"]["content"]["application/json"]["example"];
        let answer = cluster.ask("POST", path, &[], &example.to_string()).await.json();
        assert!((0..2).all(|place| answer["responses"][place]["body"]["version"] == 1), "{example}: {answer}");
    }
}

/// The places where two documents differ, as JSON Pointers.
fn compare(place: &str, stored: &Value, served: &Value, different: &mut Vec<String>) {
    match (stored, served) {
        (Value::Object(stored), Value::Object(served)) => {
            let names: std::collections::BTreeSet<&String> = stored.keys().chain(served.keys()).collect();
            for name in names {
                let place = format!("{place}/{}", name.replace('~', "~0").replace('/', "~1"));
                let member =
                    |members: &serde_json::Map<String, Value>| members.get(name).cloned().unwrap_or(Value::Null);
                compare(&place, &member(stored), &member(served), different);
            }
        }
        _ if stored != served => different.push(place.to_owned()),
        _ => {}
    }
}
