//! The ten kinds of `before.rs`, each with one change that is made as the manual advises.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use berth_node::entity::{Decimal, Index, Registry, Unique, registry};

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

/// A new field of the command and its events.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Extra {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extra: Option<i64>,
}

/// The default of the new fields in states.
fn seven() -> i64 {
    7
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Defaulted {
    #[serde(default = "seven")]
    points: i64,
}

impl Default for Defaulted {
    fn default() -> Self {
        Self { points: seven() }
    }
}

impl Part for Defaulted {
    const KIND: &'static str = "rust.default";
    const INDEXES: &'static [Index] = &[BY_TOTAL, Index::on(&["@tenant", "points"]).named("own")];
    const SHOWN: &'static [&'static str] = shown!("points");
    type Input = Extra;

    fn evolve(state: &mut State<Self>, entry: &Entry<Extra>) {
        state.part.points += entry.input.extra.unwrap_or(0);
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Nested {
    lines: Vec<Line>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Line {
    token: i64,
    #[serde(default = "seven")]
    weight: i64,
}

impl Part for Nested {
    const KIND: &'static str = "rust.nested";
    const SHOWN: &'static [&'static str] = shown!("lines");
    type Input = Extra;

    fn evolve(state: &mut State<Self>, entry: &Entry<Extra>) {
        state.part.lines.insert(0, Line { token: entry.token, weight: entry.input.extra.unwrap_or_else(seven) });
        state.part.lines.truncate(3);
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct EventField {}

impl Part for EventField {
    const KIND: &'static str = "rust.event-field";
    type Input = Extra;

    fn evolve(state: &mut State<Self>, entry: &Entry<Extra>) {
        state.total += entry.input.extra.unwrap_or(0);
    }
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
    Urgent,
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
    title: String,
}

impl Part for Renamed {
    const KIND: &'static str = "rust.rename";
    const STATE_VERSION: u32 = 1;
    const INDEXES: &'static [Index] = &[BY_TOTAL, Index::on(&["@tenant", "title"]).named("own")];
    const SHOWN: &'static [&'static str] = shown!("title");
    type Input = NoInput;

    fn evolve(state: &mut State<Self>, entry: &Entry<NoInput>) {
        state.part.title = entry.token.to_string();
    }

    fn convert(summary: &mut Value) -> Option<()> {
        summary["title"] = summary.get("label")?.clone();
        Some(())
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Priced {
    price: Decimal<2>,
}

impl Part for Priced {
    const KIND: &'static str = "rust.decimal";
    const STATE_VERSION: u32 = 1;
    const INDEXES: &'static [Index] = &[BY_TOTAL, Index::on(&["@tenant", "price"]).named("own")];
    const SHOWN: &'static [&'static str] = shown!("price");
    type Input = NoInput;

    fn evolve(state: &mut State<Self>, entry: &Entry<NoInput>) {
        state.part.price += Decimal::from_units(entry.amount * 100);
    }

    fn convert(summary: &mut Value) -> Option<()> {
        summary["price"] = json!(Decimal::<2>::from_units(summary["price"].as_i64()? * 100));
        Some(())
    }
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Indexed {}

impl Part for Indexed {
    const KIND: &'static str = "rust.index";
    const INDEXES: &'static [Index] = &[BY_TOTAL, Index::on(&["@tenant", "count"]).named("own")];
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct MadeUnique {}

impl Part for MadeUnique {
    const KIND: &'static str = "rust.unique";
    const UNIQUE: &'static [Unique] = &[Unique::field("email").claimed_from("wanted").answer("claimed")];
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Timed {}

impl Part for Timed {
    const KIND: &'static str = "rust.due";
    const STATE_VERSION: u32 = 1;
    const RINGING_TOTAL: i64 = 0;
    type Input = NoInput;
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Removed {}

impl Part for Removed {
    const KIND: &'static str = "rust.removal";
    type Input = NoInput;
}
