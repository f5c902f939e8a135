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
async fn secure_replaces_only_its_own_files() {
    let folder = tempfile::tempdir().unwrap();
    let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    assert_eq!(secure(folder.path(), "a:7400").await, (Some(0), String::new()));
    let key = read("authority.key");
    assert_eq!(secure(folder.path(), "a:7400,b:7400").await, (Some(0), String::new()));
    assert!(read("a/node.toml").contains("b:7400") && read("authority.key") == key);
    assert_eq!(fs::metadata(folder.path().join("a/pod.key")).unwrap().permissions().mode() & 0o777, 0o600);

    let own = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
    for (name, text) in [
        ("authority.crt", own.cert.pem()),
        ("a/pod.crt", own.cert.pem()),
        ("a/pod.key", own.signing_key.serialize_pem()),
        ("a/node.toml", read("a/node.toml") + "\n[archive]\nurl = \"archive\"\n"),
        ("b/keys.toml", read("b/keys.toml").replace("write", "read")),
    ] {
        let before = read(name);
        fs::write(folder.path().join(name), &text).unwrap();
        let (code, errors) = secure(folder.path(), "a:7400,b:7400,c:7400").await;
        assert!(code == Some(1) && errors.contains(name), "{name}: {errors}");
        assert!(read(name) == text && !folder.path().join("c").exists(), "{name}");
        fs::write(folder.path().join(name), before).unwrap();
    }
}
