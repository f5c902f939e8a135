//! The ten kinds before their changes. They can read the summaries of `after.rs`, as a rollback requires.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use berth_node::entity::{Decimal, Index, Registry, registry};

use crate::item::{BY_TOTAL, Entry, Item, NoInput, Part, State, Tenant, shown};

pub(crate) fn kinds<const HAS_RETENTION: bool>() -> Result<Registry, registry::Error> {
    Registry::new()
        .add(Tenant)?
        .add(Item::<Defaulted, HAS_RETENTION>::NEW)?
        .add(Item::<Nested, HAS_RETENTION>::NEW)?
        .add(Item::<EventField, HAS_RETENTION>::NEW)?
        .add(Item::<EnumValue, HAS_RETENTION>::NEW)?
        .add(Item::<Renamed, HAS_RETENTION>::NEW)?
        .add(Item::<Priced, HAS_RETENTION>::NEW)?
        .add(Item::<Indexed, HAS_RETENTION>::NEW)?
        .add(Item::<MadeUnique, HAS_RETENTION>::NEW)?
        .add(Item::<Timed, HAS_RETENTION>::NEW)?
        .add(Item::<Removed, HAS_RETENTION>::NEW)
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Defaulted {}

impl Part for Defaulted {
    const KIND: &'static str = "rust.default";
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Nested {
    lines: Vec<Line>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Line {
    token: i64,
}

impl Part for Nested {
    const KIND: &'static str = "rust.nested";
    const SHOWN: &'static [&'static str] = shown!("lines");
    type Input = NoInput;

    fn evolve(state: &mut State<Self>, entry: &Entry<NoInput>) {
        state.part.lines.insert(0, Line { token: entry.token });
        state.part.lines.truncate(3);
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct EventField {}

impl Part for EventField {
    const KIND: &'static str = "rust.event-field";
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct EnumValue {
    level: Level,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Level {
    #[default]
    Low,
    High,
}

impl Part for EnumValue {
    const KIND: &'static str = "rust.enum";
    const INDEXES: &'static [Index] = &[BY_TOTAL, Index::on(&["@tenant", "level"]).named("own")];
    const SHOWN: &'static [&'static str] = shown!("level");
    type Input = Self;

    fn evolve(state: &mut State<Self>, entry: &Entry<Self>) {
        state.part = entry.input.clone();
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Renamed {
    label: String,
}

impl Part for Renamed {
    const KIND: &'static str = "rust.rename";
    const INDEXES: &'static [Index] = &[BY_TOTAL, Index::on(&["@tenant", "label"]).named("own")];
    const SHOWN: &'static [&'static str] = shown!("label");
    type Input = NoInput;

    fn evolve(state: &mut State<Self>, entry: &Entry<NoInput>) {
        state.part.label = entry.token.to_string();
    }

    fn convert(summary: &mut Value) -> Option<()> {
        summary["label"] = summary.get("title")?.clone();
        Some(())
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Priced {
    price: i64,
}

impl Part for Priced {
    const KIND: &'static str = "rust.decimal";
    const INDEXES: &'static [Index] = &[BY_TOTAL, Index::on(&["@tenant", "price"]).named("own")];
    const SHOWN: &'static [&'static str] = shown!("price");
    type Input = NoInput;

    fn evolve(state: &mut State<Self>, entry: &Entry<NoInput>) {
        state.part.price += entry.amount;
    }

    fn convert(summary: &mut Value) -> Option<()> {
        let price: Decimal<2> = summary["price"].as_str()?.parse().ok()?;
        summary["price"] = json!(price.units() / 100);
        Some(())
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Indexed {}

impl Part for Indexed {
    const KIND: &'static str = "rust.index";
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct MadeUnique {}

impl Part for MadeUnique {
    const KIND: &'static str = "rust.unique";
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Timed {}

impl Part for Timed {
    const KIND: &'static str = "rust.due";
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Removed {
    #[serde(default)]
    legacy: i64,
}

impl Part for Removed {
    const KIND: &'static str = "rust.removal";
    const SHOWN: &'static [&'static str] = shown!("legacy");
    type Input = NoInput;

    fn evolve(state: &mut State<Self>, entry: &Entry<NoInput>) {
        state.part.legacy = entry.token;
    }
}
