//! Pods with different modes of security, as during a switch to mutual TLS.

use super::*;
use crate::net::tls::tests::{Authority, Files};
use crate::process::config::Validate;
use crate::protocol::peer::security::{Config, Mode, Secret};

fn config(security: Mode, secret: Option<&str>, files: &Files) -> Config {
    let files = files.mutual(&[]);
    Config {
        security,
        secret: secret.map(|secret| Secret(secret.repeat(16))),
        certificate_file: Some(files.certificate_file),
        key_file: Some(files.key_file),
        ca_file: Some(files.ca_file),
        ..Config::default()
    }
}

async fn is_served(client: &Config, server: &Config) -> bool {
    let seams = Seams::simulated(1);
    let secured = async |config: &Config| {
        let (config, seams, _) = config.clone().start(&seams).await.unwrap();
        (seams, Identity { credential: config.credential(), ..identity() })
    };
    let (of_server, ours) = secured(server).await;
    let _server = start(&of_server, server::Config::default(), ours, Arc::new(Echo)).await;
    let (of_client, ours) = secured(client).await;
    let client = Client::new(of_client, client::Config::default(), ADDRESS.to_owned(), Class::Data, ours, None);
    call(&seams, &client, "hello").await.unwrap().is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_permissive_pod_needs_the_secret_or_a_certificate() {
    let (ours, foreign) = (Authority::new().files("pod"), Authority::new().files("pod"));
    let permissive = config(Mode::Auto, Some("a"), &ours);
    for (other, is_met) in [
        (config(Mode::Secret, Some("a"), &foreign), true),
        (config(Mode::Mtls, None, &ours), true),
        (config(Mode::Permissive, Some("b"), &ours), true),
        (config(Mode::Permissive, Some("a"), &foreign), true),
        (config(Mode::Permissive, Some("b"), &foreign), false),
        (config(Mode::Secret, Some("b"), &ours), false),
        (config(Mode::Mtls, Some("a"), &foreign), false),
        (config(Mode::Off, None, &ours), false),
    ] {
        assert_eq!(is_served(&permissive, &other).await, is_met, "to {other:?}");
        assert_eq!(is_served(&other, &permissive).await, is_met, "from {other:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leftover_secret_does_not_weaken_mtls() {
    let files = Authority::new().files("pod");
    let (strict, plain) = (config(Mode::Mtls, Some("a"), &files), config(Mode::Secret, Some("a"), &files));
    assert!(!is_served(&strict, &plain).await && !is_served(&plain, &strict).await);
}

#[tokio::test(start_paused = true)]
async fn an_open_cluster_switches_only_with_allow_insecure() {
    let files = Authority::new().files("pod");
    let permissive = config(Mode::Permissive, None, &files);
    assert!(permissive.validate().is_err());
    let permissive = Config { allow_insecure: true, ..permissive };
    permissive.validate().unwrap();
    for other in [Config::default(), config(Mode::Mtls, None, &files)] {
        assert!(is_served(&permissive, &other).await && is_served(&other, &permissive).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_certificate_does_not_hide_behind_the_secret() {
    let files = Authority::new().files("pod");
    let config = Config { names: vec!["another".to_owned()], ..config(Mode::Permissive, Some("a"), &files) };
    assert!(config.start(&Seams::simulated(1)).await.unwrap_err().to_string().contains("mTLS would fail"));
}
