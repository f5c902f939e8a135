//! Guards of ports, and the callers that they let in or refuse.

use std::io;
use std::path::Path;

use super::*;
use crate::process::config::Validate;

fn header(text: &str) -> Vec<&[u8]> {
    vec![text.as_bytes()]
}

struct Tested(Guard);

impl Tested {
    async fn authenticate<'a>(&self, headers: impl IntoIterator<Item = &'a [u8]>) -> Result<Principal, Refusal> {
        self.0.authenticate(headers, &ABOUT).await
    }

    fn authorize(&self, principal: &Principal, role: Role, target: Target<'_>) -> Result<(), Refusal> {
        self.0.authorize(principal, role, target, &ABOUT).map_err(|forbidden| forbidden.refusal)
    }
}

const ABOUT: About<'_> = About { method: "POST", path: "/v1/entities/cart/a", from: "192.0.2.7:4711" };

async fn guard(config: &Config, seams: &Seams) -> Tested {
    let metrics = Metrics::new(&[]).unwrap();
    Tested(Guard::start(config, &metrics, "test_refusals_total", "public", seams).await.unwrap())
}

fn key(name: &str, key: &str, role: &str) -> ApiKey {
    let hash = format!("blake3:{}", blake3::hash(key.as_bytes()).to_hex());
    ApiKey { name: name.to_owned(), hash, roles: vec![role.to_owned()], ..ApiKey::default() }
}

#[expect(clippy::disallowed_methods, reason = "a real file of the test")]
fn write(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_open_port_asks_nobody_who_they_are() {
    let seams = Seams::simulated(1);
    let guard = guard(&Config::default(), &seams).await;
    for headers in [vec![], header("Bearer x"), header("Basic eDp5"), vec![&b"a"[..], b"b"]] {
        let principal = guard.authenticate(headers).await.unwrap();
        assert_eq!(&*principal.name, "");
        assert_eq!(guard.authorize(&principal, Role::Admin, Target::Anything), Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn common_roles_wait_for_the_rules() {
    let seams = Seams::simulated(1);
    let keys = vec![key("shop", "right", "read")];
    let guard = guard(&Config { keys, anonymous_roles: vec!["read".to_owned()], ..Config::default() }, &seams).await;
    let reads_rooms = async |headers: Vec<&[u8]>| {
        guard.authenticate(headers).await.map(|caller| caller.grants.allow(Role::Read, Target::Kind("room")))
    };

    guard.0.kinds_with_rules().forget();
    assert_eq!(reads_rooms(vec![]).await, Err(Refusal::NoRules));
    assert_eq!(reads_rooms(header("Bearer right")).await, Ok(true));

    for (kind, expected) in [("cart", true), ("room", false)] {
        guard.0.kinds_with_rules().set([kind.to_owned()].into());
        assert_eq!(reads_rooms(vec![]).await, Ok(expected));
        assert_eq!(reads_rooms(header("Bearer right")).await, Ok(true));
    }
}

#[tokio::test(start_paused = true)]
async fn one_bearer_credential_is_asked_for() {
    let seams = Seams::simulated(1);
    let keys = vec![key("shop", "right", "write:cart")];
    let guard = guard(&Config { mode: Mode::ApiKeys, keys, ..Config::default() }, &seams).await;
    for text in ["Bearer right", "bearer right", "BEARER   right", "Bearer right "] {
        assert_eq!(&*guard.authenticate(header(text)).await.unwrap().name, "key:shop", "{text:?}");
    }
    for (headers, refusal) in [
        (vec![], Refusal::Missing),
        (header(""), Refusal::Malformed),
        (header("Bearer"), Refusal::Malformed),
        (header("Bearer "), Refusal::Malformed),
        (header("right"), Refusal::Malformed),
        (header("Basic right"), Refusal::OtherScheme),
        (header("Bearer right more"), Refusal::Malformed),
        (header("Bearer r\u{fc}ckwärts"), Refusal::Malformed),
        (vec![&b"Bearer right"[..], b"Bearer right"], Refusal::Malformed),
        (header("Bearer wrong"), Refusal::UnknownKey),
        (header("Bearer shop"), Refusal::UnknownKey),
    ] {
        assert_eq!(guard.authenticate(headers.clone()).await.unwrap_err(), refusal, "{headers:?}");
    }
    let long = format!("Bearer {}", "x".repeat(CREDENTIAL_BYTES_MAX + 1));
    assert_eq!(guard.authenticate(header(&long)).await.unwrap_err(), Refusal::TooLong);

    let shop = guard.authenticate(header("Bearer right")).await.unwrap();
    assert_eq!(guard.authorize(&shop, Role::Write, Target::Kind("cart")), Ok(()));
    assert_eq!(guard.authorize(&shop, Role::Write, Target::Kind("account")), Err(Refusal::Forbidden));
    assert_eq!(guard.authorize(&shop, Role::Admin, Target::Anything), Err(Refusal::Forbidden));
}

#[tokio::test(start_paused = true)]
async fn a_file_of_keys_is_read_again_when_it_changes() {
    let (seams, folder) = (Seams::simulated(1), tempfile::tempdir().unwrap());
    let file = folder.path().join("keys.toml");
    let line =
        |text: &str| format!("[[keys]]\nname = \"a\"\nhash = \"{}\"\nroles = [\"read\"]\n", key("", text, "").hash);
    write(&file, &line("first"));
    let config = Config { mode: Mode::ApiKeys, keys_file: Some(file.clone()), ..Config::default() };
    let guard = guard(&config, &seams).await;
    assert!(
        guard.authenticate(header("Bearer first")).await.is_ok()
            && guard.authenticate(header("Bearer second")).await.is_err()
    );
    write(&file, &line("second"));
    seams.spawner.sleep(watched::LOOK_PAUSE * 2).await;
    assert!(guard.authenticate(header("Bearer first")).await.is_err(), "a key that was taken out holds no longer");
    assert!(guard.authenticate(header("Bearer second")).await.is_ok());
    // An invalid file locks nobody out.
    write(&file, "[[keys");
    seams.spawner.sleep(watched::LOOK_PAUSE * 2).await;
    assert!(guard.authenticate(header("Bearer second")).await.is_ok());
    assert_eq!((guard.0.faults().len(), guard.0.is_locked()), (1, false));
    // An empty file is valid, and revokes all keys.
    write(&file, "");
    seams.spawner.sleep(watched::LOOK_PAUSE * 2).await;
    assert!(guard.authenticate(header("Bearer second")).await.is_err());
    assert!(guard.0.faults().is_empty() && guard.0.is_locked());
}

#[tokio::test(start_paused = true)]
async fn keys_mean_keys_whether_or_not_the_mode_says_so() {
    let seams = Seams::simulated(1);
    let guard = guard(&Config { keys: vec![key("shop", "right", "read")], ..Config::default() }, &seams).await;
    assert_eq!(guard.authenticate(vec![]).await.unwrap_err(), Refusal::Missing);
    assert_eq!(&*guard.authenticate(header("Bearer right")).await.unwrap().name, "key:shop");
    let off = Config { mode: Mode::Off, keys_file: Some("keys.toml".into()), ..Config::default() };
    assert_eq!(off.without_effect(), [("the list of API keys", "mode is \"off\"".to_owned())]);
    assert!(off.check_exposure("auth", "listen", "0.0.0.0:80").is_err());
    let anonymous_roles = vec!["admin".to_owned()];
    assert!(Config { anonymous_roles, ..Config::default() }.validate().is_err());
}

#[tokio::test(start_paused = true)]
async fn anonymous_callers_get_only_the_anonymous_roles() {
    let seams = Seams::simulated(1);
    let (keys, anonymous_roles) = (vec![key("shop", "right", "write")], vec!["read:cart".to_owned()]);
    let guard = guard(&Config { anonymous_roles, keys, ..Config::default() }, &seams).await;
    let nobody = guard.authenticate(vec![]).await.unwrap();
    assert_eq!(guard.authorize(&nobody, Role::Read, Target::Kind("cart")), Ok(()));
    assert_eq!(guard.authorize(&nobody, Role::Write, Target::Kind("cart")), Err(Refusal::Missing));
    assert_eq!(guard.authenticate(header("Bearer wrong")).await.unwrap_err(), Refusal::UnknownKey);
}

#[tokio::test(start_paused = true)]
async fn a_key_set_that_was_emptied_lets_nobody_in() {
    let (seams, folder) = (Seams::simulated(1), tempfile::tempdir().unwrap());
    let file = folder.path().join("jwks.json");
    write(&file, &format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","kid":"a","x":"{}"}}]}}"#, "A".repeat(43)));
    let (issuer, audience) = (Some("i".to_owned()), Some("a".to_owned()));
    let jwt = JwtConfig { issuer, audience, jwks_file: Some(file.clone()), ..JwtConfig::default() };
    let guard = guard(&Config { jwt, ..Config::default() }, &seams).await;
    assert!(!guard.0.is_locked());
    write(&file, r#"{"keys":[]}"#);
    seams.spawner.sleep(watched::LOOK_PAUSE * 2).await;
    assert!(guard.0.is_locked());
}

#[tokio::test(start_paused = true)]
async fn a_port_without_what_it_needs_is_not_opened() {
    let seams = Seams::simulated(1);
    let metrics = Metrics::new(&[]).unwrap();
    for (config, part) in [
        (Config { mode: Mode::ApiKeys, ..Config::default() }, "there is none"),
        (
            Config { mode: Mode::ApiKeys, keys_file: Some("/nowhere".into()), ..Config::default() },
            "cannot read /nowhere",
        ),
        (
            Config { mode: Mode::ApiKeys, keys: vec![key("a", "k", "owner")], ..Config::default() },
            "\"owner\" is not a role",
        ),
        (Config { mode: Mode::Jwt, ..Config::default() }, "issuer is missing"),
    ] {
        let error = Guard::start(&config, &metrics, "test_refusals_total", "public", &seams).await.unwrap_err();
        assert!(error.to_string().contains(part), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn until_keys_could_be_fetched_tokens_are_not_called_wrong() {
    let seams = Seams::simulated(1);
    let jwt = JwtConfig {
        issuer: Some("i".to_owned()),
        audience: Some("a".to_owned()),
        jwks_url: Some("http://127.0.0.1:81/keys".to_owned()),
        ..JwtConfig::default()
    };
    let guard = guard(&Config { mode: Mode::Jwt, jwt, ..Config::default() }, &seams).await;
    assert_eq!(guard.authenticate(header("Bearer a.b.c")).await.unwrap_err(), Refusal::NoKeys);
    assert_eq!((guard.0.key_state(), guard.0.missing_keys().len()), (KeyState::Unreachable, 1));
    assert!(guard.0.faults().is_empty(), "there are no earlier keys that stay in use");
}

/// Collects log lines.
#[derive(Clone, Default)]
struct Lines(Arc<parking_lot::Mutex<Vec<u8>>>);

impl io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_logged_with_its_reason_and_without_the_secret() {
    let seams = Seams::simulated(1);
    let keys = vec![key("shop", "right-secret", "read")];
    let guard = guard(&Config { mode: Mode::ApiKeys, keys, ..Config::default() }, &seams).await;
    // With a single dispatcher, tracing caches whether a line is wanted from the first thread that reaches it. Threads of other
    // tests have no subscriber, so a second dispatcher turns that off.
    let _another = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    guard.authenticate(header("Bearer wrong-secret")).await.unwrap_err();
    guard.authenticate(header("Basic wrong-secret")).await.unwrap_err();
    let shop = guard.authenticate(header("Bearer right-secret")).await.unwrap();
    guard.authorize(&shop, Role::Write, Target::Kind("cart")).unwrap_err();
    let log = String::from_utf8(lines.0.lock().clone()).unwrap();
    let told =
        ["unknown-key", "malformed", "forbidden", "key:shop", "public", "POST", "/v1/entities/cart/a", "192.0.2.7"];
    for part in told.into_iter().chain(["the role write or write:cart", "berth::audit"]) {
        assert!(log.contains(part), "{part} in {log}");
    }
    assert!(!log.contains("secret"), "{log}");
}
