//! Compares the memory of resident entities with the node's estimate, for states of many shapes (Linux):
//! `cargo run --release -p berth-node -F measure --example entity_memory`. It fails unless every estimate is 0.7 to 2
//! times the real memory.
//!
//! Each figure comes from a process of its own, which fills a cache of entities as a shard does.

use std::process::Command;

use anyhow::{Context as _, ensure};
use berth_node::entity::Registry;
use berth_node::entity::erased::{Kind, State};
use berth_node::record::EventBody;
use berth_node::shard::state::entities::{Entities, Resident};
use berth_shared::key::EntityKey;
use serde_json::{Map, Value, json};

/// That of the node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The real memory that each measurement fills, which makes the allocator's granularity negligible.
const FILLED_BYTES: usize = 64 << 20;

/// A document is measured twice, because parsing leaves spare capacity in its arrays, and a command does not.
const LOADED: &str = "loaded";
const WRITTEN: &str = "written";

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [name, origin] = &arguments[..] {
        return measure(name, origin);
    }
    ensure!(arguments.is_empty(), "give no arguments, or a shape and either '{LOADED}' or '{WRITTEN}'");

    println!("{:<24} {:<8} {:>8} {:>9} {:>9} {:>6}", "shape", "", "JSON", "real", "estimate", "ratio");
    let mut failures = 0;
    for (name, kind, _) in shapes() {
        for origin in [LOADED, WRITTEN].into_iter().filter(|origin| kind == "document" || *origin == LOADED) {
            let status = Command::new(std::env::current_exe()?).args([name, origin]).status()?;
            failures += usize::from(!status.success());
        }
    }

    ensure!(failures == 0, "{failures} measurements have failed");
    Ok(())
}

/// Each shape has a name, a kind and a state.
fn shapes() -> Vec<(&'static str, &'static str, Value)> {
    let list = |count: usize, element: fn(usize) -> Value| (0..count).map(element).collect::<Value>();
    let map = |count: usize, value: fn(usize) -> Value| {
        Value::Object((0..count).map(|at| (format!("member-{at}"), value(at))).collect::<Map<_, _>>())
    };
    let record = |_| Value::Object(('a'..='l').map(|name| (name.to_string(), json!("some text"))).collect());
    let items = map(200, |at| json!({ "quantity": 1, "unitPriceCents": at }));

    vec![
        ("counter", "counter", json!({ "value": 1 })),
        ("cart of 200 items", "cart", json!({ "items": items, "status": "open", "totalCents": 19_900 })),
        ("one small object", "document", json!({ "title": "Note", "done": false })),
        ("2,000 small objects", "document", list(2000, |at| json!({ "x": at, "y": at }))),
        ("200 objects of 12", "document", list(200, record)),
        ("object of 2,000", "document", map(2000, |at| json!(at))),
        ("1,025 numbers", "document", list(1025, |at| json!(at))),
        ("20,000 numbers", "document", list(20_000, |at| json!(at))),
        ("2,000 pairs", "document", list(2000, |at| json!([at, at]))),
        ("2,000 words", "document", list(2000, |at| json!(format!("word{at}")))),
        ("text", "document", json!("x".repeat(40_000))),
    ]
}

fn measure(name: &str, origin: &str) -> anyhow::Result<()> {
    let (_, kind, value) = shapes().into_iter().find(|shape| shape.0 == name).context("there is no such shape")?;
    let registry = Registry::built_in();
    let kind = &**registry.get(kind).context("there is no such kind")?;
    let json = value.to_string();

    let (mut entities, before) = (Entities::default(), resident_bytes()?);
    while resident_bytes()?.saturating_sub(before) < FILLED_BYTES {
        for _ in 0..=entities.len() / 8 {
            let key = EntityKey::new(kind.name(), &format!("customer-{:08}", entities.len()))?;
            let mut resident = Resident { version: 1, ..Resident::absent(Some(state(kind, &json, origin)?)) };
            resident.weigh(kind);
            entities.put(key, resident, 0);
        }
    }

    let (real, estimate) = ((resident_bytes()? - before) / entities.len(), entities.bytes() / entities.len());
    let ratio = estimate as f64 / real as f64;
    println!("{name:<24} {origin:<8} {:>8} {real:>9} {estimate:>9} {ratio:>6.2}", json.len());
    ensure!((0.7..=2.0).contains(&ratio), "the estimate is not 0.7 to 2 times the real memory");
    Ok(())
}

fn state(kind: &dyn Kind, json: &str, origin: &str) -> anyhow::Result<State> {
    if origin == LOADED {
        return Ok(kind.state_from_json(json.as_bytes())?);
    }

    let put = EventBody { event_type: "put".into(), data: format!(r#"{{"value":{json}}}"#).into() };
    Ok(kind.evolve(kind.initial(), &put)?)
}

/// Resident memory of this process.
fn resident_bytes() -> anyhow::Result<usize> {
    #[expect(clippy::disallowed_methods, reason = "a measurement reads the real system")]
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("/proc tells no memory")?;
    let kibibytes: usize = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kibibytes * 1024)
}
