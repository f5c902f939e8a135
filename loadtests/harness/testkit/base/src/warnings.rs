//! Collects warnings, for tests of log lines.

use std::fmt::Write;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::subscriber::{DefaultGuard, NoSubscriber, set_default};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, span};

/// Messages of the warnings of this thread, while it lives.
#[derive(Debug)]
pub struct Warnings {
    messages: Arc<Mutex<Vec<String>>>,
    _here: DefaultGuard,
    /// With only one dispatcher, tracing caches a line's interest from the first thread that reaches it, and other tests'
    /// threads have none.
    _another: Dispatch,
}

impl Warnings {
    /// Collects those of modules whose path has `part`.
    pub fn of(part: &'static str) -> Self {
        Self::collect(part, Some(Level::WARN), false)
    }

    /// Collects the messages of all levels.
    pub fn of_any_level(part: &'static str) -> Self {
        Self::collect(part, None, false)
    }

    /// Collects all lines of all modules, each with the values of its fields.
    pub fn with_fields() -> Self {
        Self::collect("", None, true)
    }

    fn collect(part: &'static str, level: Option<Level>, has_fields: bool) -> Self {
        let messages = Arc::default();
        let collector = Collector { part, level, has_fields, messages: Arc::clone(&messages) };
        Self { messages, _another: Dispatch::new(NoSubscriber::default()), _here: set_default(collector) }
    }

    /// Returns the messages since the last call.
    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.messages.lock())
    }
}

struct Collector {
    part: &'static str,
    level: Option<Level>,
    has_fields: bool,
    messages: Arc<Mutex<Vec<String>>>,
}

struct Message {
    text: String,
    has_fields: bool,
}

impl Visit for Message {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if self.has_fields || field.name() == "message" {
            let _ = write!(self.text, "{value:?}");
        }
    }
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.level.is_none_or(|level| *metadata.level() == level) && metadata.target().contains(self.part)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut message = Message { text: String::new(), has_fields: self.has_fields };
        event.record(&mut message);
        self.messages.lock().push(message.text);
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
