//! Compares the settings with `config/node.toml`, and checks their limits.

use std::collections::BTreeSet;

use berth_shared::process::config::{ByteSize, HumanDuration};
use serde_json::Value;

use super::*;

const FILE: &str = include_str!("../../../config/node.toml");
/// Keys that work but that nobody could choose well, or that only a public port needs, so the file leaves them out.
const UNDOCUMENTED: [&str; 5] =
    ["admin_auth.jwt.replaces", "journal.cache_size", "journal.queue_size", "shard.polls_max", "store.queue_size"];

fn load(file: &str, environment: &[(&str, &str)]) -> Result<Config, String> {
    let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    let loaded = config::load_from(Some(("node.toml", file)), config::PREFIX, environment);
    loaded.map_err(|error| error.to_string())
}

/// Collects the keys of `table` and its subtables, such as `journal.cache_size`.
fn keys(prefix: &str, table: &Value, into: &mut BTreeSet<String>) {
    for (key, value) in table.as_object().unwrap() {
        match value {
            // `issuers` is a setting of its own, whose keys the operator chooses.
            Value::Object(_) if key != "issuers" => keys(&format!("{prefix}{key}."), value, into),
            _ => _ = into.insert(format!("{prefix}{key}")),
        }
    }
}

/// Returns the file with the examples of optional keys, which are comments, uncommented.
fn with_examples() -> String {
    let uncommented = |line: &str| match line.strip_prefix("# ") {
        Some(rest) if rest.split_once(" = ").is_some_and(|(key, _)| !key.contains(' ')) => rest.to_owned(),
        _ => line.to_owned(),
    };
    FILE.lines().map(uncommented).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_documented_file_is_the_defaults() {
    assert_eq!(load(FILE, &[]), Ok(Config::default()));
}

#[test]
fn the_file_documents_every_key_and_no_other() {
    let mut known = BTreeSet::new();
    keys("", &serde_json::to_value(Config::default()).unwrap(), &mut known);
    let mut documented = BTreeSet::from(UNDOCUMENTED.map(str::to_owned));
    // An array of tables, whose example is indented.
    documented.extend(FILE.contains("[[indexes]]").then(|| "indexes".to_owned()));
    let mut table = String::new();
    let file = with_examples();
    for line in file.lines() {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            table = format!("{name}.");
        } else if let Some((key, _)) = line.split_once(" = ").filter(|_| !line.starts_with('#')) {
            documented.insert(format!("{table}{key}"));
        }
    }
    assert_eq!(documented, known);
}

#[test]
fn the_examples_of_optional_keys_are_allowed() {
    // Some examples exclude each other. With these modes off, they are not checked.
    let off = [("mode", "allow_anonymous"), ("security", "allow_insecure")];
    let examples = off.iter().fold(with_examples(), |file, (mode, allow)| {
        let file = file.replace(&format!("{mode} = \"auto\""), &format!("{mode} = \"off\""));
        file.replace(&format!("{allow} = false"), &format!("{allow} = true"))
    });
    let config = load(&examples, &[]).unwrap();
    assert!(config.advertise.is_some() && config.telemetry.otlp_endpoint.is_some());
}

#[test]
fn the_environment_overrides_the_file() {
    let config = load(
        FILE,
        &[
            ("BERTH_LISTEN", "0.0.0.0:7400"),
            ("BERTH_PEER__ALLOW_INSECURE", "true"),
            ("BERTH_ADVERTISE", "b:2"),
            ("BERTH_ZONE", "eu-central-1a"),
            ("BERTH_WEIGHT", "3"),
            ("BERTH_CLUSTER__REPLACE_AFTER", "3s"),
            ("BERTH_DNS_SERVERS", "10.0.0.10, [::1]:5353"),
            ("BERTH_CLUSTER__SEEDS", "a:1, b:2, c:3"),
            ("BERTH_CLUSTER__EXPECT", "2"),
            ("BERTH_CLUSTER__SHARDS", "8"),
            ("BERTH_JOURNAL__CACHE_SIZE", "2MiB"),
            ("BERTH_STORE__FLUSH_INTERVAL", "10ms"),
        ],
    );
    let config = config.unwrap();
    assert_eq!((config.listen.as_str(), config.address()), ("0.0.0.0:7400", "b:2"));
    assert_eq!((config.zone.as_deref(), config.weight().get()), (Some("eu-central-1a"), 3));
    assert_eq!(config.cluster.replace_after, HumanDuration::from_millis(3000));
    assert_eq!(config.dns_servers(), ["10.0.0.10:53", "[::1]:5353"].map(|server| server.parse().unwrap()));
    let bootstrap = config.bootstrap();
    assert_eq!(bootstrap.seeds, ["a:1", "b:2", "c:3"]);
    assert_eq!(bootstrap.settings, Settings { shards: Some(8), replicas: 3, expect: 2 });
    assert_eq!(config.journal.cache_size, ByteSize::from_mib(2));
    assert_eq!(config.store.flush_interval, Some(HumanDuration::from_millis(10)));
}

#[test]
fn a_node_without_seeds_is_its_own_and_every_seed_is_expected() {
    for (file, seeds, expect) in [
        ("listen = \"a:1\"\npeer.allow_insecure = true", vec!["a:1"], 1),
        ("advertise = \"b:2\"", vec!["b:2"], 1),
        (
            "listen = \"d:4\"\npeer.allow_insecure = true\n[cluster]\nseeds = [\"10.0.0.1:1\", \"[::1]:2\", \"10.0.0.3:3\"]",
            vec!["10.0.0.1:1", "[::1]:2", "10.0.0.3:3"],
            3,
        ),
        ("[cluster]\nseeds = [\"nodes:1\"]\nexpect = 5", vec!["nodes:1"], 5),
    ] {
        let bootstrap = load(file, &[]).unwrap().bootstrap();
        assert_eq!(
            (bootstrap.seeds, bootstrap.settings.expect),
            (seeds.iter().map(|s| (*s).to_owned()).collect(), expect)
        );
    }
}

#[test]
fn a_bad_value_is_named_with_what_is_allowed() {
    for (file, parts) in [
        ("listen = \"7400\"", ["listen", "\"7400\"", "127.0.0.1:8080"]),
        ("listen = \"127.0.0.1:0\"\ncluster.seeds = [\"a:1\"]", ["listen", "\"127.0.0.1:0\"", "addresses"]),
        ("listen = \"0.0.0.0:7400\"", ["advertise", "no value", "addresses that others reach"]),
        ("advertise = \"a\"", ["advertise", "\"a\"", "addresses"]),
        ("admin_listen = \"a:65536\"", ["admin_listen", "\"a:65536\"", "addresses"]),
        ("zone = \"\"", ["zone", "\"\"", "1 to 63 visible"]),
        ("zone = \"a b\"", ["zone", "\"a b\"", "without blanks"]),
        ("machine = \"\"", ["machine", "\"\"", "1 to 253 visible"]),
        ("machine = \"a b\"", ["machine", "\"a b\"", "without blanks"]),
        ("weight = 0", ["weight", "0", "1 to 1000"]),
        ("cluster.replace_after = \"999ms\"", ["cluster.replace_after", "999ms", "1s to 7d"]),
        ("data_dir = 5", ["data_dir", "5", "path"]),
        ("cluster.shards = 0", ["cluster.shards", "0", "1 to 16384"]),
        ("cluster.shards = 70000", ["cluster.shards", "70000", "1 to 16384"]),
        ("cluster.replicas = 2", ["cluster.replicas", "2", "1, 3 and 5"]),
        ("cluster.seeds = [\"a:0\"]", ["cluster.seeds", "\"a:0\"", "addresses"]),
        ("cluster.seeds = [\"a:1\", \"a:1\"]", ["cluster.seeds", "a:1", "different addresses"]),
        ("dns_servers = [\"dns:53\"]", ["dns_servers", "\"dns:53\"", "127.0.0.1:5353"]),
        ("shard.resident_bytes_max = \"1KiB\"", ["shard.resident_bytes_max", "1KiB", "1MiB to 1TiB"]),
        ("shard.mailbox_max = 0", ["shard.mailbox_max", "0", "1 to 1000000"]),
        ("shard.entity_queue_max = 0", ["shard.entity_queue_max", "0", "1 to 1000000"]),
        ("cluster.round_trip = \"1s\"", ["cluster.round_trip", "1s", "to 400ms"]),
        ("region = \"eu,us\"", ["region", "eu,us", "without commas"]),
        ("region = \"eu\"\ncluster.preferred_regions = [\"[eu\"]", ["cluster.preferred_regions", "[eu", "brackets"]),
        (
            "cluster.preferred_regions = [\"eu\"]",
            ["region", "missing or empty", "because cluster.preferred_regions is set"],
        ),
        (
            "region = \"eu\"\ncluster.preferred_regions = [\"eu\", \"eu\"]",
            ["cluster.preferred_regions", "eu", "different"],
        ),
        ("shard.batches_in_flight_max = 65", ["shard.batches_in_flight_max", "65", "1 to 64"]),
        ("shard.window_keys_max = 1", ["shard.window_keys_max", "1", "1000 to 100000000"]),
        ("journal.cache_size = \"0B\"", ["journal.cache_size", "0B", "1MiB to 64GiB"]),
        ("journal.tail_size = \"0B\"", ["journal.tail_size", "0B", "1MiB to 64GiB"]),
        ("journal.queue_size = 1", ["journal.queue_size", "1", "byte size"]),
        ("journal.live_size = \"2TiB\"", ["journal.live_size", "2TiB", "1MiB to 1TiB"]),
        ("store.cache_size = \"big\"", ["store.cache_size", "\"big\"", "64MiB"]),
        ("store.pod_limit = \"1MiB\"", ["store.pod_limit", "1MiB", "64MiB"]),
        ("store.eviction_percent = 51", ["store.eviction_percent", "51", "0 to 50"]),
        ("store.queue_size = \"0B\"", ["store.queue_size", "0B", "1MiB to 64GiB"]),
        ("store.flush_interval = \"1min\"", ["store.flush_interval", "1min", "1ms to 10s"]),
        ("store.checkpoint_interval = \"1ms\"", ["store.checkpoint_interval", "1ms", "10ms to 1h"]),
        ("telemetry.format = \"xml\"", ["telemetry.format", "\"xml\"", "\"pretty\", \"json\""]),
        ("colour = 1", ["colour", "not a key", "known are"]),
        ("store.colour = 1", ["store.colour", "not a key", "known are accept_loss, cache_size"]),
    ] {
        let message = load(file, &[]).unwrap_err();
        assert!(parts.iter().all(|part| message.contains(part)), "{file}: {message}");
    }
}

#[test]
fn a_wrong_expect_only_prevents_founding() {
    for (file, parts) in [
        (
            "cluster.seeds = [\"10.0.0.1:1\", \"10.0.0.2:1\"]\ncluster.expect = 1",
            ["cluster.expect", "1", "all of them: 2 to 2"],
        ),
        (
            "cluster.seeds = [\"10.0.0.1:1\", \"10.0.0.2:1\", \"10.0.0.3:1\"]\ncluster.expect = 4",
            ["cluster.expect", "4", "2 to 3"],
        ),
        ("cluster.seeds = [\"nodes:1\"]", ["cluster.expect", "no value", "\"nodes:1\" among the seeds is a name"]),
        ("cluster.seeds = [\"a:1\", \"b:1\"]\ncluster.expect = 1", ["cluster.expect", "1", "2 to 100"]),
        ("cluster.seeds = [\"a:1\"]\ncluster.expect = 101", ["cluster.expect", "101", "1 to 100"]),
        ("cluster.expect = 2", ["cluster.expect", "2", "1 to 1"]),
    ] {
        let config = load(file, &[]).unwrap();
        assert_eq!(config.clone().with_safe_expect().bootstrap().settings.expect, Settings::NEVER, "{file}");
        let warnings = config.warnings().join("\n");
        assert!(parts.iter().all(|part| warnings.contains(part)), "{file}: {warnings}");
    }
}

#[test]
fn remote_callers_need_credentials_by_default() {
    let listen = "listen = \"10.0.0.1:7400\"\nadmin_listen = \"[::]:7490\"\n";
    let admin = load(listen, &[]).unwrap_err();
    assert!(admin.starts_with("admin_auth.mode: \"off\"") && admin.contains("admin_listen ([::]:7490)"), "{admin}");
    let admin = "admin_auth.allow_anonymous = true\n";
    let peer = load(&format!("{listen}{admin}"), &[]).unwrap_err();
    assert!(peer.starts_with("peer.security: \"off\"") && peer.contains("peer.allow_insecure = true"), "{peer}");
    for peer in [
        "peer.allow_insecure = true",
        "peer = { security = \"secret\", secret = \"0123456789abcdef\" }",
        "peer = { security = \"mtls\", certificate_file = \"c\", key_file = \"k\", ca_file = \"a\" }",
    ] {
        load(&format!("{listen}{admin}{peer}"), &[]).unwrap();
    }
}

#[test]
fn a_secret_is_not_shown() {
    let config = load("", &[("BERTH_PEER__SECURITY", "secret"), ("BERTH_PEER__SECRET", "0123456789abcdef")]).unwrap();
    assert_eq!(config.bootstrap().credential.as_deref(), Some("0123456789abcdef"));
    assert!(!format!("{config:?}").contains("0123456789abcdef"));
}

#[test]
fn a_misspelt_variable_is_refused() {
    let error = load(FILE, &[("BERTH_STORE__CACHE_SIZ", "1MiB")]).unwrap_err();
    assert!(error.contains("store.cache_siz is not a key") && error.contains("BERTH_STORE__CACHE_SIZ"), "{error}");
    assert!(load(FILE, &[("BERTH_SHARDS", "8")]).unwrap_err().contains("BERTH_SHARDS"));
}

#[test]
fn settings_that_are_rarely_meant_get_a_warning() {
    for (file, count) in [
        ("", 0),
        ("advertise = \"10.0.0.2:7400\"\ncluster.seeds = [\"10.0.0.1:7400\"]", 0),
        ("advertise = \"0.0.0.0:7400\"", 1),
        ("cluster.seeds = [\"10.0.0.1:7400\"]", 1),
    ] {
        assert_eq!(load(file, &[]).unwrap().warnings().len(), count, "{file}");
    }
}

#[test]
fn paths_for_a_shell_are_refused() {
    for (file, variables, key) in [
        ("data_dir = '~/berth'", &[][..], "data_dir: ~/berth"),
        ("", &[("BERTH_DATA_DIR", "$HOME/berth")], "data_dir: $HOME/berth"),
        ("archive.old_key_files = ['a', '~me/b']", &[], "archive.old_key_files: ~me/b"),
        ("peer.secret_file = '${HOME}/s'", &[], "peer.secret_file: ${HOME}/s"),
    ] {
        let error = load(file, variables).unwrap_err();
        assert!(error.starts_with(key) && error.contains("not expanded") && error.contains("set in"), "{error}");
    }
    assert!(load("data_dir = './~/berth'", &[]).is_ok());
}

#[test]
fn a_number_beyond_its_type_is_refused_with_the_real_limits() {
    for (file, limits) in [("weight = 70000", "1 to 1000"), ("cluster.replicas = -1", "1, 3 and 5")] {
        let error = load(file, &[]).unwrap_err();
        assert!(error.contains(&format!("whole numbers: {limits} (")), "{error}");
    }
}
