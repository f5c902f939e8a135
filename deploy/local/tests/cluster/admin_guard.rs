//! The guard of both admin ports, on every route. The paths come from the tables from which the routers are built, so
//! a new route is tried without a change here.

use std::sync::Arc;

use berth_node::disk::SimulatedDisk;
use berth_node::entity::Registry;
use berth_shared::auth::ApiKey;
use berth_shared::net::admin_port;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Metrics, Tracing};
use berth_testkit::http::ask;
use berth_testkit::start_node;

const FREE_PORT: &str = "127.0.0.1:0";
const READER: (&str, &str) = ("authorization", "Bearer read");
/// All methods that address a path, and one that no standard has.
const METHODS: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "OTHER"];

/// The console has no table of routes, so this takes every text that begins with a slash from its source.
fn console_paths() -> Vec<String> {
    let source = include_str!("../../../../gateway/core/src/console/mod.rs");
    let calls = source.split("\"/").skip(1).filter_map(|rest| rest.split_once('"')).map(|(call, _)| call);
    calls.map(|call| format!("/console/api/{call}{}", if call.ends_with('/') { "1" } else { "" })).collect()
}

/// Puts a value in the place of each parameter.
fn fill(path: &str) -> String {
    path.split('/').map(|segment| if segment.starts_with('{') { "1" } else { segment }).collect::<Vec<_>>().join("/")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_changes_nothing_on_any_route() {
    let seams = Seams::system();
    let key = ApiKey {
        name: "reader".to_owned(),
        hash: format!("blake3:{}", blake3::hash(b"read").to_hex()),
        roles: vec!["read".to_owned()],
        claims: serde_json::Map::new(),
    };

    let mut config = berth_node::config::Config::default();
    (config.listen, config.admin_listen) = (FREE_PORT.into(), FREE_PORT.into());
    (config.admin_auth.keys, config.cluster.shards) = (vec![key.clone()], Some(1));
    let node = start_node(config, Registry::new(), Arc::new(SimulatedDisk::new()), &seams).await.unwrap();

    let mut config = berth_gateway::Config { nodes: vec![node.address().to_owned()], ..Default::default() };
    (config.listen, config.admin_listen) = (FREE_PORT.into(), FREE_PORT.into());
    config.admin_auth.keys = vec![key];
    let metrics = Metrics::new(&[("role", "gateway")]).unwrap();
    let gateway = Box::pin(berth_gateway::start(config, seams.clone(), Tracing::OFF, metrics)).await.unwrap();

    for (port, paths, known) in [
        (gateway.admin_address(), berth_gateway::admin_paths(), "/v1/deployment"),
        (node.admin_address(), admin_port::paths::<berth_node::admin::Admin>(), "/drain"),
    ] {
        assert!(paths.contains(&known) && paths.contains(&"/v1/cluster/split"), "{paths:?}");

        // The last path shows that the guard does not depend on knowing a route.
        for path in paths.into_iter().chain(["/v1/added-tomorrow"]).map(fill) {
            for method in METHODS {
                let status = ask(&seams, method, port, &path, &[READER], "").await.status;
                let is_right = match (method, &*path) {
                    ("GET" | "HEAD", _) => status != 401,
                    // The probes are open to everybody, and so must have no handler for a change.
                    (_, "/livez" | "/readyz") => status == 405 || (method, status) == ("OPTIONS", 204),
                    _ => status == 403,
                };
                assert!(is_right, "{method} {path} at the port with {known}: {status}");
            }
        }
    }

    let paths = console_paths();
    assert!(paths.iter().any(|path| path == "/console/api/rollback/1"), "{paths:?}");
    for path in paths {
        for method in &METHODS[2..] {
            let status = ask(&seams, method, gateway.admin_address(), &path, &[READER], "").await.status;
            assert!(matches!(status, 403..=405), "{method} {path}: {status}");
        }
    }

    gateway.shutdown().await;
    node.shutdown().await.unwrap();
}
