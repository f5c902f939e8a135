//! Tests of indexes: their declaration, the check against the schema, and the rows of a state.

use std::collections::BTreeMap;
use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use berth_types::index::row::{Parts, Row};
use berth_types::index::{Definition, TypedField, Value};
use berth_types::schema::Types;

use crate::kinds::counter;
use crate::{Context, Decision, Entity, Index, Registry, Timestamp};

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct State {
    total_cents: u64,
    ratio: f32,
    initial: Option<char>,
    due: Timestamp,
    address: Option<Address>,
    payment: Payment,
    delivery: Delivery,
    labels: BTreeMap<String, i64>,
    seats: BTreeMap<u8, bool>,
    tags: Vec<String>,
    #[schemars(with = "Json")]
    raw: Option<Box<RawValue>>,
    parent: Option<Box<State>>,
    #[serde(serialize_with = "fragile")]
    fragile: u8,
    nested: Nested,
    stops: Option<Vec<Address>>,
    pair: (u8, String),
    #[serde(rename = "form[]")]
    form: String,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Address {
    city: String,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Nested {
    #[serde(flatten)]
    address: Address,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum Payment {
    #[default]
    Unpaid,
    Voucher(String),
    Card {
        digits: u16,
    },
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "by", rename_all = "camelCase")]
enum Delivery {
    #[default]
    Pickup,
    Post {
        days: u8,
    },
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn fragile<S: Serializer>(value: &u8, serializer: S) -> Result<S::Ok, S::Error> {
    assert!(*value != 1, "the field cannot be written");
    if *value == 2 { Err(serde::ser::Error::custom("no")) } else { serializer.serialize_u8(*value) }
}

/// A kind with an index that is valid, or not.
struct Order<const IS_VALID: bool>;

impl<const IS_VALID: bool> Entity for Order<IS_VALID> {
    const KIND: &'static str = "order";
    const INDEXES: &'static [Index] =
        &[Index::on(&["@tenant", "@updated"]).with(if IS_VALID { &["totalCents"] } else { &["total_cents"] })];
    type State = State;
    type Command = counter::Command;
    type Event = counter::Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, _: &Self::Command, _: &Context<'_>) -> Result<Decision<Self::Event>, Infallible> {
        Ok(Decision::no_change())
    }

    fn evolve(_: &mut State, _: &Self::Event) {}
}

fn orders() -> Registry {
    Registry::built_in().add(Order::<true>).unwrap()
}

fn rows(registry: &Registry, kind: &str, id: &str, state: &Json) -> Vec<Row> {
    let state = registry.get(kind).unwrap().state_from_json(state.to_string().as_bytes()).unwrap();
    registry.indexes(kind).unwrap().rows(id, 7, 1234, Some(&state)).into_iter().map(|(_, row)| row).collect()
}

/// The value that an index on `field` has for a state.
fn indexed(registry: &Registry, kind: &str, field: &str, state: &Json) -> Json {
    let registry = registry.clone().add_index(kind, vec![field.to_owned()], Vec::new()).unwrap();
    let row = rows(&registry, kind, "a", state).pop().unwrap();
    Value::from_bytes(Parts::of(&row.key, &row.value, 1, 0).unwrap().fields[0]).unwrap().to_json()
}

#[test]
fn a_row_has_the_declared_fields_the_id_and_the_version() {
    let row = |tenant: Value, id| {
        Row::new(&[tenant.as_bytes(), Value::integer(1234).as_bytes()], &[Value::integer(5).as_bytes()], id, 7)
    };
    let state = json!({ "totalCents": 5 });
    assert_eq!(rows(&orders(), "order", "acme/a/b", &state), [row(Value::text("acme"), "acme/a/b")]);
    assert_eq!(rows(&orders(), "order", "acme", &state), [row(Value::null(), "acme")]);
}

#[test]
fn fields_have_the_values_of_the_json() {
    let states = [
        json!({}),
        json!({ "totalCents": u64::MAX, "ratio": 0.1, "initial": "é", "address": { "city": "Oslo" }, "raw": "text" }),
        json!({ "payment": { "voucher": "v" }, "delivery": { "by": "post", "days": 2 }, "labels": { "a": -1, "b": 2 } }),
        json!({ "payment": { "card": { "digits": 4242 } }, "seats": { "7": true }, "raw": { "a": { "b": 1.5 }, "c": [1] } }),
        json!({ "parent": { "parent": { "totalCents": 3 } }, "nested": { "city": "Rome" } }),
    ];
    let fields = "totalCents ratio initial due address.city payment.voucher payment.card.digits delivery.by \
        delivery.days labels.a labels.c seats.7 raw raw.a.b raw.c parent.parent.totalCents nested.city";
    let registry = orders();
    let kind = registry.get("order").unwrap();
    for state in &states {
        let written = kind.state_json(&kind.state_from_json(state.to_string().as_bytes()).unwrap()).unwrap();
        let written: Json = serde_json::from_slice(&written).unwrap();
        for field in fields.split_whitespace() {
            let expected = Value::from_json(field.split('.').fold(&written, |json, name| &json[name])).to_json();
            assert_eq!(indexed(&registry, "order", field, state), expected, "{field} of {state}");
        }
    }
}

#[test]
fn a_document_may_have_any_field_or_none() {
    let registry = Registry::built_in();
    assert!(registry.iter().all(|kind| registry.indexes(kind.name()).is_none()), "built-in kinds store no rows");
    assert_eq!(indexed(&registry, "document", "a.b", &json!({ "b": 1, "a": { "a": 2, "b": "x" } })), "x");
    for state in [json!(null), json!("a"), json!([{ "a": { "b": 1 } }]), json!({ "a": 1 }), json!({ "a": { "b": {} } })]
    {
        assert_eq!(indexed(&registry, "document", "a.b", &state), Json::Null, "{state}");
    }
}

#[test]
fn only_a_failure_in_an_indexed_field_makes_an_entity_unreadable() {
    let with_fragile = orders().add_index("order", vec!["fragile".to_owned()], Vec::new()).unwrap();
    let unreadable = [Row::unreadable("a", 7), Row::unreadable("a", 7)];
    for state in [json!({ "fragile": 1 }), json!({ "fragile": 2 })] {
        assert_eq!(rows(&orders(), "order", "a", &state), rows(&orders(), "order", "a", &json!({})));
        assert_eq!(rows(&with_fragile, "order", "a", &state), unreadable);
    }
    assert_eq!(
        with_fragile.indexes("order").unwrap().rows("a", 7, 0, None),
        [0, 1].map(|place| (place, Row::unreadable("a", 7)))
    );
}

#[test]
fn the_schema_gives_the_types_of_a_field() {
    let registry = orders();
    let types = |kind: &str, field| {
        let Types { null, boolean, number, text, time } =
            TypedField::new(registry.get(kind).unwrap().state_schema(), field).unwrap().types;
        let all = [(null, "null"), (boolean, "boolean"), (number, "number"), (text, "text"), (time, "time")];
        all.into_iter().filter(|(is_allowed, _)| *is_allowed).map(|(_, name)| name).collect::<Vec<_>>().join(" ")
    };
    for (kind, field, expected) in [
        ("cart", "status", "text"),
        ("cart", "totalCents", "number"),
        ("cart", "items.tea.quantity", "null number"),
        ("cart", "@updated", "time"),
        ("account", "open", "boolean"),
        ("document", "any.thing", "null boolean number text"),
        ("order", "address.city", "null text"),
        ("order", "payment", "null text"),
        ("order", "parent.tags[]", "text"),
        ("order", "stops[].city", "text"),
        ("order", "pair[]", "number text"),
        ("document", "a[].b", "null boolean number text"),
        ("order", "delivery.by", "text"),
        ("order", "delivery.days", "null number"),
        ("order", "parent.parent.totalCents", "null number"),
    ] {
        assert_eq!(types(kind, field), expected, "{kind} {field}");
    }
}

#[test]
fn a_wrong_index_is_refused_with_its_cause() {
    for (kind, field, cause) in [
        ("cart", "total", "the state has no field \"total\"; it has items, status, totalCents"),
        ("cart", "items.tea.price", "it has items.tea.quantity, items.tea.unitPriceCents"),
        ("cart", "status.name", "the state has no field \"status.name\""),
        ("cart", "items", "objects cannot be indexed"),
        ("order", "tags.0", "the state has no field"),
        ("order", "stops[]", "name a member"),
        ("order", "stops[].town", "it has stops[].city"),
        ("order", "labels[]", "never an array"),
        ("order", "payment.cash", "it has payment.card, payment.voucher"),
        ("order", "parent.parent.total", "the state has no field"),
        ("basket", "total", "there is no such kind; the kinds are account, cart, counter, document, order"),
    ] {
        let error = orders().add_index(kind, vec![field.to_owned()], Vec::new()).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("the index on = [\"{field}\"] of kind {kind}")) && error.contains(cause),
            "{error}"
        );
    }
    let error = Registry::new().add(Order::<false>).unwrap_err().to_string();
    assert!(error.contains("the state has no field \"total_cents\""), "{error}");
}

/// The rows of the last index, which is on `field` alone.
fn element_rows(kind: &str, field: &str, state: &Json) -> Vec<Row> {
    let registry = orders().add_index(kind, vec![field.to_owned()], Vec::new()).unwrap();
    rows(&registry, kind, "a", state).split_off(usize::from(kind == "order"))
}

#[test]
fn each_distinct_element_has_a_row() {
    let nested = json!({ "a": [{ "b": [2, 1] }, { "b": 3 }, {}, { "b": [1.0, [4]] }] });
    for (kind, field, state, expected) in [
        ("order", "tags[]", json!({ "tags": ["b", "a", "b"] }), json!(["a", "b"])),
        ("order", "tags[]", json!({}), json!([])),
        ("order", "parent.tags[]", json!({ "tags": ["a"] }), json!([])),
        (
            "order",
            "stops[].city",
            json!({ "stops": [{ "city": "Rome" }, { "city": "Oslo" }] }),
            json!(["Oslo", "Rome"]),
        ),
        ("order", "pair[]", json!({ "pair": [1, "a"] }), json!([1, "a"])),
        ("order", "raw.c[]", json!({ "raw": { "c": [true] } }), json!([true])),
        ("document", "a[]", json!({ "a": "text", "a[]": 1 }), json!([])),
        ("document", "a[].b", nested.clone(), json!([null, 3])),
        ("document", "a[].b[]", nested, json!([null, 1, 2])),
    ] {
        let row = |value| Row::new(&[Value::from_json(value).as_bytes()], &[], "a", 7);
        let expected: Vec<_> = expected.as_array().unwrap().iter().map(row).collect();
        assert_eq!(element_rows(kind, field, &state), expected, "{field} of {state}");
    }
}

#[test]
fn an_oversized_array_affects_only_its_index() {
    let tags = |count: usize| json!({ "tags": (0..count).chain(0..count).map(|tag| format!("{tag:0256}")).collect::<Vec<_>>() });
    assert_eq!(element_rows("order", "tags[]", &tags(256)).len(), 256);
    let registry = orders().add_index("order", vec!["tags[]".to_owned(), "@tenant".to_owned()], Vec::new()).unwrap();
    let plain = rows(&orders(), "order", "a", &json!({})).remove(0);
    assert_eq!(rows(&registry, "order", "a", &tags(257)), [plain, Row::unreadable("a", 7)]);
    let long_id = format!("{}/", "x".repeat(511));
    assert_eq!(rows(&registry, "order", &long_id, &tags(256))[1..], [Row::unreadable(&long_id, 7)]);
}

#[test]
fn an_index_has_one_sorted_array() {
    let refusal = |on: &[&str], with: &[&str]| {
        let Definition { on, with } = Definition::new(on, with);
        orders().add_index("order", on, with).unwrap_err().to_string()
    };
    assert!(refusal(&["tags[]", "stops[].city"], &[]).contains("at most one such field"));
}

#[test]
fn arrays_in_with_are_lists() {
    let (on, with) = (vec!["@parent".to_owned()], vec!["tags[]".to_owned(), "stops[].city".to_owned()]);
    let registry = orders().add_index("order", on, with).unwrap();
    let last = |state| rows(&registry, "order", "a/b/c", &state).pop().unwrap();
    let tags = Value::list(&[Value::text("a").as_bytes(), Value::text("b").as_bytes()]);
    let expected =
        Row::new(&[Value::text("a/b").as_bytes()], &[tags.as_bytes(), Value::list(&[]).as_bytes()], "a/b/c", 7);
    assert_eq!(last(json!({ "tags": ["b", "a", "b"] })), expected);
    for (count, length, is_kept) in [(256, 50, true), (257, 3, false), (100, 200, false)] {
        let tags: Vec<_> = (0..count).map(|tag| format!("{tag:0length$}")).collect();
        assert_eq!(last(json!({ "tags": tags })) != Row::unreadable("a/b/c", 7), is_kept, "{count} of {length}");
    }
}

#[test]
fn a_member_named_with_brackets_stays_one() {
    let last = |kind: &str, field: &str| {
        let registry = orders().add_index(kind, vec![field.to_owned()], Vec::new()).unwrap();
        let index = registry.indexes(kind).unwrap().iter().last().unwrap().clone();
        (
            index.array_field().is_some(),
            index.hash == index.definition.rows_hash(kind, registry.get(kind).unwrap().state_version()),
        )
    };
    assert_eq!(indexed(&orders(), "order", "form[]", &json!({ "form[]": "a" })), "a");
    assert_eq!(last("order", "form[]"), (false, true), "its stored rows stay valid");
    assert_eq!(last("document", "form[]"), (true, false), "rows with the other meaning are not used");
}

#[test]
fn all_spellings_declare_one_index() {
    let add = |registry: Registry, on: &[&str]| registry.add_index("order", Definition::new(on, &[]).on, Vec::new());
    let both = add(add(orders(), &["stops.city"]).unwrap(), &["stops[].city"]).unwrap();
    let declared: Vec<_> = both.indexes("order").unwrap().iter().skip(1).map(|index| index.hash).collect();
    let state_version = both.get("order").unwrap().state_version();
    assert_eq!(declared, [Definition::new(&["stops[].city"], &[]).array_rows_hash("order", state_version)]);
    assert_eq!(element_rows("order", "tags", &json!({ "tags": ["a", "b"] })).len(), 2);
    assert!(add(orders(), &["tags", "tags[]"]).unwrap_err().to_string().contains("appears twice"));
}

#[test]
fn a_kind_has_eight_distinct_indexes_at_most() {
    let add = |registry: Registry, number: u8| registry.add_index("document", vec![format!("f{number}")], Vec::new());
    let full = (0..8).chain(0..8).try_fold(Registry::built_in(), add).unwrap();
    assert_eq!(full.indexes("document").unwrap().iter().len(), 8);
    assert!(add(full, 8).unwrap_err().to_string().contains("already has 8 indexes"));
}
