//! Declarations are checked, only shown parts are copied, and a scenario applies the rules as a node does.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use proptest::prelude::*;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use berth_types::access::User;
use berth_types::event::{EventBody, SUMMARY};

use super::*;
use crate::Who::{Anyone, Claim, Id, In, New};
use crate::testing::Scenario;
use crate::{Context, Decision, Entity, Registry};

struct Room;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    owner: Option<String>,
    members: Vec<String>,
    roles: BTreeMap<String, Seat>,
    seats: Vec<Seat>,
    best: Option<Seat>,
    phase: Phase,
    free: Value,
    count: u128,
    tree: Tree,
    code: String,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Seat {
    row: u8,
    pin: String,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Phase {
    #[default]
    Open,
    Closed {
        by: String,
        why: String,
    },
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Tree {
    children: Vec<Tree>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    Open,
    Invite { user: String },
    Tick,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Opened { owner: String, code: String },
    Joined { user: String },
    Grown { tree: Tree },
}

impl Entity for Room {
    const KIND: &'static str = "room";
    const INTERNAL: &'static [&'static str] = &["tick"];
    const ACCESS: &'static [Allow] = &[
        Allow::run(&["open"], New),
        Allow::run(&["invite"], In("members")),
        Allow::read(In("members")),
        Allow::read(Claim("roles", "auditor")).shows_state(&["owner"]).shows_events(&["opened"]),
        Allow::delete(In("owner")),
        Allow::delete(Claim("roles", "moderator")),
    ];
    const SHOWN_STATE: &'static [&'static str] = &["members"];
    const SHOWN_EVENTS: &'static [&'static str] = &["joined"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = (bool, bool);
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, (bool, bool)>, Infallible> {
        let event = match command {
            Command::Invite { user } => Event::Joined { user: user.clone() },
            Command::Open | Command::Tick => {
                Event::Opened { owner: context.principal.into(), code: context.random_id() }
            }
        };
        Ok(Decision::event(event).reply((context.has_claim("plan", "gold"), context.has_role("write"))))
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Opened { owner, code } => {
                (state.owner, state.members, state.code) = (Some(owner.clone()), vec![owner.clone()], code.clone());
            }
            Event::Joined { user } => state.members.push(user.clone()),
            Event::Grown { tree } => state.tree = tree.clone(),
        }
    }
}

fn declare(rules: &[Allow], shown_state: &[&str], shown_events: &[&str]) -> Result<Option<Access>, Error> {
    let registry = Registry::new().add(Room).unwrap();
    let description = serde_json::from_slice(registry.get("room").unwrap().description()).unwrap();
    Access::new(Declared { rules, shown_state, shown_events, shown_past: true }, &description)
}

fn showing(fields: &[&str]) -> Access {
    declare(&[Allow::read(Anyone)], fields, &["joined"]).unwrap().unwrap()
}

fn shown(fields: &[&str], state: &Value) -> Value {
    serde_json::from_slice(&showing(fields).shown_at(None).state(state.to_string().as_bytes())).unwrap()
}

#[test]
fn mistaken_declarations_are_named() {
    let of_rule = |rule| declare(&[rule], &[], &[]);
    for (declared, text) in [
        (
            of_rule(Allow::run(&["opne"], Anyone)),
            "'opne', which is no command that clients may run; write one of these: invite, open",
        ),
        (of_rule(Allow::run(&["tick"], Anyone)), "'tick', which is no command"),
        (of_rule(Allow::run(&[], Anyone)), "without commands"),
        (of_rule(Allow::read(New)), "uses New"),
        (of_rule(Allow::read(In("member"))), "'member', which is no field"),
        (of_rule(Allow::read(In("count"))), "not a text"),
        (of_rule(Allow::read(In("best"))), "not a text"),
        (of_rule(Allow::read(In("seats.row"))), "not a text"),
        (declare(&[], &["best.rwo"], &[]), "SHOWN_STATE names 'best.rwo'"),
        (declare(&[], &[""], &[]), "SHOWN_STATE names ''"),
        (declare(&[], &["tree"], &[]), "recursive"),
        (declare(&[], &[], &["grown"]), "recursive"),
        (declare(&[], &[], &["left"]), "'left', which is no event type"),
    ] {
        let error = declared.unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
    assert!(declare(&[], &["code"], &[]).unwrap().is_none());
}

#[test]
fn only_described_parts_are_copied() {
    let seat = json!({ "row": 1, "pin": "p", "newer": "x" });
    let state = json!({
        "owner": null, "members": ["a", { "newer": "x" }], "roles": { "a": seat }, "seats": [seat], "best": seat,
        "phase": { "closed": { "by": "a", "why": "w" } }, "free": { "any": [1] }, "code": "c", "newer": "x",
    });
    let known = json!({ "row": 1, "pin": "p" });
    for (fields, expected) in [
        (&[][..], json!({})),
        (&["owner", "members", "free"], json!({ "owner": null, "members": ["a"], "free": { "any": [1] } })),
        (&["roles", "seats", "best"], json!({ "roles": { "a": known }, "seats": [known], "best": known })),
        (&["seats.row", "best.row"], json!({ "seats": [{ "row": 1 }], "best": { "row": 1 } })),
        (&["phase.closed.by", "free.other"], json!({ "phase": { "closed": { "by": "a" } }, "free": {} })),
    ] {
        assert_eq!(shown(fields, &state), expected, "{fields:?}");
    }
    assert_eq!(
        shown(&["phase.closed.by", "best.row"], &json!({ "phase": "open", "best": null })),
        json!({ "best": null })
    );
    assert_eq!(shown(&["phase"], &json!({ "phase": "open" })), json!({ "phase": "open" }));
    let large = format!(r#"{{"count":{}}}"#, u128::MAX);
    assert_eq!(showing(&["count"]).shown_at(None).state(large.as_bytes()), large);
    let description = String::from_utf8_lossy(showing(&["best.row"]).description()).into_owned();
    assert!(
        description.contains("row") && !["pin", "code", "tree"].iter().any(|name| description.contains(name)),
        "{description}"
    );
}

/// What a reader sees of a state, and who reads by a rule on `field`.
fn outcome(schema: &Value, field: &'static str, state: &Value) -> (Option<Value>, Option<Vec<String>>) {
    let description = json!({ "kind": "a", "state": schema, "commands": {}, "events": {} });
    let declare = |who, shown_state| {
        Access::new(
            Declared { rules: &[Allow::read(who)], shown_state, shown_events: &[], shown_past: true },
            &description,
        )
        .ok()
        .flatten()
    };
    let (state, key, shown) = (state.to_string(), crate::EntityKey::new("a", "x").unwrap(), [field]);
    let seen = declare(Anyone, &shown)
        .map(|access| serde_json::from_slice(&access.shown_at(None).state(state.as_bytes())).unwrap());
    let readers = declare(In(field), &[]).map(|access| access.readers().list(&key, Some(state.as_bytes()), &[], None));
    (seen, readers.map(|readers| readers.principals))
}

/// The expected values are those of release 0.3.0.
#[test]
fn released_declarations_show_and_allow_no_more() {
    let (text, object) = (json!({ "type": "string" }), |fields| json!({ "type": "object", "properties": fields }));
    let list = |item: &Value| json!({ "type": "array", "items": item });
    let seat = object(json!({ "user": text }));
    let schema = object(json!({
        "any": {},
        "map": { "type": "object", "additionalProperties": list(&text) },
        "either": { "anyOf": [seat, list(&seat)] },
        "tags": list(&text),
        "tags[]": text,
        "open": { "type": "object" },
    }));
    let seats = json!([{ "user": "ann", "pin": 1 }]);
    let state = json!({
        "any": { "seats": seats }, "map": { "staff": ["ann"] }, "either": seats, "tags": ["ann"], "tags[]": "bob", "open": { "a": 1 },
    });
    for (field, seen, readers) in [
        ("any.seats[].user", json!({ "any": {} }), Some(vec![])),
        ("any.seats.user", json!({ "any": {} }), Some(vec![])),
        ("map.staff[]", json!({ "map": {} }), Some(vec![])),
        ("either.user", json!({ "either": [{ "user": "ann" }] }), Some(vec![])),
        ("tags[]", json!({ "tags[]": "bob" }), Some(vec!["bob".to_owned()])),
        ("open", json!({ "open": {} }), None),
    ] {
        assert_eq!(outcome(&schema, field, &state), (Some(seen), readers), "{field}");
    }
}

#[test]
fn rules_lead_through_arrays() {
    let state =
        json!({ "seats": [{ "row": 1, "pin": "b" }, { "pin": "a" }, 7], "members": ["c"], "best": { "pin": "d" } });
    let schema = Registry::new().add(Room).unwrap().get("room").unwrap().state_schema().clone();
    for field in ["seats[].pin", "seats.pin"] {
        let expected = (Some(json!({ "seats": [{ "pin": "b" }, { "pin": "a" }] })), Some(vec!["a".into(), "b".into()]));
        assert_eq!(outcome(&schema, field, &state), expected, "{field}");
        assert_eq!(outcome(&schema, field, &json!({ "seats": { "0": { "pin": "a" } } })).1, Some(vec![]), "{field}");
    }
    assert_eq!(outcome(&schema, "members[]", &state), outcome(&schema, "members", &state));
    assert_eq!(["best[].pin", "code[]"].map(|field| outcome(&schema, field, &state)), [(None, None), (None, None)]);

    let (path, json) = (FieldPath::parse("seats[].pin"), |pin| json!({ "seats": [{ "pin": pin }] }).to_string());
    assert_ne!(members_digest(json("a").as_bytes(), &[&path]), members_digest(json("b").as_bytes(), &[&path]));
}

#[test]
fn summaries_are_filtered_like_states() {
    let seen = |event_type: &'static str, data: &'static str| {
        let event =
            showing(&["members"]).shown_at(None).event(EventBody { event_type: event_type.into(), data: data.into() });
        String::from_utf8([event.event_type, event.data].concat()).unwrap()
    };
    assert_eq!(seen(SUMMARY, r#"{"code":"c","members":[]}"#), r#"berth-summary{"members":[]}"#);
    assert_eq!(seen("joined", r#"{"user":"a","older":"x"}"#), r#"joined{"user":"a"}"#);
    assert_eq!(seen("opened", r#"{"code":"c"}"#), "berth-hidden{}");
    assert_eq!(seen("berth-deleted", r#"{"erased":true}"#), r#"berth-deleted{"erased":true}"#);
}

#[test]
fn a_hidden_past_empties_summaries() {
    let access = Access { shows_past: false, ..showing(&["members"]) };
    let summary = EventBody { event_type: SUMMARY.into(), data: r#"{"members":["ann"]}"#.into() };
    assert_eq!(access.event_for(Additions::NONE, summary, None).data, "{}");
}

#[test]
fn scenarios_act_as_users() {
    Scenario::new(Room)
        .as_anonymous()
        .when("open", json!({}))
        .then_forbidden()
        .as_user("alice")
        .claim("plan", "gold")
        .when("open", json!({}))
        .then_reply((true, false))
        .when("invite", json!({ "user": "jwt:bob" }))
        .as_user("bob")
        .then_sees(json!({ "members": ["jwt:alice", "jwt:bob"] }))
        .then_sees_events(["berth-hidden", "joined"])
        .when_deleted()
        .then_forbidden()
        .as_user("eve")
        .then_sees_nothing()
        .when("open", json!({}))
        .then_forbidden()
        .claim("roles", ["moderator"])
        .when_deleted()
        .as_user("bob")
        .then_sees_nothing()
        .role("write")
        .then_sees_events(["opened", "joined", "berth-deleted"])
        .when("open", json!({}))
        .then_rejected("id-retired")
        .when_message("room/other", "tick", json!({}))
        .then_rejected("id-retired");
}

#[test]
fn scenarios_see_the_additions_of_their_user() {
    Scenario::new(Room)
        .as_user("alice")
        .when("open", json!({}))
        .then_sees(json!({ "members": ["jwt:alice"] }))
        .then_sees_events(["berth-hidden"])
        .claim("roles", ["auditor"])
        .then_sees(json!({ "members": ["jwt:alice"], "owner": "jwt:alice" }))
        .then_sees_events(["opened"]);
}

#[test]
fn mistaken_additions_are_named() {
    let reading = Allow::read(Id);
    for (rules, text) in [
        (vec![reading.shows_state(&["cost"])], "its ACCESS names 'cost', which is no field"),
        (vec![reading.shows_events(&["priced"])], "its ACCESS names 'priced', which is no event type"),
        (vec![reading.shows_state(&["tree"])], "its ACCESS shows 'tree', which has a recursive type"),
        (vec![Allow::delete(Id).shows_state(&["code"])], "is no Allow::read"),
        (vec![reading.shows_state(&["code"]); 65], "more than 64 rules"),
    ] {
        let error = declare(&rules, &[], &[]).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn added_fields_are_optional_in_the_description() {
    let rules = [
        Allow::read(Id).shows_state(&["code", "seats"]).shows_events(&["opened"]),
        Allow::read(In("owner")).shows_state(&["roles"]),
    ];
    let access = declare(&rules, &["members", "seats[].row"], &[]).unwrap().unwrap();
    let described: Value = serde_json::from_slice(access.description()).unwrap();
    let required = |path: &str| -> BTreeSet<&str> {
        let names = described.pointer(&format!("/state{path}/required")).unwrap().as_array().unwrap();
        names.iter().filter_map(Value::as_str).collect()
    };

    assert_eq!(fields_in(&described["state"]), "code, members, roles, seats");
    assert_eq!(required(""), ["members", "seats"].into());
    assert_eq!(required("/properties/seats/items"), ["row"].into());
    assert_eq!(required("/properties/roles/additionalProperties"), ["pin", "row"].into());
    assert!(described["events"]["opened"].is_object());
}

#[test]
fn a_query_needs_a_rule_that_adds_its_field_to_all_rows() {
    let rules = [Allow::read(Anyone), Allow::read(In("owner")).shows_state(&["code"])];
    let access = declare(&rules, &["owner"], &[]).unwrap().unwrap();
    let index = index::Definition::new(&["owner", "code"], &[]);
    let claims = berth_types::caller::Claims::default();
    let check = |fixed: &[(&str, &str)]| {
        access.check_query(User { principal: "k:a", claims: &claims }, &index, &Range { fixed, ancestors: &[] }, None)
    };

    assert!(access.offers(&index));
    assert_eq!(check(&[("owner", "k:a")]), Ok(()));
    for fixed in [&[][..], &[("owner", "k:b")]] {
        assert!(check(fixed).unwrap_err().contains("no access rule shows the field code"));
    }
}

#[test]
#[should_panic(expected = "unexpected state for the caller")]
fn a_visible_entity_fails_the_check() {
    Scenario::new(Room).as_user("alice").when("open", json!({})).then_sees_nothing();
}

#[test]
fn the_corpus_holds() {
    berth_testkit_base::replay("shown_fields", fuzz::shown);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(64) })]

    /// A node checks the state, and a gateway the list of readers.
    #[test]
    fn nodes_and_gateways_agree(names in prop::collection::vec(r#"(k:[a"\\é]{1,2})?"#, 5)) {
        let rules = [In("owner"), In("members"), In("roles"), Id].map(Allow::read);
        let access = declare(&rules, &[], &[]).unwrap().unwrap();
        let state = json!({ "owner": names[0], "members": [names[1]], "roles": { &names[2]: names[3] }, "code": names[4] }).to_string();
        let claims = berth_types::caller::Claims::default();
        let key = crate::EntityKey::new("room", "a").unwrap();
        for principal in &names {
            let (user, state) = (User { principal, claims: &claims }, Some(state.as_bytes()));
            let expected = !principal.is_empty() && (names[..3].contains(principal) || principal == "k:a");
            prop_assert_eq!(access.readers().includes_reader(user, &key, state, &[]), expected);
            for only in [None, Some(principal.as_str())] {
                prop_assert_eq!(access.readers().list(&key, state, &[], only).include(user, "a"), expected);
            }
        }
    }
}
