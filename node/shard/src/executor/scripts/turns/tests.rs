//! The order in which waiting commands run and return. A command is named by its entity's id and a number, as in `a1`.

use berth_node_entity::Registry;
use berth_node_entity::family::Life;
use berth_node_storage::record::Received;
use berth_shared::ids::RequestId;
use berth_shared::seam::BootInstant;

use super::*;
use crate::executor::command::{Action, Answer};
use crate::executor::internal_command::InternalCommand;
use crate::state::agenda::Envelope;

pub(in crate::executor::scripts) const SLOW: Option<Duration> = Some(Duration::from_millis(100));

pub(in crate::executor::scripts) fn command(name: &str) -> Command {
    let (key, kind) =
        (EntityKey::new("counter", &name[..1]).unwrap(), Registry::built_in().get("counter").unwrap().clone());
    let mut command = Command::migration(key, kind, BootInstant(0), Answer::new(|_| {}));
    let id = xxhash_rust::xxh3::xxh3_128(name.as_bytes());
    (command.request_id, command.request.scope) = (RequestId(id), Scope(id.to_le_bytes()));
    Command { action: Action::Delete, principal: name.to_owned(), ..command }
}

/// The messages of the tests all come from one part.
pub(in crate::executor::scripts) fn message(name: &str) -> Command {
    let row = br#"{"from":"counter/x","version":1,"place":0,"to":"counter/y","command":"add","body":{},"left":1}"#;
    let (from, number) = (berth_shared::part::Part::all(1, 1).next().unwrap().id(), MessageNumber::new(0, 1, 0));
    let (envelope, received) = (Envelope::read(row).unwrap(), Received { from, previous: number, number });
    Command {
        internal: Some(Box::new(InternalCommand::Receive { envelope, received, held_up: Duration::ZERO })),
        ..command(name)
    }
}

pub(in crate::executor::scripts) fn script(estimate: Option<Duration>) -> Script {
    let state = command("a").kind.initial();
    Script {
        view: View { version: 0, deleted: false, life: Life::Unused, state, json: None, is_readable: true },
        estimate,
    }
}

fn hold(turns: &mut Turns, command: Command, estimate: Option<Duration>) {
    turns.hold(command.into(), Some(script(estimate)));
}

fn start(turns: &mut Turns, pace: Pace) -> Vec<String> {
    turns
        .start(pace, |_| 1)
        .into_iter()
        .flat_map(|(_, jobs)| jobs)
        .flatten()
        .map(|(command, _)| command.principal)
        .collect()
}

/// Ends the latest turn with this pace.
fn finish(turns: &mut Turns, pace: Pace) -> Vec<String> {
    let turn = if pace == Pace::Quick { TurnId::Quick } else { TurnId::Slow(turns.slow_started) };
    finish_turn(turns, turn)
}

fn finish_turn(turns: &mut Turns, turn: TurnId) -> Vec<String> {
    turns.finish(turn, Vec::new()).iter().map(|queued| queued.command().unwrap().principal.clone()).collect()
}

#[test]
fn quick_entities_take_turns_within_a_job() {
    let mut turns = Turns::default();
    ["a1", "a2", "a3", "b1", "c1", "b2"].into_iter().for_each(|name| hold(&mut turns, command(name), None));
    assert_eq!(start(&mut turns, Pace::Quick), ["a1", "b1", "c1", "a2", "b2", "a3"]);
    hold(&mut turns, command("d1"), None);
    assert!(start(&mut turns, Pace::Quick).is_empty(), "one turn at a time");
    assert_eq!(finish(&mut turns, Pace::Quick), ["a1", "a2", "a3", "b1", "c1", "b2", "d1"]);
}

#[test]
fn clients_and_messages_begin_jobs_in_turn() {
    let mut turns = Turns::default();
    for expected in [["a1", "b1", "c1", "a2"], ["c1", "a1", "b1", "a2"]] {
        [message("a1"), message("b1"), command("a2"), command("c1")]
            .into_iter()
            .for_each(|it| hold(&mut turns, it, None));
        assert_eq!(start(&mut turns, Pace::Quick), expected);
        finish(&mut turns, Pace::Quick);
    }
}

#[test]
fn many_children_get_only_the_turns_of_their_family() {
    let child = |name: &str| {
        let key = EntityKey::new("org.issue", &format!("{}/{}", &name[..1], &name[1..])).unwrap();
        Command { key, ..command(name) }
    };
    let mut turns = Turns::default();
    ["a1", "a2", "a3", "b1"].into_iter().for_each(|name| hold(&mut turns, child(name), None));
    assert!(turns.has(&EntityKey::new("org", "a").unwrap()));
    assert_eq!(start(&mut turns, Pace::Quick), ["a1", "b1", "a2", "a3"]);
    finish(&mut turns, Pace::Quick);

    ["a1", "a2", "a3", "b1"].into_iter().for_each(|name| hold(&mut turns, child(name), SLOW));
    assert_eq!(start(&mut turns, Pace::Slow), ["a1"]);
    finish(&mut turns, Pace::Slow);
    ["a2", "a3", "b1"].into_iter().for_each(|name| hold(&mut turns, child(name), SLOW));
    assert_eq!(start(&mut turns, Pace::Slow), ["b1"]);
}

#[test]
fn waiting_messages_leave_room_for_clients() {
    let mut turns = Turns::default();
    ["a1", "a2"].into_iter().for_each(|name| hold(&mut turns, message(name), SLOW));
    assert!(turns.is_full_for(&message("a3").into(), 1) && !turns.is_full_for(&command("b1").into(), 1));
    hold(&mut turns, command("b1"), None);
    assert!(turns.is_full_for(&command("b2").into(), 1));
}

#[test]
fn slow_entities_take_turns() {
    let (mut turns, mut waiting, mut ran) =
        (Turns::default(), ["a1", "a2", "a3", "b1", "b2", "c1"].map(String::from).to_vec(), vec![]);
    while !waiting.is_empty() {
        waiting.iter().for_each(|name| hold(&mut turns, command(name), SLOW));
        ran.extend(start(&mut turns, Pace::Slow));
        waiting = finish(&mut turns, Pace::Slow);
        waiting.retain(|name| !ran.contains(name));
    }
    assert_eq!(ran, ["a1", "b1", "c1", "a2", "b2", "a3"]);
}

fn with_slow(names: &str, workers: usize) -> Turns {
    let mut turns = Turns::default();
    turns.set_slow_workers(workers);
    names.split_whitespace().for_each(|name| hold(&mut turns, command(name), SLOW));
    turns
}

fn start_all_slow(turns: &mut Turns) -> Vec<String> {
    std::iter::from_fn(|| start(turns, Pace::Slow).pop()).collect()
}

#[test]
fn slow_families_start_and_end_independently() {
    let mut turns = with_slow("a1 a2 b1 b2 c1", 2);
    assert_eq!(start_all_slow(&mut turns), ["a1", "b1"]);
    assert_eq!(finish_turn(&mut turns, TurnId::Slow(2)), ["b1", "b2"]);

    hold(&mut turns, command("b2"), SLOW);
    assert_eq!(start_all_slow(&mut turns), ["c1"]);
    turns.set_slow_workers(8);
    assert_eq!(start_all_slow(&mut turns), ["b2"]);
    assert_eq!(finish_turn(&mut turns, TurnId::Slow(1)), ["a1", "a2"]);
}

#[test]
fn slow_messages_of_one_sender_run_singly() {
    let mut turns = with_slow("a1", 8);
    ["b1", "c1"].into_iter().for_each(|name| hold(&mut turns, message(name), SLOW));
    assert_eq!(start_all_slow(&mut turns), ["a1", "b1"]);
    assert_eq!(finish(&mut turns, Pace::Slow), ["b1", "c1"]);
}

#[test]
fn an_abandoned_turn_ends_no_later_one() {
    let mut turns = with_slow("a1", 2);
    start_all_slow(&mut turns);
    turns.take_all();

    hold(&mut turns, command("a1"), SLOW);
    assert_eq!(start_all_slow(&mut turns), ["a1"]);
    assert!(finish_turn(&mut turns, TurnId::Slow(1)).is_empty());
    assert_eq!(finish_turn(&mut turns, TurnId::Slow(2)), ["a1"]);
}

#[test]
fn workers_shorten_only_the_wait_for_other_families() {
    let turns = with_slow("a1 a2 a3 a4 b1 c1 d1", 4);
    let (busy, new) = (command("a").key, command("e").key);

    let wait = |key: &EntityKey| turns.work_before(key, &script(SLOW)).unwrap().as_millis();
    assert_eq!((wait(&busy), wait(&new)), (300, 75));
    assert!(!turns.competes_for_worker(&busy) && turns.competes_for_worker(&new));
}

#[test]
fn overdue_commands_leave_while_a_slow_job_runs() {
    let mut turns = Turns::default();
    ["a1", "a2", "a3", "b1"].into_iter().for_each(|name| hold(&mut turns, command(name), SLOW));
    assert_eq!(start(&mut turns, Pace::Slow), ["a1"]);

    let name = |queued: &Queued| queued.command().unwrap().principal.clone();
    let released = turns.release_overdue(|queued| name(queued) != "a3");
    assert_eq!(released.iter().map(name).collect::<Vec<_>>(), ["a2", "b1"]);
    assert_eq!(finish(&mut turns, Pace::Slow), ["a1", "a3"]);
}

#[test]
fn quick_commands_pass_a_slow_entity_but_not_their_own() {
    let mut turns = Turns::default();
    for (name, estimate) in [("a1", SLOW), ("a2", None), ("b1", None)] {
        hold(&mut turns, command(name), estimate);
    }
    assert_eq!((start(&mut turns, Pace::Slow), start(&mut turns, Pace::Quick)), (vec!["a1".into()], vec!["b1".into()]));
    assert_eq!(finish(&mut turns, Pace::Quick), ["b1"]);
    assert_eq!(finish(&mut turns, Pace::Slow), ["a1", "a2"]);
}

#[test]
pub(in crate::executor::scripts) fn messages_wait_for_a_slow_one_and_clients_do_not() {
    let mut turns = Turns::default();
    for (name, estimate) in [("b1", None), ("a1", SLOW), ("c1", None)] {
        hold(&mut turns, message(name), estimate);
    }
    hold(&mut turns, command("c2"), None);
    assert!(start(&mut turns, Pace::Slow).is_empty(), "an earlier message is not decided yet");
    assert_eq!(start(&mut turns, Pace::Quick), ["b1", "c2"]);
    assert_eq!(finish(&mut turns, Pace::Quick), ["b1", "a1", "c1", "c2"]);
    hold(&mut turns, message("a1"), SLOW);
    assert_eq!(start(&mut turns, Pace::Slow), ["a1"]);
}

#[test]
fn the_wait_counts_one_round_per_own_command() {
    let mut turns = Turns::default();
    ["a1", "a2", "a3", "a4", "b1"].into_iter().for_each(|name| hold(&mut turns, command(name), SLOW));
    let wait = |name, estimate| turns.work_before(&command(name).key, &script(estimate)).map(|wait| wait.as_millis());
    assert_eq!(
        [wait("c", None), wait("c", SLOW), wait("b", SLOW), wait("a", None)],
        [None, Some(100), Some(200), Some(400)]
    );
}

#[test]
fn a_later_attempt_takes_over_the_running_script() {
    let mut turns = Turns::default();
    hold(&mut turns, command("a1"), SLOW);
    start(&mut turns, Pace::Slow);
    for attempt in [3, 2] {
        assert!(turns.replace_attempt(Command { attempt, ..command("a1") }).is_none());
    }
    assert!(turns.replace_attempt(command("a2")).is_some());
    let returned = turns.finish(TurnId::Slow(1), Vec::new());
    assert_eq!(returned.iter().map(|queued| queued.command().unwrap().attempt).collect::<Vec<_>>(), [3]);
}
