//! Linked commands share a log entry, and take effect in their order whatever happens to it (rule W6).

use std::sync::Arc;

use berth_node_entity::script::Host;
use berth_node_shard::executor::command::Answer;
use berth_node_shard::state::machine::{Applied, Verdict};
use berth_node_storage::record::{Batch, Scope};
use berth_shared::ids::RequestId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::link::Link;
use berth_shared::seam::random::{Random, SeededRandom};
use berth_testkit_base::scaled;
use tokio::sync::oneshot;

use crate::scripted::{Answered, Ask, Options, Pending, Stage, TERM};
use crate::teams;
use crate::views::{Painter, deploy_boxes};

/// The number of commands in a seeded chain.
const LENGTH: usize = 40;

/// Sends commands as a gateway does: each is linked to the one before.
struct Chain<'a> {
    stage: &'a Stage,
    last: Option<RequestId>,
    rejection_passes: bool,
}

impl<'a> Chain<'a> {
    fn new(stage: &'a Stage) -> Self {
        Self { stage, last: None, rejection_passes: true }
    }

    async fn send<'b>(&mut self, asks: impl IntoIterator<Item = Ask<'b>>) -> Vec<Pending> {
        let pending = asks.into_iter().map(|ask| self.push(&ask)).collect();
        self.stage.settle().await;
        pending
    }

    /// Also returns the number of records in each log entry.
    async fn run<'b>(&mut self, asks: impl IntoIterator<Item = Ask<'b>>) -> (Vec<Answered>, Vec<usize>) {
        let pending = self.send(asks).await;
        let mut entries = Vec::new();
        while self.stage.group.held() > 0 {
            entries.push(self.stage.apply_next().await.len());
        }
        (pending.into_iter().map(Pending::unwrap).collect(), entries)
    }

    fn push(&mut self, ask: &Ask<'_>) -> Pending {
        let (sender, answer) = oneshot::channel();
        let mut command = self.stage.command(ask, Answer::new(|response| drop(sender.send(Answered::from(response)))));

        let link = Link { after: self.last.replace(command.request_id), rejection_passes: self.rejection_passes };
        command.answer = command.answer.linked(Some(self.stage.shard.links.enter(command.request_id, link)));
        self.stage.mailbox().try_send(command).unwrap();
        Pending(answer)
    }
}

fn returned() -> Answered {
    Answered::refused(Code::InProgress)
}

fn counted(versions: std::ops::RangeInclusive<u64>) -> Vec<Answered> {
    versions.map(|version| Answered::counted(version, version)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_chain_shares_one_entry() {
    let stage = Stage::leading().await;
    assert_eq!(Chain::new(&stage).run(vec![Ask::increment("a"); 20]).await, (counted(1..=20), vec![20]));

    let numbered = |number| Ask::increment("b").numbered("s", number);
    assert_eq!(Chain::new(&stage).run((1..=20).map(numbered)).await, (counted(1..=20), vec![20]));
    assert_eq!(stage.run(numbered(19)).await, Answered::refused(Code::Repeated).replay());
}

#[tokio::test(start_paused = true)]
async fn a_chain_of_scripts_shares_one_entry() {
    let stage = Stage::leading_with(Options { host: Some(Host::new(Arc::new(Painter))), ..Options::default() }).await;
    deploy_boxes(&stage, 0).await;

    let paint = |number| Ask::new("box", "a", "paint", "{}").numbered("s", number);
    let (answers, entries) = Chain::new(&stage).run((1..=10).map(paint)).await;
    assert_eq!(answers.iter().map(Answered::version).collect::<Vec<_>>(), Vec::from_iter(1..=10));
    assert_eq!(entries, [10]);
}

#[tokio::test(start_paused = true)]
async fn a_linked_number_runs_only_once() {
    let stage = Stage::leading().await;
    let (answers, _) =
        Chain::new(&stage).run([1, 2, 2, 1].map(|number| Ask::increment("a").numbered("s", number))).await;
    assert!(matches!(answers[2], Answered::Executed { version: 2, replayed: true, .. }), "{answers:?}");
    assert_eq!(stage.counter("a").await.unwrap().0, 2);
}

#[tokio::test(start_paused = true)]
async fn a_failure_returns_the_later_commands() {
    let stage = Stage::leading().await;
    let add = Ask::increment("a");
    let (answers, _) = Chain::new(&stage).run([add.clone(), add.clone().if_version(7), add.clone(), add.clone()]).await;
    assert_eq!(answers, [Answered::counted(1, 1), Answered::mismatch(1), returned(), returned()]);

    let mut unknown = Chain { last: Some(RequestId(1)), ..Chain::new(&stage) };
    assert_eq!(unknown.run([add]).await, (vec![returned()], vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_rejection_passes_only_if_it_may_and_is_stored() {
    let stage = Stage::leading().await;
    let account = |command| Ask::new("account", "a", command, r#"{"amountCents":5}"#);
    let rejected = Answered::rejected("insufficient-funds");
    stage.run(Ask::new("account", "a", "open", "{}")).await;

    let mut strict = Chain { rejection_passes: false, ..Chain::new(&stage) };
    assert_eq!(strict.run(["withdraw", "deposit"].map(account)).await.0, [rejected.clone(), returned()]);

    // Nothing follows it when it is decided, so it needs no record.
    let mut chain = Chain::new(&stage);
    assert_eq!(chain.run([account("withdraw")]).await, (vec![rejected.clone()], vec![]));
    assert_eq!(chain.run([account("deposit")]).await.0, [returned()]);

    let (answers, entries) = Chain::new(&stage).run(["withdraw", "deposit"].map(account)).await;
    assert_eq!((&answers[0], answers[1].version(), entries), (&rejected, 2, vec![2]));
}

#[tokio::test(start_paused = true)]
async fn a_command_follows_an_answered_or_proposed_one() {
    let stage = Stage::leading().await;
    let mut chain = Chain::new(&stage);
    chain.run([Ask::increment("a")]).await;

    let _proposed = chain.send([Ask::increment("a")]).await;
    assert_eq!(chain.run(vec![Ask::increment("a"); 5]).await, (counted(3..=7), vec![1, 5]));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_command_lets_none_overtake() {
    let stage = Stage::leading().await;
    let add = Ask::increment("a");
    stage.run(add.clone().key("done")).await;

    let mut chain = Chain::new(&stage);
    let _lost = chain.send([add.clone()]).await;
    let mut later = chain.send([add.clone().key("done"), add]).await;
    stage.take().lose();
    stage.apply_all().await;
    assert_eq!(later.pop().unwrap().unwrap(), returned());
}

/// A shard whose proposals meet random fates.
struct Faulty {
    stage: Stage,
    random: SeededRandom,
    term: u64,
    /// The keys of the records that were applied, in their order.
    applied: Vec<Scope>,
    /// The number of records that were dropped only because their batch is ordered.
    held_up: usize,
}

impl Faulty {
    fn draw(&self, count: usize) -> usize {
        (self.random.next_u64() % count as u64) as usize
    }

    async fn end_proposal(&mut self) {
        let Some(mut held) = self.stage.group.take() else { return self.stage.settle().await };
        let fate = self.draw(12);
        if fate < 3 {
            let mut records = held.batch.records().to_vec();
            let place = self.draw(records.len());
            records[place].base_version += 1000;
            held.batch = Arc::new(held.batch.with_records(held.batch.gap(), records));
        }

        match fate {
            3 => held.refuse(),
            4 => drop(held.lose()),
            5 => drop(self.apply(&held.lose()).await),
            6 => {
                self.stage.step_down().await;
                self.apply(&held.lose()).await;
                while self.stage.group.take().is_some() {}
                self.term += 1;
                self.stage.lead(self.term).await;
            }
            _ => {
                let applied = self.apply(&held.batch).await;
                held.finish(applied);
            }
        }
        self.stage.settle().await;
    }

    async fn apply(&mut self, batch: &Arc<Batch>) -> Applied {
        let applied = self.stage.apply_in(self.term, batch).await;
        for (record, verdict) in batch.records().iter().zip(&applied.verdicts) {
            self.held_up += usize::from(*verdict == Verdict::OutOfOrder);
            if *verdict == Verdict::Applied && record.has_key() {
                self.applied.push(record.request.scope);
            }
        }
        applied
    }
}

/// Sends accepted, rejected and eventless commands to a family until all have outcomes. Returns the number of records that were held up.
async fn play(seed: u64) -> usize {
    let stage = Stage::leading_with(Options { registry: teams::kinds(), ..Options::default() }).await;
    stage.run(Ask::new("team", "t", "act", r#"{"deeds":[{"add":1}]}"#)).await;
    let mut faulty = Faulty { stage, random: SeededRandom::new(seed), term: TERM, applied: Vec::new(), held_up: 0 };

    let keys: Vec<String> = (0..LENGTH).map(|number| number.to_string()).collect();
    let mut asks = Vec::new();
    for (key, number) in keys.iter().zip(0..) {
        let (kind, id) = [("team", "t"), ("team.task", "t/a"), ("team.task", "t/b")][faulty.draw(3)];
        let bodies = [r#"{"deeds":[{"add":1}]}"#, r#"{"deeds":[{"add":-99}]}"#, r#"{"deeds":[{"end":"no-change"}]}"#];
        let ask = Ask::new(kind, id, "act", bodies[faulty.draw(3)]).key(key);
        asks.push(if seed.is_multiple_of(2) { ask.numbered("s", number) } else { ask });
    }

    let mut done = 0;
    while done < LENGTH {
        // The chain grows while its first commands are under way.
        let mut last = None;
        let mut pending = Vec::new();
        for part in asks[done..].chunks(1 + faulty.draw(12)) {
            let mut chain = Chain { last, ..Chain::new(&faulty.stage) };
            pending.extend(chain.send(part.to_vec()).await);
            last = chain.last;
            if faulty.draw(2) == 0 {
                faulty.end_proposal().await;
            }
        }

        let mut has_failed = false;
        for mut pending in pending {
            let mut answer = pending.answered();
            for _ in 0..1000 {
                if answer.is_some() {
                    break;
                }
                faulty.end_proposal().await;
                answer = pending.answered();
            }
            let answer = answer.unwrap_or_else(|| panic!("seed {seed}: a command has no answer"));
            has_failed |= !matches!(answer, Answered::Executed { .. } | Answered::Refused { code: Code::Rejected, .. });
            done += usize::from(!has_failed);
        }
    }

    let scope = |ask: &Ask<'_>| Scope::new("", &EntityKey::new(ask.kind, ask.id).unwrap(), ask.key.unwrap());
    let order: Vec<_> =
        faulty.applied.iter().map(|applied| asks.iter().position(|ask| scope(ask) == *applied)).collect();
    assert_eq!(order, (0..LENGTH).map(Some).collect::<Vec<_>>(), "seed {seed}");
    faulty.held_up
}

#[tokio::test(start_paused = true)]
async fn a_familys_chain_keeps_its_order_through_faults() {
    let mut held_up = 0;
    for seed in 0..scaled(20) {
        held_up += play(seed).await;
    }
    assert!(held_up > 0, "no dropped record had others behind it");
}
