//! Aliases and unknown fields at each sort of place, as a kind's callers see them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use berth_types::event::{EventBody, SUMMARY};

use super::survey::Survey;
use crate::erased::{CommandError, Kind};
use crate::{Context, Decision, Entity, Message, Registry, describe};

macro_rules! types {
    ($($item:item)*) => { $(
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "kebab-case")]
        $item
    )* };
}

types! {
    #[derive(Default)]
    struct Note {
        #[serde(alias = "motto")] #[schemars(length(max = 3))] text: Option<String>,
        #[serde(alias = "remark")] unlimited: Option<String>,
        #[serde(default, skip_serializing)] retired: u8,
    }
    enum Level { Low, #[serde(alias = "hi")] High }
    #[serde(tag = "type")]
    enum Tagged { Plain { motto: String }, #[serde(alias = "remarked")] Noted(Note) }
    enum External { Plain(u8), #[serde(alias = "remarked")] Noted(Note) }
    #[serde(untagged)]
    enum Untagged { Plain(u8), Noted(Note) }
    enum Change {
        #[serde(alias = "describe")] Direct(Note),
        Required { #[serde(alias = "nick")] #[schemars(length(max = 3))] name: String },
        Flat { #[serde(flatten)] note: Note },
        List { #[serde(alias = "all")] notes: Vec<Note> },
        Map { notes: BTreeMap<u8, (String, Note)> },
        Set { levels: BTreeSet<Level>, note: Note },
        Keyed { counts: BTreeMap<Level, u8> },
        Tagged(Tagged),
        External { value: External },
        Untagged { value: Untagged },
        #[serde(alias = "reward")] Credit,
        Empty {},
        Open { #[schemars(schema_with = "any_object")] labels: BTreeMap<String, u8> },
    }
}

fn any_object(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "type": "object" })
}

struct Board;

impl Entity for Board {
    const KIND: &'static str = "board";
    const INTERNAL: &'static [&'static str] = &["credit"];
    type State = Note;
    type Command = Change;
    type Event = Change;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &Note, change: &Change, _: &Context<'_>) -> Result<Decision<Change>, Infallible> {
        Ok(Decision::event(change.clone()))
    }

    fn evolve(_: &mut Note, _: &Change) {}
}

fn board() -> Arc<dyn Kind> {
    Registry::new().add(Board).unwrap().get("board").unwrap().clone()
}

/// Each change that has these members of a note, with the path to them.
fn places(note: &Value) -> [(&'static str, Value, &'static str); 11] {
    let tagged = |tag: &str| {
        let mut tagged = note.clone();
        tagged["type"] = tag.into();
        tagged
    };
    [
        ("direct", note.clone(), ""),
        ("describe", note.clone(), ""),
        ("flat", note.clone(), ""),
        ("list", json!({ "notes": [{ "text": "" }, note] }), "notes[]."),
        ("list", json!({ "all": [note, note] }), "all[]."),
        ("map", json!({ "notes": { "7": ["", note] } }), "notes[][]."),
        ("set", json!({ "levels": ["hi", "low"], "note": note }), "note."),
        ("tagged", tagged("noted"), ""),
        ("tagged", tagged("remarked"), ""),
        ("external", json!({ "value": { "remarked": note } }), "value.remarked."),
        ("untagged", json!({ "value": note }), "value."),
    ]
}

fn event(event_type: &'static str, data: &Value) -> EventBody {
    EventBody { event_type: event_type.into(), data: data.to_string().into() }
}

#[test]
fn aliases_have_their_fields_limits() {
    let kind = board();
    for (text, is_valid) in [("abc", true), ("abcd", false)] {
        let note = json!({ "motto": text, "remark": "of any length", "never": "known" });
        for (command, body, _) in places(&note).into_iter().chain([("required", json!({ "nick": text }), "")]) {
            match kind.decode(command, body.to_string().as_bytes()) {
                Ok(_) if is_valid => {}
                Err(CommandError::Invalid { .. }) if !is_valid => {}
                other => panic!("{command} {body}: {other:?}"),
            }
        }
    }
    assert!(kind.decode("direct", br#"{ "m\u006ftto" : "abcd" }"#).is_err());
}

#[test]
fn unknown_fields_are_refused_by_name() {
    let kind = board();
    let known = places(&json!({ "motto": "a", "retired": 1.0 })).map(|(command, body, _)| (command, body));
    let maps = [("keyed", json!({ "counts": { "hi": 3 } })), ("open", json!({ "labels": { "a": 1 } }))];
    for (command, body) in known.into_iter().chain(maps) {
        assert!(kind.decode_request(command, body.to_string().as_bytes()).is_ok(), "{command} {body}");
    }

    let unknown = places(&json!({ "motto": "a", "retired": 1.0, "a/b": 7 }));
    for (command, body, _) in unknown.into_iter().chain([("empty", json!({ "a/b": 7 }), "")]) {
        let text = body.to_string();
        let Err(CommandError::Invalid { detail, violations }) = kind.decode_request(command, text.as_bytes()) else {
            panic!("{command} {body} is not refused");
        };
        assert!(detail.contains("unknown field") && detail.contains("/a~1b"), "{detail}");
        assert_eq!(body.pointer(&violations[0].pointer), Some(&json!(7)), "{command} {violations:?}");
        assert!(kind.decode(command, text.as_bytes()).is_ok(), "a pending message {command} is delivered");
    }
}

#[test]
fn messages_with_unknown_fields_are_not_sent() {
    let registry = Registry::new().add(Board).unwrap();
    let message = Message::new("board", "a", "direct", json!({ "txet": "a" }));
    let rejected = registry.refuse_invalid([&message]).unwrap();
    assert!(rejected.detail.contains("/txet"), "{}", rejected.detail);
    assert!(registry.refuse_invalid([&message.unchecked()]).is_none());
}

#[test]
fn unknown_fields_hide_no_alias() {
    let mut body: Value = (0..2000).map(|number| (format!("m{number}"), number)).collect();
    for (text, is_valid) in [("abc", true), ("abcd", false)] {
        body["motto"] = text.into();
        assert_eq!(board().decode("flat", body.to_string().as_bytes()).is_ok(), is_valid);
    }
}

#[test]
fn surveys_end_at_their_limit() {
    let (schema, body) = (json!({ "properties": { "a": {} } }), r#"{"b":1,"c":2,"d":3}"#);
    assert_eq!([600, 2000].map(|limit| Survey::new(&schema, body, &|_| true, limit).is_some()), [false, true]);
}

#[test]
fn internal_commands_stay_internal_under_aliases() {
    let kind = board();
    assert_eq!(kind.decode("reward", b"").unwrap().name(), "credit");
    assert_eq!(["reward", "credit", "describe"].map(|name| kind.is_internal(name)), [true, true, false]);
}

#[test]
fn only_dropped_values_are_unread() {
    let kind = board();
    let kept = json!({ "motto": "a", "retired": 1, "empty": null });
    for (note, is_lost) in [(kept, false), (json!({ "motto": "a", "best": 0 }), true)] {
        for (event_type, data, path) in places(&note).into_iter().chain([(SUMMARY, note.clone(), "")]) {
            let expected = is_lost.then(|| format!("{path}best"));
            assert_eq!(kind.unread_field(&event(event_type, &data)), expected, "{event_type} {data}");
        }
    }
    assert_eq!(kind.unread_field(&event("reward", &json!({ "coins": 5 }))).unwrap(), "coins");
}

#[test]
fn only_events_with_aliases_are_respelled() {
    let respelled = |event_type, data: Value| board().without_aliases(&event(event_type, &data));
    assert_eq!(respelled("required", json!({ "nick": "a" })), Some(event("required", &json!({ "name": "a" }))));
    assert_eq!(respelled("reward", json!({})), Some(event("credit", &json!({}))));
    assert_eq!(respelled("direct", json!({ "text": "a", "best": 1 })), None);

    let counts = |level: &str| json!({ "counts": { level: 3 } });
    assert_eq!(respelled("keyed", counts("hi")), Some(event("keyed", &counts("high"))));
    assert_eq!(board().unread_field(&event("keyed", &counts("hi"))), None);
}

#[test]
fn nested_aliases_are_listed() {
    let [_, schema] = describe::stored_schemas::<Note, Change>();
    let paths = super::listed::paths::<Change>(&schema);
    for path in ["/reward", "/required/nick", "/list/notes/0/motto", "/map/notes/0/1/motto", "/set/levels/0/hi"] {
        assert!(paths.contains(path), "{path} in {paths:?}");
    }
    assert!(!paths.iter().any(|path| ["/text", "/low", "/credit"].iter().any(|name| path.ends_with(name))));
}

#[test]
fn the_fuzz_corpus_passes() {
    berth_testkit_base::replay("aliases", super::fuzz::survey);
}
