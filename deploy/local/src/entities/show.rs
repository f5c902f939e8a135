//! Formats entities and events for people, or as JSON with the fields of the REST API. Pure.

use berth_client::{Event, Included, Outcome, State};
use serde_json::{Value, json};

pub(super) fn outcome(outcome: &Outcome, is_json: bool) -> String {
    let Outcome { version, history, reply, state, replayed, .. } = outcome;
    if is_json {
        return line(
            json!({ "version": version, "reply": reply, "state": state, "replayed": replayed }),
            history.as_deref(),
        );
    }
    let version = tag(*version, history.as_deref());
    let mut lines =
        vec![format!("version {version}{}", if *replayed { " (the key was used before; nothing ran)" } else { "" })];
    lines.extend((!reply.is_null()).then(|| format!("reply {}", pretty(reply))));
    lines.extend(state.as_ref().map(|state| format!("state {}", pretty(state))));
    lines.join("\n")
}

pub(super) fn state(State { version, history, state, .. }: &State, is_json: bool) -> String {
    match is_json {
        true => line(json!({ "version": version, "state": state }), history.as_deref()),
        false => format!("version {}\nstate {}", tag(*version, history.as_deref()), pretty(state)),
    }
}

pub(super) fn event(event: &Event, is_json: bool) -> String {
    let Event { version, history, event_type, time, principal, causation, data, .. } = event;
    if is_json {
        let event = json!({
            "version": version, "type": event_type, "time": time, "principal": principal, "causation": causation, "data": data,
        });
        return line(event, history.as_deref());
    }
    let version = tag(*version, history.as_deref());
    let by = principal.as_ref().map_or_default(|principal| format!("  by {principal}"));
    escaped(&format!("{version}  {time}  {event_type}  {data}{by}"))
}

pub(super) fn entity(id: &str, version: u64, state: Option<&Value>, is_json: bool) -> String {
    escaped(&match is_json {
        true => json!({ "id": id, "version": version, "state": state }).to_string(),
        false => format!("{id}  version {version}  {}", state.unwrap_or(&Value::Null)),
    })
}

/// An entity that a found one refers to. Only such a line has a kind.
pub(super) fn included(Included { kind, id, version, state, .. }: &Included, is_json: bool) -> String {
    escaped(&match is_json {
        true => json!({ "kind": kind, "id": id, "version": version, "state": state }).to_string(),
        false => format!("included {kind}/{id}  version {version}  {state}"),
    })
}

/// A version as `--if-version` and `--after` take it.
fn tag(version: u64, history: Option<&str>) -> String {
    history.map_or_else(|| version.to_string(), |history| escaped(&format!("{version}.{history}")))
}

fn line(mut object: Value, history: Option<&str>) -> String {
    if let Some(history) = history {
        object["history"] = history.into();
    }
    escaped(&object.to_string())
}

fn pretty(value: &Value) -> String {
    format!("{value:#}").lines().map(escaped).collect::<Vec<_>>().join("\n")
}

/// Writes control characters as JSON would, so that users' text cannot steer a terminal or begin a line.
pub(super) fn escaped(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() }).collect()
}
