//! Endpoints with OAuth or SigV4. `loadtests/scenarios/calls/sign_in.py` checks both against real servers.

#![expect(clippy::disallowed_methods, reason = "writes a secret")]

use berth_node::config::{AwsConfig, HeaderConfig, OauthConfig};
use berth_testkit::Warnings;

use super::*;

fn secret(folder: &tempfile::TempDir, text: &str) -> HeaderConfig {
    let file = folder.path().join(text);
    std::fs::write(&file, text).unwrap();
    HeaderConfig { file: Some(file), ..HeaderConfig::default() }
}

async fn shop_with_tokens(path: &str, folder: &tempfile::TempDir) -> Shop {
    let oauth = OauthConfig {
        token_url: format!("http://provider/v1{path}"),
        client_id: "shop".to_owned(),
        client_secret: secret(folder, "hidden+secret"),
        scope: Some("a b".to_owned()),
        ..OauthConfig::default()
    };
    // A refused token is replaced although 401 is not listed.
    Shop::start(1, |config| (pay(config).oauth, pay(config).retry_on) = (Some(oauth.clone()), Some(vec![503]))).await
}

#[tokio::test(start_paused = true)]
async fn tokens_are_shared_renewed_and_hidden() {
    let folder = tempfile::tempdir().unwrap();
    let shop = shop_with_tokens("/token", &folder).await;
    for (path, times, seconds) in [("", 5, 30), ("", 1, 30), ("", 1, 5), ("/turns/401/200", 1, 5), ("/quote", 1, 1)] {
        shop.call("a", json!({ "path": path, "times": times, "once": true })).await;
        shop.pass(seconds).await;
    }
    let (asked, sent): (Vec<_>, Vec<_>) = shop.provider.seen().into_iter().partition(|seen| seen.target == "/v1/token");
    let tokens: String =
        sent.iter().map(|seen| &seen.header("authorization")["Bearer hidden-token-".len()..]).collect();
    assert_eq!((asked.len(), &tokens[..]), (3, "0000001122"));
    assert_eq!(asked[0].header("authorization"), "Basic c2hvcDpoaWRkZW4lMkJzZWNyZXQ=");
    assert_eq!(asked[0].body, "grant_type=client_credentials&scope=a+b");
    assert_eq!(json!(shop.state("a").await.results)[8]["response"]["body"], "no such key: [secret]");
}

#[tokio::test(start_paused = true)]
async fn calls_without_a_token_end_unsent() {
    let (folder, logs) = (tempfile::tempdir().unwrap(), Warnings::with_fields());
    let shop = shop_with_tokens("/quote", &folder).await;
    shop.call("a", json!({ "times": 50, "seconds": 5, "once": true })).await;
    shop.pass(8).await;
    assert_eq!(shop.results("a").await, ["unsent"; 50]);
    assert!(shop.provider.counts().0 <= 6, "{:?}", shop.provider.counts());
    let logs = logs.take().concat();
    assert!(
        logs.contains("cannot get a token from oauth.token_url: status 403") && !logs.contains("no such"),
        "{logs}"
    );
}

#[tokio::test(start_paused = true)]
async fn signatures_cover_the_escaped_request() {
    let folder = tempfile::tempdir().unwrap();
    let aws = AwsConfig {
        region: "eu-west-1".to_owned(),
        service: "s3".to_owned(),
        access_key_id: secret(&folder, "hidden-id"),
        secret_access_key: secret(&folder, "hidden-key"),
        session_token: Some(secret(&folder, "hidden-token")),
    };
    let shop = Shop::start(1, |config| pay(config).aws = Some(aws.clone())).await;
    for path in ["/a:b=c", "/quote"] {
        shop.call("a", json!({ "path": path })).await;
        shop.pass(1).await;
    }
    let seen = &shop.provider.seen()[0];
    assert_eq!((&seen.target[..], seen.header("x-amz-security-token")), ("/v1/a%3Ab%3Dc", "hidden-token"));
    let signed = "/eu-west-1/s3/aws4_request, SignedHeaders=content-type;host;idempotency-key;x-amz-content-sha256;";
    assert!(seen.header("authorization").contains(signed), "{seen:?}");
    let quoted = json!(shop.state("a").await.results)[1].to_string();
    assert!(quoted.contains("Credential=[secret]/"), "{quoted}");
}
