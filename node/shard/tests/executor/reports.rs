//! The reports of decisions, as a collector, a scrape, the log and the console get them.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::{Context, Decision, Due, Entity, Message, Registry, Start, Timestamp};
use berth_node_shard::executor::command::Answer;
use berth_node_shard::messaging::agenda::{Envelope, Rows};
use berth_node_shard::reports::{self, OpenReport, Origin, Subject};
use berth_shared::key::EntityKey;
use berth_shared::telemetry::{Metrics, NameEntities, TraceContext, Tracer};
use berth_shared::views::activity_view::{self, Cause, Level, Outcome, Report};
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, Span, SpanData, SpanProcessor};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber, set_default};

use crate::messages::receive;
use crate::scripted::{Ask, Options, Stage};
use crate::teams::Negative;
use crate::under_way::start_relay;

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const PRIVATE: &str = "a private value";
const HOUR_MICROS: u64 = 3_600_000_000;

/// The kind `probe`, or with `SORT` 0 its child. The other sorts differ in the command with which they start.
struct Probe<const SORT: usize>;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Command {
    Accept,
    Reject,
    Fail,
    Send,
    SendInvalid,
    Regret { part: String },
    TryRegret,
    Run { command: String },
    Arm { command: String, at: u64 },
}

/// The command and the time of its timer.
type State = Option<(String, u64)>;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Set { timer: State },
}

const STARTS: [&[Start]; 4] =
    [&[], &[Start::new("a", "accept")], &[Start::new("a", "reject")], &[Start::new("a", "fail")]];

impl<const SORT: usize> Entity for Probe<SORT> {
    const KIND: &'static str = if SORT == 0 { "probe.part" } else { "probe" };
    const START: &'static [Start] = STARTS[SORT];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Negative;

    fn decide(&self, _: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Negative> {
        if !matches!(command, Command::Send | Command::SendInvalid) {
            tracing::warn!(target: "probes", "deciding");
        }
        let set = |timer| Decision::event(Event::Set { timer });
        Ok(match command {
            Command::Accept => set(None),
            Command::Reject => return Err(Negative),
            Command::Fail => panic!("{PRIVATE}"),
            Command::Send => set(None).send(Message::new("probe", "b", "accept", json!({}))),
            Command::SendInvalid => set(None).send(Message::new("probe", "b", "run", json!({}))),
            Command::Run { command } => {
                context.run(Message::new("probe.part", "a/1", command.as_str(), json!({})));
                set(None)
            }
            Command::Regret { part } => {
                context.run(Message::new("probe.part", part.as_str(), "accept", json!({})));
                return Err(Negative);
            }
            Command::TryRegret => {
                let _outcome = context.try_run(Message::new("probe.part", "a/1", "regret", json!({ "part": "a/2" })));
                set(None)
            }
            Command::Arm { command, at } => set(Some((command.clone(), *at))),
        })
    }

    fn evolve(state: &mut State, Event::Set { timer }: &Event) {
        state.clone_from(timer);
    }

    fn due(state: &State) -> Option<Due<Command>> {
        let (command, at) = state.as_ref()?;
        Some(Due::at(Timestamp::from_micros(*at), serde_json::from_value(json!(command)).unwrap()))
    }
}

#[derive(Clone, Debug, Default)]
struct Sink {
    spans: Arc<Mutex<Vec<SpanData>>>,
    log: Arc<Mutex<Vec<u8>>>,
}

impl SpanProcessor for Sink {
    fn on_start(&self, _: &mut Span, _: &opentelemetry::Context) {}

    fn on_end(&self, span: SpanData) {
        self.spans.lock().push(span);
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

impl std::io::Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.log.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// A shard of a node in production, with all that it tells.
struct Observed {
    stage: Stage,
    sink: Sink,
    page: Metrics,
    /// With only one dispatcher, the threads of other tests could switch statements off for this one.
    _subscribers: (Dispatch, DefaultGuard),
}

impl Observed {
    async fn new() -> Self {
        Self::with("accept", true).await
    }

    async fn with(start: &str, exports: bool) -> Self {
        let sink = Sink::default();
        let writer = sink.clone();
        let log = tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).with_writer(move || writer.clone());
        let log = log.json().flatten_event(true).map_event_format(NameEntities).finish();
        let subscribers = (Dispatch::new(NoSubscriber::default()), set_default(log));

        let provider = SdkTracerProvider::builder().with_span_processor(sink.clone()).build();
        let tracer = exports.then(|| Tracer::new(provider.tracer("berth")));
        let registry = match start {
            "accept" => Registry::new().add(Probe::<1>),
            "reject" => Registry::new().add(Probe::<2>),
            _ => Registry::new().add(Probe::<3>),
        };
        let options = Options {
            registry: registry.unwrap().add(Probe::<0>).unwrap(),
            reports: reports::Options { tracer, ..reports::Options::default() },
            ..Options::default()
        };

        let (stage, page) = (Stage::leading_with(options).await, Metrics::new(&[]).unwrap());
        stage.shard.reports().observe(&page).unwrap();
        Self { stage, sink, page, _subscribers: subscribers }
    }

    /// Sends a client's command, whose name is also its idempotency key.
    async fn send(&self, name: &'static str, body: Value, trace: &str) {
        let Stage { shard, seams, .. } = &self.stage;
        let (key, registry, body) = (EntityKey::new("probe", "a").unwrap(), shard.registry(), body.to_string());
        let kind = &**registry.get("probe").unwrap();
        let subject = Subject { key: &key, kind: Some(kind), command: name, cause: Cause::Command };
        let report = OpenReport::begin(shard, subject, Origin::Request(TraceContext::parse(trace)), seams.clock.now());

        let ask = Ask::new("probe", "a", name, &body).key(name);
        self.stage.mailbox().try_send(self.stage.command(&ask, Answer::new(|_| {}).reported(report))).unwrap();
        self.stage.settle().await;
    }

    /// `more` are further members of the envelope.
    async fn deliver(&self, name: &str, more: Value) {
        let mut row = json!({
            "from": "job/1", "version": 1, "place": 0, "to": "probe/a", "command": name, "body": {}, "left": 9,
            "traceparent": PARENT,
        });
        row.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        drop(receive(&self.stage, 0, 1, row.to_string().as_bytes()));
        self.stage.settle().await;
    }

    /// Commits all so far, and submits the first of these rows as a relay would.
    async fn submit(&self, rows: Rows) {
        self.stage.apply_all().await;
        let ((key, row), internal) = (self.stage.shard.agenda(rows, 1).await.unwrap().remove(0), self.stage.internal());
        drop(if row.is_empty() { internal.wake(&key) } else { internal.again(&key, &row) });
        self.stage.settle().await;
    }

    async fn bring_about(&self, cause: Cause, outcome: Outcome, name: &'static str) {
        let later = (outcome == Outcome::Postponed).then(|| self.stage.seams.clock.wall_micros() + HOUR_MICROS);
        match cause {
            Cause::Command => self.send(name, json!({}), PARENT).await,
            Cause::Run => self.send("run", json!({ "command": name }), PARENT).await,
            Cause::Message | Cause::Answer => {
                self.deliver(name, json!({ "answers": cause == Cause::Answer, "atMicros": later })).await;
            }
            Cause::Timer => {
                self.send("arm", json!({ "command": name, "at": later.unwrap_or(1) }), PARENT).await;
                self.submit(Rows::due()).await;
            }
            Cause::Maintenance => {
                start_relay(&self.stage);
                self.stage.settle().await;
            }
        }

        match (outcome, cause) {
            (Outcome::Replayed, _) => {
                self.stage.apply_all().await;
                self.send(name, json!({}), PARENT).await;
            }
            (Outcome::Refused, _) => {
                self.stage.group.lose_lease();
                std::iter::from_fn(|| self.stage.group.take()).for_each(crate::scripted::Held::refuse);
            }
            (Outcome::Unknown, _) => self.stage.step_down().await,
            (Outcome::Failed, Cause::Message | Cause::Answer) => self.submit(Rows::parked(&[])).await,
            _ => self.stage.apply_all().await,
        }
        self.stage.settle().await;
    }

    fn spans(&self, name: &str) -> Vec<SpanData> {
        self.sink.spans.lock().iter().filter(|span| span.name == name).cloned().collect()
    }

    fn lines(&self) -> Vec<Value> {
        String::from_utf8_lossy(&self.sink.log.lock()).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// The sum of the series that have all of these values among their labels.
    fn metric(&self, name: &str, values: &[&str]) -> u64 {
        let page = self.page.render().unwrap();
        let is_wanted =
            |line: &&str| line.starts_with(name) && values.iter().all(|it| line.contains(&format!("=\"{it}\"")));
        page.lines().filter(is_wanted).map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    }

    fn recent(&self) -> Vec<Report> {
        let ask = activity_view::Ask { limit: 100, ..activity_view::Ask::default() };
        self.stage.shard.reports().activity(&ask, self.stage.seams.clock.now()).reports
    }
}

fn attribute(span: &SpanData, name: &str) -> String {
    span.attributes.iter().find(|pair| pair.key.as_str() == name).map_or_default(|pair| pair.value.to_string())
}

#[track_caller]
fn only<T: std::fmt::Debug>(all: impl IntoIterator<Item = T>) -> T {
    let mut all: Vec<T> = all.into_iter().collect();
    assert_eq!(all.len(), 1, "{all:#?}");
    all.remove(0)
}

#[tokio::test(start_paused = true)]
async fn every_cause_reports_every_outcome_once() {
    use Cause::{Answer, Command, Maintenance, Message, Run, Timer};
    const ALL: &[Cause] = &[Command, Run, Message, Answer, Timer, Maintenance];

    for outcome in Outcome::ALL {
        // The causes that can end so, the command that leads there, the reason, and whether that is an error.
        let (causes, name, reason, is_error): (&[Cause], _, _, _) = match outcome {
            Outcome::Ok => (ALL, "accept", "", false),
            Outcome::Replayed => (&[Command], "accept", "", false),
            Outcome::Rejected => (ALL, "reject", "negative", false),
            Outcome::Refused => (ALL, "accept", "wrong-owner", false),
            Outcome::Failed => (ALL, "fail", "internal", true),
            Outcome::Postponed => (&[Message, Timer], "accept", "", false),
            Outcome::Parked => (&[Message, Answer], "fail", "internal", true),
            Outcome::Unknown => (ALL, "accept", "", true),
        };
        for &cause in causes {
            println!("{cause:?}, {outcome:?}");
            let observed = Observed::with(name, true).await;
            observed.bring_about(cause, outcome, name).await;
            let (kind, id) = if cause == Run { ("probe.part", "a/1") } else { ("probe", "a") };
            let (command, is_message) =
                (if cause == Timer { "(timer)" } else { name }, matches!(cause, Message | Answer));

            let spans = observed.spans(&format!("{kind}/{command}"));
            let span = only(spans.iter().filter(|span| attribute(span, "berth.outcome") == outcome.as_str()));
            let told = ["berth.cause", "berth.id", "berth.root", "berth.reason"].map(|name| attribute(span, name));
            assert_eq!(told, [cause.as_str(), id, "probe/a", reason]);
            assert_eq!((span.status != Status::Unset, span.span_kind == SpanKind::Consumer), (is_error, is_message));

            let trace = span.span_context.trace_id().to_string();
            let is_later = cause == Timer || (is_message && outcome == Outcome::Failed);
            assert_eq!(trace == TRACE, !is_later && cause != Maintenance);
            assert_eq!(span.links.iter().any(|link| link.span_context.trace_id().to_string() == TRACE), is_later);

            assert_eq!(observed.metric("berth_node_decisions_total", &[kind, command, outcome.as_str()]), 1);
            let timed = spans.len() as u64 - u64::from(matches!(outcome, Outcome::Refused | Outcome::Replayed));
            assert_eq!(observed.metric("berth_node_decision_seconds_count", &[kind, command]), timed);

            let lines = observed.lines();
            let of_trace = lines.iter().filter(|line| line["trace_id"] == trace.as_str());
            let line = only(of_trace.filter(|it| it["cause"] == cause.as_str() && it["outcome"] == outcome.as_str()));
            let level = if name == "fail" && cause != Run { "ERROR" } else { "DEBUG" };
            let fields = |line: &Value| json!([line["level"], line["entity.id"], line["command"], line["trace_id"]]);
            assert_eq!(fields(line), json!([level, id, command, trace]));

            let recent = observed.recent();
            if !matches!(outcome, Outcome::Replayed | Outcome::Postponed) {
                assert!(lines.iter().any(|line| fields(line) == json!(["WARN", id, command, trace])), "{lines:?}");
                let report = only(recent.iter().filter(|it| (it.cause, it.outcome) == (cause, outcome)));
                assert_eq!((report.trace.as_ref(), report.failure.is_some()), (Some(&trace), name == "fail"));
                assert_eq!(report.lines, [activity_view::Line { level: Level::Warn, text: "deciding".to_owned() }]);
            }
            let everything = format!("{:?} {lines:?} {recent:?}", observed.sink.spans.lock());
            assert!(!everything.contains(PRIVATE) && !everything.contains(&Negative.to_string()), "{everything}");
            observed.stage.step_down().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_command_shows_its_wait_and_commit() {
    let observed = Observed::new().await;
    let stage = &observed.stage;
    let paused = stage.pause.begin().await;
    observed.send("send", json!({}), PARENT).await;
    stage.seams.spawner.sleep(Duration::from_secs(1)).await;
    drop(paused);
    stage.seams.spawner.sleep(Duration::from_secs(3)).await;
    stage.apply_all().await;

    let seconds = |name| {
        let span = only(observed.spans(name));
        (span.end_time.duration_since(span.start_time).unwrap().as_millis() + 500) / 1000
    };
    assert_eq!(["wait", "commit", "probe/send"].map(seconds), [1, 3, 4]);
    assert_eq!(only(observed.recent()).times.total_micros() / 1_000_000, 4);
    assert_eq!(["1", "5"].map(|bound| observed.metric("berth_node_decision_seconds_bucket", &[bound])), [0, 1]);

    let (command, batch) = (only(observed.spans("probe/send")), only(observed.spans("batch")));
    assert_ne!(batch.span_context.trace_id(), command.span_context.trace_id());
    assert_eq!(only(command.links.iter()).span_context.span_id(), batch.span_context.span_id());
    assert_eq!(only(batch.links.iter()).span_context.span_id(), command.span_context.span_id());
}

#[tokio::test(start_paused = true)]
async fn messages_keep_unsampled_traces() {
    let unsampled = format!("00-{TRACE}-b7ad6b7169203331-00");
    let [longest, too_long] = [510, 511].map(|length| format!("a={}", "x".repeat(length)));
    for (exports, parent, state, stored) in [
        (true, PARENT, "a=1", Some((true, "a=1"))),
        (true, &unsampled[..], "a=1", Some((false, "a=1"))),
        (false, PARENT, &longest[..], Some((true, &longest[..]))),
        (false, PARENT, &too_long[..], Some((true, ""))),
        (true, "", "", None),
    ] {
        let observed = Observed::with("accept", exports).await;
        observed.send("send", json!({}), &format!("{parent} {state}")).await;
        let held = observed.stage.take();
        let record = only(held.batch.records());
        let rows = record.agenda.as_ref().unwrap().rows.iter();
        let envelope = only(rows.filter_map(|change| Envelope::read(change.row.as_ref()?)));

        let state = envelope.tracestate.as_deref().unwrap_or_default();
        assert_eq!(envelope.trace().map(|trace| (trace.parent.is_sampled(), state)), stored);
        assert!(envelope.traceparent.iter().all(|text| text.contains(TRACE)));
        let of_events = String::from_utf8_lossy(&record.metadata);
        assert_eq!((of_events.contains(TRACE), of_events.contains("a=")), (exports && parent == PARENT, false));
    }
}

#[tokio::test(start_paused = true)]
async fn a_postponed_message_begins_a_linked_trace() {
    let observed = Observed::new().await;
    observed.deliver("accept", json!({ "atMicros": observed.stage.seams.clock.wall_micros() + 1_000_000 })).await;
    observed.stage.seams.spawner.sleep(Duration::from_secs(2)).await;
    observed.submit(Rows::due()).await;
    observed.stage.apply_all().await;

    let [postponed, due] = &observed.spans("probe/accept")[..] else { panic!("each decision has a span") };
    assert_ne!(due.span_context.trace_id(), postponed.span_context.trace_id());
    assert_eq!(due.links[0].span_context.span_id(), postponed.parent_span_id);
}

#[tokio::test(start_paused = true)]
async fn undeclared_names_become_no_labels() {
    for to in ["probe/a", "made-up/a"] {
        let observed = Observed::new().await;
        observed.deliver("made-up", json!({ "to": to })).await;
        observed.stage.apply_all().await;
        assert_eq!(observed.metric("berth_node_decisions_total", &["(unknown)", "parked"]), 1);
        assert!(!observed.page.render().unwrap().contains("made-up"));
    }
}

#[tokio::test(start_paused = true)]
async fn notable_reports_stay_until_an_erasure() {
    let observed = Observed::new().await;
    observed.send("send", json!({}), PARENT).await;
    observed.bring_about(Cause::Run, Outcome::Ok, "accept").await;
    let kept: Vec<_> = observed.recent().into_iter().map(|report| (report.command, report.lines.len())).collect();
    assert_eq!(kept, [("run".to_owned(), 1), ("accept".to_owned(), 1)]);

    observed.stage.run(Ask::new("probe", "a", "?erase", "")).await;
    assert_eq!(observed.recent(), []);
}

#[tokio::test(start_paused = true)]
async fn unreadable_messages_name_their_cause_and_sender() {
    for (to, command, reason) in [
        ("made-up/a", "run", "unknown-kind"),
        ("probe/a", "made-up", "unknown-command"),
        ("probe/a", "run", "invalid-message"),
    ] {
        let observed = Observed::new().await;
        observed.deliver(command, json!({ "to": to })).await;
        observed.stage.apply_all().await;
        let report = only(observed.recent());
        assert_eq!((report.reason.as_deref(), report.sender.as_deref()), (Some(reason), Some("job/1")));
    }
}

#[tokio::test(start_paused = true)]
async fn one_refusal_per_second_is_kept() {
    let observed = Observed::new().await;
    observed.stage.step_down().await;
    for _ in 0..6 {
        observed.send("send", json!({}), PARENT).await;
        observed.stage.seams.spawner.sleep(Duration::from_millis(300)).await;
    }
    assert_eq!((observed.recent().len(), observed.metric("berth_node_decisions_total", &["refused"])), (2, 6));
}

#[tokio::test(start_paused = true)]
async fn runs_without_effect_are_not_ok() {
    for (name, body) in [("regret", json!({ "part": "a/2" })), ("try-regret", json!({}))] {
        let observed = Observed::new().await;
        observed.bring_about(Cause::Command, Outcome::Ok, "accept").await;
        observed.send(name, body, PARENT).await;
        observed.stage.apply_all().await;

        assert_eq!(attribute(&only(observed.spans("probe.part/accept")), "berth.reason"), "rolled-back");
        let count = |outcome| observed.metric("berth_node_decisions_total", &["probe.part", outcome]);
        assert_eq!(["ok", "refused"].map(count), [0, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timer_behind_a_command_keeps_its_link() {
    let (observed, timer) = (Observed::new().await, json!({ "command": "accept", "at": 1 }));
    observed.send("arm", timer.clone(), PARENT).await;
    observed.stage.apply_all().await;
    let cause = only(observed.spans("probe/arm")).span_context.span_id();
    let (key, _) = observed.stage.shard.agenda(Rows::due(), 1).await.unwrap().remove(0);

    observed.deliver("arm", json!({ "body": timer })).await;
    drop(observed.stage.internal().wake(&key));
    observed.stage.settle().await;
    observed.stage.apply_all().await;
    assert!(only(observed.spans("probe/(timer)")).links.iter().any(|link| link.span_context.span_id() == cause));
}

#[tokio::test(start_paused = true)]
async fn hashes_of_unique_values_are_not_exported() {
    const HASH: &str = "5d41402abc4b2a76b9719d911017c592";
    for end in ["from", "to"] {
        let observed = Observed::new().await;
        observed.deliver("accept", json!({ end: format!("berth-unique/{HASH}") })).await;
        observed.stage.apply_all().await;

        let line = only(observed.lines().into_iter().filter(|line| line["cause"] == "message"));
        let exported = format!("{:?} {line}", observed.sink.spans.lock());
        assert!(exported.contains("messaging.system") && !exported.contains(HASH), "{exported}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_with_an_invalid_message_is_kept() {
    let observed = Observed::new().await;
    observed.bring_about(Cause::Command, Outcome::Rejected, "send-invalid").await;
    assert_eq!(only(observed.recent()).reason.as_deref(), Some("invalid-message"));
}
