//! The command `secure`, in folders that have files already.
#![expect(clippy::disallowed_methods, reason = "the files are the test's own")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::program::refused;

async fn secure(folder: &Path, nodes: &str) -> (Option<i32>, String) {
    refused(&["secure", folder.to_str().unwrap(), "--nodes", nodes, "--gateways", "a:8080"]).await
}

#[tokio::test]
async fn secure_again_keeps_edits_and_permissions() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let read = |name: &str| fs::read_to_string(path(name)).unwrap();
    let mode = |name: &str| fs::metadata(path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(secure(folder.path(), "a:7400").await, (Some(0), String::new()));
    let keys = ["authority.key", "a/pod.key"].map(read);
    // As Windows PowerShell saves it.
    let edited = format!("\u{feff}{}\n[archive]\nurl = \"archive\"\n", read("a/node.toml"));
    fs::write(path("a/node.toml"), edited.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    fs::set_permissions(path("a/node.toml"), fs::Permissions::from_mode(0o640)).unwrap();

    assert_eq!(secure(folder.path(), "a:7400, b:7400").await, (Some(0), String::new()));
    for name in ["a/node.toml", "b/node.toml"] {
        assert!(read(name).contains("[\"a:7400\", \"b:7400\"]") && read(name).contains("url = \"archive\""), "{name}");
    }
    assert_eq!(["authority.key", "a/pod.key"].map(read), keys);
    assert_eq!(["a/node.toml", "b/node.toml", "b/pod.key"].map(mode), [0o640, 0o600, 0o600]);

    fs::rename(path("b/node.toml"), path("elsewhere")).unwrap();
    std::os::unix::fs::symlink(path("elsewhere"), path("b/node.toml")).unwrap();
    let (code, errors) = secure(folder.path(), "a:7400,b:7400,c:7400").await;
    assert!(code == Some(1) && errors.contains("b/node.toml") && !path("c").exists(), "{errors}");
}

#[tokio::test]
async fn only_the_new_machine_is_not_enough_for_a_second_run() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display().to_string();
    let secure = |nodes| ["secure", &path, "--nodes", nodes, "--gateways", "10.0.0.1:8080"];
    crate::program::printed(&secure("10.0.0.1:7400")).await;
    let (code, errors) = crate::program::refused(&secure("10.0.0.2:7400")).await;
    assert!(code == Some(1) && errors.contains("a second cluster would begin"), "{errors}");
    assert!(!folder.path().join("10.0.0.2").exists());
    crate::program::printed(&secure("10.0.0.1:7400,10.0.0.2:7400")).await;
}

#[tokio::test]
async fn secrets_stay_the_same_and_mistakes_write_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (out, storage) = (path("out"), path("storage.toml"));
    let words = ["secrets", &out, "--namespace", "shop", "--host", "api.example.com", "--storage", &storage];
    let written = || fs::read_to_string(path("out/secrets.json")).unwrap();
    fs::write(&storage, "AWS_SECRET_ACCESS_KEY=hunter2").unwrap();
    let (code, errors) = refused(&words).await;
    assert!(code == Some(1) && errors.contains("line 1") && !errors.contains("hunter2"), "{errors}");
    assert!(!Path::new(&out).exists());

    fs::write(&storage, "AWS_SECRET_ACCESS_KEY = \"hunter2\"").unwrap();
    crate::program::printed(&words).await;
    let first = written();
    assert_eq!(fs::metadata(path("out/secrets.json")).unwrap().permissions().mode() & 0o777, 0o600);
    for secret in serde_json::from_str::<serde_json::Value>(&first).unwrap()["items"].as_array().unwrap() {
        let name = secret["metadata"]["name"].as_str().unwrap();
        assert!(include_str!("../../../chart/production.yaml").contains(name), "{name}");
    }
    let other_key = fs::read_to_string(path("out/pod.key")).unwrap();
    for (name, text) in
        [("archive.key", None), ("keys.toml", Some("[[keys]]")), ("api.example.com.key", Some(&*other_key))]
    {
        let file = path(&format!("out/{name}"));
        fs::rename(&file, path("kept")).unwrap();
        if let Some(text) = text {
            fs::write(&file, text).unwrap();
        }
        let (code, errors) = refused(&words).await;
        assert!(code == Some(1) && errors.contains(name) && written() == first, "{errors}");
        fs::rename(path("kept"), file).unwrap();
    }
    crate::program::printed(&words).await;
    assert_eq!(written(), first);
}
