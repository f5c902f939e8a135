//! The commands `deployments` and `rollback`, the options of `deploy`, and the readiness of `--kinds`.
#![expect(clippy::disallowed_methods, reason = "the tests save real files")]

use std::fs;

use berth_testkit::http::Connection;

use crate::JSON;
use crate::program::{Local, eventually, printed, refused};

pub(crate) const COUNTER: &str = r#"import { kind, t } from "berth";
const step: number = 1;
kind({ name: "counter", state: t.integer(), initial: 0, commands: { add: t.object({}) }, events: { added: t.object({}) },
  decide: { add: () => ({ events: [{ type: "added" }] }) }, evolve: { added: (total) => total + step } });
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_goes_from_a_file_to_the_cluster_and_back() {
    let folder = tempfile::tempdir().unwrap();
    let [kinds, source, file, copy] = ["kinds", "kinds/counter.ts", "release.json", "copy"]
        .map(|name| folder.path().join(name).display().to_string());
    let local = Local::start(&["--ephemeral", "--nodes", "1", "--scripts"]).await;
    let url = ["--url", &local.greeting.admin];
    let run = async |words: &[&str]| printed(&[words, &url].concat()).await;
    let refusal = async |words: &[&str]| refused(&[words, &url].concat()).await.1;
    let add =
        async || local.gateway().await.post("/v1/entities/counter/a/add", &[JSON], "{}").await.json()["state"].take();
    fs::create_dir(&kinds).unwrap();
    fs::write(&source, COUNTER.replace("= 1", "= missing")).unwrap();
    assert!(refusal(&["deploy", &kinds, "--out", &file]).await.contains("counter.ts:2:"));
    assert!(refusal(&["deploy", &source]).await.contains("neither a folder nor a file of"));
    assert!(refusal(&["rollback"]).await.contains("nothing is deployed"));

    fs::write(&source, COUNTER).unwrap();
    run(&["deploy", &kinds, "--out", &file, "--message", "First"]).await;
    let first = run(&["deploy", &file, "--rehearse", &copy]).await;
    assert!(
        first.contains("has no deployment yet.\nDeployment 1 serves counter.\n  counter: the kind is new"),
        "{first}"
    );
    assert!(run(&["deploy", &file, "--rehearse", &copy]).await.contains("because deployment 1 has these files"));
    fs::write(&source, COUNTER.replace("= 1", "= 100")).unwrap();
    let changes = run(&["deploy", &kinds, "--dry-run"]).await;
    assert_eq!(
        (&*changes, add().await),
        ("Deployment 2 would make these changes:\n  files: changed counter.ts", 1.into())
    );
    assert!(refusal(&["deploy", &kinds, "--if-deployment", "0"]).await.contains("has deployment 1, but no deployment"));
    run(&["deploy", &kinds, "--if-deployment", "1"]).await;
    assert_eq!(add().await, 101);

    assert!(run(&["rollback"]).await.starts_with("Deployment 3 serves counter."));
    assert_eq!(add().await, 102);
    let list = run(&["deployments"]).await;
    assert!(list.contains("(serving; the files of 1)") && list.ends_with("First"), "{list}");
    run(&["deployments", "2", "--out", &copy]).await;
    assert!(refusal(&["deployments", "2", "--out", &copy]).await.contains("is not empty"));
    assert!(run(&["deploy", &copy]).await.contains("Warning: this is a rollback to the files of deployment 2"));
    assert!(refusal(&["rollback", "9"]).await.contains("does not keep deployment 9"));
    local.kill();

    let rehearse = ["rehearse", "--kinds", &file, "--from", &format!("{copy}/archive")];
    assert_eq!(refused(&rehearse).await.0, Some(2));
    assert!(printed(&[&rehearse[..], &["--allow-empty"]].concat()).await.contains("nothing was checked"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_folder_is_not_ready_and_serves_no_example() {
    let folder = tempfile::tempdir().unwrap();
    let [kinds, source] = ["kinds", "kinds/counter.ts"].map(|name| folder.path().join(name).display().to_string());
    fs::create_dir(&kinds).unwrap();
    fs::write(&source, format!("{COUNTER}const = ;")).unwrap();
    let local = Local::start(&["--ephemeral", "--nodes", "1", "--kinds", &kinds]).await;
    let ready = async || Connection::open(&local.seams, &local.greeting.admin).await.get("/readyz").await.status;
    let add = async || local.gateway().await.post("/v1/entities/counter/a/add", &[JSON], "{}").await.status;
    assert_eq!([ready().await, add().await], [503, 404]);
    for (text, status) in [(COUNTER, 200), ("const = ;", 503), (COUNTER, 200)] {
        fs::write(&source, text).unwrap();
        eventually(async || if ready().await == status { Ok(()) } else { Err(local.process.errors()) }).await;
        assert_eq!(add().await, 200);
    }
    local.kill();
}
