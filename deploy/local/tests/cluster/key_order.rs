//! Keys keep their order on every path between tests and kinds, as they do in a cluster.
#![expect(clippy::disallowed_methods, reason = "the test saves real files")]

use std::fs;

use crate::program::printed;

#[tokio::test]
async fn keys_keep_their_order_in_tests() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("order.js"), include_str!("key_order/order.js")).unwrap();
    fs::write(folder.path().join("order.test.js"), include_str!("key_order/order.test.js")).unwrap();
    let output = printed(&["test", folder.path().to_str().unwrap()]).await;
    assert!(output.ends_with("6 passed, 0 failed"), "{output}");
}
