//! The length of a job, which decides how many commands of scripts share a log entry.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::script::{
    Activity, Code, Engine, Failure, Host, Invocation, Options as EngineOptions, Pace, Ran,
};
use berth_node_shard::executor::Config;
use berth_shared::protocol::shedding::Shed;
use futures_util::FutureExt;

use crate::overload::{TARGET, admit_ask};
use crate::scripted::{Answered, Ask, Options, Stage};
use crate::views::{Painter, deploy_boxes};

/// A [`Painter`] whose scripts each use this processor time, and move the paused clock.
#[derive(Debug)]
struct Timed {
    processor_time: Duration,
    clock_time: Duration,
}

impl Engine for Timed {
    fn options(&self) -> EngineOptions {
        Painter.options()
    }

    fn describe(&self, code: &Code) -> Result<String, Failure> {
        Painter.describe(code)
    }

    fn load(&self, code: &Code) -> Result<(), Failure> {
        Painter.load(code)
    }

    fn invoke(&self, code: &Code, invocations: &[Invocation<'_>], pace: Pace) -> Vec<Ran> {
        // The clock moves at the first poll. The rest of this future only yields.
        tokio::time::advance(self.clock_time).now_or_never();
        let first = Painter.invoke(code, &invocations[..1], pace).remove(0);
        vec![Ran::new(first.output, self.processor_time)]
    }

    fn activity(&self) -> Activity {
        Painter.activity()
    }
}

// A stage runs everything on the thread of its test.
thread_local! {
    static PAINTED: Cell<usize> = const { Cell::new(0) };
}

/// A [`Painter`] whose states take almost 1 MiB.
#[derive(Debug)]
struct Lavish;

impl Engine for Lavish {
    fn options(&self) -> EngineOptions {
        Painter.options()
    }

    fn describe(&self, code: &Code) -> Result<String, Failure> {
        Painter.describe(code)
    }

    fn load(&self, code: &Code) -> Result<(), Failure> {
        Painter.load(code)
    }

    fn invoke(&self, code: &Code, invocations: &[Invocation<'_>], pace: Pace) -> Vec<Ran> {
        PAINTED.set(PAINTED.get() + invocations.len());
        let enlarge =
            |output: String| output.replace(r#""red""#, &format!(r#""red","pad":"{}""#, "x".repeat(1_000_000)));
        let ran = Painter.invoke(code, invocations, pace).into_iter();
        ran.map(|ran| Ran::new(ran.output.map(enlarge), Duration::ZERO)).collect()
    }

    fn activity(&self) -> Activity {
        Painter.activity()
    }
}

/// Sends `count` commands to one entity together, and returns the number of records in each log entry.
async fn entries(count: usize, processor_ms: u64, clock_ms: u64) -> Vec<usize> {
    let engine =
        Timed { processor_time: Duration::from_millis(processor_ms), clock_time: Duration::from_millis(clock_ms) };
    let stage = Stage::leading_with(Options { host: Some(Host::new(Arc::new(engine))), ..Options::default() }).await;
    deploy_boxes(&stage, 0).await;
    let _pending = stage.send_all((0..count).map(|_| Ask::new("box", "a", "paint", "{}"))).await;
    let mut entries = Vec::new();
    while stage.group.held() > 0 {
        let held = stage.take();
        entries.push(held.records());
        stage.apply_held_in(held.term, held).await;
        stage.settle().await;
    }
    entries
}

#[tokio::test(start_paused = true)]
async fn quick_scripts_share_an_entry_on_a_busy_node() {
    assert_eq!(entries(10, 1, 9).await, [10]);
}

#[tokio::test(start_paused = true)]
async fn a_job_ends_after_10_ms_of_processor_time() {
    assert_eq!(entries(10, 3, 3).await, [4, 4, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_job_ends_after_100_ms_by_the_clock() {
    assert_eq!(entries(10, 0, 30).await, [4, 4, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_job_with_16_results_ends_after_10_ms_by_the_clock() {
    assert_eq!(entries(40, 0, 1).await, [16, 16, 8]);
    assert_eq!(entries(40, 0, 0).await, [40]);
}

/// A stage that knows the boxes `a` and `b` to be slow.
async fn with_slow_boxes(processor_ms: u64, clock_ms: u64) -> Stage {
    let engine =
        Timed { processor_time: Duration::from_millis(processor_ms), clock_time: Duration::from_millis(clock_ms) };
    let stage = Stage::leading_with(Options { host: Some(Host::new(Arc::new(engine))), ..Options::default() }).await;
    deploy_boxes(&stage, 0).await;
    for id in ["a", "b"] {
        let _pending = stage.send(Ask::new("box", id, "paint", "{}")).await;
        stage.apply_all().await;
    }
    stage
}

/// Sends a command for each id together, in attempts of two seconds.
async fn paint_all(stage: &Stage, ids: &[&str]) -> Vec<Answered> {
    let mut pending: Vec<_> =
        ids.iter().map(|id| admit_ask(stage, Ask::new("box", id, "paint", "{}"), TARGET)).collect();
    stage.settle().await;
    stage.apply_all().await;
    pending.iter_mut().map(|pending| pending.answered().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn commands_behind_slow_scripts_are_shed_by_the_clock() {
    // The node gets so little processor time that 0.2 s of work take four seconds.
    let stage = with_slow_boxes(20, 400).await;

    let answers = paint_all(&stage, &["a"; 10]).await;

    let is_shed = answers.iter().map(|answer| *answer == Answered::Shed(Shed::Expired));
    assert_eq!(is_shed.collect::<Vec<_>>(), [[false; 4].as_slice(), &[true; 6]].concat());
}

#[tokio::test(start_paused = true)]
async fn excess_of_several_slow_families_is_an_overload() {
    // In the first case the excess expires, and in the second it is refused at once.
    for (processor_ms, clock_ms) in [(20, 400), (1000, 300)] {
        for (ids, is_overloaded) in [(["a", "a"], false), (["a", "b"], true)] {
            let stage = with_slow_boxes(processor_ms, clock_ms).await;
            for _ in 0..8 {
                paint_all(&stage, &ids.repeat(5)).await;
            }

            assert_eq!(
                stage.shard.shedder.is_overloaded(stage.seams.clock.now()),
                is_overloaded,
                "{ids:?}, {clock_ms} ms"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_takes_32_mib_of_states_and_the_rest_waits() {
    // With one batch in flight, the executor stops after the first results.
    let executor = Config { batches_in_flight_max: 1, ..Options::default().executor };
    let stage =
        Stage::leading_with(Options { host: Some(Host::new(Arc::new(Lavish))), executor, ..Options::default() }).await;
    deploy_boxes(&stage, 0).await;
    let ids: Vec<String> = (0..40).map(|number| format!("b{number}")).collect();
    for id in &ids {
        stage.run(Ask::new("box", id, "paint", "{}")).await;
    }

    PAINTED.set(0);
    let pending = stage.send_all(ids.iter().map(|id| Ask::new("box", id, "paint", "{}"))).await;
    assert_eq!(PAINTED.get(), 34);

    stage.apply_all().await;
    pending.into_iter().for_each(|pending| assert_eq!(pending.unwrap().version(), 2));
}
