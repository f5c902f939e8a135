//! Measures how much memory entities take while they are resident: `cargo run --release -p berth-node -F measure --example entity_memory
//! [entities]` loads that many counters, as a shard does, and prints the bytes that each of them adds to the process (Linux).

use anyhow::Context as _;
use berth_node::entity::Registry;
use berth_node::shard::state::entities::{Entities, Resident};
use berth_shared::key::EntityKey;

/// That of the node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    let count: u64 = std::env::args().nth(1).map_or(Ok(1_000_000), |text| text.parse())?;
    let registry = Registry::built_in();
    let kind = registry.get("counter").context("there is no kind 'counter'")?;
    let (mut entities, before) = (Entities::default(), resident_bytes()?);
    for number in 0..count {
        let key = EntityKey::new("counter", &format!("customer-{number:08}"))?;
        let state = kind.state_from_json(format!(r#"{{"value":{number}}}"#).as_bytes())?;
        let ticket = entities.begin_load(&key);
        let loaded = Resident { version: 1, folded_bytes: 20, ..Resident::absent(Some(state)) };
        entities.finish_load(&key, ticket, Some(loaded), number);
    }
    let bytes = resident_bytes()? - before;
    println!(
        "{count} counters: {} bytes each, {} by the node's estimate",
        bytes / count,
        entities.bytes() as u64 / count
    );
    Ok(())
}

/// Resident memory of this process.
fn resident_bytes() -> anyhow::Result<u64> {
    #[expect(clippy::disallowed_methods, reason = "a measurement reads the real system")]
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("/proc tells no memory")?;
    let kibibytes: u64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kibibytes * 1024)
}
