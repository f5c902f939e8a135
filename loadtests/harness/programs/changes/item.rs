//! The commands, events and fields that all ten kinds share in both releases. Each kind adds a [`Part`] to them.
//! `loadtests/scenarios/changes/kinds.js` has the same kinds as scripts.

use std::convert::Infallible;
use std::marker::PhantomData;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use berth_node::entity::{
    Allow, Context, Decision, Due, Entity, Index, Outcome, Query, Ref, Retention, Timestamp, Unique, Who,
};

pub(crate) const BY_TOTAL: Index = Index::on(&["@tenant", "total"]).with(&["peer"]).named("total");

/// The fields that end users see: all shared ones except `checksum`, and those named here.
macro_rules! shown {
    ($($field:literal),*) => { &["count", "total", "peer", "email", "wanted", "finished", "rung", $($field),*] };
}
pub(crate) use shown;

pub(crate) trait Data: Clone + Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static {}

impl<T: Clone + Serialize + DeserializeOwned + JsonSchema + Send + Sync + 'static> Data for T {}

/// The fields and declarations of one kind in one release.
pub(crate) trait Part: Data + Default {
    const KIND: &'static str;
    const STATE_VERSION: u32 = 0;
    const INDEXES: &'static [Index] = &[BY_TOTAL];
    const UNIQUE: &'static [Unique] = &[];
    const SHOWN: &'static [&'static str] = shown!();
    /// The timer of a finished entity rings if its total is at least this. Amounts alone never add up to the default.
    const RINGING_TOTAL: i64 = 1_000_000;

    /// The kind's own fields in an [`Entry`].
    type Input: Data;

    fn evolve(_state: &mut State<Self>, _entry: &Entry<Self::Input>) {}

    /// Converts a summary that the other release has written, if that has another state version.
    fn convert(_summary: &mut Value) -> Option<()> {
        Some(())
    }
}

pub(crate) struct Item<P, const HAS_RETENTION: bool>(PhantomData<P>);

impl<P, const HAS_RETENTION: bool> Item<P, HAS_RETENTION> {
    pub(crate) const NEW: Self = Self(PhantomData);
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(bound = "")]
#[schemars(bound = "P: Part")]
pub(crate) struct State<P: Part> {
    count: i64,
    pub(crate) total: i64,
    /// Depends on the tokens of all entries, and on their order.
    checksum: i64,
    peer: Option<Ref<Item<P, false>>>,
    email: Option<String>,
    wanted: Option<String>,
    finished: bool,
    rung: bool,
    #[serde(flatten)]
    pub(crate) part: P,
}

/// The body of the command `record`, which its events and its reply repeat.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Entry<I> {
    pub(crate) token: i64,
    pub(crate) amount: i64,
    peer: String,
    /// The number of events to write.
    times: u8,
    /// Makes the events large enough for a snapshot.
    padding: String,
    #[serde(flatten)]
    pub(crate) input: I,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NoInput {}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Command<I> {
    Record(Entry<I>),
    Finish { email: String },
    Read { id: String },
    Query { index: String },
    Claimed { outcome: Outcome },
    Ring,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event<I> {
    Recorded(Entry<I>),
    Finished { email: String },
    Granted,
    Refused,
    Rung,
}

impl<P: Part, const HAS_RETENTION: bool> Entity for Item<P, HAS_RETENTION> {
    const KIND: &'static str = P::KIND;
    const STATE_VERSION: u32 = P::STATE_VERSION;
    const RETENTION: Retention = if HAS_RETENTION { Retention::Last(6) } else { Retention::Forever };
    const INDEXES: &'static [Index] = P::INDEXES;
    const UNIQUE: &'static [Unique] = P::UNIQUE;
    const INTERNAL: &'static [&'static str] = &["claimed", "ring"];
    const ACCESS: &'static [Allow] = &[
        Allow::run(&["record"], Who::New),
        Allow::run(&["record", "read", "query"], Who::Anyone),
        Allow::read(Who::Anyone),
    ];
    const SHOWN_STATE: &'static [&'static str] = P::SHOWN;
    const SHOWN_PAST: bool = true;
    type State = State<P>;
    type Command = Command<P::Input>;
    type Event = Event<P::Input>;
    type Reply = Value;
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &State<P>,
        command: &Self::Command,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, Value>, Infallible> {
        let (events, reply) = match command {
            Command::Record(entry) => {
                ((0..entry.times).map(|_| Event::Recorded(entry.clone())).collect(), json!(entry))
            }
            Command::Finish { email } => {
                let mut events = vec![Event::Finished { email: email.clone() }];
                events.extend(P::UNIQUE.is_empty().then_some(Event::Granted));
                (events, Value::Null)
            }
            Command::Read { id } => (Vec::new(), json!(context.read::<Self>(id).as_deref())),
            Command::Query { index } => {
                let rows = context.query::<Self>(Query::index(index));
                (Vec::new(), rows.iter().map(|row| json!({ "id": row.id, "state": *row.state })).collect())
            }
            Command::Claimed { outcome: Outcome::Accepted(_) } => (vec![Event::Granted], Value::Null),
            Command::Claimed { outcome: Outcome::Rejected(_) } => (vec![Event::Refused], Value::Null),
            Command::Ring => (vec![Event::Rung], Value::Null),
        };
        Ok(Decision::events(events).reply(reply))
    }

    fn evolve(state: &mut State<P>, event: &Self::Event) {
        match event {
            Event::Recorded(entry) => {
                state.count += 1;
                state.total += entry.amount;
                state.checksum = (state.checksum * 31 + entry.token) % 1_000_000_007;
                state.peer = Some(Ref::new(&entry.peer));
                P::evolve(state, entry);
            }
            Event::Finished { email } => (state.finished, state.wanted) = (true, Some(email.clone())),
            Event::Granted => state.email = state.wanted.take(),
            Event::Refused => state.wanted = None,
            Event::Rung => state.rung = true,
        }
    }

    fn due(state: &State<P>) -> Option<Due<Self::Command>> {
        let is_due = state.finished && !state.rung && state.total >= P::RINGING_TOTAL;
        is_due.then(|| Due::at(Timestamp::from_micros(1_000), Command::Ring))
    }

    fn upcast_state(_: u32, summary: &Value) -> Option<State<P>> {
        let mut summary = summary.clone();
        P::convert(&mut summary)?;
        serde_json::from_value(summary).ok()
    }
}

/// The parent of all ten kinds.
pub(crate) struct Tenant;

/// A command, and the event that it becomes.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Opening {
    Open,
}

impl Entity for Tenant {
    const KIND: &'static str = "rust";
    type State = ();
    type Command = Opening;
    type Event = Opening;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, (): &(), _: &Opening, _: &Context<'_>) -> Result<Decision<Opening>, Infallible> {
        Ok(Decision::event(Opening::Open))
    }

    fn evolve((): &mut (), _: &Opening) {}
}
