//! Messages and calls that are under way while entities of a family are deleted or erased, on a shard and in a test's world.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::family::ENTITIES_MAX;
use berth_node_entity::testing::World;
use berth_node_entity::{Allow, Call, CallResult, Context, Decision, Due, Entity, Message, Registry, Timestamp, Who};
use berth_node_shard::messaging::agenda::{Envelope, Rows};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_testkit_base::Warnings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::calls::start_provider;
use crate::families::run_as;
use crate::messages::receive;
use crate::scripted::{Answered, Ask, Options, Stage, TERM};
use crate::teams::Negative;
use crate::timers::{Nowhere, pass};

const KINDS: [&str; 3] = ["clinic", "clinic.patient", "clinic.patient.invoice"];
const SECONDS: Duration = Duration::from_secs(5);

/// Each kind takes all commands. A payment is posted to the clinic.
struct Level<const DEPTH: usize>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    owner: Option<String>,
    is_locked: bool,
    is_charging: bool,
    posted: u32,
    /// The entity to which its timer posts.
    posts_to: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Command {
    Open,
    Lock,
    Unlock,
    Pay,
    Paid {
        result: CallResult,
    },
    Post,
    /// Makes the guard object, without a call.
    Owe,
    Settle,
    Notify,
    Schedule {
        id: String,
    },
    Ring,
    Close,
    /// Only erases, and only an entity that was opened.
    Forget,
    /// Erases with a call.
    Purge,
    Run {
        id: String,
        command: String,
        #[serde(default)]
        even_if_deleted: bool,
    },
    Send {
        id: String,
        command: String,
    },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Changed(State),
}

impl<const DEPTH: usize> Entity for Level<DEPTH> {
    const KIND: &'static str = KINDS[DEPTH];
    const INTERNAL: &'static [&'static str] = &["paid"];
    const ERASING: &'static [&'static str] = &["forget", "purge"];
    const ENDPOINTS: &'static [&'static str] = &["pay"];
    const ACCESS: &'static [Allow] = &[Allow::run(&["forget"], Who::In("owner"))];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Negative;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Negative> {
        let (state, to) = (state.clone(), |id: &str, command: &str| Message::new(kind_of(id), id, command, json!({})));
        let set = |next| Decision::event(Event::Changed(next));
        Ok(match command {
            Command::Post | Command::Paid { .. } if state.is_locked => return Err(Negative),
            Command::Forget if state.owner.is_none() => return Err(Negative),
            Command::Open => set(State { owner: Some("ann".to_owned()), ..state }),
            Command::Lock => set(State { is_locked: true, ..state }),
            Command::Unlock => set(State { is_locked: false, ..state }),
            Command::Pay => {
                set(State { is_charging: true, ..state }).call(Call::get("pay", "").answer("paid", json!({})))
            }
            Command::Paid { result } => {
                if *result != CallResult::Unsent {
                    context.run(to(context.key.root().1, "post"));
                }
                set(State { is_charging: false, ..state })
            }
            Command::Post => set(State { posted: state.posted + 1, ..state }),
            Command::Owe => set(State { is_charging: true, ..state }),
            Command::Settle => set(State { is_charging: false, ..state }),
            Command::Notify => set(state).call(Call::get("pay", "/notice")),
            Command::Schedule { id } => set(State { posts_to: Some(id.clone()), ..state }),
            Command::Ring => {
                context.run(to(state.posts_to.as_deref().unwrap_or_default(), "post"));
                set(State { posts_to: None, ..state })
            }
            Command::Close => Decision::no_change().delete(),
            Command::Forget => Decision::no_change().erase(),
            Command::Purge => Decision::no_change().erase().call(Call::get("pay", "/purge")),
            Command::Run { id, command, even_if_deleted } => {
                context.run(if *even_if_deleted { to(id, command).even_if_deleted() } else { to(id, command) });
                set(state)
            }
            Command::Send { id, command } => set(state).send(to(id, command)),
        })
    }

    fn evolve(state: &mut State, Event::Changed(next): &Event) {
        state.clone_from(next);
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.posts_to.as_ref().map(|_| Due::at(Timestamp::from_micros(0), Command::Ring))
    }

    fn deletable(state: &State) -> bool {
        !state.is_charging
    }
}

fn kinds() -> Registry {
    Registry::new().add(Level::<0>).unwrap().add(Level::<1>).unwrap().add(Level::<2>).unwrap()
}

fn kind_of(id: &str) -> &'static str {
    KINDS[id.matches('/').count()]
}

fn ask<'a>(id: &'a str, command: &'a str) -> Ask<'a> {
    Ask::new(kind_of(id), id, command, "")
}

/// A clinic with a patient and an invoice. No relay runs yet.
async fn clinic() -> Stage {
    let stage = Stage::leading_with(Options { registry: kinds(), ..Options::default() }).await;
    for id in ["c", "c/p", "c/p/i"] {
        stage.run(ask(id, "open")).await.version();
    }
    stage
}

pub(crate) fn start_relay(stage: &Stage) {
    stage.run_background(Arc::new(Nowhere));
}

/// Delivers the messages of one decision, which was made long ago.
async fn deliver(stage: &Stage, id: &str, commands: &[&str]) {
    for (place, command) in (0_u32..).zip(commands) {
        let to = format!("{}/{id}", kind_of(id));
        let row = json!({ "from": "job/1", "version": 1, "place": place, "to": to, "command": command, "body": {}, "left": 9 });
        receive(stage, place.into(), (place + 1).into(), row.to_string().as_bytes());
    }
    stage.apply_all().await;
}

async fn state(stage: &Stage, id: &str) -> State {
    serde_json::from_str(&stage.applied(kind_of(id), id).await.unwrap().1).unwrap()
}

async fn is_erased(stage: &Stage, id: &str) -> bool {
    let page = stage.shard.events(&EntityKey::new(kind_of(id), id).unwrap(), 0, 9).await.unwrap().unwrap();
    page.events.last().unwrap().is_erasure()
}

fn parked(stage: &Stage) -> usize {
    stage.shard.machine().agenda.parked()
}

#[tokio::test(start_paused = true)]
async fn founding_messages_outlast_sweeps_and_a_failover() {
    for commands in [&["forget", "open", "post"][..], &["forget", "open", "post", "forget", "open", "post"]] {
        let stage = clinic().await;
        deliver(&stage, "c", commands).await;
        assert_eq!(parked(&stage), commands.len() - 1);
        stage.step_down().await;
        stage.lead(TERM + 1).await;
        start_relay(&stage);
        pass(&stage, SECONDS).await;
        assert_eq!((parked(&stage), state(&stage, "c").await.posted), (0, 1), "{commands:?}");
        assert!(is_erased(&stage, "c/p/i").await);
    }
}

#[tokio::test(start_paused = true)]
async fn parked_messages_have_their_time_of_arrival() {
    let stage = clinic().await;
    stage.run(ask("c", "?erase")).await;
    deliver(&stage, "c", &["open"]).await;
    let rows = stage.shard.agenda(Rows::parked(&[]), 1).await.unwrap();
    assert!(Envelope::read(&rows[0].1).unwrap().arrived_micros.is_some());
    start_relay(&stage);
    pass(&stage, SECONDS).await;
    assert_eq!((parked(&stage), is_erased(&stage, "c").await), (0, false));
}

#[tokio::test(start_paused = true)]
async fn an_unlocked_ledger_gets_the_parked_payment_once() {
    let stage = clinic().await;
    let requests = start_provider(&stage);
    start_relay(&stage);
    stage.send_all([ask("c", "lock"), ask("c/p/i", "pay")]).await;
    pass(&stage, SECONDS).await;
    assert_eq!(parked(&stage), 1);
    assert_eq!(stage.run(Ask::delete(KINDS[1], "c/p")).await, Answered::rejected("not-deletable"));
    stage.run(ask("c", "unlock")).await;
    pass(&stage, 4 * SECONDS).await;
    assert_eq!((parked(&stage), requests(), state(&stage, "c").await.posted), (0, 1, 1));
    assert_eq!(stage.run(Ask::delete(KINDS[1], "c/p")).await.version(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_entitys_own_rejection_ends_its_result() {
    let stage = clinic().await;
    let requests = start_provider(&stage);
    stage.send_all([ask("c/p/i", "lock"), ask("c/p/i", "pay")]).await;
    pass(&stage, SECONDS).await;
    assert_eq!((parked(&stage), requests()), (0, 1));
    assert_eq!(stage.run(ask("c/p/i", "close")).await.version(), 4, "nothing waits any more");
}

#[tokio::test(start_paused = true)]
async fn a_charging_invoice_stops_every_removal_above_it() {
    let stage = clinic().await;
    let by_run = Ask::new("clinic", "c", "run", r#"{"id":"c/p","command":"close"}"#);
    let removals =
        [Ask::delete(KINDS[1], "c/p"), ask("c", "?erase"), ask("c/p", "close"), ask("c/p/i", "forget"), by_run];
    // The call is still in flight.
    let answers = stage.send_all([ask("c/p/i", "pay")].into_iter().chain(removals)).await;
    stage.apply_all().await;
    for answer in answers.into_iter().skip(1) {
        assert_eq!(answer.unwrap(), Answered::rejected("not-deletable"));
    }
    deliver(&stage, "c/p", &["forget"]).await;
    assert_eq!(parked(&stage), 1);
    let _requests = start_provider(&stage);
    start_relay(&stage);
    pass(&stage, SECONDS).await;
    assert_eq!((state(&stage, "c").await.posted, is_erased(&stage, "c/p/i").await), (1, true));
}

#[tokio::test(start_paused = true)]
async fn one_debt_among_many_stops_every_removal_above_it() {
    let by_run = Ask::new("clinic", "c", "run", r#"{"id":"c/p","command":"close"}"#);
    for removal in [Ask::delete(KINDS[0], "c"), ask("c", "?erase"), ask("c/p", "close"), ask("c", "forget"), by_run] {
        let stage = clinic().await;
        let ids: Vec<_> = (0..2 * ENTITIES_MAX).map(|number| format!("c/p/{number}")).collect();
        for some in ids.chunks(64) {
            stage.send_all(some.iter().map(|id| ask(id, "notify"))).await;
            stage.apply_all().await;
        }

        // The second debt is on a page that the survey has passed already.
        for (debtor, settled) in [("c/p/i", "c/p/7"), ("c/p/0", "c/p/i")] {
            stage.run(ask(debtor, "owe")).await.version();
            stage.run(ask(settled, "settle")).await.version();
            assert_eq!(stage.run(removal.clone()).await, Answered::rejected("not-deletable"), "{debtor}");
        }
        stage.run(ask("c/p/0", "settle")).await.version();
        assert!(matches!(stage.run(removal).await, Answered::Executed { .. }));
    }
}

#[tokio::test(start_paused = true)]
async fn removals_rest_on_debts_in_flight() {
    let stage = clinic().await;
    let mut answers = stage.send_all([ask("c/p/i", "owe"), Ask::delete(KINDS[0], "c")]).await;
    stage.apply_all().await;
    assert_eq!(answers.remove(1).unwrap(), Answered::rejected("not-deletable"));

    stage.send_all([ask("c/p/i", "settle"), Ask::delete(KINDS[0], "c")]).await;
    let mut records = Vec::new();
    while stage.group.held() > 0 {
        let held = stage.take();
        records.extend(held.batch.records().iter().map(|it| (it.key.id().to_owned(), it.is_joined)));
        stage.apply_held_in(TERM, held).await;
        stage.settle().await;
    }
    assert!(records.contains(&("c/p/i".to_owned(), true)), "{records:?}");
}

#[tokio::test(start_paused = true)]
async fn every_sender_erases_a_deleted_child() {
    for deleted in ["c/p/i", "c/p"] {
        for sender in ["user", "server", "message", "run"] {
            let stage = clinic().await;
            start_relay(&stage);
            stage.run(ask(deleted, "close")).await;
            assert_eq!(run_as(&stage, "bob", ask("c/p/i", "forget")).await, Answered::refused(Code::Forbidden));
            assert!(
                matches!(stage.run(ask("c/p/i", "purge")).await, Answered::Refused { .. }),
                "it does more than erase"
            );
            let run =
                |even_if_deleted| json!({ "id": "c/p/i", "command": "forget", "even_if_deleted": even_if_deleted });
            let [plain, explicit] = [false, true].map(|even_if_deleted| run(even_if_deleted).to_string());
            let code = if deleted == "c/p" { "not-found" } else { "id-retired" };
            assert_eq!(stage.run(Ask::new("clinic", "c", "run", &plain)).await, Answered::rejected(code));
            assert!(!is_erased(&stage, "c/p/i").await);
            match sender {
                "user" => drop(run_as(&stage, "ann", ask("c/p/i", "forget")).await),
                "server" => drop(stage.run(ask("c/p/i", "forget")).await),
                "message" => deliver(&stage, "c/p/i", &["forget"]).await,
                _ => drop(stage.run(Ask::new("clinic", "c", "run", &explicit)).await),
            }
            assert!(is_erased(&stage, "c/p/i").await, "{sender}, after the deletion of {deleted}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasing_message_waits_for_events_in_flight() {
    let stage = clinic().await;
    start_relay(&stage);
    deliver(&stage, "c/p/i", &["post", "close", "forget", "post"]).await;
    pass(&stage, SECONDS).await;
    let next = state(&stage, "c/p/i").await;
    assert_eq!((parked(&stage), next.owner, next.posted), (0, None, 1));
}

#[tokio::test(start_paused = true)]
async fn an_erasure_cancels_earlier_calls_and_sends_its_own() {
    let stage = clinic().await;
    stage.send_all(["notify", "notify", "purge"].map(|command| ask("c/p/i", command))).await;
    stage.apply_all().await;
    let requests = start_provider(&stage);
    pass(&stage, SECONDS).await;
    assert_eq!((requests(), is_erased(&stage, "c/p/i").await), (1, true));
    assert_eq!(stage.shard.machine().agenda.calls.under(&[]).count(), 0);
}

#[tokio::test(start_paused = true)]
async fn no_later_erasure_cancels_a_purge() {
    let erase = ("c/p/i", "?erase");
    for later in [&[erase][..], &[("c/p/i", "notify"), erase], &[("c/p/i", "open"), ("c", "?erase")]] {
        let stage = clinic().await;
        start_relay(&stage);
        for &(id, command) in [("c/p/i", "purge")].iter().chain(later) {
            stage.run(ask(id, command)).await.version();
            pass(&stage, SECONDS).await;
        }
        let requests = start_provider(&stage);
        pass(&stage, SECONDS).await;
        assert_eq!((requests(), stage.shard.machine().agenda.calls.under(&[]).count()), (1, 0), "{later:?}");
    }
}

/// Submits the answer to a message that the invoice has sent at this version. `number` counts the answers from 1.
fn answer_invoice(stage: &Stage, number: u128, version: u64) {
    let row = json!({
        "from": "job/1", "version": version, "place": 0, "to": INVOICE, "command": "post", "body": {}, "left": 9,
        "answers": true, "ifExists": true,
    });
    receive(stage, number - 1, number, row.to_string().as_bytes());
}

#[tokio::test(start_paused = true)]
async fn an_answer_reaches_only_the_life_that_has_asked() {
    for (erased, is_in_flight) in [("c", false), ("c/p/i", false), ("c/p/i", true)] {
        let stage = clinic().await;
        start_relay(&stage);
        if is_in_flight {
            stage.send_all([ask(erased, "?erase"), ask(erased, "open")]).await;
        } else {
            stage.run(ask(erased, "?erase")).await.version();
            pass(&stage, SECONDS).await;
            for id in ["c", "c/p", "c/p/i"] {
                stage.run(ask(id, "open")).await.version();
            }
        }
        answer_invoice(&stage, 1, 1);
        stage.seams.spawner.sleep(Duration::from_millis(10)).await;
        pass(&stage, SECONDS).await;
        assert_eq!((parked(&stage), state(&stage, "c/p/i").await.posted), (0, 0), "{erased}, {is_in_flight}");
        // The new life has begun with version 3.
        for number in [2, 3] {
            answer_invoice(&stage, number, 3);
            pass(&stage, SECONDS).await;
        }
        assert_eq!(state(&stage, "c/p/i").await.posted, 2, "{erased}, {is_in_flight}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_names_the_erasure_that_has_emptied_a_message() {
    let (stage, log) = (clinic().await, Warnings::of_any_level("berth_node_shard::executor::agenda::mailbox"));
    deliver(&stage, "c", &["(erased)"]).await;
    let lines = log.take();
    assert!(lines.len() == 1 && lines[0].contains("its sender or receiver was erased"), "{lines:?}");
    assert_eq!(parked(&stage), 1);
}

#[tokio::test(start_paused = true)]
async fn an_unheard_rejection_is_logged() {
    let (stage, log) = (clinic().await, Warnings::of_any_level("berth_node_shard::executor::agenda::effects"));
    deliver(&stage, "c/p/i", &["lock", "post", "close", "open"]).await;
    assert_eq!(log.take(), ["a message is rejected, and its sender has asked for no answer"]);
}

#[tokio::test(start_paused = true)]
async fn a_timer_that_a_relative_rejects_is_reported() {
    for (obstacle, is_reported) in [("open", false), ("lock", true), ("close", true)] {
        let stage = clinic().await;
        let log = Warnings::of_any_level("berth_node_shard::executor::stops");
        start_relay(&stage);
        stage.run(ask("c/p/i", obstacle)).await.version();
        stage.run(Ask::new("clinic", "c", "schedule", r#"{"id":"c/p/i"}"#)).await.version();
        pass(&stage, SECONDS).await;

        assert_eq!(stage.shard.setbacks.failed_timers.get().is_some(), is_reported, "{obstacle}");
        assert_eq!(log.take().is_empty(), !is_reported, "{obstacle}");
    }
}

const PATIENT: &str = "clinic.patient/c/p";
const INVOICE: &str = "clinic.patient.invoice/c/p/i";

fn world() -> World {
    ["clinic/c", PATIENT, INVOICE]
        .into_iter()
        .fold(World::new(kinds()), |world, key| world.when(key, "open", json!({})))
}

#[test]
fn a_world_parks_results_and_asks_waiting_descendants() {
    let world = world().when("clinic/c", "lock", json!({})).when(INVOICE, "pay", json!({}));
    let world = world.when_deleted(PATIENT).then_rejected("not-deletable");
    let world = world.when(INVOICE, "forget", json!({})).then_rejected("not-deletable");
    let world = world.when_call_ends(INVOICE, "paid", CallResult::unknown());
    let world = world.when(PATIENT, "close", json!({})).then_rejected("not-deletable");
    let world = world.when("clinic/c", "unlock", json!({})).when_deleted(PATIENT).then_accepted();
    assert_eq!(world.entities().get::<Level<0>>("c").unwrap().posted, 1);
}

#[test]
fn a_world_asks_the_guards_of_all_descendants() {
    let world = world().when(INVOICE, "owe", json!({})).when_deleted("clinic/c").then_rejected("not-deletable");
    let world = world.when(PATIENT, "forget", json!({})).then_rejected("not-deletable");
    world.when(INVOICE, "settle", json!({})).when_deleted("clinic/c").then_accepted();
}

#[test]
fn a_world_lets_every_sender_erase_a_deleted_child() {
    let forget: Value = json!({ "id": "c/p/i", "command": "forget" });
    let explicit = json!({ "id": "c/p/i", "command": "forget", "even_if_deleted": true });
    for (to, command, body) in
        [(INVOICE, "forget", json!({})), (PATIENT, "run", explicit), (PATIENT, "send", forget.clone())]
    {
        let world = world().when_deleted(INVOICE).when(INVOICE, "purge", json!({})).then_rejected("id-retired");
        let world = world.when(PATIENT, "run", forget.clone()).then_rejected("id-retired");
        world.when(to, command, body).when_all_messages_arrive().when(INVOICE, "open", json!({})).then_accepted();
    }
}
