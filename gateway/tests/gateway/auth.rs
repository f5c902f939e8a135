//! Authentication and authorization at the gateway's ports.

use std::time::Duration;

use berth_gateway::Config;
use berth_shared::auth::{self, ApiKey, Mode};
use berth_shared::protocol::peer::security::Secret;
use berth_shared::seam::Seams;

use crate::scripted_node::{Answer, Does, ask, node_and_gateway};
use crate::{ADD, ADMIN, ALICE, PUBLIC};

/// Hashes of `reader-key`, `counter-key` and `writer-key`, as `sha256sum` prints them.
pub(crate) const READER: &str = "sha256:ec4408df15da46b328f6f3246fa723d0aa6cb0f0a0dd9c4626080ab1b02aa3b2";
pub(crate) const COUNTER: &str = "sha256:edbd7968212204de4f16847e8aa622c26329f5f074698dc93879d21fdb01711b";
pub(crate) const WRITER: &str = "sha256:3aec1946afb01344ae0065f3b123820a2144e455c13e5816dbd439e6634f7f26";

pub(crate) fn key(name: &str, hash: &str, role: &str) -> ApiKey {
    ApiKey { name: name.to_owned(), hash: hash.to_owned(), roles: vec![role.to_owned()], ..ApiKey::default() }
}

pub(crate) fn config() -> Config {
    let keys =
        vec![key("reader", READER, "read"), key("counter", COUNTER, "write:counter"), key("writer", WRITER, "write")];
    let auth = auth::Config { mode: Mode::ApiKeys, keys, ..auth::Config::default() };
    Config { admin_auth: auth.clone(), auth, ..Config::default() }
}

/// Value of the `Authorization` header.
fn bearer(key: &str) -> String {
    format!("Bearer {key}")
}

async fn with(seams: &Seams, method: &str, path: &str, key: &str) -> Answer {
    ask(seams, method, PUBLIC, path, &[("authorization", &bearer(key))], "").await
}

#[tokio::test(start_paused = true)]
async fn a_gateway_without_api_keys_is_ready_during_an_outage_of_its_provider() {
    let seams = Seams::simulated(1);
    let (issuer, audience) = (Some("http://127.0.0.1:81".to_owned()), Some("shop".to_owned()));
    let jwt = auth::JwtConfig { issuer, audience, ..auth::JwtConfig::default() };
    let auth = auth::Config { mode: Mode::Jwt, jwt, ..auth::Config::default() };
    let (_node, _gateway) = node_and_gateway(&seams, Config { auth, ..Config::default() }).await;
    assert_eq!(with(&seams, "GET", ALICE, "a.b.c").await.status, 503);
    assert_eq!(ask(&seams, "GET", ADMIN, "/readyz", &[], "").await.status, 200);
    let with_new_settings = format!("/readyz?new-issuers-until={}", u64::MAX);
    assert_eq!(ask(&seams, "GET", ADMIN, &with_new_settings, &[], "").await.status, 503);
}

#[tokio::test(start_paused = true)]
async fn without_a_credential_everything_but_methods_is_refused() {
    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, config()).await;
    for (method, path) in [
        ("GET", ALICE),
        ("HEAD", ALICE),
        ("POST", ADD),
        ("DELETE", ALICE),
        ("GET", "/v1/kinds"),
        ("GET", "/v1/kinds/counter"),
        ("GET", "/nowhere"),
        ("GET", "/v1/entities/Cart/a"),
    ] {
        let answer = ask(&seams, method, PUBLIC, path, &[], "").await;
        assert_eq!(
            (answer.status, answer.headers["www-authenticate"].to_str().unwrap()),
            (401, "Bearer"),
            "{method} {path}"
        );
        if method != "HEAD" {
            assert_eq!(answer.code(), "unauthenticated");
        }
        let wrong = with(&seams, method, path, "guess").await;
        let challenge = wrong.headers["www-authenticate"].to_str().unwrap();
        assert_eq!((wrong.status, challenge), (401, "Bearer error=\"invalid_token\""), "{method} {path}");
        assert!(!wrong.body.windows(5).any(|part| part == b"guess"), "the secret is not said again");
    }
    // A credential of another scheme gets a challenge that names the right one, and no error (RFC 6750, 3.1).
    let basic = ask(&seams, "GET", PUBLIC, ALICE, &[("authorization", "Basic cmVhZGVyOmtleQ==")], "").await;
    assert_eq!((basic.status, basic.headers["www-authenticate"].to_str().unwrap()), (401, "Bearer"));
    assert!(basic.text().contains("Authorization: Bearer"), "{}", basic.text());
    let twice = [("authorization", "Bearer reader-key"), ("authorization", "Bearer reader-key")];
    assert_eq!(ask(&seams, "GET", PUBLIC, ALICE, &twice, "").await.status, 401);
    assert_eq!(ask(&seams, "OPTIONS", PUBLIC, ADD, &[], "").await.status, 204);
    assert_eq!(node.asked(), 0);
}

#[tokio::test(start_paused = true)]
async fn roles_allow_what_they_say_by_kind_and_the_node_hears_whose_command_it_is() {
    let seams = Seams::simulated(1);
    let (node, _gateway) = node_and_gateway(&seams, config()).await;
    let cart = "/v1/entities/cart/a/checkout";
    for (key, method, path, status) in [
        ("reader-key", "GET", ALICE, 200),
        ("reader-key", "GET", "/v1/kinds", 200),
        ("reader-key", "POST", ADD, 403),
        ("counter-key", "POST", ADD, 200),
        ("counter-key", "GET", ALICE, 200),
        ("counter-key", "GET", "/v1/entities/counter/alice/events", 200),
        ("counter-key", "GET", "/v1/kinds", 200),
        ("counter-key", "GET", "/v1/kinds/counter", 200),
        ("counter-key", "GET", "/v1/kinds/cart", 403),
        ("counter-key", "POST", cart, 403),
        ("counter-key", "GET", "/v1/entities/cart/a", 403),
        ("counter-key", "GET", "/v1/entities/cart/a/events", 403),
        ("writer-key", "POST", cart, 200),
        ("writer-key", "GET", "/nowhere", 404),
    ] {
        let answer = with(&seams, method, path, key).await;
        assert_eq!(answer.status, status, "{key} {method} {path}");
        if status == 403 {
            let challenge = answer.headers["www-authenticate"].to_str().unwrap();
            assert_eq!((answer.code().as_str(), challenge), ("forbidden", "Bearer error=\"insufficient_scope\""));
        }
    }
    assert_eq!(*node.handler.principals.lock(), ["key:counter", "key:writer"]);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_names_the_principal_and_the_missing_role() {
    let seams = Seams::simulated(1);
    let (_node, _gateway) = node_and_gateway(&seams, config()).await;
    for (key, path, parts) in [
        ("reader-key", ADD, ["key:reader may not write this entity of the kind counter", "write:counter"]),
        ("counter-key", "/v1/entities/cart/a/checkout", ["key:counter may not write", "write:cart"]),
    ] {
        let answer = with(&seams, "POST", path, key).await;
        assert!(parts.iter().all(|part| answer.text().contains(part)), "{}", answer.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenant_reaches_its_own_entities_alone() {
    let seams = Seams::simulated(1);
    let keys = vec![key("alic", READER, "write:counter:{name}e")];
    let config = Config { auth: auth::Config { keys, ..auth::Config::default() }, ..Config::default() };
    let (_node, _gateway) = node_and_gateway(&seams, config).await;
    for (method, path, status) in [
        ("GET", ALICE, 200),
        ("GET", "/v1/entities/counter/alice/events", 200),
        ("POST", ADD, 200),
        ("GET", "/v1/entities/counter/alice2", 403),
        ("POST", "/v1/entities/counter/alice-b/add", 403),
        ("GET", "/v1/entities/counter/bob", 403),
        ("GET", "/v1/entities/counter/bob/events", 403),
        ("POST", "/v1/entities/counter/bob/add", 403),
        ("DELETE", "/v1/entities/counter/%62ob", 403),
        ("GET", "/v1/entities/cart/alice", 403),
    ] {
        assert_eq!(with(&seams, method, path, "reader-key").await.status, status, "{method} {path}");
    }
}

#[tokio::test(start_paused = true)]
async fn who_caused_an_event_is_shown_to_the_role_audit() {
    let seams = Seams::simulated(1);
    let keys = vec![key("reader", READER, "read"), key("auditor", WRITER, "audit:counter")];
    let config = Config { auth: auth::Config { keys, ..auth::Config::default() }, ..Config::default() };
    let (node, _gateway) = node_and_gateway(&seams, config).await;
    node.does(Does::Tell(1));
    let events = "/v1/entities/counter/alice/events";
    assert!(!with(&seams, "GET", events, "reader-key").await.text().contains("principal"));
    assert!(with(&seams, "GET", events, "writer-key").await.text().contains(r#""principal":"key:shop""#));
}

#[tokio::test(start_paused = true)]
async fn erasing_needs_the_role_erase() {
    let seams = Seams::simulated(1);
    let keys = vec![key("writer", READER, "write"), key("eraser", WRITER, "erase:counter")];
    let config = Config { auth: auth::Config { keys, ..auth::Config::default() }, ..Config::default() };
    let (_node, _gateway) = node_and_gateway(&seams, config).await;
    let erased = format!("{ALICE}?erase=true");
    for (key, path, status) in [
        ("reader-key", &*erased, 403),
        ("reader-key", ALICE, 204),
        ("writer-key", &erased, 204),
        ("writer-key", ALICE, 403),
    ] {
        assert_eq!(with(&seams, "DELETE", path, key).await.status, status, "{key} {path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_browser_follows_one_history_with_a_short_lived_token() {
    let seams = Seams::simulated(1);
    let config = Config { stream_secret: Some(Secret("alike on all gateways".to_owned())), ..config() };
    let (_node, _gateway) = node_and_gateway(&seams, config).await;
    let events = "/v1/entities/counter/alice/events";
    assert_eq!(ask(&seams, "POST", PUBLIC, events, &[], "").await.status, 401);
    assert_eq!(with(&seams, "POST", "/v1/entities/cart/a/events", "counter-key").await.status, 403);
    let made = with(&seams, "POST", events, "reader-key").await;
    assert_eq!((made.status, made.headers["cache-control"].to_str().unwrap()), (200, "no-store"));
    let made: serde_json::Value = serde_json::from_slice(&made.body).unwrap();
    assert_eq!(made["expiresIn"], 600);
    let token = made["accessToken"].as_str().unwrap();

    let status = async |method: &str, path: &str| ask(&seams, method, PUBLIC, path, &[], "").await.status;
    assert_eq!(status("GET", &format!("{events}?after=0&access_token={token}")).await, 200);
    assert_eq!(status("GET", &format!("{events}?access_token=x{token}")).await, 401);
    assert_eq!(status("GET", &format!("/v1/entities/counter/bob/events?access_token={token}")).await, 401);
    assert_eq!(status("GET", &format!("{ALICE}?access_token={token}")).await, 401, "it reads the history alone");
    assert_eq!(status("POST", &format!("{events}?access_token={token}")).await, 401, "it makes no other token");
    assert_eq!(status("POST", &format!("{ADD}?access_token={token}")).await, 401);
    seams.spawner.sleep(Duration::from_secs(600)).await;
    assert_eq!(status("GET", &format!("{events}?access_token={token}")).await, 401, "it has expired");
}

#[tokio::test(start_paused = true)]
async fn the_admin_port_has_credentials_of_its_own_and_probes_need_none() {
    let seams = Seams::simulated(1);
    let (_node, _gateway) = node_and_gateway(&seams, config()).await;
    for path in ["/livez", "/readyz"] {
        assert_eq!(ask(&seams, "GET", ADMIN, path, &[], "").await.status, 200, "{path}");
    }
    for path in
        ["/metrics", "/v1/cluster", "/v1/cluster/shards", "/v1/cluster/explain/counter/a", "/nowhere", "/livez/x"]
    {
        let answer = ask(&seams, "GET", ADMIN, path, &[], "").await;
        assert_eq!((answer.status, answer.code().as_str()), (401, "unauthenticated"), "{path}");
    }
    let admin = async |path: &str, key: &str| -> Answer {
        ask(&seams, "GET", ADMIN, path, &[("authorization", &bearer(key))], "").await
    };
    assert_eq!(admin("/v1/cluster", "guess").await.status, 401);
    assert_eq!(admin("/v1/cluster", "reader-key").await.status, 200);
    with(&seams, "POST", ADD, "reader-key").await;
    let page = admin("/metrics", "reader-key").await;
    for line in [
        r#"berth_gateway_auth_refusals_total{port="admin",reason="missing",role="gateway"} 6"#,
        r#"berth_gateway_auth_refusals_total{port="admin",reason="unknown-key",role="gateway"} 1"#,
        r#"berth_gateway_auth_refusals_total{port="public",reason="forbidden",role="gateway"} 1"#,
    ] {
        assert!(page.text().contains(line), "{line} in {}", page.text());
    }
    let open = Seams::simulated(2);
    let (_node, _gateway) = node_and_gateway(&open, Config { admin_metrics_open: true, ..config() }).await;
    assert_eq!(ask(&open, "GET", ADMIN, "/metrics", &[], "").await.status, 200);
    assert_eq!(ask(&open, "GET", ADMIN, "/v1/cluster", &[], "").await.status, 401);
}

#[tokio::test(start_paused = true)]
async fn a_gateway_does_not_start_with_keys_that_make_no_sense() {
    let seams = Seams::simulated(1);
    let keys = vec![key("reader", "md5:1", "read")];
    let auth = auth::Config { mode: Mode::ApiKeys, keys, ..auth::Config::default() };
    let metrics = berth_shared::telemetry::Metrics::new(&[]).unwrap();
    let config = Config { auth, ..Config::default() };
    let error = berth_gateway::start(config, seams, berth_shared::telemetry::Tracing::OFF, metrics).await.unwrap_err();
    assert!(error.to_string().starts_with("auth: API keys: the key \"reader\": its hash must be"), "{error}");
}
