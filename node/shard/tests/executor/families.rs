//! Commands that concern several entities of a family, and the sweep after an ancestor's end.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::family::{Life, refuse_deletion};
use berth_node_shard::executor::command::{Answer, Client};
use berth_node_shard::messaging::agenda::Rows;
use berth_node_shard::state::machine::Verdict;
use berth_node_storage::record::Record;
use berth_shared::caller::{Claims, Roles};
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_testkit_base::Warnings;
use serde_json::Value;
use tokio::sync::oneshot;

use crate::mailing::{Cluster, FOUNDED, part};
use crate::scripted::{Answered, Ask, Held, Options, Pending, Stage, TERM};
use crate::teams;

const NOTHING: &str = r#"{"deeds":[]}"#;
const ADD_TWO: &str = r#"{"deeds":[{"add":2}]}"#;
/// Takes one from the team.
const SPEND: &str = r#"{"deeds":[{"run":["team",[{"add":-1}]]}]}"#;
const WITH_CHILDREN: &str = r#"{"deeds":[{"add":2},{"run":["a",[{"run":["note",[]]}]]}]}"#;
const ERASE: &str = r#"{"deeds":[{"end":"erase"}]}"#;
const JOIN: &str = r#"{"deeds":[{"join":true}]}"#;

fn options() -> Options {
    Options { registry: teams::kinds(), ..Options::default() }
}

fn kind_of(id: &str) -> &'static str {
    ["team", "team.task", "team.task.note"][id.matches('/').count()]
}

fn act<'a>(id: &'a str, body: &'a str) -> Ask<'a> {
    Ask::new(kind_of(id), id, "act", body)
}

fn no_parent() -> Answered {
    Answered::Refused {
        code: Code::NotFound,
        reason: Some("no-parent".to_owned()),
        current_version: None,
        replayed: false,
    }
}

async fn count(stage: &Stage, id: &str) -> Option<i64> {
    let (_, state) = stage.applied(kind_of(id), id).await?;
    serde_json::from_str::<Value>(&state).unwrap()["count"].as_i64()
}

/// Sends a command of a caller who needs a rule.
async fn send_as(stage: &Stage, user: &str, ask: Ask<'_>) -> Pending {
    let (sender, answer) = oneshot::channel();
    let mut command = stage.command(&ask, Answer::new(move |response| drop(sender.send(Answered::from(response)))));
    let audience = Some(command.kind.access().unwrap().runners(ask.command));
    let (roles, claims) = (Roles::default(), Claims::default());
    command.client = Some(Client { roles, claims, is_forced: false, no_creation: false, asks_first: false, audience });
    user.clone_into(&mut command.principal);
    stage.mailbox().try_send(command).unwrap();
    stage.settle().await;
    Pending(answer)
}

pub(crate) async fn run_as(stage: &Stage, user: &str, ask: Ask<'_>) -> Answered {
    let pending = send_as(stage, user, ask).await;
    stage.apply_all().await;
    pending.unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_group_creates_a_parent_and_its_children() {
    let stage = Stage::leading_with(options()).await;
    assert_eq!(stage.run(act("t/a", NOTHING)).await, no_parent());
    let pending = stage.send(act("t", WITH_CHILDREN).key("k")).await;
    let held = stage.take();
    let shown = |record: &Record| (record.key.id().to_owned(), record.is_joined, record.has_key());
    let expected = [("t", false, true), ("t/a", true, false), ("t/a/a", true, false)];
    assert!(held.batch.records().iter().map(shown).eq(expected.map(|(id, joined, key)| (id.to_owned(), joined, key))));
    assert!(held.batch.records().is_sorted_by(|one, next| one.time_micros < next.time_micros));
    stage.apply_held_in(TERM, held).await;
    assert_eq!(stage.run(act("t", WITH_CHILDREN).key("k")).await, pending.unwrap().replay());
    assert_eq!(stage.applied("team.task.note", "t/a/a").await.unwrap().0, 1);
}

#[tokio::test(start_paused = true)]
async fn a_rejection_waits_for_the_relative_that_caused_it() {
    let stage = Stage::leading_with(options()).await;
    stage.run(act("t", ADD_TWO)).await;
    let mut pending = stage.send_all(["t/1", "t/2", "t/3"].map(|id| act(id, SPEND))).await;
    assert_eq!(pending[2].answered(), None);
    stage.apply_all().await;
    let answers: Vec<_> = pending.into_iter().map(Pending::unwrap).collect();
    assert_eq!((answers[0].version(), answers[1].version(), &answers[2]), (1, 1, &Answered::rejected("negative")));
    assert_eq!((count(&stage, "t").await, count(&stage, "t/3").await), (Some(0), None));
}

#[tokio::test(start_paused = true)]
async fn a_group_is_dropped_whole_if_an_entity_that_it_read_differs() {
    let stage = Stage::leading_with(options()).await;
    stage.run(act("t", ADD_TWO)).await;
    let joining = send_as(&stage, "ann", act("u", JOIN)).await;
    let editing = send_as(&stage, "ann", act("u/b", r#"{"deeds":[{"run":["a",[]]}]}"#)).await;
    let (join, edit) = (stage.take(), stage.take());
    // The membership is lost, and the command that rests on it still reaches the log.
    drop((join.lose(), joining));
    assert_eq!(stage.apply_held_in(TERM, edit).await, [Verdict::WrongBase; 3]);
    stage.apply_all().await;
    assert_eq!(editing.unwrap(), Answered::refused(Code::Forbidden));
    assert_eq!((count(&stage, "u/a").await, count(&stage, "u/b").await), (None, None));
}

#[tokio::test(start_paused = true)]
async fn a_removal_in_flight_already_counts_for_children() {
    let stage = Stage::leading_with(options()).await;
    run_as(&stage, "ann", act("t", JOIN)).await;
    assert_eq!(run_as(&stage, "ann", act("t/a", NOTHING)).await.version(), 1);
    assert_eq!(run_as(&stage, "bob", act("t/a", NOTHING)).await, Answered::refused(Code::Forbidden));
    let _removal = stage.send(act("t", r#"{"deeds":[{"join":false}]}"#)).await;
    assert_eq!(run_as(&stage, "ann", act("t/a", NOTHING)).await, Answered::refused(Code::Forbidden));
}

#[tokio::test(start_paused = true)]
async fn only_permitted_callers_are_told_to_wait_for_a_sweep() {
    // This stage has no relay, so the sweep never ends.
    let stage = Stage::leading_with(options()).await;
    run_as(&stage, "ann", act("t", JOIN)).await;
    stage.run(act("t", WITH_CHILDREN)).await;
    stage.run(act("t/a", ERASE)).await;
    for _ in 0..2 {
        assert_eq!(run_as(&stage, "ann", act("t/a", NOTHING).key("k")).await, Answered::refused(Code::Unavailable));
    }
    for ask in [act("t/a", NOTHING), act("t", WITH_CHILDREN)] {
        assert_eq!(stage.run(ask).await, Answered::refused(Code::Unavailable));
    }
    assert_eq!(run_as(&stage, "bob", act("t/a", NOTHING)).await, Answered::refused(Code::Forbidden));
}

#[test]
fn a_refused_deletion_invents_no_cause() {
    let kinds = teams::kinds();
    let kind = kinds.get("team").unwrap();
    let state = kind.state_from_json(br#"{"count":0,"members":[],"log":[],"is_locked":true}"#).unwrap();
    let rejected = refuse_deletion(&**kind, Life::Exists, &state).unwrap().unwrap();
    assert_eq!(rejected.detail, "the entity's kind does not allow a deletion in its present state");
}

#[tokio::test(start_paused = true)]
async fn commands_keep_their_order_while_relatives_are_loaded() {
    let stage = Stage::leading_with(Options { resident_bytes_max: 1, ..options() }).await;
    stage.run(act("t", WITH_CHILDREN)).await;
    let reading = r#"{"deeds":[{"read":"note"},{"run":["b",[]]}]}"#;
    let numbered = |number| act("t/c", if number % 2 == 1 { reading } else { NOTHING }).numbered("sender", number);
    let plain = [act("t/d", reading), act("t/d", NOTHING)];
    let pending = stage.send_all(plain.into_iter().chain((1..=4).map(numbered))).await;
    stage.apply_all().await;
    assert_eq!(pending.into_iter().map(|pending| pending.unwrap().version()).collect::<Vec<_>>(), [1, 2, 1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn an_erasing_decision_is_audited() {
    let (stage, audit) = (Stage::leading_with(options()).await, Warnings::of_any_level("berth::audit"));
    stage.run(act("t", WITH_CHILDREN)).await;
    stage.run(act("t", r#"{"deeds":[{"run":["note",[{"end":"erase"}]]}]}"#)).await;
    assert_eq!(audit.take(), ["erasure decided by a command"]);
    assert_eq!(history(&stage, "t/a/a").await, ["erased"]);
}

async fn history(stage: &Stage, id: &str) -> Vec<&'static str> {
    let page = stage.shard.events(&EntityKey::new(kind_of(id), id).unwrap(), 0, 100).await.unwrap().unwrap();
    let name = |event: &berth_node_storage::store::StoredEvent| match &event.event_type[..] {
        _ if event.is_erasure() => "erased",
        b"changed" => "changed",
        _ => "deleted",
    };
    page.events.iter().map(name).collect()
}

/// More than two steps of a sweep.
const TASKS: usize = 150;

/// Shards with their relays, and a team that moves to shard 2 at the first split. It has a note and [`TASKS`] tasks. Another
/// team's id begins with the same letters.
async fn with_team() -> (Cluster, String) {
    let mut cluster = Cluster::default();
    for shard in (0..FOUNDED).map(ShardId) {
        cluster.start(Stage::following_with(Options { shard, founded: FOUNDED, ..options() }).await, TERM).await;
    }
    let is_in = |id: &str| part(2, 4).holds(&EntityKey::new("team", id).unwrap());
    let team = (0..1000).map(|n| format!("t{n}")).find(|id| is_in(id) && is_in(&format!("{id}x"))).unwrap();
    let stage = cluster.stage(0);
    stage.run(act(&team, WITH_CHILDREN)).await;
    stage.run(act(&format!("{team}x"), WITH_CHILDREN)).await;
    let tasks: Vec<_> = (0..TASKS).map(|n| format!("{team}/{n}")).collect();
    stage.send_all(tasks.iter().map(|id| act(id, r#"{"deeds":[{"lock":false}]}"#))).await;
    stage.apply_all().await;
    (cluster, team)
}

async fn finish_sweeps(cluster: &Cluster) {
    for _ in 0..100 {
        cluster.pass(Duration::from_millis(100)).await;
        let mut rows = 0;
        for stage in cluster.stages.values() {
            rows += stage.shard.agenda(Rows::sweeps(&[]), 1).await.unwrap().len();
        }
        if rows == 0 {
            return;
        }
    }
    panic!("the sweeps do not end");
}

#[tokio::test(start_paused = true)]
async fn children_follow_a_deletion_and_then_an_erasure() {
    let (cluster, team) = with_team().await;
    let (stage, note) = (cluster.stage(0), format!("{team}/a/a"));
    let _deletion = stage.send(Ask::delete("team", &team)).await;
    assert_eq!(stage.run(act(&note, NOTHING)).await, no_parent());
    finish_sweeps(&cluster).await;
    for id in [&note, &format!("{team}/0"), &format!("{team}/99")] {
        assert_eq!(history(stage, id).await, ["changed", "deleted"]);
    }
    assert_eq!(stage.run(act(&team, NOTHING)).await, Answered::rejected("id-retired"));
    stage.run(Ask::new("team", &team, "?erase", "")).await;
    finish_sweeps(&cluster).await;
    assert_eq!(history(stage, &note).await, ["erased"]);
    assert_eq!(history(stage, &format!("{team}x/a/a")).await, ["changed"]);
}

#[tokio::test(start_paused = true)]
async fn each_child_is_erased_once_through_a_failover_and_a_split() {
    let (mut cluster, team) = with_team().await;
    let stage = cluster.stage(0);
    let _erasure = stage.send(act(&team, ERASE)).await;
    stage.apply_next().await;
    stage.apply_next().await;
    assert_eq!(stage.send(act(&team, NOTHING)).await.unwrap(), Answered::refused(Code::Unavailable));
    stage.step_down().await;
    let lost: Vec<Arc<_>> = std::iter::from_fn(|| stage.group.take()).map(Held::lose).collect();
    for batch in &lost {
        stage.apply_in(TERM, batch).await;
    }
    stage.lead(TERM + 1).await;
    cluster.split(0).await;
    let stage = cluster.stage(2);
    assert_eq!(stage.shard.agenda(Rows::sweeps(&[]), 9).await.unwrap().len(), 1, "the split came during the sweep");
    finish_sweeps(&cluster).await;
    for id in (0..TASKS).map(|n| format!("{team}/{n}")).chain([format!("{team}/a/a")]) {
        assert_eq!(history(stage, &id).await, ["erased"], "{id}");
        assert_eq!(stage.applied(kind_of(&id), &id).await.unwrap().0, 2, "{id}");
    }
    // A rule with only "new" gives an erased team to nobody.
    assert_eq!(run_as(stage, "bob", act(&team, JOIN)).await, Answered::refused(Code::Forbidden));
    assert_eq!(stage.run(act(&team, WITH_CHILDREN)).await.version(), 3);
    assert_eq!(history(stage, &format!("{team}/a/a")).await, ["erased", "changed"]);
}

#[tokio::test(start_paused = true)]
async fn a_childs_value_is_unique_in_its_family_until_it_is_swept() {
    let (cluster, team) = with_team().await;
    let stage = cluster.stage(0);
    let gets_name = async |id: String| {
        stage.run(act(&id, r#"{"deeds":["want"]}"#)).await;
        cluster.pass(Duration::from_secs(1)).await;
        stage.applied("team.task", &id).await.unwrap().1.contains(r#""name":"wanted""#)
    };
    assert!(gets_name(format!("{team}/a")).await && gets_name(format!("{team}x/a")).await);
    assert!(!gets_name(format!("{team}/b")).await);
    stage.run(act(&team, ERASE)).await;
    finish_sweeps(&cluster).await;
    stage.run(act(&team, NOTHING)).await;
    assert!(gets_name(format!("{team}/b")).await);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_timers_does_not_hold_up_another_family() {
    let (cluster, team) = with_team().await;
    let stage = cluster.stage(0);
    // All timers have the same time, and that of the other team comes last.
    let tasks: Vec<_> = (0..TASKS).map(|n| format!("{team}/{n}")).chain([format!("{team}x/a")]).collect();
    stage.send_all(tasks.iter().map(|id| act(id, r#"{"deeds":[{"wake":[{"add":1}]}]}"#))).await;
    stage.apply_all().await;
    stage.seams.spawner.sleep(Duration::from_secs(70)).await;
    cluster.pass(Duration::from_secs(1)).await;
    let mut rung = Vec::new();
    for id in &tasks {
        assert_eq!(count(stage, id).await, Some(1), "{id}");
        let page = stage.shard.events(&EntityKey::new("team.task", id).unwrap(), 2, 1).await.unwrap().unwrap();
        rung.push(page.events[0].time_micros);
    }
    let before_the_other = rung.iter().filter(|time| **time < rung[TASKS]).count();
    assert!(before_the_other <= 64, "{before_the_other}");
}

#[tokio::test(start_paused = true)]
async fn a_message_under_way_ends_with_its_family() {
    let (cluster, team) = with_team().await;
    let stage = cluster.stage(0);
    cluster.network.lock().away.insert(ShardId(0));
    stage
        .run(act(&format!("{team}/a"), r#"{"deeds":[{"send":["b",[{"add":7}]]},{"send":["team",[{"add":7}]]}]}"#))
        .await;
    stage.run(act(&team, ERASE)).await;
    finish_sweeps(&cluster).await;
    stage.run(act(&team, r#"{"deeds":[{"send":["b",[{"add":1}]]}]}"#)).await;
    cluster.network.lock().away.clear();
    cluster.pass(Duration::from_secs(6)).await;
    assert_eq!((count(stage, &team).await, count(stage, &format!("{team}/b")).await), (Some(0), Some(1)));
}
