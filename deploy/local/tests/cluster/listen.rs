//! `--listen` opens the gateway's ports and the page, and nothing else. Only Linux answers on all of 127.0.0.0/8, which lets the tests
//! call another address than 127.0.0.1 without leaving the machine.
#![cfg(target_os = "linux")]

use berth_testkit::http::Connection;

use crate::JSON;
use crate::program::{Local, printed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_addresses_reach_all_but_the_nodes() {
    let folder = tempfile::tempdir().unwrap();
    printed(&["init", folder.path().to_str().unwrap()]).await;
    let kinds = folder.path().join("kinds").display().to_string();
    let options = ["--ephemeral", "--nodes", "1", "--page-port", "0", "--kinds", &kinds];
    let mut local =
        Local::start(&[&options[..], &["--listen", "0.0.0.0", "--allowed-host", "box.test"]].concat()).await;
    let other = |url: &str| url.replace("127.0.0.1", "127.0.0.2");
    let open = async |url: &str| Connection::open(&local.seams, &other(url)).await.patient();

    let output = local.process.output();
    let page = output.lines().find_map(|line| line.strip_prefix("  page      ")).expect(&output);
    let (page, key) = page.split_once("/#key=").expect(&output);
    let credential = format!("Bearer {key}");
    let credential = ("authorization", credential.as_str());
    let module = open(page).await.get("/berth.js").await;
    assert!(module.status == 200 && !module.text().contains(key) && output.contains(&format!("  key       {key}\n")));

    let mut gateway = open(&local.greeting.url).await;
    for (host, status) in [("other.test", 403), ("box.test", 200)] {
        let headers = [JSON, credential, ("origin", &page.replace("127.0.0.1", host))];
        assert_eq!(gateway.post("/v1/entities/seat/a/hold", &headers, r#"{"guest":"ann"}"#).await.status, status);
    }
    assert_eq!(gateway.get("/v1/entities/seat/a").await.status, 401);
    assert_eq!(gateway.post("/v1/entities/seat/a/events", &[credential], "").await.status, 200, "a stream token");

    let mut admin = open(&local.greeting.admin).await;
    assert_eq!(admin.get("/readyz").await.status, 200);
    assert_eq!(admin.send("PUT", "/v1/deployment", &[JSON], r#"{"modules":{}}"#).await.status, 401);
    assert_eq!(admin.get("/v1/cluster").await.status, 401);
    assert_eq!(admin.send("GET", "/v1/cluster", &[credential], "").await.status, 200);
    assert_eq!(admin.post("/console/api/local/nodes/node-1/kill", &[], "").await.status, 401);
    let node = other(&local.greeting.nodes[0]).replace("http://", "");
    assert!(local.seams.network.connect(&node).await.is_err());
    local.process.signal("INT");
    assert!(local.process.ended().await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_only_loopback_is_served() {
    let local = Local::shared().await;
    for url in [&local.greeting.url, &local.greeting.admin] {
        assert!(local.seams.network.connect(&url.replace("http://127.0.0.1", "127.0.0.2")).await.is_err());
    }
}
