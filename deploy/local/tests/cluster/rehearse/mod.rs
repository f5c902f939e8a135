//! Rehearses faulty kinds on the data of a real cluster, against the program `berth` as the previous release.
#![expect(clippy::disallowed_methods, reason = "the files are the test's own")]

mod command;
mod kinds;
mod scripts;

use std::collections::BTreeMap;
use std::fs;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_node::entity::kinds::{CrdtCounter, Reminder};
use berth_node::entity::{Entity, Registry};
use berth_node::rehearse::{Archive, Arguments, Outcome, Release, Target, Verdict, rehearse};
use berth_shared::key::EntityKey;
use berth_shared::seam::Seams;
use berth_testkit::TestCluster;
use serde_json::{Value, json};
use tempfile::TempDir;

use kinds::{
    Command, Counter, DOUBLES, GROWS, OtherCommand, OtherEvent, PANICS, RAISED, RAISED_ONLY, RINGS, SAME, SHOWS,
};

/// A stored value, which no output may have without `--show-values`.
const SECRET: &str = "424242";

/// The archive and the folder of a stopped cluster that has split, erased an entity and removed old events.
struct Data(TempDir);

impl Data {
    async fn written() -> Self {
        let data = Self(tempfile::tempdir().unwrap());
        let nodes = TestCluster::nodes(1).shards(2).kinds(with(kinds::Writer)).with_gateway().configure(|config| {
            config.archive.url = Some(data.path("archive").display().to_string());
            config.store.forced_trim_interval = Some(Duration::from_secs(2));
        });
        let mut cluster = nodes.build();
        cluster.machines[0].directory = Some(data.path("node"));
        cluster.start().await;
        let long = ("counter/long/count", json!({ "times": 1000 }));
        let commands = [
            ("counter/secret/add", json!({ "by": 424_242 })),
            ("counter/erased/add", json!({ "by": 424_242 })),
            ("counter/deleted/add", json!({ "by": 1 })),
            ("counter/deleted/reset", json!({})),
            ("counter/snapshot/count", json!({ "times": 300 })),
            ("counter/snapshot/count", json!({ "times": 2 })),
            ("counter/sender/promise", json!({})),
            ("crdt-counter/a/add", json!({ "by": 1 })),
            ("reminder/set/set", json!({ "dueAt": "2200-01-01T00:00:00Z" })),
            ("reminder/rung/set", json!({ "dueAt": "2000-01-01T00:00:00Z" })),
        ];
        for (path, body) in commands.into_iter().chain(std::iter::repeat_n(long, 4)) {
            let answer = cluster.ask("POST", &format!("/v1/entities/{path}"), &[crate::JSON], &body.to_string()).await;
            assert_eq!(answer.status, 200, "{path}: {answer:?}");
        }
        for path in ["counter/deleted", "counter/erased?erase=true"] {
            assert_eq!(cluster.ask("DELETE", &format!("/v1/entities/{path}"), &[], "").await.status, 204);
        }
        let is_trimmed =
            async || cluster.get("/v1/entities/counter/long/events?limit=1").await.text().contains("berth-summary");
        cluster.until("old events are removed", is_trimmed).await;
        let split =
            async || cluster.ask_node(0, "POST", "/v1/cluster/split", r#"{"to":4,"confirm":true}"#).await.status < 300;
        cluster.until("the split begins", split).await;
        cluster.until("the shards have split", async || cluster.node(0).owned().len() >= 4).await;
        cluster.pass(10).await;
        cluster.shutdown().await;
        fs::write(data.path("old.toml"), "[[node.indexes]]\nkind = 'counter'\non = ['value']\n").unwrap();
        data
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn archive(&self) -> Arguments {
        let from = Some(self.path("archive").display().to_string());
        Arguments { archive: Archive { from, ..Archive::default() }, ..Arguments::default() }
    }

    fn folder(&self) -> Arguments {
        Arguments { data: vec![self.path("node")], ..Arguments::default() }
    }

    fn compared(&self) -> Arguments {
        let against = Some(env!("CARGO_BIN_EXE_berth").to_owned());
        Arguments { against, against_config: Some(self.path("old.toml")), ..self.folder() }
    }
}

fn with(counter: impl Entity) -> Registry {
    Registry::new().add(counter).unwrap().add(Reminder).unwrap().add_replicated(CrdtCounter).unwrap()
}

fn changed<const CHANGE: u8>() -> Registry {
    with(Counter::<CHANGE>(PhantomData)).add_index("counter", vec!["value".to_owned()], Vec::new()).unwrap()
}

fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read =
        |path: PathBuf| if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() };
    fs::read_dir(folder).unwrap().flat_map(|entry| read(entry.unwrap().path())).collect()
}

/// Each of `lines` has the parts of one line of the output. There is no other error, and nothing else to review.
async fn expect(arguments: &Arguments, kinds: Registry, verdict: Verdict, lines: &[&[&str]]) -> String {
    let release = Release { kinds, ..Release::default() };
    let Outcome { verdict: found, text } = rehearse(arguments, &release, &Seams::simulated(1)).await.unwrap();
    let is = |line: &str, parts: &[&str]| parts.iter().all(|part| line.contains(part));
    assert_eq!(found, verdict, "{text}");
    lines.iter().for_each(|parts| assert!(text.lines().any(|line| is(line, parts)), "{parts:?}\n{text}"));
    let mut severe = text.lines().filter(|line| line.starts_with("  error") || line.starts_with("  review"));
    assert!(severe.all(|line| lines.iter().any(|parts| is(line, parts))), "{lines:?}\n{text}");
    assert!(arguments.show_values || !text.contains(SECRET), "{text}");
    text
}

#[tokio::test(start_paused = true)]
async fn faults_are_named_and_nothing_is_touched() {
    let data = Data::written().await;
    let before = files(data.0.path());
    unchanged_kinds_pass(&data).await;
    unreadable_data_fails(&data).await;
    other_states_need_a_version(&data).await;
    only_earlier_timers_are_missed(&data).await;
    a_new_expiry_needs_acceptance(&data).await;
    parked_messages_fail(&data).await;
    new_access_needs_acceptance(&data).await;
    other_times_are_refused(&data).await;
    assert!(files(data.0.path()) == before);
}

async fn other_times_are_refused(data: &Data) {
    let (release, seams) = (Release { kinds: changed::<SAME>(), ..Release::default() }, Seams::simulated(1));
    let mut early = data.archive();
    early.archive.at = "2001-01-01T00:00:00Z".parse().ok();
    let error = rehearse(&early, &release, &seams).await.unwrap_err().to_string();
    assert!(error.contains("the earliest whole time is 20"), "{error}");

    let folder = fs::read_dir(data.path("archive")).unwrap().next().unwrap().unwrap().file_name();
    let target = Some(Target { cluster: folder.to_str().unwrap().parse().unwrap(), deployment: 0 });
    seams.spawner.sleep(Duration::from_hours(24)).await;
    let error = rehearse(&Arguments { target, ..data.archive() }, &release, &seams).await.unwrap_err().to_string();
    assert!(error.contains("so it lacks the cluster's later writes"), "{error}");
}

async fn unchanged_kinds_pass(data: &Data) {
    for arguments in [data.archive(), data.folder()] {
        let lines: &[&[&str]] =
            &[&["counter: 6 entities"], &["reminder: 2 entities"], &["Passed: 0 errors, 0 to review and 0 notes"]];
        let text = expect(&arguments, changed::<SAME>(), Verdict::Passed, lines).await;
        assert!(text.contains("Skipped, because --against does not name"), "{text}");
    }
    let text =
        expect(&data.compared(), changed::<SAME>(), Verdict::Passed, &[&["counter: 6", "as before"], &["0 notes"]])
            .await;
    assert!(!text.contains("Skipped"), "{text}");
}

async fn unreadable_data_fails(data: &Data) {
    let lines: &[&[&str]] = &[
        &["error   5 entities", r#""added" lacks the field "amount""#, "counter/deleted version 1"],
        &["note", r#"cannot read the new event "cleared"; deploy twice"#],
    ];
    expect(&data.compared(), with(Counter::<SAME, Command, OtherEvent>(PhantomData)), Verdict::Failed, lines).await;
    let panics: &[&str] = &["error   1 entity", "fails in evolve", "counter/secret version 1"];
    expect(&data.archive(), changed::<PANICS>(), Verdict::Failed, &[panics]).await;
    let values = Arguments { show_values: true, entity: EntityKey::new("counter", "secret").ok(), ..data.folder() };
    expect(
        &values,
        changed::<PANICS>(),
        Verdict::Failed,
        &[panics, &["424242 is too much"], &["1 entity with 1 event"]],
    )
    .await;
    expect(&data.folder(), changed::<GROWS>(), Verdict::Failed, &[&["exceeds 1 MiB", "(counter/secret)"]]).await;
    expect(&data.folder(), changed::<RAISED_ONLY>(), Verdict::Failed, &[&["summary", "upcast_state", "counter/long"]])
        .await;

    let without = || Registry::new().add(kinds::Writer).unwrap().add_replicated(CrdtCounter).unwrap();
    expect(&data.folder(), without(), Verdict::Failed, &[&["2 entities", "--removed reminder", "reminder/set"]]).await;
    let removed = Arguments { removed: vec!["reminder".to_owned()], ..data.folder() };
    expect(&removed, without(), Verdict::Passed, &[&["note", "the kind is removed"]]).await;
}

async fn other_states_need_a_version(data: &Data) {
    let snapshot: &[&str] = &["error   2 entities", "the snapshot differ at /value", "counter/long, counter/snapshot"];
    expect(&data.archive(), changed::<DOUBLES>(), Verdict::Failed, &[&["error", "the snapshot differ at /value"]])
        .await;
    let state: &[&str] = &["error   4 entities", "changes at /value; raise STATE_VERSION", "counter/secret"];
    let index: &[&str] = &["error   4 entities", r#"the index on = ["value"] would keep"#];
    expect(&data.compared(), changed::<DOUBLES>(), Verdict::Failed, &[snapshot, state, index]).await;
    expect(&data.archive(), changed::<RINGS>(), Verdict::Failed, &[&["timer would be missed", "(counter/secret)"]])
        .await;
    let lines: &[&[&str]] = &[
        &["state version 1 instead of 0"],
        &["note    4 entities", "changes at /value"],
        &["note", "a timer is set (counter/secret)"],
    ];
    expect(&data.compared(), changed::<RAISED>(), Verdict::Passed, lines).await;
}

async fn only_earlier_timers_are_missed(data: &Data) {
    let arguments = Arguments { kind: vec!["reminder".to_owned()], against_config: None, ..data.compared() };
    let (earlier, later) = (Registry::new().add(kinds::Moved::<2199>), Registry::new().add(kinds::Moved::<2201>));
    expect(&arguments, earlier.unwrap(), Verdict::Failed, &[&["timer would be missed", "(reminder/set)"]]).await;
    expect(&arguments, later.unwrap(), Verdict::Passed, &[&["note", "the timer moves (reminder/set)"]]).await;
    let past = Registry::new().add(kinds::Moved::<1981>);
    let never = Registry::new().add(kinds::Moved::<0>);
    for (kinds, fate) in [(past.unwrap(), "future rings at once"), (never.unwrap(), "future is dropped")] {
        let line: &[&str] = &["review  1 entity", fate, "--accept reminder/timers (reminder/set)"];
        expect(&arguments, kinds.clone(), Verdict::Failed, &[line]).await;
        let accepting = Arguments { accept: vec!["reminder/timers".to_owned()], ..arguments.clone() };
        expect(&accepting, kinds, Verdict::Passed, &[&["note", fate]]).await;
    }
}

async fn a_new_expiry_needs_acceptance(data: &Data) {
    let lines: &[&[&str]] = &[&["review", "expires at once", "--accept counter/expiry"], &["error", "deleted late"]];
    expect(&data.compared(), changed::<{ kinds::EXPIRES }>(), Verdict::Failed, lines).await;
}

async fn parked_messages_fail(data: &Data) {
    let lines: &[&[&str]] = &[
        &[r#"1 message: the message "add" would be parked: its body lacks the field "reason""#, "counter/later"],
        &[r#"the answer "kept" would be parked: this release has no such command (counter/sender)"#],
        &[r#"the call's result "called" would be parked"#, "counter/sender"],
    ];
    let kinds = || with(Counter::<SAME, OtherCommand>(PhantomData));
    expect(&data.archive(), kinds(), Verdict::Failed, lines).await;
    // `berth` has only the first of these commands.
    expect(
        &data.compared(),
        kinds(),
        Verdict::Failed,
        &[lines[0], &["note", r#"as with the previous release, the answer "kept""#]],
    )
    .await;
}

async fn new_access_needs_acceptance(data: &Data) {
    let report = tempfile::NamedTempFile::new().unwrap();
    let lines: &[&[&str]] = &[
        &["review  4 entities", "newly see /value of the state", "--accept counter/state/value", "counter/long"],
        &["review  4 entities", "anyone could newly read", "--accept counter/read/anyone"],
        &["review  1 entity", r#"newly see the event "reset""#, "counter/deleted version 2"],
    ];
    let arguments = Arguments { report: Some(report.path().to_owned()), ..data.compared() };
    expect(&arguments, changed::<SHOWS>(), Verdict::Failed, lines).await;
    let text = fs::read_to_string(report.path()).unwrap();
    let findings = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let shown =
        findings.filter(|line| line["pointer"] == "/value" && line["check"] == "access" && line["id"].is_string());
    assert!(shown.count() == 4 && !text.contains(SECRET), "{text}");

    let accept =
        |names: &[&str]| Arguments { accept: names.iter().map(|name| (*name).to_owned()).collect(), ..data.compared() };
    expect(
        &accept(&["counter/state", "counter/events/reset", "counter/rea"]),
        changed::<SHOWS>(),
        Verdict::Failed,
        &[lines[1]],
    )
    .await;
    expect(&accept(&["counter"]), changed::<SHOWS>(), Verdict::Passed, &[&["note", "which is accepted"]]).await;
}

/// The folder of a node in which a large counter has a snapshot.
async fn counted() -> (TempDir, Arguments) {
    let folder = tempfile::tempdir().unwrap();
    let nodes = TestCluster::nodes(1).shards(1).kinds(with(kinds::Writer)).with_gateway();
    let mut cluster = nodes.build();
    cluster.machines[0].directory = Some(folder.path().to_owned());
    cluster.start().await;

    for (command, body) in [("add", r#"{"by":424242}"#), ("count", r#"{"times":300}"#)] {
        let answer = cluster.ask("POST", &format!("/v1/entities/counter/a/{command}"), &[crate::JSON], body).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    cluster.pass(10).await;
    cluster.shutdown().await;

    let arguments = Arguments { data: vec![folder.path().to_owned()], ..Arguments::default() };
    (folder, arguments)
}

#[tokio::test(start_paused = true)]
async fn states_that_will_heal_are_named() {
    // The snapshots in this sample are from before they named their shape.
    let folder = command::sample("released/2963196/stopped");
    let data = vec![folder.path().join("data")];
    let arguments = Arguments { data, entity: EntityKey::new("counter", "long").ok(), ..Arguments::default() };
    let line: &[&str] = &["note", "differs from its events at /value", "counter/long"];
    expect(&arguments, changed::<DOUBLES>(), Verdict::Passed, &[line]).await;
}

#[tokio::test(start_paused = true)]
async fn another_shape_needs_no_state_version() {
    let (_folder, arguments) = counted().await;
    let doubling = with(Counter::<DOUBLES, Command, kinds::WiderEvent>(PhantomData));
    for kinds in [doubling, with(Counter::<RINGS, Command, kinds::WiderEvent>(PhantomData))] {
        expect(&arguments, kinds, Verdict::Passed, &[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn missing_shards_are_named() {
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let data: Vec<PathBuf> = folders.iter().map(|folder| folder.path().to_owned()).collect();
    let mut cluster = TestCluster::nodes(2).shards(2).configure(|config| config.cluster.replicas = 1).build();
    cluster.machines.iter_mut().zip(&data).for_each(|(machine, folder)| machine.directory = Some(folder.clone()));
    cluster.start().await;
    cluster.shutdown().await;
    let one = Arguments { data: data[..1].to_vec(), ..Arguments::default() };
    expect(&one, Registry::new(), Verdict::Incomplete, &[&["Not checked: shard ", " of 2, which these folders lack"]])
        .await;
    expect(&Arguments { data, ..one }, Registry::new(), Verdict::Passed, &[]).await;
}
