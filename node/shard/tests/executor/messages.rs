//! Messages between entities, as their shards decide and apply them.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::kinds::{Counter, counter};
use berth_node_entity::{Happened, Message, Registry};
use berth_node_shard::messaging::agenda::{self, Envelope, Rows, number_of, read_sent};
use berth_node_shard::messaging::mailbox::{Done, InternalMailbox};
use berth_node_storage::record::{AgendaChange, MessageNumber, Received};
use berth_shared::key::EntityKey;
use berth_shared::part::{Part, PartId};

use bytes::Bytes;
use serde_json::json;

use crate::scripted::{Answered, Ask, Options, Stage, TERM};
use crate::timers::{Nowhere, pass};

/// Another shard, whose messages arrive here.
const OTHER: PartId = PartId(5);

async fn stage() -> Stage {
    stage_with(Registry::shipped()).await
}

async fn stage_with(registry: Registry) -> Stage {
    Stage::leading_with(Options { registry, ..Options::default() }).await
}

fn start() -> Ask<'static> {
    let body = r#"{"from":"alice","to":"bob","amountCents":30}"#;
    Ask::new("transfer", "1", "start", body)
}

/// What the shard's entities have sent and nobody has received yet.
pub(crate) async fn sent(stage: &Stage) -> Vec<(MessageNumber, Envelope)> {
    let rows = stage.shard.agenda(Rows::sent_from(PartId(0)), 100).await.unwrap();
    // Seeking begins after the shard's own prefix, which every row has.
    rows.iter().map(|(key, row)| (read_sent(key).unwrap().1, Envelope::read(row).unwrap())).collect()
}

fn envelope(command: &str, body: &str) -> Vec<u8> {
    let envelope = format!(
        r#"{{"from":"transfer/1","version":1,"place":0,"to":"account/alice","command":"{command}","body":{body},"left":9}}"#
    );
    envelope.into_bytes()
}

pub(crate) fn receive(stage: &Stage, previous: u128, number: u128, row: &[u8]) -> Done {
    let received = Received { from: OTHER, previous: MessageNumber(previous), number: MessageNumber(number) };
    stage.internal().message(received, row).unwrap()
}

fn last_received(stage: &Stage) -> u128 {
    stage.shard.machine().agenda.received().last(Part::of_id(1, OTHER).unwrap()).0
}

#[tokio::test(start_paused = true)]
async fn a_message_is_committed_with_the_events_that_it_belongs_to() {
    let stage = stage().await;
    let pending = stage.send(start()).await;
    assert!(sent(&stage).await.is_empty(), "nothing is sent before the commit");
    stage.apply_all().await;
    assert!(matches!(pending.unwrap(), Answered::Executed { .. }));
    let [(_, message)] = &sent(&stage).await[..] else { panic!("one message was sent") };
    assert_eq!((message.to.as_str(), message.command.as_str()), ("account/alice", "withdraw"));
    assert_eq!((message.body.get(), message.answer.as_deref()), (r#"{"amountCents":30}"#, Some("withdrawn")));
    assert_eq!(message.id(), "transfer/1@1.0");
}

#[tokio::test(start_paused = true)]
async fn a_message_has_one_effect_in_its_order_however_often_it_comes() {
    let stage = stage().await;
    let open = receive(&stage, 0, 10, &envelope("open", "{}"));
    let deposit = receive(&stage, 10, 20, &envelope("deposit", r#"{"amountCents":5}"#));
    stage.settle().await;
    let again = receive(&stage, 10, 20, &envelope("deposit", r#"{"amountCents":5}"#));
    let gap = receive(&stage, 30, 40, &envelope("deposit", r#"{"amountCents":5}"#));
    stage.settle().await;
    assert_eq!(last_received(&stage), 0, "nothing is applied yet");
    stage.apply_all().await;
    assert_eq!((open.await, deposit.await), (Ok(true), Ok(true)));
    assert_eq!((again.await, gap.await), (Ok(false), Ok(false)));
    assert_eq!(last_received(&stage), 20);
    let late = receive(&stage, 0, 10, &envelope("open", "{}"));
    stage.settle().await;
    assert_eq!(late.await, Ok(false));
    assert_eq!(stage.applied("account", "alice").await, Some((2, r#"{"balanceCents":5,"open":true}"#.to_owned())));
}

#[tokio::test(start_paused = true)]
async fn a_message_that_cannot_be_handled_holds_up_only_those_behind_it() {
    let stage = stage().await;
    receive(&stage, 0, 10, &envelope("fly", "{}"));
    stage.settle().await;
    stage.apply_all().await;
    receive(&stage, 10, 20, &envelope("open", "{}"));
    let other = String::from_utf8(envelope("open", "{}")).unwrap().replace("alice", "bob");
    stage.settle().await;
    stage.apply_all().await;
    receive(&stage, 20, 30, other.as_bytes());
    stage.settle().await;
    stage.apply_all().await;
    assert_eq!(last_received(&stage), 30);
    assert_eq!(stage.shard.machine().agenda.parked(), 2);
    assert_eq!(stage.applied("account", "alice").await, None);
    assert_eq!(stage.applied("account", "bob").await.unwrap().0, 1);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_given_up_is_answered_as_failed() {
    let stage = stage().await;
    let asking =
        String::from_utf8(envelope("fly", "{}")).unwrap().replace("\"left\"", "\"answer\":\"withdrawn\",\"left\"");
    receive(&stage, 0, 10, asking.as_bytes());
    stage.settle().await;
    stage.apply_all().await;
    let parked = stage.shard.agenda(Rows::parked(&[]), 9).await.unwrap();
    let (key, row) = &parked[0];
    assert!(stage.internal().again(key, row).is_none(), "nobody knows the command yet");
    stage.internal().discard(key, row).await.unwrap();
    stage.settle().await;
    stage.apply_all().await;
    assert_eq!(stage.shard.machine().agenda.parked(), 0);
    let [(_, answer)] = &sent(&stage).await[..] else { panic!("the sender is told") };
    assert_eq!((answer.to.as_str(), answer.command.as_str()), ("transfer/1", "withdrawn"));
    assert_eq!((answer.body.get(), answer.id().as_str()), (r#"{"outcome":{"rejected":"failed"}}"#, "transfer/1@1.0"));
}

#[tokio::test(start_paused = true)]
async fn a_topic_passes_on_what_is_published_to_those_who_have_subscribed() {
    let stage = stage().await;
    let subscribe = String::from_utf8(envelope("subscribe", r#"{"command":"hear"}"#)).unwrap();
    receive(&stage, 0, 10, subscribe.replace("account/alice", "topic/news").as_bytes());
    stage.settle().await;
    stage.apply_all().await;
    stage.send(Ask::new("topic", "news", "publish", r#"{"data":[1]}"#)).await;
    stage.apply_all().await;
    let [(_, message)] = &sent(&stage).await[..] else { panic!("there is one subscriber") };
    assert_eq!((message.to.as_str(), message.command.as_str(), message.if_exists), ("transfer/1", "hear", true));
    assert_eq!(message.body.get(), r#"{"data":[1],"topic":"news"}"#);
}

#[tokio::test(start_paused = true)]
async fn others_react_to_events_and_deletions_in_the_same_commit() {
    let registry = Registry::built_in().on::<Counter>(|happened, counter| match happened {
        Happened::Event(counter::Event::Added { by }) => {
            vec![Message::new("document", counter.id(), "put", json!({ "value": by }))]
        }
        Happened::Event(counter::Event::Reset) => Vec::new(),
        Happened::Deleted => vec![Message::new("document", counter.id(), "put", json!({ "value": "gone" }))],
    });
    let stage = stage_with(registry).await;
    stage.run(Ask::add("a", r#"{"by":5}"#)).await;
    stage.run(Ask::delete("counter", "a")).await;
    let bodies: Vec<String> = sent(&stage).await.iter().map(|(_, message)| message.body.get().to_owned()).collect();
    assert_eq!(bodies, [r#"{"value":5}"#, r#"{"value":"gone"}"#]);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_waits_for_an_answer_cannot_be_deleted() {
    let stage = stage().await;
    stage.run(start()).await;
    let refused = stage.run(Ask::delete("transfer", "1")).await;
    assert!(matches!(refused, Answered::Refused { .. }), "{refused:?}");
    assert_eq!(stage.applied("transfer", "1").await.unwrap().0, 1);
}

/// A message that adds one to `counter/a`. `more` has further fields.
fn addition(more: &str) -> Vec<u8> {
    let fields = r#""from":"transfer/1","version":1,"place":0,"to":"counter/a","command":"add","body":{"by":1}"#;
    format!(r#"{{{fields},{more}"left":9}}"#).into_bytes()
}

/// Parks messages 1 to `count`, which can be handled when they are tried again.
async fn park(stage: &Stage, count: u128, row: &[u8]) -> Vec<(Bytes, Bytes)> {
    let internal = InternalMailbox { runs_kinds: false, ..stage.internal() };
    for number in 1..=count {
        let received = Received { from: OTHER, previous: MessageNumber(number - 1), number: MessageNumber(number) };
        internal.message(received, row).unwrap();
    }
    stage.apply_all().await;
    stage.shard.agenda(Rows::parked(&[]), 9).await.unwrap()
}

const LATER: &str = r#""atMicros":9000000000000000,"#;

/// Receives an addition that must wait, and lets its time come.
async fn become_due(stage: &Stage, number: u128) {
    let at_micros = stage.seams.clock.wall_micros() + 1_000_000;
    receive(stage, number - 1, number, &addition(&format!(r#""atMicros":{at_micros},"#)));
    stage.apply_all().await;
    pass(stage, Duration::from_secs(2)).await;
}

#[tokio::test(start_paused = true)]
async fn a_row_is_settled_once() {
    let stage = stage().await;
    let mut rows = park(&stage, 1, &addition(r#""answer":"withdrawn","#)).await;
    become_due(&stage, 2).await;
    rows.extend(stage.shard.agenda(Rows::due(), 9).await.unwrap());
    for term in [TERM + 1, TERM + 2] {
        for (key, row) in &rows {
            stage.internal().again(key, row).unwrap();
            stage.internal().again(key, row).unwrap();
            stage.internal().discard(key, row).await.unwrap();
        }
        stage.apply_all().await;
        assert_eq!(stage.counter("a").await.unwrap().0, 2);
        assert_eq!(sent(&stage).await.len(), 1, "one answer");
        stage.lead(term).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_overtakes_an_unreadable_message_in_its_delivery() {
    let stage = stage().await;
    receive(&stage, 0, 10, &envelope("fly", "{}"));
    receive(&stage, 10, 20, &envelope("open", "{}"));
    receive(&stage, 20, 30, &addition(""));
    stage.apply_all().await;
    assert_eq!(stage.applied("account", "alice").await, None);
    assert_eq!(stage.counter("a").await.unwrap().0, 1);
}

#[tokio::test(start_paused = true)]
async fn retried_and_due_messages_wait_behind_parked_ones() {
    let stage = stage().await;
    let parked = park(&stage, 2, &addition("")).await;
    become_due(&stage, 3).await;
    let due = stage.shard.agenda(Rows::due(), 9).await.unwrap();
    for (key, row) in [&parked[1], &due[0]] {
        stage.internal().again(key, row).unwrap();
    }
    stage.apply_all().await;
    assert_eq!(stage.counter("a").await, None);
    for (key, row) in stage.shard.agenda(Rows::parked(&[]), 9).await.unwrap() {
        stage.internal().again(&key, &row).unwrap();
    }
    stage.apply_all().await;
    assert_eq!(stage.counter("a").await.unwrap().0, 3);
    assert_eq!(stage.shard.machine().agenda.bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_postponed_message_survives_a_refused_proposal() {
    let stage = stage().await;
    receive(&stage, 0, 10, &addition(LATER));
    stage.settle().await;
    stage.take().refuse();
    stage.apply_all().await;
    assert_eq!((last_received(&stage), stage.shard.agenda(Rows::due(), 9).await.unwrap().len()), (10, 1));
}

#[tokio::test(start_paused = true)]
async fn congestion_stops_only_clients_that_send() {
    let stage = stage().await;
    stage.shard.machine().agenda.is_congested = true;
    assert!(matches!(stage.run(start()).await, Answered::Refused { .. }));
    receive(&stage, 0, 10, &addition(r#""answer":"withdrawn","#));
    stage.run(Ask::add("a", r#"{"by":1}"#)).await;
    assert_eq!((stage.counter("a").await.unwrap().0, sent(&stage).await.len()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn erasing_drops_the_messages_that_wait_for_the_entity() {
    let stage = stage().await;
    stage.run(Ask::add("a", "{}")).await;
    park(&stage, 1, &addition(r#""answer":"withdrawn","#)).await;
    receive(&stage, 1, 2, &addition(LATER));
    receive(&stage, 2, 3, String::from_utf8(addition(LATER)).unwrap().replace("counter/a", "counter/ab").as_bytes());
    stage.apply_all().await;
    stage.run(Ask::new("counter", "a", "?erase", "")).await;
    let afterwards = MessageNumber::new(0, stage.shard.time_micros() + 1, 1);
    receive(&stage, 3, afterwards.0, &addition(LATER));
    stage.apply_all().await;
    // As after a failover, the relay learns of the erasure from the store.
    stage.run_background(Arc::new(Nowhere));
    pass(&stage, Duration::from_secs(3)).await;
    let due = stage.shard.agenda(Rows::due(), 9).await.unwrap();
    let kept: Vec<_> = due.iter().filter_map(|(key, _)| number_of(key)).collect();
    assert_eq!(kept, [afterwards, MessageNumber(3)]);
    assert_eq!(stage.shard.machine().agenda.parked(), 0);
    assert_eq!(stage.counter("a").await.unwrap().0, 2);
    assert_eq!(sent(&stage).await[0].1.body.get(), r#"{"outcome":{"rejected":"failed"}}"#);
    assert!(stage.shard.agenda(Rows::erased(), 9).await.unwrap().is_empty());
}

/// Each event of a counter sends this many messages.
fn reacting(count: usize) -> Registry {
    Registry::built_in().on::<Counter>(move |_, _| vec![Message::new("account", "a", "open", json!({})); count])
}

#[tokio::test(start_paused = true)]
async fn too_many_reactions_fail_their_command() {
    let stage = stage_with(reacting(1025)).await;
    assert!(matches!(stage.run(Ask::add("a", "{}")).await, Answered::Refused { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_retry_does_not_revive_an_erased_entity() {
    let stage = stage().await;
    stage.run(Ask::add("a", "{}")).await;
    let parked = park(&stage, 1, &addition("")).await;
    stage.run(Ask::new("counter", "a", "?erase", "")).await;
    stage.internal().again(&parked[0].0, &parked[0].1).unwrap();
    stage.apply_all().await;
    assert_eq!(stage.shard.machine().agenda.parked(), 0);
    assert_eq!(stage.counter("a").await.unwrap().0, 2, "the erasure is its last event");
}

#[tokio::test(start_paused = true)]
async fn a_retry_meets_an_erasure_that_is_not_applied_yet() {
    let stage = stage().await;
    stage.run(Ask::add("a", "{}")).await;
    let parked = park(&stage, 1, &addition("")).await;
    stage.send(Ask::new("counter", "a", "?erase", "")).await;
    for left in [1, 0] {
        stage.internal().again(&parked[0].0, &parked[0].1).unwrap();
        stage.apply_all().await;
        assert_eq!(stage.shard.machine().agenda.parked(), left, "it goes once the erasure is applied");
    }
    assert_eq!(stage.counter("a").await.unwrap().0, 2, "the erasure is its last event");
}

#[tokio::test(start_paused = true)]
async fn an_answer_never_reaches_a_successor() {
    for in_flight in 0..=2 {
        let stage = stage().await;
        let answer = async |number: u128, version: u64| {
            let row = json!({
                "from": "job/1", "version": version, "place": 0, "to": "counter/a", "command": "add", "body": { "by": 10 },
                "left": 9, "answers": true, "ifExists": true,
            });
            receive(&stage, number - 1, number, row.to_string().as_bytes());
            stage.seams.spawner.sleep(Duration::from_millis(10)).await;
            pass(&stage, Duration::from_secs(1)).await;
            assert_eq!(last_received(&stage), number);
            stage.counter("a").await.unwrap().0
        };
        let steps = [Ask::increment("a"), Ask::delete("counter", "a"), Ask::increment("a")];
        let (applied, pending) = steps.split_at(steps.len() - in_flight);
        for step in applied {
            stage.run(step.clone()).await;
        }
        stage.send_all(pending.to_vec()).await;

        // The second message was sent by the deleting decision itself.
        assert_eq!([answer(1, 1).await, answer(2, 2).await, answer(3, 3).await], [3, 3, 4], "{in_flight}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_chain_ends_after_a_million_steps_that_answer_and_send() {
    let stage = stage_with(reacting(1)).await;
    for _ in 0..2 {
        stage.run(Ask::add("origin", "{}")).await;
    }
    let chains = async || sent(&stage).await.iter().map(|(_, message)| message.chain.unwrap()).collect::<Vec<_>>();
    let [endless, other] = chains().await[..] else { panic!("each command begins a chain") };
    assert!(stage.chains.count(endless, 1_000_000 - 20));
    for (number, chain) in (1..).zip([endless; 20].into_iter().chain([other, endless])) {
        receive(&stage, number - 1, number, &addition(&format!(r#""answer":"add","chain":{chain},"#)));
        stage.apply_all().await;
    }
    assert_eq!(stage.counter("a").await.unwrap().0, 21);
    assert_eq!(chains().await[2..42], [endless; 40], "both the answer and the message go on with it");
    let parked = stage.shard.agenda(Rows::parked(&[]), 1).await.unwrap();
    assert!(Envelope::read(&parked[0].1).unwrap().is_last_hop());
}

#[tokio::test(start_paused = true)]
async fn a_stopped_loop_stays_stopped_after_a_restart() {
    let stage = stage_with(reacting(11)).await;
    assert!(stage.chains.count(7, 1_000_000 - 22));
    for (number, chain) in (1..).zip([7, 7, 8, 7, 7]) {
        receive(&stage, number - 1, number, &addition(&format!(r#""chain":{chain},"#)));
        stage.apply_all().await;
    }
    assert_eq!(sent(&stage).await.len(), 33);
    let causes = stage.shard.machine().agenda.parked_tally().causes().clone();
    assert_eq!(causes, [("loop-0000000000000007".into(), 2)].into(), "also the one that only waits behind the other");
    let row = stage.shard.agenda(Rows::parked(&[]), 9).await.unwrap().remove(0).1;
    for (messages, version) in [(11, None), (0, Some(1))] {
        let restarted = stage_with(reacting(messages)).await;
        let parked = park(&restarted, 1, &row).await;
        restarted.internal().again(&parked[0].0, &parked[0].1).unwrap();
        restarted.apply_all().await;
        assert_eq!(restarted.counter("a").await.map(|(version, _)| version), version, "only repaired code runs");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_continues_a_stopped_chain() {
    let stage = stage_with(reacting(1)).await;
    assert!(stage.chains.count(7, 1_000_000));
    receive(&stage, 0, 1, &addition(r#""chain":7,"#));
    stage.apply_all().await;
    let (key, row) = stage.shard.agenda(Rows::parked(&[]), 9).await.unwrap().remove(0);
    stage.internal().again_in_new_chain(&key, &row).unwrap();
    stage.apply_all().await;
    let [(_, message)] = &sent(&stage).await[..] else { panic!("the handler has run") };
    assert!(message.chain.is_some_and(|chain| chain != 7) && message.depth() == 1);
    assert_eq!(stage.shard.machine().agenda.parked(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_no_node_remembers_ends_after_a_million_hops() {
    let stage = stage_with(reacting(10)).await;
    receive(&stage, 0, 1, &addition(r#""chain":1,"hops":999999,"answer":"add","#));
    receive(&stage, 1, 2, &addition(r#""chain":2,"hops":1000000,"answer":"add","#));
    stage.apply_all().await;
    let parked = stage.shard.agenda(Rows::parked(&[]), 9).await.unwrap();
    stage.internal().discard(&parked[0].0, &parked[0].1).await.unwrap();
    stage.apply_all().await;
    let are_last: Vec<_> = sent(&stage).await.iter().map(|(_, message)| message.is_last_hop()).collect();
    assert_eq!(are_last, [true; 12], "ten messages and two answers");
}

/// Passes the shard's messages back to it, as its own receiver.
async fn deliver_all(stage: &Stage) {
    let mut last = MessageNumber::default();
    loop {
        let rows = stage.shard.agenda(Rows::sent_to(PartId(0), last), 256).await.unwrap();
        if rows.is_empty() {
            return;
        }
        for (key, row) in rows {
            let number = read_sent(&key).unwrap().1;
            receive(stage, last.0, number.0, &row);
            last = number;
        }
        stage.apply_all().await;
    }
}

/// An addition of n to a counter sends `messages(n)`, as pairs of a counter and the amount to add.
fn adding(messages: fn(i64) -> Vec<(&'static str, i64)>) -> Registry {
    Registry::built_in().on::<Counter>(move |happened, _| {
        let Happened::Event(&counter::Event::Added { by }) = happened else { return Vec::new() };
        messages(by).into_iter().map(|(id, by)| Message::new("counter", id, "add", json!({ "by": by }))).collect()
    })
}

#[tokio::test(start_paused = true)]
async fn a_saga_may_send_a_notice_with_each_step() {
    let stage =
        stage_with(adding(|by| if by > 1 { vec![("saga", by - 1), ("notices", -1)] } else { Vec::new() })).await;
    stage.run(Ask::add("saga", r#"{"by":101}"#)).await;
    deliver_all(&stage).await;
    assert_eq!((stage.counter("notices").await.unwrap().0, stage.shard.machine().agenda.parked()), (100, 0));
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_doubles_is_stopped() {
    let stage = stage_with(adding(|_| vec![("a", 1), ("b", 1)])).await;
    stage.run(Ask::add("a", "{}")).await;
    assert!(stage.chains.count(sent(&stage).await[0].1.chain.unwrap(), 1_000_000 - 200));
    deliver_all(&stage).await;
    let agenda = &stage.shard.machine().agenda;
    assert_eq!((agenda.parked(), agenda.parked_tally().causes().len()), (102, 1), "100 of 202 messages ran");
}

#[tokio::test(start_paused = true)]
async fn agenda_records_load_no_entity() {
    let stage = stage().await;
    receive(&stage, 0, 1, &addition(LATER));
    receive(&stage, 1, 2, &envelope("fly", "{}"));
    stage.settle().await;
    let held = stage.take();
    let stored: Vec<_> = held.batch.records().iter().map(|record| (record.key.as_str(), record.base_version)).collect();
    assert_eq!(stored, [("berth/agenda", 0); 2], "as release 0.1.0 stores them");
    stage.apply_held_in(TERM, held).await;
    assert_eq!(last_received(&stage), 2);
    assert!(stage.shard.machine().entities.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_counts_the_postponed_messages() {
    let stage = stage().await;
    for number in 1..=300 {
        receive(&stage, number - 1, number, &addition(LATER));
    }
    let timer = agenda::timer(u64::MAX, &EntityKey::new("counter", "a").unwrap());
    stage.internal().change(vec![AgendaChange { key: timer, row: Some(Bytes::new()) }], 0).unwrap();
    stage.apply_all().await;
    stage.run_background(Arc::new(Nowhere));
    pass(&stage, Duration::from_millis(100)).await;
    assert_eq!(stage.shard.machine().agenda.bytes(), 300 * 1024, "the timer does not count");
    stage.step_down().await;
    assert_eq!(stage.shard.machine().agenda.bytes(), 0);
}
