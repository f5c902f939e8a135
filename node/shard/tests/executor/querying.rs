//! Decisions that query their family: they are serializable with its other commands, whatever becomes of the batches in flight, and
//! never use an index that lacks rows.

use std::rc::Rc;
use std::time::Duration;

use berth_node_entity::testing::Scenario;
use berth_node_shard::executor;
use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_node_shard::reads::query;
use berth_node_shard::state::machine::Verdict;
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::planted::Bug;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::query::{Condition, Definition, Operator, Paging, Selection, Value};
use berth_shared::protocol::views::ViewId;
use berth_shared::seam::{BootInstant, simulation};
use serde_json::json;

use crate::mailing::{Cluster, FOUNDED, part};
use crate::scripted::{Answered, Ask, Options, Pending, Stage, TERM};
use crate::wards::{self, KINDS};

pub(crate) const FREE: &str = r#"{"first":{"set":null},"more":[]}"#;
pub(crate) const BOOK: &str = r#"{"first":{"book":"a"},"more":[]}"#;
const BOOK_B: &str = r#"{"first":{"book":"b"},"more":[]}"#;
const BOOK_C: &str = r#"{"first":{"book":"c"},"more":[]}"#;
const LIST: &str = r#"{"first":{"list":{"descending":false}},"more":[]}"#;
const LIST_DESCENDING: &str = r#"{"first":{"list":{"descending":true}},"more":[]}"#;
const CHILDREN: &str = r#"{"first":"children","more":[]}"#;

pub(crate) fn options() -> Options {
    Options { registry: wards::kinds::<1>(), ..Options::default() }
}

pub(crate) fn act<'a>(id: &'a str, body: &'a str) -> Ask<'a> {
    Ask::new(KINDS[id.matches('/').count()], id, "act", body)
}

/// Creates a ward with the rooms `a` and `b`.
pub(crate) async fn open(stage: &Stage, ward: &str) {
    for id in [ward.to_owned(), format!("{ward}/a"), format!("{ward}/b")] {
        assert_eq!(stage.run(act(&id, FREE)).await.version(), 1);
    }
}

/// A shard with the ward `w`.
pub(crate) async fn stage_with(options: Options) -> Stage {
    let stage = Stage::leading_with(options).await;
    open(&stage, "w").await;
    stage
}

fn taken() -> Answered {
    Answered::rejected("taken")
}

fn found(answered: Answered) -> Vec<String> {
    let Answered::Executed { reply, .. } = answered else { panic!("{answered:?}") };
    serde_json::from_str(&reply).unwrap()
}

#[tokio::test(start_paused = true)]
async fn one_of_64_racing_bookings_wins() {
    let ids: Vec<String> = (0..64).map(|number| format!("w/{}/{number}", ["a", "b"][number % 2])).collect();
    // In one job, and in many while the winner is in flight.
    for at_once in [64, 5, 1] {
        let (stage, mut pending) = (stage_with(options()).await, Vec::new());
        for ids in ids.chunks(at_once) {
            pending.extend(stage.send_all(ids.iter().map(|id| act(id, BOOK))).await);
        }
        assert!(pending.iter_mut().all(|pending| pending.answered().is_none()), "all rest on the first");
        stage.apply_all().await;
        let answers: Vec<_> = pending.into_iter().map(Pending::unwrap).collect();
        assert_eq!((answers[0].version(), &answers[1..]), (1, &vec![taken(); 63][..]));
        assert_eq!(found(stage.run(act("w", LIST)).await), ["w/a/0=a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_sees_stored_rows_with_the_changes_in_flight() {
    let stage = stage_with(options()).await;
    open(&stage, "x").await;
    for (id, body) in [("w/a/1", BOOK), ("w/a/2", BOOK_B), ("w/b/3", BOOK_C), ("w/a/4", FREE), ("x/a/1", BOOK)] {
        stage.run(act(id, body)).await;
    }
    stage.send_all([Ask::delete(KINDS[1], "w/b"), act("w/a/1", FREE)]).await;
    let pending = stage.send_all([act("w/a/4", BOOK_C), act("w/a/5", BOOK), act("w", LIST)]).await;
    stage.apply_all().await;
    let expected = ["w/a/1=", "w/a/5=a", "w/a/2=b", "w/a/4=c"];
    assert_eq!(found(pending.into_iter().last().unwrap().unwrap()), expected);
    // This stage has no relay, so the row below the deleted room stays.
    assert!(found(stage.run(act("w", LIST_DESCENDING)).await).iter().eq(expected.iter().rev()));
}

#[tokio::test(start_paused = true)]
async fn pipelined_bookings_need_one_witness_each() {
    let stage = stage_with(options()).await;
    for (id, body) in [("w/a/1", BOOK), ("w/a/2", BOOK_B), ("w/a/3", BOOK_C)] {
        stage.send(act(id, body)).await;
    }
    for expected in [&["w/a/1"][..], &["w/a/2", "w/a/1"], &["w/a/3", "w/a/2"]] {
        let held = stage.take();
        let stays = held.batch.records().iter().filter(|record| record.key.kind() == KINDS[2]);
        assert_eq!(stays.map(|record| record.key.id()).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_booking_falls_with_the_cancellation_that_freed_its_slot() {
    // A command that has not queried says nothing about those before it, and one that has stands for them.
    for between in [FREE, BOOK_B] {
        let stage = stage_with(options()).await;
        stage.run(act("w/a/1", BOOK)).await;
        stage.send(act("w/a/1", FREE)).await;
        stage.send(act("w/a/2", between)).await;
        let booking = stage.send(act("w/b/3", BOOK)).await;
        drop(stage.take().lose());
        stage.apply_next().await;
        assert!(stage.apply_next().await.iter().all(|verdict| *verdict == Verdict::WrongBase));
        stage.apply_all().await;
        assert_eq!(booking.unwrap(), taken());
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejection_falls_with_the_booking_that_caused_it() {
    // Under a client's key, a rejection has a record.
    for loser in [act("w/b/2", BOOK), act("w/b/2", BOOK).key("k")] {
        let stage = stage_with(options()).await;
        stage.send(act("w/a/1", BOOK)).await;
        let loser = stage.send(loser).await;
        drop(stage.take().lose());
        stage.apply_all().await;
        assert_eq!(loser.unwrap().version(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_is_repeated_if_an_earlier_result_of_its_job_is_refused() {
    let stage = stage_with(options()).await;
    stage.run(act("w/a/1", BOOK)).await;
    // Only the executor finds the invalid message. The listing takes the others into its job.
    let cancel = r#"{"first":{"set":null},"more":[{"end":"invalid-message"}]}"#;
    let asks = [act("w/a/9", CHILDREN), act("w/a/1", cancel), act("w/a/8", FREE), act("w/b/2", BOOK)];
    let pending = stage.send_all(asks).await;
    stage.apply_all().await;
    let answers: Vec<_> = pending.into_iter().map(Pending::unwrap).collect();
    assert_eq!((&answers[1], &answers[3]), (&Answered::rejected("invalid-message"), &taken()));
}

#[tokio::test(start_paused = true)]
async fn a_query_is_repeated_if_speculation_is_discarded_during_its_job() {
    let executor = executor::Config { batches_in_flight_max: 1, ..options().executor };
    let stage = stage_with(Options { executor, ..options() }).await;
    stage.run(act("w/a/1", BOOK)).await;
    // The result of the booking's job waits, because no further batch may be in flight.
    let pending = stage.send_all([act("w/a/1", FREE), act("w/b/2", BOOK)]).await;
    drop(stage.take().lose());
    stage.apply_all().await;
    assert_eq!(pending.into_iter().map(Pending::unwrap).collect::<Vec<_>>(), [Answered::Abandoned, taken()]);
}

#[tokio::test(start_paused = true)]
async fn a_query_waits_until_an_unknown_batch_is_settled() {
    let stage = stage_with(options()).await;
    stage.send(act("w/a/1", BOOK)).await;
    let lost = stage.take().lose();
    let second = stage.send(act("w/b/2", BOOK)).await;
    stage.apply_in(TERM, &lost).await;
    stage.apply_all().await;
    assert_eq!(second.unwrap(), taken());
}

#[tokio::test(start_paused = true)]
async fn a_query_scans_all_ranges_after_a_split() {
    let lower = stage_with(options()).await;
    for (id, body) in [("w/a/1", BOOK), ("w/a/3", BOOK_C), ("w/a/4", FREE)] {
        lower.run(act(id, body)).await;
    }
    let upper = lower.split().await;
    upper.lead(TERM + 1).await;
    let stage = if lower.shard.holds(&EntityKey::new(KINDS[0], "w").unwrap()) { lower } else { upper };
    assert_eq!(stage.run(act("w/a/2", BOOK)).await, taken());
    stage.run(act("w/a/2", BOOK_B)).await;
    // Before and after the rows have moved.
    for _ in 0..2 {
        let expected = ["w/a/4=", "w/a/1=a", "w/a/2=b", "w/a/3=c"];
        assert_eq!(found(stage.run(act("w", LIST)).await), expected);
        assert!(found(stage.run(act("w", LIST_DESCENDING)).await).iter().eq(expected.iter().rev()));
        while backfill(&stage.shard, 64).await.unwrap() {}
    }
}

/// A shard with a relay, and without the node's backfill.
async fn restarted(options: Options, earlier: Stage) -> Cluster {
    earlier.step_down().await;
    earlier.shard.close_derived();
    let mut cluster = Cluster::default();
    let options = Options { store: Some(earlier.store.clone()), founded: FOUNDED, ..options };
    cluster.start(Stage::following_with(options).await, TERM + 1).await;
    cluster
}

/// Two wards of the first shard, each with 200 stays. The last of them has the slot `a`.
async fn two_wards() -> (Stage, Vec<String>) {
    let stage = Stage::leading_with(Options { founded: FOUNDED, shard: ShardId(0), ..options() }).await;
    let is_held = |id: &String| part(0, FOUNDED).holds(&EntityKey::new(KINDS[0], id).unwrap());
    let wards: Vec<_> = (0..100).map(|number| format!("w{number}")).filter(is_held).take(2).collect();
    for ward in &wards {
        open(&stage, ward).await;
        stage.run(Ask::new(KINDS[1], &format!("{ward}/a"), "fill", r#"{"stays":200,"deeds":[]}"#)).await;
        stage.run(act(&format!("{ward}/b/last"), BOOK)).await;
    }
    (stage, wards)
}

#[tokio::test(start_paused = true)]
async fn a_waiting_family_gets_its_rows_before_all_others() {
    let (earlier, wards) = two_wards().await;
    let cluster = restarted(Options { registry: wards::kinds::<2>(), ..options() }, earlier).await;
    let (stage, stay) = (cluster.stage(0), format!("{}/a/new", wards[1]));
    assert_eq!(stage.run(act(&stay, FREE)).await.version(), 1, "a command without a query does not wait");
    assert_eq!(stage.run(act(&stay, BOOK)).await, Answered::refused(Code::Unavailable));
    assert_eq!(stage.run(act(&stay, BOOK)).await, taken());
    let visited = || stage.shard.definitions().activity.entities_backfilled.load(std::sync::atomic::Ordering::Relaxed);
    assert_eq!((visited(), stage.shard.is_building()), (202, true));

    // The sweep and the backfill leave those rows alone.
    assert_eq!(stage.run(act(&stay, BOOK_B)).await.version(), 2);
    while backfill(&stage.shard, 64).await.unwrap() {
        assert_eq!(stage.run(act(&format!("{}/a/0", wards[1]), BOOK_B)).await, taken());
    }
    assert_eq!(stage.run(act(&format!("{}/a/0", wards[0]), BOOK)).await, taken());
}

/// Asks for the stays of a ward as a gateway does, and counts them.
async fn count_stays(stage: &Stage, ward: &str, view: Option<ViewId>) -> Result<usize, query::Error> {
    let selection = Selection {
        parts: Vec::new(),
        kind: KINDS[2].to_owned(),
        index: Definition::new(&["@tenant", "slot"], &[]),
        conditions: vec![Condition { field: "@tenant".to_owned(), operator: Operator::Eq, value: Value::text(ward) }],
        prefix: String::new(),
        traceparent: String::new(),
    };
    let mut plan = query::Plan::new(&stage.shard.registry(), &selection).unwrap();
    plan.view = view.map(|view| stage.reader.held_view(view).unwrap());

    let shards = vec![(stage.reader.clone(), stage.shard.part().id(), Consistency::Linearizable)];
    let patience = Duration::from_secs(1);
    let query = query::Query { plan, shards, patience, until: stage.seams.clock.now() + patience };
    Ok(query.page(Paging { limit: 1000, ..Paging::default() }).await?.entities.len())
}

#[tokio::test(start_paused = true)]
async fn a_client_waits_only_for_its_family() {
    let (earlier, wards) = two_wards().await;
    let cluster = restarted(Options { registry: wards::kinds::<2>(), ..options() }, earlier).await;
    let stage = cluster.stage(0);
    assert_eq!(count_stays(stage, &wards[0], None).await.unwrap(), 201);

    // A live query must not use a view from before its family's turn.
    let root = EntityKey::new(KINDS[0], &wards[1]).unwrap();
    let view = async || stage.reader.poll_family(&root, None, Duration::ZERO).await.unwrap().view;
    let early = count_stays(stage, &wards[1], view().await).await;
    assert!(matches!(early, Err(query::Error::ViewLost)), "{early:?}");
    assert_eq!(count_stays(stage, &wards[1], view().await).await.unwrap(), 201);
    assert!(stage.shard.is_building());
}

#[tokio::test(start_paused = true)]
async fn old_rows_of_an_index_are_swept_before_a_family_is_built() {
    let (first, wards) = two_wards().await;
    let mut second = restarted(Options { registry: wards::kinds::<2>(), ..options() }, first).await;
    let second = second.stages.remove(&ShardId(0)).unwrap();
    // The row of the first release stays, and says that the slot is taken.
    assert_eq!(second.run(act(&format!("{}/b/last", wards[0]), FREE)).await.version(), 2);
    let third = restarted(options(), second).await;
    let stay = format!("{}/a/0", wards[0]);
    assert_eq!(third.stage(0).run(act(&stay, BOOK)).await, Answered::refused(Code::Unavailable));
    assert_eq!(third.stage(0).run(act(&stay, BOOK)).await.version(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_queries_is_retried_once_its_family_has_rows() {
    let (earlier, wards) = two_wards().await;
    let cluster = restarted(Options { registry: wards::kinds::<2>(), ..options() }, earlier).await;
    let send = act(&wards[0], r#"{"first":{"send":"b"},"more":[]}"#).key("k");
    assert_eq!(cluster.stage(0).run(send).await.version(), 2);
    cluster.pass(Duration::from_millis(500)).await;
    let stay = cluster.stage(0).applied(KINDS[2], &format!("{}/a/a", wards[0])).await;
    assert_eq!(stay, Some((1, r#"{"slot":"b","tags":[]}"#.to_owned())));
}

#[tokio::test(start_paused = true)]
async fn an_entity_without_rows_stops_only_the_queries_of_its_family() {
    let (earlier, wards) = two_wards().await;
    let holder = format!("{}/b/last", wards[0]);
    let too_many = || Ask::new(KINDS[2], &holder, "tag", r#"{"count":257}"#);
    assert_eq!(earlier.run(too_many()).await, Answered::refused(Code::TooLarge));

    // So the array can only be older than its index.
    let mut unindexed = restarted(Options { registry: wards::kinds::<0>(), ..options() }, earlier).await;
    let unindexed = unindexed.stages.remove(&ShardId(0)).unwrap();
    assert_eq!(unindexed.run(too_many()).await.version(), 2);
    let cluster = restarted(options(), unindexed).await;
    let (stage, [own, other]) = (cluster.stage(0), [0, 1].map(|ward| format!("{}/a/0", wards[ward])));
    while backfill(&stage.shard, 64).await.unwrap() {}

    // Before the owner has tried to repair the rows, and afterwards.
    for _ in 0..3 {
        let answer = stage.run(act(&own, BOOK)).await;
        assert!(matches!(answer, Answered::Refused { code: Code::Unavailable, .. }), "{answer:?}");
    }
    assert_eq!(stage.run(act(&other, BOOK_B)).await.version(), 2);
    assert_eq!(stage.run(Ask::new(KINDS[2], &holder, "tag", r#"{"count":256}"#).key("shrink")).await.version(), 3);
    assert_eq!(stage.run(act(&own, BOOK)).await, taken());
}

#[test]
fn a_scenario_refuses_an_array_beyond_its_index() {
    let stay = || Scenario::new(wards::Level::<2, 1>).relatives(&wards::kinds::<1>());
    stay().when("tag", json!({ "count": 256 })).then_accepted();
    stay().when("tag", json!({ "count": 257 })).then_rejected("too-large");
}

/// Plants one bug, and simulates nothing else.
#[derive(Debug)]
struct Planted(Bug);

impl simulation::World for Planted {
    fn now(&self) -> BootInstant {
        BootInstant(0)
    }

    fn next_u64(&self) -> u64 {
        0
    }

    fn blocking_pauses(&self) -> simulation::Pauses {
        simulation::Pauses::default()
    }

    fn abort(&self, message: &str) {
        panic!("{message}");
    }

    fn is_planted(&self, bug: Bug) -> bool {
        bug == self.0
    }

    fn begin(&self, _phase: simulation::Phase) -> Option<Box<dyn Send>> {
        None
    }
}

fn passes_with(bug: Bug, test: fn()) -> bool {
    let _entered = simulation::enter(Rc::new(Planted(bug)));
    std::panic::catch_unwind(test).is_ok()
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds have planted bugs")]
fn each_test_of_a_guard_fails_without_it() {
    let tests: [(Bug, fn()); 7] = [
        (Bug::QuerySkipsSpeculation, one_of_64_racing_bookings_wins),
        (Bug::OmitWitness, a_booking_falls_with_the_cancellation_that_freed_its_slot),
        (Bug::OmitWitness, a_rejection_falls_with_the_booking_that_caused_it),
        (Bug::KeepStaleJob, a_query_is_repeated_if_an_earlier_result_of_its_job_is_refused),
        (Bug::KeepStaleJob, a_query_is_repeated_if_speculation_is_discarded_during_its_job),
        (Bug::QueryAfterUnknownBatch, a_query_waits_until_an_unknown_batch_is_settled),
        (Bug::QueryIncompleteIndex, a_waiting_family_gets_its_rows_before_all_others),
    ];
    for (place, (bug, test)) in tests.into_iter().enumerate() {
        assert!(passes_with(Bug::RingAtOnce, test), "test {place} fails with a bug that cannot affect it");
        assert!(!passes_with(bug, test), "test {place} misses {bug:?}");
    }
}
