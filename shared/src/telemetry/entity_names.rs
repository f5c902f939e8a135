//! Adds the entity, the command and the trace to the log lines of a kind in Rust, and copies them for the report of its
//! decision. It does its work only when such a line is written.

use std::fmt;

use serde_json::Value;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::key::EntityKey;
use crate::kind_log::{self, Level, Line};
use crate::running;

/// Wraps a format of `tracing_subscriber`, and adds the fields `entity.kind` and `entity.id` to each line that a kind writes, in
/// text or in JSON. During a decision it adds `command` and `trace_id` too, and the console shows the line. Berth's own
/// log has it. For yours, write `tracing_subscriber::fmt().map_event_format(NameEntities)`.
#[derive(Clone, Copy, Debug)]
pub struct NameEntities<F>(pub F);

impl<S, N, F> FormatEvent<S, N> for NameEntities<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let Some(entity) = running::current().filter(|_| !is_of_berth(event.metadata().target())) else {
            return self.0.format_event(context, writer, event);
        };

        copy_for_report(event)?;
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        write_named(&mut writer, line.trim_end(), event, &entity)
    }
}

pub(super) fn is_of_berth(target: &str) -> bool {
    let name = target.split("::").next().unwrap_or(target);
    matches!(name, "berth" | "berth_shared" | "berth_node") || name.starts_with("berth_node_")
}

fn copy_for_report(event: &Event<'_>) -> fmt::Result {
    let level = match *event.metadata().level() {
        tracing::Level::ERROR => Level::Error,
        tracing::Level::WARN => Level::Warn,
        tracing::Level::INFO => Level::Info,
        _ => Level::Debug,
    };
    let mut text = String::new();
    DefaultFields::new().format_fields(Writer::new(&mut text), event)?;
    kind_log::add(Line { level, text, entity: None, is_logged: true });
    Ok(())
}

fn write_named(writer: &mut Writer<'_>, line: &str, event: &Event<'_>, entity: &EntityKey) -> fmt::Result {
    let occasion = kind_log::occasion().unwrap_or_default();
    let trace_id = occasion.trace_id.map_or_default(|id| format!("{id:032x}"));
    let fields = [
        ("entity.kind", entity.kind()),
        ("entity.id", entity.id()),
        ("command", occasion.command),
        ("trace_id", trace_id.as_str()),
    ];

    let members = line.strip_suffix('}').filter(|line| line.starts_with("{\""));
    writer.write_str(members.unwrap_or(line))?;
    // A kind's own field keeps its value.
    let is_free = |name: &str| event.fields().all(|field| field.name() != name);
    for (name, value) in fields.into_iter().filter(|(name, value)| !value.is_empty() && is_free(name)) {
        match members {
            Some(_) => write!(writer, r#","{name}":{}"#, Value::from(value))?,
            None => write!(writer, " {name}={}", Value::from(value))?,
        }
    }
    writer.write_str(if members.is_some() { "}\n" } else { "\n" })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    impl Log {
        /// A line of a kind, one of Berth during the kind's code, and one of the program afterwards.
        fn lines(&self, subscriber: impl Subscriber + Send + Sync) -> Vec<String> {
            tracing::subscriber::with_default(subscriber, || {
                running::within(&EntityKey::new("cart", "a \"b\"").unwrap(), || {
                    tracing::info!(target: "shop", "full {{}}");
                    tracing::info!(target: "berth_node_shard::executor", "own");
                });
                tracing::info!(target: "shop", "later");
            });
            String::from_utf8_lossy(&self.0.lock()).lines().map(str::to_owned).collect()
        }
    }

    #[test]
    fn only_lines_of_kinds_name_their_entity() {
        let log = Log::default();
        let writer = log.clone();
        let format = tracing_subscriber::fmt().with_writer(move || writer.clone()).with_ansi(false);

        let lines = log.lines(format.map_event_format(NameEntities).finish());
        assert!(lines[0].ends_with(r#"shop: full {} entity.kind="cart" entity.id="a \"b\"""#), "{lines:?}");
        assert!(lines[1].ends_with("own") && lines[2].ends_with("later"), "{lines:?}");
    }

    #[test]
    fn named_lines_stay_json() {
        let log = Log::default();
        let writer = log.clone();
        let format = tracing_subscriber::fmt().with_writer(move || writer.clone()).json();

        let line: Value = serde_json::from_str(&log.lines(format.map_event_format(NameEntities).finish())[0]).unwrap();
        assert_eq!([&line["entity.kind"], &line["entity.id"]], ["cart", "a \"b\""]);
    }
}
