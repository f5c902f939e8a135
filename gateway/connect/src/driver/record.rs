//! The unit that moves through a flow: a JSON value, and the identity that makes its repetition harmless. Pure.

use std::sync::Arc;

use berth_shared::telemetry::TraceContext;
use serde_json::value::RawValue;

/// JSON as text, which keeps every digit of a number and takes a fraction of the memory of a tree. It may contain line breaks.
pub type Json = Box<RawValue>;

/// The steps make at most this many records of one.
pub const OUTPUTS_MAX: u16 = 1000;

/// The sender of a replayed record is this and the id of its dead letter.
pub(crate) const REPLAY_SENDER: &str = "berth-dead-letter/";

#[derive(Clone, Debug)]
pub struct Record {
    pub value: Json,
    /// Records with the same key must take effect in order. It is `kind/id` in the feed, and the message's key or subject in a
    /// broker. If it is empty, the order of the whole partition counts. Steps do not change it.
    pub key: String,
    /// Names the source's record among all records of all sources, and is the same whenever it is read again. People read it in
    /// messages and dead letters, as in `cart/alice version 3 at 2026-01-31T12:00:00.5Z` or `carts.csv line 7`.
    pub position: String,
    /// Which of the steps' outputs for the source's record this is, below [`OUTPUTS_MAX`]. Sources set 0.
    pub output: u16,
    /// Set by sources that have one order. Others rely on [`Self::id`].
    pub sequence: Option<Sequence>,
    /// The W3C trace context of the record's cause.
    pub traceparent: Option<String>,
    /// The state of that trace, with at most 512 bytes. Events keep none, so the feed's records have none.
    pub tracestate: Option<String>,
}

/// A record's place in an ordered source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sequence {
    /// Names the order, such as a topic's id and partition. It is any text, and must change if the numbers start again. It does
    /// not include the flow.
    pub sender: Arc<str>,
    /// Increases from record to record of the source. It does not include [`Record::output`].
    pub number: u64,
}

impl Record {
    /// A source's record without sequence number or trace.
    pub fn new(value: Json, key: impl Into<String>, position: impl Into<String>) -> Self {
        Self {
            value,
            key: key.into(),
            position: position.into(),
            output: 0,
            sequence: None,
            traceparent: None,
            tracestate: None,
        }
    }

    pub(crate) fn trace(&self) -> Option<TraceContext<'_>> {
        TraceContext::of_headers(self.traceparent.as_deref()?, self.tracestate.as_deref().unwrap_or_default())
    }

    /// Takes the trace from the headers of a message or a request, unless it is malformed.
    pub(crate) fn set_trace<'a>(&mut self, header: impl Fn(&str) -> Option<&'a str>) {
        let state = header("tracestate").unwrap_or_default();
        let trace = header("traceparent").and_then(|parent| TraceContext::of_headers(parent, state));
        self.traceparent = trace.map(|trace| trace.parent.to_string());
        self.tracestate = trace.filter(|trace| !trace.state.is_empty()).map(|trace| trace.state.to_owned());
    }

    /// The names and values of the headers that pass the trace on.
    pub(crate) fn trace_headers(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let parent = self.traceparent.as_ref().map(|parent| ("traceparent", parent));
        parent.into_iter().chain(self.tracestate.as_ref().map(|state| ("tracestate", state)))
    }

    /// 32 hexadecimal digits that are the same in every repetition of this output, and differ from those of all others. They
    /// serve as idempotency key, message id and id of a dead letter, so the calculation must never change.
    pub fn id(&self, flow: &str) -> String {
        if let Some(id) = self.replayed_id() {
            return id.to_owned();
        }
        let mut hasher = blake3::Hasher::new();
        let sender = self.sequence.as_ref().map_or("", |sequence| &sequence.sender);
        for part in [flow, sender, &self.position] {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part.as_bytes());
        }
        hasher.update(&self.output.to_le_bytes());
        hasher.finalize().to_hex()[..32].to_owned()
    }

    /// True if the record comes from a dead letter, so that later records of its key may have taken effect. It keeps its id, and
    /// has a sender of its own whose number counts the replays.
    pub fn is_replay(&self) -> bool {
        self.replayed_id().is_some()
    }

    fn replayed_id(&self) -> Option<&str> {
        self.sequence.as_ref()?.sender.strip_prefix(REPLAY_SENDER)
    }

    /// The approximate memory that the record takes, in bytes.
    pub fn size(&self) -> usize {
        let trace: usize = self.trace_headers().map(|(_, value)| value.len()).sum();
        size_of::<Self>() + self.value.get().len() + self.key.len() + self.position.len() + trace
    }
}
