//! Commands that expire in the queue of an overloaded shard.

use std::time::Duration;

use berth_node_shard::executor;
use berth_node_shard::executor::command::Answer;
use berth_node_shard::executor::shedding::Arrival;
use berth_shared::protocol::shedding::Shed;
use tokio::sync::oneshot;

use crate::asking::{Answered, Ask, Pending};
use crate::scripted::{Options, Stage};

pub(crate) const TARGET: Option<Duration> = Some(Duration::from_millis(500));

fn admit(stage: &Stage, id: &str, latency_target: Option<Duration>) -> Pending {
    admit_ask(stage, Ask::increment(id), latency_target)
}

/// Sends a command as the node's service does, in an attempt of two seconds.
pub(crate) fn admit_ask(stage: &Stage, ask: Ask<'_>, latency_target: Option<Duration>) -> Pending {
    let (sender, answered) = oneshot::channel();
    let answer = Answer::new(move |response| drop(sender.send(Answered::from(response))));
    let mut command = stage.command(&ask.within(Duration::from_secs(2)), answer);

    let arrival = Arrival { now: stage.seams.clock.now(), deadline: command.deadline, latency_target };
    command.answer = command.answer.admitted(stage.shard.shedder.admit(arrival));
    stage.mailbox().try_send(command).unwrap();
    Pending(answered)
}

async fn pass(stage: &Stage, millis: u64) {
    stage.seams.spawner.sleep(Duration::from_millis(millis)).await;
}

async fn stage_with(executor: executor::Config) -> Stage {
    Stage::leading_with(Options { executor, ..Options::default() }).await
}

#[tokio::test(start_paused = true)]
async fn waiting_commands_are_shed_before_their_deadline() {
    let stage = stage_with(executor::Config { batches_in_flight_max: 1, ..Options::default().executor }).await;
    // A batch takes 256 of them.
    let mut first: Vec<_> = (0..256).map(|_| admit(&stage, "a", TARGET)).collect();
    let (mut sheddable, mut unsettled) = (admit(&stage, "b", TARGET), admit(&stage, "c", None));

    pass(&stage, 1400).await;
    assert_eq!(sheddable.answered(), None);
    pass(&stage, 300).await;
    assert_eq!((sheddable.answered(), unsettled.answered()), (Some(Answered::Shed(Shed::Expired)), None));

    stage.apply_all().await;
    assert_eq!(first[255].answered(), Some(Answered::counted(256, 256)));
    assert_eq!(unsettled.answered(), Some(Answered::counted(1, 1)));
    assert_eq!(stage.counter("b").await, None);
}

#[tokio::test(start_paused = true)]
async fn proposed_commands_are_never_shed() {
    let stage = Stage::leading().await;
    let mut proposed = [admit(&stage, "a", TARGET), admit(&stage, "b", TARGET)];

    pass(&stage, 1700).await;
    stage.take().refuse();
    stage.settle().await;
    stage.apply_all().await;

    assert!(proposed.iter_mut().all(|pending| pending.answered() == Some(Answered::counted(1, 1))));
}
