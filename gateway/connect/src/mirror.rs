//! Keeps a sink that mirrors states free of the entities that are deleted, or that the flow's steps no longer select. Pure.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::to_raw_value;

use crate::driver::{Invalid, Json, Record};

pub(crate) const DELETED: &str = "berth-deleted";
/// The `data` of a deletion that stands for a dropped state.
pub(crate) const DROPPED: &str = r#"{"dropped":true}"#;

/// Stops a flow that is [`Mirror::Undeclared`].
pub(crate) const DECLARE: &str = "a sink that keeps the latest states would then keep outdated and erased ones. Set \
     `mirror = true` in the flow, so that deletions bypass the steps, and a dropped state becomes a deletion. If the sink \
     keeps no states, set `mirror = false`";

/// Whether a flow's sink keeps the latest state of each entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mirror {
    No,
    /// Deletions bypass the steps, and a state without an output becomes a deletion.
    Yes,
    /// It gets states, but may not understand a deletion. So the steps must drop nothing.
    Undeclared,
}

/// The members of a feed's record that a deletion has too.
#[derive(Deserialize)]
struct Head<'a> {
    kind: Cow<'a, str>,
    id: Cow<'a, str>,
    version: u64,
    time: Cow<'a, str>,
    #[serde(rename = "type")]
    event_type: Cow<'a, str>,
}

impl Mirror {
    /// `declared` is the flow's setting `mirror`, and `sink` is its table `to`.
    pub(crate) fn of(declared: Option<bool>, reads_states: bool, sink: &serde_json::Value) -> Result<Self, Invalid> {
        let can_mirror = reads_states && sink.get("commands").is_none();
        match declared {
            Some(true) if can_mirror => Ok(Self::Yes),
            Some(true) => {
                Err(Invalid::new("mirror", "needs view = \"states\" in every source, and another sink than `commands`"))
            }
            None if can_mirror && sink.get("table").is_some() => Ok(Self::Yes),
            None if can_mirror => Ok(Self::Undeclared),
            _ => Ok(Self::No),
        }
    }

    pub(crate) fn bypasses(self, record: &Record) -> bool {
        self == Self::Yes && is_deletion(record)
    }
}

fn is_deletion(record: &Record) -> bool {
    let json = record.value.get();
    json.contains(DELETED) && serde_json::from_str(json).is_ok_and(|head: Head<'_>| head.event_type == DELETED)
}

/// What a mirror gets for a record that has no output. `None` if somebody has edited the entity out of a dead letter.
pub(crate) fn deletion(record: &Record) -> Option<Json> {
    let Head { kind, id, version, time, event_type } = serde_json::from_str(record.value.get()).ok()?;
    if event_type == DELETED {
        return Some(record.value.clone());
    }
    let data: serde_json::Value = serde_json::from_str(DROPPED).ok()?;
    to_raw_value(&json!({ "kind": kind, "id": id, "version": version, "time": time, "type": DELETED, "data": data }))
        .ok()
}

/// A deletion of no real entity, with which the steps are tried at the start.
pub(crate) fn sample_deletion() -> Option<Record> {
    let sample = json!({
        "kind": "sample", "id": "sample", "version": 1, "time": "2026-01-31T12:00:00Z", "type": DELETED, "data": {},
    });
    Some(Record::new(to_raw_value(&sample).ok()?, "", "a deletion"))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::driver::{Error, Unfit};
    use crate::steps::Steps;

    const FILTER: &str = "select(.data.agrees) | .data |= {email}";

    fn change(id: &str, event_type: &str, data: &Value) -> Value {
        json!({ "kind": "customer", "id": id, "version": 3, "time": "T", "type": event_type, "data": data })
    }

    async fn outputs(steps: &Steps, values: &[Value]) -> Result<Vec<Value>, Error> {
        let records = values.iter().map(|value| Record::new(to_raw_value(value).unwrap(), "", "here")).collect();
        let applied = steps.apply(records, usize::MAX).await?.unwrap();
        Ok(applied.outputs.iter().map(|record| serde_json::from_str(record.value.get()).unwrap()).collect())
    }

    #[test]
    fn every_sink_of_states_is_protected() {
        for (sink, mirror) in [
            (json!({ "postgres": "URL", "table": "t" }), Mirror::Yes),
            (json!({ "sqlite": "file", "table": "t" }), Mirror::Yes),
            (json!({ "postgres": "URL", "sql": "" }), Mirror::Undeclared),
            (json!({ "kafka": "" }), Mirror::Undeclared),
            (json!({ "nats": "" }), Mirror::Undeclared),
            (json!({ "webhook": "" }), Mirror::Undeclared),
            (json!({ "files": "" }), Mirror::Undeclared),
            (json!({ "commands": true }), Mirror::No),
        ] {
            assert_eq!(Mirror::of(None, true, &sink), Ok(mirror), "{sink}");
            assert_eq!(Mirror::of(Some(true), true, &sink).ok(), (mirror != Mirror::No).then_some(Mirror::Yes));
            assert_eq!(Mirror::of(Some(false), true, &sink), Ok(Mirror::No));
            assert_eq!(Mirror::of(None, false, &sink), Ok(Mirror::No));
            assert!(Mirror::of(Some(true), false, &sink).is_err());
        }
    }

    #[tokio::test]
    async fn a_mirror_gets_deletions_for_dropped_records() {
        let erasure = change("erased", DELETED, &json!({ "erased": true }));
        let changes = [
            erasure.clone(),
            change("staying", "berth-summary", &json!({ "agrees": true, "email": DELETED })),
            change("failing", "berth-summary", &json!(7)),
            change("withdrawn", "berth-summary", &json!({ "agrees": false, "email": "w" })),
        ];
        let staying = change("staying", "berth-summary", &json!({ "email": DELETED }));
        let withdrawn = change("withdrawn", DELETED, &json!({ "dropped": true }));

        let steps = |mirror| Steps::jq(FILTER).unwrap().for_mirror(mirror);
        assert_eq!(outputs(&steps(Mirror::Yes), &changes).await.unwrap(), [erasure, staying.clone(), withdrawn]);
        assert_eq!(outputs(&steps(Mirror::No), &changes).await.unwrap(), [staying]);
    }

    #[tokio::test]
    async fn an_undeclared_mirror_may_drop_nothing() {
        let steps = |code| Steps::jq(code).unwrap().for_mirror(Mirror::Undeclared);
        let refused = steps(FILTER).check().await;
        assert!(matches!(&refused, Err(Unfit::Invalid(invalid)) if invalid.cause.contains(DECLARE)), "{refused:?}");

        let passes_deletions = steps("select(.type == \"berth-deleted\" or .data.agrees)");
        passes_deletions.check().await.unwrap();
        let stopped = outputs(&passes_deletions, &[change("withdrawn", "berth-summary", &json!({}))]).await;
        assert!(matches!(&stopped, Err(Error::Fatal(cause)) if cause.contains(DECLARE)), "{stopped:?}");
    }
}
