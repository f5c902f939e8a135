//! The runner's promises, with drivers in memory.

use std::collections::BTreeSet;
use std::time::Duration;

use super::testing::World;
use super::worker::{Task, Worker};
use super::*;
use crate::driver::{Batch, Error, PAGE_BYTES, Record, Secret};
use crate::replay;

/// Runs a worker until it has caught up.
async fn run(flow: Flow) -> Result<(), Error> {
    let (runtime, task) = (Runtime::unobserved(flow), Task::default());
    let status = task.status.clone();
    let catching_up = async {
        while !status.lock().has_caught_up {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        result = runtime.unless_stuck(Worker::new(&runtime, &*runtime.flow.sources[0], task).run()) => result,
        () = catching_up => Ok(()),
    }
}

fn texts(numbers: impl IntoIterator<Item = u32>) -> Vec<String> {
    numbers.into_iter().map(|number| number.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn faults_and_a_rival_leave_one_effect() {
    for seed in 0..20 {
        let world = World::of(0..100).with_faults(seed);
        world.0.lock().refused = Some("99");
        let jq = "if . == 13 then error else select(. % 10 != 0) | ., . + 1000 end";
        let (first, second) = tokio::join!(run(world.flow(jq)), run(world.flow(jq)));
        first.and(second).unwrap();
        let expected = (0..99).filter(|n| n % 10 != 0 && *n != 13).flat_map(|n| [n, n + 1000]);
        assert_eq!(world.0.lock().rows, texts(expected), "seed {seed}");
        assert_eq!(
            world.letters().into_iter().collect::<BTreeSet<_>>(),
            ["sink 1099", "sink 99", "steps 13"].map(String::from).into()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn repetitions_keep_their_ids() {
    let mut repetitions = 0;
    for seed in 0..10 {
        let world = World::of(0..100).with_faults(seed);
        world.0.lock().is_at_least_once = true;
        run(world.flow("., . + 1000")).await.unwrap();
        let contents = world.0.lock();
        let pairs: BTreeSet<_> = contents.ids.iter().zip(&contents.rows).collect();
        assert_eq!((pairs.len(), contents.ids.iter().collect::<BTreeSet<_>>().len()), (200, 200), "seed {seed}");
        repetitions += contents.rows.len() - 200;
    }
    assert!(repetitions > 0);
}

#[test]
fn ids_stay_the_same_between_releases() {
    let record =
        Record::new(serde_json::from_str("1").unwrap(), "cart/alice", "cart/alice version 1 at 2026-01-31T12:00:00Z");
    assert_eq!(Record { output: 1, ..record }.id("orders"), "03c76e6d4473bbeabd59786ea964edd0");
}

#[tokio::test(start_paused = true)]
async fn a_bad_record_without_dead_letters_stops() {
    for (line, cause) in [("{", "EOF"), ("\"x\"", "cannot calculate"), ("76", "77")] {
        let world = World::of(["1", line, "3"]);
        world.0.lock().refused = Some("77");
        let error = run(Flow { dead_letters: None, ..world.flow(". + 1") }).await.unwrap_err();
        assert!(
            matches!(&error, Error::Fatal(text) if text.starts_with("line 1: ") && text.contains(cause)),
            "{error}"
        );
        let contents = world.0.lock();
        assert!(contents.acknowledged == 0 && contents.positions.is_empty() && contents.rows.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_holds_the_source_back() {
    let world = World::of(0..50_000);
    world.0.lock().is_sink_down = true;
    let error = run(world.flow(".")).await.unwrap_err();
    assert!(error.to_string().ends_with("the sink is down"), "{error}");
    let contents = world.0.lock();
    assert!(contents.pulled <= 2000 && contents.acknowledged == 0 && contents.letters.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_frozen_source_shows_in_the_lag() {
    let world = World::of([1]);
    let (runtime, task) = (Runtime::unobserved(world.flow(".")), Task::default());
    let status = task.status.clone();
    let story = async {
        for is_frozen in [false, true] {
            world.0.lock().is_source_frozen = is_frozen;
            tokio::time::sleep(Duration::from_secs(100)).await;
            assert_eq!(status.lock().waiting_since().is_some(), is_frozen);
        }
    };
    tokio::select! {
        result = Worker::new(&runtime, &world, task).run() => panic!("the worker has ended: {result:?}"),
        () = story => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_record_stays_dead_when_read_again() {
    let world = World::of([1, 2, 3]);
    world.0.lock().refused = Some("20");
    world.0.lock().is_sink_down = true;
    run(world.flow("if . == 1 then error else . * 10, . end")).await.unwrap_err();
    world.0.lock().refused = None;
    world.0.lock().is_sink_down = false;
    run(world.flow(". * 10, .")).await.unwrap();
    assert_eq!(world.0.lock().rows, ["2", "30", "3"]);
    replay::letters(world.flow(". * 10, .")).await.unwrap();
    assert_eq!(world.0.lock().rows, ["2", "30", "3", "10", "1", "20"]);
}

#[tokio::test(start_paused = true)]
async fn a_replay_before_the_commit_has_one_effect() {
    for seed in 0..20 {
        let world = World::of([1, 2, 3]);
        world.0.lock().refused = Some("20");
        world.0.lock().is_sink_down = true;
        run(world.flow("if . == 1 then error else . * 10, . end")).await.unwrap_err();
        world.0.lock().refused = None;
        world.0.lock().is_sink_down = false;
        let world = world.with_faults(seed);
        let replaying = async { while replay::letters(world.flow(". * 10, .")).await.is_err() {} };
        if seed % 2 == 0 {
            replaying.await;
            run(world.flow(". * 10, .")).await.unwrap();
        } else {
            tokio::join!(replaying, run(world.flow(". * 10, ."))).1.unwrap();
        }
        world.0.lock().rows.sort();
        assert_eq!(world.0.lock().rows, ["1", "10", "2", "20", "3", "30"], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_dead_record_stays_dead_in_a_long_repetition() {
    let world = World::of(0..4000);
    world.0.lock().refused = Some("3999");
    run(world.flow(".")).await.unwrap();
    // The database loses its commits, and no longer refuses the record.
    let letters = world.0.lock().letters.clone();
    let world = World::of(0..4000);
    world.0.lock().letters = letters;
    run(world.flow(".")).await.unwrap();
    replay::letters(world.flow(".")).await.unwrap();
    assert_eq!(world.0.lock().rows.len(), 4000);
}

#[tokio::test(start_paused = true)]
async fn pages_shrink_when_steps_expand_them() {
    let world = World::of(0..20);
    run(world.flow(r#"[., "x" * 400000]"#)).await.unwrap();
    let contents = world.0.lock();
    assert_eq!(contents.rows.len(), 20);
    assert!(contents.largest_batch_bytes <= 4 * PAGE_BYTES, "{}", contents.largest_batch_bytes);
}

#[tokio::test(start_paused = true)]
async fn a_slow_sink_gets_small_pages() {
    let world = World::of(0..300);
    world.0.lock().time_per_record = Duration::from_millis(100);
    run(world.flow(".")).await.unwrap();
    assert!(world.0.lock().largest_batch_bytes < 25 * (size_of::<Record>() + 11));
}

#[tokio::test(start_paused = true)]
async fn a_failed_record_has_no_output() {
    let world = World::of([1, 2]);
    run(world.flow("., if . == 1 then error else empty end")).await.unwrap();
    assert_eq!(world.0.lock().rows, ["2"]);
}

#[tokio::test(start_paused = true)]
async fn dead_letters_hide_secrets() {
    Secret::new("correct horse");
    let world = World::of([1]);
    run(world.flow(r#"error("with correct horse")"#)).await.unwrap();
    assert_eq!(world.0.lock().letters.values().next().unwrap().cause, r#"jq: "with [secret]""#);
}

#[tokio::test(start_paused = true)]
async fn interrupted_replays_have_one_effect() {
    for seed in 0..40 {
        let world = World::of(["1", "{", "2", "7", "3"]);
        world.0.lock().refused = Some("7");
        run(world.flow("if . < 3 then error end")).await.unwrap();
        assert_eq!(world.letters(), ["source \"{\"", "steps 1", "steps 2", "sink 7"]);
        let rejected = world.0.lock().letters.values().find(|letter| letter.value.get() == "7").unwrap().id.clone();

        world.0.lock().refused = Some("20");
        let world = world.with_faults(seed);
        while replay::letters(world.flow("., . * 10, . * 100 + 11")).await.is_err() {}
        assert_eq!(world.letters(), ["source \"{\"", "sink 20"], "seed {seed}");
        let mut contents = world.0.lock();
        assert!(contents.ids.contains(&rejected));
        contents.rows.sort();
        assert_eq!(contents.rows, ["1", "10", "111", "2", "211", "3", "7"], "seed {seed}");
    }
}

/// Opens a partition of a feed, and returns its position.
async fn open(world: &World, partition: &str) -> Result<Option<String>, Error> {
    let opened = position::open(&Runtime::unobserved(world.flow(".")), world, partition).await?;
    Ok(opened.position)
}

#[tokio::test]
async fn halves_continue_and_fence_their_whole() {
    let world = World::default();
    world.0.lock().is_feed = true;
    world.0.lock().positions.insert("lines#3/16".to_owned(), "42".to_owned());
    let runtime = Runtime::unobserved(world.flow("."));
    let mut frozen = position::open(&runtime, &world, "3/16").await.unwrap().writer;

    for (partition, position) in [("6/32", Some("42")), ("7/32", Some("42")), ("15/64", Some("42")), ("8/32", None)] {
        assert_eq!(open(&world, partition).await.unwrap().as_deref(), position, "{partition}");
    }
    let late = Batch { records: &[], position: Some("43"), delivery: &runtime.handle(None) };
    assert_eq!(frozen.write(late).await, Err(Error::Fenced));
    assert!(matches!(open(&world, "3/16").await, Err(Error::Fatal(_))));

    // The group is deleted, reset and doubled again.
    world.0.lock().positions.insert("lines#6/32".to_owned(), "50".to_owned());
    position::replace(&runtime, &world, "3/16", position::RESET).await.unwrap();
    assert_eq!((open(&world, "3/16").await, open(&world, "6/32").await), (Ok(None), Ok(None)));
}

#[tokio::test]
async fn resuming_passes_every_gap() {
    let world = World::of(0..10);
    world.0.lock().gaps = [(1, Some(3)), (3, Some(5)), (7, None)].into();
    let after = |position: &str| operator::after_gaps(&world, "0", Some(position.to_owned()));
    assert_eq!(after("0").await, Ok(None));
    assert_eq!(after("1").await, Ok(Some(("gap at 1".to_owned(), "5".to_owned()))));
    assert!(after("7").await.unwrap_err().to_string().contains("only reset"));
}

/// One test, because the memory for joined pages is shared by the whole process.
#[tokio::test(start_paused = true)]
async fn joined_pages_are_committed_together_or_marked() {
    let commits = async |world: World, jq: &str| {
        world.0.lock().splits_commands = true;
        run(world.flow(jq)).await.unwrap();
        let contents = world.0.lock();
        assert_eq!((contents.rows.len(), contents.is_marked_incomplete()), (contents.lines.len(), false));
        contents.commits.clone()
    };
    for seed in 0..10 {
        assert_eq!(commits(World::of(0..30).with_faults(seed), ".").await, [(30, false)], "seed {seed}");
    }
    let with_large_page = r#"if . >= 40 then "x" * 500000 else . end"#;
    assert_eq!(commits(World::of(0..50), with_large_page).await, [(50, false)]);

    let slow = World::of(0..1500);
    slow.0.lock().batch_max = Some(1000);
    for (world, jq) in [(slow, "."), (World::of(0..100), r#""x" * 200000"#)] {
        let commits = commits(world, jq).await;
        assert!(commits.len() > 1 && commits.iter().all(|(_, is_marked)| *is_marked), "{commits:?}");
    }
}
