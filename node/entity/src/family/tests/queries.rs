//! `query`, `try_run`, `parent` and `root`, and the limits of one command.

use super::club::{self, Club, SLOT, State as Slot};
use super::stored::Store;
use super::*;

/// The clubs `a` and `b`, each with the members `ann` and `bob`.
fn clubs() -> World {
    let entities = ["club/a", "club/b", "club.member/a/ann", "club.member/a/bob", "club.member/b/ann"];
    entities.iter().fold(World::new(club::all()), |world, entity| act(world, entity, json!([{ "set": {} }])))
}

fn act(world: World, entity: &str, steps: Value) -> World {
    world.when(entity, "act", json!({ "steps": steps }))
}

fn slot(id: &str) -> String {
    format!("{SLOT}/{id}")
}

fn book(room: &str, start: i64) -> Value {
    json!([{ "book": { "room": room, "start": start, "end": start + 10 } }])
}

fn query(index: &str, conditions: Value) -> Value {
    json!({ "query": { "index": index, "conditions": conditions } })
}

/// A store in which ann has this many slots in the room `x`, one for each start from zero.
fn store_of(count: usize) -> Store {
    let slot = |start| Slot { room: "x".to_owned(), start, ..Slot::default() };
    Store { stored: (0..).take(count).map(|it| (format!("a/ann/{it}"), Some(slot(it)))).collect(), ..Store::default() }
}

#[test]
fn an_entity_knows_its_parent_and_root() {
    let place = json!({ "steps": ["place"] });
    Scenario::new(club::Slot)
        .relatives(&club::all())
        .when("act", place.clone())
        .then_reply(json!([["test/test", "test"]]));
    Scenario::new(Club).when("act", place).then_reply(json!([[null, "test"]]));
    let key = EntityKey::new("club", "a/b").unwrap();
    let context = Context { now: crate::testing::start(), key: &key, version: 0, principal: "" };
    assert_eq!((context.parent(), context.root()), (None, "a/b"));
}

#[test]
fn a_slot_is_booked_once_per_family() {
    let world = act(clubs(), &slot("a/ann/1"), book("x", 100));
    let world = act(world, &slot("a/bob/1"), book("x", 109)).then_rejected("overlap");
    let world = act(world, &slot("b/ann/1"), book("x", 100)).then_accepted();
    let world = act(world, &slot("a/ann/1"), book("x", 95)).then_accepted();
    let world = act(world, &slot("a/bob/1"), book("x", 105)).then_accepted();
    let world = act(world, &slot("a/bob/2"), book("x", 95)).then_rejected("overlap");
    act(world.when_deleted("club.member/a/ann"), &slot("a/bob/2"), book("x", 95)).then_accepted();
}

#[test]
fn one_command_books_52_weeks() {
    let weeks = |member: &str, first: i64| -> Value {
        let run = |week| json!({ "run": [slot(&format!("a/{member}/{week}")), book("x", week * 100)] });
        (first..first + 52).map(run).collect()
    };
    let world = act(clubs(), "club.member/a/ann", weeks("ann", 52));
    let world = act(world, "club.member/a/bob", weeks("bob", 1)).then_rejected("overlap");
    assert_eq!(ids(&world, SLOT).len(), 52);
    assert_eq!(ids(&act(world, "club.member/a/bob", weeks("bob", 0)), SLOT).len(), 104);
}

#[test]
fn a_scenario_queries_given_relatives() {
    let children = |parent: &str| query("children", json!([["@parent", "eq", parent]]));
    let steps = json!([
        children("test/ann"),
        children("other/ann"),
        children("test"),
        query("tag", json!([["tags[]", "eq", "red"]])),
        query("room", json!([["room", "prefix", "x"], ["start", "ne", 1]])),
        query("room", json!([["room", "in", []]])),
    ]);
    let (one, two) = (json!(["test/ann/1", 1]), json!(["test/bob/2", 2]));
    Scenario::new(Club)
        .relatives(&club::all())
        .when("act", json!({ "steps": [{ "set": {} }] }))
        .given_relative(&slot("test/ann/1"), json!({ "room": "x1", "start": 1, "tags": ["red", "blue"] }))
        .given_relative(&slot("test/bob/2"), json!({ "room": "x2", "start": 2, "tags": ["red"] }))
        .when("act", json!({ "steps": steps }))
        .then_reply(json!([[one], [], [], [one, two], [two], []]));
}

#[test]
fn a_root_with_a_slash_finds_nothing() {
    let world = act(clubs(), &slot("a/ann/1"), book("x", 0));
    act(world, "club/a/ann", book("x", 0)).then_accepted();
}

#[test]
fn positions_page_through_deleted_rows() {
    for (descending, expected) in [(false, [2, 3]), (true, [2, 1])] {
        let mut store = store_of(5);
        let mut asked = json!({ "index": "room", "limit": 2, "descending": descending });
        asked["after"] = store.reply(&json!([{ "last-position": asked }])).unwrap()[0].take();
        store.stored.remove(if descending { "a/ann/3" } else { "a/ann/1" });
        let rows = expected.map(|start| json!([format!("a/ann/{start}"), start]));
        assert_eq!(store.reply(&json!([{ "query": asked }])), Ok(json!([rows])));
    }
}

#[test]
fn a_small_limit_reads_few_rows() {
    let mut store = store_of(500);
    assert_eq!(store.reply(&json!([{ "count": { "index": "room", "limit": 2 } }])), Ok(json!([2])));
    assert!(store.fetched < 32, "{}", store.fetched);
}

#[test]
fn an_omitted_entity_stops_the_queries_that_might_match_it() {
    let (all, of_bob) =
        (json!([query("room", json!([]))]), json!([query("children", json!([["@parent", "eq", "a/bob"]]))]));
    let mut store = Store::default();
    store.stored.extend(["a/ann/1", "aa/ann/1"].map(|id| (id.to_owned(), None)));
    assert!(matches!(store.act(&all), Err(Halt::Unindexed(key)) if key.id() == "a/ann/1"));
    assert_eq!(store.reply(&of_bob), Ok(json!([[]])));
    store.deleted_members.push("a/ann".to_owned());
    assert_eq!(store.reply(&all), Ok(json!([[]])));
    (store.deleted_members, store.ahead) = (Vec::new(), [("a/ann/1".to_owned(), Some(Slot::default()))].into());
    assert_eq!(store.reply(&all), Ok(json!([[["a/ann/1", 0]]])));

    let tags: Vec<_> = (0..=crate::Index::ELEMENTS_MAX).map(|it| it.to_string()).collect();
    let steps = json!([{ "run": [slot("a/ann/1"), [{ "set": { "tags": tags } }]] }, query("tag", json!([["tags[]", "eq", "1"]]))]);
    assert!(store.reply(&steps).unwrap_err().contains("the size is 257, and the maximum is 256"));
}

#[test]
fn mistakes_in_a_query_are_named() {
    for (asked, expected) in [
        (json!({ "index": "rooms" }), "no index named \"rooms\"; it has: room, children, tag"),
        (json!({ "index": "room", "kind": "club.member" }), "only an index with a name"),
        (json!({ "index": "room", "kind": "club.slot" }), "there is no kind"),
        (json!({ "index": "room", "conditions": [["note", "eq", ""]] }), "the index has no field \"note\""),
        (json!({ "index": "room", "conditions": [["start", "lt", "noon"]] }), "holds a number"),
        (json!({ "index": "room", "conditions": [["room", "in", ["x"]], ["room", "in", ["y"]]] }), "two in conditions"),
        (json!({ "index": "room", "limit": 1001 }), "its limit is above 1000"),
        (json!({ "index": "room", "after": "7" }), "the position of a row"),
        (json!({ "index": "children" }), "begins with @parent"),
        (json!({ "index": "tag" }), "needs exactly one condition"),
    ] {
        let error = Store::default().reply(&json!([{ "query": asked }])).unwrap_err();
        assert!(error.contains(expected), "{asked}: {error}");
    }
}

#[test]
fn only_an_index_of_the_family_has_a_name() {
    for (added, expected) in [
        (Registry::new().add(club::NamedRoot), "only a kind with a parent"),
        (Registry::new().add(club::Unconfined), "must begin with @tenant or @parent"),
        (Registry::new().add(club::ByUpdate), "@updated is set only after a decision"),
        (Registry::new().add(club::Misspelt), "a lower-case letter"),
        (Registry::new().add(club::OneNameTwice), "another index has that name"),
        (Registry::new().add(club::TwoNames), "it is named \"all\" already"),
    ] {
        let error = added.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_name_rebuilds_nothing() {
    let (named, unnamed) = (club::all(), Registry::new().add(club::Unnamed).unwrap());
    let (_, named) = named.indexes(SLOT).unwrap().named("children").unwrap();
    assert_eq!(named.hash, unnamed.indexes(SLOT).unwrap().iter().next().unwrap().hash);
}

#[test]
fn a_tried_rejection_undoes_only_its_own_call() {
    let set = |id: &str, start: i64| json!({ "run": [slot(id), [{ "set": { "start": start } }]] });
    let erase = json!({ "run": [slot("a/ann/1"), ["erase"]] });
    let inner = json!({ "try": ["club.member/a/bob", [set("a/ann/1", 3), set("a/ann/3", 3), { "set": {} }]] });
    let steps = json!([
        set("a/ann/1", 1),
        { "try": ["club.member/a/ann", [set("a/ann/1", 2), set("a/ann/2", 2), inner, erase, "reject"]] },
        query("room", json!([])),
        { "try": ["club.member/a/ann", [set("a/ann/4", 4), { "try": ["club.member/a/bob", [set("a/ann/4", 5), "reject"]] }]] },
    ]);
    let rejected = json!({ "rejected": "refused" });
    let mut store = Store::default();
    assert_eq!(store.reply(&steps), Ok(json!([rejected, [["a/ann/1", 1]], { "accepted": [rejected] }])));
    let relatives = store.act(&steps).unwrap().relatives;
    let events: Vec<_> =
        relatives.iter().map(|it| (it.key.id(), it.accepted.as_ref().map_or(0, |it| it.events.len()))).collect();
    let expected = [("a/ann", 0), ("a/ann/1", 1), ("a/ann/2", 0), ("a/bob", 0), ("a/ann/3", 0), ("a/ann/4", 1)];
    assert_eq!(events, expected, "the verdict also rests on the entities of a call that was undone");
    let world = act(clubs(), "club/a", steps);
    let starts: Vec<_> = world.entities().all::<club::Slot>().map(|(id, slot)| (id, slot.start)).collect();
    assert_eq!(starts, [("a/ann/1", 1), ("a/ann/4", 4)]);
}

#[test]
fn only_rejections_are_tried() {
    let tried = |entity: &str, steps: Value| {
        let mut store = Store { deleted_members: vec!["a/bob".to_owned()], ..Store::default() };
        store.reply(&json!([{ "try": [entity, steps] }])).map(|reply| reply[0]["rejected"].clone())
    };
    let ann = "club.member/a/ann";
    for (outcome, code) in [
        (tried(ann, json!([{ "run": [slot("a/ann/1"), ["reject"]] }])), "refused"),
        (tried("club.member/a/bob", json!([])), "id-retired"),
        (tried(&slot("a/bob/1"), json!([])), "not-found"),
        (tried(ann, json!(7)), "invalid-message"),
    ] {
        assert_eq!(outcome, Ok(json!(code)));
    }
    for (outcome, cause) in [
        (tried(ann, json!(["panic"])), "panicked"),
        (tried(ann, json!([{ "run": ["club/a", []] }])), "in a cycle"),
        (tried(ann, json!([{ "grow": 2 << 20 }])), "would exceed a limit"),
        (tried("club.member/b/ann", json!([])), "another family"),
    ] {
        assert!(outcome.as_ref().is_err_and(|error| error.contains(cause)), "{outcome:?}");
    }
}

/// Checks that a command is accepted at a limit, and that the error for one more names it.
#[track_caller]
fn assert_limit(limit: usize, name: &str, reply: impl Fn(usize) -> Result<Value, String>) {
    reply(limit).unwrap();
    let error = reply(limit + 1).unwrap_err();
    assert!(error.contains(name) && error.contains("would exceed a limit"), "{error}");
}

#[test]
fn runs_nest_32_deep() {
    assert_limit(32, "the nesting of the runs", |depth| Store::default().reply(&json!([{ "nest": depth }])));
}

#[test]
fn queries_return_1000_rows_together() {
    let steps = json!([{ "count": { "index": "room", "limit": 400 } }, { "count": { "index": "room" } }]);
    assert_limit(1000, "the rows returned to a command", |rows| store_of(rows - 400).reply(&steps));
}

#[test]
fn queries_scan_16384_rows_together() {
    let (none, first) = (json!([["end", "gt", 0]]), |count| json!({ "count": { "index": "room", "limit": count } }));
    assert_limit(16_384, "the rows scanned by a command", |rows| {
        // Changed entities count like stored ones.
        let mut store = store_of(400);
        store.ahead = store.stored.clone().into_iter().take(300).collect();
        store.reply(&std::iter::repeat_n(query("room", none.clone()), 40).chain([first(rows - 16_000)]).collect())
    });
}

#[test]
fn states_have_32_mebibytes_together() {
    assert_limit(32, "the bytes of the states", |count| {
        let mut store = store_of(count);
        store.stored.values_mut().flatten().for_each(|slot| slot.note = "n".repeat(1_040_000));
        // An entity counts once, however often it is read.
        let read = json!({ "read": slot("a/ann/0") });
        store.reply(&json!([read, read, { "count": { "index": "room", "conditions": [["start", "gt", 0]] } }]))
    });
}
