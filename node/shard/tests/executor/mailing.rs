//! Shards that send messages to each other through their real relays, over a network that the test controls. Entities of the
//! kind `mailer` number their notes, and keep those that they get.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::{Context, Decision, Due, Entity, Message, Registry, Timestamp};
use berth_node_shard::executor::agenda::costs;
use berth_node_shard::group::Group;
use berth_node_shard::messaging::agenda::Rows;
use berth_node_shard::messaging::receiving::receive;
use berth_node_shard::messaging::relay::{MessageTransport, Receipt};
use berth_node_shard::table::Replica;
use berth_node_storage::record::Delivery;
use berth_shared::ids::{ShardId, Term};
use berth_shared::key::EntityKey;
use berth_shared::part::{Part, PartId};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::oneshot;

use crate::scripted::{Answered, Ask, Options, Stage, TERM};

pub(crate) const FOUNDED: u16 = 2;

/// Those whose ids begin with `slow` need a whole turn for each message.
pub(crate) struct Mailer;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    /// The number of notes sent to each entity.
    sent: BTreeMap<String, u32>,
    /// The numbers of the notes from each entity, in the order of their arrival.
    pub(crate) notes: BTreeMap<String, Vec<u32>>,
    alarm: Option<Timestamp>,
    pub(crate) rung: u32,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    Send { to: String, count: u32 },
    SendVia { via: String, to: String, count: u32 },
    Note { from: String, number: u32 },
    SetAlarm { seconds: u64 },
    Ring,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Sent { to: String, count: u32 },
    Noted { from: String, number: u32 },
    AlarmSet { at: Timestamp },
    Rang,
}

impl Entity for Mailer {
    const KIND: &'static str = "mailer";
    const INTERNAL: &'static [&'static str] = &["ring"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = std::convert::Infallible;

    fn decide(
        &self,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event>, Self::Rejection> {
        if context.key.id().starts_with("slow") {
            costs::pretend(Duration::from_millis(20));
        }
        Ok(match command {
            Command::SendVia { via, to, count } => Decision::event(Event::Sent { to: via.clone(), count: 0 })
                .send(Message::new("mailer", via, "send", json!({ "to": to, "count": count }))),
            Command::Send { to, count } => {
                let first = state.sent.get(to).copied().unwrap_or(0);
                let note =
                    |number| Message::new("mailer", to, "note", json!({ "from": context.key.id(), "number": number }));
                let sent = Decision::event(Event::Sent { to: to.clone(), count: *count });
                (first..first + count).map(note).fold(sent, Decision::send)
            }
            Command::Note { from, number } => Decision::event(Event::Noted { from: from.clone(), number: *number }),
            Command::SetAlarm { seconds } => Decision::event(Event::AlarmSet {
                at: Timestamp::from_micros(context.now.as_micros() + seconds * 1_000_000),
            }),
            Command::Ring => Decision::event(Event::Rang),
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Sent { to, count } => *state.sent.entry(to.clone()).or_default() += count,
            Event::Noted { from, number } => state.notes.entry(from.clone()).or_default().push(*number),
            Event::AlarmSet { at } => state.alarm = Some(*at),
            Event::Rang => (state.alarm, state.rung) = (None, state.rung + 1),
        }
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.alarm.map(|at| Due::at(at, Command::Ring))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Network {
    replicas: BTreeMap<ShardId, Arc<Replica>>,
    /// Shards that get no delivery, and of whose owners nobody knows.
    pub(crate) away: BTreeSet<ShardId>,
    /// Shards whose answers are lost.
    pub(crate) mute: BTreeSet<ShardId>,
    /// True if senders learn of new shards only from answers.
    pub(crate) lacks_gossip: bool,
    /// Every delivery with messages so far, whether it has arrived or not.
    pub(crate) deliveries: Vec<Delivery>,
}

#[derive(Debug)]
struct Transport(Arc<Mutex<Network>>);

impl MessageTransport for Transport {
    fn deliver(&self, delivery: Delivery) -> BoxFuture<'static, Option<Receipt>> {
        let (mut network, to) = (self.0.lock(), Part::of_id(FOUNDED, delivery.to).unwrap().shard());
        if !delivery.messages.is_empty() {
            network.deliveries.push(delivery.clone());
        }
        let hosted = network.replicas.get(&to).filter(|_| !network.away.contains(&to)).cloned();
        let is_mute = network.mute.contains(&to);
        Box::pin(async move { receive(&*hosted?, delivery).await.filter(|_| !is_mute) })
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        let network = self.0.lock();
        network.replicas.get(&shard).filter(|_| !network.away.contains(&shard) && !network.lacks_gossip)?.group.term()
    }
}

/// A cluster that was founded with [`FOUNDED`] shards. Each of those has a store of its own, which its halves share.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) stages: BTreeMap<ShardId, Stage>,
    pub(crate) network: Arc<Mutex<Network>>,
    /// The number of notes that each entity was told to send to each other one.
    sent: BTreeMap<(String, String), u32>,
}

pub(crate) fn key(id: &str) -> EntityKey {
    EntityKey::new("mailer", id).unwrap()
}

pub(crate) fn part(shard: u16, count: u16) -> Part {
    Part::new(FOUNDED, count, ShardId(shard)).unwrap()
}

/// The id of a mailer that is in `shard` once there are `count` shards.
pub(crate) fn mailer_in(shard: u16, count: u16) -> String {
    (0..1000).map(|number| format!("m{number}")).find(|id| part(shard, count).holds(&key(id))).unwrap()
}

impl Cluster {
    pub(crate) async fn found() -> Self {
        let mut cluster = Self::default();
        for shard in (0..FOUNDED).map(ShardId) {
            let registry = Registry::new().add(Mailer).unwrap();
            let options = Options { registry, shard, founded: FOUNDED, ..Options::default() };
            cluster.start(Stage::following_with(options).await, TERM).await;
        }
        cluster
    }

    /// Connects a shard to the network, and lets this node lead it.
    pub(crate) async fn start(&mut self, stage: Stage, term: Term) {
        self.network.lock().replicas.insert(stage.shard.id(), Arc::new(stage.replica()));
        let transport = Arc::new(Transport(self.network.clone()));
        stage.run_background(transport);
        stage.lead(term).await;
        self.stages.insert(stage.shard.id(), stage);
    }

    pub(crate) fn stage(&self, shard: u16) -> &Stage {
        &self.stages[&ShardId(shard)]
    }

    pub(crate) fn holder(&self, id: &str) -> &Stage {
        self.stages.values().find(|stage| stage.shard.holds(&key(id))).unwrap()
    }

    pub(crate) async fn split(&mut self, shard: u16) {
        let term = self.stage(shard).group.term().unwrap();
        let upper = self.stage(shard).split().await;
        self.start(upper, term + 1).await;
    }

    pub(crate) async fn run(&self, id: &str, command: &str, body: &str) {
        let answered = self.holder(id).run(Ask::new("mailer", id, command, body)).await;
        assert!(matches!(answered, Answered::Executed { .. }), "{id} {command}: {answered:?}");
    }

    /// Commits `count` notes. They arrive only when time passes, unless the receiver is in the same shard.
    pub(crate) async fn send(&mut self, from: &str, to: &str, count: u32) {
        self.run(from, "send", &json!({ "to": to, "count": count }).to_string()).await;
        *self.sent.entry((from.to_owned(), to.to_owned())).or_default() += count;
    }

    /// Lets time pass, and applies what is proposed meanwhile.
    pub(crate) async fn pass(&self, time: Duration) {
        let seams = &self.stage(0).seams;
        let end = seams.clock.now() + time;
        while seams.clock.now() < end {
            seams.spawner.sleep(Duration::from_millis(25)).await;
            for stage in self.stages.values() {
                stage.apply_all().await;
            }
        }
    }

    /// Hands a delivery to its shard, past the network.
    pub(crate) fn begin_delivery(&self, delivery: Delivery) -> oneshot::Receiver<Option<Receipt>> {
        let stage = &self.stages[&Part::of_id(FOUNDED, delivery.to).unwrap().shard()];
        let (hosted, (sender, receipt)) = (stage.replica(), oneshot::channel());
        stage.seams.spawner.spawn(async move { sender.send(receive(&hosted, delivery).await).unwrap() });
        receipt
    }

    pub(crate) async fn deliver(&self, delivery: Delivery) -> Option<Receipt> {
        let mut receipt = self.begin_delivery(delivery);
        self.pass(Duration::from_millis(50)).await;
        receipt.try_recv().expect("the delivery is answered")
    }

    pub(crate) async fn state(&self, id: &str) -> State {
        let applied = self.holder(id).applied("mailer", id).await;
        applied.map_or_default(|(_, state)| serde_json::from_str(&state).unwrap())
    }

    /// The number of rows of sent messages in each shard.
    pub(crate) async fn unsettled(&self) -> Vec<usize> {
        let mut counts = Vec::new();
        for stage in self.stages.values() {
            counts.push(stage.shard.agenda(Rows::sent_from(PartId(0)), usize::MAX).await.unwrap().len());
        }
        counts
    }

    /// Heals the network, waits until no message is left, and checks that each note has arrived once and in order.
    pub(crate) async fn check_notes(&self, context: &str) {
        self.network.lock().away.clear();
        self.network.lock().mute.clear();
        for seconds in 0.. {
            let unsettled = self.unsettled().await;
            if unsettled.iter().all(|rows| *rows == 0) {
                break;
            }
            assert!(seconds < 30, "{context}: the shards still have these numbers of messages: {unsettled:?}");
            self.pass(Duration::from_secs(1)).await;
        }
        for ((from, to), count) in &self.sent {
            let notes = self.state(to).await.notes.remove(from).unwrap_or_default();
            assert!(notes.iter().copied().eq(0..*count), "{context}: {from} has sent {count} notes to {to}: {notes:?}");
        }
    }
}

impl Drop for Cluster {
    /// The relays hold the network, which holds their shards.
    fn drop(&mut self) {
        self.network.lock().replicas.clear();
        self.stages.values().for_each(|stage| stage.group.say_leading(None));
    }
}
